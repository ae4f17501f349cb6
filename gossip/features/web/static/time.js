// Timestamps of log lines. They are shown in UTC, as in the logs, whatever the browser's time zone.

/** Return a log line's time in Unix seconds, with microsecond precision. */
export const parseTimestamp = ({ ts }) => Date.parse(ts) / 1000 + Number(`0.000${ts.slice(23, 26)}`);

/** Format the time of day in UTC, with `digits` (0 to 3) decimals. */
export const utc = (seconds, digits = 0) => new Date(seconds * 1000).toISOString().slice(11, digits ? 20 + digits : 19);

/** Format the date in UTC, as in 2026-12-18. */
export const utcDate = (seconds) => new Date(seconds * 1000).toISOString().slice(0, 10);

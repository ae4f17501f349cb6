// Times of lines: the same in every browser, and the same as in the logs.

/** A line's time in Unix seconds, with its microseconds. */
export const secondsOf = ({ ts }) => Date.parse(ts) / 1000 + Number(`0.000${ts.slice(23, 26)}`);

/** The time of day in UTC, with as many digits of the second's fraction as asked for, up to 3. */
export const utc = (seconds, digits = 0) => new Date(seconds * 1000).toISOString().slice(11, digits ? 20 + digits : 19);

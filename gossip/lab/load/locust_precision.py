"""Make Locust report fractions of a millisecond. This is the only adapter to Locust's internals.

A pull takes about 0.4 ms, which Locust would report as 0. Replacing `bucket_response_time` is Locust's
documented way to store finer values. Its CSV writer and its two tables still round them to integers and
have no hook, so those three methods are replaced as well.
"""

from collections.abc import Sequence

from locust import stats

_row_in_whole_ms = stats.StatsEntry.to_string


def _percentiles_of_csv(
    csv: stats.StatsCSV, entry: stats.StatsEntry, use_current: bool = False
) -> Sequence[object]:
    """Return the percentile columns of Locust's CSV without rounding them to whole milliseconds."""
    if not entry.num_requests:
        return csv.percentiles_na
    is_cached = use_current and entry.use_response_times_cache
    percentile = (
        entry.get_current_response_time_percentile if is_cached else entry.get_response_time_percentile
    )
    return [percentile(share) or 0 for share in csv.percentiles_to_report]


def _percentiles_of_table(entry: stats.StatsEntry) -> str:
    """Return a row of Locust's percentile table without rounding to whole milliseconds."""
    # Locust caps a percentile at the unrounded minimum and maximum, whose digits would overflow the column.
    first, *others = map(_round_ms, map(entry.get_response_time_percentile, stats.PERCENTILES_TO_REPORT))
    label = f"{entry.method or '':{stats.STATS_TYPE_WIDTH}} {entry.name:{stats.STATS_NAME_WIDTH}}"
    return " ".join([label, f"{first:8g}", *(f"{ms:6g}" for ms in others), f"{entry.num_requests:6}"])


def _row_of_request_table(entry: stats.StatsEntry, current: bool = True) -> str:
    """Return a row of Locust's table of requests, with fractions in the columns Avg, Min, Max and Med."""
    counts, _, rates = _row_in_whole_ms(entry, current).rsplit("|", 2)
    times = (
        entry.avg_response_time,
        entry.min_response_time,
        entry.max_response_time,
        entry.median_response_time,
    )
    mean, low, high, median = (_round_ms(ms or 0) for ms in times)
    return f"{counts}|{mean:7g} {low:7g} {high:7g}{median:7g} |{rates}"


def _round_ms(ms: float) -> float:
    return round(float(f"{ms:.3g}"), 3)


def keep_fractions_of_milliseconds() -> None:
    """Make Locust keep three significant digits. Raise RuntimeError if this Locust is unsuitable."""
    sample = stats.RequestStats()
    for ms in (None, None, 200):  # a failed pull has no latency, which older versions count as 0
        sample.log_request("pull", "honest", ms, 0)  # type: ignore[arg-type]
    if not sample.total.get_response_time_percentile(0.5):
        raise RuntimeError("this Locust reports wrong percentiles if pulls fail; install 2.47.0 or later")
    if not (hasattr(stats.StatsCSV, "_percentile_fields") and hasattr(stats.StatsEntry, "percentile")):
        raise RuntimeError(f"this version of Locust formats percentiles differently; update {__file__}")
    stats.bucket_response_time = _round_ms  # type: ignore[assignment]
    stats.StatsCSV._percentile_fields = _percentiles_of_csv  # type: ignore[assignment,method-assign]
    stats.StatsEntry.percentile = _percentiles_of_table  # type: ignore[assignment,method-assign]
    stats.StatsEntry.to_string = _row_of_request_table  # type: ignore[assignment,method-assign]

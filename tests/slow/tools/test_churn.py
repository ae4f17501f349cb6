"""A short version of `make churn`, with days of five minutes."""

from tools.churn import ChurnSimulation, DayReport, Workload, find_problems


def test_a_node_levels_off_under_churn_and_still_detects_deaths() -> None:
    workload = Workload(days=7, stable=3, per_day=60, lifetime_s=5.0, crash_share=0, day_s=300.0, trials=1)
    reports = list(ChurnSimulation(workload).run())
    assert find_problems([reports[0], *reports[4:]]) == []  # the history takes five days to fill up
    assert all(45 <= report.tombstones <= 70 for report in reports[2:])
    assert all(report.warnings <= 3 * report.switched_off for report in reports)


def test_growth_slow_detection_and_false_deaths_are_problems() -> None:
    steady = DayReport(0, 100, 1000, 1000, 1.0, 100.0, 2, 1, 0, 2.5, 7.0)
    last = steady._replace(day=3, memory_bytes=1300, silence_s=float("inf"), false_deaths=1)
    assert find_problems([steady] * 4) == []
    assert find_problems([steady, steady, steady, last]) == [
        "memory in bytes grew from 1000 on day 2 to 1300 on day 3",
        "detecting an unresponsive host took inf s on day 3, and 7.0 s without churn",
        "1 live members were declared dead on day 3",
    ]

"""The results of each second, in the JSON report and in the chart."""

from gossip.common.util.terminal import make_encodable
from gossip.lab.load.options import parse_options
from gossip.lab.load.report import format_summary, summary_to_json
from gossip.lab.load.summary import LoadSummary
from gossip.lab.load.tally import Tally


def summary_of(elapsed_s, *, paused=()):
    """Two workers each get five replies per second, except in the `paused` seconds, in which a pull fails."""
    tallies = [Tally(began=began, elapsed_s=elapsed_s) for began in (100.0, 100.25)]
    for tally in tallies:
        for second in paused:
            tally.count_error("honest", "timeout", tally.began + second)
        for step in range(int(5 * elapsed_s)):
            if step // 5 not in paused:
                tally.count_answer("honest", 0.002, tally.began + step / 5)
    return LoadSummary("x", parse_options(["--spawn"]), tallies, None, False)


def test_the_json_has_throughput_errors_and_latency_of_each_second():
    first, paused, last = summary_to_json(summary_of(3.4, paused=[1]))["per_second"]
    assert (first["pulls"], first["failed"], first["latency_ms"]["p99"]) == (10, 0, 2.0)
    assert paused == {
        "start_s": 1,
        "duration_s": 1.0,
        "pulls": 0,
        "pulls_per_s": 0.0,
        "failed": 2,
        "errors": {"honest": {"timeout": 2}},
        "latency_ms": None,
    }
    assert (last["duration_s"], last["pulls"], last["pulls_per_s"]) == (1.4, 14, 10.0)


def test_the_chart_shows_a_pause_with_its_scales():
    assert format_summary(summary_of(3, paused=[1]))[-4:] == [
        "answered/s   ██████......██████  0 to 10",
        "failed/s     ......██████......  0 to 2",
        "p99 ms       ██████......██████  0 to 2",
        "time         0 s            3 s",
    ]


def test_a_pause_of_one_second_is_visible_in_a_long_test():
    answered, *_, axis = format_summary(summary_of(600, paused=[305]))[-4:]
    assert make_encodable(answered, "ascii").split()[1] == "#" * 30 + "." + "#" * 29
    assert axis.endswith("600 s  each column is the worst of 10 s")


def test_a_test_of_one_second_has_one_interval_and_no_chart():
    summary = summary_of(0.4)
    assert [each["pulls_per_s"] for each in summary_to_json(summary)["per_second"]] == [10.0]
    assert format_summary(summary)[-1].startswith("generator")

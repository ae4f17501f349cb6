"""The progress line of a load test."""

import pytest

from gossip.lab.load.options import parse_options
from gossip.lab.load.progress import format_progress
from gossip.lab.load.tally import Tally


def line(args, pulls_by_second, columns=69):
    """Return the line for two workers. In second N, each pull takes 50 - N ms."""
    tally = Tally(elapsed_s=len(pulls_by_second))
    for second, pulls in enumerate(pulls_by_second):
        for _ in range(pulls):
            tally.count_answer("honest", (50 - second) / 1000, second)
    return format_progress(parse_options(["--spawn", *args.split()]), [tally, tally], 1.0, columns)


@pytest.mark.parametrize(
    ("args", "pulls", "text"),
    [
        ("--rate 10", [5, 5], "0%  2h46m left, 10/s, p99 49 ms, 0 failed, 20 pulls"),
        ("--rate 900 --pulls 100", [5, 5], "20%  8s left, 10/s, p99 49 ms, 0 failed, 20 pulls"),
        ("--duration-s 10", [90, 90, 20], "30%  7s left, 40/s, p99 48 ms, 0 failed, 400 pulls"),
        ("--duration-s 10", [90, 0], "20%  8s left, 0/s, p99 -, 0 failed, 180 pulls"),
        ("--pulls 9", [0], "0%  ? left, 0/s, p99 -, 0 failed, 0 pulls"),
        ("", [5, 5, 5], "10%  27s left, 10/s, p99 48 ms, 0 failed, 30 pulls"),
        ("", [5000], "10%  9s left, 10,000/s, p99 50 ms, 0 failed, 10,000 pulls"),
        ("--warmup-s 5", [], "warming up, 4s left"),
    ],
)
def test_the_line_has_the_time_left_and_the_current_figures(args, pulls, text):
    assert line(args, pulls) == text


def test_a_narrow_terminal_loses_the_bar_and_then_whole_figures():
    assert line("--rate 10", [5], 79).startswith("░")
    assert line("--rate 10", [5], 29) == "0%  2h46m left, 10/s"

"""The strip of a host's last day, from its history and its current condition."""

import pytest

from gossip.core.views.models import HistoryEntry, MemberReport, MemberView
from gossip.features.web.host_report import build_health_strip
from tests.support.fake_node import PEER

HOUR_S = 3600


def entry(hour, kind, lasted_h=None, **fields):
    after_s = None if lasted_h is None else lasted_h * HOUR_S
    return HistoryEntry(hour * HOUR_S, kind, PEER, after_s=after_s, **fields)


DRAIN = entry(8, "ill", drained="")


@pytest.mark.parametrize(
    ("history", "fields", "observed_h", "expected"),
    [
        ([], {}, -5, "0 healthy"),
        ([], {}, 6, "0 unknown, 6 healthy"),
        ([entry(9, "joined"), entry(10, "state")], {}, 6, "0 unknown, 9 healthy"),
        ([entry(3, "dead"), entry(5, "back", 2)], {}, 0, "0 healthy, 3 dead, 5 healthy"),
        ([entry(5, "back", 30)], {}, -40, "0 dead, 5 healthy"),
        ([entry(5, "restarted", 1)], {}, 0, "0 healthy, 4 absent, 5 healthy"),
        ([entry(5, "well", 2, undrained=True)], {}, 0, "0 healthy, 3 drained, 5 healthy"),
        (
            [entry(2, "ill"), DRAIN, entry(9, "left"), entry(10, "back", 1), entry(11, "well", 9)],
            {},
            0,
            "0 healthy, 2 unhealthy, 8 drained, 11 healthy",
        ),
        (
            [entry(2, "ill", failing={"disk": ""}, affects={"disk": ()}), entry(5, "well", 3)],
            {},
            0,
            "0 healthy",
        ),
        ([], {"status": "dead", "tombstone_age_s": 30.0 * HOUR_S}, -40, "0 dead"),
        ([], {"more_failing": 1, "unhealthy_since": 20 * HOUR_S}, 0, "0 healthy, 20 unhealthy"),
        ([DRAIN], {"started": 12 * HOUR_S}, 0, "0 healthy, 8 drained, 12 healthy"),
    ],
)
def test_the_periods_cover_the_day(history, fields, observed_h, expected):
    report = MemberReport(PEER, MemberView(str(PEER), **fields), (), 24.0 * HOUR_S, tuple(history))
    periods = build_health_strip(report, observed_h * HOUR_S)
    assert ", ".join(f"{each.start / HOUR_S:g} {each.health}" for each in periods) == expected
    assert [each.end for each in periods] == [*(each.start for each in periods[1:]), report.wall]

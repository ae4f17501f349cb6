"""The pauses after HTTP 404 are short for a receiver that restarts, and long for a deleted webhook."""

import pytest

from gossip.features.alerts.backoff import ReceiverBackoff

DAY_S = 86_400


def refuse(backoff, start, duration_s):
    """Let an alert be due every second of an outage, and return the times of the requests."""
    requests = []
    for now in range(start, start + duration_s):
        if not backoff.is_paused(now):
            backoff.record_not_found(now)
            requests.append(now)
    return requests


@pytest.mark.parametrize("outage_s", [1, 15, 60, 600])
def test_each_daily_outage_delays_an_alert_by_about_its_own_length(outage_s):
    backoff = ReceiverBackoff()
    for start in range(0, 10 * DAY_S, DAY_S):  # another sender delivers each time
        assert refuse(backoff, start, outage_s)
        assert not backoff.is_paused(start + 2 * outage_s + 5)


def test_a_deleted_webhook_is_soon_tried_only_rarely():
    backoff = ReceiverBackoff()
    assert len(refuse(backoff, 0, 3600)) == 10
    assert len(refuse(backoff, 3600, DAY_S)) == 5
    assert len(refuse(backoff, 3600 + DAY_S, 3 * DAY_S)) == 3


def test_a_deleted_webhook_is_remembered_between_incidents():
    backoff = ReceiverBackoff()
    starts = range(0, 30 * DAY_S, 4 * 3600)
    assert sum(len(refuse(backoff, start, 600)) for start in starts) < 45

"""Alerts about hosts that are long gone must not disturb those about present hosts."""

from gossip.core.effects import Instant
from gossip.core.wire.address import Address
from gossip.features.alerts.claims import DeliveryClaim
from gossip.features.alerts.incidents import UNLISTED_MAX, Delivery, Incident
from gossip.features.alerts.replay import ClaimReplay
from gossip.features.alerts.scheduler import AlertScheduler, SenderView
from tests.support.alerts.simulated_cluster import AlertingCluster
from tests.support.cost import count_calls


def job(number, sender="10.0.0.1"):
    """Return the address of a job that `sender` has reported."""
    return Address(sender.replace("10.0.", "10.1."), number + 1)


def build_past(sender, count, wall, *, is_forgotten):
    """Return the reported deaths of `count` jobs, `job(0)` the latest, as a snapshot has them."""
    incidents = []
    for number in range(count):
        at = wall - 1000 - 10 * number
        sent = dict.fromkeys(("lost", "again"), Delivery(at, sender, int(1000 * at)))
        left_at = at + 100 if is_forgotten else None
        member = job(number, sender.host)
        incidents.append(Incident(member, "", True, at, at, at, left_at=left_at, deliveries=sent))
    return incidents


def give_past(site, number, count, *, is_forgotten):
    for outbox in site.nodes[site.address(number)].notifier._all_outboxes:
        past = build_past(site.address(number), count, site.instant().wall, is_forgotten=is_forgotten)
        outbox.scheduler.restore(past, (), site.instant())


def test_a_rolling_restart_leaves_room_for_new_claims(monkeypatch):
    site = AlertingCluster(monkeypatch, 5, left_after_s=dict.fromkeys(range(1, 6), 600.0))
    urls = [f"http://chat-{number}.example/" for number in range(2)]
    for number in range(1, 6):
        site.set_receivers(number, *urls)
        give_past(site, number, 15, is_forgotten=True)
    site.wait(130)
    for turn in (1, 2, 3):
        site.stop(4)
        site.wait(2)
        site.revive(4)
        site.wait(22)
        site.fail(5, **{f"check{turn}": "HTTP 503"})
        site.wait(28)
        assert site.received == {url: turn * ["lost"] for url in urls}


def test_a_replay_has_all_claims_about_members_and_the_latest_others():
    replay = ClaimReplay()
    counts = []
    for now in (0, 51, 102, 153):
        for receiver in ("aaaaaa", "bbbbbb"):
            claims = [DeliveryClaim("lost", number, True, [f"{number:06}"]) for number in range(100)]
            replay.add(receiver, claims, {"000000"})
        ids = [int(text.split()[1]) for _, text in replay.take(now)]
        assert (
            ids == sorted(2 * [0, *range(99, 0, -1)], key=lambda each: each or 100, reverse=True)[: len(ids)]
        )
        counts.append(len(ids))
    assert counts == [80, 8, 2, 78]


def test_a_returning_sender_repeats_no_alert_about_departed_hosts(monkeypatch):
    site = AlertingCluster(monkeypatch, 10, left_after_s={1: 5.0, 2: 5.0})
    urls = [f"http://chat-{number}.example/" for number in range(2)]
    for number in range(1, 11):
        site.set_receivers(number, *(urls if number <= 2 else ()))
    site.wait(5)
    site.do(2, "drain", "disk")
    site.stop(2)
    for number in range(3, 11):
        site.stop(number)
        site.wait(30)
    site.wait(330)
    assert site.received == {url: 8 * ["lost"] for url in urls}
    site.revive(2)
    site.wait(260)
    assert [site.received[url].count("lost") for url in urls] == [8, 8]


def test_only_the_latest_unlisted_hosts_keep_their_alert_state(monkeypatch):
    site = AlertingCluster(monkeypatch, 2)
    site.fail(2, web="HTTP 503")
    site.wait(30)
    site.stop(2)  # suspended before all of the jobs, but still listed
    site.wait(1000 + 10 * (UNLISTED_MAX + 50))
    give_past(site, 1, UNLISTED_MAX + 50, is_forgotten=True)
    site.add(3)
    site.wait(5)
    (outbox,) = site.nodes[site.address(1)].notifier._all_outboxes
    kept = {each.host for each in outbox.scheduler.incidents}
    assert kept == {site.address(2), *map(job, range(UNLISTED_MAX))}


def test_the_work_of_a_poll_grows_no_faster_than_the_incidents():
    own, now = Address("10.0.0.1", 1), Instant(1e6, 0.0)
    comparisons = []

    class Time(float):  # a built-in `max` is one call, however long its list
        def __gt__(self, other):
            comparisons.append(self)
            return float(self) > other

    def count_work(size):
        scheduler = AlertScheduler(own)
        scheduler.restore(build_past(own, size, now.wall, is_forgotten=False), (), now)
        for each in scheduler.incidents:
            each.detected_at = Time(each.detected_at)
        comparisons.clear()
        return count_calls(scheduler.poll, now, SenderView([own], 3)) + len(comparisons)

    assert count_work(500) < 5.5 * count_work(100)

"""The probe queue: no probe is missed, and no flood delays or displaces other flows."""

from math import inf
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.core.membership.probe_queue import PendingProbe, ProbeQueue, ProbeReason
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from tests.support.core.harness import WALL, A, B, C, D, NodeHarness, make_settings, nth_address
from tests.support.cost import count_calls

WORLD = NodeHarness()


def anybody(subject: Address) -> bool:
    return True


def probe_queue(**limits: int) -> ProbeQueue:
    return ProbeQueue(LiveSettings(make_settings(attention=limits)), Random(1))


def pending_probe(
    subject: Address,
    source: Address | None,
    kind: ProbeReason = ProbeReason.HINT,
    due: float = 0.0,
    stamp: int = WALL,
) -> PendingProbe:
    """Return a probe reported by `source`, or by this node if `source` is None."""
    return PendingProbe(subject, source, kind, due, Entry(subject, stamp, 0) if source else None)


def inbound_probe(subject: Address) -> PendingProbe:
    return pending_probe(subject, None, ProbeReason.INBOUND)


def take_all(queue: ProbeQueue, now: float = 0.0, *, answered: bool = True) -> list[Address]:
    taken = []
    while probes := queue.take_next(now, anybody, allow_legacy=True):
        taken.append(probes[0].subject)
        queue.complete(probes, now, answered=answered)
    return taken


# Which probe is taken, and when.


def test_taking_a_subject_takes_all_its_probes() -> None:
    queue = probe_queue()
    for subject, source in ((A, B), (A, C), (D, B)):
        queue.add(pending_probe(subject, source))
    assert {(m.subject, m.source) for m in queue.take_next(0.0, anybody, allow_legacy=True)} == {
        (A, C),
        (A, B),
    }
    assert len(queue) == 1
    assert [m.subject for m in queue.take_for(D)] == [D]
    assert queue.take_for(D) == []
    assert len(queue) == 0


def test_a_repeated_report_is_merged_and_the_newest_data_stays() -> None:
    queue = probe_queue()
    assert queue.add(pending_probe(A, B, due=5.0))
    assert not queue.add(pending_probe(A, B, due=9.0, stamp=WALL + 7))
    word = WORLD.record(A)
    assert not queue.add(PendingProbe(A, B, ProbeReason.HINT, 7.0, None, word))
    assert not queue.add(PendingProbe(A, B, ProbeReason.HINT, 7.0, None, WORLD.record(A, age_s=99)))
    (kept,) = queue.take_next(5.0, anybody, allow_legacy=True)
    assert (kept.due, kept.entry, kept.record) == (5.0, Entry(A, WALL + 7, 0), word)


def test_a_busy_subject_waits_and_holds_up_no_other() -> None:
    queue = probe_queue()
    queue.add(pending_probe(A, C))
    queue.add(pending_probe(B, C))
    assert [m.subject for m in queue.take_next(0.0, lambda subject: subject != A, allow_legacy=True)] == [B]
    assert queue.take_next(0.0, lambda subject: subject != A, allow_legacy=True) == []
    queue.wake()
    assert [m.subject for m in queue.take_next(0.0, anybody, allow_legacy=True)] == [A]


def test_legacy_probes_wait_for_the_budget_and_hold_up_no_other() -> None:
    queue = probe_queue()
    queue.add(pending_probe(A, D))
    queue.add(PendingProbe(B, D, ProbeReason.HINT, 0.0, None, WORLD.record(B)))
    queue.add(inbound_probe(C))
    taken = {queue.take_next(0.0, anybody, allow_legacy=False)[0].subject for _ in range(2)}
    assert taken == {B, C}
    assert queue.take_next(0.0, anybody, allow_legacy=False) == []
    assert queue.next_due() == inf  # time does not help it: the next round does
    queue.wake()
    assert [m.subject for m in queue.take_next(0.0, anybody, allow_legacy=True)] == [A]


def test_reports_about_a_recently_probed_node_wait_for_the_cooldown() -> None:
    queue = probe_queue()
    queue.start_cooldown(A, 10.0)
    queue.start_cooldown(A, 5.0)
    assert queue.add(pending_probe(A, B, due=1.0))
    assert queue.take_next(9.9, anybody, allow_legacy=True) == []
    assert queue.next_due() == 10.0
    assert len(queue.take_next(10.0, anybody, allow_legacy=True)) == 1
    queue.add(pending_probe(A, None, ProbeReason.RETRY, due=1.0))
    assert len(queue.take_next(1.0, anybody, allow_legacy=True)) == 1


subjects = st.sampled_from([A, B, C, D])
actions = st.lists(
    st.one_of(
        st.tuples(st.just("add"), st.one_of(st.none(), subjects), subjects, st.integers(0, 20).map(float)),
        st.tuples(st.just("take"), st.frozensets(subjects, max_size=2), st.booleans()),
        st.tuples(st.just("collect"), subjects),
    ),
    max_size=30,
)


@given(actions)
def test_taking_at_the_times_of_next_due_never_misses_a_probe(steps: list[tuple[object, ...]]) -> None:
    queue, now, called = probe_queue(), 0.0, frozenset[Address]()
    waiting: dict[tuple[Address | None, Address], float] = {}  # the model: when each is due

    def take(busy: frozenset[Address]) -> None:
        while taken := queue.take_next(now, lambda subject: subject not in busy, allow_legacy=True):
            assert min(m.due for m in taken) <= now
            assert taken[0].subject not in busy
            for m in taken:
                del waiting[m.source, m.subject]
            queue.complete(taken, now, answered=None)
        assert all(due > now or subject in busy for (_, subject), due in waiting.items())

    for step in steps:
        match step:
            case ("add", source, Address() as subject, float() as delay):
                said = pending_probe(
                    subject, source, ProbeReason.HINT if source else ProbeReason.RETRY, now + delay
                )
                key = (said.source, subject)
                waiting[key] = min(said.due, waiting.get(key, inf))
                queue.add(said)
            case ("take", frozenset() as busy, bool()):
                if called - busy:
                    queue.wake()  # a request ended
                take(called := busy)
            case ("collect", Address() as subject):
                queue.complete(queue.take_for(subject), now, answered=None)
                waiting = {key: due for key, due in waiting.items() if key[1] != subject}
        assert len(queue) == len(waiting)
    queue.wake()
    take(frozenset())
    while (due := queue.next_due()) < inf:
        assert due > now  # a timer set for it makes progress
        now = due
        take(frozenset())
    assert not waiting
    assert len(queue) == 0


# Flows.


def test_a_flow_of_thousands_does_not_delay_a_flow_of_one() -> None:
    queue = probe_queue()
    for number in range(2000):
        queue.add(pending_probe(nth_address(number), A))
    queue.add(pending_probe(nth_address(3000), B))
    queue.add(pending_probe(nth_address(4000), C))
    assert {nth_address(3000), nth_address(4000)} < set(take_all(queue)[:3])


@pytest.mark.parametrize("flooded", list(ProbeReason))
def test_each_reason_gets_its_turn_whichever_floods(flooded: ProbeReason) -> None:
    queue = probe_queue()
    own = (ProbeReason.RETRY, ProbeReason.INBOUND)
    for number in range(300):
        queue.add(
            pending_probe(
                nth_address(number), None if flooded in own else nth_address(1000 + number % 50), flooded
            )
        )
    others = {kind: Address("10.9.9.9", at) for at, kind in enumerate(ProbeReason, 1) if kind is not flooded}
    for kind, subject in others.items():
        queue.add(pending_probe(subject, None if kind in own else D, kind))
    assert set(others.values()) < set(take_all(queue)[:7])


def test_only_a_flow_whose_probes_fail_backs_off() -> None:
    queue = probe_queue()
    for number in range(1000):
        queue.add(pending_probe(nth_address(number), A))
    now, asked = 0.0, 0
    while now < 60.0:
        asked += len(take_all(queue, now, answered=False))
        now = max(now + 0.01, min(queue.next_due(), 60.0))
    assert 10 <= asked <= 40
    queue.add(pending_probe(D, B))
    assert take_all(queue, now)[0] == D


def test_a_reply_widens_the_window_of_its_flow() -> None:
    queue = probe_queue()
    for number in range(500):
        queue.add(pending_probe(nth_address(number), A))
    most, open_now = 0, []
    for _ in range(100):
        while probes := queue.take_next(0.0, anybody, allow_legacy=True):
            open_now.append(probes)
        most = max(most, len(open_now))
        queue.complete(open_now.pop(0), 0.0, answered=True)
    assert most == 64


@given(st.lists(st.tuples(st.one_of(st.none(), subjects), st.integers(0, 30).map(nth_address)), max_size=60))
def test_no_flood_exceeds_the_bounds(flood: list[tuple[Address | None, Address]]) -> None:
    queue = probe_queue(queue_max=8, queue_max_per_source=3)
    for source, subject in flood:
        queue.add(pending_probe(subject, source, ProbeReason.HINT if source else ProbeReason.INBOUND))
        assert len(queue) <= 8
    queued = [m.source for _ in flood for m in queue.take_next(0.0, anybody, allow_legacy=True)]
    assert all(queued.count(source) <= 3 for source in (A, B, C, D))


def test_adding_to_a_queue_that_is_full_of_retries_costs_the_same_at_any_size() -> None:
    def count_calls_to_add(size: int) -> int:
        queue = probe_queue(queue_max=size)
        for number in range(size):
            queue.add(pending_probe(nth_address(number), None, ProbeReason.RETRY))
        calls = count_calls(lambda: queue.add(pending_probe(A, B)))
        assert A in queue and len(queue) == size
        return calls

    assert count_calls_to_add(500) < 2 * count_calls_to_add(5)


def test_a_full_queue_evicts_from_the_longest_flow() -> None:
    queue = probe_queue(queue_max=10, queue_max_per_source=10)
    for number in range(9):
        queue.add(pending_probe(nth_address(number), A))
    queue.add(pending_probe(B, B))
    assert queue.add(pending_probe(C, C))
    assert len(queue) == 10
    assert not queue.add(pending_probe(D, A))
    assert set(take_all(queue)) == {B, C, *(nth_address(number) for number in range(8))}


def test_a_full_flow_keeps_its_first_probes() -> None:
    queue = probe_queue(queue_max_per_source=2)
    assert [queue.add(pending_probe(subject, D)) for subject in (A, B, C)] == [True, True, False]
    assert take_all(queue) == [A, B]


def test_dropping_a_flow_affects_no_other() -> None:
    queue = probe_queue()
    for said in (
        pending_probe(A, D),
        pending_probe(B, D),
        pending_probe(A, B),
        pending_probe(C, D, ProbeReason.CANDIDATE),
    ):
        queue.add(said)
    queue.drop_flow(D)
    queue.drop_flow(D)  # nothing is left to drop
    assert set(take_all(queue)) == {A, C}


# Inbound candidates.


@pytest.mark.parametrize("flood", ["6.6.6.6", "2001:db8::%x"])
def test_a_network_that_was_served_displaces_no_other_inbound_probes(flood: str) -> None:
    queue = probe_queue(queue_max_per_source=100)
    hosts = [flood % number if "%" in flood else flood for number in range(1, 500)]
    queue.add(inbound_probe(A))
    for number, host in enumerate(hosts, 2):
        queue.add(inbound_probe(Address(host, number)))
    assert A in take_all(queue)[:2]


def test_inbound_probes_are_served_newest_first_and_evicted_oldest_first() -> None:
    queue = probe_queue(queue_max_per_source=3)
    callers = [Address("6.6.6.6", port) for port in range(1, 6)]
    for each in callers:
        assert queue.add(inbound_probe(each))
    assert not queue.add(inbound_probe(callers[3]))  # it connects again
    assert take_all(queue) == [callers[3], callers[4], callers[2]]


def test_clients_from_many_networks_cost_little_and_the_newest_comes_first() -> None:
    queue = probe_queue(queue_max=2000)

    def add_clients() -> None:
        for number in range(10_000):
            network = Address(f"2001:db8:{number:x}::1", 5001)
            assert queue.add(inbound_probe(network))
            assert len(queue) <= 2000
            if number % 10 == 0:
                (taken,) = queue.take_next(0.0, anybody, allow_legacy=True)
                assert taken.subject == network
                queue.complete([taken], 0.0, answered=False)

    assert count_calls(add_clients) < 100 * 10_000  # a scan of all flows would take thousands per client

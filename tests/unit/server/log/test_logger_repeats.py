"""Repeat suppression: which events are admitted or counted, and that a flood stays bounded."""

from __future__ import annotations

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from gossip.core.events import Event, MemberAdded, PullFailed
from gossip.core.wire.address import Address
from gossip.server.log.catalogue import CATALOGUE
from gossip.server.log.logger import RepeatSampler
from gossip.server.net.tls.errors import TlsReason
from gossip.server.net.tls.events import TlsRefused

KINDS = {kind.event: kind for kind in CATALOGUE.values()}


def refused(caller: object, reason: TlsReason = TlsReason.EXPIRED, number: int = 1) -> TlsRefused:
    return TlsRefused(str(caller), reason, str(number))


def offer(sampler: RepeatSampler, event: Event, now: float) -> bool:
    return sampler.admit(KINDS[type(event)], event, now)


def test_the_first_few_pass_and_the_last_one_stands_for_the_rest() -> None:
    sampler = RepeatSampler(10.0, 3, 8)
    assert [offer(sampler, refused("a", number=n), 100.0 + n) for n in range(6)] == [True] * 3 + [False] * 3
    assert (sampler.next_window_end(), sampler.close_due_windows(109.9)) == (110.0, [])
    ((kind, event, times),) = sampler.close_due_windows(110.0)
    assert (kind.name, event, times) == ("tls_refused", refused("a", number=5), 3)
    assert offer(sampler, refused("a"), 110.0), "a new window"
    assert sampler.next_window_end() is None, "nothing is held back"


def test_repeats_of_a_lower_level_do_not_suppress_a_warning() -> None:
    sampler = RepeatSampler(10.0, 1, 8)
    failures = [
        PullFailed(Address("127.0.0.1", 1), "round", 1.0, 0, "refused", 1, novelty=novelty)
        for novelty in ("routine", "routine", "new")
    ]
    assert [offer(sampler, each, 0.0) for each in failures] == [True, False, True]


def test_loss_reports_are_never_suppressed() -> None:
    losses = [kind for kind in CATALOGUE.values() if "count" in kind.event.__struct_encode_fields__]
    assert {kind.name for kind in losses} >= {"events_dropped", "spool_dropped"}
    assert [kind.name for kind in losses if kind.repeats] == []


def test_different_clients_and_reasons_are_not_repeats() -> None:
    sampler = RepeatSampler(10.0, 1, 8)
    events = [refused("a"), refused("b"), refused("a", TlsReason.WRONG_CA)]
    assert [offer(sampler, event, 0.0) for event in events] == [True] * 3
    assert not any(offer(sampler, event, 1.0) for event in events)
    assert [(event, times) for _, event, times in sampler.close_due_windows(10.0)] == [
        (event, 1) for event in events
    ]


def test_events_without_a_repeat_key_are_never_suppressed() -> None:
    sampler = RepeatSampler(10.0, 1, 8)
    assert all(offer(sampler, MemberAdded(Address("10.0.0.2", 1), 1, 2, "pull"), 0.0) for _ in range(99))


def test_a_zero_window_admits_everything() -> None:
    sampler = RepeatSampler(0.0, 1, 8)
    assert all(offer(sampler, refused("a"), 0.0) for _ in range(99))


def test_a_flood_from_many_clients_uses_a_bounded_number_of_lines_and_windows() -> None:
    sampler = RepeatSampler(10.0, 5, 8)
    passed = sum(offer(sampler, refused(n % 5000), n / 1000) for n in range(9_999))
    assert passed == 8 * 2 + 5, "two of each of the first eight callers, and five of all others"
    assert len(sampler._windows) == 8 + 1
    assert sum(times for _, _, times in sampler.close_due_windows(20.0)) == 9_999 - passed
    assert not sampler._windows and not +sampler._keys


@given(
    st.lists(st.tuples(st.floats(0, 5), st.integers(0, 5), st.booleans()), max_size=60),
    st.integers(1, 4),
    st.integers(1, 4),
)
def test_every_event_passes_or_is_counted(
    steps: list[tuple[float, int, bool]], burst: int, max_keys: int
) -> None:
    sampler, now, told, passed = RepeatSampler(7.0, burst, max_keys), 0.0, 0, Counter[bool]()
    for step, caller, is_other in steps:
        now += step
        told += sum(times for _, _, times in sampler.close_due_windows(now))
        reason = TlsReason.WRONG_CA if is_other else TlsReason.EXPIRED
        passed[offer(sampler, refused(caller, reason), now)] += 1
        assert len(sampler._windows) <= max_keys + 1
        end = sampler.next_window_end()
        assert end is None or now < end <= now + 7.0
        assert (end is None) == (passed[False] == told)
    assert passed[False] == told + sum(times for _, _, times in sampler.close_due_windows(now + 7.0))

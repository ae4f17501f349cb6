"""Repeat suppression: which events are written or counted, and that a flood stays bounded."""

import json
from math import inf
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.core.events import (
    Event,
    HookFailed,
    MemberAdded,
    MemberDescribed,
    PullFailed,
    QueryReceived,
    StateChanged,
    UserCommand,
    UserEventReceived,
)
from gossip.core.settings import LogSettings
from gossip.core.wire.address import Address
from gossip.server.log.catalogue import CATALOGUE
from gossip.server.log.logger import create_event_log
from gossip.server.log.repeats import RepeatLimiter
from gossip.server.net.tls.errors import TlsReason
from gossip.server.net.tls.events import TlsRefused

MEMBER = Address("10.0.0.2", 1)


class Log:
    """A RepeatLimiter, and the `(event, repeated)` of each line that it has written."""

    def __init__(self, burst: int = 5, max_keys: int = 8, window_s: float = 10.0) -> None:
        self.lines: list[tuple[Event, int | None]] = []
        self.limiter = RepeatLimiter(lambda _, *line: self.lines.append(line), window_s, burst, max_keys)

    def offer(self, event: Event, now: float = 0.0) -> bool:
        return self.limiter.offer(CATALOGUE[event.log_name], event, now)

    def count_events(self) -> int:
        return sum(repeated or 1 for _, repeated in self.lines)


def refused(caller: object, reason: TlsReason = TlsReason.EXPIRED) -> TlsRefused:
    return TlsRefused(str(caller), reason, "")


def tagged(step: int, member: Address = MEMBER) -> MemberDescribed:
    return MemberDescribed(member, "web", {"step": str(step)}, "first-hand")


def hook_failed(output: str, duration_ms: float = 1.0) -> HookFailed:
    return HookFailed("hook", "user", MEMBER, duration_ms, output, "exit status 1")


def test_a_program_that_sets_a_tag_every_second_gets_a_line_a_minute_and_hides_no_other_command() -> None:
    log = Log()
    for second in range(3600):
        log.offer(UserCommand("tags", f"load={second}", "ok", "socket", "root"), second)
    assert len(log.lines) == 5 + 60
    assert log.offer(UserCommand("tags", "rack=b", "ok", "socket", "root"), 3600)
    assert log.offer(UserCommand("tags", "load=0", "ok", "socket", "root", "alice"), 3600)
    for number in range(7):
        assert log.offer(UserCommand("block", f"web-{number}", "ok", "socket", "root"), 3600)
    log.limiter.end_windows(inf)
    assert log.count_events() == 3609


def test_the_first_few_identical_events_pass_and_the_last_one_stands_for_the_rest() -> None:
    log = Log(burst=3)
    assert [log.offer(hook_failed("same", n), 100.0 + n) for n in range(6)] == [True] * 3 + [False] * 3
    log.limiter.end_windows(109.9)
    assert (log.limiter.next_window_end(), len(log.lines)) == (110.0, 3)
    assert log.offer(hook_failed("same"), 110.0), "a new window"
    assert log.lines[3] == (hook_failed("same", 5), 3)
    assert log.limiter.next_window_end() is None, "nothing is held back"


@pytest.mark.parametrize(
    "make",
    [
        tagged,
        lambda step: tagged(step % 2),
        lambda step: StateChanged(MEMBER, step % 10, (step + 1) % 10, step, "first-hand"),
        lambda step: hook_failed(f"cannot install {step}"),
    ],
)
def test_a_hundred_different_events_are_all_written(make) -> None:
    log = Log()
    events = [make(step) for step in range(100)]
    assert all(map(log.offer, events))
    assert log.lines == [(event, None) for event in events]


@pytest.mark.parametrize("kind", [QueryReceived, UserEventReceived])
def test_a_messages_text_is_compared_but_not_written(kind) -> None:
    writer = Mock()
    log = create_event_log(writer, LogSettings(repeat_burst=1)).bind("127.0.0.1:5001")
    for text in ("é1", "é2", "é3"):
        log.emit(kind(MEMBER, "deploy", text))
    lines = [json.loads(call.args[0]) for call in writer.write.call_args_list]
    assert [(line["text"], line["bytes"]) for line in lines] == 3 * [("…", 3)]


def test_a_change_of_every_member_in_a_large_cluster_is_written() -> None:
    log = Log()
    assert all(log.offer(tagged(1, Address("10.0.0.2", port))) for port in range(1, 1000))


def test_a_change_each_second_is_written_for_ever() -> None:
    log = Log()
    assert all(log.offer(tagged(second), second) for second in range(3600))


def test_the_summary_of_repeats_precedes_the_next_change() -> None:
    log = Log(burst=1)
    for step in (1, 1, 1, 2):
        log.offer(tagged(step))
    assert log.lines == [(tagged(1), None), (tagged(1), 2), (tagged(2), None)]


@pytest.mark.parametrize("copies", [1, 6])
def test_a_hostile_member_gets_a_line_per_second_and_hides_no_other_member(copies: int) -> None:
    log = Log()
    for number in range(60_000):  # ten minutes
        log.offer(tagged(number // copies), number / 100)
    assert len(log.lines) <= 100 + 600
    assert log.offer(tagged(0, Address("10.0.0.3", 1)), 599.99)
    log.limiter.end_windows(inf)
    assert log.count_events() == 60_001
    assert [event for event, _ in log.lines if event.member == MEMBER][-1] == tagged(59_999 // copies)


def test_repeats_of_a_lower_level_do_not_suppress_a_warning() -> None:
    log = Log(burst=1)
    failures = [
        PullFailed(MEMBER, "round", 1.0, 0, "refused", 1, novelty=novelty)
        for novelty in ("routine", "routine", "new")
    ]
    assert [log.offer(each) for each in failures] == [True, False, True]


def test_loss_reports_are_never_suppressed() -> None:
    losses = [kind for kind in CATALOGUE.values() if "count" in kind.event.__struct_encode_fields__]
    assert {kind.name for kind in losses} >= {"events_dropped", "spool_dropped"}
    assert [kind.name for kind in losses if kind.repeats] == []


def test_different_clients_and_reasons_are_limited_separately() -> None:
    log = Log(burst=1)
    events = [refused("a"), refused("b"), refused("a", TlsReason.WRONG_CA)]
    assert all(map(log.offer, events))
    assert not any(map(log.offer, events))
    log.limiter.end_windows(10.0)
    assert log.lines[3:] == [(event, 1) for event in events]


def test_events_without_a_subject_are_never_suppressed() -> None:
    log = Log(burst=1)
    assert all(log.offer(MemberAdded(MEMBER, 1, 2, "pull")) for _ in range(99))


def test_a_zero_window_admits_everything() -> None:
    log = Log(burst=1, window_s=0.0)
    assert all(log.offer(refused("a")) for _ in range(99))


def test_a_flood_from_many_clients_uses_a_bounded_number_of_lines_and_subjects() -> None:
    log = Log()
    passed = sum(log.offer(refused(n % 5000), n / 1000) for n in range(9_999))
    assert passed == 8 * 2 + 100, "two of each of the first eight clients, and one bucket for all others"
    assert len(log.limiter._subjects) == 8 + 1
    log.limiter.end_windows(200.0)
    assert log.count_events() == 9_999
    assert not log.limiter._subjects and not +log.limiter._subject_counts


@given(
    st.lists(st.tuples(st.floats(0, 5), st.integers(0, 5), st.sampled_from("ab")), max_size=60),
    st.integers(1, 4),
    st.integers(1, 4),
)
def test_every_event_passes_or_is_counted(
    steps: list[tuple[float, int, str]], burst: int, max_keys: int
) -> None:
    log = Log(burst, max_keys, window_s=7.0)
    now = 0.0
    for offered, (step_s, caller, detail) in enumerate(steps, 1):
        now += step_s
        log.offer(TlsRefused(str(caller), TlsReason.EXPIRED, detail), now)
        assert len(log.limiter._subjects) <= max_keys + 1
        end = log.limiter.next_window_end()
        assert end is None or now < end <= now + 7.0
        assert (end is None) == (log.count_events() == offered)
    log.limiter.end_windows(now + 7.0)
    assert log.count_events() == len(steps)

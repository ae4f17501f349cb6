"""The local record: no old record supersedes a later one, despite clock jumps and restored backups."""

from dataclasses import dataclass, field

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossip.core import events as ev
from gossip.core.effects import Instant
from gossip.core.membership.local_node import Identity, LocalNode
from gossip.core.settings import LiveSettings
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import Record, parse_record
from tests.support.core.harness import (
    ED,
    OWN,
    SKEW_S,
    WALL,
    A,
    NodeHarness,
    events_of_type,
    make_settings,
    sent_lines,
)


def at(wall: float) -> Instant:
    return Instant(wall, 0.0)


def local_node(wall: float = WALL, saved: Identity | None = None, **node: object) -> LocalNode:
    return LocalNode(LiveSettings(make_settings(node=node)), OWN, ED, at(wall), saved)


def test_the_incarnation_grows_within_one_millisecond() -> None:
    own = local_node()
    for state in (3, 2, 2):
        before = own.record
        after = own.announce(at(WALL), state=state)
        assert after.supersedes(before)
        assert (after.key, after.state) == (before.key, state)
        assert after.verify("", ED)


def test_a_restart_keeps_the_key_and_the_incarnation() -> None:
    own = local_node()
    own.announce(at(WALL + 5))
    again = local_node(WALL + 5, own.identity)
    assert again.record.supersedes(own.record)
    assert again.record.key == own.record.key


def test_a_node_whose_clock_was_ahead_makes_a_new_key_before_it_goes_back_in_time() -> None:
    own = local_node(WALL + 1000)
    ahead = own.record
    back = own.announce(at(WALL))
    assert back.key != ahead.key
    assert back.incarnation_ms == 1000 * WALL


@dataclass
class Peer:
    """A peer that receives every record ever announced, in any order."""

    said: list[Record] = field(default_factory=list)

    def newest(self, key: bytes, wall: float) -> Record:
        latest = 1000 * (wall + SKEW_S)
        return max(
            (record for record in self.said if record.key == key and record.incarnation_ms <= latest),
            key=lambda record: (record.incarnation_ms, record.line),
        )


steps = st.lists(
    st.one_of(
        st.tuples(st.just("clock"), st.sampled_from([-5000.0, -31.0, -29.0, -0.5, 0.001, 20.0, 5000.0])),
        st.tuples(st.just("say"), st.integers(0, 9)),
        st.tuples(st.just("back up"), st.just(0)),
        st.tuples(st.just("restore"), st.integers(0, 9)),
    ),
    max_size=25,
)


@given(steps)
def test_no_old_record_supersedes_the_latest_once_this_node_has_seen_it(
    steps: list[tuple[str, float]],
) -> None:
    """Peers trust the key last presented first-hand, and accept its highest incarnation."""
    wall = float(WALL)
    own = local_node(wall)
    backups = [own.identity]
    peer = Peer([own.record])
    for what, value in steps:
        restored = False
        match what:
            case "clock":
                wall += value
                own.announce(at(wall))  # at the latest in the next round
            case "say":
                own.announce(at(wall), state=int(value))
            case "back up":
                backups.append(own.identity)
            case "restore":
                own, restored = local_node(wall, backups[int(value) % len(backups)]), True
        peer.said.append(own.record)
        recorded = peer.newest(own.record.key, wall)
        if recorded != own.record:
            assert restored, "only a restored data folder makes a node forget what it said"
            own.refute(recorded.incarnation_ms, at(wall))
            peer.said.append(own.record)
        assert peer.newest(own.record.key, wall) == own.record
        assert own.record.incarnation_ms <= own.max_incarnation_ms(at(wall))


def test_a_node_refutes_a_newer_record_of_its_own() -> None:
    """Its data directory is a backup, so peers hold an incarnation that it has lost."""
    world = NodeHarness(node={"data_dir": "somewhere"})
    backup = world.node.snapshot(world.now)
    world.mono += 1.0
    world.node.set_state(7, world.now)
    forgotten = world.node.local_record
    world.wall_ahead = -2.0
    world.node = world.new_node(saved=backup)
    assert forgotten.supersedes(world.node.local_record)
    world.admit(A)
    stream = world.open_outbound(A)
    out = world.receive(stream, forgotten)
    assert world.node.local_record.supersedes(forgotten)
    assert world.node.local_record.state == 0
    assert sent_lines(out) == {
        stream: [world.node.local_record.line]
    }  # also to the peer that holds the old one


def test_a_record_with_another_key_causes_no_refutation() -> None:
    world = NodeHarness()
    world.admit(A)
    own, stream = world.node.local_record, world.open_outbound(A)
    for lie in (world.forged_record(OWN), world.record(OWN, 9, age_s=-20), world.record(OWN, 9, life=3)):
        world.receive(stream, lie)
        assert world.node.local_record == own


def test_a_lower_state_within_one_second_is_refreshed_for_legacy_peers_a_round_later() -> None:
    """They keep the greater digit of two that were set within one second."""
    world = NodeHarness()
    world.node.set_state(7, world.now)
    shown = world.node.local_record.entry
    world.node.set_state(2, world.now)
    assert shown.supersedes(world.node.local_record.entry)
    world.tick()
    assert world.node.local_record.entry.supersedes(shown)
    assert world.node.local_record.state == 2
    announced = world.node.local_record
    world.tick()
    assert world.node.local_record == announced


def test_a_clock_that_went_back_is_reported_in_the_next_round() -> None:
    world = NodeHarness()
    world.wall_ahead = -1000.0
    out = world.tick()
    (jumped,) = events_of_type(out, ev.ClockJumped)
    assert isinstance(jumped, ev.ClockJumped)
    assert jumped.ahead_s == 997.0
    assert world.node.local_record.entry == Entry(OWN, int(world.now.wall), 0)


@given(
    st.lists(
        st.tuples(
            st.sampled_from(["by hand", "settings", "restart", "settings while it is down"]),
            st.sampled_from(["", "a", "b"]),
            st.integers(0, 2),
        ),
        max_size=12,
    )
)
def test_an_override_lasts_until_the_setting_changes(steps: list[tuple[str, str, int]]) -> None:
    """What counts is what was changed last, and a restart changes nothing."""
    configured, state, now = {"role": "a"}, 0, at(WALL)
    live = LiveSettings(make_settings(tags=configured))
    own = LocalNode(live, OWN, ED, now)
    expected_role, expected_state = "a", 0
    for step, role, digit in steps:
        if step == "by hand":
            own.announce(now, state=digit, tags={"role": role})
            expected_role, expected_state = role, digit
        elif step != "restart":
            expected_role = expected_role if role == configured.get("role", "") else role
            expected_state = expected_state if digit == state else digit
            configured, state = {"role": role} if role else {}, digit
        live.current = make_settings(tags=configured, node={"state": state})
        if step == "settings":
            if own.apply_settings():
                own.announce(now)
        elif step != "by hand":
            own = LocalNode(live, OWN, ED, now, own.identity)
        assert (own.record.tags, own.record.state) == (
            {"role": expected_role} if expected_role else {},
            expected_state,
        )


def test_a_check_that_failed_before_a_restart_fails_until_it_runs_again() -> None:
    live = LiveSettings(replace(make_settings(), checks={"web": "exec:true", "db": "exec:true"}))
    own = LocalNode(live, OWN, ED, at(WALL))
    for name in ("web", "db"):
        own.set_health_check_result(name, "no answer", at(WALL))
    live.current = replace(live.current, checks={"web": "exec:true"})
    again = LocalNode(live, OWN, ED, at(WALL + 60), own.identity)
    assert again.record.health_failure is not None
    assert [(each.name, each.since) for each in again.record.health_failure.failing] == [("web", WALL)]
    again.set_health_check_result("web", None, at(WALL + 61))
    assert again.announce(at(WALL + 61)).health_failure is None


def test_tags_that_no_longer_fit_beside_those_of_the_settings_are_dropped() -> None:
    own = LocalNode(LiveSettings(make_settings()), OWN, ED, at(WALL))
    own.announce(at(WALL), state=4, tags={"by-hand": "x" * 400})
    later = make_settings(tags={"configured": "y" * 400})
    again = LocalNode(LiveSettings(later), OWN, ED, at(WALL), own.identity)
    assert (again.record.state, again.record.tags) == (4, later.tags)
    assert parse_record(again.record.line) is not None


def test_a_changed_tag_is_broadcast_and_an_oversized_one_is_refused() -> None:
    world = NodeHarness(tags={"role": "web", "zone": "eu"})
    world.admit(A)
    stream = world.open_outbound(A)
    out = world.node.set_tags({"role": "db", "zone": "", "rack": ""}, world.now)
    assert world.node.local_record.tags == {"role": "db"}
    assert sent_lines(out) == {stream: [world.node.local_record.line]}
    assert events_of_type(out, ev.SettingChanged) == [
        ev.SettingChanged("tags.role", "web", "db"),
        ev.SettingChanged("tags.zone", "eu", ""),
    ]
    assert sent_lines(world.node.set_tags({"role": "db"}, world.now)) == {}
    with pytest.raises(ValueError, match="expected at most 512 bytes for all tags, not 516"):
        world.node.set_tags({"big": "x" * 504}, world.now)


@pytest.mark.parametrize(
    ("output", "records"),
    [
        ("refused after {} ms", 1),
        ("{} jobs are waiting", 5),
        ("the lag is {} ms", 5),
        ("CRITICAL: slow | time=0.{}s", 1),
        ("CRITICAL: full|'C: used'={0}% rate=-{0}e-3B/s;", 1),
        ("CRITICAL: {0} jobs are waiting | jobs={0}", 5),
        ("FAIL | rc={}; not mounted", 5),
    ],
)
def test_a_changing_figure_neither_floods_nor_holds_back_a_new_cause(output, records):
    world = NodeHarness()
    lines = set()
    for number in range(20):
        world.node.set_health_check_result("db", output.format(number), world.now)
        lines.add(world.node.local_record.line)
    assert len(lines) == records
    world.node.set_health_check_result("db", "wrong user", world.now)
    assert world.node.local_record.health_failure.why.endswith("wrong user")


def test_a_reason_keeps_its_first_data_however_long_the_data_changes():
    world = NodeHarness()
    for data in (" | time=900ms", " | time=1.2s", " | time=U size=3KB", ""):
        world.node.set_health_check_result("db", f"CRITICAL: slow{data}", world.now)
        assert world.node.local_record.health_failure.failing[0].why == "CRITICAL: slow | time=900ms"

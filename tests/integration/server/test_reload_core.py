"""Changing settings in the core: every component applies them, with the expected consequences."""

from operator import attrgetter

import pytest
from msgspec import Struct

from gossip.common.config.loader import with_values
from gossip.core import events as ev
from gossip.core.effects import Output, ResolveJoinNames, Schedule, Timer
from gossip.core.redaction import redact_setting
from gossip.core.views.provenance import Provenance
from gossip.core.wire.record import parse_record
from tests.support.core.harness import (
    OWN,
    A,
    B,
    C,
    D,
    NodeHarness,
    dialled_peers,
    events_of_type,
    requested_peers,
    schedules,
    sent_lines,
)
from tests.support.live_settings import LIVE, other_value, with_other_value

_BY_CHANCE = {"_rng", "_tick_at", "_wake_at", "_signatures", "_by_network", "revision"}
_START_TIMES = {"_run", "_wall_offset_s", "completeness", "_completeness"}
# These refer to state that is held elsewhere in the node.
_REFERENCES = {"views", "line_filter", "_neighbours", "_iter_neighbours", "_lifecycle", "_find_reason"}
_LEFT_OUT = _BY_CHANCE | _START_TIMES | _REFERENCES


def held(thing: object, known: dict[int, object]) -> object:
    """Return an object's state as plain values, omitting whatever depends on chance or the number of changes.

    `known` caches the state of each object, because many components share the same ones.
    """
    if id(thing) in known:
        return known[id(thing)]
    if isinstance(thing, dict):
        return {str(key): held(value, known) for key, value in thing.items()}
    if isinstance(thing, list | tuple | set | frozenset):
        return [held(each, known) for each in thing]
    if not type(thing).__module__.startswith("gossip.") or isinstance(thing, str):
        return thing
    names = thing.__struct_fields__ if isinstance(thing, Struct) else vars(thing)
    state = {name: held(getattr(thing, name), known) for name in names if name not in _LEFT_OUT}
    known[id(thing)] = state
    return state


@pytest.mark.parametrize("key", LIVE)
def test_after_a_round_a_reconfigured_node_equals_one_started_with_those_settings(key: str) -> None:
    changed = NodeHarness(node={"join": ("10.0.1.1:5001",)})
    settings = with_other_value(changed.settings, key)
    born = NodeHarness()
    born.settings, born.seed = settings, changed.seed - 1
    is_announced = key in ("node.name", "notify.urls")  # a new record is signed a millisecond later
    born.wall_ahead = 0.001 if is_announced else 0.0
    born.node = born.new_node()
    born.wall_ahead = 0.0
    out = changed.node.apply_settings(settings, changed.now)
    previous, value = map(redact_setting, (attrgetter(key)(changed.settings), other_value(key)))
    assert events_of_type(out, ev.SettingChanged) == [ev.SettingChanged(key, previous, value)]
    for world in (changed, born):
        world.tick()
    assert held(changed.node, {}) == held(born.node, {})


# Consequences of a change.


def changed(world: NodeHarness, **values: object) -> Output:
    """Change settings of a world's node, `streams__dialled=3` being `streams.dialled`."""
    pairs = [(key.replace("__", "."), value) for key, value in values.items()]
    world.settings = with_values(world.settings, pairs)
    return world.node.apply_settings(world.settings, world.now)


def rounds_of(out: Output) -> list[Schedule]:
    return [order for order in schedules(out) if order.timer is Timer.ROUND]


@pytest.mark.parametrize("interval_s", [0.5, 60.0])
def test_new_round_interval_starts_at_a_random_phase(interval_s: float) -> None:
    firsts = set()
    for seed in range(20):
        world = NodeHarness(seed)
        (order,) = rounds_of(changed(world, gossip__interval_s=interval_s))
        assert world.mono <= order.at <= world.mono + interval_s
        firsts.add(round((order.at - world.mono) / interval_s, 1))
        world.mono = order.at
        (following,) = rounds_of(world.node.handle_timer(Timer.ROUND, world.now))
        assert following.at == order.at + interval_s
    assert len(firsts) > 5


def test_unrelated_change_keeps_the_round_schedule() -> None:
    assert rounds_of(changed(NodeHarness(), streams__dialled=1)) == []


def test_trust_changes_what_hearsay_does() -> None:
    world = NodeHarness()
    a, _ = world.admit(A, B)
    newer = world.entry(B, 7, age_s=0)
    assert events_of_type(world.connect_and_reply(A, a, newer), ev.StateChanged) == []
    changed(world, gossip__trust="hearsay")
    assert world.node.views.status().trust == "hearsay"
    assert events_of_type(world.connect_and_reply(A, a, newer), ev.StateChanged) == [
        ev.StateChanged(B, 0, 7, newer.timestamp, str(A))
    ]


def test_new_name_and_tags_are_announced_at_once() -> None:
    world = NodeHarness()
    world.admit(A)
    stream = world.open_outbound(A)
    assert sent_lines(changed(world, blacklist__blacklist_base_s=3.0)) == {}
    out = changed(world, node__name="web-1")
    assert world.node.local_record.name == "web-1"
    assert sent_lines(out) == {stream: [world.node.local_record.line]}


def test_fewer_streams_are_dialled_from_now_on() -> None:
    world = NodeHarness()
    changed(world, streams__dialled=0)
    assert dialled_peers(world.connect_and_reply(A, world.record(A))) == []


def test_lower_member_limit_evicts_no_member() -> None:
    world = NodeHarness()
    world.admit(A, B)
    changed(world, gossip__max_members=1)
    assert {A, B} <= world.accepted_records().keys()
    world.node.connect(C, world.now)
    out = world.reply(C, world.record(C))
    assert events_of_type(out, ev.CandidateRefused) == [ev.CandidateRefused(C, "table_full")]


def test_lower_failure_threshold_applies_from_the_next_failure() -> None:
    world = NodeHarness()
    world.admit_legacy(A)
    changed(world, blacklist__failures_to_blacklist=1)
    world.tick()
    world.fail(A)
    assert A in world.blacklisted()


def test_larger_probe_budget_applies_from_the_next_round() -> None:
    world = NodeHarness(attention={"checks_per_round": 1, "joining_rounds": 0})
    a, *_ = world.admit_legacy(A, B, C, D)
    world.tick()
    world.reply_to_all()
    newer = [world.entry(peer, 7, age_s=0) for peer in (B, C, D)]
    assert len(requested_peers(world.connect_and_reply(A, a, *newer).effects)) == 1
    changed(world, attention__checks_per_round=8)
    assert len(world.node._hearsay.queue) == 2
    world.reply_to_all()
    world.tick()
    assert len(world.node._hearsay.queue) == 0


def test_lines_are_parsed_with_the_current_limits() -> None:
    world = NodeHarness()
    world.admit(A)
    changed(world, pull__max_lines=1)
    world.node.connect(A, world.now)
    (finished,) = events_of_type(world.reply(A, world.entry(A), world.entry(B)), ev.PullFinished)
    assert isinstance(finished, ev.PullFinished) and finished.lines == 1


def test_new_join_names_are_resolved_in_the_next_round() -> None:
    world = NodeHarness(node={"join": (str(A),)})
    world.tick()
    world.node.handle_join([A], world.now)
    world.reply(A, world.entry(A))
    asked = [ResolveJoinNames() in world.tick().effects for _ in range(5)]
    assert asked == [True, False, True, False, False]  # the back-off doubles
    changed(world, node__join=(str(A), str(B)))
    assert ResolveJoinNames() in world.tick().effects
    assert requested_peers(world.node.handle_join([A, B], world.now).effects) == [B]
    changed(world, node__join=())
    assert all(ResolveJoinNames() not in world.tick().effects for _ in range(9))


def test_shorter_history_truncates_member_reports_and_zero_drops_them() -> None:
    provenance = Provenance(10, 100)
    for strikes in range(6):
        provenance.observe_events([ev.StrikeGiven(A, "rejected_lines", strikes)], 1.0 + strikes)
    provenance.set_limits(2, 100)
    provenance.observe_events([ev.StrikeGiven(A, "rejected_lines", 9)], 9.0)
    assert [record.first for record in provenance.entries_for(A)] == [1, 6, 9]
    provenance.set_limits(0, 100)
    assert provenance.entries_for(A) == []


def test_table_is_rendered_at_the_current_rate() -> None:
    world = NodeHarness(listener={"render_min_s": 60.0})
    table = world.node.table
    for number in range(1000):
        table.add(world.entry(A._replace(port=number + 1)), None, "")
    world.node.reply_to("10.0.0.9", b"", world.now)
    late = world.entry(B)
    table.add(late, None, "")
    assert late.line not in bytes(world.node.reply_to("10.0.0.9", b"", world.now))
    changed(world, listener__render_min_s=0.0)
    assert late.line in bytes(world.node.reply_to("10.0.0.9", b"", world.now))


def test_new_name_and_tags_are_broadcast_on_all_streams_at_once() -> None:
    world = NodeHarness()
    world.admit(A, B)
    streams = [world.open_outbound(A), world.open_outbound(B)]
    for setting, value, name, tags in (
        ("node__name", "web-1", "web-1", {}),
        ("tags__role", "db", "web-1", {"role": "db"}),
        ("tags__role", "", "web-1", {}),
    ):
        provenance = sent_lines(changed(world, **{setting: value}))
        assert sorted(provenance) == streams
        for (line,) in provenance.values():
            record_line = parse_record(line)
            assert record_line is not None and (record_line.address, record_line.name, record_line.tags) == (
                OWN,
                name,
                tags,
            )

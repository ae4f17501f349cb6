"""Strikes and false hints: how they are counted, then what a node does about them."""

from gossip.core import events as ev
from gossip.core.effects import Output
from gossip.core.events import RequestPurpose
from gossip.core.membership.reputation import Reputation
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.reply import RawReply, ReplyEnd
from tests.support.core.harness import (
    SKEW_S,
    A,
    B,
    C,
    D,
    NodeHarness,
    events_of_type,
    make_settings,
    nth_address,
    request_purposes,
    requested_peers,
)

GARBAGE = RawReply(b"Gossiping something adversarial:)\n", ReplyEnd.CLOSED)


def reputation() -> Reputation:
    settings = make_settings(blacklist={"strike_decay_s": 100.0}, attention={"distrust_s": 50.0})
    return Reputation(LiveSettings(settings))


def test_strikes_add_up_and_each_decays_by_itself() -> None:
    held = reputation()
    assert [held.strike(A, mono) for mono in (0.0, 60.0, 99.9)] == [1, 2, 3]
    assert held.strike(A, 100.0) == 3
    assert held.strike(A, 1000.0) == 1
    assert held.strike(B, 1000.0) == 1


def test_false_hints_about_three_different_subjects_earn_a_strike() -> None:
    held = reputation()
    assert [held.note_false_hint(D, subject, 0.0) for subject in (A, B, C)] == [False, False, True]


def test_false_hints_about_one_subject_count_once() -> None:
    held = reputation()
    assert not any(held.note_false_hint(D, subject, 0.0) for subject in (A, A, A, B, B))
    assert not held.note_false_hint(C, C, 0.0)


def test_after_three_all_hints_are_ignored_for_a_while() -> None:
    held = reputation()
    for subject in (A, B, C):
        held.note_false_hint(D, subject, 10.0)
    assert held.reason_to_ignore(D, nth_address(1), 59.9)
    assert not held.reason_to_ignore(D, nth_address(1), 60.0)
    assert not held.reason_to_ignore(A, nth_address(1), 10.0)
    assert not held.note_false_hint(D, nth_address(1), 60.0)  # the next strike takes three again


def test_while_it_is_distrusted_a_peer_earns_no_further_strike() -> None:
    held = reputation()
    earned = [held.note_false_hint(D, nth_address(number), 10.0) for number in range(12)]
    assert earned == [False, False, True] + [False] * 9
    assert [held.note_false_hint(D, nth_address(number), 60.0) for number in range(3)] == [False, False, True]


def test_current_penalties_are_reported() -> None:
    held = reputation()
    assert held.penalties(A, 0.0) == (0, None)
    held.strike(A, 0.0)
    held.strike(A, 10.0)
    assert held.penalties(A, 99.9) == (2, None)
    assert held.penalties(A, 100.0) == (1, None)
    for subject in (A, B, C):
        held.note_false_hint(D, subject, 10.0)
    assert held.penalties(D, 20.0) == (0, 40.0)
    assert held.penalties(D, 60.0) == (0, None)


def test_a_distrusted_member_is_shown_as_such_until_that_expires() -> None:
    world = NodeHarness(attention={"distrust_s": 50.0})
    world.admit_legacy(A, B, C, D)
    guard = world.node._hearsay
    for subject in (A, B, C):
        guard.reputation.note_false_hint(D, subject, world.now.mono)
    guard.strike(D, "false_hints", world.now)
    assert _held(world) == {A: (0, None), B: (0, None), C: (0, None), D: (1, 50.0)}
    world.mono += 50.0
    assert _held(world)[D] == (1, None)


def _held(world: NodeHarness) -> dict[Address, tuple[int, float | None]]:
    views = world.node.views.members(world.now)
    return {view.entry.address: (view.strikes, view.distrusted_s) for view in views if not view.is_own}


def test_before_that_only_hints_about_the_same_subject_are_ignored() -> None:
    held = reputation()
    held.note_false_hint(D, A, 10.0)
    assert held.reason_to_ignore(D, A, 11.0)
    assert not held.reason_to_ignore(D, B, 11.0)
    held.expire(60.0)
    assert not held.reason_to_ignore(D, A, 60.0)


def test_what_has_not_yet_decayed_survives_an_expiry() -> None:
    held = reputation()
    held.strike(A, 0.0)
    held.note_false_hint(A, B, 20.0)
    held.note_false_hint(A, C, 60.0)
    held.expire(75.0)
    assert held.strike(A, 76.0) == 2
    assert not held.reason_to_ignore(A, B, 76.0)
    assert held.reason_to_ignore(A, C, 76.0)


def test_a_ban_replaces_all_offences() -> None:
    held = reputation()
    held.strike(A, 0.0)
    held.note_false_hint(A, B, 0.0)
    held.note_ban(A, 0.0)
    assert held.strike(A, 1.0) == 1
    assert not held.reason_to_ignore(A, B, 1.0)


# What a node does about them.


def garbage(world: NodeHarness) -> Output:
    world.node.connect(A, world.now)
    return world.node.handle_reply(A, GARBAGE, world.now)


def lie(world: NodeHarness, liar_word: Entry, truth: Entry) -> Output:
    """A member hints at a newer entry than `truth`; the subject answers the check with `truth`."""
    world.mono += 4.0
    out = world.connect_and_reply(liar_word.address, liar_word, truth._replace(timestamp=truth.timestamp + 5))
    assert request_purposes(out) == [(truth.address, RequestPurpose.PROBE)]
    return world.reply(truth.address, truth)


def test_a_table_of_mostly_rejected_lines_is_a_strike_and_the_third_blacklists() -> None:
    world = NodeHarness()
    world.admit_legacy(A)
    assert garbage(world).events[1:] == [ev.StrikeGiven(A, "rejected_lines", 1)]
    assert garbage(world).events[1:] == [ev.StrikeGiven(A, "rejected_lines", 2)]
    assert A in world.accepted_records()
    garbage(world)
    assert world.blacklisted() == {A: "misbehaving"}
    assert world.accepted_records() == {}


def test_a_relay_is_not_blamed_for_lines_that_only_this_node_cannot_use() -> None:
    """A liar stamps its aliases as late as most clocks allow; this node's clock is a little slow."""
    world = NodeHarness()
    world.wall_ahead = -8.0
    for relay, host, ahead_s in ((A, "6.6.6.6", SKEW_S + 8), (B, "127.0.0.1", 0)):
        for _ in range(5):
            others = [world.entry(Address(host, port), age_s=-ahead_s) for port in range(1, 40)]
            (pulled,) = events_of_type(
                world.connect_and_reply(relay, world.entry(relay), *others), ev.PullFinished
            )
            assert isinstance(pulled, ev.PullFinished)
            assert sum(pulled.rejected.values()) == 39
            world.mono += 10.0
    assert world.blacklisted() == {}
    assert set(world.accepted_records()) == {A, B}
    assert all(view.strikes == 0 for view in world.node.views.members(world.now))


def test_a_member_that_rejoins_starts_without_strikes() -> None:
    world = NodeHarness()
    (record,) = world.admit_legacy(A)
    for _ in range(3):
        garbage(world)
    assert (A, RequestPurpose.RETRY) in request_purposes(world.tick(60.0))
    world.reply(A, record)
    assert garbage(world).events[1:] == [ev.StrikeGiven(A, "rejected_lines", 1)]


def test_strikes_far_apart_do_not_add_up() -> None:
    world = NodeHarness(blacklist={"strike_decay_s": 600.0})
    world.admit_legacy(A)
    for _ in range(6):
        garbage(world)
        world.mono += 300.1
    assert world.blacklisted() == {}


def test_a_hint_newer_than_the_first_hand_entry_is_disproved() -> None:
    world = NodeHarness()
    liar, truth = world.admit_legacy(A, B)
    out = lie(world, liar, truth)
    assert out.events[1:] == [ev.HintDisproved(B, A, truth.timestamp + 5, truth.state)]
    assert world.accepted_records()[B] == truth


def test_a_hint_as_old_as_the_first_hand_entry_is_true() -> None:
    world = NodeHarness()
    teller, _ = world.admit_legacy(A, B)
    newer = world.entry(B, state=7, age_s=0)
    world.connect_and_reply(A, teller, newer)
    out = world.reply(B, newer)
    assert events_of_type(out, ev.HintDisproved) == []
    assert world.accepted_records()[B] == newer


def test_three_disproved_hints_are_a_strike_and_distrust() -> None:
    world = NodeHarness()
    liar, *truths = world.admit_legacy(D, A, B, C, nth_address(1))
    first, second, third = (lie(world, liar, truth) for truth in truths[:3])
    for out in (first, second):
        assert events_of_type(out, ev.StrikeGiven, ev.PeerDistrusted) == []
    assert events_of_type(third, ev.StrikeGiven, ev.PeerDistrusted) == [
        ev.PeerDistrusted(D, 600.0),
        ev.StrikeGiven(D, "false_hints", 1),
    ]
    newer = world.entry(nth_address(1), age_s=0)
    assert requested_peers(world.connect_and_reply(D, liar, newer).effects) == []
    world.tick(601.0)
    newer = world.entry(nth_address(1), age_s=0)
    assert events_of_type(world.connect_and_reply(D, liar, newer), ev.HintReceived) != []


def test_queued_hints_of_a_distrusted_peer_are_dropped() -> None:
    world = NodeHarness(attention={"joining_rounds": 0})
    liar, *truths = world.admit_legacy(D, *map(nth_address, range(10)))
    world.tick()
    by_address = {truth.address: truth for truth in truths}
    lies = [truth._replace(timestamp=truth.timestamp + 5) for truth in truths]
    first, second, third, *_ = requested_peers(world.connect_and_reply(D, liar, *lies).effects)
    for peer in (first, second):
        world.reply(peer, by_address[peer])
    assert len(world.node._hearsay.queue) > 0
    out = world.reply(third, by_address[third])
    assert events_of_type(out, ev.PeerDistrusted) == [ev.PeerDistrusted(D, 600.0)]
    assert len(world.node._hearsay.queue) == 0


def test_a_false_hint_about_one_subject_is_not_followed_twice() -> None:
    world = NodeHarness()
    liar, truth = world.admit_legacy(A, B)
    lie(world, liar, truth)
    world.mono += 30.0
    out = world.connect_and_reply(A, liar, truth._replace(timestamp=truth.timestamp + 9))
    assert (events_of_type(out, ev.HintReceived), out.effects) == ([], [])
    world.tick(600.0)  # after a while, its hints count again
    assert events_of_type(world.connect_and_reply(A, liar, world.entry(B, age_s=0)), ev.HintReceived) != []


def test_a_hint_that_arrives_during_a_probe_is_not_judged_by_it() -> None:
    world = NodeHarness()
    teller, truth = world.admit_legacy(A, B)
    world.node.connect(B, world.now)  # B is being probed while A reports a change
    newer = world.entry(B, state=5, age_s=0)
    world.connect_and_reply(A, teller, newer)
    assert events_of_type(world.reply(B, truth), ev.HintDisproved) == []


def test_a_reply_in_flight_does_not_revive_a_banned_node() -> None:
    world = NodeHarness(blacklist={"strikes_to_blacklist": 1})
    liar, *truths = world.admit_legacy(D, A, B, C)
    for truth in truths[:2]:
        lie(world, liar, truth)
    world.connect_and_reply(D, liar, truths[2]._replace(timestamp=truths[2].timestamp + 5))
    while D not in requested_peers(world.tick().effects):
        pass
    world.reply(C, truths[2])
    assert world.blacklisted() == {D: "misbehaving"}
    world.reply(D, liar)
    assert world.blacklisted() == {D: "misbehaving"}

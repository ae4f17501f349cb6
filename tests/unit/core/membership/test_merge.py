"""What a node believes of others: only what they said themselves, in person or signed (PROTOCOL.md)."""

from __future__ import annotations

import pytest

from gossip.core import events as ev
from gossip.core.effects import Output, Purpose
from gossip.core.wire.address import Address
from gossip.core.wire.messages import ASK, SAME, suspect_line
from gossip.core.wire.reply import End, Failure, Pulled
from tests.support.core.harness import (
    REFUSED,
    SILENT,
    SKEW_S,
    STRANGER,
    A,
    B,
    C,
    D,
    World,
    calls,
    dials,
    nth,
    of_kind,
    pulls,
    secret_of,
    sent,
    suspected,
)

BOTH = pytest.mark.parametrize("trust", ["verify", "hearsay"])


def world_of(trust: str, **sections: dict[str, object]) -> World:
    return World(gossip={"trust": trust, **sections.pop("gossip", {})}, **sections)


# Strangers.


@BOTH
def test_a_stranger_heard_of_is_asked_in_silence_and_a_member_only_on_its_own_word(trust: str) -> None:
    world = world_of(trust)
    (a,) = world.admit(A)
    out = world.say(A, a, world.word(B, 9))
    assert of_kind(out, ev.CandidateHeard) == [ev.CandidateHeard(B, str(A))]
    assert calls(out)[B].request == b""
    assert set(world.believed()) == {A}
    own = world.word(B, 2)
    out = world.answer(B, own)
    assert of_kind(out, ev.MemberAdded) == [ev.MemberAdded(B, 2, own.entry.timestamp, str(A))]
    assert world.believed()[B] == own


@BOTH
def test_no_word_makes_this_node_speak_first_to_an_address_that_has_not_shown_its_own(trust: str) -> None:
    """A node of Pygossip's family may stop for good if a caller speaks first."""
    world = world_of(trust)
    world.admit(A)
    (b,) = world.admit_classic(B)
    stream = world.dialled(A)
    lies = [world.word(B, 5, age_s=0, secret=b"x" * 32), world.word(C, 5, secret=b"x" * 32)]
    outs = [world.news(stream, *lies), world.say(A, world.word(A), *lies)]
    outs += [world.news(world.called(B, host=B.host)[0], *lies)]
    for _ in range(8):
        world.node.connect(B, world.now)
        outs += [world.answer(B, b), world.tick()]
        for peer in pulls(outs[-1].effects):
            outs.append(world.answer(peer, b) if peer == B else world.fail(peer, REFUSED))
    spoken = [call.request for out in outs for call in calls(out).values() if call.peer in (B, C)]
    assert len(spoken) > 3
    assert set(spoken) == {b""}
    assert not [peer for out in outs for peer in dials(out) if peer in (B, C)]


def test_a_candidate_without_its_own_entry_or_with_mostly_rubbish_is_not_admitted() -> None:
    world = World()
    (a,) = world.admit(A)
    world.say(A, a, world.word(B))
    out = world.answer(B, a, world.word(C))
    assert of_kind(out, ev.CandidateRefused) == [ev.CandidateRefused(B, "no_own_entry")]
    assert pulls(out.effects) == []  # and what it says about others is ignored
    world.node.connect(C, world.now)
    out = world.answer(C, b"x", b"y", world.entry(C))
    assert of_kind(out, ev.CandidateRefused) == [ev.CandidateRefused(C, "rejected_lines")]
    assert set(world.believed()) == {A}


@pytest.mark.parametrize("near", [Address("127.0.0.1", 5002), Address("::1", 5002)])
def test_loopback_is_heard_of_only_from_a_peer_on_loopback(near: Address) -> None:
    world = World()
    nearer = Address("127.0.0.1", 5003)
    for said in (world.entry(near), world.word(near)):
        assert pulls(world.say(A, world.word(A), said).effects) == []
        assert pulls(world.news(world.dialled(A), said).effects) == []
    assert pulls(world.say(near, world.word(near), world.word(nearer)).effects) == [nearer]


def test_a_refused_candidate_is_left_alone_for_a_while_unless_it_says_something_new() -> None:
    world = World(attention={"candidate_retry_s": 100.0})
    (a,) = world.admit(A)
    said = world.word(B)
    assert pulls(world.say(A, a, said).effects) == [B]
    assert of_kind(world.fail(B), ev.CandidateRefused) == [ev.CandidateRefused(B, "refused")]
    world.mono += 50.0
    assert pulls(world.say(A, a, said).effects) == []
    assert pulls(world.say(A, a, world.word(B, age_s=0)).effects) == [B]


def test_a_member_that_was_away_when_it_was_heard_of_is_asked_again_once_its_machine_calls() -> None:
    world = World()
    (a,) = world.admit(A)
    assert pulls(world.say(A, a, world.word(B)).effects) == [B]
    world.fail(B)
    for host, found in ((C.host, []), (B.host, [B])):
        world.mono += 1.9  # sooner than it would be asked anyway
        world.node.answer(host, b"", world.now)
        assert pulls(world.say(A, a, world.word(B, age_s=0, life=1)).effects) == found


def test_a_node_admits_no_more_than_its_bounds() -> None:
    world = World(gossip={"max_members": 3, "max_members_per_ip": 2})
    first, second, third = (Address(A.host, port) for port in (1, 2, 3))
    world.admit(first, second)
    out = world.say(third, world.word(third))
    assert of_kind(out, ev.CandidateRefused) == [ev.CandidateRefused(third, "too_many_on_ip")]
    world.admit(B)
    out = world.say(C, world.word(C))
    assert of_kind(out, ev.CandidateRefused) == [ev.CandidateRefused(C, "table_full")]
    assert set(world.believed()) == {first, second, B}


def test_one_host_with_a_whole_64_of_ipv6_cannot_fill_the_table() -> None:
    world = World(gossip={"max_members_per_ip": 2})
    crowd = [Address(f"2001:db8:bad::{host:x}", 5001) for host in range(1, 9)]
    world.admit(*crowd, Address("2001:db8:5::1", 5001))
    assert {*world.believed()} == {*crowd[:2], Address("2001:db8:5::1", 5001)}


# Members.


def test_a_signed_word_is_believed_whoever_delivers_it() -> None:
    world = World()
    a, _ = world.admit(A, B)
    new = world.word(B, 7, age_s=0, name="web-1", tags={"role": "db"})
    out = world.say(A, a, new)
    through = f"signed, through {A}"
    assert of_kind(out, ev.StateChanged, ev.MemberDescribed) == [
        ev.StateChanged(B, 0, 7, new.entry.timestamp, through, "web-1"),
        ev.MemberDescribed(B, "web-1", {"role": "db"}, through, "", {}),
    ]
    assert pulls(out.effects) == []
    assert world.believed()[B] == new


def test_a_word_under_another_key_leads_to_a_question_and_only_the_answer_counts() -> None:
    world = World()
    a, b = world.admit(A, B)
    restarted = world.word(B, 7, age_s=0, life=1)
    out = world.say(A, a, restarted)
    assert calls(out)[B].request == ASK
    assert world.believed()[B] == b
    out = world.answer(B, restarted)
    assert of_kind(out, ev.KeyChanged) == [ev.KeyChanged(B)]
    assert world.believed()[B] == restarted
    old = world.word(B, 3, age_s=-5)  # recorded, under the key of its former life
    assert pulls(world.news(world.dialled(A), old).effects) == []  # it was just asked
    assert world.believed()[B] == restarted


def test_a_forged_word_costs_its_relay_a_strike_and_changes_nothing() -> None:
    world = World()
    a, b = world.admit(A, B)
    out = world.say(A, a, world.forged(B), world.word(C))
    assert of_kind(out, ev.StrikeGiven) == [ev.StrikeGiven(A, "forged_word", 1)]
    assert world.believed()[B] == b


def test_an_unsigned_entry_of_a_member_that_signs_is_ignored() -> None:
    world = World()
    a, b = world.admit(A, B)
    out = world.say(A, a, world.entry(B, 9, age_s=0))
    assert (pulls(out.effects), world.believed()) == ([], {A: a, B: b})


def test_news_of_a_classic_member_leads_to_a_question() -> None:
    world = World()
    (a,) = world.admit(A)
    (b,) = world.admit_classic(B)
    newer = world.entry(B, 7, age_s=0)
    out = world.say(A, a, newer)
    assert of_kind(out, ev.HintHeard) == [ev.HintHeard(B, str(A), newer.timestamp, 7)]
    assert calls(out)[B].request == b""
    assert world.believed()[B] == b
    out = world.answer(B, newer)
    assert of_kind(out, ev.StateChanged) == [ev.StateChanged(B, 0, 7, newer.timestamp, "first-hand")]


@BOTH
def test_a_nodes_own_entry_is_taken_even_with_a_lower_timestamp(trust: str) -> None:
    world = world_of(trust)
    world.admit_classic(A)
    for age_s, state in ((0, 4), (500, 5), (500, 4), (300, 4)):
        entry = world.entry(A, state, age_s)
        world.say(A, entry)
        assert world.believed()[A] == entry


@BOTH
def test_a_word_of_the_future_is_not_believed_in_person_either(trust: str) -> None:
    """This node would pass on what all others refuse."""
    world = world_of(trust)
    a, b = world.admit(A, B)
    ahead = {peer: world.word(peer, 9, age_s=-SKEW_S - 1) for peer in (A, B, C)}
    world.say(A, ahead[A], ahead[B])
    world.say(C, ahead[C], ahead[C].entry)
    world.news(world.dialled(A), *ahead.values())
    assert world.believed() == {A: a, B: b}
    within = world.word(A, 9, age_s=-SKEW_S)
    world.say(A, within)
    assert world.believed()[A] == within


def test_a_member_that_speaks_the_classic_table_only_from_now_on_is_not_spoken_to_first() -> None:
    world = World()
    world.admit(A)
    entry = world.entry(A, 3, age_s=0)
    world.say(A, entry)
    assert world.believed() == {A: entry}
    assert calls(world.tick())[A].request == b""


@pytest.mark.parametrize("fate", ["refused", "reset", "dead", "left"])
def test_a_node_that_takes_the_place_of_one_of_ours_is_not_spoken_to_first(fate: str) -> None:
    """It may be one of Pygossip's nodes, which stop for good then."""
    world = World()
    world.admit(A, B)
    if fate in ("refused", "reset"):
        world.node.handle_stream_end(world.dialled(A), world.now)
        world.fail(A, Failure(fate))
    elif fate == "dead":
        world.node.connect(A, world.now)
        world.fail(A)
    else:
        world.news(world.dialled(B), world.word(A, age_s=0, leaving=True))
    entry, spoken = world.entry(A, age_s=0), []
    for _ in range(20):
        out = world.tick(2.0)
        assert A not in dials(out)
        for peer, call in calls(out).items():
            if peer == A:
                spoken.append(call.request)
                world.answer(A, entry)
            else:
                world.answer(peer, SAME)
    assert spoken and not any(spoken)
    assert world.believed()[A] == entry


def test_a_member_that_refused_a_connection_is_spoken_to_first_again_once_it_has_said_its_word() -> None:
    world = World()
    (a,) = world.admit(A)
    world.node.handle_stream_end(world.dialled(A), world.now)
    world.fail(A)
    assert calls(world.wake_after(2.3))[A].request == b""
    world.answer(A, a)
    assert calls(world.tick())[A].request.startswith(b"#pull ")


def test_a_classic_table_that_was_cut_off_does_not_make_a_member_a_classic_one() -> None:
    world = World()
    (a,) = world.admit(A)
    world.node.connect(A, world.now)
    world.node.handle_answer(A, Pulled(a.entry.line + b"\n", End.MAX_BYTES), world.now)
    assert world.believed() == {A: a}


@BOTH
def test_nothing_heard_of_this_node_changes_its_state(trust: str) -> None:
    world = world_of(trust, node={"state": 3})
    (a,) = world.admit(A)
    own = world.node.own.entry
    world.say(A, a, own._replace(timestamp=own.timestamp - 1, state=9))
    assert world.node.own.entry == own
    out = world.say(A, a, own._replace(timestamp=own.timestamp + 9, state=9))
    assert len(of_kind(out, ev.OwnEntryRefuted)) == 1
    assert (world.node.own.state, world.node.own.entry.timestamp) == (3, own.timestamp + 10)


# Dead ones.


def test_news_of_a_dead_member_leads_to_one_retry_and_is_passed_on() -> None:
    """Others reach it, and this node doesn't: a firewall refuses connections, too."""
    world = World()
    world.admit(A, B, C)
    source, other = world.dialled(A), world.dialled(C)
    world.node.connect(B, world.now)
    world.fail(B)
    assert world.blacklisted() == {B: "refused"}
    world.mono += 1.0
    new = world.word(B, 7, age_s=0)
    out = world.news(source, new)
    assert (calls(out)[B].purpose, sent(out)) == (Purpose.RETRY, {other: [new.line]})
    assert suspected(world.fail(B)) == {source: [B], other: [B]}
    world.mono += 1.0
    assert pulls(world.news(source, world.word(B, 8, age_s=0)).effects) == []  # its back-off holds
    out = world.news(source, world.sign(B))
    assert [type(event) for event in out.events] == [ev.MemberForgiven]  # it may only have been away
    assert calls(out)[B].purpose == Purpose.CHECK
    world.fail(B)
    world.mono += 0.1
    assert of_kind(world.news(source, world.sign(B)), ev.MemberUnreachable) == [ev.MemberUnreachable(B, A)]
    assert world.believed()[B].state == 8
    assert world.blacklisted() == {}


def test_a_lost_member_that_calls_with_its_key_is_a_member_again_and_another_key_has_to_be_shown() -> None:
    world = World()
    world.admit(A, B)
    for peer in A, B:
        world.node.connect(peer, world.now)
        world.fail(peer)
    world.mono += 1.0
    stream, out = world.called(A)
    assert [type(event) for event in of_kind(out, ev.MemberForgiven)] == [ev.MemberForgiven]
    assert calls(out)[A].purpose == Purpose.CHECK
    assert set(world.believed()) == {A}
    assert suspected(world.fail(A, SILENT)) == {stream: [A]}
    world.mono += 0.1
    world.news(stream, world.sign(A))
    assert world.node.shown.members(world.now)[1].status == "ok"
    _, out = world.called(B, life=1)
    assert calls(out)[B].purpose == Purpose.RETRY
    world.fail(B)
    assert set(world.believed()) == {A}


def test_a_member_that_left_is_gone_even_if_its_last_call_comes_later() -> None:
    world = World()
    world.admit(A, B)
    world.news(world.dialled(B), world.word(A, age_s=0, leaving=True))
    world.called(A)
    world.fail(A)
    (row,) = world.node.shown.blacklist(world.now)
    assert row.status == "left"


def test_a_caller_that_names_another_ip_is_refused_and_explained() -> None:
    world = World()
    _, out = world.called(A, host=B.host)
    assert of_kind(out, ev.CallerRefused) == [ev.CallerRefused(B.host, "forged_address", A)]
    (record,) = world.node.shown.explain(A, world.now).records
    assert (record.what, record.source, record.detail) == ("refused as a caller", B.host, "forged_address")


@pytest.mark.parametrize("reason", ["blocked", "misbehaving"])
def test_no_news_helps_one_that_is_blocked_or_misbehaved(reason: str) -> None:
    world = World(blacklist={"strikes_to_blacklist": 1})
    a, b = world.admit(A, B)
    if reason == "blocked":
        world.node.block(B, world.now)
    else:
        world.say(B, b, world.forged(A))
    assert world.blacklisted() == {B: reason}
    out = world.news(world.dialled(A), world.word(B, 7, age_s=0))
    assert (pulls(out.effects), sent(out)) == ([], {})
    assert pulls(world.called(B)[1].effects) == []
    assert world.believed() == {A: a}


# Hearsay.


def test_the_newest_wins_whoever_says_it_if_trust_says_so() -> None:
    world = world_of("hearsay")
    a, _ = world.admit(A, B)
    newer = world.entry(B, 7, age_s=0)
    out = world.say(A, a, newer)
    assert of_kind(out, ev.StateChanged) == [ev.StateChanged(B, 0, 7, newer.timestamp, str(A))]
    assert world.believed()[B] == newer
    world.say(A, a, world.entry(B, 1, age_s=10))
    assert world.believed()[B] == newer


def test_two_words_of_one_node_under_different_keys_do_not_replace_each_other_for_ever() -> None:
    """The older one is no news, so nodes that trust hearsay don't pass both on without end."""
    world = world_of("hearsay")
    world.admit(A, B, C)
    source, _ = world.dialled(A), world.dialled(B)
    old, new = world.word(C, 1, age_s=10), world.word(C, 2, age_s=5, life=1)
    assert sent(world.news(source, new)) != {}
    assert sent(world.news(source, old)) == {}
    assert world.believed()[C] == new


# How many are asked.


def test_a_flood_of_classic_strangers_costs_no_more_than_the_budget_of_a_round() -> None:
    world = World(attention={"joining_rounds": 0})
    (a,) = world.admit(A)
    world.tick()
    asked = pulls(world.answer(A, a, *(world.entry(nth(number)) for number in range(200))).effects)
    for _ in range(5):
        assert len(asked) <= 4
        for peer in asked:
            assert pulls(world.fail(peer).effects) == []
        out = world.tick(4.0)
        asked = [peer for peer in pulls(out.effects) if peer != A]
        if A in pulls(out.effects):
            world.answer(A, a)


def test_one_call_answers_all_who_speak_of_its_subject() -> None:
    world = World()
    a, b = world.admit(A, B)
    world.node.connect(C, world.now)
    rumour = world.word(C)
    assert pulls(world.say(A, a, rumour).effects) == []
    assert pulls(world.say(B, b, rumour).effects) == []
    assert set(pulls(world.answer(C, rumour).effects)) <= {C}
    world.answer_all()
    checks = [call for call in calls(world.tick(60.0)).values() if call.purpose is Purpose.CHECK]
    assert checks == []


def test_what_peers_say_of_a_stranger_while_it_is_asked_does_not_wait_once_it_has_answered() -> None:
    world = World()
    a, b = world.admit(A, B)
    rumour = world.word(C)
    assert C in calls(world.say(A, a, rumour))
    world.say(B, b, rumour)
    assert world.node.shown.figures(0, 0).checks_waiting == 1
    world.answer(C, rumour)
    assert world.node.shown.figures(0, 0).checks_waiting == 0


def test_a_word_under_another_key_that_comes_while_its_node_is_asked_is_another_question() -> None:
    world = World()
    (a,) = world.admit(A)
    world.node.connect(C, world.now)
    world.say(A, a, world.word(C, life=1))
    assert calls(world.answer(C, world.word(C)))[C].request == ASK


@BOTH
def test_a_node_that_was_asked_by_hand_is_heard_even_if_it_is_no_member(trust: str) -> None:
    world = world_of(trust)  # a host name may lead to a node that calls itself something else
    out = world.say(STRANGER, world.word(D))
    assert world.believed() == {}
    assert pulls(out.effects) == [D]


def test_a_liar_that_says_its_own_word_is_not_forgiven_for_that_alone() -> None:
    world = World()
    world.admit(A, B)
    for _ in range(3):
        world.say(A, *[b"rubbish"] * 9)
    assert world.blacklisted() == {A: "misbehaving"}
    assert calls(world.tick(60.0))[A].request == b""  # it has to show its table
    world.answer(A, *[b"rubbish"] * 9)
    assert world.blacklisted() == {A: "misbehaving"}


def test_a_word_that_a_liar_signs_makes_no_node_call_a_classic_member_at_once() -> None:
    """Pygossip's nodes stop for good when too many call at a time."""
    world = World(attention={"jitter_rounds": 0.25})
    world.admit_classic(A)
    world.admit(B)
    assert not pulls(world.news(world.dialled(B), world.word(A, age_s=0, secret=secret_of(B))).effects)


def test_a_peer_that_is_not_heeded_does_not_use_up_the_early_retry_of_a_dead_member() -> None:
    world = World()
    world.admit(A, B, C)
    liars, honest = world.dialled(B), world.called(C)[0]
    of_a = world.word(A, age_s=0, secret=secret_of(B))
    assert pulls(world.news(liars, of_a).effects) == [A]
    world.answer(A, world.word(A))  # it denies the word
    world.mono += 5.0
    world.node.membership.take_off(A, "refused", world.now)
    world.mono += 1.0
    assert not pulls(world.news(liars, world.word(A, age_s=-1, secret=secret_of(B))).effects)
    world.mono += 1.0
    assert pulls(world.news(honest, world.word(A, 3, age_s=0)).effects) == [A]


def test_nobody_is_punished_for_passing_on_words_that_their_signers_deny() -> None:
    """Three liars speak the classic table here, and sign words for the peers of an honest relay."""
    world = World()
    world.admit(A)
    entries = {entry.address: entry for entry in world.admit_classic(B, C, D)}
    relay = world.dialled(A)
    for _ in range(3):
        outs = [world.news(relay, *(world.word(liar, 7, age_s=0) for liar in entries))]
        for liar in pulls(outs[0].effects):
            outs.append(world.answer(liar, entries[liar]))
        assert not [event for out in outs for event in of_kind(out, ev.StrikeGiven, ev.PeerDistrusted)]
        world.mono += 700.0
        world.tick()
        world.answer_all()
    assert A in world.believed()


def test_one_answer_leads_to_bounded_work_and_later_ones_bring_the_rest() -> None:
    """Lines that begin with `#` count, too: 20,000 of them would hold up everything else."""
    world = World(pull={"max_new_lines": 1})
    (a,) = world.admit(A)
    known = world.admit(*map(nth, range(20)))
    strangers = {nth(number): world.word(nth(number)) for number in range(100, 120)}
    assert len(pulls(world.say(A, a, *(suspect_line(word.address) for word in known)).effects)) <= 6
    world.answer_all()
    for _ in range(10):
        out = world.say(A, a, *strangers.values())
        assert len(of_kind(out, ev.CandidateHeard)) <= 6
        for peer in pulls(out.effects):
            world.answer(peer, strangers[peer])
    assert strangers.keys() <= world.believed().keys()


def test_a_liar_that_forges_many_words_costs_one_check_of_a_signature() -> None:
    world = World()
    (a,) = world.admit(A)
    out = world.say(A, a, *(world.forged(nth(number)) for number in range(50)))
    assert of_kind(out, ev.StrikeGiven) == [ev.StrikeGiven(A, "forged_word", 1)]
    assert world.node.shown.figures(0, 0).checks_waiting == 0


def test_where_a_stranger_turned_out_not_to_exist_others_are_asked_only_after_a_while() -> None:
    world = World()
    (a,) = world.admit(A)
    missing, other = (Address(STRANGER.host, port) for port in (1, 2))
    assert missing in calls(world.say(A, a, world.word(missing)))
    world.fail(missing)
    world.tick()
    world.answer_all()
    assert other not in calls(world.say(A, a, world.word(other)))
    world.tick(60.0)
    world.answer_all()
    assert other in calls(world.say(A, a, world.word(other)))


def test_a_burst_of_callers_that_are_not_there_keeps_no_newcomer_out() -> None:
    """A whole LAN may share their network. It is still asked no more than once in three seconds."""
    world = World(attention={"queue_max_per_source": 100})
    world.admit(A)
    relay = world.dialled(A)

    def asked(outs: list[Output], for_s: float) -> list[Address]:
        """Return who is asked in the next seconds, in vain."""
        found: list[Address] = []
        for _ in range(round(2 * for_s)):
            outs.append(world.wake_after(0.5))
            while outs:
                for peer in pulls(outs.pop().effects):
                    found.append(peer)
                    outs.append(world.fail(peer))
        return found

    burst = [world.called(Address("2001:db8::bad", port))[1] for port in range(1000, 1200)]
    assert len(asked(burst, 60.0)) <= 16 + 60 / 3 + 5
    near, told = Address("2001:db8::7", 5001), Address("2001:db8::8", 5001)
    assert pulls(world.news(relay, world.word(told)).effects) == [told]
    world.answer(told, world.word(told))
    assert asked([world.called(near)[1]], 4.0)[0] == near


def test_if_a_peer_still_has_a_lost_member_a_sign_of_life_is_wanted_now_and_then() -> None:
    world = World()
    a, b = world.admit(A, B)
    to_a = world.dialled(A)
    world.node.connect(B, world.now)
    world.fail(B, SILENT)
    assert B in world.blacklisted()
    wanted = []
    for _ in range(21):
        world.mono += 1.0
        wanted += suspected(world.say(A, a, b)).get(to_a, [])
    assert wanted == [B] * 3
    events = world.news(to_a, world.sign(B)).events
    assert [type(event) for event in events] == [ev.MemberForgiven]

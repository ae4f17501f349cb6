"""Streams: whom this node dials, whose calls it takes, and how much of what it hears goes out on them."""

from __future__ import annotations

import pytest

from gossip.core import events as ev
from gossip.core.effects import Timer
from gossip.core.wire.address import Address
from gossip.core.wire.messages import END, SAME
from gossip.core.wire.record import Word
from tests.support.core.harness import (
    OWN,
    SKEW_S,
    STRANGER,
    A,
    B,
    C,
    World,
    calls,
    closed,
    dials,
    line_of,
    nth,
    of_kind,
    pulls,
    schedules,
    sent,
)

# Whom to dial.


def settled(members: int = 8, **sections: dict[str, object]) -> tuple[World, list[int]]:
    """Return a node whose streams are open, and their numbers."""
    world = World(**sections)
    outs = [world.say(nth(number), world.word(nth(number))) for number in range(members)]
    streams = [world.dialled(peer) for out in outs for peer in dials(out)]
    for _ in range(3):
        streams += [world.dialled(peer) for peer in dials(world.tick(2.0))]
        world.answer_all()
    return world, streams


@pytest.mark.parametrize("dialled", [0, 1, 4, 20])
def test_a_node_keeps_so_many_streams_to_different_members(dialled: int) -> None:
    world = World(streams={"dialled": dialled})
    members = [nth(number) for number in range(8)]
    chosen = []
    for member in members:
        chosen += dials(world.say(member, world.word(member)))
    for _ in range(3):
        chosen += dials(world.tick(2.0))
        world.answer_all()
    assert len(chosen) == len(set(chosen)) == min(dialled, 8)
    assert set(chosen) <= set(members)


def test_only_a_node_that_has_shown_its_word_is_dialled() -> None:
    world = World()
    world.admit_classic(A)
    assert dials(world.say(B, world.word(B))) == [B]
    assert not [peer for _ in range(5) for peer in dials(world.tick(2.0))]


def test_a_newcomer_dials_each_member_as_soon_as_it_meets_it() -> None:
    """Others learn of a newcomer by its streams: a second of waiting would be a second for all."""
    world = World(streams={"dialled": 2})
    for member in (A, B):
        assert dials(world.say(member, world.word(member))) == [member]
        world.dialled(member)
    assert not dials(world.say(C, world.word(C)))


def test_a_node_pulls_from_each_peer_once_the_stream_is_open_so_that_it_misses_nothing_in_between() -> None:
    world = World()
    (join,) = calls(world.node.handle_join([A], world.now))
    assert dials(out := world.answer(join, world.word(A))) == [A]
    assert not calls(out)
    opened = world.node.handle_stream(world.next_stream(), A, world.now)
    assert calls(opened)[A].request.startswith(b"#pull ")
    world.answer(A, SAME)
    assert dials(world.say(B, world.word(B))) == [B]
    opened = world.node.handle_stream(world.next_stream(), B, world.now)
    assert calls(opened)[B].request.startswith(b"#pull ")


def test_without_streams_a_newcomer_pulls_at_once() -> None:
    world = World(streams={"dialled": 0})
    world.node.handle_join([A], world.now)
    assert calls(world.answer(A, world.word(A)))[A].request.startswith(b"#pull ")


def test_members_of_the_classic_kind_are_not_even_looked_through() -> None:
    world = World()
    world.admit_classic(*map(nth, range(50)))
    world.admit(B, C)
    speakers = world.node.table.speakers
    assert {*speakers} == {B, C}
    world.say(C, world.entry(C, age_s=0))  # another program runs there now
    assert {*speakers} == {B}
    world.node.block(B, world.now)
    assert not speakers


def test_a_stream_is_replaced_after_a_while_and_the_old_one_ends_when_the_new_one_is_open() -> None:
    world, streams = settled(streams={"dialled": 2, "renew_s": 60.0})
    replaced = set()
    for _ in range(200):
        for peer in dials(world.tick(1.0)):
            number = world.next_stream()
            out = world.node.handle_stream(number, peer, world.now)
            assert world.node.shown.figures(0, 0).streams == 2
            assert [sent(out)[ended] for ended in closed(out)] == [[END]]
            assert peer not in calls(out)  # the other streams have brought all news
            replaced.update(closed(out))
        world.answer_all()
    assert replaced > set(streams)
    assert len(replaced) <= 2 * 200 / 30


def test_a_peer_that_replaces_its_stream_is_not_doubted_and_one_whose_stream_just_ends_is() -> None:
    world = World(streams={"dialled": 0})
    world.admit(A, B)
    for peer, last, doubted in ((A, [END], []), (B, [], [B]), (A, [END + b" later field"], []), (A, [], [A])):
        stream, _ = world.called(peer)
        world.node.handle_news(stream, last, world.now)
        assert pulls(world.node.handle_stream_end(stream, world.now).effects) == doubted


def test_a_member_that_ends_each_stream_at_once_is_not_dialled_all_the_time() -> None:
    world = World()
    tries, out = 0, world.say(A, world.word(A))
    began = world.mono
    while world.mono < began + 10:
        opened = dials(out)
        tries += len(opened)
        for peer in opened:
            stream = world.dialled(peer)
            assert dials(world.node.handle_stream_end(stream, world.now)) == []
        world.answer_all()
        out = world.wake_after(0.02)
    assert 3 <= tries <= 50


# Which callers get a stream.


def refusal(world: World, first: bytes, host: str, vouched: frozenset[str] | None = None) -> object:
    """Return why a caller with this first line is refused, or None."""
    number = world.next_stream()
    out = world.node.handle_caller(number, host, first, world.now, vouched)
    refused = of_kind(out, ev.CallerRefused)
    assert (number in closed(out)) == bool(refused)
    return refused[0].reason if refused else None  # type: ignore[attr-defined]


def test_a_caller_proves_who_it_is_and_whom_it_calls() -> None:
    world = World()
    world.admit(A)
    good = world.hello(A)
    assert refusal(world, good, A.host) is None
    assert refusal(world, good, B.host) == "forged_address"
    assert refusal(world, good[:-1] + b"x", A.host) == "bad_hello"
    assert refusal(world, good[:-9] + b"0" * 9, A.host) == "bad_signature"
    assert refusal(world, world.hello(A, callee=B), A.host) == "not_for_this_node"
    assert refusal(world, world.hello(A, age_s=SKEW_S + 6), A.host) == "not_for_this_node"
    assert refusal(world, world.hello(A, age_s=-SKEW_S - 6), A.host) == "not_for_this_node"
    assert refusal(world, world.hello(OWN), OWN.host) == "bad_hello"
    assert refusal(world, b"#stream", A.host) == "bad_hello"


def test_a_first_line_may_be_on_its_way_for_a_moment_where_clocks_must_agree() -> None:
    world = World(gossip={"max_clock_skew_s": 0.0})
    assert refusal(world, world.hello(A, age_s=0.2), A.host) is None


def test_a_certificate_has_to_name_the_callers_address() -> None:
    world = World()
    assert refusal(world, world.hello(A), A.host, frozenset({B.host})) == "not_in_certificate"
    assert refusal(world, world.hello(A), A.host, frozenset({A.host, B.host})) is None


def test_a_caller_may_name_another_ip_where_the_settings_trust_what_is_advertised() -> None:
    world = World(gossip={"trust_advertised": True})
    assert refusal(world, world.hello(STRANGER), "198.51.100.1") is None


@pytest.mark.parametrize("caller", [STRANGER, Address("2001:db8::7", 5001)])
def test_a_stranger_that_calls_is_asked_at_its_own_address_before_it_is_believed(caller: Address) -> None:
    world = World()
    stream, out = world.called(caller)
    assert of_kind(out, ev.CandidateHeard) == [ev.CandidateHeard(caller, "caller")]
    assert calls(out)[caller].request == b""  # nobody has shown that it can be spoken to first
    assert sent(out) == {stream: [world.node.own.line]}
    assert world.believed() == {}
    word = world.word(caller, 3)
    out = world.answer(caller, word)
    assert of_kind(out, ev.MemberAdded) == [ev.MemberAdded(caller, 3, word.entry.timestamp, "caller")]


def test_a_caller_is_proven_once_it_has_shown_its_key_at_its_own_address() -> None:
    """Little is read of the others: each of their lines costs time."""
    world = World()
    honest, other, absent = world.called(A)[0], world.called(B, life=1)[0], world.called(C)[0]
    assert not any(map(world.node.is_proven, (honest, other, absent)))
    world.answer(A, world.word(A))
    world.answer(B, world.word(B))
    world.fail(C)
    assert [*map(world.node.is_proven, (honest, other, absent, world.dialled(B)))] == [
        True,
        False,
        False,
        True,
    ]


def test_a_known_member_that_calls_is_not_asked_and_one_with_another_key_is() -> None:
    world = World()
    world.admit(A)
    assert pulls(world.called(A)[1].effects) == []
    assert pulls(world.called(A, life=1)[1].effects) == [A]


def test_a_blocked_node_gets_no_stream_and_loses_those_it_has() -> None:
    world = World()
    world.admit(A, B)
    streams = [world.dialled(A), world.called(A)[0]]
    other = world.dialled(B)
    assert sorted(closed(world.node.block(A, world.now))) == streams
    number, out = world.called(A)
    assert closed(out) == [number]
    assert sent(world.node.set_state(3, world.now)).keys() == {other}


def test_a_peer_that_was_blocked_while_it_was_dialled_gets_no_stream() -> None:
    world = World()
    assert dials(world.say(A, world.word(A))) == [A]
    world.node.block(A, world.now)
    number = world.next_stream()
    assert closed(world.node.handle_stream(number, A, world.now)) == [number]


def test_one_that_is_caught_with_forged_words_loses_its_streams() -> None:
    world = World()
    world.admit(A, B)
    stream = world.dialled(A)
    ended = [number for n in range(3) for number in closed(world.news(stream, world.forged(nth(n))))]
    assert world.blacklisted() == {A: "misbehaving"}
    assert ended == [stream]


def test_a_peer_has_one_place() -> None:
    world = World()
    world.admit(A)
    first, _ = world.called(A)
    second, out = world.called(A)
    assert closed(out) == [first]
    assert sent(out).keys() == {second}


@pytest.mark.parametrize("crowd", ["6.6.%d.%d", "2001:db8:%x::%x"])
def test_no_crowd_of_strangers_takes_the_place_of_a_member(crowd: str) -> None:
    """Not even if several members share an IP, and each stranger has one of its own."""
    world = World(streams={"accepted_max": 8})
    members = [Address("10.0.1.1", port) for port in range(1, 5)]
    world.admit(*members)
    places = {world.called(member)[0] for member in members}
    for number in range(100):
        _, out = world.called(Address(crowd % (number % 50 + 1, number + 1), 5001))
        assert not places & set(closed(out))
    assert world.node.shown.figures(0, 0).streams == 8


def test_a_newcomer_keeps_its_place_once_it_has_shown_its_key() -> None:
    world = World(streams={"accepted_max": 4})
    place, out = world.called(A)
    assert pulls(out.effects) == [A]
    world.answer(A, world.word(A))
    for number in range(50):
        _, out = world.called(nth(number))
        assert place not in closed(out)


def test_a_newcomer_that_finds_no_place_is_asked_all_the_same() -> None:
    world = World(streams={"accepted_max": 2})
    world.admit(B, C)
    world.called(B)
    world.called(C)
    number, out = world.called(A)
    assert closed(out) == [number]
    assert pulls(out.effects) == [A]


# What goes out.


def test_a_new_word_goes_out_at_once_on_all_streams_but_the_one_it_came_on() -> None:
    world = World()
    world.admit(A, B, C)
    one, two, (three, _) = world.dialled(A), world.dialled(B), world.called(C)
    new = world.word(C, 7, age_s=0)
    out = world.news(one, new)
    assert of_kind(out, ev.StateChanged) == [
        ev.StateChanged(C, 0, 7, new.entry.timestamp, f"signed, through {A}")
    ]
    assert sent(out) == {two: [new.line], three: [new.line]}
    for stream in (two, three, one):
        assert sent(world.news(stream, new)) == {}  # it is no news any more


def test_a_word_under_a_new_key_goes_only_to_those_who_dialled_as_others_ignore_it() -> None:
    world = World()
    world.admit(A, B)
    (theirs, _), ours = world.called(A), world.dialled(B)
    first, restarted, later = world.word(C), world.word(C, life=1), world.word(C, 7, age_s=0, life=1)
    assert sent(world.say(C, first)) == {theirs: [first.line]}
    assert sent(world.say(C, restarted)) == {theirs: [restarted.line]}
    assert sent(world.say(C, later)) == {theirs: [later.line], ours: [later.line]}


def test_a_member_cannot_flood_the_others_and_its_last_word_arrives() -> None:
    world = World()
    world.admit(A, B)
    source, other = world.dialled(A), world.dialled(B)
    passed: list[bytes] = []
    last = b""
    for number in range(100):  # in one second
        world.mono += 0.01
        new = world.word(A, number % 10, age_s=0)
        last = new.line
        passed += sent(world.news(source, new)).get(other, [])
    assert len(passed) <= 6
    for _ in range(5):
        out = world.wake_after(0.5)
        passed += sent(out).get(other, [])
        world.answer_all()
    assert passed[-1] == last
    assert len(passed) <= 8


def test_a_node_does_not_flood_the_others_with_its_own_states_and_they_get_the_last() -> None:
    world = World()
    world.admit(A)
    stream = world.dialled(A)
    out = [world.node.set_state(number % 10, world.now) for number in range(50)]
    said = [line for each in out for line in sent(each).get(stream, [])]
    assert len(said) == 5
    assert sent(world.wake_after(1.01)) == {stream: [world.node.own.line]}


def test_a_relay_that_changes_a_word_loses_its_stream_and_gets_a_strike() -> None:
    world = World()
    world.admit(A, B)
    stream = world.dialled(A)
    out = world.news(stream, world.forged(B))
    assert closed(out) == [stream]
    assert of_kind(out, ev.StrikeGiven) == [ev.StrikeGiven(A, "forged_word", 1)]
    assert world.believed()[B] == world.word(B)


def test_a_program_on_a_members_machine_cannot_get_the_member_a_strike() -> None:
    """An IP alone proves nothing: the caller has another key than the member."""
    world = World()
    world.admit(A, B)
    stream, _ = world.called(A, life=1)
    out = world.news(stream, world.forged(B))
    assert closed(out) == [stream]
    assert of_kind(out, ev.StrikeGiven) == []


def test_a_stranger_on_a_stream_brings_signed_news_and_leads_to_no_calls() -> None:
    world = World()
    world.admit(A)
    stream, _ = world.called(STRANGER)
    new = world.word(A, 7, age_s=0)
    strangers = [world.word(nth(number)) for number in range(100)]
    out = world.news(
        stream, new, *strangers, world.word(A, 3, age_s=0, life=1), b"#suspect " + str(A).encode()
    )
    assert world.believed() == {A: new}
    assert pulls(out.effects) == []
    assert world.node.shown.figures(0, 0).checks_waiting == 0


def test_a_forger_and_a_member_that_floods_cost_one_check_of_a_signature() -> None:
    world = World()
    world.admit(A, B)
    flood = [world.word(A, age_s=-at / 100) for at in range(50)]
    checked = 0

    def verify(key: bytes, message: bytes, signature: bytes) -> bool:
        nonlocal checked
        checked += 1
        return False

    world.node._own._signatures = type("Counting", (), {"verify": staticmethod(verify)})()
    lies: list[Word] = [world.forged(B, age_s=-at / 100) for at in range(50)]
    world.news(world.dialled(A), *lies)
    assert checked == 1
    world.news(world.dialled(A), *flood)
    assert checked == 2
    world.node.connect(A, world.now)
    world.answer(A, world.word(A), *lies)
    assert checked <= 4
    assert line_of(lies[0]) != line_of(lies[1])


def test_an_idle_node_is_seldom_woken() -> None:
    world, _ = settled()
    wakes, out = 0, world.tick()
    began = world.mono
    while world.mono < began + 2.9:
        world.answer_all()
        at = [each.at for each in schedules(out) if each.timer is Timer.WAKE]
        if not at:
            break
        out = world.wake_after(max(0.0, at[-1] - world.mono))
        wakes += 1
    assert wakes <= 4


@pytest.mark.parametrize("told", [False, True], ids=["found by itself", "heard from others"])
def test_a_member_that_restarted_gets_a_stream_from_those_that_found_out(told: bool) -> None:
    """It may know nobody. All others hear of it, and must not trample it."""
    world, streams = settled(8)
    stream, member = streams[0], next(nth(n) for n in range(8) if not world.node._streams.has(nth(n)))
    back = world.word(member, age_s=0, life=1)
    if told:
        world.news(stream, back)
        world.wake_after(0.1)
    else:
        world.node.connect(member, world.now)
    assert (member in dials(world.answer(member, back))) is not told
    assert world.node._streams.has(member) is not told

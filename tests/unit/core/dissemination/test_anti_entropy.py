"""By TLS, a node asks on its streams whether others hold the same, and calls only if they don't."""

from __future__ import annotations

from gossip.core.effects import Output
from gossip.core.wire.address import Address
from gossip.core.wire.messages import pull_line
from tests.support.core.harness import STRANGER, A, B, C, World, calls, dials, nth, pulls, sent

SAME, OTHER = b"#compared same", b"#compared other"
BY_TLS = {"mode": "require"}


def settled(members: int = 8, **sections: dict[str, object]) -> tuple[World, dict[int, Address]]:
    """Return a node whose streams are open, and their peers."""
    world, streams = World(**sections), {}
    for out in [world.say(nth(number), world.word(nth(number))) for number in range(members)]:
        for peer in dials(out):
            streams[world.dialled(peer)] = peer
    return world, streams


def asked_on(out: Output) -> list[int]:
    """Return the streams on which the node asks what the peer holds."""
    return [number for number, lines in sent(out).items() for line in lines if line.startswith(b"#pull ")]


def test_most_rounds_need_no_call_and_each_member_has_its_turn() -> None:
    world, streams = settled(tls=BY_TLS, streams={"renew_s": 3600.0})
    called = []
    for _ in range(4 * 8):
        out = world.tick()
        for number in asked_on(out):
            assert number in streams
            assert pulls(world.news(number, SAME).effects) == []
        called += pulls(out.effects)
        world.answer_all()
    assert sorted(called) == sorted(nth(number) for number in range(8))


def test_without_tls_each_round_is_a_call() -> None:
    world, _ = settled()
    for _ in range(8):
        out = world.tick()
        assert len(pulls(out.effects)) == 1
        assert asked_on(out) == []
        world.answer_all()


def test_each_round_is_a_call_while_a_member_speaks_only_the_classic_table() -> None:
    world, _ = settled(tls={"mode": "prefer"})
    world.admit_classic(A)
    for _ in range(8):
        out = world.tick()
        assert len(pulls(out.effects)) == 1
        assert asked_on(out) == []
        world.answer_all()


def ask(world: World) -> int:
    """Let rounds pass until the node asks on a stream, and return that one."""
    while not (asked := asked_on(world.tick())):
        world.answer_all()
    return asked[0]


def test_a_peer_that_holds_something_else_is_called() -> None:
    world, streams = settled(tls=BY_TLS)
    number = ask(world)
    assert pulls(world.news(number, OTHER).effects) == [streams[number]]
    world.answer_all()
    assert pulls(world.news(number, OTHER).effects) == []  # nobody has asked


def test_a_peer_that_says_nothing_is_not_asked_again_on_this_stream() -> None:
    world, streams = settled(tls=BY_TLS, streams={"renew_s": 3600.0})
    for _ in streams:
        ask(world)
        assert len(pulls(world.tick().effects)) == 1
        world.answer_all()
    for _ in range(8):
        assert len(pulls(world.tick().effects)) == 1
        world.answer_all()


def test_who_has_answered_before_is_not_called_for_a_new_stream() -> None:
    world, streams = settled(tls=BY_TLS)
    number = ask(world)
    world.news(number, SAME)
    peer, again = streams[number], world.next_stream()
    world.node.handle_stream_end(number, world.now)
    out = world.node.handle_stream(again, peer, world.now)
    assert asked_on(out) == [again]
    assert pulls(out.effects) == []


def test_a_peer_is_told_whether_both_hold_the_same_if_it_is_certain_who_it_is() -> None:
    world = World()
    world.admit(A)
    number, _ = world.called(A)
    assert sent(world.news(number, world.node.merge.pull_line(world.now))) == {number: [SAME]}
    assert sent(world.news(number, pull_line([7] * 64))) == {number: [OTHER]}
    assert sent(world.news(number, b"#pull nonsense")) == {number: [OTHER]}
    unproven, _ = world.called(STRANGER)
    assert sent(world.news(unproven, pull_line([7] * 64))) == {}


def test_where_only_our_nodes_answer_nobody_is_called_in_silence() -> None:
    world = World(tls=BY_TLS, node={"cluster": "prod"})
    join = calls(world.node.handle_join([A], world.now))[A]
    ask = calls(world.say(A, b"#cluster prod", world.word(A), world.word(B)))[B]
    assert join.request.startswith(b"#pull ") and ask.request == b"#ask"


def test_a_node_is_called_without_a_handshake_if_its_word_says_that_it_takes_this() -> None:
    world = World(tls=BY_TLS)
    asked = calls(world.say(A, world.word(A), world.word(B, takes_sealed=True), world.word(C)))
    assert [asked[B].takes_sealed, asked[C].takes_sealed] == [True, False]
    assert not world.node.own.takes_sealed
    by_secret = BY_TLS | {"secret": ["cluster.secret"]}
    assert World(tls=by_secret).node.own.takes_sealed
    assert not World(tls=by_secret | {"cert": "own.pem"}).node.own.takes_sealed


def test_without_tls_strangers_are_called_in_silence() -> None:
    world = World()
    join = calls(world.node.handle_join([A], world.now))[A]
    ask = calls(world.say(A, world.word(A), world.word(B)))[B]
    assert [join.request, ask.request] == [b"", b""]

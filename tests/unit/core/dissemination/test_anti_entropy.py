"""By TLS, a node asks on its streams whether others hold the same, and calls only if they don't."""

from __future__ import annotations

from gossip.core.effects import Output
from gossip.core.wire.address import Address
from gossip.core.wire.messages import encode_pull
from tests.support.core.harness import (
    OUTSIDER,
    A,
    B,
    C,
    NodeHarness,
    dialled_peers,
    nth_address,
    requested_peers,
    requests_by_peer,
    sent_lines,
)

SAME, OTHER = b"#compared same", b"#compared other"
BY_TLS = {"mode": "require"}


def settled(members: int = 8, **sections: dict[str, object]) -> tuple[NodeHarness, dict[int, Address]]:
    """Return a node whose streams are open, and their peers."""
    world, streams = NodeHarness(**sections), {}
    for out in [
        world.connect_and_reply(nth_address(number), world.record(nth_address(number)))
        for number in range(members)
    ]:
        for peer in dialled_peers(out):
            streams[world.open_outbound(peer)] = peer
    return world, streams


def asked_on(out: Output) -> list[int]:
    """Return the streams on which the node asks what the peer holds."""
    return [
        number for number, lines in sent_lines(out).items() for line in lines if line.startswith(b"#pull ")
    ]


def test_most_rounds_need_no_call_and_each_member_has_its_turn() -> None:
    world, streams = settled(tls=BY_TLS, streams={"renew_s": 3600.0})
    called = []
    for _ in range(4 * 8):
        out = world.tick()
        for number in asked_on(out):
            assert number in streams
            assert requested_peers(world.receive(number, SAME).effects) == []
        called += requested_peers(out.effects)
        world.reply_to_all()
    assert sorted(called) == sorted(nth_address(number) for number in range(8))


def test_without_tls_each_round_is_a_call() -> None:
    world, _ = settled()
    for _ in range(8):
        out = world.tick()
        assert len(requested_peers(out.effects)) == 1
        assert asked_on(out) == []
        world.reply_to_all()


def test_each_round_is_a_call_while_a_member_speaks_only_the_classic_table() -> None:
    world, _ = settled(tls={"mode": "prefer"})
    world.admit_legacy(A)
    for _ in range(8):
        out = world.tick()
        assert len(requested_peers(out.effects)) == 1
        assert asked_on(out) == []
        world.reply_to_all()


def ask(world: NodeHarness) -> int:
    """Let rounds pass until the node asks on a stream, and return that one."""
    while not (asked := asked_on(world.tick())):
        world.reply_to_all()
    return asked[0]


def test_a_peer_that_holds_something_else_is_called() -> None:
    world, streams = settled(tls=BY_TLS)
    number = ask(world)
    assert requested_peers(world.receive(number, OTHER).effects) == [streams[number]]
    world.reply_to_all()
    assert requested_peers(world.receive(number, OTHER).effects) == []  # nobody has asked


def test_a_peer_that_says_nothing_is_not_asked_again_on_this_stream() -> None:
    world, streams = settled(tls=BY_TLS, streams={"renew_s": 3600.0})
    for _ in streams:
        ask(world)
        assert len(requested_peers(world.tick().effects)) == 1
        world.reply_to_all()
    for _ in range(8):
        assert len(requested_peers(world.tick().effects)) == 1
        world.reply_to_all()


def test_who_has_answered_before_is_not_called_for_a_new_stream() -> None:
    world, streams = settled(tls=BY_TLS)
    number = ask(world)
    world.receive(number, SAME)
    peer, again = streams[number], world.next_stream()
    world.node.handle_stream_end(number, world.now)
    out = world.node.handle_outbound_stream(again, peer, world.now)
    assert asked_on(out) == [again]
    assert requested_peers(out.effects) == []


def test_a_peer_is_told_whether_both_hold_the_same_if_it_is_certain_who_it_is() -> None:
    world = NodeHarness()
    world.admit(A)
    number, _ = world.open_inbound(A)
    assert sent_lines(world.receive(number, world.node.handlers.build_pull(world.now))) == {number: [SAME]}
    assert sent_lines(world.receive(number, encode_pull([7] * 64))) == {number: [OTHER]}
    assert sent_lines(world.receive(number, b"#pull nonsense")) == {number: [OTHER]}
    unproven, _ = world.open_inbound(OUTSIDER)
    assert sent_lines(world.receive(unproven, encode_pull([7] * 64))) == {}


def test_where_only_our_nodes_answer_nobody_is_called_in_silence() -> None:
    world = NodeHarness(tls=BY_TLS, node={"cluster": "prod"})
    join = requests_by_peer(world.node.handle_join([A], world.now))[A]
    ask = requests_by_peer(world.connect_and_reply(A, b"#cluster prod", world.record(A), world.record(B)))[B]
    assert join.payload.startswith(b"#pull ") and ask.payload == b"#ask"


def test_a_node_is_called_without_a_handshake_if_its_word_says_that_it_takes_this() -> None:
    world = NodeHarness(tls=BY_TLS)
    asked = requests_by_peer(
        world.connect_and_reply(A, world.record(A), world.record(B, accepts_sealed=True), world.record(C))
    )
    assert [asked[B].accepts_sealed, asked[C].accepts_sealed] == [True, False]
    assert not world.node.local_record.accepts_sealed
    by_secret = BY_TLS | {"secret": ["cluster.secret"]}
    assert NodeHarness(tls=by_secret).node.local_record.accepts_sealed
    assert not NodeHarness(tls=by_secret | {"cert": "own.pem"}).node.local_record.accepts_sealed


def test_without_tls_strangers_are_called_in_silence() -> None:
    world = NodeHarness()
    join = requests_by_peer(world.node.handle_join([A], world.now))[A]
    ask = requests_by_peer(world.connect_and_reply(A, world.record(A), world.record(B)))[B]
    assert [join.payload, ask.payload] == [b"", b""]

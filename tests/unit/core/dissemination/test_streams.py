"""The stream overlay and broadcast: whom a node dials, whom it accepts, and what it forwards."""

import pytest

from gossip.core import events as ev
from gossip.core.effects import Timer
from gossip.core.wire.address import Address
from gossip.core.wire.messages import END, SAME
from gossip.core.wire.record import Record
from tests.support.core.harness import (
    OUTSIDER,
    OWN,
    SKEW_S,
    A,
    B,
    C,
    NodeHarness,
    closed_streams,
    dialled_peers,
    events_of_type,
    line_of,
    nth_address,
    requested_peers,
    requests_by_peer,
    schedules,
    sent_lines,
)

# Whom to dial.


def meet(world, member):
    """Admit a member of the same cluster: it lists this node."""
    return world.connect_and_reply(member, world.record(member), world.node.local_record)


def settled(members: int = 8, **sections: dict[str, object]) -> tuple[NodeHarness, list[int]]:
    """Return a node whose streams are open, and their numbers."""
    world = NodeHarness(**sections)
    outs = [meet(world, nth_address(number)) for number in range(members)]
    streams = [world.open_outbound(peer) for out in outs for peer in dialled_peers(out)]
    for _ in range(3):
        streams += [world.open_outbound(peer) for peer in dialled_peers(world.tick(2.0))]
        world.reply_to_all()
    return world, streams


@pytest.mark.parametrize("dialled", [0, 1, 4, 20])
def test_a_node_keeps_so_many_streams_to_different_members(dialled: int) -> None:
    world = NodeHarness(streams={"dialled": dialled})
    members = [nth_address(number) for number in range(8)]
    chosen = []
    for member in members:
        chosen += dialled_peers(meet(world, member))
    for _ in range(3):
        chosen += dialled_peers(world.tick(2.0))
        world.reply_to_all()
    assert len(chosen) == len(set(chosen)) == min(dialled, 8)
    assert set(chosen) <= set(members)


def test_only_native_peers_are_dialled() -> None:
    world = NodeHarness()
    world.admit_legacy(A)
    assert dialled_peers(world.connect_and_reply(B, world.record(B))) == [B]
    assert not [peer for _ in range(5) for peer in dialled_peers(world.tick(2.0))]


def test_a_newcomer_dials_each_member_as_soon_as_it_meets_it() -> None:
    """Others learn of a newcomer by its streams: a second of waiting would be a second for all."""
    world = NodeHarness(streams={"dialled": 2})
    for member in (A, B):
        assert dialled_peers(world.connect_and_reply(member, world.record(member))) == [member]
        world.open_outbound(member)
    assert not dialled_peers(meet(world, C))


def test_a_few_joined_nodes_that_know_no_member_are_dialled_in_addition():
    """They would otherwise learn of the cluster only when a member replaces one of its streams."""
    world, _ = settled(8)
    alone = [nth_address(number) for number in range(20, 26)]
    outs = [world.connect_and_reply(each, world.record(each)) for each in alone]
    assert [peer for out in outs for peer in dialled_peers(out)] == alone[:4]


def test_a_joined_node_is_dialled_even_while_a_stream_is_missing():
    world, streams = settled(8)
    world.node.handle_stream_end(streams[0], world.now)
    assert dialled_peers(world.connect_and_reply(A, world.record(A))) == [A]


def fail_dials(world, peer, rounds, life=0):
    """Run rounds in which each dial of `peer` fails, although it answers probes. Return the dials' times."""
    times = []
    began = world.mono
    for _ in range(rounds):
        world.node.reply_to(B.host, b"#ask", world.now)  # or the node closes streams to provoke a probe
        if peer in dialled_peers(world.tick(1.0)):
            times.append(world.mono - began)
            world.node.handle_dial_failure(peer, world.now)
            world.reply(peer, world.record(peer, age_s=0, life=life))
        world.reply_to_all()
    return times


@pytest.mark.parametrize(
    ("case", "dials"), [("joined", [10, 20]), ("lost its data", [10, 20]), ("kept its data", [])]
)
def test_the_dial_of_a_member_that_may_know_nobody_is_repeated(case, dials):
    world, _ = settled(8, streams={"renew_s": 600.0})
    life = int(case == "lost its data")
    if case != "joined":
        meet(world, A)
        world.lose(A)
    listed = [] if case == "joined" else [world.node.local_record]
    assert dialled_peers(world.connect_and_reply(A, world.record(A, age_s=0, life=life), *listed)) == [A]
    world.node.handle_dial_failure(A, world.now)
    world.reply_to_all()
    assert fail_dials(world, A, 25, life) == dials


@pytest.mark.parametrize("direction", ["outbound", "inbound"])
def test_a_stream_in_either_direction_ends_the_repeated_dials(direction):
    world, _ = settled(8, streams={"renew_s": 600.0})
    world.connect_and_reply(A, world.record(A))
    world.node.handle_dial_failure(A, world.now)
    world.reply_to_all()
    stream = world.open_outbound(A) if direction == "outbound" else world.open_inbound(A)[0]
    assert fail_dials(world, A, 11) == []
    world.receive(stream, END)
    world.node.handle_stream_end(stream, world.now)
    assert fail_dials(world, A, 25) == []


def test_a_node_pulls_from_each_peer_once_the_stream_is_open_so_that_it_misses_nothing_in_between() -> None:
    world = NodeHarness()
    (join,) = requests_by_peer(world.node.handle_join([A], world.now))
    assert dialled_peers(out := world.reply(join, world.record(A))) == [A]
    assert not requests_by_peer(out)
    opened = world.node.handle_outbound_stream(world.next_stream(), A, world.now)
    assert requests_by_peer(opened)[A].payload.startswith(b"#pull ")
    world.reply(A, SAME)
    assert dialled_peers(world.connect_and_reply(B, world.record(B))) == [B]
    opened = world.node.handle_outbound_stream(world.next_stream(), B, world.now)
    assert requests_by_peer(opened)[B].payload.startswith(b"#pull ")


def test_without_streams_a_newcomer_pulls_at_once() -> None:
    world = NodeHarness(streams={"dialled": 0})
    world.node.handle_join([A], world.now)
    assert requests_by_peer(world.reply(A, world.record(A)))[A].payload.startswith(b"#pull ")


def test_legacy_members_are_not_even_scanned() -> None:
    world = NodeHarness()
    world.admit_legacy(*map(nth_address, range(50)))
    world.admit(B, C)
    speakers = world.node.table.native_peers
    assert {*speakers} == {B, C}
    world.connect_and_reply(C, world.entry(C, age_s=0))  # another program runs there now
    assert {*speakers} == {B}
    world.node.block(B, world.now)
    assert not speakers


def test_a_stream_is_replaced_after_a_while_and_the_old_one_ends_when_the_new_one_is_open() -> None:
    world, streams = settled(streams={"dialled": 2, "renew_s": 60.0})
    replaced = set()
    for _ in range(200):
        world.node.reply_to(A.host, b"#ask", world.now)  # or the node closes streams to provoke a probe
        for peer in dialled_peers(world.tick(1.0)):
            number = world.next_stream()
            out = world.node.handle_outbound_stream(number, peer, world.now)
            assert world.node.views.stats(0, 0).streams == 2
            assert [sent_lines(out)[ended] for ended in closed_streams(out)] == [[END]]
            assert peer not in requests_by_peer(out)  # the other streams have delivered all updates
            replaced.update(closed_streams(out))
        world.reply_to_all()
    assert replaced > set(streams)
    assert len(replaced) <= 2 * 200 / 30


def test_a_closed_stream_raises_a_suspicion_unless_it_was_replaced() -> None:
    world = NodeHarness(streams={"dialled": 0})
    world.admit(A, B)
    for peer, last, doubted in ((A, [END], []), (B, [], [B]), (A, [END + b" later field"], []), (A, [], [A])):
        stream, _ = world.open_inbound(peer)
        world.node.handle_stream_lines(stream, last, world.now)
        assert requested_peers(world.node.handle_stream_end(stream, world.now).effects) == doubted


def test_a_member_that_ends_each_stream_at_once_is_not_dialled_all_the_time() -> None:
    world = NodeHarness()
    tries, out = 0, world.connect_and_reply(A, world.record(A))
    began = world.mono
    while world.mono < began + 10:
        opened = dialled_peers(out)
        tries += len(opened)
        for peer in opened:
            stream = world.open_outbound(peer)
            assert dialled_peers(world.node.handle_stream_end(stream, world.now)) == []
        world.reply_to_all()
        out = world.wake_after(0.02)
    assert 3 <= tries <= 50


def count_failed_dials(world, for_s, *, is_refusal):
    """Fail every dial for `for_s`. After a refusal the peer answers its probe, and otherwise it does not."""
    dials = 0
    for _ in range(round(10 * for_s)):
        outs = [world.wake_after(0.1)]
        while outs:
            out = outs.pop()
            dials += len(dialled_peers(out))
            outs += [world.node.handle_dial_failure(peer, world.now) for peer in dialled_peers(out)]
            for peer in requested_peers(out.effects):
                outs.append(world.reply(peer, SAME) if is_refusal else world.fail(peer))
    return dials


def without_streams(members):
    """Return a node whose streams have all ended."""
    world, streams = settled(members)
    for stream in streams:
        world.receive(stream, END)
        world.node.handle_stream_end(stream, world.now)
    return world


@pytest.mark.parametrize(("members", "dials_at_once"), [(1, 1), (40, 4)])
def test_a_node_whose_dials_are_refused_backs_off_to_eight_seconds(members, dials_at_once):
    world = without_streams(members)
    count_failed_dials(world, 20, is_refusal=True)
    assert 6 <= count_failed_dials(world, 60, is_refusal=True) / dials_at_once <= 11


def test_a_node_whose_peers_are_down_keeps_looking_for_neighbours():
    assert count_failed_dials(without_streams(100), 10, is_refusal=False) >= 4 * 6


def test_a_successful_dial_ends_the_back_off():
    world = without_streams(40)
    count_failed_dials(world, 20, is_refusal=True)
    stream = world.open_outbound(nth_address(0))
    world.receive(stream, END)
    world.node.handle_stream_end(stream, world.now)
    assert count_failed_dials(world, 3, is_refusal=True) >= 4 * 2


# Which clients get a stream.


def refusal(world: NodeHarness, first: bytes, host: str, vouched: frozenset[str] | None = None) -> object:
    """Return why a client with this hello is refused, or None."""
    number = world.next_stream()
    out = world.node.handle_inbound_stream(number, host, first, world.now, vouched)
    refused = events_of_type(out, ev.ClientRefused)
    assert (number in closed_streams(out)) == bool(refused)
    return refused[0].reason if refused else None


def test_a_hello_authenticates_the_client_and_names_the_server() -> None:
    world = NodeHarness()
    world.admit(A)
    good = world.hello(A)
    assert refusal(world, good, A.host) is None
    assert refusal(world, good, B.host) == "forged_address"
    assert refusal(world, good[:-1] + b"x", A.host) == "bad_hello"
    assert refusal(world, good[:-9] + b"0" * 9, A.host) == "bad_signature"
    assert refusal(world, world.hello(A, server=B), A.host) == "not_for_this_node"
    assert refusal(world, world.hello(A, age_s=SKEW_S + 6), A.host) == "not_for_this_node"
    assert refusal(world, world.hello(A, age_s=-SKEW_S - 6), A.host) == "not_for_this_node"
    assert refusal(world, world.hello(OWN), OWN.host) == "bad_hello"
    assert refusal(world, b"#stream", A.host) == "bad_hello"


def test_a_hello_may_be_delayed_in_transit_even_with_strict_clocks() -> None:
    world = NodeHarness(gossip={"max_clock_skew_s": 0.0})
    assert refusal(world, world.hello(A, age_s=0.2), A.host) is None


def test_a_certificate_must_name_the_clients_address() -> None:
    world = NodeHarness()
    assert refusal(world, world.hello(A), A.host, frozenset({B.host})) == "not_in_certificate"
    assert refusal(world, world.hello(A), A.host, frozenset({A.host, B.host})) is None


def test_a_client_may_name_another_ip_with_trust_advertised() -> None:
    world = NodeHarness(gossip={"trust_advertised": True})
    assert refusal(world, world.hello(OUTSIDER), "198.51.100.1") is None


@pytest.mark.parametrize("client", [OUTSIDER, Address("2001:db8::7", 5001)])
def test_an_unknown_client_is_probed_at_its_own_address_before_it_is_trusted(client: Address) -> None:
    world = NodeHarness()
    stream, out = world.open_inbound(client)
    assert events_of_type(out, ev.CandidateDiscovered) == [ev.CandidateDiscovered(client, "caller")]
    assert requests_by_peer(out)[client].payload == b""  # it is not yet known to be native
    assert sent_lines(out) == {stream: [world.node.local_record.line]}
    assert world.accepted_records() == {}
    record = world.record(client, 3)
    out = world.reply(client, record)
    assert events_of_type(out, ev.MemberAdded) == [
        ev.MemberAdded(client, 3, record.entry.timestamp, "caller")
    ]


def test_a_stream_is_authenticated_once_its_key_is_presented_first_hand() -> None:
    """Little is read from unauthenticated streams, because each line costs time."""
    world = NodeHarness()
    honest, other, absent = (
        world.open_inbound(A)[0],
        world.open_inbound(B, life=1)[0],
        world.open_inbound(C)[0],
    )
    assert not any(map(world.node.is_stream_authenticated, (honest, other, absent)))
    world.reply(A, world.record(A))
    world.reply(B, world.record(B))
    world.fail(C)
    assert [*map(world.node.is_stream_authenticated, (honest, other, absent, world.open_outbound(B)))] == [
        True,
        False,
        False,
        True,
    ]


def test_a_known_client_is_probed_only_if_its_key_differs() -> None:
    world = NodeHarness()
    world.admit(A)
    assert requested_peers(world.open_inbound(A)[1].effects) == []
    assert requested_peers(world.open_inbound(A, life=1)[1].effects) == [A]


def test_a_blocked_node_gets_no_stream_and_loses_those_it_has() -> None:
    world = NodeHarness()
    world.admit(A, B)
    streams = [world.open_outbound(A), world.open_inbound(A)[0]]
    other = world.open_outbound(B)
    assert sorted(closed_streams(world.node.block(A, world.now))) == streams
    number, out = world.open_inbound(A)
    assert closed_streams(out) == [number]
    assert sent_lines(world.node.set_state(3, world.now)).keys() == {other}


def test_a_peer_that_was_blocked_while_it_was_dialled_gets_no_stream() -> None:
    world = NodeHarness()
    assert dialled_peers(world.connect_and_reply(A, world.record(A))) == [A]
    world.node.block(A, world.now)
    number = world.next_stream()
    assert closed_streams(world.node.handle_outbound_stream(number, A, world.now)) == [number]


def test_a_peer_that_forges_records_loses_its_streams() -> None:
    world = NodeHarness()
    world.admit(A, B)
    stream = world.open_outbound(A)
    ended = [
        number
        for n in range(3)
        for number in closed_streams(world.receive(stream, world.forged_record(nth_address(n))))
    ]
    assert world.blacklisted() == {A: "misbehaving"}
    assert ended == [stream]


def test_a_peer_has_one_inbound_stream() -> None:
    world = NodeHarness()
    world.admit(A)
    first, _ = world.open_inbound(A)
    second, out = world.open_inbound(A)
    assert closed_streams(out) == [first]
    assert sent_lines(out).keys() == {second}


@pytest.mark.parametrize("crowd", ["6.6.%d.%d", "2001:db8:%x::%x"])
def test_unauthenticated_clients_never_evict_a_member(crowd: str) -> None:
    """Not even if several members share an IP and each client has its own."""
    world = NodeHarness(streams={"accepted_max": 8})
    members = [Address("10.0.1.1", port) for port in range(1, 5)]
    world.admit(*members)
    places = {world.open_inbound(member)[0] for member in members}
    for number in range(100):
        _, out = world.open_inbound(Address(crowd % (number % 50 + 1, number + 1), 5001))
        assert not places & set(closed_streams(out))
    assert world.node.views.stats(0, 0).streams == 8


def test_a_new_node_keeps_its_stream_once_authenticated() -> None:
    world = NodeHarness(streams={"accepted_max": 4})
    place, out = world.open_inbound(A)
    assert requested_peers(out.effects) == [A]
    world.reply(A, world.record(A))
    for number in range(50):
        _, out = world.open_inbound(nth_address(number))
        assert place not in closed_streams(out)


def test_a_new_node_is_probed_even_if_its_stream_is_evicted() -> None:
    world = NodeHarness(streams={"accepted_max": 2})
    world.admit(B, C)
    world.open_inbound(B)
    world.open_inbound(C)
    number, out = world.open_inbound(A)
    assert closed_streams(out) == [number]
    assert requested_peers(out.effects) == [A]


# Broadcast.


def test_a_new_record_is_forwarded_on_all_streams_but_its_source() -> None:
    world = NodeHarness()
    world.admit(A, B, C)
    one, two, (three, _) = world.open_outbound(A), world.open_outbound(B), world.open_inbound(C)
    new = world.record(C, 7, age_s=0)
    out = world.receive(one, new)
    assert events_of_type(out, ev.StateChanged) == [
        ev.StateChanged(C, 0, 7, new.entry.timestamp, f"signed, through {A}")
    ]
    assert sent_lines(out) == {two: [new.line], three: [new.line]}
    for stream in (two, three, one):
        assert sent_lines(world.receive(stream, new)) == {}  # it is already known


def test_a_record_with_a_new_key_goes_only_to_inbound_streams() -> None:
    world = NodeHarness()
    world.admit(A, B)
    (theirs, _), ours = world.open_inbound(A), world.open_outbound(B)
    first, restarted, later = world.record(C), world.record(C, life=1), world.record(C, 7, age_s=0, life=1)
    assert sent_lines(world.connect_and_reply(C, first)) == {theirs: [first.line]}
    assert sent_lines(world.connect_and_reply(C, restarted)) == {theirs: [restarted.line]}
    assert sent_lines(world.connect_and_reply(C, later)) == {theirs: [later.line], ours: [later.line]}


def test_a_members_records_are_rate_limited_and_the_last_arrives() -> None:
    world = NodeHarness()
    world.admit(A, B)
    source, other = world.open_outbound(A), world.open_outbound(B)
    passed: list[bytes] = []
    last = b""
    for number in range(100):  # in one second
        world.mono += 0.01
        new = world.record(A, number % 10, age_s=0)
        last = new.line
        passed += sent_lines(world.receive(source, new)).get(other, [])
    assert len(passed) <= 6
    for _ in range(5):
        out = world.wake_after(0.5)
        passed += sent_lines(out).get(other, [])
        world.reply_to_all()
    assert passed[-1] == last
    assert len(passed) <= 8


def test_a_node_does_not_flood_the_others_with_its_own_states_and_they_get_the_last() -> None:
    world = NodeHarness()
    world.admit(A)
    stream = world.open_outbound(A)
    out = [world.node.set_state(number % 10, world.now) for number in range(50)]
    said = [line for each in out for line in sent_lines(each).get(stream, [])]
    assert len(said) == 5
    assert sent_lines(world.wake_after(1.01)) == {stream: [world.node.local_record.line]}


def test_a_relay_that_alters_a_record_loses_its_stream_and_gets_a_strike() -> None:
    world = NodeHarness()
    world.admit(A, B)
    stream = world.open_outbound(A)
    out = world.receive(stream, world.forged_record(B))
    assert closed_streams(out) == [stream]
    assert events_of_type(out, ev.StrikeGiven) == [ev.StrikeGiven(A, "forged_word", 1)]
    assert world.accepted_records()[B] == world.record(B)


def test_another_program_on_a_members_host_cannot_earn_it_a_strike() -> None:
    """An IP alone proves nothing: the client has another key than the member."""
    world = NodeHarness()
    world.admit(A, B)
    stream, _ = world.open_inbound(A, life=1)
    out = world.receive(stream, world.forged_record(B))
    assert closed_streams(out) == [stream]
    assert events_of_type(out, ev.StrikeGiven) == []


def test_an_unknown_client_delivers_signed_updates_but_causes_no_probes() -> None:
    world = NodeHarness()
    world.admit(A)
    stream, _ = world.open_inbound(OUTSIDER)
    new = world.record(A, 7, age_s=0)
    strangers = [world.record(nth_address(number)) for number in range(100)]
    out = world.receive(
        stream, new, *strangers, world.record(A, 3, age_s=0, life=1), b"#suspect " + str(A).encode()
    )
    assert world.accepted_records() == {A: new}
    assert requested_peers(out.effects) == []
    assert world.node.views.stats(0, 0).pending_probes == 0


def test_a_forger_and_a_member_that_floods_cost_one_check_of_a_signature() -> None:
    world = NodeHarness()
    world.admit(A, B)
    flood = [world.record(A, age_s=-at / 100) for at in range(50)]
    checked = 0

    def verify(key: bytes, message: bytes, signature: bytes) -> bool:
        nonlocal checked
        checked += 1
        return False

    world.node._local._signatures.verify = verify
    lies: list[Record] = [world.forged_record(B, age_s=-at / 100) for at in range(50)]
    world.receive(world.open_outbound(A), *lies)
    assert checked == 1
    world.receive(world.open_outbound(A), *flood)
    assert checked == 2
    world.node.connect(A, world.now)
    world.reply(A, world.record(A), *lies)
    assert checked <= 4
    assert line_of(lies[0]) != line_of(lies[1])


def test_an_idle_node_is_seldom_woken() -> None:
    world, _ = settled()
    wakes, out = 0, world.tick()
    began = world.mono
    while world.mono < began + 2.9:
        world.reply_to_all()
        at = [each.at for each in schedules(out) if each.timer is Timer.WAKE]
        if not at:
            break
        out = world.wake_after(max(0.0, at[-1] - world.mono))
        wakes += 1
    assert wakes <= 4


@pytest.mark.parametrize(
    ("is_reported", "dials"), [(False, [40]), (True, range(1, 9))], ids=["found by itself", "reported"]
)
def test_a_restarted_member_is_dialled_by_its_finder_and_by_a_few_other_nodes(is_reported, dials):
    """It may know no members, and the finder's dial may fail. But not all nodes must dial it."""
    world, streams = settled(60)
    restarted = [each for each in map(nth_address, range(60)) if not world.node._streams.has_peer(each)][:40]
    dialled = []
    for member in restarted:
        back = world.record(member, age_s=0, life=1)
        if is_reported:
            world.receive(streams[0], back)
            world.wake_after(0.1)
        else:
            world.node.connect(member, world.now)
        dialled += dialled_peers(world.reply(member, back))
    assert len(dialled) in dials
    assert dialled == list(filter(world.node._streams.has_peer, restarted))


@pytest.mark.parametrize(("life", "dials"), [(0, range(1)), (1, range(2, 13))], ids=["same keys", "new keys"])
def test_after_a_partition_a_few_members_are_dialled_if_they_have_lost_their_keys(life, dials, monkeypatch):
    world, _ = settled(60)
    lost = [each for each in map(nth_address, range(60)) if not world.node._streams.has_peer(each)][:40]
    for member in lost:
        world.lose(member)
    monkeypatch.setattr(world.node.membership, "is_partition_healing", lambda now: True)
    dialled = []
    for member in lost:
        dialled += dialled_peers(world.connect_and_reply(member, world.record(member, age_s=0, life=life)))
    assert len(dialled) in dials

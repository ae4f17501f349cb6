"""The node over time: rounds, joining, its own state, and its invariants under random histories."""

import pytest
from hypothesis import settings

from gossip.core import events as ev
from gossip.core.effects import Output, ResolveJoinNames, Timer
from gossip.core.events import RequestPurpose
from gossip.core.wire.address import Address
from gossip.core.wire.messages import ASK, SAME
from gossip.core.wire.reply import RawReply, ReplyEnd
from tests.support.core.harness import (
    OUTSIDER,
    OWN,
    WALL,
    A,
    B,
    NodeHarness,
    at,
    dialled_peers,
    events_of_type,
    nth_address,
    request_purposes,
    requested_peers,
    requests_by_peer,
    schedules,
)
from tests.support.core.node_machine import NodeMachine

CALM: dict[str, dict[str, object]] = {"streams": {"dialled": 0}}


def rounds_of(out: Output) -> list[float]:
    """Return when the next round begins."""
    return [each.at for each in schedules(out) if each.timer is Timer.ROUND]


def test_the_first_round_comes_at_a_random_phase_of_the_period() -> None:
    phases = set()
    for seed in range(20):
        (first,) = rounds_of(NodeHarness(seed).node.handle_start(at(100.0)))
        assert 100.0 <= first <= 103.0
        phases.add(first)
    assert len(phases) == 20


def test_one_seed_reproduces_a_node() -> None:
    def history() -> list[Output]:
        world = NodeHarness(7)
        world.admit(*(nth_address(number) for number in range(10)))
        return [world.node.handle_start(world.now), *(world.tick() for _ in range(10))]

    assert history() == history()


def started() -> tuple[NodeHarness, float]:
    """Return a node with one member and the time of its first round."""
    world = NodeHarness(**CALM)
    world.admit(A)
    (first,) = rounds_of(world.node.handle_start(world.now))
    return world, first


def test_rounds_keep_a_fixed_period_without_drift() -> None:
    world, first = started()
    for number in range(50):
        now = at(first + 3.0 * number + 0.01 * (number % 7))  # timers go off a little late
        assert rounds_of(world.node.handle_timer(Timer.ROUND, now)) == [
            pytest.approx(first + 3.0 * (number + 1))
        ]


@pytest.mark.parametrize("pause_s", [3.0, 7.5, 100_000.0])
def test_a_pause_is_not_made_up_for(pause_s: float) -> None:
    world, first = started()
    late = first + pause_s
    assert rounds_of(world.node.handle_timer(Timer.ROUND, at(late))) == [pytest.approx(late + 3.0)]


def test_a_round_pulls_one_live_member_and_names_what_this_node_holds() -> None:
    world, first = started()
    (call,) = requests_by_peer(world.node.handle_timer(Timer.ROUND, at(first))).values()
    assert (call.peer, call.purpose, call.payload[:6]) == (A, RequestPurpose.ROUND, b"#pull ")
    assert (
        requested_peers(world.node.handle_timer(Timer.ROUND, at(first + 3.0)).effects) == []
    )  # it is still open


def test_every_member_is_pulled_once_before_any_is_pulled_twice() -> None:
    world = NodeHarness(**CALM)
    members = {record.address for record in world.admit(*(nth_address(number) for number in range(12)))}
    for _ in range(3):
        pulled = []
        for _ in members:
            (peer,) = requested_peers(world.tick().effects)
            pulled.append(peer)
            world.reply(peer, SAME)
        assert set(pulled) == members


@pytest.mark.parametrize("was_lost", [False, True])
def test_a_member_that_comes_or_is_back_is_pulled_as_soon_as_any_other(was_lost: bool) -> None:
    for seed in range(10):
        world = NodeHarness(seed, **CALM)
        if was_lost:
            world.admit(A)
            world.tick()  # it had its turn
            world.fail(A)
            world.lose(A)
        world.admit(*(nth_address(number) for number in range(10)))
        pulled: list[Address] = []
        while A not in pulled:
            if len(pulled) == 5:  # half of the permutation is left
                if was_lost:
                    world.dial_back(A)
                    world.reply(A, SAME)
                else:
                    world.admit(A)
            for peer, purpose in request_purposes(world.tick()):
                if purpose == RequestPurpose.ROUND:
                    pulled.append(peer)
                    world.reply(peer, SAME)
                else:
                    world.fail(peer)
        assert len(pulled) <= 11


def test_a_long_table_goes_round_from_round_to_round() -> None:
    world = NodeHarness()
    world.admit(*(nth_address(number) for number in range(100)))
    served = [world.node.table.legacy.render() for _ in range(5) if world.tick()]
    assert len(set(served)) == 5
    assert len({frozenset(table.split(b"\n")) for table in served}) == 1


def test_a_node_joins_at_its_start_and_in_every_round_without_a_live_member() -> None:
    world = NodeHarness(node={"join": ("seed.example:5001",)})
    assert ResolveJoinNames() in world.node.handle_start(world.now).effects
    assert ResolveJoinNames() in world.tick().effects
    out = world.node.handle_join([A, B, A, OWN], world.now)
    assert [(call.peer, call.purpose, call.payload) for call in requests_by_peer(out).values()] == [
        (A, RequestPurpose.JOIN, b""),
        (B, RequestPurpose.JOIN, b""),
    ]
    world.reply(A, world.record(A))
    assert ResolveJoinNames() not in world.tick(1.0).effects
    world.node.block(A, world.now)
    assert ResolveJoinNames() in world.tick().effects


def test_a_node_that_joins_dials_at_once_and_then_pulls_for_signatures() -> None:
    world = NodeHarness(node={"join": ("seed.example:5001",)})
    world.node.handle_join([A], world.now)
    record = world.record(A)
    out = world.reply(A, record.entry, record, world.entry(B))
    assert requests_by_peer(out)[B].payload == b""
    assert dialled_peers(out) == [A]
    out = world.node.handle_outbound_stream(world.next_stream(), A, world.now)
    assert requests_by_peer(out)[A].payload.startswith(b"#pull ")


def test_a_node_without_an_address_to_join_asks_for_none() -> None:
    assert ResolveJoinNames() not in NodeHarness().node.handle_start(at(100.0)).effects
    assert ResolveJoinNames() not in NodeHarness().tick().effects


def test_a_finished_pull_is_reported_with_its_stats() -> None:
    world = NodeHarness(**CALM)
    world.admit(A)
    world.tick()
    world.mono += 0.25
    data = world.record(A, 4, age_s=0).line + b"\nnonsense\n" + world.entry(B).line + b"\n"
    out = world.node.handle_reply(A, RawReply(data, ReplyEnd.QUIET), world.now)
    assert out.finished == ev.PullFinished(
        A,
        RequestPurpose.ROUND,
        250.0,
        len(data),
        3,
        1,
        {"bad_fields": 1},
        ReplyEnd.QUIET,
        "nonsense",
        entries=1,
    )
    assert out.finished in out.events


def test_a_result_without_an_open_request_is_a_programming_error() -> None:
    world = NodeHarness()
    with pytest.raises(AssertionError):
        world.reply(A, world.record(A))
    world.node.connect(A, world.now)
    world.node.abandon_request(A, world.now)
    with pytest.raises(AssertionError):
        world.fail(A)


def test_a_node_neither_connects_to_nor_blocks_itself() -> None:
    world = NodeHarness()
    for refuse in (world.node.connect, world.node.block):
        with pytest.raises(ValueError, match="itself"):
            refuse(OWN, world.now)


def test_a_new_state_is_served_at_once() -> None:
    world = NodeHarness()
    world.admit(A)
    world.mono += 5.0
    out = world.node.set_state(7, world.now)
    assert out.events == [ev.OwnStateSet(0, 7, WALL + 105)]
    assert world.node.table.legacy.render().startswith(b"10.0.0.1:5001,%d,7\n" % (WALL + 105))
    said = world.node.reply_to("6.6.6.6", ASK, world.now)
    assert isinstance(said, bytes) and said.startswith(world.node.local_record.line + b"\n#alive ")
    for state in (-1, 10):
        with pytest.raises(ValueError, match="one digit"):
            world.node.set_state(state, world.now)


def test_the_views_show_the_node_first_then_members_by_address() -> None:
    world = NodeHarness(node={"state": 3, "name": "web-1"}, tags={"role": "db"})
    b, a = world.admit(B, A)
    world.mono += 10.0
    own, first, second = world.node.views.members(world.now)
    assert (own.entry, own.is_own, own.learned_from) == (world.node.local_record.entry, True, "self")
    assert (own.name, own.tags) == ("web-1", {"role": "db"})
    assert (first.entry, second.entry) == (a.entry, b.entry)
    assert (first.age_s, first.contact_s, first.learned_from, first.failures) == (60.0, 10.0, "user", 0)
    status = world.node.views.status()
    assert (status.own, status.members, status.trust) == (world.node.local_record.entry, 3, "verify")


def test_a_joining_node_has_a_larger_budget_for_legacy_probes() -> None:
    world = NodeHarness(attention={"joining_rounds": 2}, gossip={"max_members_per_ip": 1000})
    world.node.handle_join([A], world.now)
    strangers = [world.entry(nth_address(number)) for number in range(200)]
    asked = [len(requested_peers(world.reply(A, world.entry(A), *strangers).effects))]
    for _ in range(4):
        for peer in list(world.node._requests._open):
            world.reply(peer, world.entry(peer))
        asked.append(len([peer for peer in requested_peers(world.tick().effects) if peer != A]))
    assert asked[0] > asked[-1]
    assert asked[-1] <= 4 + 1  # and the pull of the round


def silent_rounds(world: NodeHarness, rounds: int) -> list[int]:
    """Return after how many rounds without inbound connections the node reports that."""
    told = []
    for number in range(1, rounds + 1):
        told += [number for _ in events_of_type(world.tick(), ev.NoInboundConnections)]
        world.reply_to_all()
    return told


def test_missing_inbound_connections_are_reported_soon_for_a_new_node_and_after_a_minute_otherwise() -> None:
    newcomer = NodeHarness(**CALM)
    newcomer.admit(A)
    assert silent_rounds(newcomer, 50) == [3]
    newcomer.node.reply_to(OUTSIDER.host, b"", newcomer.now)  # such as a health check
    assert silent_rounds(newcomer, 50) == []
    newcomer.node.reply_to(A.host, b"", newcomer.now)
    assert silent_rounds(newcomer, 50) == [21]
    newcomer.node.reply_to(OUTSIDER.host, b"#ask", newcomer.now)  # by address translation
    assert silent_rounds(newcomer, 19) == []
    newcomer.open_inbound(A)
    assert silent_rounds(newcomer, 50) == []  # there is a stream
    kept = newcomer.node.snapshot(newcomer.now)
    assert silent_rounds(NodeHarness(saved=kept, mono=newcomer.mono, **CALM), 50) == [20]


def test_a_node_with_short_rounds_gives_the_others_as_much_time() -> None:
    world = NodeHarness(gossip={"interval_s": 0.1}, **CALM)
    world.admit(A)
    world.node.reply_to(A.host, b"", world.now)
    assert silent_rounds(world, 700) == [601]


def test_a_node_without_native_peers_expects_no_inbound_connections() -> None:
    world = NodeHarness(**CALM)
    assert silent_rounds(world, 50) == []
    world.admit_legacy(A)
    for _ in range(50):
        assert not events_of_type(world.tick(), ev.NoInboundConnections)
        for peer in list(world.node._requests._open):
            world.reply(peer, world.entry(A))


def test_an_unknown_request_gets_the_legacy_table() -> None:
    world = NodeHarness()
    world.admit(A)
    for request in (b"", b"GET / HTTP/1.1", b"#pull", b"#pull x", b"#unknown"):
        assert world.node.reply_to("6.6.6.6", request, world.now) == world.node.table.legacy.render()
    assert world.node.reply_to("6.6.6.6", b"#stream x", world.now) is None
    assert events_of_type(world.tick(), ev.PullFailed) == []


@pytest.mark.parametrize("next_door", ["127.0.0.1", "::1"])
def test_members_on_loopback_are_shown_to_nobody_outside(next_door: str) -> None:
    world = NodeHarness(listener={"render_min_s": 0.0})
    near = A._replace(host=next_door)
    a, close = world.admit(A, near)
    own = world.node.local_record
    outside = b"%s\n%s\n%s\n" % (own.entry.line, own.line, a.entry.line)
    assert world.node.reply_to("10.0.1.2", b"", world.now) == outside
    for caller in ("127.0.0.1", "127.0.0.9", "::1"):
        assert close.entry.line in world.node.reply_to(caller, b"", world.now)


TestNode: type = NodeMachine.TestCase
TestNode.settings = settings(stateful_step_count=50)


def learn(*, is_true: bool) -> tuple[int, int]:
    """Let a newcomer ask a member that names 500 others; return how often it does, and how many it knows."""
    # so it reads 200 records at once
    world = NodeHarness(streams={"dialled": 0}, pull={"max_new_lines": 100})
    records = {nth_address(number): world.record(nth_address(number)) for number in range(500)}
    teacher, lessons = world.record(A), 0
    world.node.connect(A, world.now)
    waiting = requests_by_peer(world.reply(A, teacher))
    while waiting:
        peer, _ = waiting.popitem()
        if peer == A:
            lessons += 1
            waiting |= requests_by_peer(world.reply(A, teacher, *records.values()))
        else:
            waiting |= requests_by_peer(world.reply(peer, records[peer]) if is_true else world.fail(peer))
    return lessons, len(world.accepted_records())


def test_a_truncated_pull_is_resumed_at_once_while_it_brings_members() -> None:
    lessons, known = learn(is_true=True)
    assert lessons >= 3 and known == 501  # without waiting for a round


def test_a_peer_that_invents_members_is_pulled_again_only_in_the_next_round() -> None:
    assert learn(is_true=False) == (1, 1)

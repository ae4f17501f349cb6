"""Joining: which addresses of `node.join` are pulled, and when they are tried again."""

import pytest

from gossip.core.effects import Output, ResolveJoinNames
from gossip.core.events import JoinFailed, JoinRecovered, RequestPurpose
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RequestFailure
from tests.support.core.harness import (
    OWN,
    A,
    B,
    C,
    D,
    NodeHarness,
    dialled_peers,
    events_of_type,
    request_purposes,
    requested_peers,
)

NAMES = {"join": ("one.example:5001", "two.example:5001")}
ROUND_S = 3.0


def joined_through_a(**sections: dict[str, object]) -> NodeHarness:
    """Return a node that tried to join through A and B. Only A answered."""
    world = NodeHarness(node=NAMES, **sections)
    world.node.handle_start(world.now)
    world.node.handle_join([A, B], world.now)
    world.fail(B)
    world.reply(A, world.entry(A))
    return world


def rounds_asked(world: NodeHarness, rounds: int) -> list[int]:
    """Return the rounds in which the names are looked up, while A goes on answering and B does not."""
    rounds_with_a_lookup = []
    for number in range(1, rounds + 1):
        out = world.tick(ROUND_S)
        for peer in requested_peers(out.effects):
            world.reply(peer, world.entry(peer))
        if ResolveJoinNames() in out.effects:
            rounds_with_a_lookup.append(number)
            assert request_purposes(world.node.handle_join([A, B], world.now)) == [(B, RequestPurpose.JOIN)]
            world.fail(B)
    return rounds_with_a_lookup


@pytest.mark.parametrize(("base_rounds", "rounds"), [(4, [1, 3, 7, 11, 15, 19, 23]), (8, [1, 3, 7, 15, 23])])
def test_the_back_off_for_a_silent_seed_is_capped_at_blacklist_base_s(base_rounds, rounds) -> None:
    assert rounds_asked(joined_through_a(blacklist={"blacklist_base_s": base_rounds * ROUND_S}), 24) == rounds


@pytest.mark.parametrize(
    ("max_s", "rounds"),
    [(600.0, [1, 3, 7, 15, 25, 35, 45]), (6 * ROUND_S, [1, 3, 7, 13, 19, 25, 31, 37, 43])],
)
def test_while_all_seeds_are_members_lookups_back_off_up_to_30_seconds(max_s, rounds) -> None:
    world = joined_through_a(blacklist={"blacklist_max_s": max_s})
    world.admit_legacy(B)
    assert [number for number in range(1, 46) if ResolveJoinNames() in world.tick(ROUND_S).effects] == rounds


def test_the_loss_of_a_seed_shortens_the_current_wait_for_a_lookup() -> None:
    world = joined_through_a()
    world.admit_legacy(B)
    for _ in range(25):  # the last round has a lookup
        world.tick(ROUND_S)
        world.reply_to_all()
    world.node.block(B, world.now)
    assert [number for number in range(1, 10) if ResolveJoinNames() in world.tick(ROUND_S).effects] == [
        3,
        6,
        9,
    ]


def test_waits_are_never_shorter_than_a_round() -> None:
    assert rounds_asked(joined_through_a(blacklist={"blacklist_base_s": 0.05}), 5) == [1, 2, 3, 4, 5]


def test_members_and_the_blacklisted_are_not_pulled_to_join_again() -> None:
    world = joined_through_a()
    world.node.connect(C, world.now)
    world.fail(C)
    assert C in world.blacklisted()
    assert request_purposes(world.node.handle_join([D, A, C, OWN, D], world.now)) == [
        (D, RequestPurpose.JOIN)
    ]


def test_a_failed_try_after_joining_counts_for_nothing() -> None:
    world = joined_through_a()
    world.node.handle_join([B], world.now)
    world.fail(B)
    assert world.blacklisted() == {}
    world.node.handle_join([B], world.now)
    world.reply(B, world.entry(B))
    assert set(world.accepted_records()) == {A, B}


def test_a_node_that_is_alone_again_tries_every_round_and_resets_its_back_off() -> None:
    world = joined_through_a()
    assert rounds_asked(world, 20) == [1, 3, 6, 9, 12, 15, 18]
    world.lose(A)
    assert world.accepted_records() == {}
    assert [ResolveJoinNames() in world.tick(ROUND_S).effects for _ in range(2)] == [True] * 2
    world.node.handle_join([A], world.now)
    world.reply(A, world.entry(A))
    assert rounds_asked(world, 8) == [1, 3, 6]


@pytest.mark.parametrize("names", [(), NAMES["join"]])
def test_only_a_node_that_has_names_asks_for_them(names: tuple[str, ...]) -> None:
    world = NodeHarness(node={"join": names})
    world.admit_legacy(A)
    asked = [ResolveJoinNames() in world.tick(ROUND_S).effects for _ in range(40)]
    assert any(asked) is bool(names)


# Events.


def join_events(out: Output) -> list[object]:
    return [*events_of_type(out, JoinFailed, JoinRecovered)]


def test_a_failing_name_is_reported_once_per_reason_and_again_on_recovery() -> None:
    world = NodeHarness(node=NAMES)
    found = {"one.example:5001": [A], "two.example:5001": "Name or service not known"}
    failures = [RequestFailure("refused")] * 3 + [RequestFailure("timeout"), RequestFailure("refused")]
    outs: list[Output] = []
    for failure in failures:
        outs += [world.node.handle_join([A], world.now, found), world.fail(A, failure)]
        world.mono += 3.0
    assert [event for out in outs for event in join_events(out)] == [
        JoinFailed("two.example:5001", "Name or service not known"),
        JoinFailed("one.example:5001", "refused"),
        JoinFailed("one.example:5001", "timeout"),
    ]
    world.node.handle_join([A], world.now, found)
    assert join_events(world.reply(A, world.entry(A))) == [JoinRecovered("one.example:5001")]
    world.tick()
    assert join_events(world.reply(A, world.entry(A))) == []


def test_a_name_fails_when_all_its_addresses_do() -> None:
    world = NodeHarness(node=NAMES)
    found = {"one.example:5001": [A, B, OWN], "two.example:5001": [C, D]}
    world.node.handle_join([A, B, OWN, C, D], world.now, found)
    assert join_events(world.fail(A)) == []
    assert join_events(world.fail(B)) == [JoinFailed("one.example:5001", "refused")]
    assert join_events(world.fail(C)) == []
    assert join_events(world.reply(D, world.entry(D))) == []
    world.node.handle_join([A, B, OWN, C, D], world.now, found)
    assert join_events(world.fail(C)) == []


def test_a_seed_that_is_not_admitted_has_failed_unless_it_listed_others() -> None:
    world = NodeHarness(node=NAMES)
    world.node.handle_join([A, B, C, D], world.now)
    assert join_events(world.reply(A)) == [JoinFailed(str(A), "no_own_entry")]
    assert join_events(world.reply(B, world.entry(D))) == []
    ahead = world.entry(C, age_s=-600)
    late = "its own entry was rejected: future"
    assert join_events(world.reply(C, ahead)) == [JoinFailed(str(C), "no_own_entry", late)]
    behind = "its clock is ahead of this node's"
    assert join_events(world.reply(D, world.record(D, age_s=-600))) == [
        JoinFailed(str(D), "no_own_entry", behind)
    ]


@pytest.mark.parametrize("is_legacy", [False, True])
@pytest.mark.parametrize("is_member", [False, True])
def test_a_seed_fails_only_while_no_node_answers_at_its_address(is_legacy, is_member) -> None:
    world = NodeHarness(node={"join": (str(B),)})
    behind = world.entry(A) if is_legacy else world.record(A)
    if is_member:
        world.connect_and_reply(A, behind)
    events = []
    for line in (behind, b"HTTP/1.1 503 Service Unavailable", behind, behind):
        world.node.handle_join([B], world.now)
        events.append(join_events(world.reply(B, line)))
    assert events == [[], [JoinFailed(str(B), "no_own_entry")], [JoinRecovered(str(B))], []]


def test_a_failing_name_that_now_leads_to_a_member_is_tried_once_more() -> None:
    world = joined_through_a()
    name = NAMES["join"][0]
    world.node.handle_join([B], world.now, {name: [B]})
    assert join_events(world.fail(B)) == [JoinFailed(name, "refused")]
    assert requested_peers(world.node.handle_join([A], world.now, {name: [A]}).effects) == [A]
    assert join_events(world.reply(A, world.entry(A))) == [JoinRecovered(name)]
    assert not requested_peers(world.node.handle_join([A], world.now, {name: [A]}).effects)


def test_a_rebuilt_seed_recovers_when_its_name_follows() -> None:
    name = NAMES["join"][0]
    world = NodeHarness(node={"join": (name,)})
    world.node.handle_join([B], world.now, {name: [B]})
    assert join_events(world.fail(B)) == [JoinFailed(name, "refused")]
    assert join_events(world.node.handle_join([OWN], world.now, {name: [OWN]})) == [JoinRecovered(name)]


def test_a_seed_that_leads_to_a_node_of_another_cluster_fails() -> None:
    world = NodeHarness(node={"join": (str(B),)})
    world.node.handle_join([B], world.now)
    (failed,) = join_events(world.reply(B, b"#cluster prod", world.record(A)))
    assert failed.reason == "cluster_mismatch"


def test_a_member_that_is_of_another_cluster_now_has_not_answered() -> None:
    world = NodeHarness(node=NAMES)
    world.admit_legacy(A)
    for meant in ("Name or service not known", [A]):
        world.node.handle_join([], world.now, {"one.example:5001": meant})
    assert join_events(world.connect_and_reply(A, b"#cluster prod", world.entry(A))) == []
    assert join_events(world.connect_and_reply(A, world.entry(A))) == [JoinRecovered("one.example:5001")]


def test_twenty_candidates_on_one_host_are_all_probed_within_the_round() -> None:
    """The first must answer before others on its IP are asked; then they are asked eight at a time."""
    world = NodeHarness()
    (a,) = world.admit_legacy(A)
    records = {peer: world.entry(peer) for peer in (Address("10.0.2.1", 5001 + at) for at in range(20))}
    asked = requested_peers(world.connect_and_reply(A, a, *records.values()).effects)
    assert len(asked) == 1
    steps = 0
    while asked:
        steps += 1
        answers = [world.reply(peer, records[peer]) for peer in asked]  # together
        asked = [peer for out in answers for peer in requested_peers(out.effects)]
    assert records.keys() <= world.accepted_records().keys()
    assert steps <= 4


@pytest.mark.parametrize("has_joined", [False, True])
def test_more_seeds_than_request_slots_take_turns(has_joined: bool) -> None:
    world = joined_through_a() if has_joined else NodeHarness(node=NAMES)
    seeds = [Address(f"10.9.0.{number}", 5001) for number in range(1, 161)]
    for _ in range(4):
        tried = set()
        for _ in range(3):  # attempts, with 64 slots each
            for seed in requested_peers(world.node.handle_join(seeds, world.now).effects):
                tried.add(seed)
                world.fail(seed)
        assert tried == {*seeds}


def test_a_seed_that_replies_with_nothing_is_dialled_so_that_it_can_report_the_refusal():
    world = NodeHarness(node={"join": (str(A),)})
    world.node.handle_join([A], world.now)
    assert dialled_peers(world.reply(A)) == [A]

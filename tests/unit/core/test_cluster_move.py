"""When a seed's table shows the cluster that a snapshot remembers."""

import pytest
from msgspec.structs import replace

from gossip.core.cluster_move import (
    ListedNode,
    check_seeds,
    has_new_seeds,
    is_same_cluster,
    read_table,
    snapshot_for_move,
)
from tests.support.core.harness import (
    ED,
    OUTSIDER,
    OWN,
    TIMED_OUT,
    A,
    B,
    C,
    D,
    NodeHarness,
    make_settings,
    nth_address,
    reply_of,
)


@pytest.fixture
def world() -> NodeHarness:
    """Return a node with the seed A, the named members A and B, and the blocked address C."""
    world = NodeHarness(node={"join": (str(A),)}, streams={"dialled": 0})
    for address, name in ((A, "a"), (B, "b")):
        world.connect_and_reply(address, world.record(address, name=name))
    world.node.block(C, world.now)
    return world


@pytest.mark.parametrize(
    ("node", "is_new"),
    [
        ({"join": (str(OUTSIDER),)}, True),
        ({"join": (str(OUTSIDER), str(A))}, False),
        ({"join": ()}, False),
        ({"join": (str(OUTSIDER),), "cluster": "shop"}, False),
    ],
)
def test_seeds_are_new_if_none_remains_in_an_unnamed_cluster(world, node, is_new):
    assert has_new_seeds(world.node.snapshot(world.now), make_settings(node=node)) is is_new


def test_no_seed_is_new_to_a_snapshot_of_a_release_that_stored_none(world):
    saved = replace(world.node.snapshot(world.now), seeds=None)
    assert not has_new_seeds(saved, make_settings(node={"join": (str(OUTSIDER),)}))


@pytest.mark.parametrize(
    ("former", "tables", "moves"),
    [
        pytest.param([[A]], {A: [A, B], OUTSIDER: [OUTSIDER, C]}, True, id="two clusters"),
        pytest.param([[D], [A]], {A: [A], OUTSIDER: [OUTSIDER]}, True, id="one former seed is enough"),
        pytest.param([[A]], {OUTSIDER: [OUTSIDER]}, False, id="the former seed is lost"),
        pytest.param([[A]], {OUTSIDER: [OUTSIDER, C]}, False, id="and the new one has other members"),
        pytest.param([[D]], {D: [D], OUTSIDER: [OUTSIDER]}, False, id="the former seed knows no member"),
        pytest.param([[A]], {A: [A, B], OUTSIDER: [OUTSIDER, B]}, False, id="the new seed knows a member"),
        pytest.param([], {OUTSIDER: [OUTSIDER]}, True, id="it had no seed"),
        pytest.param([[OWN]], {OUTSIDER: [OUTSIDER]}, True, id="it was its only seed"),
        pytest.param([[OWN], [A]], {OUTSIDER: [OUTSIDER]}, False, id="its other seed is lost"),
        pytest.param([[OWN], "unknown name"], {OUTSIDER: [OUTSIDER]}, False, id="and so is that seed's name"),
        pytest.param([None], {OUTSIDER: [OUTSIDER]}, False, id="the former seed's lookup times out"),
    ],
)
def test_a_node_moves_only_if_it_sees_two_clusters(world, former, tables, moves):
    found = {f"former-{number}:5001": each for number, each in enumerate(former)}
    saved = replace(world.node.snapshot(world.now), seeds=tuple(found))
    found["new:5001"] = [OUTSIDER]
    settings = make_settings(node={"join": ("new:5001",)})

    def send(seed, _):
        return reply_of(*map(world.record, tables.get(seed, ()))).data

    checked, seed = check_seeds(
        saved,
        settings,
        OWN,
        ED,
        resolve=lambda names: {name: found[name] for name in names if found[name]},
        read_tables=lambda seeds: [read_table(settings, world.now, send, each) for each in seeds],
    )
    assert seed == (OUTSIDER if moves else None)
    assert checked.seeds == ("new:5001",)
    assert (checked.identity == saved.identity) is not moves
    assert (checked.members == saved.members) is not moves


def test_a_first_node_moves_although_its_name_has_followed_it_to_a_new_ip(world):
    saved = replace(world.node.snapshot(world.now), seeds=("own:5001",))
    found = {"own:5001": [D], "new:5001": [OUTSIDER]}
    table = [ListedNode(world.entry(OUTSIDER), None)]
    _, seed = check_seeds(
        saved,
        make_settings(node={"join": ("new:5001",)}),
        D,
        ED,
        resolve=lambda names: {name: found[name] for name in names},
        read_tables=lambda seeds: [table for each in seeds if each == OUTSIDER],
    )
    assert seed == OUTSIDER


def test_the_snapshot_names_a_new_seed_once_a_member_answers_at_its_address(world):
    saved = world.node.snapshot(world.now)
    restarted = NodeHarness(saved=saved, node={"join": (str(OUTSIDER),)})
    restarted.connect_and_reply(A, world.record(A))
    assert restarted.node.snapshot(restarted.now).seeds == saved.seeds
    restarted.node.handle_join([OUTSIDER], restarted.now)
    restarted.reply(OUTSIDER, world.record(A))  # as through a load balancer
    assert restarted.node.snapshot(restarted.now).seeds == (str(OUTSIDER),)


@pytest.mark.parametrize(
    ("nodes", "is_same"),
    [
        pytest.param([(OUTSIDER, "x", 0)], False, id="a stranger"),
        pytest.param([(OUTSIDER, "x", 0), (B, "b", 0)], True, id="lists a member"),
        pytest.param([(OUTSIDER, "x", 0), (B, "b", 1)], False, id="lists a host that has moved"),
        pytest.param([(B, "b", 1), (OUTSIDER, "x", 0)], False, id="has moved itself"),
        pytest.param([(B, "b", 1)], True, id="has lost its data"),
        pytest.param([(B, "x", 1)], False, id="has a member's address"),
        pytest.param([(OUTSIDER, None, 0), (B, None, 0)], True, id="a legacy peer that lists a member"),
        pytest.param([(OUTSIDER, None, 0), (C, None, 0)], False, id="a legacy peer that lists none"),
    ],
)
def test_a_seed_is_in_the_cluster_if_it_shares_a_node(world, nodes, is_same):
    table = []
    for address, name, life in nodes:
        record = world.record(address, name=name or "", life=life)
        table.append(ListedNode(record.entry, record if name else None))
    assert is_same_cluster(world.node.snapshot(world.now), world.node.local_record.key, table) is is_same


def test_a_moved_node_knows_only_its_seed_and_the_blocked_addresses(world):
    world.lose(B)
    saved = replace(world.node.snapshot(world.now), seeds=(str(OUTSIDER),))
    seed = world.record(OUTSIDER)
    moved = NodeHarness(saved=snapshot_for_move(saved, OWN, ListedNode(seed.entry, seed), bytes(32))).node
    assert [*moved.table] == [OUTSIDER]
    assert [each.address for each in moved.membership.tombstones] == [C]
    assert moved.local_record.key != world.node.local_record.key


def test_a_running_node_joins_a_new_seed_that_lists_only_strangers(world):
    restarted = NodeHarness(saved=world.node.snapshot(world.now), node={"join": (str(OUTSIDER),)})
    restarted.node.handle_join([OUTSIDER], restarted.now)
    restarted.reply(OUTSIDER, restarted.entry(OUTSIDER), restarted.entry(nth_address(1)))
    assert OUTSIDER in restarted.node.table


@pytest.mark.parametrize(
    ("name", "lists_stranger", "rejoins"), [("b", False, True), ("b", True, False), ("x", False, False)]
)
def test_saved_members_that_have_all_lost_their_data_are_recognised_by_name(
    world, name, lists_stranger, rejoins
):
    restarted = NodeHarness(saved=world.node.snapshot(world.now), streams={"dialled": 0})
    record = restarted.record(B, age_s=10, name=name, life=1)
    others = [A, OUTSIDER] if lists_stranger else [A]
    restarted.replaced[B] = [record.entry, record, *(restarted.entry(each, age_s=1) for each in others)]
    restarted.failing[A] = TIMED_OUT
    restarted.apply_output(restarted.tick())
    restarted.run(4)
    assert (restarted.node.table.record_of(B) == record) is rejoins

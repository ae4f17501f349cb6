"""When a seed's table shows the cluster that a snapshot remembers."""

import pytest
from msgspec.structs import replace

from gossip.core.cluster_move import ListedNode, has_new_seeds, is_same_cluster, snapshot_for_move
from tests.support.core.harness import (
    OUTSIDER,
    OWN,
    TIMED_OUT,
    A,
    B,
    C,
    NodeHarness,
    make_settings,
    nth_address,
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


def test_a_reload_with_other_seeds_connects_a_node_whose_seeds_were_unconfirmed(world):
    moved = NodeHarness(saved=world.node.snapshot(world.now), node={"join": (str(nth_address(0)),)})
    moved.node.apply_settings(make_settings(node={"join": (str(OUTSIDER),)}), moved.now)
    moved.node.handle_join([OUTSIDER], moved.now)
    moved.reply(OUTSIDER, moved.entry(OUTSIDER), moved.entry(nth_address(1)))
    assert OUTSIDER in moved.node.table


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

"""Which members that left are expected back."""

import pytest

from tests.support.core.harness import A, B, C, NodeHarness, secret_of


@pytest.mark.parametrize("has_moved", [False, True])
def test_a_nameless_member_is_recognised_by_its_key_at_a_new_address(has_moved):
    world = NodeHarness()
    world.admit(A, B)
    world.receive(world.open_outbound(B), world.record(A, age_s=0, leaving=True))
    world.connect_and_reply(C, world.record(C, secret=secret_of(A if has_moved else C)))
    absent = [view.address for view in world.node.views.iter_absent(world.now)]
    assert absent == ([] if has_moved else [str(A)])


@pytest.mark.parametrize("deadline_s", [0, 60])
def test_a_row_is_marked_absent_once_its_host_is_overdue(deadline_s):
    world = NodeHarness(notify={"left_after_s": deadline_s})
    world.admit(A, B)
    world.receive(world.open_outbound(B), world.record(A, age_s=0, leaving=True))
    assert not world.node.views.tombstones(world.now)[0].absent
    world.mono += 60
    assert bool(world.node.views.tombstones(world.now)[0].absent) is bool(deadline_s)

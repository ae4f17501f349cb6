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

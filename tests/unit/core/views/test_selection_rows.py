"""The tier that service discovery derives from a node's member rows."""

import msgspec
import pytest

from gossip.common.control.rows import MemberRow
from gossip.core.views.models import MemberView
from gossip.core.views.selection import Availability, Impairment, Tier, find_availability
from gossip.core.wire.health_tags import FailingCheck
from tests.support.core.harness import A, B, NodeHarness


def read_tombstone(world):
    (view,) = world.node.views.tombstones(world.now)
    return view.status, find_availability(MemberRow(msgspec.to_builtins(view))).base


def test_a_member_that_has_just_left_is_a_last_resort():
    world = NodeHarness()
    world.admit(A)
    world.connect_and_reply(A, world.record(A, age_s=0, leaving=True))
    assert read_tombstone(world) == ("left", Tier.DEPARTED)


def test_a_dead_member_is_excluded_although_its_replacement_makes_it_show_as_left():
    world = NodeHarness()
    world.connect_and_reply(A, world.record(A, name="web"))
    world.lose(A)
    successor = NodeHarness(own=B, mono=world.mono, node={"name": "web"})
    world.connect_and_reply(B, successor.node.local_record)
    assert read_tombstone(world) == ("left", Tier.EXCLUDED)


@pytest.mark.parametrize("more_failing", [0, 1])
def test_a_failing_check_whose_name_did_not_fit_the_record_affects_the_whole_host(more_failing):
    cache = FailingCheck("cache", 1000, affects=("redis",))
    view = MemberView(
        str(A), 0, 1, usable=False, unhealthy_reason="cache", failing=(cache,), more_failing=more_failing
    )
    impairments = (Impairment(Tier.UNHEALTHY, ("redis",)), *[Impairment(Tier.UNHEALTHY)] * more_failing)
    assert find_availability(MemberRow(msgspec.to_builtins(view))) == Availability(Tier.HEALTHY, impairments)

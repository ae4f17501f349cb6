"""What a tombstone keeps out, and the limits on how many are kept and sent."""

import pytest

from gossip.core import events as ev
from gossip.core.wire.messages import BUCKETS, SUSPECT, encode_pull
from tests.support.core.harness import A, NodeHarness, closed_streams, nth_address


def test_a_blocked_member_loses_its_stream_and_gets_no_other_but_a_dead_one_keeps_it():
    world = NodeHarness(streams={"dialled": 0})
    world.admit(A)
    stream = world.open_outbound(A)
    assert closed_streams(world.lose(A)) == []
    assert closed_streams(world.node.block(A, world.now)) == [stream]
    assert world.open_inbound(A)[1].events == [ev.ClientRefused(A.host, "blacklisted", A)]


@pytest.mark.parametrize("has_left", [False, True])
def test_a_reply_to_a_pull_names_at_most_64_former_members(has_left):
    world = NodeHarness(streams={"dialled": 0})
    for member in map(nth_address, range(65)):
        world.admit(member)
        if has_left:
            world.connect_and_reply(member, world.record(member, age_s=0, leaving=True))
        else:
            world.lose(member)
    lines = world.node.reply_to(A.host, encode_pull([1] * BUCKETS), world.now).splitlines()
    assert sum(b" leaving " in line or line.startswith(SUSPECT) for line in lines) == 64


def test_tombstones_are_kept_up_to_max_members_and_for_forget_after_s():
    world = NodeHarness(gossip={"max_members": 2}, blacklist={"forget_after_s": 5.0})
    addresses = [nth_address(number) for number in range(3)]
    for address in addresses:
        world.node.connect(address, world.now)
        world.fail(address)
    world.tick(4)
    assert list(world.blacklisted()) == addresses[1:]
    world.tick(1)
    assert world.blacklisted() == {}

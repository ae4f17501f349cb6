"""What malicious members, a closed port and a clock step cost a whole cluster's failure detectors."""

import pytest

from gossip.core import events as ev
from gossip.core.effects import Output, SendLines
from gossip.core.wire.messages import Uptime, encode_refutation, encode_suspect
from gossip.core.wire.signing import sign_line
from tools.search.honest.cluster import HonestCluster
from tools.search.honest.plan import Cut, Distance, Pause, Plan, Restart, WrongClock

NODES, GRACE_S = 20, 5.0
MEMBER = 7
OTHERS = tuple(node for node in range(1, NODES + 1) if node != MEMBER)


def send_on_all_streams(world, sim_node, line):
    streams = world.streams.list_ids(sim_node)
    world.apply_output(sim_node, Output([SendLines(each, line + b"\n") for each in streams]))


def time_last_verdict(stop, replayed):
    """Return how long the cluster lists a stopped member while a liar replays one of its refutations."""
    cluster = HonestCluster(Plan(nodes=NODES, faults=(stop,)))
    world = cluster.world
    world.run_until(stop.at_s - 0.01)
    member = world.nodes[cluster.addresses[MEMBER]]
    now = world.read_clock(member)
    record = member.node.local_record
    if replayed == "undated":  # as from a process whose clock was ahead
        unsigned = encode_refutation(member.address, Uptime(record.incarnation_ms + 1, 0), record.key)
        line = sign_line(unsigned, "", member.node.snapshot(now).identity.secret, world.signatures)
    else:
        line = member.node._refutations.refute(now)
    while any(member.address in each.node.table for each in world.live_nodes(exclude={member.address})):
        assert world.now < stop.at_s + 60
        if replayed and world.now > stop.at_s + 4.5:  # as late as a dated one counts
            send_on_all_streams(world, world.nodes[cluster.addresses[9]], line)
        world.run_until(world.now + 0.125)
    return world.now - stop.at_s


@pytest.mark.parametrize(
    ("stop", "replayed", "delay_s"),
    [
        (Restart((MEMBER,), 25, how="power"), "undated", 0),
        (Restart((MEMBER,), 25, how="power"), "dated", 0),
        (Pause((MEMBER,), 25), "undated", GRACE_S),
        (Pause((MEMBER,), 25), "dated", 13 + GRACE_S),
    ],
    ids=["lost, undated", "lost, dated", "frozen, undated", "frozen, dated"],
)
def test_a_replayed_refutation_delays_the_last_verdict_by_no_more_than_the_guarantee(stop, replayed, delay_s):
    delayed_s = time_last_verdict(stop, replayed) - time_last_verdict(stop, None)
    assert min(delay_s, GRACE_S) - 1 <= delayed_s <= delay_s + 1


def test_accusers_cannot_get_a_healthy_member_marked_as_flapping():
    cluster = HonestCluster(Plan(nodes=4))
    world = cluster.world
    member = cluster.addresses[1]
    refutations, marks = set(), []
    world.on_send.append(lambda data: refutations.add(data) if data.startswith(b"#refute") else None)
    world.observe(lambda *event: marks.append(event), ev.MemberFlapping)
    for number in range(1, 30):
        world.run_until(10.9 * number)
        for liar in (2, 3):
            send_on_all_streams(world, world.nodes[cluster.addresses[liar]], encode_suspect(member, [b"1"]))
    assert len(refutations) >= 9
    assert marks == []


@pytest.mark.parametrize("how", ["timeout", "refused"])
def test_a_member_whose_port_is_closed_leaves_discovery_although_it_refutes(how):
    closed = Cut(OTHERS, 20, others=(MEMBER,), how=how, is_one_way=True)
    cluster = HonestCluster(Plan(nodes=NODES, faults=(closed,), has_secret=False))
    world = cluster.world
    member = cluster.addresses[MEMBER]
    world.run_until(closed.at_s + 60)
    views = [each.node.views.member(member, world.read_clock(each)) for each in world.live_nodes({member})]
    assert [view.usable for view in views] == [False] * len(OTHERS)


def test_a_clock_step_causes_no_request():
    requests = []
    for faults in ((), (WrongClock((MEMBER,), 30, offset_s=2),)):
        world = HonestCluster(Plan(nodes=NODES, faults=faults, has_secret=False)).world
        world.run_until(45)
        requests.append(world.connections)
    assert requests[0] == requests[1]


def test_renewing_streams_between_sites_causes_no_probe():
    sites = Distance(tuple(range(1, 7)), 0, others=tuple(range(7, 13)), round_trip_s=0.6)
    world = HonestCluster(Plan(nodes=12, faults=(sites,), has_secret=False)).world
    world.run_until(60)
    purposes = set()
    world.on_request.append(lambda _, request: purposes.add(request.purpose))
    world.run_until(300)
    assert purposes == {ev.RequestPurpose.ROUND}

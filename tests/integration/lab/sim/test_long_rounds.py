"""With rounds of an hour, everything but anti-entropy still happens within its usual number of seconds."""

import pytest

from gossip.core import events as ev
from gossip.core.wire.binding import Binding
from tools.search.honest.cluster import HonestCluster
from tools.search.honest.plan import Join, LateStart, Outage, Plan, Restart

NODES = 5


def build_cluster(*faults):
    return HonestCluster(Plan(nodes=NODES, faults=faults, interval_s=3600.0))


def collect_events(cluster, kind, until_s):
    """Run the cluster, and return the events of one kind at node 1."""
    events = []
    cluster.world.observe(lambda sim_node, event, _: events.append((sim_node.address, event)), kind)
    cluster.world.run_until(until_s)
    return [event for address, event in events if address == cluster.addresses[1]]


@pytest.mark.parametrize(
    "fault",
    [
        LateStart((1,), 0, 20),
        Restart((1,), 10, 400, how="leave"),
    ],
    ids=["late seed", "seed left"],
)
def test_peers_find_a_node_before_it_stops_waiting_for_them(fault):
    cluster = build_cluster(fault)
    cluster.world.run_until(fault.until_s + 30)
    assert len(cluster.find_running(fault.nodes[0]).node.table) == NODES - 1


def test_a_dead_member_is_retried_even_after_a_long_outage():
    faults = (Join((2,), 6, 0, target=1), Outage((2,), 10, 400))
    cluster = HonestCluster(Plan(nodes=2, seeds={2: ()}, faults=faults, interval_s=3600.0))
    assert collect_events(cluster, ev.MemberRejoined, 440)


def test_the_end_of_a_partition_is_reported():
    assert collect_events(build_cluster(Outage((1,), 10, 30)), ev.PartitionHealed, 70)


def test_flapping_ends_after_a_stable_minute():
    crashes = [Restart((3,), at_s, 10, keeps_data=True) for at_s in (10, 30)]
    assert collect_events(build_cluster(*crashes), ev.MemberStable, 110)


def test_a_host_without_a_witness_is_declared_dead():
    cluster = build_cluster(
        Restart((1,), 10, 5, keeps_data=True), Restart((2, 3, 4), 10, how="power"), Restart((5,), 10)
    )
    assert len(collect_events(cluster, ev.MemberBlacklisted, 45)) == NODES - 1


def test_the_rate_limit_of_user_events_ends_when_its_error_says():
    cluster = build_cluster()
    world = cluster.world
    world.run_until(10)
    sender = cluster.find_running(1)
    with pytest.raises(ValueError, match="in 120 s"):
        for number in range(101):
            sender.node.send_event("deploy", str(number), {}, world.read_clock(sender))
    world.run_until(135)
    assert sender.node.send_event("deploy", "", {}, world.read_clock(sender)).effects


def test_a_binding_that_is_no_longer_trusted_is_checked_within_seconds():
    cluster = build_cluster()
    cluster.world.run_until(10)
    observer = cluster.find_running(1)
    member = observer.node.table.members[cluster.addresses[2]]
    observer.node.table.set_binding(member, Binding(tags={"role": ""}))
    observer.node.review_bindings((), cluster.world.read_clock(observer))
    assert collect_events(cluster, ev.MemberCertified, 14) == [ev.MemberCertified(member.address, "", {})]

"""The honest search reports planted faults, excuses only the impossible, and replays what it finds."""

from ipaddress import ip_network
from math import inf

import pytest

from gossip.core.detection import verdict
from gossip.core.detection.self_check import SelfCheck
from gossip.core.effects import Output
from gossip.core.events import MemberAdded, MemberBlacklisted, MemberFlapping
from gossip.core.node import Node
from gossip.core.views.models import MemberView
from gossip.core.views.node_views import NodeViews
from tools.search import command as search
from tools.search.honest.cluster import HonestCluster
from tools.search.honest.generate import generate_plan
from tools.search.honest.plan import (
    CpuQuota,
    CpuShortage,
    Cut,
    Distance,
    FailingCheck,
    Fault,
    Join,
    Outage,
    PacketLoss,
    Pause,
    Plan,
    Restart,
    WrongClock,
)
from tools.search.honest.properties import PropertyChecker, check_plan

TWICE_OFFLINE = (Outage((1,), 10, 1), Outage((1,), 15, 1))


def judge(make_event, faults, prepare=lambda cluster: None):
    """Return the properties that node 1 of 4 violates by emitting an event about node 2 at 20 s."""
    cluster = HonestCluster(Plan(nodes=4, faults=faults))
    checker = PropertyChecker(cluster)
    earlier = len(checker.run(until_s=20))
    prepare(cluster)
    cluster.world.apply_output(cluster.find_running(1), Output(events=[make_event(cluster.addresses[2])]))
    return [violation.property for violation in checker.run(until_s=20)[earlier:]]


@pytest.mark.parametrize(
    ("faults", "is_false"),
    [
        ((), True),
        ((Pause((2,), 19, 4.9),), True),
        ((Pause((1,), 12, 6),), True),
        ((CpuQuota((2,), 10, share=0.025), Distance((2,), 0, others=(1,), round_trip_s=0.5)), True),
        ((WrongClock((2,), 19, offset_s=3600),), True),
        ((Cut((1,), 19, others=(2,)),), True),
        ((Restart((2,), 6, 1),), True),
        ((PacketLoss((2,), 19, share=0.2),), True),
        ((Outage((1,), 19, 4.5),), True),
        ((Cut((1, 3, 4), 19, 4.5, others=(2,)),), True),
        ((Restart((2,), 19, how="leave"),), True),
        ((Restart((2,), 19, how="leave"), Outage((1,), 18)), False),
        ((Outage((1,), 19, 4.6),), False),
        ((Outage((1,), 19, 4.5), Pause((2,), 18, 1)), False),
        ((Pause((2,), 19, 5),), False),
        ((Restart((2,), 15, 1),), False),
        ((Outage((1,), 19),), False),
        ((Cut((1,), 15.9, others=(2,)), WrongClock((2,), 16, offset_s=-300)), False),
        ((Cut((1, 3), 19, others=(2,)),), False),
        ((Cut((1,), 19.9, others=(2,), how="refused"), Pause((2,), 19, 3)), False),
    ],
)
def test_a_death_is_false_if_the_member_ran_and_could_be_reached(faults, is_false):
    assert judge(lambda member: MemberBlacklisted(member, "timeout", 1.0), faults) == ["accuracy"] * is_false


@pytest.mark.parametrize(
    ("age_s", "is_authenticated", "clock_offset_s", "is_false"),
    [
        (2.0, True, 0, True),
        (1.875, True, 0, False),
        (2.0, False, 0, True),
        (2.0, True, 300, True),
        (2.0, False, 300, False),
    ],
)
def test_a_stream_is_no_path_to_a_member_if_it_is_new_or_a_wrong_clock_has_spoilt_it(
    age_s, is_authenticated, clock_offset_s, is_false, monkeypatch
):
    def change_streams(cluster):
        monkeypatch.setattr(Node, "is_stream_authenticated", lambda _node, _stream_id: is_authenticated)
        for end in cluster.world.streams.list_far_ends(cluster.find_running(1)):
            end.opened_at = cluster.world.now - age_s

    faults = (Cut((1,), 19, others=(2,)), WrongClock((1,), 19.9, offset_s=clock_offset_s))
    violated = judge(lambda member: MemberBlacklisted(member, "timeout", 1.0), faults, change_streams)
    assert violated == ["accuracy"] * is_false


@pytest.mark.parametrize(("has_secret", "is_false"), [(True, True), (False, False)])
def test_without_a_secret_a_member_that_lost_its_data_may_be_taken_for_a_stranger(has_secret, is_false):
    cluster = HonestCluster(Plan(nodes=4, has_secret=has_secret, faults=(Restart((2,), 5, 1),)))
    checker = PropertyChecker(cluster)
    checker.run(until_s=4)
    observer, member = cluster.find_running(1), cluster.addresses[2]
    old_record = observer.node.table.record_of(member)
    earlier = len(checker.run(until_s=20))
    observer.node.table.get(member).record = old_record
    cluster.world.apply_output(observer, Output(events=[MemberBlacklisted(member, "timeout", 1.0)]))
    assert len(checker.run(until_s=20)[earlier:]) == is_false


def test_a_peer_that_refuses_every_stream_is_never_a_neighbour():
    """The client's end of a refused stream stays open for a round trip."""
    far = Distance((1,), 0, others=(2,), round_trip_s=0.5)
    cluster = HonestCluster(Plan(nodes=2, faults=(far, WrongClock((2,), 0, offset_s=90))))
    streams = cluster.world.streams
    open_ends = 0
    for tenths in range(100, 300):
        cluster.world.run_until(tenths / 10)
        open_ends += len(streams.list_ids(cluster.find_running(2)))
        assert streams.list_far_ends(cluster.find_running(2)) == []
    assert open_ends > 0


@pytest.mark.parametrize(
    ("faults", "is_wrong"),
    [
        (TWICE_OFFLINE, True),
        ((*TWICE_OFFLINE, Restart((2,), 6, 1)), True),
        ((*TWICE_OFFLINE, Restart((2,), 6, 1), Restart((2,), 12, 1)), False),
        ((*TWICE_OFFLINE, Cut((1,), 6, 1, others=(2,))), False),
        ((*TWICE_OFFLINE, Restart((3, 4), 6)), False),
    ],
)
def test_a_node_must_not_blame_a_peer_for_its_own_outages(faults, is_wrong):
    assert judge(lambda member: MemberFlapping(member, 3), faults) == ["blame"] * is_wrong


def test_only_healthy_nodes_must_be_ready(monkeypatch):
    monkeypatch.setattr(SelfCheck, "is_reachable", False)
    violations = check_plan(Plan(nodes=3, faults=(WrongClock((3,), 0, offset_s=300),)))
    assert {(each.property, each.observer) for each in violations} == {("blame", 1), ("blame", 2)}


def test_a_new_member_gets_five_seconds_to_connect(monkeypatch):
    monkeypatch.setattr(SelfCheck, "is_reachable", False)
    cluster = HonestCluster(Plan(nodes=2))
    added_at = []
    cluster.world.observe(lambda _node, _event, now: added_at.append(now), MemberAdded)
    first, *_ = PropertyChecker(cluster).run()
    assert 5 <= first.at_s - added_at[0] <= 6


@pytest.mark.parametrize(
    ("plan", "observers"),
    [
        (Plan(nodes=3), [1, 2, 3]),
        (Plan(nodes=3, seeds={3: ()}), [1, 2]),
        (Plan(nodes=3, faults=(Outage((2,), 0),)), [1, 3]),
        (Plan(nodes=3, faults=(Cut((1,), 0, others=(2, 3)),)), []),
        (Plan(nodes=3, faults=(Cut((1,), 0, 10, others=(2, 3)),)), [1, 2, 3]),
    ],
)
def test_recovery_is_required_of_the_healthy_nodes_that_are_connected(monkeypatch, plan, observers):
    monkeypatch.setattr(Node, "handle_join", lambda *_, found: Output())
    assert [(each.property, each.observer) for each in check_plan(plan)] == [
        ("recovery", node) for node in observers
    ]


def test_recovery_is_required_after_a_join_command(monkeypatch):
    plan = Plan(nodes=2, seeds={2: ()}, faults=(Join((1,), 6, 0, target=2),))
    assert check_plan(plan) == []
    monkeypatch.setattr(Node, "connect", lambda *_: Output())
    assert [(each.property, each.observer) for each in check_plan(plan)] == [("recovery", 1), ("recovery", 2)]


def test_a_known_member_must_be_listed_again_through_relays():
    def run(is_readmitted):
        restart = Restart((4,), 20, 15, keeps_data=True)
        cluster = HonestCluster(Plan(nodes=6, faults=(Cut((3,), 10, others=(4,)), restart)))
        checker = PropertyChecker(cluster)
        checker.run(until_s=34)
        if not is_readmitted:
            cluster.find_running(3).node.membership.handle_ack = lambda *_: []
        return [(each.observer, each.subject) for each in checker.run() if each.property == "recovery"]

    assert run(is_readmitted=True) == []
    assert run(is_readmitted=False) == [(3, 4)]


LOST = Restart((2,), 45, how="power")
FROZEN = Pause((2,), 45)
THROTTLED = CpuQuota((1,), 40, share=0.1)


@pytest.mark.parametrize(
    ("faults", "reported_at_s"),
    [
        ((LOST,), 45 + 15),
        ((Restart((2,), 45, how="crash"),), 45 + 15),
        ((Pause((2,), 40, 4), LOST), 45 + 15),
        ((Restart((2,), 40, 4), LOST), 45 + 15),
        ((FROZEN,), 45 + 15 + 5),
        ((LOST, Distance((3,), 0, others=(4,), round_trip_s=0.3)), 45 + 15 + 15),
        ((LOST, THROTTLED), 45 + 15 + 25),
        ((FROZEN, THROTTLED), 45 + 15 + 25 + 25),
        ((LOST, Pause((1,), 46, 2)), 45 + 15 + 2),
        ((LOST, Pause((1,), 46, 4)), 45 + 60 + 4),
        ((LOST, Restart((3, 4), 45)), 45 + 60),
        ((LOST, WrongClock((1,), 40, offset_s=300)), 45 + 60),
        ((LOST, Outage((1,), 40, 1)), 45 + 60),
        ((LOST, Cut((1,), 40, 1, others=(3, 4, 5))), 45 + 60),
        ((LOST, Restart((1,), 44, 3, keeps_data=True)), 47 + 60),
        ((LOST, Cut((1,), 10, 1, others=(2,))), 45 + 90),
        ((LOST, PacketLoss((2,), 10, 1, share=0.1)), 45 + 90),
    ],
)
def test_a_silent_member_must_be_dropped_in_time(monkeypatch, faults, reported_at_s):
    plan = Plan(nodes=6, faults=faults, tail_s=1)
    assert check_plan(plan) == []
    monkeypatch.setattr(verdict, "compute_verdict_time", lambda _terms: inf)
    late = [each for each in check_plan(plan) if (each.observer, each.subject) == (1, 2)]
    assert [(each.property, each.at_s) for each in late] == [("completeness", reported_at_s + 1)]


@pytest.mark.parametrize(
    ("run_s", "offset_s", "observers"), [(0.2, 0, [1, 3]), (0.2, 1, [1, 3]), (0.2, -300, []), (5.0, 0, [])]
)
def test_a_member_that_hardly_runs_must_leave_discovery_at_healthy_nodes(
    monkeypatch, run_s, offset_s, observers
):
    pauses = [Pause((2,), 10 + number * (9 + run_s), 9) for number in range(11)]
    clock = WrongClock((2,), 5, offset_s=offset_s)
    plan = Plan(nodes=4, faults=(*pauses, clock, CpuQuota((4,), 10, share=0.5)), tail_s=1)
    assert check_plan(plan) == []
    monkeypatch.setattr(NodeViews, "member", lambda _views, address, _now: MemberView(str(address)))
    assert [(each.property, each.observer, each.at_s) for each in check_plan(plan)] == [
        ("discovery", node, 100) for node in observers
    ]


@pytest.mark.parametrize("change", [FailingCheck((2,), 10), Restart((2,), 10, 0.5, keeps_data=True)])
def test_nodes_must_have_the_current_record_of_a_member(monkeypatch, change):
    cluster = HonestCluster(Plan(nodes=3, faults=(change,)))
    checker = PropertyChecker(cluster)
    checker.run(until_s=9)
    table = cluster.find_running(1).node.table
    old_record = table.record_of(cluster.addresses[2])
    assert check_plan(cluster.plan) == []
    record_of = table.record_of
    monkeypatch.setattr(
        table, "record_of", lambda at: old_record if at == old_record.address else record_of(at)
    )
    assert [(each.property, each.observer, each.subject) for each in checker.run()] == [("agreement", 1, 2)]


@pytest.mark.parametrize(
    ("fault", "is_idle"),
    [(Pause((2,), 10, 4), True), (Restart((2,), 10), True), (Cut((1,), 10, others=(2,)), False)],
)
def test_traffic_must_return_to_the_idle_level_after_the_faults(fault, is_idle):
    plan = Plan(nodes=5, faults=(fault,), tail_s=120)
    assert check_plan(plan) == []
    cluster = HonestCluster(plan)

    def pull():
        sim_node = cluster.find_running(1)
        for peer in (3, 4, 5):
            out = sim_node.node.connect(cluster.addresses[peer], cluster.world.read_clock(sim_node))
            cluster.world.apply_output(sim_node, out)

    for at_s in range(100, 135):
        cluster.world.call_at(at_s, pull)
    reported = [(each.property, each.text.split()[1]) for each in PropertyChecker(cluster).run()]
    assert reported == [("idle cost", "requests"), ("idle cost", "bytes")] * is_idle


@pytest.mark.parametrize(("nodes_per_core", "recovers"), [(25, True), (400, False)])
def test_an_overload_that_outlasts_a_shortage_of_cpu_is_reported(nodes_per_core, recovers):
    shortage = CpuShortage(tuple(range(1, 13)), 20, 20, share=0.3)
    plan = Plan(nodes=12, faults=(shortage,), nodes_per_core=nodes_per_core, tail_s=120)
    reported = " ".join(each.text for each in check_plan(plan) if each.property == "overload")
    assert ("requests fail" not in reported) is recovers
    assert ("does not list" not in reported) is recovers


def test_a_shortage_leaves_the_nodes_little_cpu_until_its_repair():
    shortage = CpuShortage((1, 2, 3), 10, 10, share=0.25)
    world = HonestCluster(Plan(nodes=3, faults=(shortage,), nodes_per_core=25)).world

    def time_work(at_s):
        world.run_until(at_s)
        ended = []
        for address in world.nodes:
            world.cpus.run(address, 0.3, lambda: ended.append(world.now))
        world.run_until(at_s + 5)
        return max(ended) - at_s

    assert time_work(10) == pytest.approx(0.9 / 0.25, rel=0.1)
    assert time_work(21) == pytest.approx(0.9, rel=0.1)


def test_the_nodes_of_a_subnet_share_an_ipv6_prefix_and_form_a_cluster():
    cluster = HonestCluster(Plan(nodes=4, subnets=((1, 2), (3, 4))))
    assert PropertyChecker(cluster).run() == []
    prefixes = [ip_network(f"{each.host}/64", strict=False) for each in cluster.addresses.values()]
    assert prefixes[0] == prefixes[1] != prefixes[2] == prefixes[3]


def test_packet_loss_lasts_from_its_fault_to_the_repair():
    cluster = HonestCluster(Plan(nodes=3, faults=(PacketLoss((2,), 1, 2, share=0.2),)))
    cluster.world.run_until(2)
    assert cluster.world.network.packet_loss == {cluster.addresses[2]: 0.2}
    cluster.world.run_until(3)
    assert cluster.world.network.packet_loss == {}


def test_plans_are_reproducible_and_cover_all_sizes_and_faults():
    plans = [generate_plan(seed) for seed in range(300)]
    assert plans[7] == generate_plan(7)
    assert min(plan.nodes for plan in plans) == 3
    assert sum(plan.nodes > 100 for plan in plans) >= 3
    assert {type(fault) for plan in plans for fault in plan.faults} == {*Fault.__subclasses__()}
    assert {len(plan.subnets) for plan in plans} == {0, 1, 2, 3, 4}
    small = [generate_plan(seed, [4], ["restart"]) for seed in range(300)]  # only these may last for hours
    assert any(3600 < fault.for_s < 10_000 for plan in small for fault in plan.find(Restart, 0, 1000))


def test_every_tenth_plan_stops_a_share_of_the_cluster_gracefully():
    for seed in 3, 13, 23:
        plan = generate_plan(seed, [20])
        stops = [*plan.find(Restart, 0, inf)]
        assert {(each.how, each.for_s) for each in stops} == {("leave", inf)}
        assert 8 <= len({node for each in stops for node in each.nodes}) < 20


def test_a_finding_is_shrunk_and_its_command_replays_it_with_a_trace(monkeypatch, capsys):
    monkeypatch.setattr(Node, "handle_join", lambda *_, found: Output())
    [text] = search.HonestSearch(range(3, 4), ("join",)).search(1)
    command = text.splitlines()[-1].split()
    assert command[-3:] == ["--steps", "0", "--trace"]
    assert search.main(command[command.index("tools.search") + 1 :]) == 1
    assert "35.000  !! node 1 does not list node 2" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--nodes", "2-9"], "3"),
        (["--nodes", "9-4"], "as in 4-9"),
        (["--faults", "fire"], "unknown fault 'fire'; expected some of pause,"),
        (["--trace", "one"], "numbers such as"),
        (["--only", "attacks", "--nodes", "5"], "only to the honest search"),
        (["--nodes", "5", "--trace", "6"], "has 5 nodes"),
    ],
)
def test_bad_options_are_explained(capsys, arguments, message):
    with pytest.raises(SystemExit, match="2"):
        search.main(arguments)
    assert message in capsys.readouterr().err

"""A node that has lost all its peers keeps its last list, in a simulated cluster."""

import pytest

from gossip.common.config.loader import load_settings
from gossip.core.fallback_events import MemberPresumed
from gossip.core.views.models import MemberView
from gossip.core.views.selection import Policy, Query, select
from gossip.core.wire.address import Address
from gossip.lab.sim.network import isolate
from gossip.lab.sim.roster import make_node_address as address_of
from tests.support.core.starts import StartingWorld

WEB = Query((("role", "web"),))
BALANCER = address_of(1)


class Site(StartingWorld):
    """A balancer, which is node 1, and web servers."""

    def __init__(self, servers, seed=1, cluster=""):
        super().__init__(seed)
        self.start(1, "node.data_dir=/var/lib/gossipd", f"node.cluster={cluster}")
        self.servers = {address_of(number) for number in range(2, servers + 2)}
        for number in range(2, servers + 2):
            self.start(number, "tags.role=web", f"node.cluster={cluster}")
        self.run_for(20)

    def listed(self, fail_open="unsure"):
        balancer = self.nodes[BALANCER]
        now = self.read_clock(balancer)
        hosts = [*balancer.node.views.members(now), *balancer.node.views.tombstones(now)]
        return {each.entry.address for each in select(hosts, WEB, Policy(fail_open=fail_open))}

    def watch(self, seconds):
        """Run, and return the different lists that the balancer has meanwhile."""
        lists = set()
        for _ in range(seconds * 10):
            self.run_for(0.1)
            lists.add(frozenset(self.listed()))
        return lists

    def cut_off_balancer(self):
        self.network.filters.append(isolate({BALANCER}))
        self.streams.watch_for_silence()


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(("servers", "cluster"), [(1, ""), (2, "shop"), (7, ""), (7, "shop"), (20, "")])
def test_a_blocked_port_never_shortens_the_list(servers, cluster, seed):
    site = Site(servers, seed, cluster)
    site.cut_off_balancer()
    assert site.watch(40) == {frozenset(site.servers)}
    assert len(site.nodes[BALANCER].node.table) == 0
    assert site.listed(fail_open=False) == set()
    site.network.heal(site.now)
    assert all(site.watch(15))
    assert site.listed(fail_open=False) == site.servers


def test_a_crash_of_all_other_nodes_keeps_the_list():
    site = Site(7)
    for server in site.servers:
        site.kill(server)
    assert site.watch(30) == {frozenset(site.servers)}


def test_the_list_lacks_hosts_that_had_died_left_or_said_no_before():
    site = Site(6)
    dead, left, drained, failing, *healthy = sorted(site.servers)
    site.kill(dead)
    site.stop(left)
    node = site.nodes[drained]
    site.apply_output(node, node.node.drain("", site.read_clock(node)))
    node = site.nodes[failing]
    site.apply_output(node, node.node.set_health_check_result("shop", "refused", site.read_clock(node)))
    site.run_for(12)
    site.cut_off_balancer()
    assert site.watch(30) == {frozenset(healthy)}


def test_a_dead_host_is_not_listed_while_any_peer_remains():
    site = Site(3)
    site.start(9)
    site.run_for(5)
    for server in site.servers:
        site.kill(server)
    site.run_for(10)
    assert site.listed() == set()


def test_the_deaths_count_once_the_node_is_in_touch_again():
    site = Site(2)
    site.start(9)
    site.run_for(5)
    site.cut_off_balancer()
    site.run_for(20)
    for server in site.servers:
        site.kill(server)
    site.network.heal(site.now)
    site.run_for(5)
    assert site.listed() == site.servers
    site.run_for(15)
    assert site.listed() == set()


@pytest.mark.parametrize("cut_off_for_s", [0, 30])
def test_the_list_survives_a_restart_behind_the_firewall(cut_off_for_s):
    site = Site(3)
    site.cut_off_balancer()
    site.run_for(cut_off_for_s)
    site.kill(BALANCER)
    site.await_answer(site.restart(BALANCER, keep_snapshot=True))
    assert site.watch(30) == {frozenset(site.servers)}


def add_program(site, *sets):
    local = Address(BALANCER.host, 6001)
    site.add_node(load_settings(sets=[f"node.listen={local}", f"node.join={BALANCER}", *sets]), local)
    site.run_for(10)
    return local


def test_a_program_on_the_same_host_is_no_sign_of_a_network():
    site = Site(3)
    local = add_program(site)
    site.network.filters.append(isolate({BALANCER, local}))
    site.streams.watch_for_silence()
    assert site.watch(40) == {frozenset(site.servers)}


@pytest.mark.parametrize("command", ["block", "retire"])
def test_clients_hear_when_the_operator_removes_a_presumed_host(command):
    site = Site(1)
    (server,) = site.servers
    site.kill(server)
    site.run_for(10)
    balancer = site.nodes[BALANCER]
    out = getattr(balancer.node, command)(server, site.read_clock(balancer))
    assert MemberPresumed(server, "dead") in out.events
    assert site.listed() == set()


def test_a_crash_of_a_program_on_the_same_host_does_not_end_the_last_list():
    site = Site(3)
    local = add_program(site)
    site.network.filters.append(isolate({BALANCER, local}))
    site.streams.watch_for_silence()
    site.run_for(30)
    site.kill(local)
    site.run_for(8)
    site.restart(local, keep_snapshot=False)
    assert site.watch(20) == {frozenset(site.servers)}


@pytest.mark.parametrize("is_hung_first", [False, True])
def test_a_program_whose_port_this_host_refuses_is_not_presumed(is_hung_first):
    site = Site(0)
    local = add_program(site, "tags.role=web")
    if is_hung_first:
        site.freeze(local, 1000)
        site.run_for(60)
        assert (len(site.nodes[BALANCER].node.table), site.listed()) == (0, {local})
    site.kill(local)
    site.run_for(120 if is_hung_first else 5)
    assert site.listed() == set()


def fail_request(site, server, reason):
    balancer = site.nodes[BALANCER]
    return balancer.node.membership.handle_probe_failure(server, reason, site.read_clock(balancer))


@pytest.mark.parametrize("has_restarted", [False, True])
@pytest.mark.parametrize(
    "reason", ["cluster_mismatch", "address_reused", "tls_other_secret", "tls_required", "tls_plain_peer"]
)
def test_a_node_that_answers_where_none_did_ends_that_presumption_alone(reason, has_restarted):
    site = Site(3)
    site.cut_off_balancer()
    site.run_for(30)
    if has_restarted:
        site.stop(BALANCER)
        site.restart(BALANCER, keep_snapshot=True)
    taken, *others = site.servers
    assert MemberPresumed(taken, "dead") in fail_request(site, taken, reason)
    assert site.watch(5) == {frozenset(others)}
    site.kill(BALANCER)
    site.restart(BALANCER, keep_snapshot=True)
    assert site.listed() == {*others}


@pytest.mark.parametrize("reason", ["refused", "reset", "eperm", "no_own_entry", "tls_no_answer"])
def test_what_a_firewall_or_a_proxy_may_cause_ends_no_presumption(reason):
    site = Site(1)
    site.cut_off_balancer()
    site.run_for(30)
    fail_request(site, *site.servers, reason)
    assert site.listed() == site.servers


def test_a_node_with_a_wrong_secret_keeps_its_list_even_if_its_last_probe_times_out():
    site = Site(1)
    (server,) = site.servers
    site.cut_off_balancer()
    fail_request(site, server, "tls_other_secret")
    site.run_for(30)
    assert len(site.nodes[BALANCER].node.table) == 0
    for reason in ("tls_other_secret", "refused", "tls_other_secret"):  # the server restarts meanwhile
        fail_request(site, server, reason)
    assert site.listed() == site.servers


@pytest.mark.parametrize("condition", [{}, {"unreachable_s": 9.0}, {"flapping_s": 9.0}])
@pytest.mark.parametrize("fail_open", ["unsure", True])
def test_a_presumed_host_never_displaces_a_live_one(condition, fail_open):
    losing = MemberView("10.0.0.2:5001", status="dead", presumed="healthy")
    lost = MemberView("10.0.0.2:5001", status="dead", presumed="unsure")
    live = MemberView("10.0.0.3:5001", usable=not condition, **condition)
    assert select([losing, live], Query(), Policy(fail_open=fail_open)) == [losing, live]
    assert select([lost, live], Query(), Policy(fail_open=fail_open)) == [live]

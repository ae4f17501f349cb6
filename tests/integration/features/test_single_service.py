"""A `single` service: every consumer lists one host or none, and the reports name the hosts that compete."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.features.web.cluster_feed import build_service_rows
from gossip.lab.sim.network import block_between
from gossip.ops.follow.templates import Template
from gossip.server.commands.registry import run_command
from gossip.server.directory import Index
from gossip.server.problems.cluster_state import read_alerting_state
from gossip.server.problems.listing import read_problems
from tests.integration.features.test_fallback_answers import ONE, SHOP, TWO, Site, cut_off
from tests.integration.features.test_selection import CONDITIONS
from tests.integration.features.test_services import (
    ask_dns,
    ask_everyone,
    make_site,
    open_library,
    read_sd,
    read_servers,
    read_srv,
)
from tests.integration.server.test_directory import OWN, act, make_settings
from tests.support.rows import decode_view

SINGLE = "services.shop.single=true"
POLICIES = [{}, {"fail_open": True}, {"fail_open": False}, {"keep_ill": True}]


def list_hosts(site):
    """Return the last digits of the listed IPs, on which all consumers must agree."""
    found = ask_everyone(site)
    found["library"] = sorted(each.address for each in open_library(site).instances("shop"))
    assert found == dict.fromkeys(found, found["dns"])
    return "".join(sorted({address.partition(":")[0][-1] for address in found["dns"]}))


@pytest.mark.parametrize("health", POLICIES)
@pytest.mark.parametrize(
    ("hosts", "wanted"),
    [
        ([""], "1"),  # at two ports
        (["", ""], ""),
        (["", "flapping"], ""),
        (["shop", "cache"], ""),  # each at another port
        (["host", ""], "2"),
        (["drained", ""], "2"),
        (["starting-host", ""], "2"),
        (["left", ""], "2"),
        (["left", "left"], ""),
        (["host", "host"], ""),
        (["", "", "left"], ""),
    ],
)
def test_one_host_or_none_whatever_the_policy(hosts, wanted, health):
    assert list_hosts(make_site(*hosts, sets=[SINGLE], **health)) == wanted


@pytest.mark.parametrize(
    ("hosts", "health", "wanted"),
    [
        (["left", "host"], {"keep_ill": True}, "1"),
        (["left", "flapping"], {}, "2"),
        (["host"], {}, ""),
        (["host", "drained"], {"fail_open": True}, "1"),
        (["host", "drained"], {"keep_ill": True}, ""),
    ],
)
def test_the_policy_still_decides_about_a_host_without_a_rival(hosts, health, wanted):
    assert list_hosts(make_site(*hosts, sets=[SINGLE], **health)) == wanted


@given(
    hosts=st.lists(st.sets(st.sampled_from(CONDITIONS), max_size=2).map(sorted).map(" ".join), max_size=3),
    health=st.sampled_from(POLICIES),
)
def test_no_consumer_ever_lists_two_hosts(hosts, health):
    assert len(list_hosts(make_site(*hosts, sets=[SINGLE], **health))) <= 1


@pytest.mark.parametrize(("hosts", "count"), [(["", "drained"], 1), (["", ""], 0)])
def test_a_service_without_a_port(hosts, count):
    site = make_site(*hosts, sets=[SINGLE, "services.shop.port_tag=[]"])
    assert sum(map(len, ask_dns(site, "shop.service", "A").answer)) == count


def test_a_further_filter_does_not_hide_a_rival(tmp_path):
    site = make_site("", "no-redis", sets=[SINGLE])
    view = decode_view(site.view)
    assert read_srv(site, "_redis._tcp.shop.service") == []
    assert read_servers(Template("nginx", {}, "shop").render(view, ["redis=6379"], "")) == []
    for filters in ("tagged('redis') | service('shop')", "service('shop') | at_port('redis')"):
        (tmp_path / "own.j2").write_text(f"{{{{ members | {filters} | length }}}}")
        assert Template(str(tmp_path / "own.j2"), {}).render(view, [], "") == "0"


def test_monitoring_keeps_both_hosts():
    site = make_site("no-redis", "no-redis", sets=[SINGLE])
    both = ["10.1.0.1:80", "10.1.0.2:80"]
    assert read_sd(site, "service=shop") == both
    targets = json.loads(Template("prometheus", {}, "shop").render(decode_view(site.view), [], ""))
    assert [each["targets"][0] for each in targets] == both


def test_the_reports_name_the_hosts_that_compete():
    site = Site(SINGLE)
    assert site.show() == [
        "shop (role=web at port http): one and two compete, so discovery returns nothing",
        "one 10.1.0.1:80 left out contested: competes with two",
        "two 10.1.0.2:80 left out contested: competes with one",
    ]
    (problem,) = read_problems(site)
    assert (problem.kind, problem.subject) == ("service_unhealthy", "shop")
    assert "one and two compete" in problem.message
    _, row = build_service_rows(read_alerting_state(site, 0.0))
    assert (row.report.rivals, row.report.healthy) == (("one", "two"), 0)


def test_two_failing_hosts_are_not_said_to_compete():
    site = make_site("host", "host", sets=[SINGLE], fail_open=True)
    assert run_command(site, "services shop").lines[0].endswith("healthy, so discovery returns nothing")


def test_a_running_node_outranks_a_fallback_check_but_two_lost_nodes_compete():
    site = Site(SINGLE)
    site.world.kill(ONE)
    assert site.watch(25) == ["", "2"]
    assert site.show()[:2] == [
        "shop (role=web at port http): 1 of 2 healthy",
        "one 10.1.0.1:80 left out dead: outranked by two",
    ]
    site.world.kill(TWO)
    assert site.watch(25) == ["2", ""]
    act(site.world, OWN, "retire", TWO)
    assert site.watch(1) == ["1"]


def test_the_remedy_allows_for_a_misspelt_port_tag():
    (problem,) = read_problems(Site("services.shop.port_tag=htpp"))
    assert "lack the port tag htpp" in problem.message
    assert problem.remedy.endswith("misspelt in port_tag")


def test_an_unreachable_host_competes():
    site = Site(SINGLE)
    site.world.network.filters.append(block_between({OWN}, {ONE}))
    assert site.watch(25) == [""]
    assert "one 10.1.0.1:80 left out unreachable: competes with two" in site.show()


@pytest.mark.parametrize(("is_drained", "wanted"), [(True, "1"), (False, "")])
def test_a_node_without_peers_presumes_one_host_but_not_two(is_drained, wanted):
    site = Site(SINGLE)
    site.results.services = []
    act(site.world, TWO, "drain", "" if is_drained else None)
    site.watch(2)
    cut_off(site)
    site.watch(25)
    assert [view.status for view in site.blacklist()] == ["dead", "dead"]
    assert site.read_listed() == wanted


def test_a_rival_and_a_reload_wake_the_watchers_and_end_the_kept_answers():
    site = Site()
    steps = [
        (OWN, "apply_settings", make_settings(OWN, SHOP, SINGLE), ""),
        (TWO, "drain", "", "1"),
        (TWO, "drain", None, ""),
        (OWN, "apply_settings", make_settings(OWN, SHOP), "12"),
    ]
    assert site.read_listed() == "12"
    for host, method, argument, wanted in steps:
        flag = site.directory.watch((Index.SERVICE, "shop"))
        act(site.world, host, method, argument)
        assert site.watch(2)[-1] == wanted and flag.is_set()

"""What every consumer lists while a simulated cluster fails, given the results of fallback checks."""

import json
import re

import dns.rcode
import msgspec
import pytest

from gossip.common.control.members import members_from_view
from gossip.core.states import Evidence
from gossip.core.views.selection import DEPARTED_S
from gossip.core.wire.address import Address
from gossip.features.web.cluster_feed import build_service_rows
from gossip.lab.sim.network import block_between, isolate
from gossip.ops.deploy.roll_plan import find_blocker, read_members
from gossip.ops.follow.templates import Template
from gossip.server.commands.registry import run_command
from gossip.server.problems.cluster_state import read_alerting_state
from gossip.server.problems.listing import list_drain_warnings, read_problems
from tests.integration.features.test_services import (
    ask_everyone,
    ask_sd,
    open_library,
    read_sd,
    read_servers,
    read_srv,
)
from tests.integration.server.test_directory import OWN, Outputs, act, make_settings
from tests.support.doc_samples import prometheus_samples
from tests.support.rows import decode_view
from tools.scripted_world import ScriptedWorld

ONE, TWO = Address("10.1.0.1", 5001), Address("10.1.0.2", 5001)
SHOP = "services.shop={tags={role='web'}, port_tag='http', fallback_check='tcp://{address}'}"
CACHE_CHECK = "checks.cache={run='exec:true', affects=['redis']}"
STEP_S = 0.5


class Site(Outputs):
    """Two web hosts and their observer. Every fallback check passes, unless its address is `broken`."""

    def __init__(self, *sets):
        self.world = ScriptedWorld(1)
        self.world.add_node(make_settings(OWN, SHOP, "services.other.port_tag=http", *sets), OWN)
        self.broken = set()
        self.observe()
        self.add(ONE, "one")
        self.add(TWO, "two")
        self.world.run_until(40)

    def observe(self):
        super().__init__(self.world, follow=True)
        self.results = self.world.nodes[OWN].node.views.fallback
        self.results.services = [self.status().policy.find_service("shop")]
        self.results.declared = {"shop": "tcp://{address}"}

    def add(self, address, name, role="web"):
        sets = [f"node.name={name}", f"tags.role={role}", "tags.http=80", "tags.redis=6379", CACHE_CHECK]
        self.world.add_node(make_settings(address, *sets), address)

    @property
    def view(self):
        rows = [*self.members(), *(view for view in self.blacklist() if not view.displaced)]
        return {"address": str(OWN), "rows": json.loads(msgspec.json.encode(rows))}

    def run_checks(self):
        for host in self.world.nodes:
            targets = self.results.list_targets(host)
            passing = {each for each in targets if str(each.address) not in self.broken}
            self.results.store(host, passing if targets else None)

    def read_listed(self):
        """Return the last digits of the listed IPs, on which all consumers must agree."""
        found = ask_everyone(self)
        if not any(view.status == "left" and view.tombstone_age_s < DEPARTED_S for view in self.blacklist()):
            found["library"] = sorted(each.address for each in open_library(self).instances("shop"))
        assert found == dict.fromkeys(found, found["dns"])
        return "".join(address.partition(":")[0][-1] for address in found["dns"])

    def watch(self, for_s):
        """Return the sequence of different answers. Each is read before the checks can react to a change."""
        seen = []
        for _ in range(round(for_s / STEP_S)):
            self.run_checks()
            self.world.run_until(self.world.now + STEP_S)
            if seen[-1:] != [listed := self.read_listed()]:
                seen.append(listed)
        return seen

    def show(self):
        return [" ".join(line.split()) for line in run_command(self, "services shop").lines]


@pytest.mark.parametrize(
    ("fault", "condition"),
    [
        (lambda world: world.kill(ONE), "dead"),
        (lambda world: world.network.filters.append(isolate({OWN})), "dead"),
        (lambda world: world.network.filters.append(block_between({OWN}, {ONE})), "unreachable"),
    ],
)
def test_a_working_instance_has_no_gap_and_goes_when_it_fails(fault, condition):
    site = Site()
    assert site.results.list_targets(ONE) == []
    fault(site.world)
    assert site.watch(25) == ["12"]
    reason = {
        "dead": "only its fallback check keeps it in service",
        "unreachable": "its node cannot be reached from here, but the instance can",
    }
    assert f"one 10.1.0.1:80 listed {condition}: {reason[condition]}" in site.show()
    assert "10.1.0.1:80" in read_sd(site, "service=shop&keep_ill=true")
    site.broken.add("10.1.0.1:80")
    assert site.watch(1) == ["2"]


def cut_off(site):
    site.world.network.filters.append(isolate({OWN}))
    site.world.streams.watch_for_silence()


def test_a_node_that_has_lost_all_its_peers_keeps_every_list_without_a_check():
    def read_lists():
        names = [site.ask_dns(name) for name in ("web.role", "_http._tcp.web.role", "one.node")]
        return names, [
            Template(name, {}).render(decode_view(site.view), [], "") for name in ("nginx", "hosts")
        ]

    site = Site()
    site.results.services = []
    before = read_lists()
    cut_off(site)
    assert site.watch(25) == ["12"]
    assert [view.status for view in site.blacklist()] == ["dead", "dead"]
    assert read_lists() == before
    assert site.show()[0].endswith("0 of 2 healthy, but discovery returns 2")
    assert "fallback_check" not in site.show()[-1]
    instances = json.loads(site.ask_catalog("health/service/shop").replace(b",,", b",").replace(b",}", b"}"))
    assert {check["Status"] for each in instances for check in each["Checks"]} == {"warning"}
    (job,) = prometheus_samples("Scraping a service through the catalog")
    (kept,) = re.findall(r"regex: (.*)", job)
    assert [*filter(re.compile(kept).fullmatch, ["passing", "warning", "critical"])] == ["passing", "warning"]


def test_a_failing_check_overrules_the_last_list():
    site = Site()
    cut_off(site)
    site.watch(15)
    site.broken = {"10.1.0.1:80", "10.1.0.2:80"}
    for host in (ONE, TWO):
        site.results.store_failed(host, {"shop": "failing"})
    assert site.watch(1) == [""]
    assert len(site.ask_dns("_redis._tcp.web.role")[1]) == 4, "an SRV and an A record for each host"


@pytest.mark.parametrize("end", [ScriptedWorld.kill, ScriptedWorld.stop])
def test_monitoring_keeps_a_lost_host_until_it_is_retired(end):
    def read_targets():
        rendered = Template("prometheus", {"port_tag": "http"}).render(
            decode_view(site.view), ["role=web"], ""
        )
        assert json.loads(rendered) == json.loads(ask_sd(site, "role=web&port_tag=http").body)
        return [each["labels"]["__meta_gossipd_health"] for each in json.loads(rendered)]

    site = Site()
    end(site.world, TWO)
    site.world.run_until(60)
    assert read_targets() == ["healthy", "unknown"]
    act(site.world, OWN, "retire", TWO)
    assert read_targets() == ["healthy"]


@pytest.mark.parametrize(
    "query", ["port_tag=http", "role=web&port_tag=http", "service=shop", "service=other"]
)
def test_monitoring_keeps_a_host_that_is_expected_back(query):
    def read_targets():
        return read_servers(" ".join(each["targets"][0] for each in ask(query)))

    def ask(query):
        return json.loads(site.pages.respond("GET", "/sd", query, "").body)

    site = Site()
    site.world.stop(ONE)
    site.world.run_until(60)
    assert read_targets() == ["10.1.0.1:80", "10.1.0.2:80"]
    assert ask("role=db") == []
    assert b"10.1.0.1" not in site.ask_catalog("health/state/any")
    site.world.stop(OWN)
    site.world.restart(OWN, keep_snapshot=True)
    site.observe()
    site.world.run_until(80)
    assert read_targets() == ["10.1.0.1:80", "10.1.0.2:80"]
    act(site.world, OWN, "retire", ONE)
    assert read_targets() == ["10.1.0.2:80"]


def test_monitoring_drops_a_host_that_left_once_another_has_its_address():
    site = Site()
    site.world.stop(ONE)
    site.world.run_until(60)
    site.add(ONE, "new", "db")
    site.world.run_until(80)
    assert read_sd(site, "role=web&port_tag=http") == ["10.1.0.2:80"]


def blacklist(world, address):
    actor = world.nodes[OWN]
    actor.node.membership.change_state(address, Evidence.STRIKES, world.read_clock(actor))


@pytest.mark.parametrize(
    ("ban", "why"),
    [
        (blacklist, "blacklisted: misbehaving (sent false information)"),
        (lambda world, address: act(world, OWN, "block", address), "blocked: by an operator"),
    ],
)
def test_a_banned_instance_is_counted_and_explained_but_given_to_no_client(ban, why):
    site = Site("health.fail_open=true", "health.keep_ill=true")
    ban(site.world, ONE)
    assert site.show()[:2] == [
        "shop (role=web at port http): 1 of 2 healthy",
        f"one 10.1.0.1:80 left out {why}",
    ]
    shown = build_service_rows(read_alerting_state(site, 0.0))[1].report.instances[0]
    assert (shown.name, shown.is_listed, f"{shown.health}: {shown.reason}") == ("one", False, why)
    assert site.read_listed() == "2"
    assert read_sd(site, "service=shop") == ["10.1.0.2:80"]
    for path in ("catalog/service/shop", "health/service/shop", "health/state/any", "catalog/nodes"):
        assert b"10.1.0.1" not in site.ask_catalog(path)


def test_a_node_in_a_crash_loop_stays_listed():
    site = Site()
    for _ in range(3):
        site.world.kill(ONE)
        assert site.watch(5) == ["12"]
        site.world.restart(ONE, keep_snapshot=True)
        assert site.watch(4) == ["12"]
    assert "listed flapping" in site.show()[1]


@pytest.mark.parametrize("starting", [{}, {"cache": ""}])
def test_a_leave_takes_a_host_out_for_ten_seconds(starting):
    site = Site()
    act(site.world, ONE, "set_starting_checks", starting)
    site.world.stop(ONE)
    assert site.watch(9.5) == ["2"]
    assert site.watch(2) == ["2", "12"]


@pytest.mark.parametrize("end", [ScriptedWorld.kill, ScriptedWorld.stop])
def test_only_the_answers_of_the_service_change(end):
    def read_others():
        return (
            [site.ask_dns(name) for name in ("web.role", "_http._tcp.web.role", "one.node", "other.service")],
            [read_sd(site, query) for query in ("", "role=web", "keep_ill=true", "service=other")],
            [site.ask_catalog(path) for path in ("catalog/nodes", "health/service/other")],
            [Template(name, {}).render(decode_view(site.view), [], "") for name in ("nginx", "hosts")],
            (open_library(site).members(), open_library(site).discover("http")),
        )

    site = Site()
    end(site.world, ONE)
    site.world.run_until(60)
    without_check = read_others()
    assert site.ask_dns("10-1-0-1-5001.addr")[0] == dns.rcode.NXDOMAIN
    assert site.watch(1) == ["12"]
    assert read_others() == without_check
    assert site.ask_dns("10-1-0-1-5001.addr")[1][0].endswith("A 10.1.0.1")
    checks = json.loads(site.ask_catalog("health/state/any").replace(b",,", b","))
    passing = {each["CheckID"] for each in checks if (each["Node"], each["Status"]) == ("one", "passing")}
    assert passing == {"serfHealth", "service:shop:http"}
    hosts = read_members(decode_view(site.view))
    assert find_blocker([hosts[str(ONE)], hosts[str(TWO)]], [hosts[str(TWO)]]).startswith("one is ")


@pytest.mark.parametrize("end", [ScriptedWorld.kill, ScriptedWorld.stop])
@pytest.mark.parametrize(
    "report",
    [("drain", ""), ("set_health_check_result", "app", "down"), ("set_starting_checks", {"app": ""})],
)
def test_the_check_never_overrides_the_last_report(report, end):
    site = Site()
    act(site.world, ONE, *report)
    site.watch(1)
    end(site.world, ONE)
    assert site.watch(12) == ["2"]
    assert site.results.list_targets(ONE) == []


def test_each_instance_of_a_host_is_judged_on_its_own():
    site = Site("services.shop.port_tag=http,redis")
    act(site.world, ONE, "set_health_check_result", "cache", "down")
    site.broken.add("10.1.0.2:80")
    site.watch(1)
    site.world.kill(ONE)
    site.world.stop(TWO)
    site.watch(12)
    assert read_srv(site, "shop.service") == ["10.1.0.1:80", "10.1.0.2:6379"]
    assert read_srv(site, "_redis._tcp.shop.service") == ["10.1.0.2:6379"]
    assert "two 10.1.0.2:80 left out left" in site.show()


@pytest.mark.parametrize(
    "remove",
    [
        pytest.param(lambda site: act(site.world, OWN, "retire", ONE), id="retired"),
        pytest.param(lambda site: act(site.world, OWN, "block", ONE), id="blocked"),
        pytest.param(lambda site: site.add(Address("10.1.0.3", 5001), "one", "db"), id="replaced"),
        pytest.param(lambda site: site.add(ONE, "new", "db"), id="displaced"),
    ],
)
def test_a_removed_host_does_not_come_back(remove):
    site = Site()
    site.world.kill(ONE)
    assert site.watch(5) == ["12"]
    remove(site)
    site.world.run_until(60)
    assert site.watch(2) == ["2"]


def test_a_final_leave_is_final():
    site = Site()
    actor = site.world.nodes[ONE]
    site.world.apply_output(actor, actor.node.handle_stop(site.world.read_clock(actor), is_final=True))
    site.world.kill(ONE)
    assert site.watch(12) == ["2"]


def test_a_host_without_the_required_certificate_is_not_contacted():
    site = Site("services.shop.certified=true")
    site.world.kill(ONE)
    assert site.watch(5) == [""]
    assert site.results.list_targets(ONE) == []
    assert site.show()[0].endswith("one has died")


def test_a_host_that_was_retired_while_the_node_was_off_goes():
    site = Site()
    site.world.stop(OWN)
    site.world.kill(ONE)
    site.world.run_until(60)
    act(site.world, TWO, "retire", ONE)
    site.world.restart(OWN, keep_snapshot=True)
    site.observe()
    assert site.watch(15)[-2:] == ["12", "2"]


def test_saved_hosts_stay_listed_while_they_are_unconfirmed_and_missing():
    site = Site()
    site.world.stop(OWN)
    site.world.network.filters.append(isolate({OWN}))
    site.world.restart(OWN, keep_snapshot=True)
    site.observe()
    assert site.watch(1) == ["12"]
    assert "listed unconfirmed" in site.show()[1]
    assert site.watch(30) == ["12"]
    assert "listed dead" in site.show()[1]


def test_a_tombstone_does_not_expire_while_it_is_checked():
    site = Site("blacklist.forget_after_s=5")
    site.world.kill(ONE)
    assert site.watch(15) == ["12"]
    site.results.services = []
    assert site.watch(4) == ["2"]
    assert site.blacklist() == []


def test_a_generated_file_keeps_its_order_and_unique_names():
    site = Site()
    site.add(Address("10.1.0.3", 5001), "one")
    site.world.run_until(80)
    site.world.kill(ONE)
    assert site.watch(5) == ["123"]
    view = decode_view(site.view)
    text = Template("haproxy", {}, "shop").render(view, [], "")
    _, names, addresses, _ = zip(
        *(line.split() for line in text.splitlines() if "server" in line), strict=True
    )
    assert ([*addresses], len({*names})) == (read_servers(text), 3)
    assert [member.id for member in members_from_view(view)[1]] == [str(ONE)]


def test_a_drain_does_not_claim_that_the_host_keeps_the_traffic():
    site = Site("tags.role=web", "tags.http=80")
    site.world.network.filters.append(isolate({OWN}))
    act(site.world, OWN, "drain", "")
    assert site.watch(15) == ["12"]
    assert "service shop" not in str(list_drain_warnings(site.members(), site.blacklist()))


def test_the_hosts_of_a_service_without_instances_are_named():
    def read_problem():
        return next(each for each in read_problems(site) if each.subject == "shop")

    site = Site()
    site.world.stop(ONE)
    site.world.stop(TWO)
    site.world.run_until(60)
    heading, advice = site.show()
    assert heading == "shop (role=web at port http): one and two have left"
    assert "services.shop.fallback_check" in advice
    assert (read_problem().detail, read_problem().remedy) == ("one and two have left", advice)
    act(site.world, OWN, "block", TWO)
    assert site.show()[1] == "two 10.1.0.2:80 left out blocked: by an operator"
    for host in (ONE, TWO):
        act(site.world, OWN, "retire", host)
    assert read_problem().detail == "no member matches role=web at port http"


def test_a_lost_role_is_not_blamed_on_the_settings():
    site = Site("services.db={tags={role='web'}, port_tag='writes'}")
    (problem,) = read_problems(site)
    assert "one and two lack the port tag writes" in problem.message
    assert "role check" in problem.remedy and "services.db" not in problem.remedy
    act(site.world, ONE, "set_tags", {"writes": "6379"})
    site.watch(2)
    assert not read_problems(site)

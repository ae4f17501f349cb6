"""Named services: every consumer returns the same instances, and explains the others."""

import json
from types import SimpleNamespace

import dns.message
import dns.rcode
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossip import NoService
from gossip.client.cluster import Members
from gossip.client.replica import Replica
from gossip.common.config.loader import load_settings
from gossip.core.views.models import MemberView
from gossip.core.views.selection import Policy, Query, Service, select
from gossip.core.views.services import list_instances, select_instances
from gossip.core.wire.health_tags import FailingCheck
from gossip.features.consul.catalog import Catalog
from gossip.features.dns import DnsZone
from gossip.features.http.pages import HttpEndpoints
from gossip.ops.deploy.roll_plan import find_exposure, read_members
from gossip.ops.follow.templates import Template, TemplateError
from gossip.server.commands.registry import run_command
from gossip.server.directory import Index
from gossip.server.problems.listing import list_drain_warnings
from tests.integration.features.test_selection import CONDITIONS, Site
from tests.support.core.harness import OWN
from tests.support.rows import decode_view

NGINX = Template("nginx", {}, "shop")


def make_site(*hosts, sets=(), **health):
    """Return a `Site` whose observer defines `shop`, with an instance at port 80 and one at 6379."""
    site = Site(*hosts, **health)
    loaded = load_settings(sets=["services.shop={tags={role='web'}, port_tag=['http', 'redis']}", *sets])
    site.world.settings = settings = replace(site.world.settings, services=loaded.services, tags=loaded.tags)
    site.world.node.apply_settings(settings, site.world.now)
    return site


def ask_dns(site, name, kind="SRV"):
    zone = DnsZone("consul", site, lambda: None)
    return dns.message.from_wire(zone.answer(dns.message.make_query(f"{name}.consul", kind).to_wire()))


def read_srv(site, name):
    records = (each for found in ask_dns(site, name).answer for each in found)
    return sorted(f"10.1.0.{str(each.target).split('-')[3]}:{each.port}" for each in records)


def ask_sd(site, query):
    ready = SimpleNamespace(why_not_discoverable=lambda: None)
    return HttpEndpoints(site, ready, None).respond("GET", "/sd", query, "")


def read_sd(site, query):
    return sorted(group["targets"][0] for group in json.loads(ask_sd(site, query).body))


def read_servers(text):
    return sorted(word.rstrip(";") for word in text.split() if word.startswith("10."))


def open_library(site):
    cluster = Members()
    cluster.session = Replica(str(OWN))
    cluster.session.apply_full_sync(site.view["rows"])
    return cluster


def ask_everyone(site):
    catalog = Catalog(site.directory, (Index.SERVICE, "shop"))
    passing = catalog.list_health("shop", (), 1, only_passing=True)
    everything = catalog.list_health("shop", (), 1, only_passing=False)
    assert passing == [each for each in everything if "critical" not in {c["Status"] for c in each["Checks"]}]
    (report,) = json.loads(run_command(site, "services shop --json").lines[0])
    passes = sorted("{Address}:{Port}".format(**each["Service"]) for each in passing)
    listed = [each for each in report["instances"] if each["is_listed"]]
    said_no = ("unhealthy", "starting", "drained")
    assert not {*passes} & {each["address"] for each in listed if each["health"] in said_no}
    assert passes == sorted(each["address"] for each in listed if not each.get("is_impaired"))
    return {
        "dns": read_srv(site, "shop.service"),
        "rfc2782": read_srv(site, "_shop._tcp.service"),
        "template": read_servers(NGINX.render(decode_view(site.view), [], "")),
        "command": sorted(each["address"] for each in report["instances"] if each["is_listed"]),
    }


@pytest.mark.parametrize(
    ("hosts", "sets", "wanted"),
    [
        (["", "no-redis"], [], "1:6379 1:80 2:80"),
        (["shop", "cache"], [], "1:6379 2:80"),
        (["site", "no-redis disk"], [], "2:80"),
        (["host", "drained"], [], ""),
        (["host", "drained"], ["services.shop.fail_open=true"], "1:6379 1:80"),
        (["host", "drained"], ["services.shop.fail_open=false"], ""),
        (["starting-cache", "left"], [], "1:80"),
        (["starting-host", "left no-redis"], [], "2:80"),
        (["", "no-redis"], ["services.shop.tags=role=web,redis="], "2:80"),
    ],
)
def test_the_rule_applies_instance_by_instance(hosts, sets, wanted):
    found = ask_everyone(make_site(*hosts, sets=sets))
    for consumer, addresses in found.items():
        assert addresses == [f"10.1.0.{each}" for each in wanted.split()], consumer


@given(
    hosts=st.lists(st.sets(st.sampled_from(CONDITIONS), max_size=2).map(sorted).map(" ".join), max_size=2),
    keep_ill=st.booleans(),
    fail_open=st.sampled_from([True, False, "unsure"]),
)
def test_all_consumers_agree(hosts, keep_ill, fail_open):
    sets = [f"services.shop.fail_open={fail_open}"]
    site = make_site(*hosts, sets=sets, keep_ill=keep_ill, fail_open=not fail_open)
    found = ask_everyone(site)
    found["library"] = sorted(each.address for each in open_library(site).instances("shop"))
    assert found == dict.fromkeys(found, found["dns"])


@pytest.mark.parametrize("health", [{}, {"fail_open": True}, {"keep_ill": True}])
@pytest.mark.parametrize("condition", ["host", "drained", "starting-host", "left host"])
def test_the_catalog_never_calls_a_host_passing_that_has_said_no(condition, health):
    catalog = Catalog(make_site(condition, **health).directory, (Index.SERVICE, "shop"))
    assert catalog.list_health("shop", (), 1, only_passing=True) == []
    instances = catalog.list_health("shop", (), 1, only_passing=False)
    assert [each["Checks"][1]["Status"] for each in instances] == ["critical", "critical"]


def test_a_host_without_a_working_service_keeps_its_metrics_port():
    failing = (FailingCheck("shop", 1, "broken", ("http",)),)
    tags = {"role": "web", "http": "80", "metrics": "9100"}
    host = MemberView("10.1.0.1:5001", tags=tags, failing=failing, unhealthy_reason="shop")
    assert select([host], Query((("role", "web"),), ("metrics",)), Policy()) == [host]
    for port_tags, count in ((("metrics",), 1), ((), 0)):
        service = Service("any", (("role", "web"),), port_tags)
        assert len(select_instances(service, list_instances(service, [host]), Policy())) == count


def test_roll_keeps_the_last_host_of_a_named_service():
    site = make_site("no-redis", "", sets=["services.shop.tags=role=web,redis="])
    view = decode_view(site.view)
    hosts = read_members(view)
    refusal = find_exposure(hosts.values(), [hosts["10.1.0.1:5001"]], view.policy)
    assert refusal == "no other host can take over service shop from 10.1.0.1:5001"


def test_further_filters_narrow_a_service(tmp_path):
    site = make_site("shop", "", "no-redis")
    wanted = ["10.1.0.2:80", "10.1.0.3:80"]
    assert read_srv(site, "_http._tcp.shop.service") == wanted
    assert read_sd(site, "service=shop&port_tag=http") == ["10.1.0.1:80", *wanted]
    assert read_sd(site, "service=shop&redis=") == ["10.1.0.3:80"]
    assert len(read_sd(site, "service=shop&keep_ill=true")) == 5
    path = tmp_path / "own.j2"
    path.write_text("{% for m in members | service('shop') | at_port('http') %}{{ m.address }} {% endfor %}")
    assert read_servers(Template(str(path), {}).render(decode_view(site.view), [], "")) == wanted
    backend = Template("haproxy", {}, "shop").render(decode_view(site.view), [], "")
    assert len({line.split()[1] for line in backend.splitlines() if "server" in line}) == 4


def test_a_tag_called_service_keeps_its_answers():
    site = make_site("", sets=["tags.service=legacy", "tags.http=1"])
    assert [each.address for each in ask_dns(site, "legacy.service", "A").answer[0]] == [OWN.host]
    assert [each.port for each in ask_dns(site, "_http._tcp.legacy.service").answer[0]] == [1]
    assert read_sd(site, "service=legacy") == [str(OWN)]


def test_a_service_has_its_dns_names_while_it_has_no_instance():
    site = make_site()
    for name in ("shop.service", "_shop._tcp.service", "_tcp.service", "_tcp.shop.service", "service"):
        reply = ask_dns(site, name)
        assert (reply.rcode(), reply.answer) == (dns.rcode.NOERROR, []), name
    for name in ("other.service", "_other._tcp.service", "x.shop.service"):
        assert ask_dns(site, name).rcode() == dns.rcode.NXDOMAIN, name


@pytest.mark.parametrize("protocol", ["_tcp", "_udp"])
def test_an_rfc_2782_name_may_omit_the_label_service(protocol):
    site = make_site("", sets=[f"tags.{protocol}=shop"])
    assert read_srv(site, f"_Shop.{protocol}") == read_srv(site, "shop.service") != []
    assert ask_dns(site, f"_other.{protocol}").rcode() == dns.rcode.NXDOMAIN
    assert ask_dns(site, protocol).rcode() == dns.rcode.NOERROR  # resolvers may ask label by label
    assert [each.address for each in ask_dns(site, f"shop.{protocol}", "A").answer[0]] == [OWN.host]


def test_a_service_without_a_port_has_addresses_only():
    site = make_site("", sets=["services.shop.port_tag=[]"])
    assert [each.address for each in ask_dns(site, "shop.service", "A").answer[0]] == ["10.1.0.1"]
    assert read_srv(site, "shop.service") == []
    assert read_sd(site, "service=shop") == ["10.1.0.1:5001"]


def test_an_unknown_service_is_an_error_everywhere():
    site = make_site("")
    problem = "no such service: shpo; the node defines shop"
    assert ask_sd(site, "service=shpo")[:2] == ("400 Bad Request", f"{problem}\n".encode())
    assert run_command(site, "services shpo").lines == (problem,)
    with pytest.raises(TemplateError, match=problem):
        Template("nginx", {}, "shpo").render(decode_view(site.view), [], "")
    with pytest.raises(NoService, match=problem):
        open_library(site).instances("shpo")
    with pytest.raises(NoService, match=r"under \[services\]"):
        open_library(Site("")).instances("shop")


def test_the_command_says_why_an_instance_is_left_out():
    site = make_site("shop", "drained no-redis", "starting-host no-redis")
    assert [" ".join(line.split()) for line in run_command(site, "services").lines] == [
        "shop (role=web at port http or redis): 1 of 4 healthy",
        "10.1.0.1:5001 10.1.0.1:80 left out unhealthy: shop fails: broken",
        "10.1.0.1:5001 10.1.0.1:6379 listed healthy",
        "10.1.0.2:5001 10.1.0.2:80 left out drained",
        "10.1.0.3:5001 10.1.0.3:80 left out starting: waiting for host",
    ]


@pytest.mark.parametrize(
    ("other", "fail_open", "effect"),
    [
        ("", True, None),
        ("starting-host", True, "discovery returns no host"),
        ("host", True, "only unhealthy hosts get its traffic"),
        ("host", "unsure", "discovery returns no host"),
        ("host", False, "discovery returns no host"),
    ],
)
def test_a_drain_warns_about_the_last_healthy_instance(other, fail_open, effect):
    site = make_site(other, sets=["tags.role=web", "tags.http=80", f"services.shop.fail_open={fail_open}"])
    site.world.node.drain("", site.world.now)
    wanted = [f"service shop has no other healthy instance, so {effect}"] if effect else []
    assert [each for each in list_drain_warnings(site.members()) if "shop" in each] == wanted


@pytest.mark.parametrize(
    ("tags", "why"),
    [
        ("role=Web http=80", "role=Web differs in case"),
        ("role=web http=80x", "http=80x is not a port"),
        ("role=db http=80x", None),
        ("role=web http=80", None),
        ("role=Web", None),
    ],
)
def test_services_names_a_host_that_is_omitted_only_for_case_or_port(tags, why):
    site = make_site("", sets=[f"tags.{each}" for each in tags.split()])
    omitted = [line for line in run_command(site, "services").lines if "omitted" in line]
    assert omitted == ([f"  {OWN} is omitted: {why}"] if why else [])


@pytest.mark.parametrize(
    ("hosts", "service", "summary"),
    [
        (["no-redis"], "tags={role='web'}", "10.1.0.1:5001 lacks the port tag redis"),
        (["no-redis"] * 2, "tags={role='web'}", "10.1.0.1:5001 and 10.1.0.2:5001 lack the port tag redis"),
        (["no-redis left"], "tags={role='web'}", "no member matches"),
        (["no-redis"], "tags={role='db'}", "no member matches"),
        (["no-redis"], "tags={role='web'}, certified=true", "no member matches"),
        (["no-redis"], "tags={}", "no member matches"),  # every member would be named
    ],
)
def test_a_service_without_instances_names_the_members_that_lack_only_its_port(hosts, service, summary):
    site = make_site(*hosts, sets=[f"services.db={{{service}, port_tag='redis'}}"])
    assert run_command(site, "services db").lines[0].endswith(f": {summary}")

"""The monitoring endpoints, and their responses to invalid requests."""

import json
import re

import msgspec
import pytest
from msgspec.structs import replace
from prometheus_client.openmetrics.parser import text_string_to_metric_families

from gossip.common.control.members import members_from_view
from gossip.core.dissemination.completeness import Awaited
from gossip.core.settings import LiveSettings
from gossip.core.views.models import MemberView
from gossip.core.wire.health_tags import FailingCheck
from gossip.features.http.metrics import EventMetrics, build_registry
from gossip.features.http.pages import HttpEndpoints, HttpResponse
from gossip.ops.follow.templates import labels
from gossip.server.commands.registry import run_command
from gossip.server.problems.readiness import Readiness
from tests.support.cost import count_calls
from tests.support.fake_node import BAD, OWN, PEER, FakeNodeApi, tombstone_view
from tests.support.metrics import make_state_metrics, parse_samples, settings_with_seeds
from tests.support.processes import ROOT
from tests.support.rows import decode_view

PATHS = ("/", "/metrics", "/healthz", "/readyz", "/members", "/sd")


class Site:
    """The endpoints of a fake node."""

    def __init__(self, settings: LiveSettings | None = None) -> None:
        self.node, self.counters = FakeNodeApi(), EventMetrics()
        self.readiness = Readiness(self.node, settings or settings_with_seeds())
        registry = build_registry(self.counters, make_state_metrics(self.node))
        self._pages = HttpEndpoints(self.node, self.readiness, registry)

    def get(self, path: str, query: str = "", *, method: str = "GET", accept: str = "") -> HttpResponse:
        return self._pages.respond(method, path, query, accept)


def test_the_index_names_the_node_and_every_page() -> None:
    site = Site()
    text = site.get("/").body.decode()
    assert text.startswith(f"gossipd {OWN}\n")
    assert all(f"\n{path} " in text for path in PATHS[1:])
    site.node.own_name = "web-1"
    assert site.get("/").body.startswith(f"gossipd web-1 {OWN}\n".encode())


@pytest.mark.parametrize("method", ["GET", "HEAD", "OPTIONS"])
@pytest.mark.parametrize("path", PATHS)
def test_all_pages_are_there(path: str, method: str) -> None:
    assert Site().get(path, method=method).status == "200 OK"


@pytest.mark.parametrize("method", ["POST", "PUT", "DELETE", "\xff\x00"])
def test_only_reading_methods_are_allowed(method: str) -> None:
    page = Site().get("/members", method=method)
    assert page.status == "405 Method Not Allowed"
    assert ("Allow", "GET, HEAD, OPTIONS") in page.headers
    assert page.body.isascii() and b"expected GET, HEAD or OPTIONS" in page.body


@pytest.mark.parametrize("path", ["/nope", "", "/metrics/", "//", "/\xe4\n\x1b[2J" + "x" * 999])
def test_unknown_path_lists_the_endpoints(path: str) -> None:
    page = Site().get(path)
    assert page.status == "404 Not Found"
    assert page.body.isascii() and page.body.count(b"\n") == 1 and len(page.body) < 200
    assert page.body.endswith(b"; available: /, /metrics, /healthz, /readyz, /members, /sd\n")
    assert b"\x1b" not in page.body


def test_metrics_come_in_the_format_that_is_accepted() -> None:
    site = Site()
    plain = site.get("/metrics", accept="text/html, */*")
    assert plain.content_type == "text/plain; version=0.0.4; charset=utf-8"
    assert parse_samples(plain.body.decode())["gossipd_rounds_total"] == 12

    asked = "application/openmetrics-text;version=1.0.0;q=0.75,text/plain;version=0.0.4;q=0.5"
    openmetrics = site.get("/metrics", accept=asked)
    assert openmetrics.content_type == "application/openmetrics-text; version=1.0.0; charset=utf-8"
    families = {family.name for family in text_string_to_metric_families(openmetrics.body.decode())}
    assert "gossipd_rounds" in families

    assert site.get("/metrics", accept="application/openmetrics-text; version=x").status == "200 OK"


def test_members_are_those_of_the_shell() -> None:
    site = Site()
    page = site.get("/members")
    assert page.content_type == "application/json"
    assert json.loads(page.body) == json.loads(run_command(site.node, "members --json").lines[0])
    assert [row["address"] for row in json.loads(page.body)] == [str(OWN), str(PEER)]
    assert [row["address"] for row in json.loads(site.get("/members", "state=1").body)] == [str(PEER)]
    assert site.get("/members", "state=9").body == b"[]\n"
    last = MemberView(str(BAD), 9, 1, 9.0, name="web-1")
    site.node.blocked = [tombstone_view(BAD, "refused", 65.0, 7.5, 2, last)]
    (dead,) = json.loads(site.get("/members", "state=9").body)
    assert (dead["name"], dead["status"]) == ("web-1", "dead")


@pytest.mark.parametrize(
    "query",
    ["state=", "state=10", "state=-1", "state=\u0661", "state=x", "stat=1", "state=1&x=2", "&", "a&" * 99],
)
def test_invalid_state_filter_is_rejected_with_advice(query: str) -> None:
    page = Site().get("/members", query)
    assert page.status == "400 Bad Request"
    assert page.body.endswith(b": expected no query, or ?state= and one digit\n")
    assert page.body.isascii() and len(page.body) < 150


def sites_members(site: Site, **tags: dict[str, str]) -> None:
    """Give the other members these names and tags, one on each port from 5001 on."""
    site.node.others = [
        replace(site.node.others[0], address=str(PEER._replace(port=port)), state=7, name=name, tags=of_one)
        for port, (name, of_one) in enumerate(tags.items(), 5001)
    ]


def test_prometheus_gets_a_group_for_each_member() -> None:
    site = Site()
    sites_members(site, web={"role": "api", "a-b": "old", "a_b": "new", "größe": "\U0001f600"})
    page = site.get("/sd")
    assert page.content_type == "application/json"
    own, peer = json.loads(page.body)
    assert own["targets"] == [str(OWN)]
    assert peer == {
        "targets": ["128.84.213.13:5001"],
        "labels": {
            "__meta_gossipd_address": "128.84.213.13:5001",
            "__meta_gossipd_name": "web",
            "__meta_gossipd_state": "7",
            "__meta_gossipd_status": "ok",
            "__meta_gossipd_health": "healthy",
            "__meta_gossipd_tag_role": "api",
            "__meta_gossipd_tag_a_b": "new",
            "__meta_gossipd_tag_gr__e": "\U0001f600",
        },
    }


def test_tags_choose_targets_and_their_port() -> None:
    site = Site()
    members = {
        "one": {"role": "api", "metrics": "9100"},
        "two": {"role": "api", "metrics": "9200", "zone": "eu 1"},
        "three": {"role": "db", "metrics": "9300"},
        "four": {"role": "api", "metrics": "none"},
        "five": {"role": "api", "metrics": "65536"},
        "six": {"role": "api"},
    }
    sites_members(site, **members)

    def ports(query: str) -> list[str]:
        return [group["targets"][0].rpartition(":")[2] for group in json.loads(site.get("/sd", query).body)]

    assert ports("port_tag=metrics&role=api") == ["9100", "9200"]
    assert ports("port_tag=metrics") == ["9100", "9200", "9300"]
    assert ports("role=api&zone=") == ["5001", "5004", "5005", "5006"]
    assert ports("zone=eu%201") == ports("zone=eu+1") == ["5002"]
    assert site.get("/sd", "role=nobody").body == b"[]"


@pytest.mark.parametrize(
    ("query", "problem"),
    [
        ("role", "expected TAG=VALUE pairs separated by &"),
        ("&", "expected TAG=VALUE pairs separated by &"),
        ("a=1&" * 99, "expected TAG=VALUE pairs separated by &"),
        ("role=api&role=db", "expected each name once"),
        ("port_tag=", "expected the name of the tag that has the port"),
        ("role=web,http=8080", "no member has this tag; for two tags, write ?role=web&http=8080"),
    ],
)
def test_invalid_target_filter_is_rejected_with_advice(query: str, problem: str) -> None:
    page = Site().get("/sd", query)
    assert page.status == "400 Bad Request"
    assert page.body.startswith(b"?") and page.body.endswith(f": {problem}\n".encode())


def test_no_targets_are_listed_before_all_members_are_known() -> None:
    site = Site(settings_with_seeds(str(PEER)))
    site.node.awaited = Awaited.FIRST_PEER
    page = site.get("/sd")
    assert page.status == "503 Service Unavailable"
    assert page.body == str(site.readiness.why_not_ready()).encode() + b"\n"


def test_an_unchanged_list_of_a_thousand_targets_takes_few_calls(monkeypatch) -> None:
    site = Site()
    tags = {"role": "api", "metrics": "9100", "zone": "eu"}
    sites_members(site, **{f"n{at}": tags for at in range(1000)})
    monkeypatch.setattr(type(site.node), "directory", site.node.directory)
    assert len(site.get("/sd", "port_tag=metrics").body) > 200_000
    assert count_calls(site.get, "/sd", "port_tag=metrics") < 300


def test_health_and_readiness_say_why_not() -> None:
    site = Site(settings_with_seeds(str(PEER)))
    assert site.get("/healthz").body == b"ok\n"
    site.node.exit_status = 1
    assert site.get("/healthz").status == "503 Service Unavailable"
    assert b"crashed" in site.get("/healthz").body

    assert site.get("/readyz").status == "503 Service Unavailable"
    assert site.get("/readyz").body == str(site.readiness.why_not_ready()).encode() + b"\n"
    assert Site().get("/readyz").body == b"ready\n"


def test_every_code_that_is_answered_is_counted() -> None:
    counters = EventMetrics()
    sources = [path for name in ("features", "lab") for path in (ROOT / "gossip" / name).rglob("*.py")]
    codes = {code for source in sources for code in re.findall(r'"([2-5]\d\d) [A-Z]', source.read_text())}
    for code in codes:
        counters.count_response(code)
    (family,) = (each for each in counters.collect() if each.name == "gossipd_http_answers")
    counted = {sample.labels["code"]: sample.value for sample in family.samples}
    assert counted == {**dict.fromkeys(codes, 1), "other": 0}


def test_a_probe_with_options_gets_the_real_status() -> None:
    site = Site()
    site.node.stopping.set()
    assert site.get("/readyz", method="OPTIONS").status == "503 Service Unavailable"
    assert site.get("/nothing", method="OPTIONS").status == "404 Not Found"
    assert site.get("*", method="OPTIONS").status == "200 OK"
    assert site.get("/members", method="OPTIONS").body == b""


def test_sd_keeps_the_members_that_are_out_of_service(monkeypatch: pytest.MonkeyPatch) -> None:
    web = (FailingCheck("web", 9, "HTTP 503"),)
    out = {"unhealthy_reason": "a reason", "usable": False, "failing": web}
    members = [
        MemberView("10.0.0.1:5001", 0),
        MemberView("10.0.0.2:5001", 0, starting=web, **out),
        MemberView("10.0.0.3:5001", 0, starting=web, excused=("web",), **out),
        MemberView("10.0.0.4:5001", 0, drained="", **out),
    ]
    site = Site()
    monkeypatch.setattr(site.node, "members", lambda: members)
    monkeypatch.setattr(site.readiness, "why_not_discoverable", lambda: None)

    def health(query: str) -> list[str]:
        return [group["labels"]["__meta_gossipd_health"] for group in json.loads(site.get("/sd", query).body)]

    assert health("") == health("keep_ill=true") == ["healthy", "unhealthy", "starting", "drained"]
    live, _ = members_from_view(decode_view({"rows": msgspec.to_builtins(members)}))
    assert [labels(member, with_health=True)["__meta_gossipd_health"] for member in live] == health("")

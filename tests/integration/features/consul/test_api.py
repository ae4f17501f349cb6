"""Consul's catalog API on real daemons: errors, indexes and blocking queries."""

from types import SimpleNamespace

import pytest

from gossip.features.consul import blocking
from gossip.features.http import server as http_server
from tests.support.peers import ON_LOOPBACK, free_addresses
from tests.support.polling import wait_until
from tests.support.services import configure, get, read_reply, send_request, serving_http

pytestmark = ON_LOOPBACK
SHOP = "/v1/health/service/shop"
SERVICES = ("services.shop={port_tag='http', consul_tags=['route=a']}", "services.db.port_tag=postgres")


@pytest.fixture
def site(start):
    """A node that serves the catalog, and a peer. Both offer `shop`."""
    first, second = free_addresses(2)
    node = start(first, name="lb", tags={"http": "81"})
    peer = start(second, first, name="web", tags={"http": "82", "traefik.enable": "true"})
    configure(node, *SERVICES)
    wait_until(lambda: len(node.states()) == 2 and not node.daemon.readiness.why_not_discoverable())
    with serving_http(node) as port:
        yield SimpleNamespace(node=node, peer=peer, port=port)


@pytest.fixture
def waiting(monkeypatch):
    """The handlers that are within a blocking query now."""
    handlers = set()
    wait = http_server._Handler.wait

    def record(handler, *args):
        handlers.add(handler)
        is_set = wait(handler, *args)
        handlers.remove(handler)
        return is_set

    monkeypatch.setattr(http_server._Handler, "wait", record)
    return handlers


def ports(reply):
    return [each["Service"]["Port"] for each in reply.json]


def test_consul_tags_come_from_the_settings_and_members_tags_are_metadata(site):
    assert get(site.port, "/v1/catalog/services").json == {"db": [], "shop": ["route=a"]}
    _, entry = get(site.port, SHOP).json
    assert (entry["Service"]["Tags"], entry["Node"]["Node"]) == (["route=a"], "web")
    assert entry["Service"]["Meta"] == entry["Node"]["Meta"] == {"http": "82", "traefik.enable": "true"}
    assert [each["ServicePort"] for each in get(site.port, "/v1/catalog/service/SHOP").json] == [81, 82]
    assert ports(get(site.port, f"{SHOP}?tag=route%3Da&stale&dc=dc1&filter=&token=x")) == [81, 82]
    assert ports(get(site.port, f"{SHOP}?tag=route%3Da&tag=other")) == []
    assert ports(get(site.port, "/v1/health/service/unknown")) == []
    assert get(site.port, "/v1/agent/self").json["Config"]["NodeName"] == "lb"
    assert get(site.port, "/v1/status/leader").json == str(site.node.address)
    configure(site.node, "node.name=web")
    names = [each["Node"] for each in get(site.port, "/v1/catalog/nodes").json]
    assert names == [str(site.node.address), str(site.peer.address)]


def test_what_is_not_supported_gets_an_error(site):
    for method, target, status, text in [
        ("PUT", "/v1/agent/service/register", 405, "read-only"),
        ("GET", "/v1/kv/key", 501, "serves only /v1/catalog/services"),
        ("GET", "/v1/health/state/critical", 501, "/v1/health/state/any"),
        ("GET", "/v1/health/service/", 501, "serves only"),
        ("GET", f"{SHOP}?filter=Service.Port==1", 400, "?filter: gossipd does not support"),
        ("GET", f"{SHOP}?connect", 400, "?connect"),
        ("GET", "/v1/catalog/nodes?node-meta=a:b", 400, "?node-meta"),
        ("GET", f"{SHOP}?passing=maybe", 400, "true or false"),
        ("GET", f"{SHOP}?dc=dc2", 400, "only dc1"),
        ("GET", f"{SHOP}?index=-1", 400, "X-Consul-Index"),
        ("GET", f"{SHOP}?wait=5", 400, "such as 30s"),
    ]:
        reply = get(site.port, target, method)
        assert reply.status == status and text in reply.body, target


def test_a_client_wakes_only_when_its_own_answer_changes(site, waiting):
    shop = get(site.port, f"{SHOP}?passing")
    db = get(site.port, "/v1/health/service/db")
    for_shop = send_request(site.port, f"{SHOP}?passing&index={shop.consul_index}")
    for_db = send_request(site.port, f"/v1/health/service/db?index={db.consul_index}&wait=1m30s")
    wait_until(lambda: len(waiting) == 2)
    site.peer.daemon.set_state(7)
    site.peer.daemon.drain("new disk")
    drained = read_reply(for_shop)
    assert ports(drained) == [81] and drained.consul_index > shop.consul_index
    assert len(waiting) == 1
    configure(site.node, "services.db.port_tag=http")
    assert ports(read_reply(for_db)) == [81, 82]
    unchanged = get(site.port, f"{SHOP}?passing&index={drained.consul_index}&wait=1ms")
    assert (unchanged.consul_index, unchanged.body) == (drained.consul_index, drained.body)


def test_a_wait_may_outlast_the_timeout_of_a_request(site):
    with serving_http(site.node, timeout_s=1.0) as port:
        index = get(port, SHOP).consul_index
        assert get(port, f"{SHOP}?index={index}&wait=1100ms").consul_index == index


def test_the_requests_of_real_clients_are_accepted(site):
    configure(site.node, "http.datacenter=EU-West")
    index = get(site.port, SHOP).consul_index
    assert f"{index:.14g}" == str(index)  # as Lua prints it
    for query in ("near=_agent", "dc=eu-west", f"index={index}&wait=.001s", f"index={1000 * index}"):
        reply = get(site.port, f"{SHOP}?{query}")
        assert (reply.consul_index, reply.json[0]["Node"]["Datacenter"]) == (index, "eu-west")
    assert len(get(site.port, "/v1/catalog/service/shop?passing").json) == 2
    assert get(site.port, "/v1/catalog/datacenters").json == ["eu-west"]


def test_the_list_of_services_wakes_its_client_when_an_instance_goes(site, waiting):
    before = get(site.port, "/v1/catalog/services")
    client = send_request(site.port, f"/v1/catalog/services?index={before.consul_index}")
    wait_until(lambda: waiting)
    site.peer.daemon.set_tags({"http": ""})
    after = read_reply(client)
    assert after.body == before.body and after.consul_index > before.consul_index


def test_the_end_of_a_departure_wakes_a_client(site, monkeypatch):
    monkeypatch.setattr("gossip.core.views.selection.DEPARTED_S", 0.3)
    monkeypatch.setattr("gossip.server.directory.DEPARTED_S", 0.3)
    path = "/v1/catalog/service/shop"
    client = send_request(site.port, f"{path}?index={get(site.port, path).consul_index}")
    site.peer.daemon.shut_down()
    assert [each["ServicePort"] for each in read_reply(client).json] == [81]


def test_waiting_clients_lock_out_nobody(request, waiting, monkeypatch):
    monkeypatch.setattr(http_server, "LONG_POLLS_MAX", 200)
    site = request.getfixturevalue("site")
    target = f"{SHOP}?passing&index={get(site.port, f'{SHOP}?passing').consul_index}"
    clients = [send_request(site.port, target) for _ in range(200)]
    wait_until(lambda: len(waiting) == 200)
    assert 'gossipd_service_healthy_instances{service="shop"} 2.0' in get(site.port, "/metrics").body
    assert get(site.port, "/readyz").status == 200
    assert get(site.port, target).status == 429
    clients.pop().close()
    wait_until(lambda: len(waiting) == 199, "the end of the wait of a client that hung up")
    site.peer.daemon.drain("")
    assert [ports(read_reply(each)) for each in clients] == [[81]] * 199


def test_the_index_grows_across_a_restart_even_if_the_clock_was_set_back(site, monkeypatch):
    first = get(site.port, SHOP).consul_index
    with serving_http(site.node) as port:
        second = get(port, SHOP).consul_index
    clock = SimpleNamespace(time=lambda: first / 1000 - 1000)
    monkeypatch.setattr(blocking, "time", clock)
    with serving_http(site.node) as port:
        third = get(port, f"{SHOP}?index={second}").consul_index
        assert first < second < third == get(port, f"{SHOP}?index={2**64 - 1}").consul_index


def test_the_catalog_follows_the_settings_and_waits_for_the_members(start):
    own, absent = free_addresses(2)
    node = start(own, absent)
    with serving_http(node) as port:
        reply = get(port, "/v1/catalog/services")
        assert reply.status == 501 and "[services]" in reply.body
        configure(node, *SERVICES)
        assert get(port, SHOP).status == 503
        start(absent)
        wait_until(lambda: not node.daemon.readiness.why_not_discoverable())
        configure(node, "services.shop=", "services.db=")
        assert get(port, "/v1/catalog/services").json == {}

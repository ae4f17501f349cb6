"""Whatever happens to the hosts, each output of a directory that follows them equals a fresh computation."""

import json
import re
from random import Random
from types import SimpleNamespace

import dns.message
import pytest
from msgspec.structs import replace

from gossip.common.config.loader import load_settings
from gossip.core.views.selection import Query, is_monitored, select
from gossip.core.wire.address import Address
from gossip.features.consul.api import ConsulApi
from gossip.features.dns import DnsZone
from gossip.features.http.pages import HttpEndpoints
from gossip.features.http.server import CLIENT_KEY
from gossip.features.web.cluster_feed import ClusterFeed
from gossip.lab.sim.network import isolate
from gossip.server import directory as directory_module
from gossip.server.directory import Directory, Index
from gossip.server.problems.cluster_state import report_services
from gossip.server.problems.listing import read_problems
from tests.support.fake_node import FakeNodeApi, build_directory
from tools.scripted_world import ScriptedWorld

OWN, *POOL = (Address(f"10.0.0.{number}", 5001) for number in range(1, 7))
SERVICES = ["services.shop={tags={role='web'}, port_tag='http'}", "services.db.tags=role=db"]
RELOADS = [
    "health.keep_ill=true",
    "health.fail_open=false",
    "dns.ttl_s=5",
    "http.datacenter=eu",
    "services.db=",
    "services.shop.tags=role=db",
    "services.shop.consul_tags=x",
    "notify.left_after_s=20",
]
NAMES = [
    "shop.service",
    "db.service",
    "web.role",
    "_http._tcp.web.role",
    "a.node",
    "role",
    "10-0-0-2-5001.addr",
]
QUERIES = ["", "role=web", "service=shop", "service=db&keep_ill=true", "role=Web&port_tag=http"]
PATHS = ["catalog/services", "catalog/nodes", "catalog/service/db", "health/service/shop", "health/state/any"]
SHOP = (Index.SERVICE, "shop")


def make_settings(address, *sets):
    return load_settings(sets=[f"node.listen={address}", f"node.join={OWN}", "node.cluster=c", *sets])


class Outputs(FakeNodeApi):
    """The outputs of a simulated node. Unless they `follow` the node, they are valid only at this moment."""

    def __init__(self, world, *, follow):
        super().__init__()
        actor = world.nodes[OWN]
        views = actor.node.views
        self.address, self.status, self.config.live = OWN, views.status, views._settings
        self.members = lambda: views.members(world.read_clock(actor))
        self.blacklist = lambda: views.tombstones(world.read_clock(actor))
        self.absent = lambda: views.iter_absent(world.read_clock(actor))
        self.own_problems = list
        if follow:
            self._directory = Directory(views, self.config.live, lambda: world.read_clock(actor))
        else:
            self._directory = build_directory(self, self.config.current)
        self.zone = DnsZone("gossip", self, lambda: None)
        self.pages = HttpEndpoints(self, SimpleNamespace(why_not_discoverable=lambda: None), None)
        self.catalog = ConsulApi(self, lambda: None)
        self.feed = ClusterFeed(self, "")

    @property
    def directory(self):
        return self._directory.refresh()

    def ask_dns(self, name):
        query = dns.message.make_query(f"{name}.gossip", "SRV" if name[0] in "_s" else "A")
        reply = dns.message.from_wire(self.zone.answer(query.to_wire()), one_rr_per_rrset=True)
        return reply.rcode(), sorted(map(str, reply.answer + reply.additional))

    def ask_catalog(self, path):
        request = {"REQUEST_METHOD": "GET", "PATH_INFO": f"/v1/{path}", "QUERY_STRING": "", CLIENT_KEY: None}
        return re.sub(rb'"ModifyIndex":\d+', b"", self.catalog.answer(request).body)

    def read_all(self):
        self.feed._refresh()
        return {
            **{name: self.ask_dns(name) for name in NAMES},
            **{query: self.pages.respond("GET", "/sd", query, "").body for query in QUERIES},
            **{path: self.ask_catalog(path) for path in PATHS},
            "services": report_services(self),
            "problems": sorted((each.kind, each.subject) for each in read_problems(self)),
            "page": {key: replace(row, since=None) for key, row in self.feed._hosts.items()},
        }


def act(world, address, method, *args, **options):
    actor = world.nodes[address]
    world.apply_output(actor, getattr(actor.node, method)(*args, world.read_clock(actor), **options))


def take_step(world, rng):
    address = rng.choice(POOL)
    role = rng.choice(["web", "web", "Web", "db"])
    if address not in world.nodes or not world.nodes[address].alive:
        sets = [f"node.name={rng.choice('aabcd')}", f"tags.role={role}", "tags.http=80"]
        steps = [lambda: world.add_node(make_settings(address, *sets), address)] * 4
        steps += [lambda: act(world, OWN, "retire", address), lambda: None]
    else:
        steps = [
            lambda: world.stop(address),
            lambda: world.kill(address, silent=rng.random() < 0.5),
            lambda: world.freeze(address, 9.0),
            lambda: world.network.filters.append(isolate({address})),
            lambda: world.network.heal(world.now),
            lambda: act(world, address, "drain", rng.choice([None, "disk"])),
            lambda: act(world, address, "set_health_check_result", "app", rng.choice([None, "slow", "down"])),
            lambda: act(world, address, "set_tags", {"role": role, "http": rng.choice(["81", "none"])}),
            lambda: act(world, address, "set_state", rng.randrange(10)),
            lambda: act(world, OWN, rng.choice(["block", "unblock", "unblock"]), address),
            lambda: act(world, OWN, "apply_settings", make_settings(OWN, *SERVICES, *rng.sample(RELOADS, 2))),
        ]
    rng.choice(steps)()


def start_world(seed=1):
    world = ScriptedWorld(seed)
    world.add_node(make_settings(OWN, *SERVICES, "notify.left_after_s=30"), OWN)
    return world, Outputs(world, follow=True)


@pytest.mark.parametrize("seed", range(6))
def test_every_output_equals_a_fresh_computation(seed):
    rng = Random(seed)
    world, outputs = start_world(seed)
    before = outputs.read_all()
    for _ in range(70):
        flag = outputs.directory.watch(SHOP)
        take_step(world, rng)
        world.run_until(world.now + rng.choice([0.1, 0.1, 1, 3, 7, 25]))
        found = outputs.read_all()
        assert found == Outputs(world, follow=False).read_all()
        assert flag.is_set() or found["health/service/shop"] == before["health/service/shop"]
        rows = [*outputs.members(), *outputs.blacklist()]
        chosen = select(rows, Query((("role", "web"),)), outputs.status().policy)
        if not any(row.tags.get("role") == "Web" for row in rows):  # DNS ignores the case
            listed = {record.split()[-1] for record in found["web.role"][1]}
            assert listed == {row.entry.address.host for row in chosen}
        assert {each["targets"][0] for each in json.loads(found["role=web"])} == {
            row.address for row in rows if row.tags.get("role") == "web" and is_monitored(row)
        }
        before = found


def test_a_change_rebuilds_only_the_answers_about_its_host():
    world, outputs = start_world()
    for address, role in zip(POOL, ["web", "db"], strict=False):
        world.add_node(make_settings(address, f"tags.role={role}", "tags.http=80"), address)
    world.run_until(5)
    db, shop = report_services(outputs)
    flag = outputs.directory.watch(SHOP)
    act(world, POOL[0], "set_state", 7)
    act(world, POOL[1], "drain", "")
    world.run_until(60)
    new_db, new_shop = report_services(outputs)
    assert (db.healthy, new_db.healthy) == (1, 0)
    assert new_shop is shop and not flag.is_set()


def test_the_least_recently_used_answers_make_room():
    directory = start_world()[1].directory
    built = []
    for key in "abacab":
        directory.remember(
            key, 1, lambda key=key: built.append(key), lambda _: directory_module.ANSWER_BYTES_MAX // 3
        )
    assert "".join(built) == "abcb"

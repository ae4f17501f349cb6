"""Forged records and malicious members cannot change service discovery: /sd, DNS and generated files."""

import json

import dns.message
import msgspec
from prometheus_client import CollectorRegistry

from gossip.common.util.program import list_shipped_directory
from gossip.core.views.models import ConvergenceView, MemberView, NodeStatus
from gossip.core.wire.address import Address
from gossip.core.wire.messages import encode_suspect
from gossip.features.dns import DnsZone
from gossip.features.http.pages import HttpEndpoints
from gossip.ops.follow.templates import Template
from gossip.server.commands import overview
from gossip.server.problems.readiness import Readiness
from tests.support.core.harness import OUTSIDER, TIMED_OUT, A, B, NodeHarness, requested_peers
from tests.support.fake_node import FakeNodeApi
from tests.support.metrics import settings_with_seeds
from tests.support.rows import decode_view

API = {"role": "api", "http": "8080"}


class DiscoveryOutputs(FakeNodeApi):
    """The service discovery outputs of a sans-I/O node."""

    def __init__(self, world: NodeHarness) -> None:
        super().__init__()
        self._world = world
        self._zone = DnsZone("gossip", self, lambda: None)
        self._pages = HttpEndpoints(self, Readiness(self, settings_with_seeds()), CollectorRegistry())

    def status(self) -> NodeStatus:
        return self._world.node.views.status()

    def members(self) -> list[MemberView]:
        return self._world.node.views.members(self._world.now)

    def blacklist(self) -> list[MemberView]:
        return self._world.node.views.tombstones(self._world.now)

    def convergence(self) -> ConvergenceView | None:
        return self._world.node.views.convergence(self._world.now)

    def file(self, template: str) -> str:
        picture = msgspec.to_builtins(overview.build_overview(self))
        return Template(template, {"port_tag": "http"}).render(decode_view(picture), (), "")

    def all(self) -> tuple[bytes, list[list[str]], list[str]]:
        """Return the targets for Prometheus, the records of some names, and the files."""
        self._zone._next_rebuild_at = 0.0
        names = ("api.role", "_http._tcp.api.role", "web-1.node", f"{OUTSIDER.label}.addr")
        targets = self._pages.respond("GET", "/sd", "", "").body
        return (
            targets,
            [self._records(name) for name in names],
            list(map(self.file, list_shipped_directory("templates"))),
        )

    def _records(self, name: str) -> list[str]:
        question = dns.message.make_query(f"{name}.gossip", "SRV" if name.startswith("_") else "A")
        answer = dns.message.from_wire(self._zone.answer(question.to_wire()))
        return sorted(line for rrset in answer.answer for line in rrset.to_text().splitlines())


def cluster() -> tuple[NodeHarness, DiscoveryOutputs, int]:
    """Return a node with the members A and B, its discovery outputs, and a stream from A."""
    world = NodeHarness()
    for at, peer in enumerate((A, B)):
        world.connect_and_reply(peer, world.record(peer, name=f"web-{at}", tags=API))
    stream, _ = world.open_inbound(A)
    return world, DiscoveryOutputs(world), stream


def test_prometheus_finds_the_same_in_a_file_as_over_http() -> None:
    _, outputs, _ = cluster()
    targets = json.loads(outputs._pages.respond("GET", "/sd", "port_tag=http", "").body)
    assert len(targets) == 2
    assert json.loads(outputs.file("prometheus")) == targets


def test_record_from_a_non_member_changes_no_targets_names_or_files() -> None:
    world, outputs, stream = cluster()
    before = outputs.all()
    stranger = world.record(OUTSIDER, name="web-1", tags=API, age_s=0)
    out = world.receive(stream, stranger)
    assert outputs.all() == before
    if OUTSIDER in requested_peers(out.effects):
        world.fail(OUTSIDER, TIMED_OUT)
    caller, _ = world.open_inbound(Address(OUTSIDER.host, 9))
    world.receive(caller, stranger, world.record(B, name="x", tags={"role": "x"}, age_s=0, life=99))
    assert outputs.all() == before


def test_malicious_members_claims_change_no_targets_names_or_files() -> None:
    world, outputs, stream = cluster()
    before = outputs.all()
    other_key = world.record(B, name="web-9", tags={"role": "api", "http": "6666"}, age_s=0, life=99)
    leaving = world.record(B, age_s=0, life=99, leaving=True)
    for lie in (
        world.forged_record(B),
        other_key,
        leaving,
        world.entry(B, state=9, age_s=0),
        encode_suspect(B),
    ):
        world.receive(stream, lie)
        assert outputs.all() == before
    true = world.record(B, name="web-1", tags={"role": "db"}, age_s=0)
    world.receive(world.open_inbound(B)[0], true)
    assert outputs.all() != before

"""Forged words and lying members change nothing of what other programs are told: /sd, DNS and files."""

from __future__ import annotations

import json

import dns.message
import msgspec
from prometheus_client import CollectorRegistry

from gossip.commands import overview
from gossip.core.views.models import ConvergenceView, MemberView, Status
from gossip.core.wire.address import Address
from gossip.core.wire.messages import suspect_line
from gossip.discovery.dns import Zone, label_of
from gossip.discovery.templates import Template
from gossip.monitoring.health import Health
from gossip.monitoring.http_pages import Pages
from gossip.util.program import shipped
from tests.support.core.harness import SILENT, STRANGER, A, B, World, pulls
from tests.support.fake_node import FakeConsole
from tests.support.metrics import joins

API = {"role": "api", "http": "8080"}


class Told(FakeConsole):
    """What other programs are told by a node of the pure core."""

    def __init__(self, world: World) -> None:
        super().__init__()
        self._world = world
        self._zone = Zone("gossip", self, lambda: None)
        self._pages = Pages(self, Health(self, joins()), CollectorRegistry(), lambda code: None)

    def status(self) -> Status:
        return self._world.node.shown.status()

    def members(self) -> list[MemberView]:
        return self._world.node.shown.members(self._world.now)

    def blacklist(self) -> list[MemberView]:
        return self._world.node.shown.blacklist(self._world.now)

    def convergence(self) -> ConvergenceView | None:
        return self._world.node.shown.convergence(self._world.now)

    def file(self, template: str) -> str:
        picture = msgspec.to_builtins(overview.take(self))  # type: ignore[arg-type]
        return Template(template, {"port_tag": "http"}).render(picture, (), "")

    def all(self) -> tuple[bytes, list[list[str]], list[str]]:
        """Return the targets for Prometheus, the records of some names, and the files."""
        self._zone._again_at = 0.0
        names = ("api.role", "_http._tcp.api.role", "web-1.node", f"{label_of(STRANGER)}.addr")
        targets = self._pages.answer("GET", "/sd", "", "").body
        return targets, [self._records(name) for name in names], list(map(self.file, shipped("templates")))

    def _records(self, name: str) -> list[str]:
        question = dns.message.make_query(f"{name}.gossip", "SRV" if name.startswith("_") else "A")
        answer = dns.message.from_wire(self._zone.answer(question.to_wire()))
        return sorted(line for rrset in answer.answer for line in rrset.to_text().splitlines())


def cluster() -> tuple[World, Told, int]:
    """Return a node with the members A and B, what it tells, and a stream from A."""
    world = World()
    for at, peer in enumerate((A, B)):
        world.say(peer, world.word(peer, name=f"web-{at}", tags=API))
    stream, _ = world.called(A)
    return world, Told(world), stream


def test_prometheus_finds_the_same_in_a_file_as_over_http() -> None:
    _, told, _ = cluster()
    targets = json.loads(told._pages.answer("GET", "/sd", "port_tag=http", "").body)
    assert len(targets) == 2
    assert json.loads(told.file("prometheus")) == targets


def test_a_word_of_a_non_member_changes_no_targets_names_or_files() -> None:
    world, told, stream = cluster()
    before = told.all()
    stranger = world.word(STRANGER, name="web-1", tags=API, age_s=0)
    out = world.news(stream, stranger)
    assert told.all() == before
    if STRANGER in pulls(out.effects):
        world.fail(STRANGER, SILENT)
    caller, _ = world.called(Address(STRANGER.host, 9))
    world.news(caller, stranger, world.word(B, name="x", tags={"role": "x"}, age_s=0, life=99))
    assert told.all() == before


def test_what_a_lying_member_says_of_others_changes_no_targets_names_or_files() -> None:
    world, told, stream = cluster()
    before = told.all()
    other_key = world.word(B, name="web-9", tags={"role": "api", "http": "6666"}, age_s=0, life=99)
    leaving = world.word(B, age_s=0, life=99, leaving=True)
    for lie in (world.forged(B), other_key, leaving, world.entry(B, state=9, age_s=0), suspect_line(B)):
        world.news(stream, lie)
        assert told.all() == before
    true = world.word(B, name="web-1", tags={"role": "db"}, age_s=0)
    world.news(world.called(B)[0], true)
    assert told.all() != before

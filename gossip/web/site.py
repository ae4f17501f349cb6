"""The live page: its files, what happens at the nodes, and what is known of one of them.

What the other nodes see is asked for all browsers together. All is below `/page/`, besides `/` itself, and
read-only.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from time import monotonic
from typing import Any
from urllib.parse import parse_qsl

import msgspec
from gevent.lock import Semaphore

from gossip.api import RunningNode
from gossip.commands import explain
from gossip.commands.survey import opinions_of
from gossip.core.views import member_text
from gossip.core.views.disagreement import told
from gossip.core.wire.address import Address
from gossip.core.wire.legacy_table import escape
from gossip.monitoring.http_pages import Page
from gossip.web.cluster_feed import Machines
from gossip.web.event_feed import Feed

_FRESH_S = 5.0  # so long an answer serves other browsers, too


_KINDS = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}
# Read with the module, because an upgrade may put others in their place while the node runs.
_FILES = {
    path.name: (path.read_bytes(), f"{_KINDS[path.suffix]}; charset=utf-8")
    for path in Path(__file__).with_name("static").iterdir()
    if path.suffix in _KINDS
}
_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)
HEADERS = (
    ("Content-Security-Policy", _POLICY),
    ("X-Content-Type-Options", "nosniff"),
    ("Referrer-Policy", "no-referrer"),
    ("Cross-Origin-Resource-Policy", "same-origin"),
)
_NOT_HELD_BACK = ("X-Accel-Buffering", "no")  # or nginx, in front of this, waits until it has some KiB
_LINES_MAX = 2000  # of a raw table
_HOMES = {"ring": "index.html", "machines": "machines.html"}  # by what follows `/?`

Environ = Mapping[str, Any]


class Refused(Exception):
    """A request that gets a status and a line instead of a page."""


class Site:
    """Answers browsers that look at `nodes`; `invitation` is the command that adds one.

    At `/`, one node has a table of the machines, and several have the ring. The other one is a click away.
    """

    def __init__(self, nodes: Sequence[RunningNode], invitation: str = "") -> None:
        self._nodes = {str(node.address): node for node in nodes}
        self._machines = Machines(nodes[0], invitation)
        self._feed = Feed(nodes)
        self._reads = Semaphore(1)  # one raw table at a time, however many browsers ask
        self._asks, self._asked_at, self._asked_version = Semaphore(1), 0.0, -1
        self._answer: dict[str, object] = {}

    def answer(self, environ: Environ) -> Page:
        """Return the page for a request, given as WSGI has it."""
        try:
            return self._page(self._name(environ), environ)
        except Refused as refused:
            status, line = refused.args
            return Page(status, f"{line}\n".encode(), headers=HEADERS)

    def _name(self, environ: Environ) -> str:
        first = _HOMES.get(environ["QUERY_STRING"], _HOMES["ring" if len(self._nodes) > 1 else "machines"])
        return environ["PATH_INFO"].removeprefix("/").removeprefix("page/") or first

    def _page(self, name: str, environ: Environ) -> Page:
        if environ["REQUEST_METHOD"] not in ("GET", "HEAD"):
            raise Refused("405 Method Not Allowed", "expected GET")
        if name in ("events", "machines"):
            headers = (*HEADERS, _NOT_HELD_BACK)
            batches = self._feed.batches() if name == "events" else self._machines.batches()
            return Page("200 OK", b"", "text/event-stream", headers, batches)
        if name == "disagree":
            return json_page(self._disagreement())
        if name in ("story", "table"):
            return self._tell(name, given_in(environ))
        if name not in _FILES:
            raise Refused("404 Not Found", "no such file")
        return Page("200 OK", *_FILES[name], HEADERS)

    def _disagreement(self) -> dict[str, object]:
        """Return where the nodes disagree, and how many others say the same as the first one of whom.

        However many browsers want to know, the members are asked once.
        """
        node = next(iter(self._nodes.values()))
        with self._asks:
            version = node.history.version
            if version != self._asked_version or monotonic() - self._asked_at > _FRESH_S:
                opinions, subjects = opinions_of(node), {each.member for each in node.history}
                says = {str(subject): opinions.agreeing(subject) for subject in subjects}
                self._answer = {"lines": told(opinions), "says": says}
                self._asked_at, self._asked_version = monotonic(), version
            return self._answer

    def _tell(self, what: str, given: Mapping[str, str]) -> Page:
        node, asked = self._nodes.get(given.get("node", "")), given.get("of", "")
        if node is None:
            raise Refused("404 Not Found", "no such member")
        try:
            address = Address.parse(asked)
        except ValueError:
            raise Refused("400 Bad Request", "expected an address") from None
        found = node.explain(address)
        if what == "story":
            among = explain.among(node, found)
            lines = [str(line) for line in explain.story(found, among)]
            return json_page({"lines": lines, "said": member_text.story(found, among=among)})
        if found.row is None:
            raise Refused("404 Not Found", "no such member")
        if found.row.fate is not None:
            return json_page({"lines": [], "gone": found.row.fate})
        with self._reads:
            reading = node.read(address)
        verdicts = () if reading.inspection is None else reading.inspection.verdicts
        rows = [(escape(verdict.line), str(verdict.finding)) for verdict in verdicts[:_LINES_MAX]]
        return json_page({"failure": reading.failure, "lines": rows, "more": len(verdicts) - len(rows)})


def given_in(environ: Environ) -> dict[str, str]:
    try:
        return dict(parse_qsl(environ["QUERY_STRING"], max_num_fields=8))
    except ValueError:
        raise Refused("400 Bad Request", "too many fields") from None


def json_page(value: object) -> Page:
    return Page("200 OK", msgspec.json.encode(value), "application/json", HEADERS)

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
from gossip.commands.survey import survey_members
from gossip.core.views import member_text
from gossip.core.views.disagreement import describe_survey
from gossip.core.wire.address import Address
from gossip.core.wire.legacy_table import escape_bytes
from gossip.monitoring.http_pages import HttpResponse
from gossip.web.cluster_feed import ClusterFeed
from gossip.web.event_feed import EventFeed

_CACHE_S = 5.0  # so long an answer serves other browsers, too


_CONTENT_TYPES = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}
# Read with the module, because an upgrade may put others in their place while the node runs.
_FILES = {
    path.name: (path.read_bytes(), f"{_CONTENT_TYPES[path.suffix]}; charset=utf-8")
    for path in Path(__file__).with_name("static").iterdir()
    if path.suffix in _CONTENT_TYPES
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
_NO_PROXY_BUFFERING = ("X-Accel-Buffering", "no")  # or nginx, in front of this, waits until it has some KiB
_LINES_MAX = 2000  # of a raw table
_HOME_PAGES = {"ring": "index.html", "machines": "machines.html"}  # by what follows `/?`

Environ = Mapping[str, Any]


class RequestRefused(Exception):
    """A request that gets a status and a line instead of a page."""


class WebSite:
    """Answers browsers that look at `nodes`; `invitation` is the command that adds one.

    At `/`, one node has a table of the machines, and several have the ring. The other one is a click away.
    """

    def __init__(self, nodes: Sequence[RunningNode], invitation: str = "") -> None:
        self._nodes = {str(node.address): node for node in nodes}
        self._cluster_feed = ClusterFeed(nodes[0], invitation)
        self._feed = EventFeed(nodes)
        self._read_lock = Semaphore(1)  # one raw table at a time, however many browsers ask
        self._poll_lock, self._polled_at, self._polled_version = Semaphore(1), 0.0, -1
        self._cached_disagreement: dict[str, object] = {}

    def answer(self, environ: Environ) -> HttpResponse:
        """Return the page for a request, given as WSGI has it."""
        try:
            return self._serve(self._resource_name(environ), environ)
        except RequestRefused as refused:
            status, line = refused.args
            return HttpResponse(status, f"{line}\n".encode(), headers=HEADERS)

    def _resource_name(self, environ: Environ) -> str:
        first = _HOME_PAGES.get(
            environ["QUERY_STRING"], _HOME_PAGES["ring" if len(self._nodes) > 1 else "machines"]
        )
        return environ["PATH_INFO"].removeprefix("/").removeprefix("page/") or first

    def _serve(self, name: str, environ: Environ) -> HttpResponse:
        if environ["REQUEST_METHOD"] not in ("GET", "HEAD"):
            raise RequestRefused("405 Method Not Allowed", "expected GET")
        if name in ("events", "machines"):
            headers = (*HEADERS, _NO_PROXY_BUFFERING)
            batches = self._feed.stream() if name == "events" else self._cluster_feed.stream()
            return HttpResponse("200 OK", b"", "text/event-stream", headers, batches)
        if name == "disagree":
            return json_page(self._disagreement())
        if name in ("story", "table"):
            return self._serve_member(name, parse_query_string(environ))
        if name not in _FILES:
            raise RequestRefused("404 Not Found", "no such file")
        return HttpResponse("200 OK", *_FILES[name], HEADERS)

    def _disagreement(self) -> dict[str, object]:
        """Return where the nodes disagree, and how many others say the same as the first one of whom.

        However many browsers want to know, the members are asked once.
        """
        node = next(iter(self._nodes.values()))
        with self._poll_lock:
            version = node.history.version
            if version != self._polled_version or monotonic() - self._polled_at > _CACHE_S:
                opinions, subjects = survey_members(node), {each.member for each in node.history}
                says = {str(subject): opinions.count_agreeing(subject) for subject in subjects}
                self._cached_disagreement = {"lines": describe_survey(opinions), "says": says}
                self._polled_at, self._polled_version = monotonic(), version
            return self._cached_disagreement

    def _serve_member(self, what: str, given: Mapping[str, str]) -> HttpResponse:
        node, asked = self._nodes.get(given.get("node", "")), given.get("of", "")
        if node is None:
            raise RequestRefused("404 Not Found", "no such member")
        try:
            address = Address.parse(asked)
        except ValueError:
            raise RequestRefused("400 Bad Request", "expected an address") from None
        found = node.explain(address)
        if what == "story":
            among = explain.outage_condition(node, found)
            lines = [str(line) for line in explain.format_report(found, among)]
            return json_page(
                {"lines": lines, "said": member_text.format_member_report(found, inferred=among)}
            )
        if found.row is None:
            raise RequestRefused("404 Not Found", "no such member")
        if found.row.tombstone_status is not None:
            return json_page({"lines": [], "gone": found.row.tombstone_status})
        with self._read_lock:
            reading = node.read_table(address)
        verdicts = () if reading.inspection is None else reading.inspection.verdicts
        rows = [(escape_bytes(verdict.line), str(verdict.finding)) for verdict in verdicts[:_LINES_MAX]]
        return json_page({"failure": reading.failure, "lines": rows, "more": len(verdicts) - len(rows)})


def parse_query_string(environ: Environ) -> dict[str, str]:
    try:
        return dict(parse_qsl(environ["QUERY_STRING"], max_num_fields=8))
    except ValueError:
        raise RequestRefused("400 Bad Request", "too many fields") from None


def json_page(value: object) -> HttpResponse:
    return HttpResponse("200 OK", msgspec.json.encode(value), "application/json", HEADERS)

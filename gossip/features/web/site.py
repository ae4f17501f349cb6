"""The live web UI: static files, event streams, and JSON about members.

Everything is read-only and lives under `/page/`, except for the home page at `/`. Requests that make the
node contact its peers are serialised, and the poll of all members is cached, so that more browsers do not
mean more concurrent load on the cluster.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from time import monotonic
from typing import Any
from urllib.parse import parse_qsl

import msgspec
from gevent.lock import Semaphore

from gossip.common.presentation.disagreement_text import describe_survey
from gossip.core.host import parse_host_id
from gossip.core.wire.legacy_table import escape_bytes
from gossip.features.http.pages import HttpResponse
from gossip.features.web.cluster_feed import ClusterFeed
from gossip.features.web.event_feed import EventFeed
from gossip.features.web.host_report import describe_host
from gossip.server.api import RunningNode
from gossip.server.commands.survey import survey_members

_CACHE_S = 5.0  # how long a poll of the members is reused


_CONTENT_TYPES = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}
# Read at import, because an upgrade may replace the files while the node is running.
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
_NO_PROXY_BUFFERING = ("X-Accel-Buffering", "no")  # otherwise nginx buffers several KiB of the stream
_LINES_MAX = 2000  # of a raw table
_HOME_PAGES = {"ring": "index.html", "machines": "machines.html"}  # by the first word of the query string

type Environ = Mapping[str, Any]


class RequestRefused(Exception):
    """A request is answered with an error. The arguments are the HTTP status line and a one-line message."""


class WebSite:
    """Serve the web UI for `nodes`. `invitation` is the command line that adds another host.

    The home page is the cluster page for one node and the ring for several; `/?machines` and `/?ring` choose.
    """

    def __init__(self, nodes: Sequence[RunningNode], invitation: str = "") -> None:
        self._nodes = {str(node.address): node for node in nodes}
        self._cluster_feed = ClusterFeed(nodes[0], invitation)
        self._feed = EventFeed(nodes, self._cluster_feed)
        self._read_lock = Semaphore(1)  # one raw table at a time, across all browsers
        self._poll_lock = Semaphore(1)
        self._polled_at = 0.0
        self._polled_revision = -1
        self._cached_disagreement: dict[str, object] = {}

    @property
    def is_ring_open(self) -> bool:
        """Whether a browser is showing the ring view."""
        return self._feed.has_viewers

    def answer(self, environ: Environ) -> HttpResponse:
        """Return the response to a WSGI request. An invalid request gets an error page rather than an
        exception.
        """
        try:
            return self._serve(self._resource_name(environ), environ)
        except RequestRefused as refused:
            status, line = refused.args
            return HttpResponse(status, f"{line}\n".encode(), headers=HEADERS)

    def _resource_name(self, environ: Environ) -> str:
        """Return the request's path without `/page/`, or the file name of the home page."""
        default = _HOME_PAGES["ring" if len(self._nodes) > 1 else "machines"]
        home = _HOME_PAGES.get(environ["QUERY_STRING"].partition("&")[0], default)
        return environ["PATH_INFO"].removeprefix("/").removeprefix("page/") or home

    def _serve(self, name: str, environ: Environ) -> HttpResponse:
        """Return the event stream, JSON or static file called `name`. Raises RequestRefused."""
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
        """Poll the members. Return where their views differ, and how many agree with ours about each member.

        Blocks during the poll. The result is reused for `_CACHE_S`, unless the history changes.
        """
        node = next(iter(self._nodes.values()))
        with self._poll_lock:
            revision = node.history.revision
            if revision != self._polled_revision or monotonic() - self._polled_at > _CACHE_S:
                opinions = survey_members(node)
                subjects = {each.member for each in node.history}
                confirmations = {str(subject): opinions.count_agreeing(subject) for subject in subjects}
                self._cached_disagreement = {"lines": describe_survey(opinions), "says": confirmations}
                self._polled_at = monotonic()
                self._polled_revision = revision
            return self._cached_disagreement

    def _serve_member(self, resource: str, query: Mapping[str, str]) -> HttpResponse:
        """Return the report ("story") or the raw "table" of the member `of`, as obtained by the local `node`.

        Both addresses are in `query`. Reading a table contacts the member and blocks. Raises RequestRefused.
        """
        node = self._nodes.get(query.get("node", ""))
        subject = query.get("of", "")
        if node is None:
            raise RequestRefused("404 Not Found", "no such member")
        try:
            host = parse_host_id(subject)
        except ValueError:
            raise RequestRefused("400 Bad Request", "expected an address") from None
        report = node.explain(host)
        if resource == "story":
            return json_page(describe_host(node, report))
        if report.row is None:
            raise RequestRefused("404 Not Found", "no such member")
        if report.row.tombstone_status is not None:
            return json_page({"lines": [], "gone": report.row.tombstone_status})
        with self._read_lock:
            reading = node.read_table(report.address)
        verdicts = () if reading.inspection is None else reading.inspection.verdicts
        rows = [(escape_bytes(verdict.line), str(verdict.finding)) for verdict in verdicts[:_LINES_MAX]]
        return json_page({"failure": reading.failure, "lines": rows, "more": len(verdicts) - len(rows)})


def parse_query_string(environ: Environ) -> dict[str, str]:
    """Return a WSGI request's query parameters. Raises RequestRefused if there are more than eight."""
    try:
        return dict(parse_qsl(environ["QUERY_STRING"], max_num_fields=8))
    except ValueError:
        raise RequestRefused("400 Bad Request", "too many fields") from None


def json_page(value: object) -> HttpResponse:
    """Return `value` as a JSON response with the security headers."""
    return HttpResponse("200 OK", msgspec.json.encode(value), "application/json", HEADERS)

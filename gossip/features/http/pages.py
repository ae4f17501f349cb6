"""The monitoring endpoints: /metrics, /healthz, /readyz, /members and /sd.

To add one, give `HttpEndpoints` a method and an entry in `_routes`. Access by other web sites is checked
separately, in `cross_site`.
"""

from collections.abc import Callable, Iterator
from typing import NamedTuple
from urllib.parse import parse_qsl

import msgspec
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.exposition import CONTENT_TYPE_PLAIN_0_0_4
from prometheus_client.openmetrics import exposition as openmetrics

from gossip.common.util.slices import in_slices
from gossip.core.text import printable, split_at_second_tag
from gossip.core.views.models import (
    MemberView,
    build_prometheus_labels,
    classify_health,
    filter_former_members,
)
from gossip.core.views.selection import Query, Service, build_query, is_monitored
from gossip.core.views.services import list_instances
from gossip.core.wire.address import Address
from gossip.server.api import RunningNode
from gossip.server.commands import as_json, overview
from gossip.server.directory import ALL_HOSTS, EXPECTED_HOSTS, Index, Topic
from gossip.server.problems.readiness import Readiness

CATALOG_PREFIX = "/v1/"
_TEXT = "text/plain; charset=utf-8"
_ECHO_MAX = 60
_METHODS = ("GET", "HEAD", "OPTIONS")
_ALLOW = (("Allow", ", ".join(_METHODS)),)
PROBE_PATHS = ("/healthz", "/readyz")
_FIELDS_MAX = 16
_INDEX = """\
gossipd {node}

/metrics  metrics for Prometheus, as plain text or OpenMetrics
/healthz  200 if the node is healthy; otherwise 503 and the reason
/readyz   200 if the node is ready and has joined; otherwise 503 and the reason
/members  the members as JSON, and those that died or left; /members?state=7 lists only those with state 7
/sd       the members as Prometheus targets; filter with /sd?port_tag=metrics&role=api
          /sd?service=shop lists the instances of a named service
/v1/...   Consul's read-only catalog API, if this node defines services
"""


class HttpResponse(NamedTuple):
    """An HTTP response. `status` is a full status such as "200 OK". A `stream`, if set, replaces `body`."""

    status: str
    body: bytes
    content_type: str = _TEXT
    headers: tuple[tuple[str, str], ...] = ()
    stream: Iterator[bytes] | None = None


class HttpEndpoints:
    """Routes requests to one node's endpoints."""

    def __init__(self, node: RunningNode, readiness: Readiness, registry: CollectorRegistry) -> None:
        self._node = node
        self._readiness = readiness
        self._registry = registry
        self._routes: dict[str, Callable[[str, str], HttpResponse]] = {
            "/": self._index,
            "/metrics": self._metrics,
            "/healthz": lambda query, accept: _status_response(self._readiness.why_unhealthy(), "ok"),
            "/readyz": lambda query, accept: _status_response(self._readiness.why_not_ready(), "ready"),
            "/members": self._members,
            "/sd": self._targets,
        }

    def respond(self, method: str, path: str, query: str, accept: str) -> HttpResponse:
        """Call the handler for `path`. Returns 404 for an unknown path, and 405 for an unknown method.

        Load balancers such as HAProxy probe with OPTIONS, so the probes answer it as they answer GET. No
        response has CORS headers, so a browser's preflight request still fails.

        `accept` is the request's Accept header.
        """
        handler = self._routes.get(path)
        if method == "OPTIONS" and (handler is not None or path == "*"):
            is_probe = handler is not None and path in PROBE_PATHS
            response = self._routes[path](query, accept) if is_probe else HttpResponse("200 OK", b"")
            return response._replace(headers=_ALLOW)
        if handler is None and path.startswith(CATALOG_PREFIX):  # otherwise the catalog would have answered
            advice = "Consul's catalog API is off, because this node defines nothing under [services]"
            return text_response("501 Not Implemented", f"{sanitize(path)}: {advice}")
        if handler is None:
            return text_response(
                "404 Not Found", f"no such page: {sanitize(path)}; available: {', '.join(self._routes)}"
            )
        if method not in _METHODS:
            problem = f"{sanitize(method)}: expected GET, HEAD or OPTIONS"
            return text_response("405 Method Not Allowed", problem)._replace(headers=_ALLOW)
        return handler(query, accept)

    def _index(self, query: str, accept: str) -> HttpResponse:
        """Serve /: a plain-text list of the endpoints."""
        name = overview.local_name(self._node)
        address = self._node.status().own.address
        return HttpResponse("200 OK", _INDEX.format(node=f"{name} {address}".lstrip()).encode())

    def _metrics(self, query: str, accept: str) -> HttpResponse:
        """Serve /metrics, as OpenMetrics if the client accepts that, otherwise as Prometheus text."""
        if "application/openmetrics-text" in accept:
            body = openmetrics.generate_latest(self._registry)  # type: ignore[no-untyped-call]
            return HttpResponse("200 OK", body, openmetrics.CONTENT_TYPE_LATEST)
        return HttpResponse("200 OK", generate_latest(self._registry), CONTENT_TYPE_PLAIN_0_0_4)

    def _members(self, query: str, accept: str) -> HttpResponse:
        """Serve /members: live and former members as JSON, optionally filtered by `?state=DIGIT`."""
        try:
            params = dict(parse_qsl(query, keep_blank_values=True, max_num_fields=8))
        except ValueError:  # too many fields
            params = {"": ""}
        state = params.pop("state", "")
        if params or (query and state not in tuple("0123456789")):
            return text_response(
                "400 Bad Request", f"?{sanitize(query)}: expected no query, or ?state= and one digit"
            )
        everyone = [*self._node.members(), *filter_former_members(self._node.blacklist())]
        members = [view for view in everyone if not state or view.entry.state == int(state)]
        return HttpResponse(
            "200 OK", as_json.encode_members(members).encode("ascii") + b"\n", "application/json"
        )

    def _targets(self, query: str, accept: str) -> HttpResponse:
        """Serve /sd: the members with the queried tags, as targets for Prometheus's `http_sd_configs`.

        `port_tag` names the tag that holds each target's port. `service` names a service if this node defines
        it, and is otherwise a tag. Returns 503 while the member list may be incomplete, so that Prometheus
        keeps its previous targets.
        """
        problem = self._readiness.why_not_discoverable()
        if problem is not None:
            return _status_response(problem, "")
        try:
            params = parse_qsl(query, keep_blank_values=True, strict_parsing=True, max_num_fields=_FIELDS_MAX)
        except ValueError:
            return text_response(
                "400 Bad Request", f"?{sanitize(query)}: expected TAG=VALUE pairs separated by &"
            )
        tags = dict(params)
        if len(tags) < len(params):
            return text_response("400 Bad Request", f"?{sanitize(query)}: expected each name once")
        port_tag = tags.pop("port_tag", None)
        if port_tag == "":
            return text_response(
                "400 Bad Request", "?port_tag=: expected the name of the tag that has the port"
            )
        tags.pop("keep_ill", None)  # it asks for what is always listed, and must not count as a tag
        directory = self._node.directory
        policy = directory.policy
        if service := policy.find_service(name := tags.get("service", "")):
            del tags["service"]
        elif name and policy.services and not directory.list_values("service"):
            return text_response("400 Bad Request", policy.describe_unknown_service(sanitize(name)))
        wanted = build_query(tags, port_tag)
        for name, value in wanted.tags:
            two = split_at_second_tag(value or "")  # two filters joined by something other than &
            if two and not service and not directory.revision_of(_find_topic(Query(((name, value),)))):
                both = f"?{sanitize(name)}={sanitize(two[0])}&{sanitize(two[1])}"
                problem = f"?{sanitize(query)}: no member has this tag; for two tags, write {both}"
                return text_response("400 Bad Request", problem)
        topic = (Index.SERVICE, service.name) if service else _find_topic(wanted)

        def build() -> bytes:
            hosts = directory.list_hosts(topic) + directory.list_hosts(EXPECTED_HOSTS)
            return _encode_targets(hosts, service or Service(""), wanted)

        revision = directory.revision_of(topic, with_state=True), directory.revision_of(EXPECTED_HOSTS)
        body = directory.remember(("/sd", query), revision, build, lambda body: len(body) + len(query))
        return HttpResponse("200 OK", body, "application/json")


def _find_topic(query: Query) -> Topic:
    """Return a topic that has all hosts that match a query."""
    return next(((name.lower(), value.lower()) for name, value in query.tags if value), ALL_HOSTS)


def _encode_targets(hosts: list[MemberView], service: Service, filters: Query) -> bytes:
    """Encode a service's instances as targets, this node first. Monitoring needs them whatever their health.

    A nameless service stands for all members. A port tag in `filters` replaces the instances' ports.
    """
    instances = list_instances(service, in_slices(sorted(hosts, key=lambda view: not view.is_own)))
    monitored = (each for each in instances if each.is_fallback or is_monitored(each.member))
    chosen = [each for each in monitored if filters.matches(each.tags)]
    groups = {}
    for instance in in_slices(chosen):
        view = instance.member
        host, gossip_port = view.entry.address
        port = int(view.tags[filters.port_tags[0]]) if filters.port_tags else instance.port or gossip_port
        labels = _labels(view) | ({"__meta_gossipd_service": service.name} if service.name else {})
        groups[view.address, port] = {"targets": [str(Address(host, port))], "labels": labels}
    return msgspec.json.encode([*groups.values()])


def _labels(view: MemberView) -> dict[str, str]:
    """Return a member's Prometheus meta labels."""
    entry = view.entry
    health = classify_health(view.unhealthy_reason, view.drained, is_starting=view.is_only_starting)
    return build_prometheus_labels(
        str(entry.address), view.name or "", entry.state, view.status, view.tags, health
    )


def _status_response(problem: str | None, ok_text: str) -> HttpResponse:
    """Return 200 with `ok_text` if `problem` is None, otherwise 503 with the problem."""
    if problem is None:
        return text_response("200 OK", ok_text)
    return text_response("503 Service Unavailable", problem)


def text_response(status: str, line: str) -> HttpResponse:
    """Return a plain-text response of one line."""
    return HttpResponse(status, f"{line}\n".encode())


def sanitize(text: str) -> str:
    """Return client-supplied text as truncated, printable ASCII that is safe to echo."""
    return printable(ascii(text[:_ECHO_MAX])[1:-1], _ECHO_MAX)

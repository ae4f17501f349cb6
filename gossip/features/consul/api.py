"""Route and validate requests for Consul's API.

A parameter is either honoured, known to make no difference here, or refused. None is dropped, because the
client would take the unfiltered answer for a filtered one.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from time import monotonic
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qs

import msgspec
from gevent.lock import Semaphore

from gossip.features.consul.blocking import Answer, Indexes
from gossip.features.consul.catalog import Catalog
from gossip.features.http.pages import CATALOG_PREFIX, HttpResponse, sanitize, text_response
from gossip.features.http.server import CLIENT_KEY, LONG_POLLS_MAX
from gossip.server.api import RunningNode
from gossip.server.directory import ALL_HOSTS, ALL_SERVICES, Index, Topic

_WAIT_DEFAULT_S: Final = 300.0  # both as in Consul
_WAIT_MAX_S: Final = 600.0
_FIELDS_MAX: Final = 64
_UNITS_S: Final = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3600}
_DURATION_PART: Final = re.compile(
    rf"([0-9]{{1,20}}(?:\.[0-9]{{0,20}})?|\.[0-9]{{1,20}})({'|'.join(_UNITS_S)})"
)
_BOOLEANS: Final = {"": True, "1": True, "t": True, "true": True, "0": False, "f": False, "false": False}
# Every node answers from its own view and has no ACLs, so consistency modes and tokens change nothing.
# `near` only sorts.
_IGNORED_PARAMETERS: Final = ("stale", "max_stale", "consistent", "cached", "token", "near")
_COMMON_PARAMETERS: Final = ("index", "wait", "pretty", *_IGNORED_PARAMETERS)
_ONLY_VALUES: Final = {"ns": "default", "partition": "default"}
_HEADER_PARAMETERS: Final = {"HTTP_X_CONSUL_NAMESPACE": "ns", "HTTP_X_CONSUL_PARTITION": "partition"}
_FILTERS_UNLESS_EMPTY: Final = ("filter", "node-meta", "peer")


class _Question(NamedTuple):
    """Everything in a request that decides the body of its answer. `path` is a key of `_ENDPOINTS`."""

    path: str
    service: str
    tags: frozenset[str]
    only_passing: bool
    is_pretty: bool

    @property
    def topic(self) -> Topic:
        """The hosts on which the answer depends."""
        if self.service:
            return Index.SERVICE, self.service
        return ALL_SERVICES if self.path == "catalog/services" else ALL_HOSTS


class _Endpoint(NamedTuple):
    """How to answer one path, given the catalog, the question and the answer's index.

    An endpoint that `can_block` describes the cluster: it has an index, and needs a complete member list. The
    others get a catalog of this node alone.
    """

    build: Callable[[Catalog, _Question, int], object]
    filters: Sequence[str] = ()
    can_block: bool = True


_ENDPOINTS: Final = {
    "catalog/services": _Endpoint(lambda catalog, asked, index: catalog.list_services()),
    "catalog/service/NAME": _Endpoint(
        lambda catalog, asked, index: catalog.list_instances(asked.service, asked.tags, index),
        ["tag", "passing"],
    ),
    "catalog/nodes": _Endpoint(lambda catalog, asked, index: catalog.list_nodes(index)),
    "catalog/datacenters": _Endpoint(lambda catalog, asked, index: [catalog.datacenter], can_block=False),
    "health/service/NAME": _Endpoint(
        lambda catalog, asked, index: catalog.list_health(
            asked.service, asked.tags, index, only_passing=asked.only_passing
        ),
        ["tag", "passing"],
    ),
    "health/state/any": _Endpoint(lambda catalog, asked, index: catalog.list_checks(index)),
    "agent/self": _Endpoint(lambda catalog, asked, index: catalog.describe_agent(), can_block=False),
    "status/leader": _Endpoint(lambda catalog, asked, index: catalog.hosts[0].address, can_block=False),
}


class ConsulApi:
    """Serves the paths under /v1/ for one node.

    While `why_not_discoverable` returns a reason, the catalog answers 503, so that clients keep their lists.
    """

    def __init__(self, node: RunningNode, why_not_discoverable: Callable[[], str | None]) -> None:
        self._why_not_discoverable = why_not_discoverable
        self._node = node
        self._indexes = Indexes()
        self._lock = Semaphore()  # rendering yields, and the clients that one change wakes share its result

    def answer(self, environ: Mapping[str, Any]) -> HttpResponse:
        """Answer a WSGI request of `HttpServer`. A blocking query returns after a change or its `wait`."""
        method = environ["REQUEST_METHOD"]
        if method not in ("GET", "HEAD"):
            problem = f"{sanitize(method)}: gossipd's catalog is read-only; define services under [services]"
            return text_response("405 Method Not Allowed", problem)._replace(
                headers=(("Allow", "GET, HEAD"),)
            )
        path, service = _split_path(environ["PATH_INFO"])
        if path not in _ENDPOINTS:
            served = ", ".join(CATALOG_PREFIX + each for each in _ENDPOINTS)
            problem = f"{sanitize(environ['PATH_INFO'])}: of Consul's API, gossipd serves only {served}"
            return text_response("501 Not Implemented", problem)  # clients read 404 as "no such key"
        endpoint = _ENDPOINTS[path]
        try:
            parameters = _parse_parameters(
                environ, endpoint.filters, self._node.config.current.http.datacenter
            )
            question = _parse_question(path, service, parameters)
            seen_index = _parse_index(parameters.get("index", [""])[0])
            wait_s = _parse_wait_s(parameters.get("wait", [""])[0])
        except ValueError as error:
            return text_response("400 Bad Request", str(error))
        if not endpoint.can_block:
            own = Catalog(self._node.directory, (Index.ADDRESS, self._node.address.label))
            return HttpResponse("200 OK", _render(own, question, 0), "application/json")
        client = environ[CLIENT_KEY]
        deadline = monotonic() + wait_s
        while not (why := self._why_not_discoverable()):
            changed = self._node.directory.watch(question.topic)
            index, body = self._read(question, seen_index)
            if index == seen_index and not client.begin_long_poll():
                return text_response("429 Too Many Requests", f"{LONG_POLLS_MAX} clients are already waiting")
            if (
                index != seen_index
                or monotonic() >= deadline
                or not client.wait(changed, deadline - monotonic())
            ):
                return HttpResponse("200 OK", body, "application/json", _build_index_headers(index))
        return text_response("503 Service Unavailable", why)

    def _read(self, question: _Question, seen_index: int) -> Answer:
        """Return the current answer, whose index is not below the client's unless that one is absurd."""

        def build() -> Answer:
            # Some clients take the index of the list of services as the signal to read the instances again.
            salt = b"%d" % revision if question.topic == ALL_SERVICES else b""
            render = partial(_render, Catalog(directory, question.topic), question)
            return self._indexes.build_answer(question, render, salt)

        with self._lock:
            directory = self._node.directory
            if self._indexes.overtake(question, seen_index):
                directory.forget((self, question))
            revision = directory.revision_of(question.topic)
            return directory.remember(
                (self, question), revision, build, lambda answer: len(answer.body) + len(repr(question))
            )


def _render(catalog: Catalog, question: _Question, index: int) -> bytes:
    body = msgspec.json.encode(_ENDPOINTS[question.path].build(catalog, question, index), order="sorted")
    return msgspec.json.format(body, indent=4) + b"\n" if question.is_pretty else body


def _split_path(full_path: str) -> tuple[str, str]:
    """Return a path in the form of `_ENDPOINTS`, and the lower-case name of the service in it, or ""."""
    path = full_path.removeprefix(CATALOG_PREFIX)
    parent, _, name = path.rpartition("/")
    return (f"{parent}/NAME", name.lower()) if name and f"{parent}/NAME" in _ENDPOINTS else (path, "")


def _parse_parameters(
    environ: Mapping[str, Any], filters: Sequence[str], datacenter: str
) -> dict[str, list[str]]:
    """Return a request's parameters. Raises ValueError for one that is not common or in `filters`."""
    try:
        parameters = parse_qs(environ["QUERY_STRING"], keep_blank_values=True, max_num_fields=_FIELDS_MAX)
    except ValueError:
        raise ValueError(f"expected at most {_FIELDS_MAX} parameters") from None
    for header, name in _HEADER_PARAMETERS.items():
        parameters.setdefault(name, []).append(environ.get(header, ""))
    for name, values in parameters.items():
        if name == "dc":
            if other := next((each for each in values if each.lower() not in ("", datacenter)), ""):
                raise ValueError(
                    f"?dc={sanitize(other)}: this node has only {datacenter}; set http.datacenter"
                )
        elif name in _ONLY_VALUES:
            only = _ONLY_VALUES[name]
            if other := next((each for each in values if each not in ("", only)), ""):
                raise ValueError(f"?{name}={sanitize(other)}: gossipd has only {only}; omit the parameter")
        elif name not in (*_COMMON_PARAMETERS, *filters) and (
            any(values) or name not in _FILTERS_UNLESS_EMPTY
        ):
            advice = "omit it, and define a service under [services] that selects what you need"
            raise ValueError(f"?{sanitize(name)}: gossipd does not support this parameter here; {advice}")
    return parameters


def _parse_question(path: str, service: str, parameters: Mapping[str, list[str]]) -> _Question:
    """Return what a request asks. Raises ValueError."""
    passing = {_BOOLEANS.get(each.lower()) for each in parameters.get("passing", ["false"])}
    if passing not in ({True}, {False}):
        raise ValueError("?passing: expected no value, true or false")
    tags = frozenset(filter(None, parameters.get("tag", ())))
    return _Question(path, service, tags, only_passing=True in passing, is_pretty="pretty" in parameters)


def _parse_index(text: str) -> int:
    """Parse `?index`; 0 means none. Raises ValueError."""
    if not re.fullmatch(r"[0-9]{0,20}", text):
        raise ValueError(f"?index={sanitize(text)}: expected the X-Consul-Index of an earlier answer")
    return int(text or 0)


def _parse_wait_s(text: str) -> float:
    """Parse `?wait`, a duration in Go's syntax. Raises ValueError."""
    if text != "0" and _DURATION_PART.sub("", text):
        raise ValueError(f"?wait={sanitize(text)}: expected a duration with a unit, such as 30s or 5m")
    seconds = sum(float(number) * _UNITS_S[unit] for number, unit in _DURATION_PART.findall(text))
    return min(seconds or _WAIT_DEFAULT_S, _WAIT_MAX_S)


def _build_index_headers(index: int) -> tuple[tuple[str, str], ...]:
    """Return Consul's headers. Each node is the authority for its own view, so it counts as the leader."""
    return (
        ("X-Consul-Index", str(index)),
        ("X-Consul-KnownLeader", "true"),
        ("X-Consul-LastContact", "0"),
        ("X-Consul-Effective-Consistency", "leader"),
    )

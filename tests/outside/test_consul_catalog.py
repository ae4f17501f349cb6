"""Real Traefik and Prometheus discover a service through the catalog API, and a real Consul is the model.

The last test prints the time from a drain to Traefik's last request, with gossipd and with Consul:

    make outside ARGS="tests/outside/test_consul_catalog.py -m long -s"
"""

import json
import re
import statistics
import subprocess
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from gossip.common.control.client import open_client
from tests.outside.programs import conda
from tests.support.doc_samples import prometheus_samples
from tests.support.polling import wait_until
from tests.support.processes import HOST, ROOT, HeadlessNode, Spawn, free_ports, settings

MANUAL = (ROOT / "docs" / "CONSUL.md").read_text()
NODE_TOML, TRAEFIK_YAML = re.findall(r"^```\w+\n(.*?)^```$", MANUAL, re.MULTILINE | re.DOTALL)
(PROMETHEUS_YAML,) = prometheus_samples("Scraping a service through the catalog")
CONSUL_TAGS = ["traefik.enable=true", "traefik.http.routers.shop.rule=Host(`shop.example.org`)"]
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
TRIALS = 25


def request(port: int, path: str, method: str = "GET", data: object = None) -> tuple[Any, Any]:
    """Return the headers and the JSON of a response, or twice None if the request fails."""
    body = None if data is None else json.dumps(data).encode()
    asked = urllib.request.Request(
        f"http://{HOST}:{port}{path}", body, {"Host": "shop.example.org"}, method=method
    )
    with suppress(OSError), OPENER.open(asked, timeout=60) as reply:
        return reply.headers, json.loads(reply.read() or "true")
    return None, None


def fetch(port: int, path: str, method: str = "GET", data: object = None) -> Any:
    return request(port, path, method, data)[1]


class Backend(ThreadingHTTPServer):
    """An application that answers with its port. `/health` fails unless it `is_healthy`."""

    is_healthy = True
    last_request_at = 0.0

    def __init__(self) -> None:
        (self.port,) = free_ports(1)
        super().__init__((HOST, self.port), _Application)
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def close(self) -> None:
        self.shutdown()
        self.server_close()


class _Application(BaseHTTPRequestHandler):
    server: Backend

    def do_GET(self) -> None:
        if self.path == "/":
            self.server.last_request_at = time.monotonic()
        self.send_response(503 if self.path == "/health" and not self.server.is_healthy else 200)
        self.end_headers()
        self.wfile.write(b"%d" % self.server.port)

    def log_message(self, *_: object) -> None:
        pass


class Site:
    """Starts programs on loopback, and stops them when `stack` closes."""

    def __init__(self, home: Path, spawn: Spawn, stack: ExitStack) -> None:
        self._home = home
        self._spawn = spawn
        self._stack = stack
        self._seed = ""
        self._members: dict[int, str] = {}  # gossip addresses, by the backend's port

    def _run(self, *command: object) -> None:
        log = self._stack.enter_context((self._home / "programs.log").open("ab"))
        process = subprocess.Popen([*map(str, command)], cwd=self._home, stdout=log, stderr=log, env={})
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)

    def wait_for(self, read: Callable[[], object], wanted: object) -> None:
        log = self._home / "programs.log"
        wait_until(lambda: read() == wanted, lambda: f"{read()} != {wanted}\n{log.read_text()[-2000:]}", 120)

    def start_backend(self) -> Backend:
        return self._stack.enter_context(closing(Backend()))

    def start_catalog(self) -> int:
        """Start the node that defines the service, and return its HTTP port."""
        port, http = free_ports(2)
        (self._home / "lb.toml").write_text(NODE_TOML.replace("5101", str(http)))
        self._seed = self._spawn(HeadlessNode, port, "--config", "lb.toml", "--name", "lb").address
        return http

    def start_member(self, backend: Backend) -> HeadlessNode:
        values = settings(
            node__join=self._seed,
            node__name=f"web-{backend.port}",
            tags__role="web",
            tags__http=backend.port,
            checks__shop=f"http://{HOST}:{backend.port}/health",
            health__every_s=0.5,
            health__timeout_s=60,
        )
        member = self._spawn(HeadlessNode, *free_ports(1), *values)
        self._members[backend.port] = member.address
        return member

    def command_member(self, backend: Backend, line: str) -> None:
        # By address, as for Consul's agents: a search by name would first greet every node on this host.
        with closing(open_client(self._members[backend.port])) as client:
            assert client.request(do="run", line=line)["ok"]

    def start_consul(self, backend: Backend | None, join: int = 0) -> tuple[int, int]:
        """Start a server, or a client that joins one. Return its HTTP port and its gossip port."""
        http, lan, rpc = free_ports(3)
        config: dict[str, Any] = {
            "node_name": f"consul-{http}",
            "bind_addr": HOST,
            "client_addr": HOST,
            "disable_update_check": True,
            "connect": {"enabled": False},
            "ports": {"http": http, "serf_lan": lan, "server": rpc, "dns": -1, "grpc": -1, "serf_wan": -1},
        }
        if backend is not None:
            check = {"http": f"http://{HOST}:{backend.port}/health", "interval": "1s"}
            service = {"name": "shop", "address": HOST, "port": backend.port, "tags": CONSUL_TAGS}
            config["service"] = service | {"meta": {"role": "web"}, "check": check}
        path = self._home / f"consul-{http}.json"
        path.write_text(json.dumps(config))
        role = [f"-retry-join={HOST}:{join}", f"-data-dir=consul-{http}"] if join else ["-dev"]
        self._run(conda("consul", "consul"), "agent", f"-config-file={path}", *role)
        self.wait_for(lambda: bool(fetch(http, "/v1/status/leader")), True)
        return http, lan

    def start_traefik(self, catalog: int) -> tuple[int, Callable[[], set[int]]]:
        """Return Traefik's port, and a function that returns the ports of its servers."""
        port, api = free_ports(2)
        own = {
            "global": {"checkNewVersion": False, "sendAnonymousUsage": False},
            "entryPoints": {"web": {"address": f"{HOST}:{port}"}, "traefik": {"address": f"{HOST}:{api}"}},
            "api": {"insecure": True, "dashboard": False},
        }
        lines = "".join(f"{key}: {json.dumps(value)}\n" for key, value in own.items())
        path = self._home / f"traefik-{port}.yml"
        path.write_text(lines + TRAEFIK_YAML.replace("5101", str(catalog)))
        self._run(conda("traefik", "traefik"), f"--configFile={path}")

        def list_servers() -> set[int]:
            service = fetch(api, "/api/http/services/shop@consulcatalog") or {}
            return {int(url.rpartition(":")[2]) for url in service.get("serverStatus", ())}

        return port, list_servers

    def start_prometheus(self, catalog: int) -> Callable[[], set[int]]:
        """Return a function that returns the ports of Prometheus's targets."""
        (port,) = free_ports(1)
        # Prometheus pauses for this long between blocking queries; the default is 30 s.
        config = PROMETHEUS_YAML.replace("5101", f"{catalog}\n        refresh_interval: 1s")
        (self._home / "prometheus.yml").write_text(config)
        self._run(conda("prometheus", "prometheus"), f"--web.listen-address={HOST}:{port}")

        def list_targets() -> set[int]:
            targets = (fetch(port, "/api/v1/targets") or {}).get("data", {}).get("activeTargets", ())
            return {int(each["labels"]["instance"].rpartition(":")[2]) for each in targets}

        return list_targets


@pytest.fixture
def site(tmp_path: Path, spawn: Spawn) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(tmp_path, spawn, stack)


def test_traefik_and_prometheus_follow_a_join_a_failing_check_a_drain_and_a_kill(site: Site) -> None:
    steady, failing, drained, killed = (site.start_backend() for _ in range(4))
    catalog = site.start_catalog()
    for backend in (steady, failing, drained):
        site.start_member(backend)
    site.wait_for(lambda: len(fetch(catalog, "/v1/health/service/shop?passing") or ()), 3)
    port, list_servers = site.start_traefik(catalog)
    list_targets = site.start_prometheus(catalog)

    def expect(*backends: Backend, may_fail: bool = False) -> None:
        """Send requests until both programs list these backends. Then exactly these must answer."""

        def read() -> tuple[set[int], set[int]]:
            assert fetch(port, "/") or may_fail
            return list_servers(), list_targets()

        wanted = {each.port for each in backends}
        site.wait_for(read, (wanted, wanted))
        assert {fetch(port, "/") for _ in range(40)} == wanted

    expect(steady, failing, drained, may_fail=True)  # Traefik is still starting
    victim = site.start_member(killed)
    expect(steady, failing, drained, killed)
    failing.is_healthy = False
    expect(steady, drained, killed)
    site.command_member(drained, "drain")
    expect(steady, killed)
    victim.kill()
    killed.close()
    expect(steady, may_fail=True)


def describe_shape(value: Any, path: str = "") -> set[str]:
    """Return the path and type of every field. The keys of metadata are the user's, and are left out."""
    found = {f"{path}: {type(value).__name__}"}
    if isinstance(value, list):
        found = found.union(*(describe_shape(each, f"{path}[]") for each in value))
    elif isinstance(value, dict) and not path.endswith(("Meta", "Tags")):
        found = found.union(*(describe_shape(each, f"{path}.{key}") for key, each in value.items()))
    return found


def test_fields_and_headers_are_those_of_consul(site: Site) -> None:
    backend = site.start_backend()
    catalog = site.start_catalog()
    site.start_member(backend)
    consul, _ = site.start_consul(backend)
    for port in (catalog, consul):
        site.wait_for(lambda port=port: len(fetch(port, "/v1/health/service/shop?passing") or ()), 1)
    # What describes Consul's own internals, and the service that its servers register.
    omitted = {
        "agent/self": (".DebugConfig", ".Coord", ".Stats", ".Member.Protocol", ".Member.Delegate"),
        "catalog/services": (".consul",),
    }
    paths = "catalog/service/shop catalog/nodes catalog/datacenters health/service/shop health/state/any"
    for path in (*paths.split(), "status/leader", *omitted):
        our_headers, ours = request(catalog, f"/v1/{path}")
        their_headers, theirs = request(consul, f"/v1/{path}")
        wanted = {each for each in describe_shape(theirs) if not each.startswith(omitted.get(path, ()))}
        assert describe_shape(ours) == wanted, path
        names = {
            name.lower() for name in (*our_headers, *their_headers) if name.lower().startswith("x-consul")
        }
        assert all(name in our_headers and name in their_headers for name in names), path
        for name in {"content-type", *names} - {"x-consul-index"}:
            assert our_headers[name] == their_headers[name], path


class Balancer:
    """A Traefik in front of two backends, of which `drain` takes `backend` out of service or returns it."""

    def __init__(self, site: Site, catalog: int, backend: Backend, drain: Callable[[bool], object]) -> None:
        self._site = site
        self._backend = backend
        self._drain = drain
        self._port, self._list_servers = site.start_traefik(catalog)
        site.wait_for(lambda: len(self._list_servers()), 2)
        # Traefik applies at most one change in two seconds, and loads its configuration twice at its start.
        self._settled_at = time.monotonic() + 5

    def measure_drain(self) -> float:
        """Return the seconds from a drain to the last request that Traefik sends to the backend."""
        while time.monotonic() < self._settled_at:
            assert fetch(self._port, "/")
        self._site.wait_for(lambda: fetch(self._port, "/"), self._backend.port)
        began = time.monotonic()
        draining = threading.Thread(target=self._drain, args=(True,))
        draining.start()
        while time.monotonic() < self._backend.last_request_at + 1:
            assert fetch(self._port, "/") and time.monotonic() < began + 60
        draining.join()
        assert self._backend.port not in self._list_servers()
        seconds = self._backend.last_request_at - began
        self._drain(False)
        self._settled_at = time.monotonic() + 3.5  # the return waits up to a second for its turn
        return seconds


@pytest.mark.long
def test_a_drain_ends_the_requests_about_as_soon_as_with_consul(site: Site) -> None:
    backends = [site.start_backend() for _ in range(2)]
    drained = backends[0]
    catalog = site.start_catalog()
    for backend in backends:
        site.start_member(backend)
    server, lan = site.start_consul(None)
    agent, _ = (site.start_consul(backend, join=lan)[0] for backend in backends)
    with_gossipd = Balancer(
        site, catalog, drained, lambda on: site.command_member(drained, "drain" if on else "undrain")
    )
    with_consul = Balancer(
        site, server, drained, lambda on: fetch(agent, f"/v1/agent/maintenance?enable={on}", "PUT")
    )
    # Traefik's own reload takes most of the time and varies tenfold, so take many trials, in turns.
    ours = []
    theirs = []
    for _ in range(TRIALS):
        ours.append(with_gossipd.measure_drain())
        theirs.append(with_consul.measure_drain())
    for name, times in {"gossipd": ours, "Consul": theirs}.items():
        print(f"\n{name}: median {statistics.median(times):.3f} s, slowest {max(times):.3f} s")
    # A drain that waited for a round of gossip, or for Traefik's next poll, would take seconds longer.
    assert statistics.median(ours) < statistics.median(theirs) + 1

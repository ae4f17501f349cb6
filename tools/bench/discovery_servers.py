"""The servers of `discovery.py`: a node among synthetic members, and a Consul agent with equal instances."""

import json
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from hashlib import sha256
from http.client import HTTPConnection
from time import monotonic, time
from typing import NamedTuple

import dns.message
import gevent
from gevent import socket
from gevent.server import StreamServer

from gossip.core.wire.entry import Entry
from gossip.core.wire.health_tags import HealthFailure
from gossip.core.wire.record import Record, sign_record
from gossip.lab.load.target import HOST, free_ports
from gossip.server.net.server import open_listening_socket
from gossip.server.net.signatures import Ed25519
from tools.bench.fleet import SyntheticFleet
from tools.bench.servers import BenchError
from tools.launcher import launch, node_command

SERVICE_PORT = 8080
_START_TIMEOUT_S = 180.0
_TIMEOUT_S = 600.0
_LEAVE_GAP_S = 0.003


class DiscoveryServer(NamedTuple):
    """A process that serves HTTP and DNS on loopback. Each request has a connection of its own."""

    pid: int
    http_port: int
    dns_port: int

    def fetch(self, path: str, method: str = "GET", body: str | None = None) -> tuple[str, bytes]:
        """Return the X-Consul-Index and the body of an answer. Raise BenchError unless its status is 200."""
        connection = HTTPConnection(HOST, self.http_port)
        with socket.create_connection((HOST, self.http_port), _TIMEOUT_S) as connection.sock:
            connection.request(method, path, body, {"Connection": "close"})
            with connection.getresponse() as response:
                if response.status != 200:
                    raise BenchError(f"{path} has status {response.status}")
                return response.getheader("X-Consul-Index", ""), response.read()

    def resolve(self, service: str) -> None:
        """Ask for a service's SRV records by UDP. Raise BenchError if there are none."""
        query = dns.message.make_query(f"{service}.service.gossip", "SRV")
        with socket.socket(type=socket.SOCK_DGRAM) as sock:
            sock.settimeout(_TIMEOUT_S)
            sock.sendto(query.to_wire(), (HOST, self.dns_port))
            if not dns.message.from_wire(sock.recv(4096)).answer:
                raise BenchError(f"{service} has no SRV records")

    def count(self, path: str) -> int:
        """Return the length of a JSON answer."""
        return len(json.loads(self.fetch(path)[1]))


class ServiceFleet(SyntheticFleet):
    """Synthetic members. The first `size` are the instances of the service s0, the next of s1, and so on."""

    def __init__(
        self, members: list[Entry], size: int, further_tags: Mapping[str, str] | None = None
    ) -> None:
        self.members = members
        self._further_tags = further_tags or {}
        self._service_of = {each: f"s{number // size}" for number, each in enumerate(members)}
        self.services = [*dict.fromkeys(self._service_of.values())]
        super().__init__(members, [*map(self._sign, members)])
        self._listeners = {
            each: StreamServer(open_listening_socket(*each.address, 16), self.serve) for each in members
        }
        for listener in self._listeners.values():
            listener.start()
        gevent.spawn(self.broadcast_forever, 0)

    def _sign(
        self, member: Entry, failure: HealthFailure | None = None, *, is_leaving: bool = False
    ) -> Record:
        return sign_record(
            address=member.address,
            incarnation_ms=int(1000 * time()),
            state=0,
            name=f"host-{member.address.label}",
            tags={"app": self._service_of[member], "http": str(SERVICE_PORT), **self._further_tags},
            cluster="",
            secret=sha256(member.line).digest(),
            signatures=Ed25519(),
            is_leaving=is_leaving,
            health_failure=failure,
        )

    def drain(self, member: Entry) -> None:
        """Announce that a member is drained."""
        self.publish(self._sign(member, HealthFailure(int(time()), "drained", drained="")))

    def leave(self, members: Sequence[Entry]) -> None:
        """Let members leave gracefully, one after another."""
        for member in members:
            self.publish(self._sign(member, is_leaving=True))
            self._listeners.pop(member).close()
            self._table.remove(member.address)
            gevent.sleep(_LEAVE_GAP_S)


def wait_until(is_done: Callable[[], object], awaited: str) -> None:
    """Poll a server that may not answer yet. Raise BenchError after `_START_TIMEOUT_S`."""
    deadline = monotonic() + _START_TIMEOUT_S
    while monotonic() < deadline:
        with suppress(OSError, BenchError):
            if is_done():
                return
        gevent.sleep(0.5)
    raise BenchError(f"timed out waiting for {awaited}")


@contextmanager
def _run_server(command: Sequence[str], http_port: int, dns_port: int) -> Iterator[DiscoveryServer]:
    """Run a program in an empty directory for the duration of the block."""
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="gossipd-bench-"))
        process = stack.enter_context(launch(command, stdout=subprocess.DEVNULL, cwd=directory))
        stack.callback(process.kill)
        yield DiscoveryServer(process.pid, http_port, dns_port)


@contextmanager
def run_gossipd(fleet: ServiceFleet, *further_settings: str) -> Iterator[DiscoveryServer]:
    """Run a node with a data directory, which has joined the fleet and defines all its services."""
    gossip_port, http_port, dns_port = free_ports(3)
    settings = [f"http.listen={HOST}:{http_port}", f"dns.listen={HOST}:{dns_port}", "node.data_dir=data"]
    settings += [f"services.{name}={{tags={{app='{name}'}}, port_tag='http'}}" for name in fleet.services]
    options = [f"--set={each}" for each in (*settings, *further_settings)]
    command = node_command(f"{HOST}:{gossip_port}", str(fleet.members[0].address), options=options)
    with _run_server(command, http_port, dns_port) as server:
        wait_until(lambda: server.count("/sd?port_tag=http") == len(fleet.members), "the node to join")
        yield server


@contextmanager
def run_consul(members: Sequence[Entry]) -> Iterator[DiscoveryServer]:
    """Run an ordinary Consul server, with an instance of s0 and two checks for each member."""
    ports = dict(zip(("http", "dns", "serf_lan", "server"), free_ports(4), strict=True))
    command = ["consul", "agent", "-server", "-bootstrap", "-data-dir=data", "-node=bench", "-domain=gossip"]
    command += [f"-bind={HOST}", f"-client={HOST}", "-serf-wan-port=-1", "-hcl=disable_update_check = true"]
    command += [f"-hcl=ports {{ {name} = {port} }}" for name, port in ports.items()]
    with _run_server(command, ports["http"], ports["dns"]) as server:
        wait_until(lambda: server.count("/v1/status/leader"), "Consul to start")
        for member in members:
            tags = {"app": "s0", "http": str(SERVICE_PORT)}
            host = member.address.host
            checks = [{"Name": "host"}, {"Name": "s0", "ServiceID": "s0"}]
            node = {
                "Node": f"host-{member.address.label}",
                "Address": host,
                "NodeMeta": tags,
                "Service": {"Service": "s0", "Address": host, "Port": SERVICE_PORT, "Meta": tags},
                "Checks": [each | {"Status": "passing"} for each in checks],
            }
            server.fetch("/v1/catalog/register", "PUT", json.dumps(node))
        yield server

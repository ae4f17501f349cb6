"""Open connections with the round trips and CPU time of real TCP and TLS handshakes.

    client                                server
    SYN, repeated after 1, 2, 4 s   ->    the kernel answers, even if the process is paused
    ClientHello                     ->    accept; wait for admission; first half of the handshake
    second half of the handshake    <-
    Finished, with the first line   ->    second half of the handshake

The first line and its reply take another round trip, which the caller simulates. A request therefore takes
three round trips with TLS, and two without. Admission follows `gossip/server/net/tls/admission.py`: a few
handshakes begin at a time, so that heartbeats and acks run in between, and a client that waits too long is
shed. The server pays for accepting every connection, including those that it sheds. Like the real listener,
it pays less for a client that has given up before then.
"""

from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass

from gossip.core.wire.address import Address
from gossip.core.wire.reply import RequestFailure
from gossip.lab.sim.clock import Scheduler
from gossip.lab.sim.node import Endpoint
from tools.cpu_model.cpu import SharedCpus
from tools.cpu_model.network import PacketNetwork

_FIRST_SYN_RETRY_S = 1.0
_ADMITTED_AT_ONCE = 4
_ADMISSION_WAIT_SHARE = 1 / 6  # of `tls.handshake_timeout_s`

type ConnectCallback = Callable[[RequestFailure | None], None]


@dataclass(slots=True, eq=False)
class _Attempt:
    """A connection that is being opened. `done` is None once the client has its result."""

    client: Endpoint
    server: Endpoint
    done: ConnectCallback | None
    on_connect: Callable[[], None]
    generation: int = 0  # of the server's process when its kernel answered
    admitted_at: float = 0.0
    is_connected: bool = False  # the TCP handshake has completed

    def finish(self, failure: RequestFailure | None = None) -> None:
        """Pass the result to the client, unless it already has one."""
        done = self.done
        self.done = None
        if done is not None:
            done(failure)

    def time_out(self) -> None:
        self.finish(RequestFailure("timeout", is_connect_timeout=not self.is_connected))


class Handshakes:
    """Open the connections of a world. `accepted` counts the connections that each node has accepted."""

    def __init__(self, scheduler: Scheduler, network: PacketNetwork, cpus: SharedCpus) -> None:
        self.accepted: Counter[Address] = Counter()
        self._scheduler = scheduler
        self._network = network
        self._cpus = cpus
        self._half_s = cpus.limit.handshake_s / 2
        self._waiting: defaultdict[Address, dict[_Attempt, None]] = defaultdict(dict)  # by server, in order
        self._admitted: Counter[Address] = Counter()  # by server

    def connect(
        self,
        client: Endpoint,
        server: Endpoint,
        deadline: float,
        done: ConnectCallback,
        on_connect: Callable[[], None] = lambda: None,
    ) -> Callable[[], None]:
        """Open a connection, with TLS if the client's settings have it.

        Call `done` once, at the virtual time `deadline` at the latest: with a failure, or else with None.
        Call `on_connect` after the TCP handshake. Return a function with which the client gives up earlier,
        as if it had timed out.
        """
        attempt = _Attempt(client, server, done, on_connect)
        self._scheduler.call_at(deadline, attempt.time_out)
        self._send_syn(attempt, _FIRST_SYN_RETRY_S)
        return attempt.time_out

    def _send_syn(self, attempt: _Attempt, retry_s: float) -> None:
        """Begin the TCP handshake, and repeat that after `retry_s` if nothing answers."""
        if attempt.done is None:
            return
        network = self._network
        client = attempt.client.address
        server = attempt.server
        now = self._scheduler.now
        reason = network.firewall(client, server.address)
        if reason is None and (server.silent or network.is_blocked(client, server.address)):
            reason = "timeout"
        is_lost = bool(network.packet_loss) and (
            network.draw_packet_loss(client, server.address)  # the SYN
            or network.draw_packet_loss(server.address, client)  # its answer
        )
        if reason == "timeout" or is_lost:
            self._scheduler.call_at(now + retry_s, lambda: self._send_syn(attempt, 2 * retry_s))
            return
        answered_at = now + 2 * network.draw_latency_s(client, server.address)
        if reason is not None or not server.alive:
            failure = RequestFailure(reason or "refused")
            self._scheduler.call_at(answered_at, lambda: attempt.finish(failure))
        else:
            attempt.generation = server.generation
            self._scheduler.call_at(answered_at, lambda: self._begin(attempt))

    def _begin(self, attempt: _Attempt) -> None:
        """Continue on an established TCP connection."""
        attempt.is_connected = True
        attempt.on_connect()
        limit = self._cpus.limit
        if attempt.client.settings.tls.mode == "off":
            self.accepted[attempt.server.address] += 1
            self._serve(attempt, limit.accept_s, attempt.finish)
            return

        def arrive() -> None:
            self.accepted[attempt.server.address] += 1
            self._serve(attempt, limit.drop_s, accept)

        def accept() -> None:
            if attempt.done is not None:
                rest_s = limit.accept_s - limit.drop_s
                self._cpus.extend_job(attempt.server.address, rest_s, lambda: self._queue(attempt))

        self._cpus.run(
            attempt.client.address, self._half_s, lambda: self._send(attempt.client, attempt.server, arrive)
        )

    def _queue(self, attempt: _Attempt) -> None:
        """Let an accepted client wait for admission, and shed it if that takes too long."""
        server = attempt.server
        waiting = self._waiting[server.address]
        waiting[attempt] = None
        self._admit(server.address)

        def shed() -> None:
            if attempt in waiting:
                del waiting[attempt]
                failure = RequestFailure("timeout", is_shed=True)
                self._serve(attempt, self._cpus.limit.shed_s, lambda: self._fail(attempt, failure))

        if attempt in waiting:
            wait_s = _ADMISSION_WAIT_SHARE * server.settings.tls.handshake_timeout_s
            self._scheduler.call_at(self._scheduler.now + wait_s, shed)

    def _admit(self, server: Address) -> None:
        """Begin the handshakes of the clients that have waited longest. Skip those that have given up."""
        waiting = self._waiting[server]
        while waiting and self._admitted[server] < _ADMITTED_AT_ONCE:
            attempt = next(iter(waiting))
            del waiting[attempt]
            if attempt.done is not None:
                self._answer_hello(attempt)

    def _answer_hello(self, attempt: _Attempt) -> None:
        """Run the server's first half of the handshake, and then admit the next client."""
        server = attempt.server
        self._admitted[server.address] += 1
        attempt.admitted_at = self._scheduler.now

        def answered() -> None:
            self._admitted[server.address] -= 1
            self._admit(server.address)
            if not server.silent:
                self._send(server, attempt.client, lambda: self._complete(attempt))

        self._cpus.run(server.address, self._half_s, answered)

    def _complete(self, attempt: _Attempt) -> None:
        """Run the second half of the handshake at both ends, unless either end has given up."""

        def verify_client() -> None:
            took_s = self._scheduler.now - attempt.admitted_at
            if took_s > attempt.server.settings.tls.handshake_timeout_s:
                self._fail(attempt, RequestFailure("reset"))
            else:
                self._serve(attempt, self._half_s, attempt.finish)

        if attempt.done is not None:
            self._cpus.run(attempt.client.address, self._half_s, verify_client)

    def _serve(self, attempt: _Attempt, cost_s: float, proceed: Callable[[], None]) -> None:
        """Run a job on the server and then `proceed`, unless the server's process has stopped."""
        server = attempt.server

        def check() -> None:
            if server.generation == attempt.generation:
                proceed()
            elif not server.silent:
                self._fail(attempt, RequestFailure("reset"))

        self._cpus.run(server.address, cost_s, check)

    def _fail(self, attempt: _Attempt, failure: RequestFailure) -> None:
        """Send a failure from the server to the client."""
        self._send(attempt.server, attempt.client, lambda: attempt.finish(failure))

    def _send(self, sender: Endpoint, receiver: Endpoint, arrive: Callable[[], None]) -> None:
        """Call `arrive` after the delay of the link, unless the link is blocked."""
        if not self._network.is_blocked(sender.address, receiver.address):
            delay_s = self._network.draw_delay_s(sender.address, receiver.address)
            self._scheduler.call_at(self._scheduler.now + delay_s, arrive)

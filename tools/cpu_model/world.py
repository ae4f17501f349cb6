"""A simulated world in which work takes CPU time, and connections begin with handshakes."""

import dataclasses
from collections.abc import Callable
from functools import partial
from math import inf

from msgspec.structs import replace

from gossip.core.effects import SendRequest
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RawReply, RequestFailure
from gossip.lab.sim.network import PullCallback, PullOutcome, run_pull
from gossip.lab.sim.node import Endpoint, SimNode
from gossip.lab.sim.scenario import Links
from tools.cpu_model.cpu import CpuLimit, SharedCpus
from tools.cpu_model.handshakes import ConnectCallback, Handshakes
from tools.cpu_model.network import PacketNetwork, PacketStreams
from tools.scripted_world import ScriptedWorld


class CpuLimitedWorld(ScriptedWorld):
    """A world whose nodes share the cores of `cpu_limit` (`cpu.py`), and connect as in `handshakes.py`."""

    network_class = PacketNetwork
    streams_class = PacketStreams
    network: PacketNetwork

    def __init__(self, seed: int, links: Links | None = None, *, cpu_limit: CpuLimit) -> None:
        super().__init__(seed, links)
        self.cpus = SharedCpus(self, cpu_limit)
        self._handshakes = Handshakes(self, self.network, self.cpus)

    def _schedule_start(self, sim_node: SimNode, begin: Callable[[], None]) -> None:
        self.cpus.run(sim_node.address, self.cpus.limit.start_s, begin)

    def freeze(self, address: Address, for_s: float) -> None:
        self.cpus.pause(address)
        super().freeze(address, for_s)

    def _wake(self, sim_node: SimNode) -> None:
        if sim_node.frozen_until <= self.now:
            super()._wake(sim_node)
            self.cpus.resume(sim_node.address)

    def when_awake(
        self, sim_node: SimNode, generation: int, callback: Callable[[], None], lines: int = 0
    ) -> None:
        cost_s = self.cpus.limit.handler_s + lines * self.cpus.limit.line_s
        self.cpus.run(sim_node.address, cost_s, partial(super().when_awake, sim_node, generation, callback))

    def connect(self, client: SimNode, server: SimNode, deadline: float, done: ConnectCallback) -> None:
        self._handshakes.connect(client, server, deadline, done)
        self.streams.watch_for_silence()

    def send_request(self, client: Endpoint, request: SendRequest, done: PullCallback) -> Callable[[], None]:
        target = self._find_endpoint(request.peer)
        if target is None:
            return super().send_request(client, request, done)
        began = self.now
        deadline = began + request.timeout_s
        connect_s = inf

        def note_connection() -> None:
            nonlocal connect_s
            connect_s = self.now - began

        def finish(result: PullOutcome) -> None:
            if isinstance(result, RawReply):
                done(dataclasses.replace(result, connect_s=connect_s))
            else:  # the handshakes have succeeded
                done(result._replace(is_connect_timeout=False))

        def pull(failure: RequestFailure | None) -> None:
            if failure is not None:
                done(failure)
            else:
                rest = replace(request, timeout_s=deadline - self.now)
                self.spawn(run_pull(self, self.network, client, rest, target), finish)

        return self._handshakes.connect(client, target, deadline, pull, note_connection)

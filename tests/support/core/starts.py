"""A simulated cluster that records when each node first calls its list complete, and with how many nodes."""

from typing import NamedTuple

from gossip.common.config.loader import load_settings
from gossip.core.wire.entry import Entry
from gossip.lab.sim.clock import NodeClock
from gossip.lab.sim.node import Endpoint
from gossip.lab.sim.roster import make_node_address as address_of
from tools.scripted_world import ScriptedWorld

_STEP_S = 0.05


class Answer(NamedTuple):
    after_s: float
    nodes: int


class LegacyPeer(Endpoint):
    """Serves a fixed table, as Pygossip does."""

    table = b""

    def build_reply(self, client_ip, request, now):
        return self.table


class StartingWorld(ScriptedWorld):
    """Nodes are numbered from 1. The verdict is read after every handler, so no moment is missed."""

    def __init__(self, *args, **kwargs):
        super().__init__(*args, **kwargs)
        self._answers = {}
        self.on_start.append(lambda each: self._answers.pop(each, None))

    def start(self, number, *settings, seeds=(1,)):
        join = [str(address_of(each)) for each in seeds]
        sets = [f"node.listen={address_of(number)}", f"node.join={join}", *settings]
        return self.add_node(load_settings(sets=sets), address_of(number))

    def form(self, size, *settings):
        nodes = [self.start(number, *settings) for number in range(1, size + 1)]
        self.run_for(10)
        return nodes

    def add_legacy_peers(self, numbers, **state):
        """Add peers that list each other, and return their table."""
        settings = load_settings()
        peers = [LegacyPeer(address_of(each), settings, NodeClock(), **state) for each in numbers]
        lines = [Entry(each.address, int(each.clock.read(0).wall), 0).line + b"\n" for each in peers]
        for index, peer in enumerate(peers):
            peer.table = b"".join(lines[index:] + lines[:index])
            self.add_guest(peer)
        return b"".join(lines)

    def run_for(self, seconds):
        self.run_until(self.now + seconds)

    def apply_output(self, sim_node, out):
        super().apply_output(sim_node, out)
        self._has_answered(sim_node)

    def _has_answered(self, sim_node):
        node = sim_node.node
        if node.views.find_awaited(self.read_clock(sim_node).mono) is None:
            count = 1 + len(node.table) - len(node.membership.restored)
            self._answers.setdefault(sim_node, Answer(self.now - sim_node.up_since, count))
        return sim_node in self._answers

    def await_answer(self, *nodes):
        """Return the longest wait of these nodes, and the shortest of their first complete lists."""
        deadline = self.now + 3600
        while sum(map(self._has_answered, nodes)) < len(nodes):
            assert self.now < deadline
            self.run_for(_STEP_S)
        answers = [self._answers[each] for each in nodes]
        return Answer(max(each.after_s for each in answers), min(each.nodes for each in answers))

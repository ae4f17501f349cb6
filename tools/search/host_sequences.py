"""Judge each report of a node against the truth and against the node's earlier reports.

Programs act on every report, so one that is corrected a moment later is still a violation.
"""

from collections.abc import Collection
from dataclasses import dataclass
from math import inf

from gossip.core.events import ADDRESS_TAKEN
from gossip.core.wire.address import Address
from gossip.lab.sim.invariants import InvariantViolation
from gossip.lab.sim.node import SimNode
from tools.scripted_world import ScriptedWorld
from tools.search.host_outputs import Consumer, Kind, Report

IN_FLIGHT_S = 0.5  # no line or reply takes longer
_ASKING_S = 2.0  # to open a stream, or to ask the neighbours again
_DEPARTURES = (Kind.DEATH, Kind.LEAVE, Kind.REMOVAL)


def require(condition: object, violation: str) -> None:
    """Raise InvariantViolation unless `condition` is true."""
    if not condition:
        raise InvariantViolation(violation)


@dataclass(eq=False)
class Run:
    """The truth about one process. Later processes have a higher `number`."""

    number: int
    sim_node: SimNode
    stopped_at: float = inf
    has_left: bool = False
    leave_sent_to: Collection[SimNode] = ()

    @property
    def address(self) -> Address:
        return self.sim_node.address

    @property
    def is_running(self) -> bool:
        return self.stopped_at == inf


def list_neighbours(world: ScriptedWorld, sim_node: SimNode, for_s: float = 0.0) -> list[SimNode]:
    """Return the nodes with which a node has had a working stream for at least `for_s` seconds."""
    ends = (end for end in world.streams.list_far_ends(sim_node) if end.opened_at <= world.now - for_s)
    peers = (end.owner for end in ends if end.owner.alive)
    return [peer for peer in peers if not world.network.is_blocked(sim_node.address, peer.address)]


class ReportSequence:
    """What one consumer on the node `observer` has received so far."""

    def __init__(self, world: ScriptedWorld, observer: Run) -> None:
        self._world = world
        self._observer = observer
        self.listed: dict[Address, Run] = {}
        self._newest: dict[Address, int] = {}
        self._departed: dict[Run, Kind] = {}
        self._departure_at = -inf

    def append(self, report: Report, run: Run) -> None:
        """Add a report about `run`. Raise InvariantViolation if the history is no longer true."""
        if report.kind in _DEPARTURES:
            fault = self._judge_departure(report, run)
            self._departed[run] = report.kind
            self._departure_at = self._world.now
            if self.listed.get(run.address) is run:
                del self.listed[run.address]
        else:
            fault = self._judge_offer(report, run)
            self._newest[run.address] = run.number
            self.listed[run.address] = run
        require(not fault, f"{fault}: the {report.kind} of {run}, to {report.consumer} on {self._observer}")

    def _judge_offer(self, report: Report, run: Run) -> str:
        """Return what is wrong with a join or an update, or ""."""
        now = self._world.now
        if run in self._departed or run.number < self._newest.get(run.address, 0):
            return "the history goes back"
        if report.kind is Kind.UPDATE:
            return ""
        if report.consumer is Consumer.HOOKS:
            # They repeat the join of a namesake after a departure, and defer that of a flapping member.
            is_repeated = self.listed.get(run.address) is run and not report.follows_departure
            return "a second join" if is_repeated else ""
        if self.listed.get(run.address) is run:
            return "a second join"
        # A relayed record may reveal a restart late, but nothing can show that a stopped process is alive.
        is_restart = now == self._departure_at
        is_stale = report.consumer is Consumer.DISCOVERY and run.stopped_at < now - IN_FLIGHT_S
        return "the history goes back" if is_stale and not is_restart else ""

    def _judge_departure(self, report: Report, run: Run) -> str:
        """Return what is wrong with a death, a leave or a removal, or ""."""
        if run.is_running:
            return "it is running"
        if run in self._departed:
            return "a second departure"
        if report.kind is Kind.DEATH and run.has_left and self._could_know_of_leave(run, report.reason):
            return "a leave is not a death"
        return ""

    def _could_know_of_leave(self, run: Run, reason: str) -> bool:
        """Return whether a leave record has reached the observer, or a neighbour that it had time to ask."""
        observer = self._observer.sim_node
        if observer in run.leave_sent_to and run.stopped_at < self._world.now - IN_FLIGHT_S:
            return True
        if reason in ("restarted", ADDRESS_TAKEN) and observer.up_since <= run.stopped_at:
            return False  # the next process has overtaken the record
        if reason == ADDRESS_TAKEN:  # only a pull brings the record, and it may go to any member
            answers = self._ask_neighbours(run)
            return bool(answers) and all(answers)
        return self.is_leave_known_nearby(run)

    def is_leave_known_nearby(self, run: Run) -> bool:
        """Return whether a neighbour of the observer has had the leave record of `run` for a while."""
        return any(self._ask_neighbours(run))

    def _ask_neighbours(self, run: Run) -> list[bool]:
        """Return for each neighbour whether it has had the leave record of `run` for a while."""
        leave = run.sim_node.node.local_record
        return [
            any(
                each.record == leave and each.since < self._world.read_clock(peer).mono - _ASKING_S
                for each in peer.node.membership.hosts.iter_latest_tombstones()
            )
            for peer in list_neighbours(self._world, self._observer.sim_node, _ASKING_S)
        ]

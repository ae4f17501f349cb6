"""The truth about the hosts in `hosts.py`, and the checks of one node's alerts and answers against it."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import permutations
from math import inf
from typing import NamedTuple

from gossip.core import events as ev
from gossip.core.effects import Instant
from gossip.core.host import HostId
from gossip.core.snapshot import Snapshot
from gossip.core.views.models import MemberReport, MemberView
from gossip.core.views.selection import Policy, Query, select
from gossip.features.alerts.incidents import Incident, IncidentTracker
from gossip.features.alerts.recorder import IncidentRecorder
from gossip.lab.sim.invariants import InvariantViolation
from gossip.lab.sim.node import SimNode
from gossip.lab.sim.world import SimulatedWorld

QUIET_S = 40  # after this long without a step, all nodes know the truth


@dataclass(eq=False)
class Host:
    """A host, across all its processes. `label` is unique, and `name` is what its node announces."""

    label: str
    name: str
    has_data: bool
    process: Process = field(init=False)  # the latest
    was_drained: bool = False
    stops: int = 0

    def __str__(self) -> str:
        return self.label if self.name == self.label else f"{self.label} ({self.name})"


class Disk(NamedTuple):
    """A node's saved data, and what the node had seen by then, as in `Process`."""

    snapshot: Snapshot
    incidents: Sequence[tuple[Incident, Process]] = ()
    seen: Collection[Process] = ()
    seen_together: Collection[tuple[Host, Host]] = ()


def require(condition: object, violation: str) -> None:
    """Raise InvariantViolation unless `condition` is true."""
    if not condition:
        raise InvariantViolation(violation)


class Process:
    """One run of a host's node, with the incidents that its notifier would have."""

    def __init__(
        self,
        world: SimulatedWorld,
        sim_node: SimNode,
        host: Host,
        disk: Disk | None,
        by_key: Mapping[bytes, Host],
    ) -> None:
        self._world = world
        self._by_key = by_key
        self.sim_node = sim_node
        self.node = sim_node.node
        self.address = sim_node.address
        self.host = host
        self.disk = self.first_disk = disk if host.has_data else None
        self.stopped_at = inf
        self.has_left = self.is_retired = False
        self._seen = set(disk.seen if disk else ())  # the processes that it has listed while they ran
        self._seen_together = set(disk.seen_together if disk else ())  # namesakes
        self._listed: set[Process] = set()  # a second ago
        self._incidents = IncidentTracker()
        saved = dict(disk.incidents if disk else ())
        self._incidents.restore(saved, self.now)
        self._subjects = dict(zip(self._incidents, saved.values(), strict=True))
        self._recorder = IncidentRecorder(self, lambda: [self._incidents], startup_ends=0.0)

    @property
    def now(self) -> Instant:
        return self._world.read_clock(self.sim_node)

    @property
    def is_running(self) -> bool:
        return self.stopped_at == inf

    @property
    def is_drained(self) -> bool:
        return self.node.health_failure is not None

    def members(self) -> Sequence[MemberView]:
        return self.node.views.members(self.now)

    def explain(self, host: HostId) -> MemberReport:
        return self.node.views.explain(host, self.now)

    def identify(self, host: HostId) -> Host | None:
        """Return the host whose key one of this node's rows has."""
        record = self.node.membership.last_record_of(host)
        return None if record is None else self._by_key[record.key]

    # What the node has seen.

    def handle_event(self, event: ev.Event) -> None:
        """Update the incidents, and note the process for which each new one was opened."""
        if self._recorder.handle_event(event, self.now):
            for incident in self._incidents:
                if incident not in self._subjects and (host := self.identify(incident.host)):
                    self._subjects[incident] = host.process

    def observe(self, running: Collection[Process]) -> None:
        """Note which of the `running` processes this node lists, and save its data. Call this each second."""
        self._recorder.reconcile(self.now)
        table = self.node.table
        listed = {each for each in running if each.node.local_record.line in table.lines}
        self._seen |= listed
        pairs = permutations((each.host for each in listed & self._listed), 2)
        self._seen_together |= {(one, other) for one, other in pairs if one.name == other.name}
        self._listed = listed
        if self.host.has_data and self.sim_node.snapshot is not None and not self.sim_node.save_due:
            subjects = [self._subjects[each] for each in self._incidents]
            incidents = [*zip(self._incidents.snapshot(self.now), subjects, strict=True)]
            self.disk = Disk(self.sim_node.snapshot, incidents, {*self._seen}, {*self._seen_together})

    def forget_namesakes_of(self, retired: Host) -> None:
        self._seen_together = {pair for pair in self._seen_together if retired not in pair}

    def _can_tell_apart(self, host: Host) -> bool:
        """Return whether this node has seen a host beside each of its namesakes. Others may replace it."""
        namesakes = {each for each in self._by_key.values() if each.name == host.name}
        return self._seen_together.issuperset(permutations(namesakes, 2))

    # Checks.

    def check_always(self, running: Collection[Process]) -> None:
        """Check what must hold at every moment."""
        for incident, subject in self._subjects.items():
            is_over = subject.has_left or subject.is_running or subject is not subject.host.process
            is_closed = (
                incident.recovered_at is not None
                and incident.recovered_at > self._mono(subject.stopped_at) + 1
            )
            if is_closed and not is_over and self._can_tell_apart(subject.host):
                require(False, f"on {self.host}, another host closed the incident of {subject.host}")
        live = {self.identify(row.host_id) for row in self.members() if not row.unconfirmed}
        for host in filter(None, live):
            has_run = host.process.stopped_at >= self.sim_node.up_since
            require(has_run, f"discovery returns {host}, which stopped before {self.host} started")
        if self.node.views.find_awaited(self.now.mono) is None:
            for each in running:
                is_new = each.sim_node.up_since > self._world.now - QUIET_S
                require(is_new or each.host in live, f"{self.host} answers without {each.host}")

    def _mono(self, at: float) -> float:
        return self.now.mono + at - self._world.now

    def check_alerts(self, hosts: Sequence[Host]) -> None:
        """Compare the open incidents with the truth, after a quiet period."""
        is_open = (each for each in self._incidents if each.recovered_at is None and each.left_at is None)
        alerted = {self.identify(each.host) for each in is_open}
        for host in filter(self._can_tell_apart, hosts):
            last = host.process
            if last.is_running:
                require(host not in alerted, f"{host} runs, but has an open incident on {self.host}")
            elif last in self._seen and not (last.has_left or last.is_retired or host.was_drained):
                require(host in alerted, f"{host} has crashed, but has no open incident on {self.host}")

    def check_answer(self, running: Collection[Process]) -> None:
        """Compare discovery's answer with the truth, after a quiet period."""
        views = self.node.views
        require(views.find_awaited(self.now.mono) is None, f"discovery is still waiting on {self.host}")
        flapping = {self.identify(row.host_id) for row in self.members() if row.flapping_s is not None}
        for host in filter(None, flapping):
            require(host.stops > 1 or not self._can_tell_apart(host), f"{host} has inherited flapping")
        undrained = {each.host for each in running if not each.is_drained}
        expected = undrained - flapping or undrained or {each.host for each in running}
        rows = select([*self.members(), *views.tombstones(self.now)], Query(), Policy())
        answer = sorted(str(self.identify(row.host_id)) for row in rows)
        require(answer == sorted(map(str, expected)), f"{self.host} answers with the wrong hosts: {answer}")

"""The truth about the hosts in `hosts.py`, and the checks of one node's alerts and answers against it."""

from collections.abc import Collection, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass, field
from itertools import permutations
from typing import NamedTuple

from msgspec.structs import replace

from gossip.core import events as ev
from gossip.core.effects import Instant
from gossip.core.host import HostId
from gossip.core.snapshot import Snapshot
from gossip.core.views.models import MemberView, filter_former_members
from gossip.core.views.selection import Policy, Query, select
from gossip.features.alerts.incidents import Incident
from gossip.lab.sim.node import SimNode
from tools.scripted_world import ScriptedWorld
from tools.search.host_hooks import RUN_TAG, ListingHook, SimulatedHooks, identify, list_members, read_listing
from tools.search.host_outputs import Consumer, Kind, Outputs, Report
from tools.search.host_sequences import ReportSequence, Run, require


@dataclass(eq=False)
class Host:
    """A host, across all its processes. `label` is unique, and `name` is what its node announces."""

    label: str
    name: str
    has_data: bool
    startup_s: float  # until its health check passes; 0 if it has none
    hook_runs_s: Sequence[float] = ()  # how long a run takes, for each hook that keeps a list
    process: Process = field(init=False)  # the latest
    was_drained: bool = False
    was_retired: bool = False
    stops: int = 0
    was_interrupted: bool = False  # by a crash, or by a stop while runs of its hooks were queued

    def __str__(self) -> str:
        return self.label if self.name == self.label else f"{self.label} ({self.name})"


class Disk(NamedTuple):
    """A node's saved data, and what the node had seen by then, as in `Process`."""

    snapshot: Snapshot
    incidents: Sequence[tuple[Incident, Process]] = ()
    seen: Collection[Process] = ()
    seen_together: Collection[tuple[Host, Host]] = ()
    hooks: Sequence[ListingHook] = ()  # not copies: a crash does not undo what a hook has done


class Process(Run):
    """One run of a host's node, with its consumers. It appends itself to `processes`."""

    def __init__(
        self,
        world: ScriptedWorld,
        sim_node: SimNode,
        host: Host,
        disk: Disk | None,
        by_key: Mapping[bytes, Host],
        processes: list[Process],
    ) -> None:
        super().__init__(len(processes), sim_node)
        processes.append(self)
        self._processes = processes
        self._world = world
        self._by_key = by_key
        self.node = sim_node.node
        self.host = host
        self.disk = self.first_disk = disk if host.has_data else None
        self.is_retired = False
        self._seen = set(disk.seen if disk else ())  # the processes that it has listed while they ran
        self._seen_together = set(disk.seen_together if disk else ())  # namesakes
        self._listed_since: dict[Process, float] = {}
        self.known_hosts = {each.host for each in self._seen}  # and those in any report, however briefly
        self.witnesses: dict[Host, set[Process]] = {}  # whom each observer has asked about this process
        self.declared_dead_by: set[Host] = set()
        self._sequences = {consumer: ReportSequence(world, self) for consumer in Consumer}
        if disk is not None and disk.hooks:
            self._programs = deepcopy(disk.hooks)  # a rollback to `first_disk` also restores the lists
            self.disk = disk._replace(hooks=self._programs)
        else:
            self._programs = [ListingHook(run_s, list_members(self.members())) for run_s in host.hook_runs_s]
        history = disk.snapshot.history if disk else ()
        self._outputs = Outputs(sim_node, lambda: self.now, self._handle_report, history)
        hook_state = disk.snapshot.hook_state if disk else None
        self.hooks = SimulatedHooks(
            world, sim_node, self._programs, hook_state, self._outputs.report_hook, self._save_now
        )
        self._incidents = self._outputs.incidents
        saved = dict(disk.incidents if disk else ())
        self._incidents.restore(saved, self.now)
        self._subjects = dict(zip(self._incidents, saved.values(), strict=True))

    def __str__(self) -> str:
        return f"{self.host}, run {self.number}"

    @property
    def now(self) -> Instant:
        return self._world.read_clock(self.sim_node)

    @property
    def is_drained(self) -> bool:
        return self.node.health_failure is not None and self.node.health_failure.drained is not None

    @property
    def is_waiting(self) -> bool:
        return self.node.views.find_awaited(self.now.mono) is not None

    def members(self) -> Sequence[MemberView]:
        return self.node.views.members(self.now)

    def identify(self, host: HostId) -> Host | None:
        """Return the host whose key one of this node's rows has."""
        record = self.node.membership.last_record_of(host)
        return None if record is None else self._by_key[record.key]

    def knows(self, other: Process) -> bool:
        """Return whether this node has the other's address, as a member or a tombstone."""
        return self.node.membership.lookup(other.address) is not None

    # What the node has seen.

    def handle_event(self, event: ev.Event) -> None:
        self.hooks.handle_event(event)
        self._outputs.handle_event(event)

    def _handle_report(self, report: Report) -> None:
        """Check a consumer's output, and note the process for which each new incident was opened."""
        subject = self._processes[int(report.run)]
        self._sequences[report.consumer].append(report, subject)
        self.known_hosts.add(subject.host)
        if report.kind is Kind.DEATH and report.consumer in (Consumer.ALERTS, Consumer.HOOKS):
            subject.declared_dead_by.add(self.host)
        if report.consumer is Consumer.ALERTS:
            for incident in self._incidents:
                self._subjects.setdefault(incident, subject)

    def record_request(self, peer: Process) -> None:
        """Note the processes about which this node's new request asks `peer` as a witness."""
        for missing in self.node._requests.require(peer.address).unexplained:  # noqa: SLF001
            if missing.record is not None:
                subject = self._processes[int(missing.record.tags[RUN_TAG])]
                subject.witnesses.setdefault(self.host, set()).add(peer)

    def observe(self, running: Collection[Process], probe_s: float) -> None:
        """Note which of the `running` processes this node lists, and save its data. Call this each second.

        The node needs `probe_s` to find out that a member is alive beside a new namesake.
        """
        self.hooks.tick()
        self._outputs.tick()
        now = self._world.now
        listed = [each for each in running if each.node.local_record.line in self.node.table.lines]
        self._seen.update(listed)
        self._listed_since = {each: self._listed_since.get(each, now) for each in listed}
        pairs = permutations((each.host for each in listed if self._listed_since[each] <= now - probe_s), 2)
        self._seen_together |= {(one, other) for one, other in pairs if one.name == other.name}
        if not self.sim_node.save_due:
            self.save()

    def _save_now(self) -> None:
        self.sim_node.snapshot = self.node.snapshot(self.now)
        self.save()

    def save(self) -> None:
        """Put the node's latest snapshot on its disk, if it has one."""
        if self.host.has_data and self.sim_node.snapshot is not None:
            subjects = [self._subjects[each] for each in self._incidents]
            incidents = [*zip(self._incidents.snapshot(self.now), subjects, strict=True)]
            snapshot = replace(
                self.sim_node.snapshot, history=tuple(self._outputs.history), hook_state=self.hooks.snapshot()
            )
            self.disk = Disk(snapshot, incidents, {*self._seen}, {*self._seen_together}, self._programs)

    def forget_namesakes_of(self, retired: Host) -> None:
        self._seen_together = {pair for pair in self._seen_together if retired not in pair}

    def _can_tell_apart(self, host: Host) -> bool:
        """Return whether this node has seen a host beside each of its namesakes. Others may replace it.

        Displaced hosts are stored by address and name, so namesakes must not have had the same address.
        """
        places = {(each.host, each.address) for each in self._processes if each.host.name == host.name}
        namesakes = {namesake for namesake, _ in places}
        has_shared_address = len({address for _, address in places}) < len(places)
        return not has_shared_address and self._seen_together.issuperset(permutations(namesakes, 2))

    def _is_misled_by_newcomer(self, crashed: Process) -> bool:
        """Return whether this node has asked only witnesses that could not know of a crash.

        It then takes the crash for a retirement. This is a real limit of gossipd (ALERT-RULES.md, "Hosts
        retired while a sender was stopped").
        """
        witnesses = crashed.witnesses.get(self.host)
        if not witnesses or self.host in crashed.declared_dead_by:
            return False
        return all(
            each.sim_node.up_since >= crashed.stopped_at and crashed.host not in each.known_hosts
            for each in witnesses
        )

    # Checks.

    def check_always(self, expected: Collection[Process]) -> None:
        """Check what must hold at every moment. A complete answer must have the `expected` processes."""
        for incident, subject in self._subjects.items():
            is_over = subject.has_left or subject.is_running or subject is not subject.host.process
            is_closed = (
                incident.recovered_at is not None
                and incident.recovered_at > self._mono(subject.stopped_at) + 1
            )
            if is_closed and not is_over and self._can_tell_apart(subject.host):
                require(False, f"on {self.host}, another host closed the incident of {subject.host}")
        if not self.is_waiting:
            listed = self._sequences[Consumer.DISCOVERY].listed
            for each in expected:
                if listed.get(each.address) is not each:
                    require(False, f"{self.host} answers without {each.host}")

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
                if self._is_misled_by_newcomer(last):
                    continue
                require(host in alerted, f"{host} has crashed, but has no open incident on {self.host}")

    def check_departures(self) -> None:
        """Check after a quiet period that a host which left is not dead, and is expected back."""
        views = self.node.views
        absent = {row.host_id for row in views.iter_absent(self.now)}
        for row in filter_former_members(views.tombstones(self.now)):
            last = self._processes[int(row.tags[RUN_TAG])]
            is_latest = last is last.host.process and last.address == row.entry.address
            if not last.has_left or not is_latest or row.unconfirmed:
                continue
            if row.status == "dead" and not row.displaced:
                is_known = self._sequences[Consumer.ALERTS].is_leave_known_nearby(last)
                require(not is_known, f"a leave is not a death: {last} stays dead on {self}")
            elif row.status == "left" and last in self._seen and self._can_tell_apart(last.host):
                require(
                    last.is_drained or row.host_id in absent, f"{last} has left, but is not absent on {self}"
                )

    def check_programs(self, running: Collection[Process]) -> None:
        """Check after a quiet period that the library and the hooks have reported every change."""
        wrong = {*self._sequences[Consumer.LIBRARY].listed.values()} ^ {*running}
        require(not wrong, f"the library on {self} is wrong about {sorted(map(str, wrong))}")
        if self.node.views.status().is_partitioned:
            return
        for run in self._sequences[Consumer.HOOKS].listed.values():
            row = self.node.views.find(run.address, self.now)
            is_deferred = row is not None and (row.flapping_s is not None or row.unconfirmed)
            require(run.is_running or is_deferred, f"no hook on {self} has reported the end of {run}")

    def check_hooks(self) -> None:
        """Check after a quiet period that each hook's last event about each host is true.

        `check_programs` has shown that the members are exactly the running processes.
        """
        if self.node.views.status().is_partitioned or self.hooks.list_queued():
            return
        own, *others = self.members()
        rows = [*others, *self.node.views.tombstones(self.now)]
        undecided = {identify(row) for row in rows if row.flapping_s is not None or row.unconfirmed}
        truth = list_members(others)
        for hook in self._programs:
            listed = dict(hook.listed)
            health = listed.pop(identify(own)).health
            require(health == read_listing(own).health, f"a hook on {self} takes its host for {health}")
            for key in sorted({*listed, *truth} - undecided):
                last = listed.get(key)
                if key not in truth:
                    is_inherited = key not in hook.last_runs  # from the image that this host was cloned from
                    if is_inherited or self._processes[int(listed[key].run)].host.was_retired:
                        continue
                require(last == truth.get(key), f"a hook on {self} is wrong about {key}: {last}")
            is_excused = self.host.was_interrupted or not hook.repeated_runs
            require(is_excused, f"a hook on {self} has run twice: {hook.repeated_runs}")

    def check_history(self) -> None:
        """Check after a quiet period that each host's last arrival or departure in the history is true."""
        departures = ("dead", "left")
        _, *others = self.members()
        for row in (*others, *filter_former_members(self.node.views.tombstones(self.now))):
            entries = self._outputs.history.entries_for(row.host_id)
            kinds = [
                each.kind for each in entries if each.kind in ("joined", "back", "restarted", *departures)
            ]
            has_departed = bool(kinds) and kinds[-1] in departures
            is_silent = row.unconfirmed or row.successor  # a missing host has no entry, even once replaced
            is_true = has_departed == (row.tombstone_status is not None)
            require(is_true or is_silent, f"the history on {self} is wrong about {identify(row)}: {kinds}")

    def check_answer(self, running: Collection[Process]) -> None:
        """Compare discovery's answer with the truth, after a quiet period."""
        views = self.node.views
        require(not self.is_waiting, f"discovery is still waiting on {self.host}")
        flapping = {self.identify(row.host_id) for row in self.members() if row.flapping_s is not None}
        for host in filter(None, flapping):
            require(host.stops > 1 or not self._can_tell_apart(host), f"{host} has inherited flapping")
        undrained = {each.host for each in running if not each.is_drained}
        expected = undrained - flapping or undrained
        rows = select([*self.members(), *views.tombstones(self.now)], Query(), Policy())
        if len(running) == 1 and not expected:  # a drained node without peers falls back to its last list
            rows = [row for row in rows if row.status != "dead" or row.drained is not None]
        answer = sorted(str(self.identify(row.host_id)) for row in rows)
        require(answer == sorted(map(str, expected)), f"{self.host} answers with the wrong hosts: {answer}")

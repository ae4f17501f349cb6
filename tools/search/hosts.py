"""Search for mistaken identities among replaceable hosts: `python -m tools.search --only hosts`.

Hosts start and stop at a few addresses, so most launches reuse one. Some use the image of another host,
and some return, with or without their data. Two permanent nodes record incidents as a notifier does. A third,
the balancer, restarts from an old snapshot. The search knows which host is which, and checks:

- An incident is about one host throughout, and is closed only if that host has run or left since.
- A host that crashed stays visible as dead, with an open incident, until it returns or is retired.
- A running host is listed, and inherits no key, drain or flapping from another.
- Discovery returns no host that has not run since the node started.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from math import inf
from random import Random
from typing import NamedTuple

from msgspec.structs import replace

from gossip.core import events as ev
from gossip.core.host import HostId
from gossip.core.origin import Origin, find_copy_evidence
from gossip.core.settings import NodeSettings, Settings
from gossip.core.snapshot import Snapshot, origin_of, snapshot_for_copy
from gossip.core.views.models import MemberReport, MemberView
from gossip.core.views.selection import Policy, Query, select
from gossip.core.wire.address import Address
from gossip.features.alerts.incidents import Incident, IncidentTracker
from gossip.features.alerts.recorder import IncidentRecorder
from gossip.lab.sim.invariants import InvariantViolation
from gossip.lab.sim.node import SimNode
from gossip.lab.sim.roster import make_node_address
from gossip.lab.sim.world import SimulatedWorld
from tools.search.shrink import remove_steps

_SEED, _OBSERVER, _BALANCER, *_POOL = map(make_node_address, range(1, 8))
_STEPS = 25
_PAUSES_S = (1, 2, 4, 12, 45)
_QUIET_S = 40  # after this long without a step, all nodes know the truth
_MAX_SHRINK_RUNS = 40


@dataclass
class _Host:
    """The truth about one process of a host. `stopped_at` is infinite while it runs."""

    name: str
    sim_node: SimNode
    is_drained: bool = False
    stopped_at: float = inf
    has_left: bool = False
    is_last_process: bool = True
    crashes: int = 0  # of all the host's processes
    seen_by: set[Address] = field(default_factory=set)  # the nodes that have listed it

    @property
    def is_running(self) -> bool:
        return self.stopped_at == inf


class _Observer:
    """A permanent node, with the incidents that its notifier would have."""

    def __init__(self, world: SimulatedWorld, sim_node: SimNode) -> None:
        self._world = world
        self.sim_node = sim_node
        self.incidents = IncidentTracker()
        self.recorder = IncidentRecorder(self, lambda: [self.incidents], startup_ends=0.0)
        self.subjects: dict[Incident, _Host] = {}  # the host for which each incident was opened

    def members(self) -> Sequence[MemberView]:
        return self.sim_node.node.views.members(self._world.read_clock(self.sim_node))

    def tombstones(self) -> Sequence[MemberView]:
        return self.sim_node.node.views.tombstones(self._world.read_clock(self.sim_node))

    def explain(self, host: HostId) -> MemberReport:
        return self.sim_node.node.views.explain(host, self._world.read_clock(self.sim_node))


class _Fleet:
    """The world of one run. Each public method other than `run_for` is a kind of step."""

    def __init__(self, seed: int) -> None:
        self._world = SimulatedWorld(seed)
        self._hosts: dict[str, _Host] = {}
        self._retired: set[str] = set()
        self._observers = {
            address: _Observer(self._world, self._start_node(f"ops-{address.host}", address))
            for address in (_SEED, _OBSERVER)
        }
        self._balancer = self._start_node("balancer", _BALANCER)
        self._old_snapshot: Snapshot | None = None
        self._world.observe(self._record_event)

    # Steps.

    def launch(self, rng: Random) -> None:
        """Start a new host at a free address."""
        if (address := self._draw_free_address(rng)) is not None:
            self._start_host(f"host-{len(self._hosts)}", address, None)

    def clone(self, rng: Random) -> None:
        """Start a new host from the image of another, which may be running, drained or dead."""
        original = self._draw_host(rng, lambda _: True)
        address = self._draw_free_address(rng)
        if original is not None and address is not None and address != original.sim_node.address:
            self._start_host(f"host-{len(self._hosts)}", address, original.sim_node.snapshot)

    def stop(self, rng: Random) -> None:
        """Let a host leave, crash or lose power."""
        if (host := self._draw_host(rng, lambda each: each.is_running)) is not None:
            self._stop_host(host, rng)

    def swap(self, rng: Random) -> None:
        """Stop a host, and start a new one at its address at once."""
        if (host := self._draw_host(rng, lambda each: each.is_running)) is not None:
            self._stop_host(host, rng)
            self._start_host(f"host-{len(self._hosts)}", host.sim_node.address, None)

    def revive(self, rng: Random) -> None:
        """Start a stopped host again at any free address, with or without its data."""
        host = self._draw_host(rng, lambda each: not each.is_running)
        address = self._draw_free_address(rng)
        if host is not None and address is not None:
            self._start_host(host.name, address, rng.choice((host.sim_node.snapshot, None)))

    def drain(self, rng: Random) -> None:
        """Drain a host."""
        if (host := self._draw_host(rng, lambda each: each.is_running)) is not None:
            sim_node = host.sim_node
            self._world.apply_output(sim_node, sim_node.node.drain("", self._world.read_clock(sim_node)))
            host.is_drained = True

    def retire(self, rng: Random) -> None:
        """Retire a stopped host on the permanent nodes."""
        if (host := self._draw_host(rng, lambda each: not each.is_running)) is None:
            return
        self._retired.add(host.name)
        for observer in self._observers.values():
            sim_node = observer.sim_node
            for row in observer.tombstones():
                if row.name == host.name:
                    out = sim_node.node.retire(row.host_id, self._world.read_clock(sim_node))
                    self._world.apply_output(sim_node, out)

    def rollback(self, rng: Random) -> None:
        """Restart the balancer from the snapshot that it had at its previous restart."""
        self._world.stop(_BALANCER)
        older = self._old_snapshot or self._balancer.snapshot
        self._old_snapshot = self._balancer.snapshot
        self._balancer.snapshot = older
        self._world.restart(_BALANCER, keep_snapshot=True)

    def run_for(self, seconds: int) -> None:
        """Let time pass, and raise InvariantViolation as soon as a check fails."""
        for elapsed_s in range(1, seconds + 1):
            self._world.run_until(self._world.now + 1)
            self._check_discovery()
            for address, observer in self._observers.items():
                observer.recorder.reconcile(self._world.read_clock(observer.sim_node))
                self._check_incidents(observer)
                listed = observer.sim_node.node.table.lines
                for host in self._hosts.values():
                    if host.sim_node.node.local_record.line in listed:
                        host.seen_by.add(address)
                if elapsed_s == _QUIET_S:
                    self._check_view(observer)

    # Hosts.

    def _draw_host(self, rng: Random, condition: Callable[[_Host], bool]) -> _Host | None:
        hosts = [*filter(condition, self._hosts.values())]
        return rng.choice(hosts) if hosts else None

    def _draw_free_address(self, rng: Random) -> Address | None:
        taken = {each.address for each in self._world.live_nodes()}
        free = [address for address in _POOL if address not in taken]
        return rng.choice(free) if free else None

    def _start_node(self, name: str, address: Address, snapshot: Snapshot | None = None) -> SimNode:
        node = NodeSettings(
            listen=str(address), name=name, join=(str(_SEED),), cluster="shop", data_dir="data"
        )
        return self._world.add_node(Settings(node=node), address, snapshot)

    def _start_host(self, name: str, address: Address, saved: Snapshot | None) -> None:
        """Start a host from the data `saved`, which it claims as `server/restore.py` does."""
        if saved is not None and find_copy_evidence(saved.address, origin_of(saved), address, Origin(name)):
            saved = snapshot_for_copy(saved, address, Origin(name), self._world.signatures.new_secret())
        elif saved is not None and any(each.address == saved.address for each in self._world.live_nodes()):
            saved = replace(saved, address=address)  # no leave record for an address that is in use
        sim_node = self._start_node(name, address, saved)
        before = self._hosts.get(name)
        has_drain = sim_node.node.health_failure is not None
        is_drained = before is not None and before.is_drained and has_drain
        self._hosts[name] = _Host(name, sim_node, is_drained, crashes=before.crashes if before else 0)
        self._retired.discard(name)
        if before is not None:
            before.is_last_process = False
        keys = {each.sim_node.node.local_record.key for each in self._hosts.values()}
        _require(len(keys) == len(self._hosts), f"{name} has the key of another host")
        _require(is_drained or not has_drain, f"{name} has inherited a drain")

    def _stop_host(self, host: _Host, rng: Random) -> None:
        how = rng.choice(("leave", "crash", "power"))
        host.stopped_at = self._world.now
        host.has_left = how == "leave"
        host.crashes += not host.has_left
        if host.has_left:
            self._world.stop(host.sim_node.address)
        else:
            self._world.kill(host.sim_node.address, silent=how == "power")

    # Checks.

    def _record_event(self, sim_node: SimNode, event: ev.Event, now: float) -> None:
        observer = self._observers.get(sim_node.address)
        if observer is not None and observer.recorder.handle_event(event, self._world.read_clock(sim_node)):
            for incident in observer.incidents:
                if incident not in observer.subjects:
                    assert isinstance(event, ev.MemberBlacklisted)
                    _require(event.name in self._hosts, f"{event.name} was declared dead")
                    observer.subjects[incident] = self._hosts[event.name or ""]

    def _check_incidents(self, observer: _Observer) -> None:
        for incident in observer.incidents:
            subject = observer.subjects[incident]
            name = subject.name
            row = observer.explain(incident.host).row
            is_continued = row is not None and row.name != name and incident.left_at is None
            _require(not is_continued, f"the incident of {name} has passed to another host")
            is_over = subject.has_left or subject.is_running or not subject.is_last_process
            _require(incident.recovered_at is None or is_over, f"another host closed the incident of {name}")

    def _check_view(self, observer: _Observer) -> None:
        """Compare a node's view with the truth, after a quiet period."""
        live = {row.name: row for row in observer.members()}
        dead = {row.name for row in observer.tombstones() if row.status == "dead"}
        alerted = {observer.subjects[each].name for each in observer.incidents if each.recovered_at is None}
        for name, host in self._hosts.items():
            if host.is_running:
                _require(name in live and name not in dead, f"{name} runs, but is not listed as alive")
                is_flapping = live[name].flapping_s is not None
                _require(not is_flapping or host.crashes > 1, f"{name} has inherited flapping")
                continue
            _require(name not in live, f"{name} has stopped, but is listed as alive")
            if not host.has_left and name not in self._retired and observer.sim_node.address in host.seen_by:
                _require(name in dead, f"{name} has crashed, but is not listed as dead")
                _require(name in alerted or host.is_drained, f"{name} has crashed, but has no open incident")

    def _check_discovery(self) -> None:
        rows = self._balancer.node.views.members(self._world.read_clock(self._balancer))
        for row in select(rows, Query(), Policy(keep_ill=True)):
            host = self._hosts.get(row.name or "")
            has_run = host is None or host.stopped_at >= self._balancer.up_since
            _require(has_run, f"discovery returns {row.name}, which stopped before the balancer started")


def _require(condition: bool, violation: str) -> None:
    if not condition:
        raise InvariantViolation(violation)


_KINDS = (
    _Fleet.launch,
    _Fleet.clone,
    _Fleet.stop,
    _Fleet.swap,
    _Fleet.revive,
    _Fleet.drain,
    _Fleet.retire,
    _Fleet.rollback,
)


class HostFinding(NamedTuple):
    """A violation, and the numbers of the steps that suffice to cause it."""

    violation: str
    steps: tuple[int, ...]


def _draw_steps(
    seed: int, numbers: Sequence[int]
) -> Iterator[tuple[Callable[[_Fleet, Random], None], Random]]:
    """Yield each step with its own generator, so that removing a step leaves the others' draws intact."""
    for number in numbers:
        rng = Random(f"{seed} hosts {number}")
        yield rng.choice(_KINDS), rng


def play_steps(seed: int, numbers: Sequence[int]) -> HostFinding | None:
    """Play these steps of a seed, counting from 1, and return the first violation."""
    fleet = _Fleet(seed)
    try:
        fleet.run_for(5)
        for step, rng in _draw_steps(seed, numbers):
            step(fleet, rng)
            fleet.run_for(rng.choice(_PAUSES_S))
        fleet.run_for(_QUIET_S)
    except InvariantViolation as violation:
        return HostFinding(str(violation), tuple(numbers))
    return None


def describe_finding(seed: int, found: HostFinding) -> str:
    """Return the violation, its steps, and the command that reproduces it."""
    steps = [f"  {step.__name__}: {step.__doc__}" for step, _ in _draw_steps(seed, found.steps)]
    command = (
        f"python -m tools.search --only hosts --seed {seed} --steps {','.join(map(str, found.steps)) or 0}"
    )
    return "\n".join([f"BROKEN with seed {seed}: {found.violation}", *steps, f"to repeat it: {command}"])


def search_hosts(seed: int) -> list[str]:
    """Play a seed, and return the text of its shrunk finding, if any."""
    found = play_steps(seed, range(1, _STEPS + 1))
    if found is None:
        return []
    return [describe_finding(seed, remove_steps(found, partial(play_steps, seed), _MAX_SHRINK_RUNS))]

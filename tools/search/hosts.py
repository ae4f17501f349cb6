"""Search for false histories and wrong answers around restarts: `python -m tools.search --only hosts`.

A cluster begins with 1 to 8 hosts. Some share a name, and some have no data directory. Hosts start and stop
at a few addresses, so most launches reuse one. One, several or all of them restart, in any order. In some
clusters, rounds are long, or replies are slower than streams. Some hosts start under a CPU quota. Every node
runs its real consumers (`host_outputs.py`). The search knows which host is which, and checks what users see:

- Each join, death and leave that a node reports is true, and is reported once (`host_sequences.py`).
- Each hook's last event about each host is true, even across restarts of its node (`host_hooks.py`).
- A host that crashed has an open incident on every node that remembers it, until it returns or is retired.
  The exception is a node whose witness started after the crash and never knew the host.
- No incident stays open for a running host, which inherits no key, drain or flapping from another.
- Discovery answers within its time limit, and then with exactly the hosts that should be in service.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from random import Random
from typing import NamedTuple

from msgspec.structs import replace

from gossip.core import events as ev
from gossip.core.effects import SendRequest
from gossip.core.origin import Origin, find_copy_evidence
from gossip.core.settings import GossipSettings, NodeSettings, Settings
from gossip.core.snapshot import snapshot_for_copy
from gossip.core.states import MemberState
from gossip.core.wire.address import Address
from gossip.lab.sim.invariants import InvariantViolation
from gossip.lab.sim.network import PullCallback, PullOutcome, block_between
from gossip.lab.sim.node import Endpoint, SimNode
from gossip.lab.sim.roster import make_node_address
from gossip.server.older_formats import origin_of
from tools.cpu_model.cpu import CpuLimit, SharedCpus
from tools.scripted_world import ScriptedWorld
from tools.search.host_checks import Disk, Host, Process
from tools.search.host_hooks import RUN_TAG
from tools.search.host_sequences import IN_FLIGHT_S, list_neighbours, require
from tools.search.shrink import remove_steps

_SHARED_NAME = "ubuntu"
_STEPS = 28
_DRAWN_STEPS = 25  # the others are `interrupt_hooks`
_HOOK_RUNS_S = ((), (0.0,), (0.0, 2.0), (0.5, 5.0))
_PAUSES_S = (1, 2, 4, 12, 45, 45)
_INTERVALS_S = (3.0,) * 9 + (30.0,)
_QUIET_S, _QUIET_ROUNDS = 40, 5  # after both have passed without a step, all nodes know the truth
_MAX_SHRINK_RUNS = 40
_GREETING_S = 0.05  # until both ends know that a stream is open
_RECHECK_S = 75  # until a node has tried a repaired link again
_QUOTAS = (0.002, 0.004, 0.02)  # shares of a core; tiny, because so are the clusters
_THROTTLED_S = 60  # discovery must answer within this time even under a quota


class _World(ScriptedWorld):
    """A world in which the result of a request takes up to `reply_delay_s` longer than lines on a stream."""

    def __init__(self, seed: int, reply_delay_s: float) -> None:
        super().__init__(seed)
        self._draw_delay_s = partial(Random(f"{seed} replies").uniform, 0, reply_delay_s)
        self._quota_cpus = SharedCpus(self, CpuLimit())
        self._throttled: Address | None = None

    def set_quota(self, address: Address, share: float | None) -> None:
        """Limit one node to a share of a core, or lift its limit. The work of all others takes no time."""
        self._throttled = None if share is None else address
        self._quota_cpus.set_quota(address, share)

    def when_awake(
        self, sim_node: SimNode, generation: int, callback: Callable[[], None], lines: int = 0
    ) -> None:
        run = partial(super().when_awake, sim_node, generation, callback)
        if sim_node.address == self._throttled:
            costs = self._quota_cpus.limit
            self._quota_cpus.run(sim_node.address, costs.handshake_s if lines else costs.handler_s, run)
        else:
            run()

    def send_request(self, client: Endpoint, request: SendRequest, done: PullCallback) -> Callable[[], None]:
        def deliver_later(result: PullOutcome) -> None:
            self.call_at(self.now + self._draw_delay_s(), partial(done, result))

        return super().send_request(client, request, deliver_later)


class _Fleet:
    """The world of one run. Each public method other than `run_for` is a kind of step."""

    def __init__(self, seed: int) -> None:
        rng = Random(f"{seed} hosts")
        size = rng.randint(1, 8)
        self._world = _World(seed, reply_delay_s=rng.choice((0.0, 0.3)))
        self._gossip = GossipSettings(interval_s=Random(f"{seed} rounds").choice(_INTERVALS_S))
        self.quiet_s = max(_QUIET_S, int(_QUIET_ROUNDS * self._gossip.interval_s))
        self._world.observe(self._record_event)
        self._world.on_request.append(self._record_request)
        self._pool = [make_node_address(number) for number in range(1, size + 3)]
        self._draw_hooks = partial(Random(f"{seed} hooks").choice, _HOOK_RUNS_S)
        self._hosts: list[Host] = []
        self._by_key: dict[bytes, Host] = {}
        self._processes: list[Process] = []
        self._running: dict[Address, Process] = {}
        self._first_contacts: dict[Process, Process] = {}  # the seed of each process that has just started
        self._has_broken_link = False  # or one that the nodes may not have tried since its repair
        for address in self._pool[:size]:
            self._start(self._add_host(rng, rng.choice((_SHARED_NAME, "", ""))), address, None)

    # Steps.

    def launch(self, rng: Random) -> None:
        """Start a new host at a free address."""
        if (address := self._draw_free_address(rng)) is not None:
            self._start(self._add_host(rng), address, None)

    def launch_busy(self, rng: Random) -> None:
        """Start a new host at a free address, under a CPU quota that lasts until discovery answers."""
        if (address := self._draw_free_address(rng)) is not None:
            self.run_for(self.quiet_s)  # then its first answer must have every running host
            host = self._add_host(rng)
            self._world.set_quota(address, rng.choice(_QUOTAS))
            self._start(host, address, None)
            while host.process.is_waiting:
                waited_s = self._world.now - host.process.sim_node.up_since
                require(waited_s < _THROTTLED_S, f"discovery is still waiting on {host}")
                self.run_for(1)
            self._world.set_quota(address, None)
            self.run_for(self.quiet_s)

    def clone(self, rng: Random) -> None:
        """Start a new host from the image of another, which may be running, drained or dead."""
        original = rng.choice(self._hosts).process
        address = self._draw_free_address(rng)
        if address is not None and address != original.address:
            self._start(self._add_host(rng), address, original.disk)

    def stop(self, rng: Random) -> None:
        """Let a host leave, crash or lose power."""
        for process in self._draw_running(rng, 1):
            self._stop(process, rng)

    def swap(self, rng: Random) -> None:
        """Stop a host, and start a new one at its address at once."""
        for process in self._draw_running(rng, 1):
            self._stop(process, rng)
            self._start(self._add_host(rng), process.address, None)

    def revive(self, rng: Random) -> None:
        """Start a stopped host again at any free address, with its data or as a replacement without it."""
        host = self._draw_stopped(rng)
        address = self._draw_free_address(rng)
        if host is None or address is None:
            return
        if host.name != _SHARED_NAME:
            self._start(host, address, rng.choice((host.process.disk, None)))
        elif host.process.disk is not None:  # without its key and its address, nothing would identify it
            self._start(host, address, host.process.disk)

    def restart(self, rng: Random) -> None:
        """Stop one, several or all hosts at once, and start most of them again, in any order."""
        stopped = self._draw_running(rng, rng.choice((1, rng.randint(2, 4), len(self._running))))
        for process in stopped:
            self._stop(process, rng)
        for process in rng.sample(stopped, len(stopped)):
            self.run_for(rng.choice((0, 0, 1, 8)))
            if rng.random() < 0.8:
                self._start(process.host, process.address, process.disk)

    def drain(self, rng: Random) -> None:
        """Drain a host."""
        for process in self._draw_running(rng, 1):
            self._world.apply_output(process.sim_node, process.node.drain("", process.now))
            process.host.was_drained = True

    def retire(self, rng: Random) -> None:
        """Retire a stopped host on the running nodes."""
        if (host := self._draw_stopped(rng)) is None:
            return
        host.process.is_retired = host.was_retired = True
        for process in self._running.values():
            process.forget_namesakes_of(host)
            for row in process.node.views.tombstones(process.now):
                if process.identify(row.host_id) is host:
                    self._world.apply_output(process.sim_node, process.node.retire(row.host_id, process.now))

    def rollback(self, rng: Random) -> None:
        """Restart a host from the data that it had at its previous start."""
        for process in self._draw_running(rng, 1):
            if process.first_disk is not None:
                self._stop(process, rng)
                self._world.run_until(self._world.now + 0.002)  # an incarnation counts milliseconds
                self._start(process.host, process.address, process.first_disk)

    def blink(self, rng: Random) -> None:
        """Start a new or stopped host, and stop it within a second."""
        count = len(self._processes)
        rng.choice((self.launch, self.revive))(rng)
        for process in self._processes[count:]:
            self._world.run_until(self._world.now + rng.random() ** 2)
            self._stop(process, rng, rng.choice(("leave", "leave", "crash")))

    def reboot(self, rng: Random) -> None:
        """Stop a host, and start it again before, at or after the verdict."""
        for process in self._draw_running(rng, 1):
            self._reboot(process, rng)

    def restart_site(self, rng: Random) -> None:
        """Let all hosts leave one by one, and start most of them again, often in reverse order."""
        stopped = self._draw_running(rng, len(self._running))
        for process in stopped:
            self._stop(process, rng, "leave")
            self.run_for(1)
        for process in rng.choice((stopped[::-1], rng.sample(stopped, len(stopped)))):
            if rng.random() < 0.7:
                self._start(process.host, process.address, process.disk)
                self.run_for(rng.choice((0, 1, 4)))

    def break_link(self, rng: Random) -> None:
        """Break a link for a while. Meanwhile one end may get a namesake, and then stops or reboots."""
        if len(self._running) < 3:  # without a relay, each end is rightly dead to the other
            return
        self.run_for(self.quiet_s)
        near, far = rng.sample([*self._running.values()][1:], 2)  # both can still reach the seed
        self._has_broken_link = True
        self._world.network.filters.append(block_between({near.address}, {far.address}))
        self._world.streams.watch_for_silence()
        self.run_for(rng.choice((1, 15)))
        if far.host.name == _SHARED_NAME and (address := self._draw_free_address(rng)) is not None:
            self._start(self._add_host(rng, _SHARED_NAME), address, None)
            self.run_for(15)
        if far.disk is not None and rng.random() < 0.5:  # a new key could not be verified
            self._reboot(far, rng)
        else:
            self._stop(far, rng)
        self.run_for(20)
        self._world.network.heal(self._world.now)
        self.run_for(_RECHECK_S if far.host.process.is_running else 0)
        self._has_broken_link = False

    def interrupt_hooks(self, rng: Random) -> None:
        """Change some hosts, and stop a node just afterwards. Undo most changes before it starts again."""
        for _ in range(3):
            rng.choice((self.launch, self.revive, self.stop, self.swap, self.drain, self.drain))(rng)
        self.run_for(rng.choice((0, 0, 2, 6)))
        self._world.run_until(self._world.now + rng.random() ** 3)
        for observer in self._draw_running(rng, 1):
            self._stop(observer, rng)
            for process in self._running.values():
                self._world.apply_output(process.sim_node, process.node.drain(None, process.now))
            self.run_for(rng.choice((1, 10)))
            rng.choice((self.revive, self.stop))(rng)
            self.run_for(rng.choice((1, 10)))
            if not observer.host.process.is_running and observer.address not in self._running:
                self._start(observer.host, observer.address, observer.disk)

    def run_for(self, seconds: int) -> None:
        """Let time pass, and raise InvariantViolation as soon as a check fails."""
        running = self._running.values()
        for elapsed_s in range(1, seconds + 1):
            self._world.run_until(self._world.now + 1)
            self._join_stranded()
            settled = [each for each in running if each.sim_node.up_since <= self._world.now - self.quiet_s]
            for process in running:
                process.observe(running, probe_s=10 if self._has_broken_link else 1)
                process.check_always(() if self._has_broken_link else settled)
                if elapsed_s == self.quiet_s and not self._has_broken_link:
                    process.check_alerts(self._hosts)
                    process.check_departures()
                    process.check_programs(running)
                    process.check_hooks()
                    process.check_history()
                    process.check_answer(running)

    # Hosts.

    def _draw_running(self, rng: Random, count: int) -> list[Process]:
        return rng.sample([*self._running.values()], min(count, len(self._running)))

    def _draw_stopped(self, rng: Random) -> Host | None:
        hosts = [each for each in self._hosts if not each.process.is_running]
        return rng.choice(hosts) if hosts else None

    def _draw_free_address(self, rng: Random) -> Address | None:
        free = [address for address in self._pool if address not in self._running]
        return rng.choice(free) if free else None

    def _add_host(self, rng: Random, name: str = "") -> Host:
        label = f"host-{len(self._hosts)}"
        self._hosts.append(
            Host(label, name or label, has_data=rng.random() < 0.75, startup_s=rng.choice((0, 0, 0.2, 3)))
        )
        self._hosts[-1].hook_runs_s = self._draw_hooks()
        return self._hosts[-1]

    def _claim(self, disk: Disk, host: Host, address: Address) -> Disk:
        """Return what a host keeps of the data that it finds, as `server/claimant.py` decides."""
        saved = disk.snapshot
        origin = Origin(host.name)
        if find_copy_evidence(saved.address, origin_of(saved), address, origin):
            return Disk(snapshot_for_copy(saved, address, origin, self._world.signatures.new_secret()))
        if saved.address in self._running:  # no leave record for an address that is in use
            return disk._replace(snapshot=replace(saved, address=address))
        return disk

    def _start(self, host: Host, address: Address, found: Disk | None) -> None:
        """Start a host with the data `found`. Its seed is the node that has been running longest, if any."""
        disk = None if found is None else self._claim(found, host, address)
        seeds = tuple(map(str, self._running))[:1]
        node = NodeSettings(listen=str(address), name=host.name, join=seeds, cluster="shop", data_dir="data")
        settings = Settings(node=node, gossip=self._gossip, tags={RUN_TAG: str(len(self._processes))})
        sim_node = self._world.add_node(settings, address, None if disk is None else disk.snapshot)
        host.process = Process(self._world, sim_node, host, disk, self._by_key, self._processes)
        if seeds:
            self._first_contacts[host.process] = next(iter(self._running.values()))
        self._running[address] = host.process
        if host.startup_s:
            self._set_starting_checks(host.process, {"web": ""})
            passes_at = self._world.now + host.startup_s
            self._world.call_at(passes_at, partial(self._set_starting_checks, host.process, {}))
        owner = self._by_key.setdefault(sim_node.node.local_record.key, host)
        require(owner is host, f"{host} has the key of another host")
        require(host.was_drained or not host.process.is_drained, f"{host} has inherited a drain")

    def _join_stranded(self) -> None:
        """Run `join` on each node whose only seed stopped before it could answer, as an operator must.

        If the node knows no running peer, and no running peer seeks it, nothing else unites them in time: the
        address of a host that left is retried only rarely. After 30 s the node would answer alone
        (HEALTH-RULES.md, "Time limits"), but the checks assume one cluster.
        """
        for process, seed in [*self._first_contacts.items()]:
            if self._world.now < process.sim_node.up_since + IN_FLIGHT_S:
                continue
            del self._first_contacts[process]
            has_lost_seed = seed.stopped_at < process.sim_node.up_since + IN_FLIGHT_S
            if not process.is_running or not has_lost_seed or seed.address in self._running:
                continue
            others = [each for each in self._running.values() if each is not process]
            entries = (each.node.membership.lookup(process.address) for each in others)
            is_sought = any(entry is not None and entry.state is not MemberState.LEFT for entry in entries)
            if others and not is_sought and not any(map(process.knows, others)):
                out = process.node.connect(others[0].address, process.now)
                self._world.apply_output(process.sim_node, out)

    def _set_starting_checks(self, process: Process, starting: dict[str, str]) -> None:
        if process.is_running:
            self._world.apply_output(
                process.sim_node, process.node.set_starting_checks(starting, process.now)
            )

    def _reboot(self, process: Process, rng: Random) -> None:
        self._stop(process, rng)
        self.run_for(rng.choice((1, 2, 5, 6, 7, 20)))
        self._world.run_until(self._world.now + rng.random())
        self._start(process.host, process.address, process.disk)

    def _stop(self, process: Process, rng: Random, how: str = "") -> None:
        how = how or rng.choice(("leave", "crash", "power"))
        process.stopped_at = self._world.now
        process.has_left = how == "leave"
        process.host.stops += 1
        process.host.was_interrupted |= not process.has_left or bool(process.hooks.list_queued())
        if process.has_left:
            process.leave_sent_to = list_neighbours(self._world, process.sim_node, _GREETING_S)
            self._world.stop(process.address)
            process.save()
        else:
            self._world.kill(process.address, silent=how == "power")
        del self._running[process.address]

    def _record_event(self, sim_node: SimNode, event: ev.Event, now: float) -> None:
        self._running[sim_node.address].handle_event(event)

    def _record_request(self, sim_node: SimNode, request: SendRequest) -> None:
        if request.peer in self._running:
            self._running[sim_node.address].record_request(self._running[request.peer])


_KINDS = (
    _Fleet.launch,
    _Fleet.clone,
    _Fleet.stop,
    _Fleet.swap,
    _Fleet.revive,
    _Fleet.revive,
    _Fleet.restart,
    _Fleet.restart,
    _Fleet.drain,
    _Fleet.retire,
    _Fleet.rollback,
    _Fleet.launch_busy,
    _Fleet.blink,
    _Fleet.blink,
    _Fleet.reboot,
    _Fleet.restart_site,
    _Fleet.break_link,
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
        yield rng.choice(_KINDS) if number <= _DRAWN_STEPS else _Fleet.interrupt_hooks, rng


def play_steps(seed: int, numbers: Sequence[int]) -> HostFinding | None:
    """Play these steps of a seed, counting from 1, and return the first violation."""
    fleet = _Fleet(seed)
    try:
        fleet.run_for(5)
        for step, rng in _draw_steps(seed, numbers):
            step(fleet, rng)
            fleet.run_for(rng.choice(_PAUSES_S))
        fleet.run_for(fleet.quiet_s)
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

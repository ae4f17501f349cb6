"""Search for clusters that stay split after their seeds have changed.

A cluster of 2 to 8 hosts forms. Then hosts stop, start, lose their data and get new seeds in any order. A
seed is named by its IP, by a hostname, or by an address that only leads to it, such as a load balancer's.
At last every host runs with the same `node.join`. A minute later they must be one cluster, and no node may
report that a seed fails.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from random import Random
from typing import NamedTuple

from msgspec.structs import replace

from gossip.core.wire.address import Address
from gossip.lab.sim.scenario import Scenario
from tools.scripted_world import ScriptedWorld
from tools.search.setups import apply_setup
from tools.search.shrink import remove_steps

SEED_NAME = "seeds.test:5001"
BALANCER = Address("10.0.1.1", 5001)
_SETUPS = ("plain", "plain", "plain", "named", "production")  # only plain nodes can change clusters
_STEPS = 14
_MAX_HOSTS = 8
_PAUSES_S = (0.0, 0.0, 0.3, 1.0, 4.0, 20.0)
_HEALING_S = 60.0
_MAX_SHRINK_RUNS = 40


class SeedWorld(ScriptedWorld):
    """A world in which `SEED_NAME` resolves to `named`, and an address may lead to another host."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.named: list[Address] = []

    def resolve(self, names: Sequence[str]) -> dict[str, list[Address]]:
        """Map each name to its current addresses."""
        return {name: self.named.copy() if name == SEED_NAME else [Address.parse(name)] for name in names}

    def forward(self, address: Address, host: Address) -> None:
        """Let `address` lead to a host that has been started, as a load balancer or a floating IP does."""
        self._routes[address] = self.nodes[host]

    def run_for(self, seconds: float) -> None:
        """Advance the virtual time."""
        self.run_until(self.now + seconds)


class _Site:
    """The hosts of one cluster, and the `node.join` that the operator is rolling out to them."""

    def __init__(self, seed: int) -> None:
        rng = Random(f"{seed} seeds")
        self.world = SeedWorld(seed)
        self._settings = apply_setup(Scenario(), rng.choice(_SETUPS)).settings
        self._names: dict[Address, str] = {}  # of the hosts that are not lost
        self._empty: set[Address] = set()  # the hosts without data
        self._hosts_ever = 0
        self._seeds: list[Address] = []
        self._join: tuple[str, ...] = ()
        self._forwarded: Address | None = None  # leads to the only seed, once that has been started
        for _ in range(rng.randint(2, 6)):
            self._add_host()
        self._name_seeds([*self._names], rng)
        self.finish_rollout(rng)
        self.world.run_for(rng.choice((20, 20, 130)))

    # Steps. The report quotes their docstrings.

    def stop_host(self, rng: Random) -> None:
        """A host leaves, crashes or loses power."""
        self._stop(rng.choice([*self._names]), rng)

    def wipe_host(self, rng: Random) -> None:
        """A host stops and loses its data."""
        host = rng.choice([*self._names])
        self._stop(host, rng)
        self._empty.add(host)

    def configure_host(self, rng: Random) -> None:
        """A host starts, restarts or reloads with the latest seeds."""
        self._configure(rng.choice([*self._names]), rng)

    def choose_seeds(self, rng: Random) -> None:
        """Other hosts become the seeds, perhaps empty ones. The former seeds stay."""
        added = [self._add_host() for _ in range(min(rng.randint(0, 2), _MAX_HOSTS - len(self._names)))]
        self._name_seeds(added or [*self._names], rng)

    def replace_seeds(self, rng: Random) -> None:
        """Seeds are lost for good. Empty hosts replace them, perhaps at their IPs."""
        lost = rng.sample(self._seeds, rng.randint(1, len(self._seeds)))
        for host in lost:
            self._stop(host, rng)
            del self._names[host]
        added = [self._add_host(host if rng.random() < 0.2 else None) for host in lost]
        unused = [host for host in lost if host not in added]
        self._name_seeds(added, rng, alias=unused[0] if unused and rng.random() < 0.5 else BALANCER)

    def finish_rollout(self, rng: Random) -> None:
        """Start or reconfigure every host that does not run with the latest seeds."""
        for host in rng.sample([*self._names], len(self._names)):
            if not self._is_running(host) or self.world.nodes[host].settings.node.join != self._join:
                self.world.run_for(rng.choice(_PAUSES_S))
                self._configure(host, rng)

    def find_violation(self) -> str | None:
        """Return how the hosts fall short of one cluster with working seeds, or None."""
        for sim_node in self.world.live_nodes():
            missing = self._names.keys() - {sim_node.address, *sim_node.node.table}
            if missing:
                return f"{sim_node.address} does not list {', '.join(map(str, sorted(missing)))}"
            if failing := sim_node.node.views.status().seed_failures.keys() & {*self._join}:
                return f"{sim_node.address} reports that its seed {min(failing)} fails"
        return None

    def _add_host(self, address: Address | None = None) -> Address:
        self._hosts_ever += 1
        address = address or Address(f"10.0.0.{self._hosts_ever}", 5001)
        self._names[address] = f"host-{self._hosts_ever}"
        self._empty.add(address)
        return address

    def _name_seeds(self, hosts: Sequence[Address], rng: Random, alias: Address = BALANCER) -> None:
        """Draw the next `node.join` from `hosts`. A hostname or `alias` affects the running nodes at once."""
        self._seeds = rng.sample(hosts, rng.randint(1, min(3, len(hosts))))
        self._forwarded = None
        way = rng.choice(("ip", "ip", "hostname", "alias"))
        if way == "ip":
            self._join = tuple(map(str, self._seeds))
        elif way == "hostname":
            self._join = (SEED_NAME,)
            self.world.named = self._seeds.copy()
        else:
            del self._seeds[1:]
            self._join = (str(alias),)
            self._forwarded = alias
            self._update_route()

    def _update_route(self) -> None:
        if self._forwarded is not None and self._seeds[0] in self.world.nodes:
            self.world.forward(self._forwarded, self._seeds[0])

    def _is_running(self, host: Address) -> bool:
        return host in self.world.nodes and self.world.nodes[host].alive

    def _stop(self, host: Address, rng: Random) -> None:
        if not self._is_running(host):
            return
        if rng.random() < 0.4:
            self.world.stop(host)
        else:
            self.world.kill(host, silent=rng.random() < 0.5)

    def _configure(self, host: Address, rng: Random) -> None:
        """Let a host run with the latest seeds."""
        world = self.world
        node = replace(self._settings.node, name=self._names[host], join=self._join, data_dir="data")
        settings = replace(self._settings, node=node)
        if self._is_running(host) and rng.random() < 0.2:
            world.nodes[host].settings = settings
            world.handle(world.nodes[host], world.nodes[host].node.apply_settings, settings)
            return
        if self._is_running(host):
            self._stop(host, rng)
            world.run_for(rng.choice((0.3, 3.0, 20.0)))
        if host in world.nodes:
            world.nodes[host].settings = settings
            world.restart(host, keep_snapshot=host not in self._empty)
        else:
            world.add_node(settings, host)
        self._empty.discard(host)
        self._update_route()


_KINDS = (
    _Site.stop_host,
    _Site.wipe_host,
    *[_Site.configure_host] * 6,
    _Site.choose_seeds,
    _Site.replace_seeds,
)


class SeedFinding(NamedTuple):
    """A violation, and the numbers of the steps that suffice to cause it."""

    violation: str
    steps: tuple[int, ...]


def _draw_steps(
    seed: int, numbers: Sequence[int]
) -> Iterator[tuple[Callable[[_Site, Random], None], Random]]:
    """Yield each step with its own generator, so that removing a step leaves the others' draws intact."""
    for number in filter(None, numbers):  # `--steps 0` means none
        rng = Random(f"{seed} seeds {number}")
        yield rng.choice(_KINDS), rng


def play_steps(seed: int, numbers: Sequence[int]) -> SeedFinding | None:
    """Play these steps of a seed, counting from 1, finish the rollout, and return any violation."""
    site = _Site(seed)
    for step, rng in _draw_steps(seed, numbers):
        step(site, rng)
        site.world.run_for(rng.choice(_PAUSES_S))
    site.finish_rollout(Random(f"{seed} rollout"))
    site.world.run_for(_HEALING_S)
    violation = site.find_violation()
    return None if violation is None else SeedFinding(violation, tuple(numbers))


def describe_finding(seed: int, found: SeedFinding) -> str:
    """Return the violation, its steps, and the command that reproduces it."""
    steps = [f"  {step.__name__}: {step.__doc__}" for step, _ in _draw_steps(seed, found.steps)]
    numbers = ",".join(map(str, found.steps)) or "0"
    command = f"python -m tools.search --only seeds --seed {seed} --steps {numbers}"
    return "\n".join([f"BROKEN with seed {seed}: {found.violation}", *steps, f"to repeat it: {command}"])


def search_seeds(seed: int) -> list[str]:
    """Play a seed, and return the text of its shrunk finding, if any."""
    found = play_steps(seed, range(1, _STEPS + 1))
    if found is None:
        return []
    return [describe_finding(seed, remove_steps(found, partial(play_steps, seed), _MAX_SHRINK_RUNS))]

"""Run one scenario from its seed to its result. The entry point is `run_scenario`.

After a warm-up, the faults, attacks and timed state changes begin. Then the faults end, and the tables of all
live honest nodes must converge, unless the nodes trust hearsay and some of them lie. If the attack is one
that must be caught, those tables must also list no liar.
"""

import gc
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from random import Random

from gossip.core.adversary.attacks import STRATEGIES
from gossip.core.wire.address import Address
from gossip.lab.sim.fault_injector import FaultInjector
from gossip.lab.sim.invariants import InvariantViolation, SafetyChecker
from gossip.lab.sim.meters import DetectionMeter, DisseminationMeter
from gossip.lab.sim.node import SimNode
from gossip.lab.sim.results import RunResult
from gossip.lab.sim.roster import Roster
from gossip.lab.sim.scenario import Scenario
from gossip.lab.sim.world import SimulatedWorld

_AUDIT_EVERY = 16  # rounds between two checks of the same table
_COLLECT_EVERY = 200_000  # objects
type ProgressCallback = Callable[[float], None]


def run_scenario(
    scenario: Scenario,
    on_progress: ProgressCallback = lambda _: None,
    on_setup: Callable[[SimulatedWorld], object] = lambda _: None,
) -> RunResult:
    """Run a scenario and return its result. An invariant violation ends the run and is part of the result.

    `on_progress` receives the completed fraction. `on_setup` receives the world before any node starts.
    """
    with reduced_gc():
        simulation = _Simulation(scenario, on_setup)
        gc.freeze()
        gc.enable()
        violation = None
        try:
            simulation.run(on_progress)
        except InvariantViolation as found:
            violation = f"{found} (round {simulation.world.now / simulation.interval_s:.2f})"
        return simulation.build_result(violation)


@contextmanager
def reduced_gc() -> Iterator[None]:
    """Disable garbage collection and raise its threshold for the block, then enable it and restore the
    threshold.

    The nodes' tables are large and have no cycles, so scanning them wastes time. A caller may freeze the heap
    and enable collection inside the block.
    """
    before = gc.get_threshold()
    gc.set_threshold(_COLLECT_EVERY)
    gc.disable()
    try:
        yield
    finally:
        gc.set_threshold(*before)
        gc.unfreeze()
        gc.enable()


class _Simulation:
    """One run: a world with a scenario's nodes and faults, its safety checker and its meters."""

    def __init__(self, scenario: Scenario, on_setup: Callable[[SimulatedWorld], object]) -> None:
        self._scenario = scenario
        self.interval_s = scenario.settings.gossip.interval_s
        self.world = world = SimulatedWorld(scenario.seed, scenario.links)
        on_setup(world)
        self._rng = Random(f"{scenario.seed} plot")
        self._roster = Roster(world, scenario, Random(f"{scenario.seed} cast"))
        # With liars and `hearsay`, false entries are expected. They are measured, not treated as violations.
        self._must_agree = scenario.settings.gossip.trust == "verify" or not self._roster.liars
        self._safety = SafetyChecker(world, set(self._roster.liars), strict=self._must_agree)
        truth = self._safety.truth
        world.on_aliases.append(truth.add_aliases)
        self._liars = truth.liars
        self._dissemination = DisseminationMeter(world, truth)
        self._detection = DetectionMeter(world, truth.liars)
        faults_rng = Random(f"{scenario.seed} faults")
        self._faults = FaultInjector(
            world=world,
            roster=self._roster,
            scenario=scenario,
            rng=faults_rng,
            detection=self._detection,
            on_node_started=self._start_attack,
        )
        self._lying = False
        self._poisoned: list[float] = []
        self._converged: float | None = None
        self._round = 0
        self._last_laggard: SimNode | None = None
        self._connections = self._bytes = 0
        self._roster.start()

    def run(self, on_progress: ProgressCallback) -> None:
        """Run all three phases. Raise InvariantViolation at the first failed check."""
        scenario = self._scenario
        world = self.world
        total_rounds = scenario.warm_up_rounds + scenario.rounds
        for at in self._run_rounds(scenario.warm_up_rounds):
            on_progress(at / total_rounds)
        self._lying = True
        for liar in self._roster.addresses:
            self._start_attack(liar)
        for at in range(scenario.news):
            world.call_at(
                world.now + at * scenario.news_every_rounds * self.interval_s, self._change_random_state
            )
        self._faults.schedule_faults()
        before = world.connections
        before_bytes = world.total_bytes
        for at in self._run_rounds(total_rounds):
            on_progress(at / total_rounds)
        self._connections = world.connections - before
        self._bytes = world.total_bytes - before_bytes
        self._faults.heal()
        if self._must_agree:
            self._converge()
        self._detection.finish()
        for sim_node in world.live_nodes():
            self._safety.audit_table(sim_node)

    def build_result(self, violation: str | None) -> RunResult:
        """Collect the measurements so far, with times converted to rounds."""
        world = self.world
        scenario = self._scenario
        changes = self._dissemination.changes
        detection = self._detection
        liars = scenario.liar_count
        victim = Address.parse(scenario.victim)
        pairs = (scenario.nodes - liars) * liars
        founders = set(self._roster.addresses)  # a node that joins later is in none of the `pairs`
        caught = sum(observer in founders for observer, _ in detection.liars_caught)

        def rounds(times: Iterable[float | None]) -> tuple[float, ...]:
            return tuple(took_s / self.interval_s for took_s in times if took_s is not None)

        known = rounds(change.took_s for change in changes)
        return RunResult(
            seed=scenario.seed,
            nodes=scenario.nodes,
            liars=liars,
            interval_s=self.interval_s,
            rounds=scenario.rounds,
            member_hours=(scenario.nodes - liars) * world.now / 3600,
            news=known,
            news_98=rounds(change.share_s.get(0.98) for change in changes),
            news_99=rounds(change.share_s.get(0.99) for change in changes),
            unknown=len(changes) - len(known),
            arrivals=tuple(rounds(change.received_s.values()) for change in changes),
            deaths=rounds(detection.took_s),
            deaths_all=rounds(detection.until_all_s),
            missed=detection.missed,
            wrong=detection.false_positives,
            strikes=detection.strikes,
            distrusted=detection.distrusted,
            caught=caught / pairs if pairs else 0.0,
            connections=self._connections,
            bytes=self._bytes,
            outside=sum(world.pulls_outside.values()),
            victim=sum(n for to, n in world.pulls_outside.items() if to.host == victim.host),
            poisoned=tuple(self._poisoned),
            converged=self._converged,
            violation=violation,
        )

    def _run_rounds(self, rounds: float) -> Iterator[int]:
        """Advance to the absolute round `rounds`, sampling, auditing and yielding after each round."""
        while self._round < rounds:
            self._round += 1
            self.world.run_until(min(self._round, rounds) * self.interval_s)
            self._poisoned.append(self._safety.poisoned_share())
            self._dissemination.complete_pending()
            for at, sim_node in enumerate(self.world.nodes.values()):
                if sim_node.alive and (at + self._round) % _AUDIT_EVERY == 0:
                    self._safety.audit_table(sim_node)
            yield self._round

    def _start_attack(self, address: Address) -> None:
        """Start the scenario's attack on a node if it is a live liar and the warm-up is over."""
        sim_node = self.world.nodes[address]
        if self._lying and address in self._roster.liars and sim_node.alive:
            self.world.handle(sim_node, sim_node.node.set_strategy, self._scenario.attack)

    def _change_random_state(self) -> None:
        """Change the state of a random honest node, and time the change's spread."""
        world = self.world
        honest = self.world.live_nodes(exclude=self._liars)
        if honest:
            origin = self._rng.choice(honest)
            # Choose a different state: the same state within the same second would produce no event.
            state = (origin.node.local_record.state + self._rng.randint(1, 9)) % 10
            out = origin.node.set_state(state, world.read_clock(origin))
            self._dissemination.track_change(origin)
            world.apply_output(origin, out)

    def _converge(self) -> None:
        """Run until all live honest nodes agree. Raise InvariantViolation if that takes too long."""
        healed = self._round
        limit = self._scenario.rounds_to_converge
        while missing := self._find_missing_record() or self._find_listed_liar():
            if self._round - healed >= limit:
                after = self._round - healed
                raise InvariantViolation(f"no agreement {after} rounds after the last fault: {missing}")
            for _ in self._run_rounds(self._round + 1):
                pass
        self._converged = float(self._round - healed)

    def _find_listed_liar(self) -> str | None:
        """Describe one liar that an honest node should have blacklisted, or return None."""
        if STRATEGIES[self._scenario.attack].is_caught:
            for sim_node in self.world.live_nodes(exclude=self._liars):
                if listed := [liar for liar in self._liars if liar in sim_node.node.table]:
                    return f"{sim_node.address} still lists the liar {min(listed)}"
        return None

    def _find_missing_record(self) -> str | None:
        """Describe one honest node's current record that another lacks, or return None."""
        live = self.world.live_nodes(exclude=self._liars)
        latest = {sim_node.node.local_record.line for sim_node in live}
        # Check the previous laggard first, since it usually still lags.
        for sim_node in sorted(live, key=lambda sim_node: sim_node is not self._last_laggard):
            missing = latest - sim_node.node.table.lines
            if missing:
                self._last_laggard = sim_node
                return f"{sim_node.address} doesn't have {min(missing).decode()}"
        return None

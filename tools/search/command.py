"""Search for invariant violations by randomised simulation: `python -m tools.search`.

Each seed is played by four searches. The attack search generates a small cluster and a sequence of steps:
crashes, restarts, changes, broken links and fuzzed messages (see `cluster.py`). The honest search
generates a cluster of up to 200 nodes with accidents but no attacks (see `honest/`). The search among
hosts reuses addresses and clones data directories (see `hosts.py`). The search among seeds changes
`node.join` (see `seeds.py`). If a run violates an invariant, the search shrinks it, and prints the remaining
steps with a command that reproduces them.

With `--clusters`, each seed instead generates a random `Scenario` with faults, settings and known attacks.
"""

from argparse import ArgumentTypeError, Namespace
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Executor
from functools import partial
from itertools import batched, count, islice
from random import Random
from typing import Any, NamedTuple

from msgspec.structs import replace

from gossip.common.usage.arguments import CommandLineParser, bounded_int
from gossip.common.util.progress import ProgressLine
from gossip.common.util.terminal import keep_output_after_interrupt, print_lines, print_note
from gossip.core.adversary.attacks import STRATEGIES
from gossip.core.settings import Settings
from gossip.lab.sim import workers
from gossip.lab.sim.invariants import InvariantViolation
from gossip.lab.sim.scenario import FAULTS, Clocks, Fault, Links, Scenario
from gossip.lab.sim.simulation import reduced_gc, run_scenario
from tools.search import hosts, seeds
from tools.search.cluster import ATTACK_STEPS, BINDING_STEPS, STEP_HANDLERS, SearchCluster, SearchStep
from tools.search.honest.generate import INCIDENT_NAMES, MAX_NODES, MIN_NODES, generate_plan
from tools.search.honest.runner import HonestSearch
from tools.search.rounds import draw_interval_s
from tools.search.setups import apply_setup, draw_setup
from tools.search.shrink import remove_steps

_STEPS = 60
_REPORT_STEP, _LAG_STEP, _OPEN_ATTACK_STEP = 10, 20, 50
_PAUSES_S = (0.02, 0.3, 1.0, 3.0, 20.0)
_BATCH = 64
_MAX_SHRINK_RUNS = 60


class Counterexample(NamedTuple):
    """A violated invariant, and steps that suffice to violate it in the cluster of `seed`."""

    seed: int
    violation: str
    steps: tuple[SearchStep, ...]

    @property
    def text(self) -> str:
        """The violation, its steps, and the command that reproduces it."""
        numbers = ",".join(str(step.number) for step in self.steps)
        lines = [
            f"  {step.at:6.2f} s  {step.kind}: {STEP_HANDLERS[step.kind].__doc__}" for step in self.steps
        ]
        command = f"python -m tools.search --seed {self.seed} --seeds 1 --steps {numbers or 0}"
        return "\n".join(
            (f"BROKEN with seed {self.seed}: {self.violation}", *lines, f"to repeat it: {command}")
        )


def generate_steps(seed: int) -> tuple[SearchStep, ...]:
    """Return a seed's steps. Each has its own seed, so removing one leaves the others' draws intact."""
    rng = Random(f"{seed} plan")
    at = 5.0
    steps = list[SearchStep]()
    # A claim gets its liar banned, which blunts its other attacks. So most seeds have none.
    omitted = (*ATTACK_STEPS, "lag", "report", "attack", *(() if seed % 3 == 0 else BINDING_STEPS))
    others = [kind for kind in STEP_HANDLERS if kind not in omitted]
    for number in range(1, _STEPS + 1):
        is_after_event = bool(steps) and steps[-1].kind not in ATTACK_STEPS
        kind = rng.choice(ATTACK_STEPS if is_after_event or rng.random() < 0.5 else others)
        if number == _LAG_STEP and seed % 3 == 2:  # never with claims: a ban needs the liar's own reply
            kind = "lag"
        elif number == _OPEN_ATTACK_STEP and seed % 3 == 1:  # late, because its ban blunts the other attacks
            kind = "attack"
        elif number == _REPORT_STEP and seed % 2 == 0:
            kind = "report"
        at += rng.choice(_PAUSES_S) * rng.uniform(0.5, 1.5)
        steps.append(SearchStep(number, round(at, 2), kind, rng.getrandbits(32)))
    return tuple(steps)


def find_violation(seed: int, steps: Sequence[SearchStep]) -> Counterexample | None:
    """Run the steps in a seed's cluster. Return the violation with the steps up to it, or None."""
    with reduced_gc():
        play = SearchCluster(seed, steps)
        try:
            play.run()
        except InvariantViolation as violation:
            now = play.world.now
            played = tuple(step for step in steps if step.at <= now)
            return Counterexample(seed, f"{violation} (at {now:.2f} s)", played)
    return None


def shrink(found: Counterexample) -> Counterexample:
    """Remove ever smaller runs of steps while some invariant still breaks, for at most `_MAX_SHRINK_RUNS`."""
    return remove_steps(found, partial(find_violation, found.seed), _MAX_SHRINK_RUNS)


def _parse_numbers(text: str) -> list[int]:
    """Parse numbers that are separated by commas."""
    if not all(number.isdecimal() for number in text.split(",")):
        raise ArgumentTypeError(f"expected numbers such as 3,7, not {text!r}")
    return [int(number) for number in text.split(",")]


def _parse_sizes(text: str) -> range:
    """Parse a cluster size, or a range of sizes."""
    low, _, high = text.partition("-")
    parse = bounded_int(MIN_NODES, MAX_NODES)
    sizes = range(parse(low), parse(high or low) + 1)
    if not sizes:
        raise ArgumentTypeError(f"expected the smaller size first, as in {high}-{low}")
    return sizes


def _parse_incidents(text: str) -> tuple[str, ...]:
    """Parse kinds of incident that are separated by commas."""
    for name in text.split(","):
        if name not in INCIDENT_NAMES:
            raise ArgumentTypeError(f"unknown fault {name!r}; expected some of {','.join(INCIDENT_NAMES)}")
    return tuple(text.split(","))


def _parse_arguments(argv: Sequence[str]) -> Namespace:
    """Parse the command line. The options of the honest search imply `--only honest`."""
    parser = CommandLineParser(
        prog="python -m tools.search",
        description="Search for accepted lies, false or late deaths and slow recovery.",
    )
    add = parser.add_argument
    clusters = "play random clusters, and search with every second seed only"
    faults = f"honest clusters with only these faults: {','.join(INCIDENT_NAMES)}"
    trace = "replay an honest cluster with the events of these nodes (default: those of its first violation)"
    add("--seed", type=int, default=1, metavar="N", help="the first seed (default 1)")
    add("--seeds", type=int, default=0, metavar="N", help="how many (default: until Ctrl-C)")
    add("--only", choices=("attacks", "honest", "hosts", "seeds"), help="run only one of the searches")
    add("--steps", type=_parse_numbers, metavar="N,N", help="only these steps of the first seed")
    add("--nodes", type=_parse_sizes, default=range(0), metavar="N-N", help="honest clusters of these sizes")
    add("--faults", type=_parse_incidents, default=(), metavar="KIND,KIND", help=faults)
    add("--trace", type=_parse_numbers, nargs="?", const=[], metavar="N,N", help=trace)
    add(
        "--no-shrink",
        action="store_true",
        help="report honest clusters with all their faults, which is faster",
    )
    add("--clusters", action="store_true", help=clusters)
    workers.add_arguments(parser)
    args = parser.parse_args(argv)
    if args.nodes or args.faults or args.trace is not None:
        if args.only not in (None, "honest") or args.clusters:
            parser.error("--nodes, --faults and --trace apply only to the honest search")
        args.only = "honest"
    if args.trace:
        nodes = generate_plan(args.seed, args.nodes, args.faults).nodes
        if not 1 <= min(args.trace) <= max(args.trace) <= nodes:
            parser.error(f"--trace: the cluster of seed {args.seed} has {nodes} nodes, numbered from 1")
    return args


def main(argv: Sequence[str]) -> int:
    """Search until the seeds run out or Ctrl-C, or replay one seed. Return 1 if an invariant broke."""
    args = _parse_arguments(argv)
    honest = HonestSearch(args.nodes, args.faults, shrinks=not args.no_shrink)
    if args.only == "honest" and (args.steps is not None or args.trace is not None):
        lines, is_broken = honest.replay(args.seed, args.steps, args.trace)
        print_lines(lines)
        return int(is_broken)
    if args.only in ("hosts", "seeds") and args.steps is not None:
        module = hosts if args.only == "hosts" else seeds
        finding = module.play_steps(args.seed, args.steps)
        print_lines([module.describe_finding(args.seed, finding) if finding else "no promise was broken"])
        return int(finding is not None)
    if args.steps is not None:
        steps = [step for step in generate_steps(args.seed) if step.number in args.steps]
        found = find_violation(args.seed, steps)
        print_lines([found.text if found is not None else "no promise was broken"])
        return 0 if found is None else 1
    searches = {
        "attacks": _search_seed,
        "honest": honest.search,
        "hosts": hosts.search_hosts,
        "seeds": seeds.search_seeds,
    }
    chosen = [search for name, search in searches.items() if args.only in (None, name)]
    play = _check_cluster_and_search if args.clusters else partial(_run_searches, chosen)
    numbers = islice(count(args.seed), args.seeds or None)
    line = ProgressLine()
    runs = 0
    broke = 0
    try:
        with workers.create_executor(args.jobs, args.dask) as pool:
            for problems in _map_seeds(pool, play, numbers):
                runs += 1
                broke += bool(problems)
                line.draw(f"{runs:,} runs, {broke} broke a promise")
                for problem in problems:
                    print_note(problem)
    except KeyboardInterrupt:
        keep_output_after_interrupt()
    line.draw("")
    print_lines([f"{runs:,} runs: {broke} broke a promise"])
    return 1 if broke else 0


def _map_seeds(pool: Executor, play: Callable[[int], list[str]], seeds: Iterator[int]) -> Iterator[list[str]]:
    """Yield `play(seed)` in order, submitting in batches because `seeds` may be infinite."""
    for some in batched(seeds, _BATCH, strict=False):
        # Not `map`: after Ctrl-C it cancels runs that have ended already, and the pool complains.
        for played in [pool.submit(play, seed) for seed in some]:
            yield played.result()


def _run_searches(searches: Sequence[Callable[[int], list[str]]], seed: int) -> list[str]:
    """Return the findings of all searches for one seed."""
    return [text for search in searches for text in search(seed)]


def _search_seed(seed: int) -> list[str]:
    """Fuzz one seed, and return the text of its shrunk counterexample, if any."""
    found = find_violation(seed, generate_steps(seed))
    return [] if found is None else [shrink(found).text]


def _check_cluster_and_search(seed: int) -> list[str]:
    """Run a seed's random scenario, fuzz it too if it is even, and return the violations."""
    violation = run_scenario(generate_scenario(seed)).violation
    command = f"python -m tools.search --clusters --seed {seed} --seeds 1"
    reports = [] if violation is None else [f"BROKEN with seed {seed}: {violation}\nto repeat it: {command}"]
    return reports + (_search_seed(seed) if seed % 2 == 0 else [])


# Random clusters.

_ROUNDS = 20.0
_CAUGHT_ATTACK_EVERY = 3  # these seeds draw only among the few attacks that must be caught
_LONG_ROUNDS_UP_TO_NODES = 8  # faults last for a number of rounds, so long rounds multiply the CPU time
_LINKS = {
    "delay": ("uniform", "long_tail"),
    "delay_low_s": (0.0005, 0.02),
    "delay_high_s": (0.02, 0.2, 0.4),  # a round trip is shorter than any time-out
    "loss": (0.0, 0.05, 0.3),
    "truncated": (0.0, 0.0, 0.2),
    "late_hello": (0.0, 0.3),
    "one_way": (0.0, 0.0, 0.1),
}
# Extreme but realistic values, with waits short enough for a run.
_SETTINGS: Mapping[str, Mapping[str, Sequence[float]]] = {
    "gossip": {"interval_s": (0.5, 1.0, 3.0, 10.0), "max_clock_skew_s": (30.0, 60.0, 600.0)},
    "attention": {
        "checks_per_round": range(1, 9),
        "checks_per_round_joining": range(8, 33),
        "joining_rounds": (0, 5, 40),
        "cooldown_rounds": (0.0, 1.0, 3.0),
        "jitter_rounds": (0.0, 0.25, 1.0),
        "candidate_retry_s": (30.0, 120.0),
        "max_open_pulls": (4, 64),
        "queue_max": (64, 8192),
        "queue_max_per_source": (16, 64),
        "distrust_s": (60.0, 600.0),
    },
    "blacklist": {
        "failures_to_blacklist": range(1, 7),
        "strikes_to_blacklist": range(1, 5),
        "blacklist_base_s": (1.0, 10.0),
        "blacklist_max_s": (20.0, 120.0),
    },
    "pull": {"pull_timeout_s": (1.0, 5.0), "quiet_s": (0.1, 0.5), "max_lines": (100, 1000)},
}


_FAULT_FIELDS: Mapping[str, Mapping[str, Sequence[Any]]] = {
    "stop": {"how": ("crash", "silent", "leave"), "every_rounds": (0.0, 1.0), "keep": (True, False)},
    "partition": {"one_way": (True, False, False)},
    "slow": {"delay_s": (0.1, 1.0, 4.0)},
    "clog": {"bytes_per_s": (500, 5000, 50_000)},
    "storm": {"loss": (0.1, 0.5, 0.9), "truncated": (0.0, 0.5)},
    "freeze": {"for_s": (0.3, 3.0, 15.0)},
    "clock_jump": {"jump_s": (-3600.0, -60.0, 30.0)},
    "newcomers": {"every_rounds": (0.0, 1.0)},
}


def generate_scenario(seed: int) -> Scenario:
    """Return the scenario of a seed: a small cluster with a random setup, settings, liars and faults."""
    rng = Random(f"{seed} swarm")
    nodes = rng.randint(4, 24)
    has_liars = rng.random() < 0.5
    attacks = [name for name, attack in STRATEGIES.items() if attack.is_caught or seed % _CAUGHT_ATTACK_EVERY]
    scenario = Scenario(
        story=f"random cluster {seed}",
        nodes=nodes,
        racks=rng.randint(1, 4),
        rounds=_ROUNDS,
        news=rng.randint(0, 8),
        news_every_rounds=rng.choice([0.1, 0.5, 2.0]),
        liars=rng.uniform(0.05, 0.5) if has_liars else 0.0,
        attack=rng.choice(attacks),
        seed=seed,
        links=Links(**_draw_fields(rng, _LINKS)),
        clocks=Clocks(rng.choice([0.0, 1.0, 20.0]), rng.choice([0.0, 0.0001, 0.01])),
        faults=tuple(_draw_fault(rng, nodes) for _ in range(rng.randint(0, 4))),
        settings=_draw_settings(rng, seed, nodes),
    )
    return apply_setup(scenario, draw_setup(seed))


def _draw_fields(rng: Random, choices: Mapping[str, Sequence[Any]]) -> dict[str, Any]:
    """Choose a random value for each field from its alternatives."""
    return {name: rng.choice(values) for name, values in choices.items()}


def _draw_settings(rng: Random, seed: int, nodes: int) -> Settings:
    """Return default settings with random values for those in `_SETTINGS`, and sometimes long rounds."""
    usual = Settings()
    drawn = {
        name: replace(getattr(usual, name), **_draw_fields(rng, some)) for name, some in _SETTINGS.items()
    }
    if nodes <= _LONG_ROUNDS_UP_TO_NODES:
        interval_s = draw_interval_s(seed, drawn["gossip"].interval_s)
        drawn["gossip"] = replace(drawn["gossip"], interval_s=interval_s)
    return replace(usual, **drawn)


def _draw_fault(rng: Random, nodes: int) -> Fault:
    """Return a random fault for a cluster of `nodes` nodes."""
    name = rng.choice([*FAULTS])
    fields: dict[str, Any] = {"at_round": rng.uniform(0, _ROUNDS), **_draw_fields(rng, _FAULT_FIELDS[name])}
    if "for_rounds" in FAULTS[name].__struct_fields__:
        fields["for_rounds"] = rng.uniform(0.1, _ROUNDS)
    if name != "storm":
        fields["count"] = rng.randint(1, max(1, nodes // 2))
    # a permanent stop takes only one node, so that a cluster remains
    if name == "stop" and rng.random() < 0.3:
        fields |= {"count": 1, "for_rounds": 0.0}
    return FAULTS[name](**fields)

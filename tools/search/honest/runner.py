"""Search one seed, shrink what it finds, and replay it."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from tools.search.honest.checks.base import RECOVERY_S, Violation
from tools.search.honest.generate import generate_plan
from tools.search.honest.plan import Plan
from tools.search.honest.properties import check_plan
from tools.search.honest.report import format_cluster, format_fault, summarise, trace
from tools.search.shrink import remove_steps

_MAX_SHRINK_RUNS = 20
_SHRINK_NODES = 200  # divided by a plan's nodes, the number of runs that shrinking may take


class Finding(NamedTuple):
    """Violations, and the numbers of the faults that suffice to cause them."""

    steps: tuple[int, ...]
    violations: list[Violation]


class HonestSearch(NamedTuple):
    """The search, restricted to these cluster sizes and kinds of incident unless they are empty."""

    sizes: range = range(0)
    incidents: tuple[str, ...] = ()
    shrinks: bool = True

    def search(self, seed: int) -> list[str]:
        """Play a seed, and return the text of its finding, if any. Shrinking keeps the first property."""
        plan = generate_plan(seed, self.sizes, self.incidents)
        found = Finding(tuple(range(1, len(plan.faults) + 1)), check_plan(plan))
        if not found.violations:
            return []
        first = found.violations[0]

        def replay(steps: tuple[int, ...]) -> Finding | None:
            violations = check_plan(_keep_steps(plan, steps), until_s=first.at_s + RECOVERY_S)
            same = [each for each in violations if each.property == first.property]
            return Finding(steps, same) if same else None

        runs = min(_MAX_SHRINK_RUNS, _SHRINK_NODES // plan.nodes - 1) if self.shrinks else 0
        shrunk = remove_steps(found, replay, runs)
        others = [
            each for each in found.violations if each.property != first.property and shrunk is not found
        ]
        notes = [f"with all steps also {line}" for line in summarise(others)]
        return ["\n".join([*self._describe(seed, plan, shrunk), *notes])]

    def replay(
        self, seed: int, steps: Sequence[int] | None, traced: Sequence[int] | None
    ) -> tuple[list[str], bool]:
        """Play a seed, or only some of its faults. Return the lines to print, and whether anything failed.

        `traced` are the nodes to trace: none for None, and those of the first violation if it is empty.
        """
        whole = generate_plan(seed, self.sizes, self.incidents)
        kept = tuple(step for step in range(1, len(whole.faults) + 1) if steps is None or step in steps)
        plan = _keep_steps(whole, kept)
        lines: list[str] = []
        violations = [] if traced else check_plan(plan)
        if traced is not None and (traced or violations):
            lines, violations = trace(plan, traced or {violations[0].observer, violations[0].subject})
        return [*lines, *self._describe(seed, whole, Finding(kept, violations))], bool(violations)

    def _describe(self, seed: int, plan: Plan, found: Finding) -> Iterator[str]:
        """Yield the cluster, the violations, the faults, and the command that replays them."""
        verdict = "BROKEN" if found.violations else "no violation"
        yield f"{verdict} with seed {seed}: {format_cluster(plan)}"
        yield from (f"  {line}" for line in summarise(found.violations))
        for step in sorted(found.steps, key=lambda step: plan.faults[step - 1].at_s):
            fault = plan.faults[step - 1]
            yield f"  {fault.at_s:8.1f} s  step {step}: {format_fault(fault)}"
        options = [f"--seed {seed}"]
        if self.sizes:
            options.append(f"--nodes {self.sizes[0]}-{self.sizes[-1]}")
        if self.incidents:
            options.append(f"--faults {','.join(self.incidents)}")
        options.append(f"--steps {','.join(map(str, found.steps)) or 0}")
        yield f"to repeat it: python -m tools.search --only honest {' '.join(options)} --trace"


def _keep_steps(plan: Plan, steps: Sequence[int]) -> Plan:
    """Return a plan with only the faults that have these numbers, counting from 1."""
    return replace(plan, faults=tuple(plan.faults[step - 1] for step in steps))

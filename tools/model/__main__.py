"""Run all checks of the models. The exit status is 1 if any fails.

- A *guarantee* must hold in every state of the model, and the core must follow random runs step by step.
- Without a *safeguard*, Spin must find a counterexample. The core must resist that run, and must follow it
  step by step once the safeguard is disabled there too.
- Beyond a *limit*, such as a broken assumption, Spin must find a counterexample that the core follows.
"""

import argparse
import sys
from concurrent.futures import ThreadPoolExecutor
from itertools import groupby
from typing import Literal, NamedTuple

from gossip.common.util.cores import count_usable_cores
from gossip.common.util.terminal import print_lines
from tools.model.replay import replay
from tools.model.spin import ModelError, SearchResult, Step, search, simulate

_STATEMENTS_PER_RUN = 1200
_MAX_WARMUP = 80  # steps before the target may crash


class Check(NamedTuple):
    """One search. `switches` are the model's macros; the first names the safeguard or limit."""

    kind: Literal["guarantee", "safeguard", "limit"]
    model: str
    switches: str
    description: str


CHECKS = (
    Check("guarantee", "records", "RECORDS=7", "only signed states are accepted"),
    Check("safeguard", "records", "NO_SIGNATURE", "relayed records are verified"),
    Check("safeguard", "records", "NO_KEY_CHECK", "only the first-hand key counts"),
    Check("safeguard", "records", "NO_ENTRY_RULE", "relayed entries are ignored"),
    Check("safeguard", "records", "NO_ORDER", "only a newer record counts"),
    Check("limit", "records", "ALWAYS_LISTED", "an old leave record removes a restarted member"),
    Check("guarantee", "liveness", "CROWD=1", "the verdict is right, with 1 malicious stream"),
    Check("guarantee", "liveness", "CROWD=32", "the verdict is right, with 32 malicious streams"),
    Check("guarantee", "liveness", "CROWD=63", "the verdict is right, with 63 malicious streams"),
    Check("safeguard", "liveness", "NO_OWN_VERDICT", "a peer's suspicion only causes a probe"),
    Check("safeguard", "liveness", "NO_SECOND_PROBE CROWD=1", "one failed probe is no death"),
    Check("safeguard", "liveness", "NO_ACK_SIGNATURE", "acks are verified"),
    Check("safeguard", "liveness", "NO_NONCE_CHECK", "an ack must repeat the nonce"),
    Check("safeguard", "liveness", "NO_FRESH_NONCE", "each suspicion has a new nonce"),
    Check("safeguard", "liveness", "NO_PROOF_TO_REVIVE", "a record does not revive the dead"),
    Check("safeguard", "liveness", "NO_FAIR_SLOTS CROWD=32", "a relay sends the oldest nonces"),
    Check("safeguard", "liveness", "NO_DEFERRAL CROWD=1", "a relay defers what its rate limit holds back"),
    Check("limit", "liveness", "WITHOUT_HONEST_RELAY", "no honest path exists"),
    Check("limit", "liveness", "WITHOUT_TIMELY_RELAY CROWD=1", "the honest path is too slow"),
    Check("guarantee", "refutations", "TICKS=6", "only a recent refutation ends a suspicion"),
    Check("guarantee", "refutations", "SUSPENDS TICKS=3", "the same, if the observer's host is suspended"),
    Check("guarantee", "refutations", "KEY_REPORTS TICKS=4", "the same, if a liar reports a new key"),
    Check("safeguard", "refutations", "NO_SIGNATURE", "refutations are verified"),
    Check("safeguard", "refutations", "NO_AGE_CHECK", "a withheld refutation expires"),
    Check("safeguard", "refutations", "NO_READING", "only a first-hand uptime dates a refutation"),
    Check("safeguard", "refutations", "NO_EARLY_BOUND", "an uptime counts from the start of the request"),
    Check("safeguard", "refutations", "NO_RUN_CHECK", "only the process that last answered counts"),
    Check("safeguard", "refutations", "NO_REPEAT_CHECK", "a refutation is forwarded once"),
    Check("safeguard", "refutations", "NO_UNDATED_INTERVAL", "an undated refutation does not circulate"),
    Check("safeguard", "refutations", "NO_CONNECT_RULE", "slowness explains no failure to connect"),
    Check("safeguard", "refutations", "NO_FINAL_VERDICT", "a refutation does not revive the dead"),
    Check("safeguard", "refutations", "NO_SUSPEND_CHECK SUSPENDS", "a suspend voids all readings"),
    Check("limit", "refutations", "WITHOUT_STEADY_CLOCK", "both clocks of the observer pause"),
)


def _summarise(steps: list[Step]) -> str:
    """Return a run's actions, with repetitions counted."""
    groups = ((action, len([*same])) for action, same in groupby(step.action for step in steps))
    return ", ".join(action if times == 1 else f"{action} x{times}" for action, times in groups)


def _replay_samples(check: Check, runs: int) -> int:
    """Require the same views from the core in random runs of the model. Return the number of steps."""
    total = 0
    for seed in range(1, runs + 1):
        switches = [*check.switches.split(), f"WARMUP={seed * _MAX_WARMUP // runs}"]
        steps = simulate(check.model, switches, seed, _STATEMENTS_PER_RUN)
        if not steps:
            raise ModelError(f"the random run with seed {seed} has no steps")
        replay(check.model, steps)
        total += len(steps)
    return total


def _judge(check: Check, result: SearchResult, runs: int) -> str:
    """Return what a check has shown, or raise ModelError."""
    steps = result.counterexample
    if check.kind == "guarantee":
        if steps:
            raise ModelError("Spin found a violation:" + "".join(f"\n    {step}" for step in steps))
        replayed = _replay_samples(check, runs)
        return (
            f"holds in {result.states:,} states; the core agrees in {replayed:,} steps of {runs} random runs"
        )
    if not steps:
        raise ModelError("Spin found no counterexample")
    weakening = check.switches.split()[0] if check.kind == "safeguard" else ""
    if not replay(check.model, steps, weakening):
        raise ModelError(f"the counterexample does no harm on the core: {_summarise(steps)}")
    if not weakening:
        return f"{_summarise(steps)}; the core does the same"
    if replay(check.model, steps, must_match=False):
        raise ModelError(f"the core lacks this safeguard: {_summarise(steps)}")
    return f"{_summarise(steps)}; the core resists, and fails without the safeguard"


def main() -> int:
    parser = argparse.ArgumentParser(prog="make model", description=__doc__.splitlines()[0])
    parser.add_argument("--runs", type=int, default=25, help="random runs to replay for each guarantee")
    runs = parser.parse_args().runs
    failures = 0
    # The searches are separate processes. Replays patch the core, so they run one at a time.
    with ThreadPoolExecutor(count_usable_cores()) as pool:
        searches = [pool.submit(search, check.model, check.switches.split()) for check in CHECKS]
        for check, pending in zip(CHECKS, searches, strict=True):
            try:
                outcome = _judge(check, pending.result(), runs)
            except ModelError as error:
                failures += 1
                outcome = f"FAILED: {error}"
            title = f"{check.kind}: {check.description} ({check.model}.pml, {check.switches})"
            print_lines([title, *f"  {outcome}".splitlines()])
    print_lines([f"{len(CHECKS) - failures} of {len(CHECKS)} checks passed"])
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())

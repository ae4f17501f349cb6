"""Search random outage scenarios for wrong alerts: `python -m tests.support.alerts.outage_search`.

Each seed gives a scenario in which hosts crash, lose power, flap, are upgraded, replaced or partitioned, and
services fail. Operators drain hosts, roll out fixes, and reboot hosts whose services start slowly. The
invariants: every alert is true, it agrees with `status` at that moment, each outage is reported once, and
each failure alert gets one recovery alert.
"""

import argparse
import sys
from collections.abc import Sequence
from math import inf
from random import Random
from typing import Any, NamedTuple

import pytest

from gossip.common.presentation import outage_text
from gossip.core.text import escape_for_chat
from gossip.server.problems.cluster_state import read_cluster_state
from tests.support.alerts.simulated_cluster import AlertingCluster, SimulatedNode

_SIZE = 5
_LATE_S = 12.0  # an alert may be out of date by this much
_LONG_S = 40.0  # a longer outage must be reported
_FLAPPING_S = 65.0  # how long a host counts as flapping after its last recovery
_END_S = 700.0  # all alerts have been sent by then
_STORIES = (
    *("crash", "flap", "upgrade", "blip", "ill", "flicker", "cut", "replace"),
    *("repair", "roll", "drain", "reboot"),
)

type Key = tuple[int, str]  # a host, and one of its services or ""
Step = tuple[float, str, tuple[Any, ...]]  # a time, a method of CheckedCluster, and its arguments


class SentAlert(NamedTuple):
    at: float
    kind: str
    about: frozenset[Key]


class CheckedCluster(AlertingCluster):
    """A cluster that checks each alert against the ground truth. Impossible steps do nothing."""

    def __init__(self, patch: pytest.MonkeyPatch, seed: int) -> None:
        self.alerts: list[SentAlert] = []
        self.lines: list[str] = []  # the steps and the alerts
        self.problems: list[str] = []
        self.began: dict[Key, list[float]] = {}
        self.ended: dict[Key, list[float]] = {}
        self.off: set[int] = set()
        self.replaced: set[int] = set()
        self.apart: set[int] = set()
        self.was_cut = False
        self.drained: dict[int, float] = {}  # since when
        self.maintained: set[int] = set()  # hosts that were ever drained or rebooted
        self.starting: dict[int, str] = {}  # the service that has not passed since the boot
        super().__init__(patch, _SIZE, seed)

    def note(self, what: str, lines: list[str] | None = None) -> None:
        (self.lines if lines is None else lines).append(f"{self.world.now:7.1f} s  {what}")

    # Steps.

    def crash(self, number: int, silent: bool) -> None:
        if number not in self.off:
            self.note(f"m{number} {'loses power' if silent else 'crashes'}")
            self.off.add(number)
            self.began.setdefault((number, ""), []).append(self.world.now)
            self.kill(number, silent=silent)

    def leave(self, number: int) -> None:
        if number not in self.off:
            self.note(f"m{number} stops gracefully")
            self.off.add(number)
            self.stop(number)

    def boot(self, number: int) -> None:
        if number in self.off - self.replaced:
            self.note(f"m{number} starts")
            self.off.remove(number)
            self._end((number, ""))
            self.revive(number)
            for machine, service in self.began:
                if machine == number and service and self._lasts((machine, service)):
                    self.fail(number, **{service: "HTTP 503"})
                elif machine == number and service:  # repaired while the host was off
                    self.fail(number, **{service: None})
            if number not in self.drained:
                self.do(number, "drain", None)

    def boot_slowly(self, number: int, service: str) -> None:
        """Boot a host whose `service` is starting until `finish_start`."""
        if number in self.off - self.replaced:
            self.boot(number)
            self.note(f"{service} on m{number} is starting")
            self.maintained.add(number)
            self.starting[number] = service
            self.do(number, "set_starting_checks", {service: "refuses connections"})

    def finish_start(self, number: int) -> None:
        if (service := self.starting.pop(number, None)) and number not in self.off:
            self.note(f"{service} on m{number} has started")
            self.do(number, "set_starting_checks", {})

    def drain(self, number: int) -> None:
        if number not in self.off and number not in self.drained:
            self.note(f"m{number} is drained")
            self.drained[number] = self.world.now
            self.maintained.add(number)
            self.do(number, "drain", "maintenance")

    def undrain(self, number: int) -> None:
        if self.drained.pop(number, None) is not None:
            self.note(f"m{number} is undrained")
            if number not in self.off:
                self.do(number, "drain", None)

    def replace(self, number: int) -> None:
        if number in self.off - self.replaced:
            self.note(f"another host gets the name m{number}")
            self.replaced.add(number)
            self._end((number, ""))
            for key in self.began:
                if key[0] == number:
                    self._end(key)
            self.add(number + 100, name=f"m{number}", rack="a")

    def ill(self, number: int, service: str, why: str | None) -> None:
        if (why is None) == self._lasts((number, service)) and number not in self.replaced:
            self.note(f"{service} on m{number} {'works' if why is None else 'fails'}")
            if why is None:
                self._end((number, service))
            else:
                self.began.setdefault((number, service), []).append(self.world.now)
            if number not in self.off:
                self.fail(number, **{service: why})

    def part(self, *numbers: int) -> None:
        if not self.apart:
            self.note(f"{numbers} are partitioned")
            self.apart, self.was_cut = {*numbers}, True
            self.cut(*numbers)

    def join_again(self) -> None:
        self.note("the network heals")
        self.apart = set()
        self.heal()

    def _lasts(self, key: Key) -> bool:
        return len(self.began.get(key, ())) > len(self.ended.get(key, ()))

    def _end(self, key: Key) -> None:
        if self._lasts(key):
            self.ended.setdefault(key, []).append(self.world.now)

    # Invariants.

    def post(self, sender: SimulatedNode, alert: Any, text: str) -> None:
        super().post(sender, alert, text)
        self.note(f"  {alert.kind}: {text}")
        own = int(sender.address.host.rpartition(".")[2])
        about = frozenset((int(each.member.host.rpartition(".")[2]), each.check) for each in alert.incidents)
        if not alert.is_minority:
            self.alerts.append(SentAlert(self.world.now, alert.kind, about))
        for number, service in about:
            if (own in self.apart) == (number in self.apart) and not self._is_true(
                alert.kind, (number, service)
            ):
                self.note(f"false alert: {text}", self.problems)
            is_drained = self.drained.get(number, inf) < self.world.now - _LATE_S
            if is_drained and alert.kind != "back" and not self.was_cut:
                self.note(f"alert about a drained host: {text}", self.problems)
        for each in read_cluster_state(sender, self.instant().wall).outages if alert.kind == "lost" else ():
            named = {(int(view.entry.address.host.rpartition(".")[2]), each.check) for view in each.hosts}
            forms = [
                outage_text.format_outage(each, escape_for_chat, identify_host=on) for on in (False, True)
            ]
            if named & about and not any(form in text for form in forms):
                self.note(
                    f"status says {outage_text.format_outage(each)!r}, but the alert says {text!r}",
                    self.problems,
                )

    def _is_true(self, kind: str, key: Key) -> bool:
        now, ended = self.world.now, self.ended.get(key, [])
        if kind == "back":
            return not self._lasts(key) or self.began[key][-1] > now - _LATE_S
        if key not in self.began:  # a graceful stop or a slow start is no failure
            return self.was_cut
        is_flapping = len(ended) > 2 and ended[-1] > now - _FLAPPING_S
        return self._lasts(key) or self.was_cut or is_flapping or ended[-1] > now - _LATE_S

    def finish(self) -> None:
        """Check the sequence of alerts, once all has long been healthy. Skipped after a partition: both sides
        alert.
        """
        for key, began in self.began.items() if not self.was_cut else ():
            about = [each for each in self.alerts if key in each.about]
            kinds = "".join(each.kind[0] for each in about)  # of lost, again and back
            if kinds.replace("la", "l").replace("lb", "").strip("b"):
                self.note(f"{key} got these alerts: {[each.kind for each in about]}", self.problems)
            if key[0] in self.maintained or (key[1] and (key[0], "") in self.began):
                continue  # maintenance or a death may hide a failure
            for start, end in zip(began, self.ended.get(key, ()), strict=False):
                if end > start + _LONG_S and not any(each.at > start for each in about):
                    self.note(f"no alert about {key}", self.problems)


def _maintenance_steps(rng: Random, at: float, hosts: Sequence[int], service: str) -> list[Step]:
    """Return a failure of `service` on `hosts`, and the work on one host after another that repairs it."""
    steps: list[Step] = [(at, "ill", (each, service, "HTTP 503")) for each in hosts]
    at += rng.choice((2, 5, 15, 60, 320))
    drains = rng.random() < 0.7
    restart = rng.choice(("none", "none", "leave", "crash"))
    for each in hosts:
        if drains:
            steps.append((at, "drain", (each,)))
        at += rng.choice((1, 5, 30))
        if restart != "none":
            steps.append((at, "leave", (each,)) if restart == "leave" else (at, "crash", (each, False)))
            at += rng.choice((3, 8, 40, 700))
            steps.append((at, "boot_slowly", (each, service)))
            at += rng.choice((1, 20, 50))
            steps.append((at, "finish_start", (each,)))
        is_repaired = rng.random() < 0.8  # or else only after the work
        steps.append((at if is_repaired else at + 90, "ill", (each, service, None)))
        at += rng.choice((1, 5, 60))
        if drains:
            steps.append((at, "undrain", (each,)))
    return steps


def generate_steps(seed: int) -> list[Step]:
    """Return the random scenario for `seed`, in chronological order."""
    rng, steps, at = Random(seed), list[Step](), 0.0
    everybody = range(1, _SIZE + 1)
    for _ in range(rng.randint(1, 3)):
        number, silent, service = rng.choice(everybody), rng.random() < 0.5, rng.choice(("web", "db"))
        some, lasts_s = rng.sample(everybody, 3), rng.choice((3, 8, 20, 50, 120, 320))
        when, end = at, at + lasts_s
        match rng.choice(_STORIES):
            case "repair" | "roll" as kind:
                steps += _maintenance_steps(rng, at, some if kind == "roll" else [number], service)
            case "drain":  # at any moment of the other stories
                steps += [(at, "drain", (number,)), (end, "undrain", (number,))]
            case "reboot":
                steps += [(at, "leave", (number,)), (at + 15, "boot_slowly", (number, service))]
                steps += [(at + 15 + min(lasts_s, 50), "finish_start", (number,))]
            case "crash":
                steps += [(at, "crash", (number, silent)), (end, "boot", (number,))]
            case "replace":
                steps += [(at, "crash", (number, silent)), (end, "replace", (number,))]
            case "cut":
                steps += [(at, "part", tuple(some[:2])), (end, "join_again", ())]
            case "ill":
                steps += [(at, "ill", (each, service, "HTTP 503")) for each in some]
                steps += [(end, "ill", (each, service, None)) for each in some]
            case "blip":  # of the power
                steps += [(at, "crash", (each, False)) for each in everybody]
                steps += [(at + rng.uniform(1, 6), "boot", (each,)) for each in everybody]
            case "upgrade":
                for each in rng.sample(everybody, _SIZE):
                    steps += [(when, "leave", (each,)), (when + rng.choice((2, 5, 15)), "boot", (each,))]
                    when = steps[-1][0] + rng.choice((1, 5, 20))
            case "flap" | "flicker" as kind:
                for _ in range(rng.randint(2, 5)):
                    end = when + rng.uniform(5, 25)
                    if kind == "flap":
                        steps += [(when, "crash", (number, silent)), (end, "boot", (number,))]
                    else:
                        steps += [
                            (when, "ill", (number, service, "HTTP 503")),
                            (end, "ill", (number, service, None)),
                        ]
                    when = end + rng.uniform(5, 25)
        at = max(when, at + rng.choice((1, 10, lasts_s, lasts_s + 30)))
    return sorted(steps, key=lambda step: step[0])


def run_steps(seed: int, steps: Sequence[Step], end_s: float = _END_S) -> CheckedCluster:
    """Run a scenario to its end, and return the cluster, whose `problems` lists the violations."""
    with pytest.MonkeyPatch.context() as patch:
        cluster = CheckedCluster(patch, seed)
        began = cluster.world.now
        for at, what, how in steps:
            cluster.wait(max(0.0, began + at - cluster.world.now))
            getattr(cluster, what)(*how)
        cluster.wait(end_s)
        cluster.finish()
    return cluster


def main() -> int:
    parser = argparse.ArgumentParser(description="Search for messages about outages that are wrong.")
    parser.add_argument("--seed", type=int, default=1, metavar="N", help="the first seed (default 1)")
    parser.add_argument("--seeds", type=int, default=50, metavar="N", help="how many (default 50)")
    args, broke = parser.parse_args(), 0
    for seed in range(args.seed, args.seed + args.seeds):
        cluster = run_steps(seed, generate_steps(seed))
        if cluster.problems:
            broke += 1
            print(f"WRONG with seed {seed}:", *cluster.lines, "", *cluster.problems, "", sep="\n", flush=True)
    print(f"{args.seeds} stories: {broke} with wrong messages")
    return 1 if broke else 0


if __name__ == "__main__":
    sys.exit(main())

"""The options and results of a load test, and what the results are evidence of. No I/O."""

import operator
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from math import inf
from statistics import fmean
from typing import TYPE_CHECKING, Final, NamedTuple

from gossip.core.text import format_significant
from gossip.core.wire.address import Address
from gossip.lab.load.arrivals import Estimate, EvenArrivals
from gossip.lab.load.clients import PULLING_CLIENTS
from gossip.lab.load.histogram import Histogram
from gossip.lab.load.outages import Outages
from gossip.lab.load.stalls import STALL_MIN_S
from gossip.lab.load.tally import LOCAL_REASONS, TIMEOUT_REASONS, UNANSWERED, Tally

if TYPE_CHECKING:
    from gossip.lab.load.tls_transport import ClientTls

BUSY_SHARE: Final = 0.85
GRACE_S: Final = 1.0  # pending pulls get at least this long after the test's duration
STRAGGLER_SHARE: Final = 0.05  # a rate omits the final wait for at most this share of the pulls
SUSTAINED_SHARE: Final = 0.95  # a rate is sustained if this share of the scheduled pulls is answered
_LATE_SHARE = 0.01
_PAUSE_MIN_S = 0.25
_COMPARE = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
MS_PER_UNIT: Final = {"us": 0.001, "µs": 0.001, "ms": 1.0, "s": 1000.0}


def decide_exit_status(*, has_failed: bool, misses_limit: bool = False, is_interrupted: bool) -> int:
    """Return the exit status of a single test, a ramp, a comparison or a run of Locust.

    Only a test that ran to its end, and got a valid reply to the pulls that it had to make, has passed.
    """
    if has_failed:
        return 1
    if misses_limit:
        return 3
    return 130 if is_interrupted else 0


class Expectation(NamedTuple):
    """One `--expect` limit; `text` is what the user typed.

    `metric` is a latency statistic (`p99`, `max`, ...), `cpu` (the node's CPU time per pull), `rate`
    (answered pulls per second) or `failed`.
    """

    text: str
    metric: str
    comparison: str
    limit: float
    unit: str

    def measured_value(self, summary: LoadSummary) -> float | None:
        """Return the measured value in the limit's unit, or None if there is no measurement."""
        latency = summary.latency_us
        if self.metric == "rate":
            return summary.pulls_per_s
        if self.metric == "failed":
            if self.unit != "%":
                return float(summary.failed)
            attempts = latency.count + summary.failed
            return 100 * summary.failed / attempts if attempts else None
        if self.metric == "cpu":
            us = summary.cpu_us_per_pull
        elif not latency.count:
            return None
        elif self.metric in ("max", "mean"):
            us = getattr(latency, self.metric)
        else:
            us = latency.quantile(float(self.metric[1:]) / 100)
        return None if us is None else us / 1000 / MS_PER_UNIT[self.unit]

    def estimate(self, summary: LoadSummary) -> Estimate | None:
        """Return what evenly arriving pulls would have seen, in the limit's unit.

        Return None unless this is an upper limit on latency or failures.
        """
        if self.metric in ("rate", "cpu") or self.comparison.startswith(">"):
            return None
        arrivals = summary.even_arrivals
        if self.metric == "failed" and self.unit == "%":
            share, reason = arrivals.estimate_failed_share()
            value = 100 * share
        elif self.metric == "failed":
            value, reason = arrivals.estimate_failed_count()
        else:
            if self.metric == "mean":
                seconds, reason = arrivals.estimate_mean_s()
            else:
                quantile = 1.0 if self.metric == "max" else float(self.metric[1:]) / 100
                seconds, reason = arrivals.estimate_quantile_s(quantile)
            value = 1000 * seconds / MS_PER_UNIT[self.unit]
        return Estimate(round(value, 9), reason)  # 100 * 0.07 is a little more than 7

    def allows(self, value: float | None) -> bool:
        """Return whether a value is within the limit. A missing measurement is not."""
        return value is not None and bool(_COMPARE[self.comparison](value, self.limit))

    def holds(self, summary: LoadSummary) -> bool:
        """Return whether the limit holds for evenly arriving pulls, or else for the measured value."""
        value = self.measured_value(summary)
        if value is not None and (estimate := self.estimate(summary)):
            value = estimate.value
        return self.allows(value)


class Verdict(NamedTuple):
    """An `--expect` limit, and the load test that decides it. A test that was cut short meets no limit."""

    expectation: Expectation
    summary: LoadSummary
    is_cut_short: bool

    @property
    def is_met(self) -> bool:
        return not self.is_cut_short and self.expectation.holds(self.summary)

    @property
    def reason(self) -> str | None:
        """Why the verdict differs from what the measured value suggests, or None if it does not."""
        limit = self.expectation
        if self.is_met == limit.allows(limit.measured_value(self.summary)):
            return None
        estimate = limit.estimate(self.summary)
        if self.is_cut_short or estimate is None:
            return "the test was incomplete"
        if limit.metric != "failed":
            return estimate.reason
        failed = format_significant(estimate.value) + limit.unit
        return f"{estimate.reason}, so {failed} of evenly arriving pulls count as failed"

    def format(self) -> str:
        """Return the report's line with the verdict and the measured value."""
        limit = self.expectation
        value = limit.measured_value(self.summary)
        formatted = "unknown" if value is None else f"{format_significant(value, 4)}{limit.unit}"
        caveat = ""
        if self.is_cut_short:
            caveat = " in an incomplete test"
        elif self.reason:
            caveat = f", but {self.reason}"
        return f"expected {limit.text}: {'yes' if self.is_met else 'NO'}, it was {formatted}{caveat}"

    def to_json(self) -> dict[str, object]:
        """Return the verdict as it appears in the JSON report."""
        limit = self.expectation
        found = limit.measured_value(self.summary)
        return {"limit": limit.text, "found": found, "is_met": self.is_met, "reason": self.reason}


class Outcomes(NamedTuple):
    """What became of the pulls that were `due`. The other four counts add up to that number.

    succeeded, retried: got a valid reply at the first attempt, or at a later one.
    failed: ended with a named error.
    unfinished: never started, or were still in progress when the test ended.
    """

    due: int
    succeeded: int
    retried: int
    failed: int
    unfinished: int


@dataclass(frozen=True, slots=True)
class LoadOptions:
    """The options of one load test. It ends after `pulls` or `duration_s`; a summary has only one of them.

    target: the node to load, or None to spawn one with `members` members and the `--set` values in
    `settings`. mix: the weight of each kind of client. clients: the number of clients that each kind
    contributes; the pulling clients form one pool. rate: pulls per second for an open loop, or None for a
    closed loop. against: the commit or directory to compare with, or "".
    """

    target: Address | None
    mix: Mapping[str, int]
    clients: Mapping[str, int]
    pulls: int | None
    duration_s: float | None
    rate: float | None
    timeout_s: float
    warmup_s: float
    processes: int
    members: int
    settings: tuple[str, ...]
    expected: tuple[Expectation, ...]
    against: str
    is_ramp: bool
    as_json: bool
    tls: ClientTls | None = None

    @property
    def commonest_pull(self) -> str:
        """The kind of pull with the highest weight in the mix."""
        return max(PULLING_CLIENTS, key=lambda kind: self.mix.get(kind, 0))

    @property
    def shortest_stall_s(self) -> float:
        """The shortest stall to look for. A closed loop's latencies hide any that exceeds a limit on them."""
        if self.rate is not None:
            return STALL_MIN_S
        limits = [each for each in self.expected if each.unit in MS_PER_UNIT and each.metric != "cpu"]
        return min([STALL_MIN_S, *(each.limit * MS_PER_UNIT[each.unit] / 1000 for each in limits)])

    @property
    def total_clients(self) -> int:
        return sum(self.clients.values())


class ServerUsage(NamedTuple):
    """The target process's CPU time and run-queue wait during the test, and its memory at the end."""

    pid: int
    cpu_s: float
    wait_s: float
    rss_bytes: int
    rss_growth_bytes: int


class Baseline(NamedTuple):
    """How the node answered before the load began.

    pull_s: how long a legacy pull took, or None if it was not answered in time.
    waits_for_hello: whether the node answered a client that sent a request much sooner than that.
    """

    pull_s: float | None = None
    waits_for_hello: bool = False


@dataclass(frozen=True)
class LoadSummary:
    """The results of one load test.

    server: None if the target's process could not be observed.
    listen_overflows: the connection attempts that full listen queues dropped, if the target is on this host.
    lost_workers: the exit status of each worker that was killed (negative) or crashed.
    """

    target: str
    options: LoadOptions
    worker_tallies: Sequence[Tally]
    server: ServerUsage | None
    interrupted: bool
    baseline: Baseline = field(default_factory=Baseline)
    listen_overflows: int = 0
    has_node_exited: bool = False
    lost_workers: Sequence[int] = ()

    @cached_property
    def total(self) -> Tally:
        """The tallies of all workers, merged."""
        total = Tally()
        for tally in self.worker_tallies:
            total.add(tally)
        total.elapsed_s = max((tally.elapsed_s for tally in self.worker_tallies), default=0.0)
        return total

    @cached_property
    def latency_us(self) -> Histogram:
        """The latencies of answered pulls of all kinds, in microseconds."""
        latency = Histogram()
        for each in self.total.latency_us.values():
            latency.merge(each)
        return latency

    @property
    def failed_pulls(self) -> Counter[tuple[str, str]]:
        """The pulls that got no valid reply, by `(kind, reason)`. Misbehaving clients do not count."""
        return Counter({key: count for key, count in self.total.errors.items() if key[0] in PULLING_CLIENTS})

    @property
    def failed(self) -> int:
        return self.failed_pulls.total()

    def count_failed(self, reason: str) -> int:
        """Return how many pulls of all kinds failed for `reason`."""
        return sum(self.total.errors[kind, reason] for kind in PULLING_CLIENTS)

    @property
    def outcomes(self) -> Outcomes:
        """The pulls of all workers and kinds, by outcome."""
        total = self.total
        return Outcomes(
            due=sum(total.connections[kind] for kind in PULLING_CLIENTS) + total.missed,
            succeeded=total.pulls - total.retried,
            retried=total.retried,
            failed=self.failed,
            unfinished=total.unfinished + total.missed,
        )

    @property
    def is_cut_short(self) -> bool:
        """Whether the test was interrupted, lost a worker, or ended with no client left to send."""
        return self.interrupted or bool(self.lost_workers) or self._is_blocked_unnoticed

    @property
    def _is_blocked_unnoticed(self) -> bool:
        """Whether every client may have hung at the end, in kinds of pull that the stall monitor omits."""
        options = self.options
        clients = sum(options.clients.get(kind, 0) for kind in PULLING_CLIENTS)
        other_kinds = [kind for kind in PULLING_CLIENTS if kind != options.commonest_pull]
        errors = self.total.errors
        hung = sum(errors[kind, reason] for kind in other_kinds for reason in TIMEOUT_REASONS)
        return 0 < clients <= hung and self.total.elapsed_s >= (options.duration_s or inf) + GRACE_S

    @property
    def is_complete(self) -> bool:
        """Whether the test ran to its end, and neither skipped nor abandoned a pull."""
        return not (self.is_cut_short or self.outcomes.unfinished or self.count_failed(UNANSWERED))

    @property
    def verdicts(self) -> list[Verdict]:
        return [Verdict(each, self, self.is_cut_short) for each in self.options.expected]

    @property
    def mean_concurrency(self) -> float:
        """The number of pulls in progress, averaged over the test."""
        return self.total.busy_s / self.total.elapsed_s if self.total.elapsed_s else 0.0

    @property
    def has_unexpected_failures(self) -> bool:
        """Whether pulls failed or were left unfinished, and no `failed` limit says how many may.

        A few unfinished pulls are no fault of the node: a busy host delays the last ones, and an interrupt
        always cuts some off.
        """
        has_backlog = self._is_significant(self.outcomes.unfinished) and not self.interrupted
        is_limited = any(each.metric == "failed" for each in self.options.expected)
        return (self.failed > 0 or has_backlog) and not is_limited

    @property
    def has_shed_below_rate(self) -> bool:
        """Whether the node shed handshakes, and fell behind the rate of an open loop.

        Such a test may have no failed pull, because the repeats succeed once the load has ended. Failed
        pulls are left out of the rate that is required, because a `failed` limit may allow them.
        """
        if self.options.rate is None or not self.total.shed or self.is_cut_short:
            return False
        required = self.options.rate * (1 - self.failed / max(1, self.outcomes.due))
        return self.pulls_per_s < SUSTAINED_SHARE * required

    @property
    def exit_status(self) -> int:
        return decide_exit_status(
            has_failed=self.has_unexpected_failures or self.has_shed_below_rate or bool(self.lost_workers),
            misses_limit=not all(each.is_met for each in self.verdicts),
            is_interrupted=self.interrupted,
        )

    @cached_property
    def pulls_per_s(self) -> float:
        """The rate of answered pulls, which in an open loop is at most the rate at which pulls were due.

        It omits the stragglers, and the final wait for them: the pulls that are still pending two median
        latencies after the last start. One reply of 4 s would otherwise halve the rate of a 4 s test. The
        backlog of an overloaded node stays in, because it raises the median as it grows. At most
        `STRAGGLER_SHARE` of the pulls are omitted: if 400 of 1,000 replies are late, the node has stalled.

        It also omits the retries that are answered later still, because the node idles during their pauses.
        """
        options = self.options
        sending_s = max(options.duration_s or 0.0, *(each.last_start_s for each in self.worker_tallies))
        cutoff_s = sending_s + 2 * self.latency_us.quantile(0.5) / 1_000_000
        answers_s = sorted(at for each in self.worker_tallies for at in each.final_answers_s)
        retries_s = sorted(at for each in self.worker_tallies for at in each.final_retries_s)
        if not answers_s:  # nothing else shows how long the node worked
            answers_s, retries_s = retries_s, []
        stragglers = min(sum(at > cutoff_s for at in answers_s), int(STRAGGLER_SHARE * self.total.pulls))
        answering_s = max(answers_s[: len(answers_s) - stragglers], default=0.0)
        omitted = stragglers + sum(at > max(sending_s, answering_s) for at in retries_s)
        if options.rate is not None:  # even an idle node's last reply comes a round trip after the last start
            answering_s -= self.latency_us.quantile(0.0) / 1_000_000
        seconds = min(self.total.elapsed_s, max(sending_s, answering_s) or inf)
        measured = (self.total.pulls - omitted) / seconds if seconds else 0.0
        return min(measured, options.rate or measured)

    @property
    def cpu_us_per_pull(self) -> float | None:
        """The target's CPU time per connection, including misbehaving clients; None if unknown."""
        if self.server is None:
            return None
        return 1_000_000 * self.server.cpu_s / max(1, self.total.connections.total())

    @property
    def generator_shares(self) -> tuple[float, float]:
        """The shares of time that the busiest worker spent running, and waiting for a core."""
        tallies = [tally for tally in self.worker_tallies if tally.elapsed_s]
        shares = [(tally.cpu_s / tally.elapsed_s, tally.wait_s / tally.elapsed_s) for tally in tallies]
        return max(shares, key=sum, default=(0.0, 0.0))

    @property
    def was_bottleneck(self) -> bool:
        """Whether the load generator rather than the target may have limited the rate."""
        return (
            self.was_generator_busy
            or self.has_generator_paused
            or self.has_generator_lagged
            or self.has_too_few_clients
            or bool(self.local_failures)
        )

    @property
    def was_generator_busy(self) -> bool:
        """Whether a worker had hardly any time to spare, while the node had some."""
        server = self.server
        elapsed_s = self.total.elapsed_s
        is_server_busy = server is not None and server.cpu_s + server.wait_s > BUSY_SHARE * elapsed_s
        return self.total.pulls > 0 and sum(self.generator_shares) > BUSY_SHARE and not is_server_busy

    @property
    def has_generator_paused(self) -> bool:
        """Whether a worker's event loop stalled for long enough to distort the results."""
        return self.total.longest_pause_s > _PAUSE_MIN_S

    @property
    def has_generator_lagged(self) -> bool:
        """Whether a significant share of pulls started late because of their worker."""
        return self._is_significant(self.total.generator_late)

    @property
    def local_failures(self) -> Counter[str]:
        """The pulls that failed because the load generator's host ran out of a resource, by reason."""
        return +Counter({reason: self.count_failed(reason) for reason in LOCAL_REASONS})

    @property
    def ran_out_of_clients(self) -> bool:
        """Whether a significant share of pulls came due while every client was busy."""
        return self._is_significant(self.total.clients_busy)

    def _is_significant(self, late: int) -> bool:
        """Return whether `late` pulls are more than `_LATE_SHARE` of all pulls."""
        return late > _LATE_SHARE * (self.total.pulls + self.failed)

    @property
    def mean_pull_s(self) -> float:
        """How long a pull occupied its client on average. Unlike a latency, this excludes a late start."""
        return self.total.busy_s / max(1, sum(self.total.connections[kind] for kind in PULLING_CLIENTS))

    @property
    def has_too_few_clients(self) -> bool:
        """Whether the clients ran out although pulls took hardly longer than the fastest of their kind.

        Pulls that queue at the node take longer, so the node still had capacity.
        """
        total = self.total
        fastest_s = sum(each.count * each.quantile(0.0) for each in total.latency_us.values()) / 1_000_000
        return self.ran_out_of_clients and not self.stall_s and 0 < total.busy_s < 2 * fastest_s

    @property
    def includes_hello_wait(self) -> bool:
        """Whether the idle node made a silent client wait, and no such pull of the test was much faster."""
        if not (self.baseline.waits_for_hello and "honest" in self.options.mix):
            return False
        latency = self.total.latency_us.get("honest")
        idle_pull_s = self.baseline.pull_s or STALL_MIN_S
        return latency is None or 2 * latency.quantile(0.0) / 1_000_000 > idle_pull_s

    @property
    def _usual_silence_s(self) -> float:
        """The longest silence of the node that is not a stall, given how long a pull usually takes."""
        latencies = self.total.latency_us
        usual_s = max((each.quantile(0.0) / 1_000_000 for each in latencies.values()), default=0.0)
        if not self.includes_hello_wait:
            usual_s = min(usual_s, self.baseline.pull_s or 0.0)
        elif "honest" not in latencies:  # the wait is longer than the test
            return inf
        return 2 * usual_s

    @property
    def _longest_stall_s(self) -> float:
        """A node that kept answering one worker did not stall, however long another worker waited."""
        return min(self.total.longest_stall_s, *(each.longest_gap_s for each in self.worker_tallies))

    @property
    def stall_s(self) -> float:
        """For how long the node answered nobody, or 0 if that was never long enough for a note."""
        stall_s = self._longest_stall_s
        return stall_s if stall_s > max(STALL_MIN_S, self._usual_silence_s) else 0.0

    @cached_property
    def even_arrivals(self) -> EvenArrivals:
        """The observations from which the verdicts estimate what evenly arriving pulls would have seen."""
        options = self.options
        duration_s = min(self.total.elapsed_s, options.duration_s or inf)
        stalls_s: list[float] = []
        final_stall_s = 0.0
        outages = Outages()
        if options.rate is None or self.ran_out_of_clients:  # otherwise the pulls did arrive evenly
            stalls_s, final_stall_s = self._find_stalls_s()
            outages = self._merge_outages()
        return EvenArrivals(
            latency_us=self.latency_us,
            failed=self.failed,
            timeouts=sum(map(self.count_failed, TIMEOUT_REASONS)),
            unfinished=self.outcomes.unfinished,
            timeout_s=options.timeout_s,
            duration_s=duration_s,
            stalls_s=stalls_s,
            # No pull comes due while the test waits for the last ones.
            final_stall_s=max(0.0, final_stall_s - (self.total.elapsed_s - duration_s)),
            outages=outages,
            is_timed_closed_loop=options.rate is None and options.pulls is None,
        )

    def _find_stalls_s(self) -> tuple[list[float], float]:
        """Return the length of each stall of the node that ended, and of the one that did not, or else 0."""
        longest_s = self._longest_stall_s
        shortest_s = max(self.options.shortest_stall_s, self._usual_silence_s)
        if longest_s <= shortest_s:
            return [], 0.0
        witness = max(self.worker_tallies, key=lambda tally: sum(tally.stalls_s))
        stalls_s = [min(each, longest_s) for each in witness.stalls_s if each > shortest_s]
        if witness.is_stalled and witness.stalls_s[-1] > shortest_s:
            return stalls_s[:-1], stalls_s[-1]
        return stalls_s, 0.0

    def _merge_outages(self) -> Outages:
        """Return the outages of all workers. Each worker sees the same ones, so their length is the mean."""
        totals = [tally.outages.total for tally in self.worker_tallies]
        return Outages(fmean(each.length_s for each in totals), sum(each.failures for each in totals))

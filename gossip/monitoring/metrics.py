"""A node's Prometheus metrics. `EventMetrics` counts events, and `StateMetrics` reads state at each scrape.

The labels of event metrics have fixed sets of values, so peers cannot increase their cardinality. Only
`gossipd_dead_since_timestamp_seconds` names members, and it is capped.
"""

from __future__ import annotations

import time
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import accumulate, product
from typing import TYPE_CHECKING, Any, Final, get_args

import gevent
from msgspec import Struct
from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    InfoMetricFamily,
    Metric,
)
from prometheus_client.utils import floatToGoString

from gossip.api import RunningNode
from gossip.core import events as ev
from gossip.core.events import RequestPurpose
from gossip.core.membership.tombstones import TOMBSTONE_STATUSES
from gossip.core.settings import Settings
from gossip.core.views.node_views import MAX_DEAD_IN_METRICS
from gossip.core.wire.legacy_table import RejectReason

if TYPE_CHECKING:
    from gossip.log.ship.shipper import ShipperView

OTHER = "other"


class CounterSeries:
    """A cheap labelled counter. `labels` lists every value of each label, and all series start at 0."""

    def __init__(self, name: str, help_text: str, **labels: Sequence[str]) -> None:
        self._name = name
        self._help_text = help_text
        self._labels = tuple(labels)
        self._totals: dict[tuple[str, ...], float] = dict.fromkeys(product(*labels.values()), 0)

    def add(self, *values: str, by: float = 1) -> None:
        """Increment the series with these label values.

        An unknown value of the last label counts as `other`.
        """
        if values not in self._totals:
            values = (*values[:-1], OTHER)
        self._totals[values] += by

    def family(self) -> CounterMetricFamily:
        """Return the current totals as a Prometheus metric family."""
        family = CounterMetricFamily(self._name, self._help_text, labels=self._labels)
        for values, number in self._totals.items():
            family.add_metric(values, number)
        return family


class HistogramSeries:
    """A cheap labelled histogram. `bounds` are the buckets' upper bounds, in ascending order."""

    def __init__(self, name: str, help_text: str, bounds: Sequence[float], **labels: Sequence[str]) -> None:
        self._name = name
        self._help_text = help_text
        self._bounds = tuple(bounds)
        self._bucket_labels = (*map(floatToGoString, bounds), "+Inf")
        self._labels = tuple(labels)
        self._counts = {values: [0] * len(self._bucket_labels) for values in product(*labels.values())}
        self._sums: dict[tuple[str, ...], float] = dict.fromkeys(self._counts, 0.0)

    def observe(self, value: float, *values: str) -> None:
        """Record `value` in the series with the label values `values`, which must have been declared."""
        self._counts[values][bisect_left(self._bounds, value)] += 1
        self._sums[values] += value

    def family(self) -> HistogramMetricFamily:
        """Return the cumulative buckets and sums as a Prometheus metric family."""
        family = HistogramMetricFamily(self._name, self._help_text, labels=self._labels)
        for values, counts in self._counts.items():
            buckets = list(zip(self._bucket_labels, accumulate(counts), strict=True))
            family.add_metric(values, buckets, self._sums[values])
        return family


ANSWERED = "answered"
FAILED = "failed"
# Reasons for a failed pull. Rarer system errors count as `other`.
_LOCAL_FAILURES = ("no_descriptors", "no_local_port", "no_memory")
FAILURES = ("refused", "timeout", "reset", "unreachable", "tls", *_LOCAL_FAILURES)
_INVALID_REPLIES = ("no_own_entry", "rejected_lines", "cluster_mismatch")
REFUSALS = (*_INVALID_REPLIES, "table_full", "too_many_on_ip", "not_allowed", *FAILURES)
TOMBSTONE_REASONS = ("misbehaving", "left", "cluster_mismatch", *FAILURES)

_PULL_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10)
_LAG_S = (1, 2, 3, 5, 7, 10, 15, 20, 30, 60, 120, 300, 900, 3600)
_LOOP_S = (0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1, 5)

_EVENT_COUNTERS: tuple[tuple[type[ev.Event], str, str], ...] = (
    (ev.MemberAdded, "members_added", "Nodes admitted as members."),
    (ev.EntryRefreshed, "entries_restamped", "New timestamps of members whose state stayed the same."),
    (ev.OwnStateSet, "own_states_set", "States that the user set."),
    (ev.OwnEntryRefuted, "refutations", "New timestamps for this node, to beat a wrong entry about it."),
    (ev.NoInboundConnections, "not_called", "Times that members had not called this node for a while."),
    (
        ev.PartitionDetected,
        "cut_offs",
        "Times that this node lost several members at once and heard from nobody.",
    ),
    (ev.PartitionHealed, "reunions", "Times that it heard from the others again."),
    (ev.ClockSkewed, "clock_refusals", "Times that others refused this node's words because of its clock."),
    (ev.ClockJumped, "clock_jumps", "New timestamps for this node, because the old one was too far ahead."),
    (ev.CandidateDiscovered, "candidates_heard", "Unknown addresses from peers, to be checked."),
    (ev.HintReceived, "hints_heard", "Newer entries about members from other peers, to be checked."),
    (ev.HintDisproved, "hints_disproved", "Hints that the member itself disproved: false or outdated."),
    (ev.SuspicionReceived, "suspicions_heard", "Members that a peer couldn't reach, to be checked."),
    (ev.StreamOpened, "streams_opened", "Streams that this node or a member opened."),
    (ev.StreamEnded, "streams_ended", "Streams that ended."),
    (ev.MemberDescribed, "descriptions", "Changes of a member's name or tags."),
    (ev.NameConflict, "names_shared", "Pairs of members with the same name."),
    (ev.KeyChanged, "keys_changed", "Members that sign with another key since a restart."),
    (ev.MemberUnreachable, "unreachable", "Members that lived, but couldn't be called from here."),
    (ev.MemberFlapping, "became_unsteady", "Members that died or came back three times within five minutes."),
    (ev.MemberUnhealthy, "became_ill", "Times that a node said that its machine should not be used."),
    (ev.MemberHealthy, "became_well", "Times that one could be used again."),
    (ev.MemberStable, "became_steady", "Unsteady members that have not changed for a while."),
    (ev.UserEventReceived, "user_events", "Events that users sent to nodes such as this one."),
    (ev.AlertNoticeReceived, "notifier_events", "What nodes said of messages that they sent to people."),
    (ev.QueryReceived, "questions", "Questions that users asked this node."),
    (ev.JoinFailed, "joins_failed", "Names in `node.join` that led to no member, once for each reason."),
    (ev.JoinRecovered, "joins_answered", "Names in `node.join` that led to a member after a failure."),
    (ev.ClusterMismatch, "cluster_mismatches", "Peers of another cluster, at most once a minute for each."),
    (ev.PeerDistrusted, "peers_distrusted", "Peers whose hints the node ignores for a while."),
    (ev.MemberSuspected, "suspects", "Failed pulls from members that led to another check."),
    (
        ev.SuspicionCleared,
        "suspects_cleared",
        "Suspect members that answered or gave a sign of life after all.",
    ),
    (ev.RetryFailed, "retries_failed", "Retries of blacklisted nodes that failed."),
    (ev.MemberRejoined, "forgiven", "Blacklisted nodes that answered a retry and are members again."),
    (ev.MemberForgotten, "forgotten", "Nodes that were blacklisted for so long that they were forgotten."),
    (ev.MemberExcluded, "exclusions", "Nodes forgotten because a change of `gossip.allow` excludes them."),
    (ev.MemberBlocked, "blocks", "Addresses that the user blocked."),
    (ev.MemberUnblocked, "unblocks", "Addresses that the user took off the blacklist."),
    (ev.HookFinished, "hooks_finished", "Programs of hooks that ran."),
    (ev.HookFailed, "hooks_failed", "Programs of hooks that failed, didn't start or took too long."),
    (ev.HookSkipped, "hooks_skipped", "Events on which a hook's program didn't run."),
    (ev.AlertSent, "messages_sent", "Messages about outages that this node sent to people."),
    (ev.AlertFailed, "messages_failed", "Messages about outages that this node couldn't send."),
    (ev.SettingChanged, "settings_changed", "Settings that changed while the node ran."),
    (ev.AdversarySet, "adversary_switches", "How often adversarial gossip was switched on or off."),
)

# Events counted with a `reason` label: event class, metric name, help text and all label values.
_BY_REASON: tuple[tuple[type[ev.Event], str, str, tuple[str, ...]], ...] = (
    (
        ev.CandidateRefused,
        "candidates_refused",
        "Unknown addresses that weren't admitted.",
        (*REFUSALS, OTHER),
    ),
    (
        ev.MemberBlacklisted,
        "blacklistings",
        "Nodes that this node blacklisted by itself.",
        (*TOMBSTONE_REASONS, OTHER),
    ),
    (ev.StrikeGiven, "strikes", "Strikes against members.", get_args(ev.StrikeReason)),
    (
        ev.HintIgnored,
        "hints_ignored",
        "Hints that were not checked, because their source gave false ones before.",
        get_args(ev.DistrustReason),
    ),
    (
        ev.ClientRefused,
        "callers_refused",
        "Callers that wanted a stream or asked a question, and whose first line was not acceptable.",
        get_args(ev.ClientRejection),
    ),
)


class EventMetrics:
    """A Prometheus collector of the counters and histograms that events update. `clock` returns Unix seconds.

    The HTTP server's owner updates `loop_lag` and `http_responses` directly.
    """

    def __init__(self, clock: Callable[[], float] = time.time) -> None:
        self._clock = clock
        self._series: list[CounterSeries | HistogramSeries] = []
        self.loop_lag = self._histogram(
            "event_loop_lag_seconds",
            "How late a one-second timer fired; everything else waited as long.",
            _LOOP_S,
        )
        self.http_responses = self._counter(
            "http_answers",
            "Answers of this HTTP server.",
            code=("200", "303", "400", "403", "404", "405", "409", "421", "503", OTHER),
        )
        self._handlers: dict[type[ev.Event], Callable[[Any], None]] = {
            **self._pull_handlers(),
            **self._state_handlers(),
            **{
                kind: partial(_count_by_reason, self._counter(name, help_text, reason=reasons))
                for kind, name, help_text, reasons in _BY_REASON
            },
            **{
                kind: partial(_count_event, self._counter(name, help_text))
                for kind, name, help_text in _EVENT_COUNTERS
            },
        }

    def handle_event(self, event: ev.Event) -> None:
        """Update the metrics for an event, if it has any. Never blocks."""
        kind: type = type(event)  # mypy mistakes the hash of a dataclass for that of its class
        handler = self._handlers.get(kind)
        if handler is not None:
            handler(event)

    def collect(self) -> Iterator[Metric]:
        """Yield all metric families; called by the registry at each scrape."""
        return (series.family() for series in self._series)

    def _pull_handlers(self) -> dict[type[ev.Event], Callable[[Any], None]]:
        """Register the metrics about pulls, and return their handlers by event class."""
        purposes = tuple(map(str, RequestPurpose))
        pulls = self._counter(
            "pulls",
            "Pulls that ended, by their purpose and whether the peer answered, or why not.",
            purpose=purposes,
            result=(ANSWERED, *FAILURES, OTHER),
        )
        durations = self._histogram(
            "pull_duration_seconds", "How long pulls took.", _PULL_S, result=(ANSWERED, FAILED)
        )
        size = self._counter("pull_bytes", "Bytes that pulls read.")
        lines = self._counter("pull_lines", "Lines that pulls read.")
        taken = self._counter("entries_taken", "Entries that changed this node's table.")
        rejected = self._counter(
            "lines_rejected",
            "Invalid lines in tables, by the first reason.",
            reason=tuple(map(str, RejectReason)),
        )

        def finished(event: ev.PullFinished) -> None:
            """Count a pull that the peer answered, with its duration, size and rejected lines."""
            pulls.add(event.purpose, ANSWERED)
            durations.observe(event.duration_ms / 1000, ANSWERED)
            size.add(by=event.bytes)
            lines.add(by=event.lines)
            taken.add(by=event.taken)
            for reason, number in event.rejected.items():
                rejected.add(reason, by=number)

        def failed(event: ev.PullFailed) -> None:
            pulls.add(event.purpose, _reason_label(event.reason))
            durations.observe(event.duration_ms / 1000, FAILED)
            size.add(by=event.bytes)

        return {ev.PullFinished: finished, ev.PullFailed: failed}

    def _state_handlers(self) -> dict[type[ev.Event], Callable[[Any], None]]:
        """Register the metrics about state changes and convergence lag, and return their handlers by event
        class.
        """
        changes = self._counter("state_changes", "Changes of a member's state.")
        lag = self._histogram(
            "convergence_lag_seconds",
            "How old a member's new state was when this node learned it: the clock here minus the entry's "
            "timestamp. That is up to 1 s too much, because timestamps have whole seconds, and wrong by the "
            "difference between the clocks. Below 0 counts as 0.",
            _LAG_S,
        )

        def changed(event: ev.StateChanged) -> None:
            changes.add()
            lag.observe(max(0.0, self._clock() - event.timestamp))

        return {ev.StateChanged: changed}

    def _counter(self, name: str, help_text: str, **labels: tuple[str, ...]) -> CounterSeries:
        """Register and return the counter `gossipd_<name>`."""
        counter = CounterSeries(f"gossipd_{name}", help_text, **labels)
        self._series.append(counter)
        return counter

    def _histogram(
        self, name: str, help_text: str, bounds: tuple[float, ...], **labels: tuple[str, ...]
    ) -> HistogramSeries:
        """Register and return the histogram `gossipd_<name>`."""
        histogram = HistogramSeries(f"gossipd_{name}", help_text, bounds, **labels)
        self._series.append(histogram)
        return histogram


def _count_event(counter: CounterSeries, event: ev.Event) -> None:
    counter.add()


def _count_by_reason(counter: CounterSeries, event: Any) -> None:
    """Increment the series of `counter` that is labelled with the event's `reason`."""
    counter.add(_reason_label(event.reason))


def _reason_label(reason: str) -> str:
    """Return the label value for a failure reason. All TLS errors become "tls"; the log has the details."""
    return "tls" if reason.startswith("tls_") else reason


# Metrics that are read from the node at each scrape.


# The metrics of each log shipper: type, name and help text. `_shipper_values` has the same order.
_SHIPPER_METRICS: Final = (
    (GaugeMetricFamily, "lag_seconds", "Age of the oldest log line that hasn't arrived."),
    (GaugeMetricFamily, "lag_bytes", "Log bytes that haven't arrived."),
    (GaugeMetricFamily, "lag_lines", "Log lines that haven't arrived."),
    (CounterMetricFamily, "lines", "Log lines that arrived."),
    (CounterMetricFamily, "retries", "Attempts to send log lines after a failure."),
    (CounterMetricFamily, "lines_dropped", "Log lines lost because the spool was full."),
    (CounterMetricFamily, "lines_refused", "Log lines that the collector rejected."),
)


def _shipper_values(view: ShipperView) -> tuple[float, ...]:
    """Return a shipper's value for each row of `_SHIPPER_METRICS`."""
    return view.lag_s, view.lag_bytes, view.lag_events, view.sent, view.retries, view.dropped, view.refused


class StateMetrics(Struct, frozen=True, eq=False):
    """A Prometheus collector that reads a node's state at each scrape, in 0.25 ms for 10,000 members.

    The callables return current values. `lines_dropped` counts lost log lines, `shipping` describes the log
    shippers, and `certificate_expiry` returns Unix seconds, or None without TLS.
    """

    node: RunningNode
    settings: Callable[[], Settings]
    is_ready: Callable[[], bool]
    lines_dropped: Callable[[], int]
    shipping: Callable[[], Sequence[ShipperView]] = tuple
    certificate_expiry: Callable[[], float | None] = lambda: None

    def collect(self) -> Iterator[Metric]:
        """Yield all metric families; called by the registry at each scrape."""
        yield from self._node_metrics()
        yield from self._process_metrics()
        yield from self._shipper_metrics()

    def _node_metrics(self) -> Iterator[Metric]:
        """Yield the metrics about membership, gossip and connections."""
        settings = self.settings()
        now = self.node.status()
        stats = self.node.stats()
        about = {"node": str(now.own.address), "trust": now.trust, "cluster": settings.node.cluster}
        yield InfoMetricFamily("gossipd", "Which node this is.", value=about)
        members = GaugeMetricFamily(
            "gossipd_members",
            "Known nodes by status, this one included. The table has those that are ok or suspect, and no "
            "others.",
            labels=["status"],
        )
        members.add_metric(["ok"], now.members - stats.suspects)
        members.add_metric(["suspect"], stats.suspects)
        for status in TOMBSTONE_STATUSES:
            members.add_metric([status], now.tombstones.get(status, 0))
        members.add_metric(["unreachable"], 0)  # always 0: unreachable nodes remain members
        yield members
        yield _gauge(
            "members_unreachable", "Members that live, but that this node can't call.", stats.unreachable
        )
        yield _gauge("members_unsteady", "Nodes that come and go all the time.", stats.flapping)
        yield self._dead_since_metric()
        yield _counter("rounds", "Rounds that began.", now.round)
        yield _gauge("round_seconds", "The length of a round in the settings.", settings.gossip.interval_s)
        yield _gauge("state", "This node's state, one digit.", now.own.state)
        yield _gauge("adversarial", "1 while the node lies on purpose.", now.strategy is not None)
        yield _gauge(
            "called", "0 while no member calls this node: perhaps none reaches it.", now.is_reachable
        )
        yield _gauge(
            "cut_off", "1 while this node hears from nobody after it lost several.", now.is_partitioned
        )
        yield _gauge("open_pulls", "Pulls that are running.", stats.open_pulls)
        yield _gauge("streams", "Open streams, of both directions.", stats.streams)
        yield _gauge("checks_waiting", "Nodes that wait to be checked.", stats.pending_probes)
        yield _gauge("table_bytes", "The size of the table when it was last served.", stats.table_bytes)
        yield _gauge("callers", "Callers that are connected now.", stats.clients)
        expiry = GaugeMetricFamily(
            "gossipd_tls_certificate_expiry_timestamp_seconds",
            "When this node's certificate expires, in Unix seconds.",
        )
        if (expires_at := self.certificate_expiry()) is not None:
            expiry.add_metric([], expires_at)
        yield expiry
        yield _counter("callers_accepted", "Callers that were accepted.", stats.accepted)

    def _dead_since_metric(self) -> Metric:
        """Return a gauge with the time of death of each of the most recently failed members."""
        since = GaugeMetricFamily(
            "gossipd_dead_since_timestamp_seconds",
            f"When this node found a member dead, in Unix seconds, for the latest {MAX_DEAD_IN_METRICS}.",
            labels=["address", "name"],
        )
        for row in self.node.dead():
            since.add_metric([row.address, row.name or ""], round(time.time() - (row.gone_s or 0.0)))
        return since

    def _process_metrics(self) -> Iterator[Metric]:
        """Yield the metrics about readiness, crashes, persistence, the event loop and lost log lines."""
        yield _gauge("ready", "1 if /readyz says that the node is ready.", self.is_ready())
        yield _gauge("crashed", "1 if a bug has stopped a part of the process.", self.node.exit_status != 0)
        yield _gauge(
            "unsaved", "1 while changes can't be saved: a restart undoes them.", self.node.save_error != ""
        )
        yield _gauge(
            "event_loop_watchers",
            "Sockets and timers of the event loop, about one for each waiting greenlet.",
            gevent.get_hub().loop.activecnt,
        )
        dropped = self.lines_dropped()
        yield _counter("log_lines_dropped", "Log lines lost because their destination was too slow.", dropped)

    def _shipper_metrics(self) -> Iterator[Metric]:
        """Yield each metric in `_SHIPPER_METRICS`, with one series per log shipper."""
        shippers = self.shipping()
        for index, (kind, name, help_text) in enumerate(_SHIPPER_METRICS):
            family = kind(f"gossipd_ship_{name}", help_text, labels=["shipper"])
            for shipper in shippers:
                family.add_metric([shipper.name], _shipper_values(shipper)[index])
            yield family


def build_registry(event_metrics: EventMetrics, state_metrics: StateMetrics) -> CollectorRegistry:
    """Return a registry with both collectors and the standard process metrics."""
    registry = CollectorRegistry()
    registry.register(event_metrics)
    registry.register(state_metrics)
    ProcessCollector(registry=registry)
    return registry


def _gauge(name: str, help_text: str, value: float) -> GaugeMetricFamily:
    return GaugeMetricFamily(f"gossipd_{name}", help_text, value)


def _counter(name: str, help_text: str, value: float) -> CounterMetricFamily:
    return CounterMetricFamily(f"gossipd_{name}", help_text, value)

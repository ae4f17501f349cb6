"""A node's Prometheus metrics. `EventMetrics` counts events, and `StateMetrics` reads state at each scrape.

The labels of event metrics have fixed sets of values, so peers cannot increase their cardinality. Members
choose their own names and checks, so the gauges that name them are capped.
"""

import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import cache, partial
from itertools import islice, product
from typing import TYPE_CHECKING, Any, Final, get_args

import gevent
from msgspec import Struct
from prometheus_client import CollectorRegistry, Counter, Histogram, ProcessCollector, disable_created_metrics
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, InfoMetricFamily, Metric

from gossip.common.presentation.service_report import ServiceReport
from gossip.core import events as ev
from gossip.core.events import RequestPurpose
from gossip.core.membership.tombstones import TOMBSTONE_STATUSES
from gossip.core.settings import Settings
from gossip.core.views.check_rules import list_unexcused_checks
from gossip.core.views.models import MemberView, OutOfService, OutOfServiceReason
from gossip.core.views.node_views import MAX_DEAD_IN_METRICS, MAX_OUT_OF_SERVICE_IN_METRICS
from gossip.core.wire.health_tags import OTHER_CHECKS, HealthFailure
from gossip.core.wire.legacy_table import RejectReason
from gossip.server.api import Problem, Role, RunningNode
from gossip.server.problems.shortlist import shorten_problems
from gossip.version import __version__

if TYPE_CHECKING:
    from gossip.server.log.ship.shipper import ShipperView
    from gossip.server.net.tls.certificates import Certificate

OTHER = "other"
ANSWERED = "answered"
FAILED = "failed"
# Reasons for a failed pull. Rarer system errors count as `other`.
_LOCAL_FAILURES = ("no_descriptors", "no_local_port", "no_memory")
FAILURES = ("refused", "timeout", "reset", "unreachable", "tls", *_LOCAL_FAILURES)
_INVALID_REPLIES = ("no_own_entry", "rejected_lines", "cluster_mismatch")
REFUSALS = (*_INVALID_REPLIES, "table_full", "too_many_on_ip", "not_allowed", *FAILURES)
TOMBSTONE_REASONS = ("misbehaving", "left", "cluster_mismatch", "address_reused", *FAILURES)

_HTTP_CODES = ("200", "303", "400", "403", "404", "405", "409", "421", "429", "501", "503", OTHER)
_PROBLEMS_MAX = 100  # each is a time series
_PULL_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10)
_LAG_S = (1, 2, 3, 5, 7, 10, 15, 20, 30, 60, 120, 300, 900, 3600)
_LOOP_S = (0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1, 5)

_EVENT_COUNTERS: tuple[tuple[type[ev.Event], str, str], ...] = (
    (ev.MemberAdded, "members_added", "Nodes admitted as members."),
    (ev.EntryRefreshed, "entries_restamped", "Member records refreshed without a state change."),
    (ev.OwnStateSet, "own_states_set", "Times the user set this node's state."),
    (ev.RoleChanged, "role_changes", "Times this node gained or lost the tags of a role check."),
    (ev.OwnEntryRefuted, "refutations", "False entries about this node that it refuted."),
    (ev.NoInboundConnections, "not_called", "Times no member had connected to this node for a while."),
    (
        ev.PartitionDetected,
        "cut_offs",
        "Times this node was partitioned: it lost several members at once and received nothing.",
    ),
    (ev.PartitionHealed, "reunions", "Times this node recovered from a partition."),
    (ev.ClockSkewed, "clock_refusals", "Times peers rejected this node's records due to clock skew."),
    (ev.ClockJumped, "clock_jumps", "Times this node reset a timestamp that was too far in the future."),
    (ev.CandidateDiscovered, "candidates_heard", "Unknown addresses reported by peers, to be probed."),
    (ev.HintReceived, "hints_heard", "Unverified newer entries about members, received from peers."),
    (ev.HintDisproved, "hints_disproved", "Hints that a direct probe showed to be false or outdated."),
    (ev.SuspicionReceived, "suspicions_heard", "Reports that a peer could not reach a member."),
    (ev.StreamOpened, "streams_opened", "Streams opened, inbound and outbound."),
    (ev.StreamEnded, "streams_ended", "Streams that ended."),
    (ev.MemberDescribed, "descriptions", "Changes of a member's name or tags."),
    (ev.NameConflict, "names_shared", "Name conflicts between two members."),
    (ev.MemberCertified, "certifications", "New or changed bindings of a name or tags in certificates."),
    (ev.KeyChanged, "keys_changed", "Members that restarted with a different signing key."),
    (ev.MemberUnreachable, "unreachable", "Times a live member was not directly reachable from this node."),
    (ev.MemberFlapping, "became_unsteady", "Times a member began flapping: 3 status changes in 5 minutes."),
    (ev.MemberUnhealthy, "became_ill", "Times a node reported its host as unhealthy."),
    (ev.MemberHealthy, "became_well", "Times a node reported its host as healthy again."),
    (ev.MemberStable, "became_steady", "Times a member stopped flapping."),
    (ev.UserEventReceived, "user_events", "User events received by this node."),
    (ev.AlertNoticeReceived, "notifier_events", "Notices received about alerts that nodes have sent."),
    (ev.QueryReceived, "questions", "User queries received by this node."),
    (ev.JoinFailed, "joins_failed", "Failures to join through a `node.join` entry, once per reason."),
    (ev.JoinRecovered, "joins_answered", "Entries in `node.join` that succeeded after a failure."),
    (
        ev.ClusterMismatch,
        "cluster_mismatches",
        "Contacts with another cluster, at most one per peer per minute.",
    ),
    (ev.AddressReused, "addresses_reused", "Members' addresses at which another cluster's node answered."),
    (ev.RecordRejected, "records_rejected", "Peers whose own record was malformed or wrongly signed."),
    (ev.PeerDistrusted, "peers_distrusted", "Times this node began ignoring a peer's hints."),
    (ev.MemberSuspected, "suspects", "Failed pulls from members that triggered another probe."),
    (
        ev.SuspicionCleared,
        "suspects_cleared",
        "Suspicions cleared by a reply or an ack from the member.",
    ),
    (ev.RetryFailed, "retries_failed", "Retries of former members that failed."),
    (ev.MemberRejoined, "forgiven", "Former members that answered a retry and rejoined."),
    (ev.MemberForgotten, "forgotten", "Former members whose tombstones expired."),
    (ev.MemberDisplaced, "displacements", "Current or former members whose address another host took."),
    (ev.MemberExcluded, "exclusions", "Nodes forgotten because a change of `gossip.allow` excludes them."),
    (ev.MemberBlocked, "blocks", "Addresses that the user blocked."),
    (ev.MemberUnblocked, "unblocks", "Addresses that the user removed from the blacklist."),
    (ev.MemberRetired, "retirements", "Former members that a user retired."),
    (ev.HookFinished, "hooks_finished", "Hook runs that finished."),
    (ev.HookFailed, "hooks_failed", "Hook runs that failed, could not start or timed out."),
    (ev.HookSkipped, "hooks_skipped", "Events for which a hook was skipped."),
    (ev.AlertSent, "messages_sent", "Alerts that this node sent."),
    (ev.AlertFailed, "messages_failed", "Alerts that this node failed to send."),
    (ev.SettingChanged, "settings_changed", "Settings changed at runtime."),
    (ev.AdversarySet, "adversary_switches", "Times adversarial gossip was switched on or off."),
)

# Events counted with a `reason` label: event class, metric name, help text and all label values.
_BY_REASON: tuple[tuple[type[ev.Event], str, str, tuple[str, ...]], ...] = (
    (
        ev.CandidateRefused,
        "candidates_refused",
        "Candidate addresses that were not admitted as members.",
        (*REFUSALS, OTHER),
    ),
    (
        ev.MemberBlacklisted,
        "blacklistings",
        "Nodes that this node found dead, departed or misbehaving.",
        (*TOMBSTONE_REASONS, OTHER),
    ),
    (ev.StrikeGiven, "strikes", "Strikes against members.", get_args(ev.StrikeReason)),
    (
        ev.HintIgnored,
        "hints_ignored",
        "Hints ignored because their source sent false hints before.",
        get_args(ev.DistrustReason),
    ),
    (
        ev.ClientRefused,
        "callers_refused",
        "Stream or query connections refused because their first line was invalid.",
        get_args(ev.ClientRejection),
    ),
)
MAX_CHECKS_PER_MEMBER = 5


class EventMetrics:
    """A Prometheus collector of the counters and histograms that events update. `clock` returns Unix seconds.

    The HTTP server's owner updates `loop_lag`, and calls `count_response`.
    """

    def __init__(self, clock: Callable[[], float] = time.time) -> None:
        self._clock = clock
        self._registry = CollectorRegistry()
        # Increments wait here for the next scrape, because `Counter.inc` takes a lock at every call.
        self._increments: defaultdict[Counter, int] = defaultdict(int)
        disable_created_metrics()  # type: ignore[no-untyped-call]
        self.loop_lag = self._histogram(
            "event_loop_lag_seconds",
            "Event loop lag, measured as the delay of a one-second timer.",
            _LOOP_S,
        )
        self._responses = self._counter(
            "http_answers", "Responses sent by this HTTP server.", code=_HTTP_CODES
        )
        self._handlers: dict[type[ev.Event], Callable[[Any], None]] = {
            **self._pull_handlers(),
            **self._state_handlers(),
            **{
                kind: partial(self._count_by_reason, self._counter(name, help_text, reason=reasons), reasons)
                for kind, name, help_text, reasons in _BY_REASON
            },
            **{
                kind: partial(self._count_event, self._counter(name, help_text))
                for kind, name, help_text in _EVENT_COUNTERS
            },
        }

    def handle_event(self, event: ev.Event) -> None:
        """Update the metrics for an event, if it has any. Never blocks."""
        kind: type = type(event)  # mypy mistakes the hash of a dataclass for that of its class
        handler = self._handlers.get(kind)
        if handler is not None:
            handler(event)

    def count_response(self, code: str) -> None:
        """Count an HTTP response by its status code."""
        self._responses.labels(_label(code, _HTTP_CODES)).inc()

    def collect(self) -> Iterable[Metric]:
        """Yield all metric families; called by the registry at each scrape."""
        while self._increments:
            counter, amount = self._increments.popitem()
            counter.inc(amount)
        return self._registry.collect()

    def _count_event(self, counter: Counter, event: ev.Event) -> None:
        self._increments[counter] += 1

    def _count_by_reason(self, counter: Counter, reasons: Sequence[str], event: Any) -> None:
        """Increment the series of `counter` that is labelled with the event's `reason`."""
        self._increments[counter.labels(_label(event.reason, reasons))] += 1

    def _pull_handlers(self) -> dict[type[ev.Event], Callable[[Any], None]]:
        """Register the metrics about pulls, and return their handlers by event class."""
        purposes = tuple(map(str, RequestPurpose))
        pulls = self._counter(
            "pulls",
            "Completed requests to peers (pulls), by purpose and result.",
            purpose=purposes,
            result=(ANSWERED, *FAILURES, OTHER),
        )
        durations = self._histogram(
            "pull_duration_seconds", "Duration of pulls.", _PULL_S, result=(ANSWERED, FAILED)
        )
        size = self._counter("pull_bytes", "Bytes received by pulls.")
        lines = self._counter("pull_lines", "Lines received by pulls.")
        taken = self._counter("entries_taken", "Entries that changed this node's table.")
        rejected = self._counter(
            "lines_rejected",
            "Invalid lines in tables, by the first reason.",
            reason=tuple(map(str, RejectReason)),
        )

        # `labels` validates its arguments under a lock, which costs more than the counting.
        get_pulls = cache(pulls.labels)
        get_durations = cache(durations.labels)
        get_rejected = cache(rejected.labels)

        def finished(event: ev.PullFinished) -> None:
            """Count a pull that the peer answered, with its duration, size and rejected lines."""
            self._increments[get_pulls(event.purpose, ANSWERED)] += 1
            get_durations(ANSWERED).observe(event.duration_ms / 1000)
            self._increments[size] += event.bytes
            self._increments[lines] += event.lines
            self._increments[taken] += event.taken
            for reason, number in event.rejected.items():
                self._increments[get_rejected(reason)] += number

        def failed(event: ev.PullFailed) -> None:
            self._increments[get_pulls(event.purpose, _label(event.reason, FAILURES))] += 1
            get_durations(FAILED).observe(event.duration_ms / 1000)
            self._increments[size] += event.bytes

        return {ev.PullFinished: finished, ev.PullFailed: failed}

    def _state_handlers(self) -> dict[type[ev.Event], Callable[[Any], None]]:
        """Register the metrics about state changes and convergence lag, and return their handlers by event
        class.
        """
        changes = self._counter("state_changes", "Changes of a member's state.")
        lag = self._histogram(
            "convergence_lag_seconds",
            "Age of a member's new state on arrival: the local clock minus the entry's timestamp. "
            "Overestimated by up to 1 s, because timestamps are whole seconds, and affected by "
            "clock skew. Large after a partition. Negative values count as 0.",
            _LAG_S,
        )

        def changed(event: ev.StateChanged) -> None:
            self._increments[changes] += 1
            lag.observe(max(0.0, self._clock() - event.timestamp))

        return {ev.StateChanged: changed}

    def _counter(self, name: str, help_text: str, **labels: Sequence[str]) -> Counter:
        """Register and return the counter `gossipd_<name>`."""
        return _start_at_zero(Counter(name, help_text, labels, "gossipd", registry=self._registry), labels)

    def _histogram(
        self, name: str, help_text: str, bounds: Sequence[float], **labels: Sequence[str]
    ) -> Histogram:
        """Register and return the histogram `gossipd_<name>`."""
        histogram = Histogram(name, help_text, labels, "gossipd", registry=self._registry, buckets=bounds)
        return _start_at_zero(histogram, labels)


def _start_at_zero[MetricT: (Counter, Histogram)](
    metric: MetricT, labels: dict[str, Sequence[str]]
) -> MetricT:
    """Create a series for each combination of label values."""
    for values in product(*labels.values()) if labels else ():
        metric.labels(*values)
    return metric


def _label(value: str, known: Sequence[str]) -> str:
    """Return one of the `known` label values, or `other`. All TLS errors become "tls"."""
    value = "tls" if value.startswith("tls_") else value
    return value if value in known else OTHER


# Metrics that are read from the node at each scrape.


# The metrics of each log shipper: type, name, the field of `ShipperView`, and help text.
_SHIPPER_METRICS: Final = (
    (GaugeMetricFamily, "lag_seconds", "lag_s", "Age of the oldest undelivered log line."),
    (GaugeMetricFamily, "lag_bytes", "lag_bytes", "Log bytes not yet delivered."),
    (GaugeMetricFamily, "lag_lines", "lag_events", "Log lines not yet delivered."),
    (CounterMetricFamily, "lines", "sent", "Log lines delivered."),
    (CounterMetricFamily, "retries", "retries", "Attempts to send log lines after a failure."),
    (CounterMetricFamily, "lines_dropped", "dropped", "Log lines lost because the spool was full."),
    (CounterMetricFamily, "lines_refused", "refused", "Log lines that the collector rejected."),
)


class StateMetrics(Struct, frozen=True, eq=False):
    """A Prometheus collector that reads a node's state at each scrape.

    The callables return current values. `lines_dropped` counts lost log lines, `shipping` describes the log
    shippers, and `certificate_start` and `certificate_expiry` return Unix seconds, or None without TLS.
    `issuers` are the CAs that the node's certificate depends on.
    """

    node: RunningNode
    settings: Callable[[], Settings]
    is_ready: Callable[[], bool]
    lines_dropped: Callable[[], int]
    shipping: Callable[[], Sequence[ShipperView]] = tuple
    certificate_expiry: Callable[[], float | None] = lambda: None
    problems: Callable[[], Sequence[Problem]] = tuple
    services: Callable[[], Sequence[ServiceReport]] = tuple
    certificate_start: Callable[[], float | None] = lambda: None
    issuers: Callable[[], Sequence[Certificate]] = tuple
    roles: Callable[[], Mapping[str, Role]] = dict

    def collect(self) -> Iterator[Metric]:
        """Yield all metric families; called by the registry at each scrape."""
        yield from self._node_metrics()
        yield from collect_local_checks(self.settings().checks, self.node.health_failure, self.roles())
        yield from collect_out_of_service(self.node.out_of_service())
        yield from _service_gauges(self.services())
        yield _problem_gauge(self.problems())
        yield from self._process_metrics()
        yield from self._shipper_metrics()

    def _node_metrics(self) -> Iterator[Metric]:
        """Yield the metrics about membership, gossip and connections."""
        settings = self.settings()
        now = self.node.status()
        stats = self.node.stats()
        about = {"node": str(now.own.address), "trust": now.trust, "cluster": settings.node.cluster}
        yield InfoMetricFamily("gossipd", "Always 1; the labels identify this node.", value=about)
        build = {"version": __version__}
        yield InfoMetricFamily("gossipd_build", "Always 1; the label is the running version.", value=build)
        members = GaugeMetricFamily(
            "gossipd_members",
            "Known nodes by status, including this node. Only `ok` and `suspect` (last request unanswered) "
            "are members. `blocked` means by an operator. An `unreachable` member also counts as `ok` or "
            "`suspect`.",
            labels=["status"],
        )
        members.add_metric(["ok"], now.members - stats.suspects)
        members.add_metric(["suspect"], stats.suspects)
        for status in TOMBSTONE_STATUSES:
            members.add_metric([status], now.tombstones.get(status, 0))
        members.add_metric(["unreachable"], stats.unreachable)
        yield members
        yield _gauge(
            "members_unreachable", "Live members that this node cannot reach directly.", stats.unreachable
        )
        yield _gauge("members_unsteady", "Nodes that are flapping.", stats.flapping)
        yield _tombstone_gauge("dead", "When this node declared a member dead", self.node.dead())
        yield _tombstone_gauge(
            "left",
            "When a member stopped gracefully, unless it was drained, replaced or retired",
            self.node.absent(),
        )
        yield _counter("rounds", "Gossip rounds started.", now.round)
        yield _gauge("round_seconds", "Configured length of a gossip round.", settings.gossip.interval_s)
        yield _gauge("state", "This node's state, one digit.", now.own.state)
        yield _gauge("adversarial", "1 while adversarial gossip is enabled.", now.strategy is not None)
        yield _gauge(
            "called", "0 while no member connects to this node, as behind a firewall.", now.is_reachable
        )
        yield _gauge("cut_off", "1 while this node is partitioned from all its peers.", now.is_partitioned)
        yield _gauge(
            "overload_allowance_seconds",
            "Extra time that this node allows a silent member, because the node itself is short of CPU.",
            now.allowance_s,
        )
        yield _gauge("open_pulls", "Pulls in progress.", stats.open_pulls)
        yield _gauge("streams", "Open streams, inbound and outbound.", stats.streams)
        yield _gauge("checks_waiting", "Nodes waiting to be probed.", stats.pending_probes)
        yield _gauge("table_bytes", "The size of the table when it was last served.", stats.table_bytes)
        yield _gauge("callers", "Clients currently connected.", stats.clients)
        yield _certificate_gauge("start", "became valid", self.certificate_start())
        yield _certificate_gauge("expiry", "expires", self.certificate_expiry())
        yield from _ca_gauges(self.issuers())
        yield _counter("callers_accepted", "Client connections accepted.", stats.accepted)

    def _process_metrics(self) -> Iterator[Metric]:
        """Yield the metrics about readiness, crashes, persistence, the event loop and lost log lines."""
        yield _gauge("ready", "1 if /readyz reports the node as ready.", self.is_ready())
        yield _gauge("crashed", "1 if an internal task has crashed.", self.node.exit_status != 0)
        yield _gauge(
            "unsaved",
            "1 while changes cannot be saved and would be lost on restart.",
            self.node.save_error != "",
        )
        yield _gauge(
            "event_loop_watchers",
            "Sockets and timers of the event loop, about one for each waiting greenlet.",
            gevent.get_hub().loop.activecnt,
        )
        dropped = self.lines_dropped()
        yield _counter(
            "log_lines_dropped", "Log lines lost because their destination was slow or failing.", dropped
        )

    def _shipper_metrics(self) -> Iterator[Metric]:
        """Yield each metric in `_SHIPPER_METRICS`, with one series per log shipper."""
        shippers = self.shipping()
        for kind, name, field, help_text in _SHIPPER_METRICS:
            family = kind(f"gossipd_ship_{name}", help_text, labels=["shipper"])
            for shipper in shippers:
                family.add_metric([shipper.name], getattr(shipper, field))
            yield family


def build_registry(event_metrics: EventMetrics, state_metrics: StateMetrics) -> CollectorRegistry:
    """Return a registry with both collectors and the standard process metrics."""
    registry = CollectorRegistry()
    registry.register(event_metrics)
    registry.register(state_metrics)
    ProcessCollector(registry=registry)
    return registry


def _tombstone_gauge(status: str, meaning: str, rows: Iterable[MemberView]) -> GaugeMetricFamily:
    """Return a gauge with the time at which each of the first `rows` ceased to be a member."""
    since = GaugeMetricFamily(
        f"gossipd_{status}_since_timestamp_seconds",
        f"{meaning}, in Unix seconds (latest {MAX_DEAD_IN_METRICS} only).",
        labels=["address", "name"],
    )
    for row in islice(rows, MAX_DEAD_IN_METRICS):
        since.add_metric([row.address, row.name or ""], round(time.time() - (row.tombstone_age_s or 0.0)))
    return since


def _service_gauges(services: Sequence[ServiceReport]) -> Iterator[Metric]:
    """Yield the gauges that have a series for each named service."""
    known = GaugeMetricFamily(
        "gossipd_service_instances",
        "Instances of a named service, including unhealthy, dead and blacklisted ones.",
        labels=["service"],
    )
    healthy = GaugeMetricFamily(
        "gossipd_service_healthy_instances", "Healthy instances of a named service.", labels=["service"]
    )
    fallback = GaugeMetricFamily(
        "gossipd_service_fallback_instances",
        "Instances of a named service that count as healthy only because they pass its fallback check.",
        labels=["service"],
    )
    for service in services:
        known.add_metric([service.name], len(service.instances))
        healthy.add_metric([service.name], service.healthy)
        fallback.add_metric([service.name], service.fallback)
    yield from (known, healthy, fallback)


def _certificate_gauge(name: str, verb: str, at: float | None) -> GaugeMetricFamily:
    """Return the gauge for one date of this node's certificate. Without TLS, it has no sample."""
    description = f"When this node's certificate {verb}, in Unix seconds."
    return GaugeMetricFamily(f"gossipd_tls_certificate_{name}_timestamp_seconds", description, value=at)


def _ca_gauges(issuers: Sequence[Certificate]) -> tuple[GaugeMetricFamily, GaugeMetricFamily]:
    """Return the gauges for the dates of CAs. Of several with one name, the first to expire counts."""
    start, expiry = (
        GaugeMetricFamily(
            f"gossipd_tls_ca_{name}_timestamp_seconds",
            f"When a CA that this node's certificate depends on {verb}, in Unix seconds.",
            labels=["subject"],
        )
        for name, verb in (("start", "became valid"), ("expiry", "expires"))
    )
    by_name = {ca.subject: ca for ca in sorted(issuers, key=lambda ca: ca.not_after, reverse=True)}
    for subject, ca in by_name.items():
        start.add_metric([subject], ca.not_before.timestamp())
        expiry.add_metric([subject], ca.not_after.timestamp())
    return start, expiry


def _problem_gauge(problems: Sequence[Problem]) -> GaugeMetricFamily:
    """Return a gauge with a series for each of `problems`, up to a limit."""
    gauge = GaugeMetricFamily(
        "gossipd_problem",
        f"1 for each problem that `status` lists (at most {_PROBLEMS_MAX}; old outages are left out first).",
        labels=["kind", "severity", "subject"],
    )
    for labels in dict.fromkeys(
        (each.kind, each.severity, each.subject) for each in shorten_problems(problems, _PROBLEMS_MAX)
    ):
        gauge.add_metric(labels, 1)
    return gauge


def _gauge(name: str, help_text: str, value: float) -> GaugeMetricFamily:
    return GaugeMetricFamily(f"gossipd_{name}", help_text, value)


def _counter(name: str, help_text: str, value: float) -> CounterMetricFamily:
    return CounterMetricFamily(f"gossipd_{name}", help_text, value)


def collect_local_checks(
    names: Collection[str], failure: HealthFailure | None, roles: Mapping[str, Role]
) -> Iterator[Metric]:
    """Yield a gauge for this host's health checks, and one for those among `names` that are role checks."""
    not_passing = set() if failure is None else {each.name for each in (*failure.failing, *failure.starting)}
    passing = GaugeMetricFamily(
        "gossipd_check_passing",
        "1 if a health check of this host passes; 0 if it fails or has not passed yet.",
        labels=["check"],
    )
    held = GaugeMetricFamily(
        "gossipd_role_held", "1 while a role check gives this host its tags; otherwise 0.", labels=["check"]
    )
    for name in names:
        if name in roles:
            held.add_metric([name], roles[name].is_held)
        else:
            passing.add_metric([name], name not in not_passing)
    yield passing
    yield held


def collect_out_of_service(found: OutOfService) -> Iterator[Metric]:
    """Yield the numbers of unhealthy, starting and drained members, and gauges that name them."""
    cap = f"At most {MAX_OUT_OF_SERVICE_IN_METRICS} members."
    counts = GaugeMetricFamily(
        "gossipd_members_out_of_service",
        "Live members that are unhealthy, starting or drained, including this node.",
        labels=["reason"],
    )
    members = GaugeMetricFamily(
        "gossipd_member_out_of_service",
        f"1 for a member that is unhealthy, starting or drained, the unhealthy ones first. {cap}",
        labels=["address", "member", "reason"],
    )
    checks = GaugeMetricFamily(
        "gossipd_member_check_failing",
        f"1 for a failing health check of a member that is not drained; {MAX_CHECKS_PER_MEMBER} per member, "
        f"and `{OTHER_CHECKS}` for the rest. `affects` has the check's tags or `nothing`, and is absent if "
        f"the check affects the whole host. {cap}",
        labels=["address", "member", "check"],
    )
    for reason in get_args(OutOfServiceReason):
        counts.add_metric([reason], found.counts.get(reason, 0))
    for reason, view in found.members:
        members.add_metric([view.address, view.name or view.address, reason], 1)
    for view in (*(view for reason, view in found.members if reason != "drained"), *found.advisory):
        scopes = view.scopes
        for check in _check_labels(view):
            labels = {"address": view.address, "member": view.name or view.address, "check": check}
            if check in scopes:
                labels["affects"] = ",".join(scopes[check]) or "nothing"
            checks.add_sample(checks.name, labels, 1)
    yield from (counts, members, checks)


def _check_labels(view: MemberView) -> Collection[str]:
    """Return distinct, boundedly many `check` labels for a member's failing checks that are not excused."""
    names = sorted({check.name for check in list_unexcused_checks(view)})
    labels = names[:MAX_CHECKS_PER_MEMBER]
    has_others = view.more_failing > 0 or len(names) > len(labels)
    return sorted({*labels, OTHER_CHECKS}) if has_others else labels

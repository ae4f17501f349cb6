"""Run a simulated node's real consumers, and reduce what each of them outputs to a sequence of `Report`s."""

from collections.abc import Callable, Sequence
from enum import StrEnum, auto
from typing import Any, NamedTuple

from msgspec import to_builtins

from gossip.client import members as library
from gossip.client.replica import Replica
from gossip.core import events as ev
from gossip.core.effects import Instant
from gossip.core.host import HostId
from gossip.core.membership.feed import HostChange
from gossip.core.settings import LiveSettings
from gossip.core.views.history import History
from gossip.core.views.models import HistoryEntry, MemberReport, MemberView
from gossip.core.views.selection import Tier
from gossip.features.alerts.incidents import IncidentTracker
from gossip.features.alerts.recorder import IncidentRecorder
from gossip.features.hooks import reporter
from gossip.lab.sim.node import SimNode
from gossip.server.commands.trace import event_subject, is_published_event
from gossip.server.directory import ALL_HOSTS, Directory
from tools.search.host_hooks import RUN_TAG


class Consumer(StrEnum):
    """Who receives a report."""

    HOOKS = auto()
    ALERTS = auto()
    LIBRARY = auto()
    DISCOVERY = auto()


class Kind(StrEnum):
    """What a report claims about a process."""

    JOIN = auto()
    UPDATE = auto()
    DEATH = auto()
    LEAVE = auto()
    REMOVAL = auto()  # discovery gives no reason


class Report(NamedTuple):
    """One output about the process whose `RUN_TAG` is `run`."""

    consumer: Consumer
    kind: Kind
    run: str
    reason: str = ""
    follows_departure: bool = False  # of a namesake, after which hooks repeat a join


_HOOK_KINDS = {
    "member-join": Kind.JOIN,
    "member-update": Kind.UPDATE,
    "member-failed": Kind.DEATH,
    "member-leave": Kind.LEAVE,
}
_LIBRARY_KINDS = {
    library.MemberJoined: Kind.JOIN,
    library.MemberUpdated: Kind.UPDATE,
    library.MemberDead: Kind.DEATH,
    library.MemberLeft: Kind.LEAVE,
}


class Outputs:
    """The consumers of one process. `report` receives the output of all but the history, in order."""

    def __init__(
        self,
        sim_node: SimNode,
        clock: Callable[[], Instant],
        report: Callable[[Report], None],
        history: Sequence[HistoryEntry],
    ) -> None:
        sim_node.node.follow_hosts(clock())
        self._own = sim_node.address
        self._views = views = sim_node.node.views
        self._clock = clock
        self._report = report
        settings = LiveSettings(sim_node.settings)
        self.history = History(self._own, sim_node.node.membership.last_record_of, clock().wall, history)
        self.incidents = _Incidents(self._report_incident)
        self._recorder = IncidentRecorder(self, lambda: [self.incidents], startup_ends=0.0)
        self._replica = _Replica(str(self._own), report)
        self._start_events = sim_node.node.start_events  # no program can connect before these
        self._is_synchronised = False
        self._directory = Directory(views, settings, clock)
        self._revision = 0
        self._discovered: set[str] = set()

    def members(self) -> Sequence[MemberView]:
        return self._views.members(self._clock())

    def explain(self, host: HostId) -> MemberReport:
        now = self._clock()
        return MemberReport(self._own, self._views.find(host, now), (), now.wall)

    def handle_event(self, event: ev.Event) -> None:
        """Pass an event to all consumers, as the daemon and its control socket do."""
        if isinstance(event, ev.PullFinished | ev.PullFailed):
            return
        self.history.handle_event(event, self._clock().wall)
        self._recorder.handle_event(event, self._clock())
        if (
            not isinstance(event, HostChange)
            and is_published_event(event)
            and event not in self._start_events
        ):
            subject = event_subject(event, self._own)
            row = self.explain(subject).row or MemberView(str(subject), status="unknown")
            self._replica.apply_event(
                {"lost": 0, "member": to_builtins(row), "event": {"event": event.log_name}}
            )
        self._watch_discovery()

    def tick(self) -> None:
        """Do the consumers' timed work. The library requests the whole list until that is complete."""
        self._recorder.reconcile(self._clock())
        self._watch_discovery()
        if not self._is_synchronised:
            self._is_synchronised = self._views.find_awaited(self._clock().mono) is None
            self._replica.apply_full_sync(to_builtins(self.members()))

    def _watch_discovery(self) -> None:
        """Report the changes among the hosts that the directory offers as running."""
        directory = self._directory.refresh()
        if directory.revision == self._revision:
            return
        self._revision = directory.revision
        hosts = directory.list_hosts(ALL_HOSTS)
        offered = {each.tags[RUN_TAG] for each in hosts if each.availability.base <= Tier.DEGRADED}
        for run in sorted(self._discovered - offered):
            self._report(Report(Consumer.DISCOVERY, Kind.REMOVAL, run))
        for run in sorted(offered - self._discovered):
            self._report(Report(Consumer.DISCOVERY, Kind.JOIN, run))
        self._discovered = offered

    def report_hook(self, report: reporter.Report) -> None:
        """Pass on an event for a hook; `host_hooks.py` runs the hooks."""
        if kind := _HOOK_KINDS.get(report.event):
            run = report.member.tags[RUN_TAG]
            self._report(Report(Consumer.HOOKS, kind, run, report.reason, bool(report.after)))

    def _report_incident(self, host: HostId) -> None:
        if (row := self.explain(host).row) is not None:
            self._report(Report(Consumer.ALERTS, Kind.DEATH, row.tags[RUN_TAG], row.blacklisted or ""))


class _Incidents(IncidentTracker):
    """A tracker that calls `on_death` for each death that it records."""

    def __init__(self, on_death: Callable[[HostId], None]) -> None:
        super().__init__()
        self._on_death = on_death

    def record_failure(self, member: HostId, now: Instant, check: str = "", **details: Any) -> None:
        super().record_failure(member, now, check, **details)
        if not check:
            self._on_death(member)


class _Replica(Replica):
    """A replica whose only subscriber is `report`."""

    def __init__(self, address: str, report: Callable[[Report], None]) -> None:
        super().__init__(address)
        self._report = report

    def emit(self, event: library.Event) -> None:
        if not isinstance(event, library.UserEvent | library.EventsLost):
            reason = event.reason if isinstance(event, library.MemberDead) else ""
            self._report(
                Report(Consumer.LIBRARY, _LIBRARY_KINDS[type(event)], event.member.tags[RUN_TAG], reason)
            )

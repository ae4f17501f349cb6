"""A simulated hook that keeps a list of hosts, as one that updates a load balancer does.

The list outlives the hook's node. Once the cluster has settled, the hook's last event about each host must be
true, however the node was stopped in between.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from msgspec import convert, to_builtins

from gossip.common.config.hooks import HEALTH_EVENTS, parse_hook
from gossip.core.events import Event
from gossip.core.views.models import MemberView, classify_health, filter_former_members
from gossip.features.hooks.reporter import HookReporter, Report
from gossip.features.hooks.state import SavedReports
from gossip.lab.sim.node import SimNode
from gossip.lab.sim.world import SimulatedWorld

RUN_TAG = "run"  # each process announces another value, so every output shows which process it is about
_HOOK = parse_hook(f"*,{','.join(HEALTH_EVENTS)}=update-list")
_SAVE_S = 0.05


class Listing(NamedTuple):
    """A host in a hook's list: its process, and its health."""

    run: str
    health: str = "healthy"


def read_listing(member: MemberView) -> Listing:
    health = classify_health(member.unhealthy_reason, member.drained, is_starting=member.is_only_starting)
    return Listing(member.tags[RUN_TAG], health)


def identify(member: MemberView) -> str:
    return "itself" if member.is_own else f"{member.name} at {member.address}"


def list_members(members: Iterable[MemberView]) -> dict[str, Listing]:
    return {identify(member): read_listing(member) for member in members}


class ListingHook:
    """A hook for all member and health events, each of whose runs takes `run_s` seconds."""

    def __init__(self, run_s: float, listed: Mapping[str, Listing]) -> None:
        self.run_s = run_s
        self.listed = dict(listed)
        self.last_runs: dict[str, str] = {}
        self.repeated_runs: list[str] = []  # other than joins, which are repeated on purpose

    def run(self, event: str, member: MemberView) -> None:
        key = identify(member)
        before = self.listed.get(key)
        if event == "member-join":
            self.listed[key] = Listing(member.tags[RUN_TAG])
        elif event in ("member-failed", "member-leave"):
            self.listed.pop(key, None)
        elif before is not None and event == "member-update":
            self.listed[key] = before._replace(run=member.tags[RUN_TAG])
        elif before is not None and event in HEALTH_EVENTS:
            self.listed[key] = before._replace(health=event.removeprefix("member-"))
        run = f"{event} of {key}, run {member.tags[RUN_TAG]}, starting {len(member.starting)}"
        if event != "member-join" and self.last_runs.get(key) == run:
            self.repeated_runs.append(run)
        self.last_runs[key] = run


class SimulatedHooks:
    """The real reporter of one process, with simulated queues for `hooks`, and with one further hook.

    That hook is new at each start, and `on_report` receives its reports at once. `save` writes the node's
    snapshot, as the daemon does before a run.
    """

    def __init__(
        self,
        world: SimulatedWorld,
        sim_node: SimNode,
        hooks: Sequence[ListingHook],
        saved: SavedReports | None,
        on_report: Callable[[Report], None],
        save: Callable[[], None],
    ) -> None:
        self._world = world
        self._sim_node = sim_node
        self._on_report = on_report
        self._save = save
        self._hooks = {str(number): hook for number, hook in enumerate(hooks)}
        self._queues: dict[str, deque[Report]] = {key: deque() for key in self._hooks}
        self._unsaved: list[Report] = []
        self._busy: set[str] = set()
        views = sim_node.node.views
        now = world.read_clock(sim_node)
        self._reporter = HookReporter(
            dict.fromkeys([*self._hooks, f"since {sim_node.settings.tags[RUN_TAG]}"], _HOOK),
            sim_node.address,
            find_host=lambda host: views.find(host, world.read_clock(sim_node)),
            hosts=[*views.members(now), *filter_former_members(views.tombstones(now))],
            saved=convert(to_builtins(saved), SavedReports | None),
        )
        self._call_later(0.0, lambda: self._enqueue(self._reporter.compare_own_health()))

    def list_queued(self) -> list[Report]:
        return [report for queue in (*self._queues.values(), self._unsaved) for report in queue]

    def snapshot(self) -> SavedReports | None:
        return (
            self._reporter.save(self.list_queued(), is_final=not self._sim_node.alive)
            if self._hooks
            else None
        )

    def handle_event(self, event: Event) -> None:
        self._enqueue(self._reporter.handle_event(event))

    def tick(self) -> None:
        if self._reporter.is_resuming:
            now = self._world.read_clock(self._sim_node).mono
            is_complete = self._sim_node.node.views.find_awaited(now) is None
            self._enqueue(self._reporter.poll(now, is_list_complete=is_complete))

    def _enqueue(self, reports: Iterable[Report]) -> None:
        for report in reports:
            if report.hook not in self._hooks:
                self._on_report(report)
                continue
            if not self._unsaved:
                self._call_later(_SAVE_S, self._finish_save)
            self._unsaved.append(report)

    def _finish_save(self) -> None:
        self._save()
        for report in self._unsaved:
            self._queues[report.hook].append(report)
        self._unsaved.clear()
        for key in sorted(self._hooks.keys() - self._busy):
            self._run_next(key)

    def _run_next(self, key: str) -> None:
        self._busy.discard(key)
        if self._queues[key]:
            report = self._queues[key].popleft()
            self._hooks[key].run(report.event, report.member)
            self._busy.add(key)
            self._call_later(self._hooks[key].run_s, partial(self._run_next, key))

    def _call_later(self, delay_s: float, callback: Callable[[], None]) -> None:
        def call_unless_stopped() -> None:
            if self._sim_node.alive:
                callback()

        self._world.call_at(self._world.now + delay_s, call_unless_stopped)

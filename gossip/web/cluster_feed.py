"""What the page of a cluster needs: each machine, how it is and since when, and what happened within a day.

A browser gets all of it first, then only what differs, once a second at most. In between a sign of life comes
that scripts can see: so an old page never says that all is well.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

import gevent
import msgspec
from gevent.lock import Semaphore

from gossip.api import RunningNode
from gossip.commands.explain import ClusterState, read_cluster_state
from gossip.core.text import format_count
from gossip.core.views import member_text, outage, outage_text
from gossip.core.views.timeline import TimelineLine, build_timeline
from gossip.util.slices import in_slices

_POLL_S = 1.0
_REFRESH_TIME_SHARE = (
    0.2  # of the time, at most, goes into looking at the node: with 10,000 members that takes a while
)
_HEARTBEAT_S = 5.0
_DETAILS_MAX = 3  # so many outages are told beside the first
_UNREMARKABLE = ("well", "in doubt")  # which passes in seconds


class HostRow(msgspec.Struct, frozen=True):
    """A row of the table.

    health: reads well after "has been", as in "has been dead for 4 minutes".
    rank: the smaller, the worse it is.
    is_ill: somebody should look after it.
    since: when its health became what it is, in Unix seconds by the node's clock.
    """

    address: str
    name: str
    tags: Mapping[str, str]
    state: int
    health: str
    rank: int
    is_unhealthy: bool = msgspec.field(name="is_ill")
    since: int | None = None
    note: str = ""


class ClusterSummary(msgspec.Struct, frozen=True):
    """Whether all is well or, if not, which machine, since when and why.

    headline: one sentence. detail: what one asks next. title: the same in a word, for the tab.
    """

    headline: str
    detail: Sequence[str]
    title: str
    is_unhealthy: bool = msgspec.field(default=False, name="is_ill")


class ClusterFeed:
    """Tells browsers how the machines are that `node` knows; `invitation` is the command that adds one."""

    def __init__(self, node: RunningNode, invitation: str) -> None:
        self._node = node
        self._invitation = invitation
        self._refresh_lock = Semaphore()
        self._version = -1
        self._next_refresh_at = 0.0
        self._summary: ClusterSummary | None = None
        self._hosts: Mapping[str, HostRow] = {}
        self._lines: Mapping[int, TimelineLine] = {}

    def stream(self) -> Iterator[bytes]:
        """Yield server-sent events until the browser leaves."""
        yield b"retry: 1000\n\n"
        machines: Mapping[str, HostRow] = {}
        lines: Mapping[int, TimelineLine] = {}
        version, said_at = -1, 0.0
        while True:
            self._refresh()
            now = time.monotonic()
            if version != self._version:
                first = {"is_all": True, "invitation": self._invitation} if version < 0 else {}
                before, past = machines, lines
                version, said_at, machines, lines = self._version, now, self._hosts, self._lines
                news = {
                    "verdict": self._summary,
                    "machines": [each for key, each in machines.items() if before.get(key) != each],
                    "gone": [key for key in before if key not in machines],
                    "lines": [each for key, each in lines.items() if past.get(key) != each],
                    "past": [key for key in past if key not in lines],
                }
                yield self._encode_event(first | news)
            elif now - said_at >= _HEARTBEAT_S:
                said_at = now
                yield self._encode_event({})
            gevent.sleep(_POLL_S)

    def _refresh(self) -> None:
        """Look at the node again, if there is something new to see. Other browsers wait for that."""
        with self._refresh_lock:
            version, began = self._node.history.version, time.monotonic()
            if version == self._version or began < self._next_refresh_at:
                return
            now, happened = read_cluster_state(self._node, time.time()), self._node.history.entries_by_id()
            self._hosts = build_host_rows(self._node, now, time.time())
            self._lines = {
                line.number: line for line in build_timeline(happened, [*now.members, *now.tombstones])
            }
            self._summary = summarize_cluster(now, self._hosts, [*self._lines.values()])
            self._version = version
            self._next_refresh_at = time.monotonic() + (time.monotonic() - began) / _REFRESH_TIME_SHARE

    def _encode_event(self, news: Mapping[str, object]) -> bytes:
        own = {"now": round(time.time(), 3), "own": str(self._node.address)}
        return b"data: %s\n\n" % msgspec.json.encode({**own, **news})


def build_host_rows(node: RunningNode, now: ClusterState, wall: float) -> dict[str, HostRow]:
    """Return how each machine is, by its address. Those that have left are none any more."""
    among, machines = outage.infer_conditions(now.outages), dict[str, HostRow]()
    for view in in_slices(
        (*now.members, *(view for view in now.tombstones if view.tombstone_status != "left"))
    ):
        address = view.entry.address
        how = among.get(address) or member_text.describe_condition(view)
        key, at = (
            str(address),
            member_text.find_condition_start(view, node.history.healthy_since(address), wall),
        )
        since = None if at is None else round(at)
        name, state, rank = (
            view.name or key,
            view.entry.state,
            member_text.LABELS_BY_SEVERITY.index(how.label),
        )
        is_ill = how.label in member_text.PROBLEM_LABELS
        machines[key] = HostRow(key, name, view.tags, state, how.label, rank, is_ill, since, how.note)
    return machines


def summarize_cluster(
    now: ClusterState, machines: Mapping[str, HostRow], lines: Sequence[TimelineLine]
) -> ClusterSummary:
    """Say how the cluster is, in the same words as messages to people."""
    views = [*now.members, *(view for view in now.tombstones if view.tombstone_status != "left")]
    aside = [each for each in machines.values() if not (each.is_unhealthy or each.health in _UNREMARKABLE)]
    if not now.outages:
        kinds = Counter(each.health for each in aside)
        well = format_count(len(machines) - len(aside), "machine is", "machines are")
        headline = f"{', '.join([f'{well} well', *(f'{many} {health}' for health, many in kinds.items())])}."
        if not aside:
            headline = f"All {format_count(len(machines), 'machine', 'machines')} are well."
        # The last trouble is told, so that nobody wonders why the phone buzzed.
        last = [each for each in lines if each.kind in ("back", "well")][-1:]
        before = [
            f"The last trouble ended at {member_text.format_utc_clock(at.at)} UTC: {at.who} {at.what}."
            for at in last
        ]
        return ClusterSummary(
            headline,
            [*before, *(_describe_host(each, now.wall) for each in aside[:_DETAILS_MAX])],
            "All well",
        )
    first, *others = now.outages
    headline, which = outage_text.describe_outage(first)
    if first.kind == "silent":
        perhaps = f"Perhaps only {outage_text.format_host_name(now.members[0])} is cut off. Look at the page of another machine."
        return ClusterSummary(f"{headline}.", [perhaps], "Cut off?", is_unhealthy=True)
    more, works = (
        len(others) - _DETAILS_MAX,
        sum(each.health not in member_text.OUT_OF_SERVICE_LABELS for each in machines.values()),
    )
    roles = {view.tags.get("role") for view in views}  # if all have the same, it is said who still works
    is_news = (len(roles) > 1 or None in roles) and any(each.kind != "stopped" for each in now.outages)
    begins_with_name = first.kind != "stopped" and len(first.hosts) > 1 and not first.failure_domains
    detail = [
        member_text.end_sentence(which if begins_with_name else outage_text.capitalize_first(which))
        if which
        else "",
        outage_text.format_host_details(first),
        *map(outage_text.format_outage, others[:_DETAILS_MAX]),
        f"And {format_count(more, 'other outage', 'other outages')}." if more > 0 else "",
        outage_text.format_more_services(outage_text.count_unnamed_checks(now.outages)),
        *outage_text.format_remaining_capacity(now.outages, views),
        f"{works} of {first.total_hosts} machines still {'works' if works == 1 else 'work'}." * is_news,
        *(_describe_host(each, now.wall) for each in aside[:_DETAILS_MAX]),
    ]
    title = (
        f"{sum(each.is_unhealthy for each in machines.values())} ill: {outage_text.format_affected(first)}"
    )
    return ClusterSummary(f"{headline}.", [*filter(None, detail)], title, is_unhealthy=True)


def _describe_host(machine: HostRow, wall: float) -> str:
    """Say how a machine is that is neither ill nor well."""
    since = (
        f" since {member_text.format_time_with_age(machine.since, wall)}" if machine.since is not None else ""
    )
    return member_text.end_sentence(f"{machine.name} is {machine.health}{since}: {machine.note}")

"""Stream the cluster page's data as server-sent events: each host's health, a summary, and the history.

A browser gets the full state first, and then only the differences, at most once per second. When nothing
changes, it gets a heartbeat that scripts can observe, so that a stale page never claims that all is healthy.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

import gevent
import msgspec
from gevent.lock import Semaphore
from msgspec.structs import replace

from gossip.api import RunningNode
from gossip.commands.explain import ClusterState
from gossip.core.text import format_count
from gossip.core.views.models import MemberView, filter_former_members
from gossip.presentation import member_text, outage, outage_text
from gossip.presentation.timeline import TimelineLine, build_timeline
from gossip.util.slices import in_slices

_POLL_S = 1.0
_REFRESH_TIME_SHARE = 0.2  # the largest share of time spent on refreshes, which are slow at 10,000 members
_HEARTBEAT_S = 5.0
_DETAILS_MAX = 3  # outages described besides the first; also limits the hosts in special states
_UNREMARKABLE = ("well", "in doubt")  # a suspicion is settled within seconds


class HostRow(msgspec.Struct, frozen=True):
    """One row of the table of hosts. The browser reads the fields by their encoded names.

    Attributes:
        health: One of `member_text.LABELS_BY_SEVERITY`, which scripts match on.
        health_text: The word to show for `health`. It fits after "has been".
        rank: The severity; lower is worse.
        is_unhealthy: The host needs attention.
        since: When `health` last changed, in Unix seconds by this node's clock.
    """

    address: str
    name: str
    tags: Mapping[str, str]
    state: int
    health: str
    health_text: str
    rank: int
    is_unhealthy: bool = msgspec.field(name="is_ill")
    since: int | None = None
    note: str = ""


class ClusterSummary(msgspec.Struct, frozen=True):
    """The cluster's health: a one-sentence `headline`, `detail` sentences, and the browser tab's `title`."""

    headline: str
    detail: Sequence[str]
    title: str
    is_unhealthy: bool = msgspec.field(default=False, name="is_ill")


class ClusterFeed:
    """Serve the cluster as `node` sees it. `invitation` is the command line that adds another host."""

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
        """Yield server-sent events for one browser, until the generator is closed."""
        yield b"retry: 1000\n\n"
        hosts: Mapping[str, HostRow] = {}
        lines: Mapping[int, TimelineLine] = {}
        version = -1
        sent_at = 0.0
        while True:
            self._refresh()
            now = time.monotonic()
            if version != self._version:
                first = {"is_all": True, "invitation": self._invitation} if version < 0 else {}
                before = hosts
                past = lines
                version = self._version
                sent_at = now
                hosts = self._hosts
                lines = self._lines
                changes = {
                    "verdict": self._summary,
                    "machines": [each for key, each in hosts.items() if before.get(key) != each],
                    "gone": [key for key in before if key not in hosts],
                    "lines": [each for key, each in lines.items() if past.get(key) != each],
                    "past": [key for key in past if key not in lines],
                }
                yield self._encode_event(first | changes)
            elif now - sent_at >= _HEARTBEAT_S:
                sent_at = now
                yield self._encode_event({})
            gevent.sleep(_POLL_S)

    def _refresh(self) -> None:
        """Rebuild the state that all browsers share, if the history has changed. Rate-limited."""
        with self._refresh_lock:
            version = self._node.history.version
            began = time.monotonic()
            if version == self._version or began < self._next_refresh_at:
                return
            now = read_alerting_state(self._node, time.time())
            entries = self._node.history.entries_by_id()
            self._hosts = build_host_rows(self._node, now, time.time())
            self._lines = {
                line.number: line for line in build_timeline(entries, [*now.members, *now.tombstones])
            }
            self._summary = summarize_cluster(now, self._hosts, [*self._lines.values()])
            self._version = version
            self._next_refresh_at = time.monotonic() + (time.monotonic() - began) / _REFRESH_TIME_SHARE

    def _encode_event(self, fields: Mapping[str, object]) -> bytes:
        """Return `fields` as a server-sent event, adding this node's time and address."""
        own = {"now": round(time.time(), 3), "own": str(self._node.address)}
        return b"data: %s\n\n" % msgspec.json.encode({**own, **fields})


def read_alerting_state(node: RunningNode, wall: float) -> ClusterState:
    """Read the cluster's state as alerts judge it: a check within `health.startup_s` is no outage."""
    members = [_without_excused_checks(view) if view.excused else view for view in node.members()]
    tombstones = filter_former_members(node.blacklist())
    outages = outage.detect_outages(
        members, tombstones, wall, node.history.entries_for, is_partitioned=node.status().is_partitioned
    )
    return ClusterState(members, tombstones, outages, wall)


def _without_excused_checks(view: MemberView) -> MemberView:
    failing = tuple(check for check in view.failing if check.name not in view.excused)
    return replace(view, failing=failing, excused=())


def build_host_rows(node: RunningNode, now: ClusterState, wall: float) -> dict[str, HostRow]:
    """Return a row for each member and tombstone, by address, except for hosts that left gracefully."""
    in_outage = outage.infer_conditions(now.outages)
    hosts = dict[str, HostRow]()
    for view in in_slices(
        (*now.members, *(view for view in now.tombstones if view.tombstone_status != "left"))
    ):
        address = view.entry.address
        condition = in_outage.get(address) or member_text.describe_condition(view)
        key = str(address)
        since = member_text.find_condition_start(view, node.history.healthy_since(address), wall)
        hosts[key] = HostRow(
            address=key,
            name=view.name or key,
            tags=view.tags,
            state=view.entry.state,
            health=condition.label,
            health_text=member_text.format_label(condition.label),
            rank=member_text.LABELS_BY_SEVERITY.index(condition.label),
            is_unhealthy=condition.label in member_text.PROBLEM_LABELS,
            since=None if since is None else round(since),
            note=condition.note,
        )
    return hosts


def summarize_cluster(
    now: ClusterState, hosts: Mapping[str, HostRow], lines: Sequence[TimelineLine]
) -> ClusterSummary:
    """Summarise the cluster's health in the wording of alerts. `lines` is the history, oldest first."""
    views = [*now.members, *(view for view in now.tombstones if view.tombstone_status != "left")]
    special = [each for each in hosts.values() if not (each.is_unhealthy or each.health in _UNREMARKABLE)]
    if not now.outages:
        kinds = Counter(each.health_text for each in special)
        healthy = format_count(len(hosts) - len(special), "host is", "hosts are")
        counts = [f"{healthy} healthy", *(f"{number} {health}" for health, number in kinds.items())]
        headline = f"{', '.join(counts)}."
        if not special:
            headline = f"All {format_count(len(hosts), 'host', 'hosts')} are healthy."
        # Mention the last outage, to explain an alert that the reader may just have received.
        last = [each for each in lines if each.kind in ("back", "well")][-1:]
        before = [
            f"The last outage ended at {member_text.format_utc_clock(line.at)} UTC: {line.who} {line.what}."
            for line in last
        ]
        return ClusterSummary(
            headline,
            [*before, *(_describe_host(each, now.wall) for each in special[:_DETAILS_MAX])],
            f"{kinds['starting']} starting" if kinds["starting"] else "All healthy",
        )
    first, *others = now.outages
    headline, which = outage_text.describe_outage(first)
    if first.kind == "silent":
        own_name = outage_text.format_host_name(now.members[0])
        perhaps = f"{own_name} itself may be partitioned. Check the web UI of another host."
        return ClusterSummary(f"{headline}.", [perhaps], "Partitioned?", is_unhealthy=True)
    more = len(others) - _DETAILS_MAX
    works = sum(each.health not in member_text.OUT_OF_SERVICE_LABELS for each in hosts.values())
    roles = {view.tags.get("role") for view in views}  # with one role, its sentence already gives the total
    shows_total = (len(roles) > 1 or None in roles) and any(each.kind != "stopped" for each in now.outages)
    begins_with_name = first.kind != "stopped" and len(first.hosts) > 1 and not first.failure_domains
    total = f"{works} of {first.total_hosts} hosts {'is' if works == 1 else 'are'} still in service."
    detail = [
        member_text.end_sentence(which if begins_with_name else outage_text.capitalize_first(which))
        if which
        else "",
        outage_text.format_host_details(first),
        *map(outage_text.format_outage, others[:_DETAILS_MAX]),
        f"{format_count(more, 'more outage is', 'more outages are')} not shown." if more > 0 else "",
        outage_text.format_more_services(outage_text.count_unnamed_checks(now.outages)),
        *outage_text.format_remaining_capacity(now.outages, views),
        total if shows_total else "",
        *(_describe_host(each, now.wall) for each in special[:_DETAILS_MAX]),
    ]
    unhealthy = sum(each.is_unhealthy for each in hosts.values())
    title = f"{unhealthy} unhealthy: {outage_text.format_affected(first)}"
    return ClusterSummary(f"{headline}.", [*filter(None, detail)], title, is_unhealthy=True)


def _describe_host(host: HostRow, wall: float) -> str:
    """Return a sentence about a host that is neither healthy nor unhealthy, such as a drained one."""
    since = f" since {member_text.format_time_with_age(host.since, wall)}" if host.since is not None else ""
    verb = "has been" if since else "is"
    return member_text.end_sentence(f"{host.name} {verb} {host.health_text}{since}: {host.note}")

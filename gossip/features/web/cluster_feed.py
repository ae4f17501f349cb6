"""Stream the cluster page's data as server-sent events: hosts, services, a summary and the history.

A browser gets the full state first, and then only the differences, at most once per second. When nothing
changes, it gets a heartbeat that scripts can observe, so that a stale page never claims that all is healthy.
"""

import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

import gevent
import msgspec
from gevent.lock import Semaphore
from msgspec.structs import replace

from gossip.common.presentation import member_text, outage, outage_text
from gossip.common.presentation.capacity import format_remaining_capacity, is_healthy_by_fallback
from gossip.common.presentation.health_words import find_health_words
from gossip.common.presentation.member_text import Label
from gossip.common.presentation.outage import OutageKind
from gossip.common.presentation.timeline import TimelineLine, build_timeline
from gossip.common.util.slices import in_slices
from gossip.core.text import format_count
from gossip.core.views.models import MemberView
from gossip.core.views.selection import Query, Tier, find_tier
from gossip.server.api import Problem, ProblemSeverity, RunningNode
from gossip.server.problems.cluster_state import ClusterState, read_alerting_state
from gossip.server.problems.listing import LOSS_KINDS, find_host_problems, list_problems
from gossip.server.problems.shortlist import shorten_problems

if TYPE_CHECKING:
    from gossip.common.presentation.service_report import InstanceReport, ServiceReport

_POLL_S = 1.0
_HEARTBEAT_S = 5.0
_LISTED_MAX = 8  # problems below the headline
_INSTANCES_MAX = 50  # of one service
_UNREMARKABLE = (Label.HEALTHY, Label.ADVISORY, Label.SUSPECT)  # a suspicion is settled within seconds


class HostRow(msgspec.Struct, frozen=True):
    """One row of the table of hosts. The browser reads the fields by their encoded names.

    Attributes:
        address: The `HostId`, which is `ADDRESS/NAME` if another host has taken the address.
        health: The label of its condition, which scripts match on.
        health_text: The word to show for `health`. It fits after "has been".
        mark: The symbol to draw for `health`; see `member_text.choose_mark`.
        rank: The severity; lower is worse.
        is_unhealthy: The host needs attention.
        is_in_service: The host is among the first choice of service discovery, for a query without filters.
        since: When `health` last changed, in Unix seconds by this node's clock.
        certified: What its certificate binds, as in `MemberView.certified_fields`.
        health_words: Its states and failing checks, for the filter.
        services: The named services that have an instance on it, for the filter.
    """

    address: str
    name: str
    tags: Mapping[str, str]
    state: int
    health: Label
    health_text: str
    mark: str
    rank: int
    is_unhealthy: bool = msgspec.field(name="is_ill")
    is_in_service: bool
    since: int | None = None
    note: str = ""
    certified: Sequence[str] = ()
    health_words: Sequence[str] = ()
    services: Sequence[str] = ()


class ServiceRow(msgspec.Struct, frozen=True):
    """One service, with its first instances, the unhealthy ones first. `more` counts the others."""

    report: ServiceReport
    more: int


class ProblemItem(msgspec.Struct, frozen=True):
    """One item in the list of problems below the headline."""

    severity: ProblemSeverity
    message: str
    remedy: str


class ClusterSummary(msgspec.Struct, frozen=True):
    """The cluster's health: a one-sentence `headline`, `detail` sentences, and the browser tab's `title`.

    `remedy` belongs to the headline. `problems` lists the other problems, and `more_problems` counts those
    that did not fit.
    """

    headline: str
    detail: Sequence[str]
    title: str
    is_unhealthy: bool = msgspec.field(default=False, name="is_ill")
    remedy: str = ""
    problems: Sequence[ProblemItem] = ()
    more_problems: int = 0


class ClusterFeed:
    """Serve the cluster as `node` sees it. `invitation` is the command line that adds another host."""

    def __init__(self, node: RunningNode, invitation: str) -> None:
        self._node = node
        self._invitation = invitation
        self._refresh_lock = Semaphore()
        self._revision = -1  # grows with each refresh
        self._inputs: tuple[object, ...] = ()  # what the last refresh depended on
        self._services: Sequence[ServiceRow] = ()
        self._summary: ClusterSummary | None = None
        self._hosts: Mapping[str, HostRow] = {}
        self._lines: Mapping[int, TimelineLine] = {}

    def stream(self) -> Iterator[bytes]:
        """Yield server-sent events for one browser, until the generator is closed."""
        yield b"retry: 1000\n\n"
        hosts: Mapping[str, HostRow] = {}
        lines: Mapping[int, TimelineLine] = {}
        services: Sequence[ServiceRow] = ()
        revision = -1
        sent_at = 0.0
        while True:
            self._refresh()
            now = time.monotonic()
            if revision != self._revision:
                first = self._describe_node() if revision < 0 else {}
                before = hosts
                past = lines
                revision = self._revision
                sent_at = now
                hosts = self._hosts
                lines = self._lines
                changes: dict[str, object] = {
                    "verdict": self._summary,
                    "machines": [each for key, each in hosts.items() if before.get(key) != each],
                    "gone": [key for key in before if key not in hosts],
                    "lines": [each for key, each in lines.items() if past.get(key) != each],
                    "past": [key for key in past if key not in lines],
                }
                if services != self._services:
                    changes["services"] = services = self._services
                yield self._encode_event({**first, **changes})
            elif now - sent_at >= _HEARTBEAT_S:
                sent_at = now
                yield self._encode_event({})
            gevent.sleep(_POLL_S - time.monotonic() % _POLL_S)  # all browsers together, to share a refresh

    def read_conditions(self) -> dict[str, str]:
        """Return the condition in each row of the table, as a key of `format_label_key`. May yield."""
        self._refresh()
        return {key: member_text.format_label_key(row.health) for key, row in self._hosts.items()}

    def _describe_node(self) -> dict[str, object]:
        """Return the fields of the first event, which cannot change while the node runs."""
        cluster = self._node.config.current.node.cluster
        return {"is_all": True, "invitation": self._invitation, "cluster": cluster}

    def _refresh(self) -> None:
        """Rebuild the state that all browsers share, if its inputs have changed."""
        with self._refresh_lock:
            directory = self._node.directory
            node = self._node
            inputs = (directory.revision, node.history.revision, node.own_problems(), node.health_failure)
            if inputs == self._inputs:
                return
            now = read_alerting_state(self._node, time.time(), directory.list_everyone())
            entries = self._node.history.entries_by_id()
            self._hosts = build_host_rows(self._node, now, time.time())
            self._lines = {
                line.number: line for line in build_timeline(entries, [*now.members, *now.tombstones])
            }
            self._services = build_service_rows(now)
            problems = list_problems(self._node, find_host_problems(now))
            self._summary = summarize_cluster(now, self._hosts, [*self._lines.values()], problems)
            self._inputs = inputs
            self._revision += 1

    def _encode_event(self, fields: Mapping[str, object]) -> bytes:
        """Return `fields` as a server-sent event, adding this node's time and address."""
        own = {"now": round(time.time(), 3), "own": str(self._node.address)}
        return b"data: %s\n\n" % msgspec.json.encode({**own, **fields})


def build_host_rows(node: RunningNode, now: ClusterState, wall: float) -> dict[str, HostRow]:
    """Return a row for each host of `_list_hosts`, by `HostId`."""
    in_outage = outage.infer_conditions(now.outages)
    hosts = dict[str, HostRow]()
    policy = node.status().policy
    instances = {report.name: {each.member for each in report.instances} for report in now.services}
    for view in in_slices(_list_hosts(now)):
        condition = in_outage.get(view.host_id) or member_text.describe_condition(view)
        key = str(view.host_id)
        since = member_text.find_condition_start(view, node.history.healthy_since(view.host_id), wall)
        passes_fallback = is_healthy_by_fallback(view, policy.services)
        hosts[key] = HostRow(
            address=key,
            name=view.name or view.address,
            tags=view.tags,
            state=view.entry.state,
            health=condition.label,
            health_text=member_text.format_label(condition.label),
            mark=member_text.choose_mark(condition.label),
            rank=member_text.LABELS_BY_SEVERITY.index(condition.label),
            is_unhealthy=condition.label in member_text.PROBLEM_LABELS,
            is_in_service=find_tier(view, Query(), policy) is Tier.HEALTHY or passes_fallback,
            since=None if since is None else round(since),
            note=condition.note,
            certified=view.certified_fields,
            health_words=sorted(find_health_words(view)),
            services=[name for name, members in instances.items() if key in members],
        )
    return hosts


def _list_hosts(now: ClusterState) -> list[MemberView]:
    """Return the members, and the tombstones. A host that left counts only if it is overdue or in service."""
    overdue = (view for each in now.outages if each.kind == OutageKind.ABSENT for view in each.hosts)
    former = (view for view in now.tombstones if view.tombstone_status != "left" or view.fallback)
    return [*now.members, *{view.host_id: view for view in (*former, *overdue)}.values()]


def build_service_rows(now: ClusterState) -> list[ServiceRow]:
    """Return a row for each of the node's named services."""
    ages = {view.address: view.tombstone_age_s or 0.0 for view in now.tombstones if not view.displaced}
    rows = []
    for report in now.services:
        first = _choose_instances(report.instances, ages)
        rows.append(ServiceRow(replace(report, instances=first), len(report.instances) - len(first)))
    return rows


def _choose_instances(instances: Sequence[InstanceReport], ages: Mapping[str, float]) -> list[InstanceReport]:
    """Return the instances to show, the unhealthy ones first. `ages` has the former members, by address.

    The latest losses get half of the places, and any that the other instances leave free.
    """
    lost = [each for each in instances if each.member in ages and not each.is_fallback]
    lost.sort(key=lambda each: ages[each.member])
    room = max(_INSTANCES_MAX // 2, _INSTANCES_MAX - (len(instances) - len(lost)))
    omitted = {*lost[room:]}
    kept = (each for each in instances if each not in omitted)
    return sorted(kept, key=lambda each: each.health == "healthy")[:_INSTANCES_MAX]


def summarize_cluster(
    now: ClusterState,
    hosts: Mapping[str, HostRow],
    lines: Sequence[TimelineLine],
    problems: Sequence[Problem],
) -> ClusterSummary:
    """Summarise the result of `list_problems`. `lines` is the history, oldest first.

    The first problem is the headline, unless it is only a warning. The others are listed below it.
    """
    if not problems or problems[0].severity == "warning":
        summary, listed = _summarize_health(hosts, lines), problems
    else:
        first, *listed = problems
        if now.outages and (
            first.severity != "critical" or first.kind in LOSS_KINDS
        ):  # outages come before the other errors
            summary = _summarize_outage(now, hosts)
        else:
            title = "Not ready" if first.severity == "critical" else "Needs attention"
            summary = ClusterSummary(f"{first.summary}.", [_format_sentence(first.detail, now)], title)
        not_ready = ["The node is not ready."] if first.severity == "critical" else []
        detail_sentences = [*filter(None, summary.detail), *not_ready]
        summary = replace(summary, detail=detail_sentences, is_unhealthy=True, remedy=first.remedy)
    items = [
        ProblemItem(each.severity, member_text.end_sentence(each.message), each.remedy)
        for each in shorten_problems(listed, _LISTED_MAX)
    ]
    return replace(summary, problems=items, more_problems=len(listed) - len(items))


def _summarize_health(hosts: Mapping[str, HostRow], lines: Sequence[TimelineLine]) -> ClusterSummary:
    """Summarise a cluster without an outage, by counting the hosts in each condition."""
    special = Counter(each.health_text for each in hosts.values() if each.health not in _UNREMARKABLE)
    counts = Counter({"healthy": len(hosts) - special.total()}) + special
    (word, number), *others = counts.items()
    parts = [f"{format_count(number, 'host is', 'hosts are')} {word}", *(f"{n} {each}" for each, n in others)]
    headline = f"{', '.join(parts)}." if special or number == 1 else f"All {parts[0]}."
    # Mention the last outage, to explain an alert that the reader may just have received.
    last = [each for each in lines if each.kind in ("back", "well")][-1:]
    before = [
        f"The last outage ended at {member_text.format_utc_clock(line.at)} UTC: {line.who} {line.what}."
        for line in last
    ]
    title = ", ".join(f"{number} {word}" for word, number in special.items()) or "All healthy"
    return ClusterSummary(headline, before, title)


def _summarize_outage(now: ClusterState, hosts: Mapping[str, HostRow]) -> ClusterSummary:
    """Summarise the first outage in the wording of alerts, and what all outages leave in service."""
    first = now.outages[0]
    headline, which = outage_text.describe_outage(first)
    if first.kind == OutageKind.PARTITIONED:
        own_name = outage_text.format_host_name(now.members[0])
        return ClusterSummary(f"{headline}.", [f"{own_name} itself may be partitioned."], "Partitioned?")
    views = _list_hosts(now)
    works = sum(each.is_in_service for each in hosts.values())
    roles = {view.tags.get("role") for view in views}  # with one role, its sentence already gives the total
    is_reduced = works < len(hosts) and any(each.kind != OutageKind.STOPPED for each in now.outages)
    shows_total = (len(roles) > 1 or None in roles) and is_reduced
    total = f"{works} of {len(hosts)} hosts {'is' if works == 1 else 'are'} still in service."
    detail = [
        _format_sentence(which, now),
        outage_text.format_host_details(first),
        *format_remaining_capacity(now.outages, views, tombstones=now.tombstones),
        total if shows_total else "",
    ]
    counts = Counter(
        each.health_text for each in sorted(hosts.values(), key=lambda row: row.rank) if each.is_unhealthy
    )
    title = ", ".join(f"{number} {word}" for word, number in counts.items()) or "Needs attention"
    return ClusterSummary(f"{headline}.", detail, f"{title}: {outage_text.format_affected(first)}")


def _format_sentence(text: str, now: ClusterState) -> str:
    """Make `text` a sentence. Capitalise only a plain word: not a member's name, `db.lan` or `tls.cert`."""
    word = text.removesuffix(".").partition(" ")[0]
    names = ((view.name or "").partition(" ")[0] for view in (*now.members, *now.tombstones))
    if word.isalpha() and word not in names:
        text = outage_text.capitalize_first(text)
    return text and member_text.end_sentence(text)

"""The details of one host for the web UI: its condition in sentences, its failing checks and its last day.

The day is a strip of consecutive periods, reconstructed from the member history. The history is bounded and
may lack entries, so the host's current condition always decides the last period.
"""

from collections.abc import Iterator, Sequence
from typing import Final, Literal

from msgspec import Struct

from gossip.common.presentation import member_text
from gossip.common.presentation.member_text import Label, describe_condition
from gossip.core.views.history import DAY_S
from gossip.core.views.models import HistoryEntry, MemberReport, MemberView
from gossip.server.api import NodeApi
from gossip.server.commands import explain

type Health = Literal["unknown", "healthy", "unhealthy", "drained", "dead", "absent"]
_DEPARTURES: Final[dict[str, Health]] = {
    "dead": "dead",
    "misbehaving": "absent",
    "blocked": "absent",
    "left": "absent",
}
_ARRIVALS: Final = ("joined", "started", "back", "restarted")


def describe_host(node: NodeApi, report: MemberReport) -> dict[str, object]:
    """Return the JSON object for a host's details. The browser reads the keys."""
    inferred = explain.outage_condition(node, report)
    checks = () if report.row is None else member_text.list_failing_checks(report.row)
    sentences = [*member_text.format_member_report(report, inferred=inferred)]
    if report.row is not None and report.row.is_own:  # of other hosts, only the tags are known
        sentences += [
            member_text.end_sentence(f"Check {name} {role}") for name, role in node.checks.roles.items()
        ]
    return {
        "lines": [str(line) for line in explain.format_report(report, inferred)],
        "said": sentences,
        "checks": [
            {"name": each.name, "why": member_text.add_scope(each.why, each.affects), "since": each.since}
            for each in checks
        ],
        "strip": build_health_strip(report, _find_observation_start(node, report.wall)),
    }


def _find_observation_start(node: NodeApi, wall: float) -> float:
    """Return when the node's knowledge begins: at its start, or earlier if it restored its history."""
    own = node.explain(node.status().own.address).row
    started = wall if own is None or own.started is None else own.started
    return min([started, *(entry.at for entry in node.history)])


class Period(Struct, frozen=True):
    """A stretch of time, in Unix seconds, with one health. "absent" stands for left, banned or blocked."""

    start: float
    end: float
    health: Health


def build_health_strip(report: MemberReport, observed_since: float) -> list[Period]:
    """Return periods that cover the day before `report.wall`, oldest first.

    The health is "unknown" before the host joined, and before `observed_since`, when this node's knowledge
    begins.
    """
    start = report.wall - DAY_S
    changes: list[tuple[float, Health]] = [(start, "unknown")]
    if report.row is not None:
        changes += _replay_history(report.history, observed_since)
        health, since = _read_current_health(report.row, report.wall)
        if health != changes[-1][1]:
            changes.append((max(since, observed_since), health))
    periods: list[Period] = []
    ends = [*(at for at, _ in changes[1:]), report.wall]
    for (_, health), end in zip(changes, ends, strict=True):
        end = min(end, report.wall)
        if end > start:
            is_continued = bool(periods) and periods[-1].health == health
            periods.append(Period(periods.pop().start if is_continued else start, end, health))
            start = end
    return periods


def _replay_history(history: Sequence[HistoryEntry], observed_since: float) -> Iterator[tuple[float, Health]]:
    """Yield each time at which the health may have changed, with the health from then on."""
    reported: Health = "healthy"  # by the host itself
    has_report = False  # of a failing check or a drain
    departure: Health | None = None
    if not history or history[0].kind not in ("joined", "started"):
        yield observed_since, reported
    for entry in history:
        began = None if entry.after_s is None else max(observed_since, entry.at - entry.after_s)
        if entry.kind == "ill":
            is_advisory = {entry.affects.get(name) for name in entry.failing} == {
                ()
            } and not entry.more_failing
            reported = "drained" if entry.drained is not None else "healthy" if is_advisory else "unhealthy"
            has_report = True
        elif entry.kind == "well":
            if not has_report and began is not None:  # the first entry of the pair has been dropped
                yield began, "drained" if entry.undrained else "unhealthy"
            reported = "healthy"
            has_report = False
        elif entry.kind in _ARRIVALS:
            if departure is None and began is not None:
                yield began, "dead" if entry.kind == "back" else "absent"
            departure = None
        elif entry.kind in _DEPARTURES:
            departure = _DEPARTURES[entry.kind]
        yield entry.at, "drained" if reported == "drained" else departure or reported


def _read_current_health(view: MemberView, wall: float) -> tuple[Health, float]:
    """Return a host's health now, and the earliest time at which that can have begun."""
    if view.drained is not None:
        return "drained", view.unhealthy_since or 0
    if view.tombstone_status is not None:
        return _DEPARTURES[view.tombstone_status], wall - (view.tombstone_age_s or 0.0)
    if describe_condition(view).label == Label.UNHEALTHY:
        return "unhealthy", view.unhealthy_since or 0
    return "healthy", view.started or 0

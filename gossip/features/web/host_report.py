"""The details of one host for the web UI: its condition in sentences, its failing checks and its last day."""

from __future__ import annotations

from gossip.common.presentation import member_text
from gossip.common.presentation.health_strip import build_health_strip
from gossip.core.views.models import MemberReport
from gossip.server.api import NodeApi
from gossip.server.commands import explain


def describe_host(node: NodeApi, report: MemberReport) -> dict[str, object]:
    """Return the JSON object for a host's details. The browser reads the keys."""
    inferred = explain.outage_condition(node, report)
    checks = () if report.row is None else member_text.list_failing_checks(report.row)
    return {
        "lines": [str(line) for line in explain.format_report(report, inferred)],
        "said": member_text.format_member_report(report, inferred=inferred),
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

"""Prometheus gauges for this host's health checks, and for the members that are out of service.

Members choose their own names and checks, so the series that name them are capped.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import get_args

from prometheus_client.core import GaugeMetricFamily, Metric

from gossip.core.views.models import MemberView, OutOfService, OutOfServiceReason
from gossip.core.views.node_views import MAX_OUT_OF_SERVICE_IN_METRICS
from gossip.core.wire.health_tags import OTHER_CHECKS, HealthFailure

MAX_CHECKS_PER_MEMBER = 5


def collect_local_checks(names: Collection[str], failure: HealthFailure | None) -> Iterator[Metric]:
    """Yield a gauge with a series for each of this host's checks."""
    not_passing = set() if failure is None else {each.name for each in (*failure.failing, *failure.starting)}
    passing = GaugeMetricFamily(
        "gossipd_check_passing",
        "1 if a health check of this host passes; 0 if it fails or has not passed yet.",
        labels=["check"],
    )
    for name in names:
        passing.add_metric([name], name not in not_passing)
    yield passing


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
    names = sorted({check.name for check in view.failing} - {*view.excused})
    labels = names[:MAX_CHECKS_PER_MEMBER]
    has_others = view.more_failing > 0 or len(names) > len(labels)
    return sorted({*labels, OTHER_CHECKS}) if has_others else labels

"""The members and outages of a cluster at one moment, from which the problems of hosts are derived."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from gossip.common.presentation.outage import (
    HostProblem,
    Outage,
    detect_outages,
    filter_overdue,
    group_outages,
)
from gossip.core.views.check_rules import list_unexcused_checks
from gossip.core.views.models import MemberView, filter_former_members
from gossip.core.wire.health_tags import FailingCheck
from gossip.server.api import NodeApi

if TYPE_CHECKING:
    from gossip.common.presentation.service_report import ServiceReport


class ClusterState(NamedTuple):
    """The current and former members, and the outages among them, at the Unix time `wall`."""

    members: Sequence[MemberView]
    tombstones: Sequence[MemberView]
    outages: Sequence[Outage]
    wall: float
    services: Sequence[ServiceReport] = ()
    own_checks: Sequence[FailingCheck] = ()  # this host's that do not pass, with their latest, whole reasons
    drained_s: float = 0.0  # the age of this host's drain


def read_cluster_state(node: NodeApi, wall: float) -> ClusterState:
    """Read the node's members and former members, and derive the outages at the Unix time `wall`."""
    return _derive_state(node, [*node.members(), *node.blacklist()], wall)


def read_alerting_state(node: NodeApi, wall: float, hosts: Sequence[MemberView] = ()) -> ClusterState:
    """Read the cluster's state as alerts judge it: a check within `health.startup_s` is no outage.

    A regular reader passes the directory's `hosts`. A single command does not build a directory for them.
    """
    hosts = hosts or [*node.members(), *node.blacklist()]
    state = _derive_state(
        node, [_without_excused_checks(each) if each.excused else each for each in hosts], wall
    )
    departures = (HostProblem(view, wall - (view.tombstone_age_s or 0.0)) for view in _find_overdue(node))
    overdue = group_outages(departures, state.members, state.tombstones, wall)
    return state._replace(outages=[*state.outages, *overdue], services=report_services(node))


def report_services(node: NodeApi) -> list[ServiceReport]:
    """Report the node's named services, sorted by name. May yield to other greenlets."""
    return [node.directory.report_service(service) for service in node.status().policy.services]


def _derive_state(node: NodeApi, hosts: Sequence[MemberView], wall: float) -> ClusterState:
    members = [view for view in hosts if view.tombstone_status is None]
    tombstones = filter_former_members(view for view in hosts if view.tombstone_status)
    status = node.status()
    outages = detect_outages(
        members, tombstones, wall, node.history.entries_for, is_partitioned=status.is_partitioned
    )
    health = node.health_failure
    own_checks = () if health is None else (*health.failing, *health.excused)
    drained_s = status.compute_drained_s(wall)
    return ClusterState(members, tombstones, outages, wall, own_checks=own_checks, drained_s=drained_s)


def _find_overdue(node: NodeApi) -> list[MemberView]:
    """Return the hosts that left gracefully and have not returned within `notify.left_after_s`."""
    after_s = node.config.current.notify.left_after_s
    return filter_overdue(node.absent(), after_s) if after_s else []


def _without_excused_checks(view: MemberView) -> MemberView:
    return replace(view, failing=list_unexcused_checks(view), excused=())

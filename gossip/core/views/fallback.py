"""Which instances need a fallback check, and when a passing check lists one.

The loss of a node says little about its host's application: gossipd alone may have stopped, or a firewall may
block only its port. For a service with `fallback_check`, this node then asks the application itself. Envoy
does likewise for a host that is absent from its discovery service.

Any other service with a port has a default check: a TCP connection, for unreachable members only. Their peers
vouch for them, so only the path is in doubt. A dead host's open port proves too little: it may be frozen.

`features/checks/fallback.py` runs the checks, and stores their results here. A result becomes part of a
host's view only if the host still qualifies when the view is built. So a ban or a drain takes effect at once,
and a suspect whose check passes is listed in the very view that first shows it as dead.
"""

from collections.abc import Iterable, Mapping, Set
from typing import TYPE_CHECKING, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from gossip.core.membership.bindings import find_certified
from gossip.core.peers import Member, Tombstone
from gossip.core.settings import Settings
from gossip.core.states import MemberState
from gossip.core.views.models import FailedFallback, MemberView
from gossip.core.views.selection import DEPARTED_S, Query, Service, Tier, read_services
from gossip.core.wire.address import Address
from gossip.core.wire.health_tags import HealthFailure

if TYPE_CHECKING:
    from gossip.core.membership.lifecycle import Membership


class Target(NamedTuple):
    """An instance to check. `address` has the host's verified IP, and the port in its tag `port_tag`."""

    service: str
    port_tag: str
    address: Address


class FallbackFailure(Struct, frozen=True):
    """Why an instance fails its fallback check. The field names are keys of `services --json`."""

    name: str
    member: str
    address: str
    reason: str


def list_checked_services(settings: Settings) -> list[Service]:
    """Return the services that have a fallback check, declared or by default: those with a port."""
    return [service for service in read_services(settings.services) if service.port_tags]


def read_declared_checks(settings: Settings) -> dict[str, str]:
    """Return each `fallback_check` by its service's name. Any other service has at most the default check."""
    return {name: url for name, table in settings.services.items() if (url := table.get("fallback_check"))}


class FallbackResults:
    """The passing targets of each host. The checker calls `configure`, and stores the results."""

    def __init__(self, membership: Membership) -> None:
        self.services: Iterable[Service] = ()
        self.declared: Mapping[str, str] = {}
        self._membership = membership
        self._passing: dict[Address, Set[Target]] = {}  # has every host that is being checked
        self._failed: dict[Address, Mapping[str, FailedFallback]] = {}
        self._tags_by_ip: dict[str, list[Mapping[str, str]]] = {}
        self._indexed_revision = -1
        # Otherwise a site whose nodes stop on a Friday would lose its servers on Saturday.
        membership.tombstones.retained = self._passing.keys()

    def configure(self, settings: Settings) -> None:
        """Take the services and their declared checks from valid settings."""
        self.services = list_checked_services(settings)
        self.declared = read_declared_checks(settings)

    def find_url(self, service: str) -> str:
        """Return a service's declared check, or else the default."""
        return self.declared.get(service, "tcp://{address}")

    def list_targets(self, host: Address) -> list[Target]:
        """Return the instances of a host to check now. There are none while gossip vouches for the host."""
        peer = self._membership.lookup(host)
        if peer is None or peer.record is None or not self._needs_check(peer):
            return []
        tags = peer.record.tags
        health = peer.record.actual_health
        if health is not None and health.drained is not None:
            return []
        binding = find_certified(peer)
        may_be_unreachable = isinstance(peer, Member) and peer.suspicion.recheck is not None
        targets = []
        for service in self.services:
            if service.name not in self.declared and not may_be_unreachable:
                continue
            if not service.accepts_certified(binding.tags if binding else {}):
                continue
            for tag in service.port_tags:
                query = Query(service.tags, (tag,))
                is_impaired = any(query.is_affected(scope, tags) for scope in list_failed_scopes(health))
                if query.matches(tags) and not is_impaired:
                    targets.append(Target(service.name, tag, Address(host.host, int(tags[tag]))))
        return targets

    def is_taken_over(self, host: Address, target: Target) -> bool:
        """Return whether a former member's target is known to belong to a stranger, or to a member.

        A program without a name may restart with another gossip port. Its tombstone would pass every check,
        and keep the instance listed even while the new node is drained.
        """
        tombstone = self._membership.tombstones.get(host)
        if (tombstone and tombstone.has_stranger) or host in self._membership.reused_addresses:
            return True
        table = self._membership.table
        if not table.count_on_network(host) and host.host != table.local_record.address.host:
            return False
        if self._indexed_revision != table.changes.revision:
            self._indexed_revision = table.changes.revision
            self._tags_by_ip = {}
            records = [table.local_record, *(member.record for member in table.members.values())]
            for record in filter(None, records):
                self._tags_by_ip.setdefault(record.address.host, []).append(record.tags)
        port = str(target.address.port)
        return any(tags.get(target.port_tag) == port for tags in self._tags_by_ip.get(host.host, ()))

    def store(self, host: Address, passing: Set[Target] | None) -> bool:
        """Store which targets of a host pass, or None if it is not checked. Return whether that is new."""
        if passing == self._passing.get(host):
            return False
        if passing is None:
            del self._passing[host]
        else:
            self._passing[host] = passing
        self._membership.changes.mark_view(host)
        return True

    def store_failed(self, host: Address, failed: Mapping[str, FailedFallback]) -> bool:
        """Store a host's `MemberView.fallback_failed`. Return whether that is new."""
        if failed == self._failed.get(host, {}):
            return False
        if failed:
            self._failed[host] = failed
        else:
            del self._failed[host]
        self._membership.changes.mark_view(host)
        return True

    def apply(self, view: MemberView, peer: Member | Tombstone) -> MemberView:
        """Return the view of `peer`, with `fallback` and `fallback_failed` set from the stored results."""
        passing = self._passing.get(peer.address) or ()
        failed = self._failed.get(peer.address)
        if not (passing or failed) or view.displaced or peer.record is None:
            return view
        if view.availability.base is Tier.HEALTHY:  # a suspect is listed anyway
            return view
        if failed:
            view = replace(view, fallback_failed=failed)
        # A host that shuts down stops gossipd first. Its application still passes, but is about to stop too.
        if peer.state is MemberState.LEFT and (view.tombstone_age_s or 0.0) < DEPARTED_S:
            return view
        listed: dict[str, list[str]] = {}
        for target in self.list_targets(peer.address):
            # A flapping member has a recheck after each return, although nothing is wrong with the path.
            is_sufficient = target.service in self.declared or peer.state is MemberState.UNREACHABLE
            if target in passing and is_sufficient:
                listed.setdefault(target.service, []).append(target.port_tag)
        if not listed:
            return view
        return replace(view, fallback=listed, failed_scopes=list_failed_scopes(peer.record.actual_health))

    def presume(self, view: MemberView, tombstone: Tombstone) -> MemberView:
        """Return the view of a presumed host, so that discovery lists it as it did before its death.

        A failing fallback check knows better, and counts like a failing check of the host itself.
        """
        is_reused = tombstone.has_stranger or tombstone.address in self._membership.reused_addresses
        may_be_stranger = is_reused or view.displaced or view.abandoned_services
        if may_be_stranger or view.drained is not None or not self._needs_check(tombstone):
            return view
        scopes = list_failed_scopes(tombstone.record.actual_health if tombstone.record else None)
        failed = [each.port_tags for each in self.services if each.name in (view.fallback_failed or ())]
        presumed = self._membership.presumed.presumption
        return replace(view, presumed=presumed, failed_scopes=(*scopes, *failed))

    def _needs_check(self, peer: Member | Tombstone) -> bool:
        """Return whether gossip cannot vouch for a host, or soon may not, although the host is expected."""
        if not peer.tenure.replied:  # it is from another node's snapshot, so its IP is not verified
            return False
        if isinstance(peer, Tombstone):
            was_retired = peer.state is MemberState.MISSING and peer.has_witness  # while this node was off
            return peer.is_vacant and not peer.is_final and not was_retired
        is_flapping = self._membership.flapping.flapping_since(peer.address) is not None
        may_be_unreachable = peer.suspicion.recheck is not None
        return peer.state is not MemberState.ALIVE or may_be_unreachable or is_flapping


def list_failed_scopes(health: HealthFailure | None) -> tuple[tuple[str, ...] | None, ...]:
    """Return what each check that does not pass affects. Failures without details affect the whole host."""
    if health is None:
        return ()
    scopes = tuple(check.affects for check in (*health.failing, *health.starting))
    return (None,) if health.more_failing or not (scopes or health.is_advisory) else scopes

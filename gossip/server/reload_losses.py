"""Warn about the hosts that new settings take out of a running node's service discovery."""

from collections.abc import Iterator, Sequence

from gossip.common.presentation.outage_text import format_host_name, list_names
from gossip.core.settings import Settings
from gossip.core.views.models import MemberView
from gossip.core.views.selection import read_services
from gossip.core.views.services import list_instances
from gossip.core.wire.address import is_allowed


def describe_losses(hosts: Sequence[MemberView], settings: Settings) -> Iterator[str]:
    """Yield the warnings for `settings`. `hosts` are the current and former members before the change."""
    in_use = [view for view in hosts if view.tombstone_status is None or view.fallback]
    if removed := [view for view in in_use if not _is_allowed(view, settings)]:
        kept = [view for view in in_use if _is_allowed(view, settings)]
        emptied = [
            service.name
            for service in read_services(settings.services)
            if list_instances(service, removed) and not list_instances(service, kept)
        ]
        effect = f", which leaves no instance of {list_names(emptied)}" if emptied else ""
        yield (
            f"gossip.allow: removed {_list_hosts(removed)} from this node's members{effect}; "
            "unless this is intended, add their networks"
        )
    for name, table in settings.services.items():
        listed = (view for view in in_use if view.fallback and name in view.fallback)
        dependent = [view for view in listed if view.unreachable_s is None]  # the default check keeps those
        if dependent and not table.get("fallback_check"):
            yield (
                f"services.{name}.fallback_check: only this check kept {_list_hosts(dependent)} in service; "
                "restore it, or start gossipd there"
            )


def _is_allowed(view: MemberView, settings: Settings) -> bool:
    return view.is_own or is_allowed(view.entry.address, settings.gossip.allow)


def _list_hosts(hosts: Sequence[MemberView]) -> str:
    return list_names([format_host_name(view) for view in hosts])

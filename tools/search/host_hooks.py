"""A simulated hook that keeps a list of hosts, as one that updates a load balancer does.

The list outlives the hook's node. Once the cluster has settled, the hook's last event about each host must be
true, however the node was stopped in between.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from gossip.common.config.hooks import HEALTH_EVENTS
from gossip.core.views.models import MemberView, classify_health

RUN_TAG = "run"  # each process announces another value, so every output shows which process it is about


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
        self.needless_runs: list[str] = []  # those that changed nothing; only a crash excuses them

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
        if event in ("member-failed", "member-leave", "member-update") and self.listed.get(key) == before:
            self.needless_runs.append(f"{event} of {key}")

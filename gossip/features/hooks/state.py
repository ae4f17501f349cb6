"""What each hook has received about each host.

The snapshot's format includes the hooks' keys, the field names of the structs, and the order of the fields of
the named tuples. tests/compat/test_hook_state.py pins them.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from hashlib import blake2b
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from gossip.common.config.hooks import HEALTH_EVENTS
from gossip.core.views.models import MemberView, classify_health
from gossip.core.wire.address import Address


def index_by_key(texts: Iterable[str]) -> dict[str, str]:
    """Return the lines of `hooks.run` by the keys under which their state is saved.

    A key is a digest of the line, which may hold a password or occur twice. With another digest, every hook
    would count as new after an upgrade, and lose its queued runs.
    """
    by_key = {}
    seen: Counter[str] = Counter()
    for text in texts:
        seen[text] += 1
        key = blake2b(f"{seen[text]} {text!a}".encode("ascii"), digest_size=4).hexdigest()
        by_key[key] = text
    return by_key


class Health(NamedTuple):
    """What health hooks report about a member. Advisory checks and the output of checks are left out.

    `status` is a result of `classify_health`. `checks` names the checks that fail or are starting, and
    `affects` the services in their scopes, or is None if the whole host is affected.
    """

    status: str = "healthy"
    checks: tuple[str, ...] = ()
    affects: tuple[str, ...] | None = ()


HEALTHY = Health()


def read_health(member: MemberView) -> Health:
    """Return a live member's health."""
    checks = [check for check in (*member.failing, *member.starting) if not check.is_advisory]
    status = classify_health(member.unhealthy_reason, member.drained, is_starting=member.is_only_starting)
    if status == "healthy":
        return HEALTHY
    names = tuple(sorted({check.name for check in checks} - {""}))
    if status == "drained" or member.more_failing or any(check.affects is None for check in checks):
        return Health(status, names, None)
    return Health(status, names, tuple(sorted({each for check in checks for each in check.affects or ()})))


class Description(NamedTuple):
    """The fields whose change is a `member-update`."""

    name: str
    state: int
    tags: Mapping[str, str]

    def build_view(self, address: Address) -> MemberView:
        return MemberView(str(address), self.state, name=self.name or None, tags=self.tags)


def read_description(member: MemberView) -> Description:
    return Description(member.name or "", member.state or 0, member.tags)


class Reported(Struct, frozen=True, omit_defaults=True):
    """What one hook has received about one host. An event that the hook's filter omits counts as received.

    None means unknown, and differs from every true value. `restarts` counts the starts of this node at which
    the hook was not up to date.
    """

    description: Description
    is_present: bool | None = True
    health: Health | None = HEALTHY
    needs_update: bool = False  # the hook may have an earlier description
    restarts: int = 0

    def without(self, event: str) -> Reported:
        """Return what is certain if a run for `event` may or may not take place."""
        if event == "member-reap":
            return self
        if event == "member-update":
            return replace(self, needs_update=True)
        if event in HEALTH_EVENTS:
            return replace(self, health=None)
        return replace(self, is_present=None)


def assume_reported(host: MemberView) -> Reported:
    """Return the state of a hook that is up to date about a current or former member."""
    if host.tombstone_status is None:
        return Reported(read_description(host), health=read_health(host))
    return Reported(read_description(host), is_present=False)


class Departure(NamedTuple):
    """A `member-failed` or a `member-leave`, and its reason."""

    event: str
    reason: str


class HostReports(Struct, eq=False, omit_defaults=True):
    """One host, and what each hook has received about it. `departure` lasts until a join is reported."""

    address: Address
    name: str
    by_hook: dict[str, Reported]
    departure: Departure | None = None
    is_reaped: bool = False
    is_missing: bool = False  # it may have been retired, so its removal is silent

    def reset_restarts(self) -> None:
        """Note a new event, which is not left over from before the start."""
        for hook, last in self.by_hook.items():
            if last.restarts:
                self.by_hook[hook] = replace(last, restarts=0)


class SavedReports(Struct):
    """The state of all hooks. `hosts` is keyed by the text of a `HostId`."""

    own: HostReports
    hosts: dict[str, HostReports]
    is_partitioned: bool

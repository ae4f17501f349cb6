"""The selection rule: which members service discovery returns for a query.

DNS, the catalog, templates, the library and `roll` all call `select`. It applies the query's filters, puts
each remaining member into a `Tier`, and returns the best tier that is not empty, much like Envoy's priority
levels. If no member is healthy, it falls back to those that gossipd is unsure of, because the fault may be
gossipd's. It does not fall back to a member that has itself said no, by a check or a drain: that may be a
replica, or a host whose disk is being replaced. Only `fail_open = true` overrules a check.

`services.py` applies the same function to the instances of a named service, which may also be listed by a
fallback check (`fallback.py`).

A node selects among its `MemberView` values, and a client among its `MemberRow` values.
The library imports this module, so it must stay light.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import IntEnum
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from gossip.core.text import normalize_text
from gossip.core.views.check_rules import Check, CheckReport, list_unexcused_checks
from gossip.core.wire.address import parse_port
from gossip.core.wire.scope import is_tag_in_scope

if TYPE_CHECKING:
    from msgspec import UnsetType

    from gossip.core.settings import FailOpen

LIVE_STATUSES: Final = ("ok", "suspect")  # values of `status` that mean a current member
DEPARTED_S: Final = 10.0  # how long a member that left may still be returned; enough to restart gossipd
_ROLE_TAG: Final = "role"
_METRICS_TAG: Final = "metrics"  # the port that Prometheus scrapes, in the samples
_WITHOUT_PORT: Final = ("",)  # a scope that no check can have: every query that names no port
_LOWEST_PORT: Final = 21  # FTP's; a tag with a lower number is a rack, a shard or a version

# The instances of a host that are listed only by a fallback check: their port tags, by service.
type Fallback = Mapping[str, Sequence[str]]


class Tier(IntEnum):
    """How fit a member is to answer a query, the best first; but see `_rank`. Pickles have the values."""

    HEALTHY = 1
    DEGRADED = 2  # healthy, but flapping or unreachable from this node
    UNHEALTHY = 3  # including a member that is still starting after `health.startup_s`
    DEPARTED = 4  # not drained, and it left within `DEPARTED_S` or is presumed (`membership/presumption.py`)
    DRAINED = 5
    EXCLUDED = 6  # starting, unconfirmed, dead, banned or long gone; returned only as `_rank` says


# A host that is presumed healthy is listed beside the best live ones, and so never displaces them.
_PRESUMED_RANK: Final = Tier.DEGRADED + 0.25


class Service(NamedTuple):
    """A named query, from `[services.NAME]`. `tags` is as in `Query`.

    A member has one instance for each of the `port_tags` that it has. `fail_open`, unless None, overrides the
    node's policy. With `certified`, a member's certificate must bind all of `tags`. With `single`, at most
    one host is listed (`services.py`).
    """

    name: str
    tags: tuple[tuple[str, str], ...] = ()
    port_tags: tuple[str, ...] = ()
    fail_open: FailOpen | None = None
    certified: bool = False
    single: bool = False

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle without `single`, which 0.18.0 would refuse. No selection reads an unpickled policy."""
        return Service, (self.name, self.tags, self.port_tags, self.fail_open, self.certified)

    def __str__(self) -> str:
        query = Query(self.tags, (" or ".join(self.port_tags),) if self.port_tags else ())
        return f"certified {query}" if self.certified else str(query)

    def accepts_certified(self, certified_tags: Mapping[str, str]) -> bool:
        """Return whether a certificate that binds these tags is enough for the service."""
        return not self.certified or certified_tags.items() >= {*self.tags}


class Policy(NamedTuple):
    """The `[health]` settings of the node that answers the query, and its services, sorted by name."""

    keep_ill: bool = False
    fail_open: FailOpen = "unsure"
    services: tuple[Service, ...] = ()

    def __repr__(self) -> str:
        """Omit empty `services`: the default's text is part of the released signature of `gossip.Member`."""
        services = f", services={self.services}" if self.services else ""
        return f"Policy(keep_ill={self.keep_ill}, fail_open={self.fail_open!r}{services})"

    def find_service(self, name: str) -> Service | None:
        """Return the service with this name, or None. Case is ignored, as in DNS."""
        return next((each for each in self.services if each.name == name.lower()), None)

    def describe_unknown_service(self, name: str) -> str:
        """Return the error for a service that is not defined. `name` must be safe to print."""
        known = ", ".join(each.name for each in self.services)
        advice = (
            f"the node defines {known}" if known else "define it in the node's settings, under [services]"
        )
        return f"no such service: {name}; {advice}"

    def for_service(self, service: Service) -> Policy:
        """Return the policy that applies to the instances of a service."""
        return self if service.fail_open is None else self._replace(fail_open=service.fail_open)


class Impairment(NamedTuple):
    """A failing check, a starting check or a drain. `affects` is as in `FailingCheck`."""

    tier: Tier
    affects: tuple[str, ...] | None = None


# The library's members contain impairments, and their pickles have this released name for the class.
Problem = Impairment
Impairment.__qualname__ = "Problem"


class Availability(NamedTuple):
    """The facts that decide a member's tier: its connectivity (`base`), and its reported impairments.

    `is_restart` is true if the member is not drained, and is starting after a restart of gossipd alone.
    `is_presumed_healthy` is true for a dead member while this node is losing all its peers.
    """

    base: Tier = Tier.HEALTHY
    problems: tuple[Impairment, ...] = ()  # the name is in the released signature of `gossip.Member`
    is_restart: bool = False
    is_presumed_healthy: bool = False

    def __repr__(self) -> str:
        """Omit the default of `is_restart`, as `Policy` does with its services."""
        restart = ", is_restart=True" if self.is_restart else ""
        return f"Availability(base={self.base!r}, problems={self.problems}{restart})"

    def without_drain(self) -> Availability:
        """Return what the availability of a live member would be if it were not drained."""
        return self._replace(problems=tuple(each for each in self.problems if each.tier is not Tier.DRAINED))


AVAILABLE: Final = Availability()


class Selectable(Protocol):
    """What `select` needs to know about a member."""

    @property
    def tags(self) -> Mapping[str, str]: ...

    @property
    def availability(self) -> Availability: ...


class Query(NamedTuple):
    """The filters of a request for members. All must match.

    tags: `(name, value)` pairs. The value "" requires that the tag is absent, and None accepts any value.
    port_tags: the tags that must hold a port number.
    """

    tags: tuple[tuple[str, str | None], ...] = ()
    port_tags: tuple[str, ...] = ()

    def __str__(self) -> str:
        tags = [name if value is None else f"{name}={value}" for name, value in self.tags]
        return " at ".join(filter(None, [" ".join(tags), *(f"port {tag}" for tag in self.port_tags)]))

    def matches(self, tags: Mapping[str, str]) -> bool:
        """Return whether a member with these tags passes every filter."""
        for name, value in self.tags:
            if not (tags.get(name) if value is None else tags.get(name, "") == value):
                return False
        return all(parse_port(tags.get(name, "")) is not None for name in self.port_tags)

    def explain_near_miss(self, tags: Mapping[str, str]) -> str:
        """Return why tags do not match, if only because of their case or an invalid port; otherwise ""."""
        folded = {name.lower(): (name, value) for name, value in tags.items()}
        reasons = []
        for name, wanted in (*self.tags, *((name, None) for name in self.port_tags)):
            spelling, value = (name, tags[name]) if name in tags else folded.get(name.lower(), (name, ""))
            if not value if wanted is None else value.lower() != wanted.lower():
                return ""
            if spelling != name or wanted not in (None, value):
                reasons.append(f"{spelling}={value} differs in case")
            elif name in self.port_tags and parse_port(value) is None:
                reasons.append(f"{name}={value} is not a port")
        return "; ".join(reasons)

    def is_affected(self, affects: Iterable[str] | None, tags: Mapping[str, str]) -> bool:
        """Return whether an impairment with this scope counts, for a matching member that has these tags."""
        if affects is None:
            return True
        if affects == _WITHOUT_PORT:
            return not self.port_tags
        names = [*self.port_tags, *(name for name, _ in self.tags)]
        return any(is_tag_in_scope(name, tags.get(name, ""), affects) for name in names)


def narrow_to_instance(
    impairments: Iterable[Impairment], query: Query, tags: Mapping[str, str]
) -> Iterator[Impairment]:
    """Yield a host's impairments as they apply to its instance for `query`, whatever further filters follow.

    Those that affect `query` are widened to every query. The others keep their scopes, because a further
    filter may name them.
    """
    for each in impairments:
        if query.is_affected(each.affects, tags):
            yield Impairment(each.tier)
        elif each.affects != _WITHOUT_PORT:
            yield each


def build_query(tags: Mapping[str, str], port_tag: str | None = None) -> Query:
    """Return the query for a user's tag filters and optional port tag, normalised as tags are."""
    pairs = tuple((normalize_text(name), normalize_text(value)) for name, value in tags.items())
    return Query(pairs, (normalize_text(port_tag),) if port_tag else ())


def select[MemberT: Selectable](members: Iterable[MemberT], query: Query, policy: Policy) -> list[MemberT]:
    """Return the members that discovery lists for `query`, in the given order. `members` may be any rows."""
    ranked = [(_rank(member, query, policy), member) for member in members if query.matches(member.tags)]
    best = min((rank for rank, _ in ranked), default=Tier.EXCLUDED)
    if policy.fail_open is True:
        is_listed = best < Tier.DRAINED
    elif policy.fail_open == "unsure":
        is_listed = best < Tier.UNHEALTHY
    else:
        is_listed = best == Tier.HEALTHY
    return [member for rank, member in ranked if rank in (best, _PRESUMED_RANK)] if is_listed else []


def _rank(member: Selectable, query: Query, policy: Policy) -> float:
    """Return a member's tier, with two exceptions.

    A member that was healthy when it went ranks above failing members. One that is starting after a restart
    of gossipd alone ranks with them, because its application probably runs, and its check may be mistyped.
    """
    availability = member.availability
    if availability.base is Tier.DEPARTED and (policy.keep_ill or not _is_failing(member, query)):
        if availability.is_presumed_healthy and policy.fail_open:
            return _PRESUMED_RANK
        return (Tier.DEGRADED + Tier.UNHEALTHY) / 2
    tier = find_tier(member, query, policy)
    if availability.is_restart and tier is Tier.EXCLUDED:
        return max(availability.base, Tier.UNHEALTHY)
    return tier


def _is_failing(member: Selectable, query: Query) -> bool:
    """Return whether a check that affects `query` is failing or starting."""
    return any(
        tier is not Tier.DRAINED and query.is_affected(affects, member.tags)
        for tier, affects in member.availability.problems
    )


def find_tier(member: Selectable, query: Query, policy: Policy) -> Tier:
    """Return the tier of a member that matches `query`. Its worst relevant impairment decides."""
    base = member.availability.base
    impairments = member.availability.problems
    if policy.keep_ill or not impairments:
        return base
    return max([base, *(tier for tier, affects in impairments if query.is_affected(affects, member.tags))])


def list_port_tags(tags: Mapping[str, str]) -> list[str]:
    """Return the tags that seem to hold the port of a service. Monitoring is not a service."""
    ports = {name: parse_port(value) or 0 for name, value in sorted(tags.items())}
    return [name for name, port in ports.items() if port >= _LOWEST_PORT and name != _METRICS_TAG]


def list_services(tags: Mapping[str, str]) -> Iterator[Query]:
    """Yield the queries that send traffic to a host with these tags: its role, each port, and both."""
    role = ((_ROLE_TAG, tags[_ROLE_TAG]),) if tags.get(_ROLE_TAG) else ()
    ports = list_port_tags(tags)
    if role:
        yield Query(role)
    yield from (Query((), (name,)) for name in ports)
    yield from (Query(role, (name,)) for name in ports if role)


def find_unserved(services: Iterable[Query], members: Sequence[Selectable], policy: Policy) -> list[Query]:
    """Return those of a host's `services` that none of `members` can take over.

    A role at a port is omitted if the result has the role or the port alone.
    """
    unserved: list[Query] = []
    for query in services:
        is_implied = Query(query.tags) in unserved or Query((), query.port_tags) in unserved
        if not is_implied and not select(members, query, policy):
            unserved.append(query)
    return unserved


# Reading a node's member rows.


def read_services(tables: Mapping[str, Mapping[str, Any]]) -> tuple[Service, ...]:
    """Return the services in the validated tables of `[services]`, sorted by name."""
    return tuple(
        Service(
            name=name,
            tags=tuple(table.get("tags", {}).items()),
            port_tags=tuple(table.get("port_tag", ())),
            fail_open=table.get("fail_open"),
            certified=table.get("certified", False),
            single=table.get("single", False),
        )
        for name, table in sorted(tables.items())
    )


def read_policy(
    discovery: Mapping[str, bool], services: Mapping[str, Mapping[str, Any]], *, only_unsure: bool
) -> Policy:
    """Return the policy that a node states in these fields of its own row."""
    fail_open: FailOpen = "unsure" if only_unsure else discovery["fail_open"]
    return Policy(discovery["keep_ill"], fail_open, read_services(services))


class Condition(CheckReport[Check], Protocol):
    """The fields of a `MemberView` or `MemberRow` that decide its availability."""

    @property
    def status(self) -> str: ...
    @property
    def blacklisted(self) -> str | None: ...
    @property
    def displaced(self) -> bool: ...
    @property
    def unconfirmed(self) -> bool: ...
    @property
    def tombstone_age_s(self) -> float | None: ...
    @property
    def unreachable_s(self) -> float | None: ...
    @property
    def flapping_s(self) -> float | None: ...
    @property
    def usable(self) -> bool: ...
    @property
    def unhealthy_reason(self) -> str | None: ...
    @property
    def drained(self) -> str | None: ...
    @property
    def failed_scopes(self) -> Sequence[tuple[str, ...] | None] | UnsetType: ...
    @property
    def fallback(self) -> Fallback | UnsetType: ...
    @property
    def expected_back(self) -> bool | UnsetType: ...
    @property
    def restarted(self) -> bool | UnsetType: ...
    @property
    def presumed(self) -> str | UnsetType: ...
    @property
    def tags(self) -> Mapping[str, str]: ...


def is_present(view: Condition) -> bool:
    """Return whether a host exists for queries by tag or name: a member, presumed, or only just gone."""
    return view.status in LIVE_STATUSES or bool(view.presumed) or find_departure_left_s(view) > 0


def is_monitored(view: Condition) -> bool:
    """Return whether Prometheus should scrape a host. Without the lost ones, `up == 0` could never fire."""
    if view.status == "dead":
        may_be_retired = view.unconfirmed and not view.presumed
        return not (view.displaced or may_be_retired)
    return view.status in LIVE_STATUSES or (bool(view.expected_back) and not view.displaced)


def is_in_catalog(view: Condition) -> bool:
    """Return whether reports show a host with all its instances. As in Consul, that includes the dead."""
    return is_present(view) or view.status == "dead"


def is_discoverable(view: Condition) -> bool:
    """Return whether a host exists for any query, if only for a service whose fallback check it passes."""
    return is_present(view) or bool(view.fallback)


def find_departure_left_s(view: Condition) -> float:
    """Return for how much longer a host belongs to `Tier.DEPARTED`, or 0 if it does not."""
    has_left = view.status == view.blacklisted == "left" and not view.displaced  # rather than being replaced
    was_booting = view.starting and not view.restarted
    if not has_left or view.drained is not None or was_booting or view.tombstone_age_s is None:
        return 0.0
    return max(0.0, DEPARTED_S - view.tombstone_age_s)


def find_availability(view: Condition) -> Availability:
    """Return the availability of a member or tombstone."""
    if view.presumed or find_departure_left_s(view):
        tier = Tier.EXCLUDED if view.starting else Tier.UNHEALTHY
        failed = [Impairment(tier, scope) for scope in view.failed_scopes or ()]
        return Availability(
            Tier.DEPARTED,
            _add_host_impairment(failed, view.tags),
            is_restart=bool(view.restarted),
            is_presumed_healthy=view.presumed == "healthy",
        )
    if view.unconfirmed or view.status not in LIVE_STATUSES:
        # An instance that a fallback check lists keeps these, because a further filter may name one.
        scopes = view.failed_scopes if view.fallback else ()
        return Availability(Tier.EXCLUDED, tuple(Impairment(Tier.EXCLUDED, scope) for scope in scopes or ()))
    if view.usable and not view.unhealthy_reason:
        return AVAILABLE
    impairments = _add_host_impairment([*_find_impairments(view)], view.tags)
    is_unstable = view.unreachable_s is not None or view.flapping_s is not None
    base = Tier.DEGRADED if is_unstable or not impairments else Tier.HEALTHY
    return Availability(base, impairments, is_restart=bool(view.restarted) and view.drained is None)


def _add_host_impairment(impairments: list[Impairment], tags: Mapping[str, str]) -> tuple[Impairment, ...]:
    """Return `impairments`, and one for all queries without a port if their scopes cover every port.

    A check with `affects = ["http"]` does not count for the query `role=web`. But if the host has no other
    port, then nothing works on it, and that query must not return it.
    """
    scoped = [each for each in impairments if each.affects]
    tiers = []
    for name in list_port_tags(tags) if scoped else ():
        covering = [each.tier for each in scoped if is_tag_in_scope(name, tags[name], each.affects or ())]
        tiers.append(max(covering, default=Tier.HEALTHY))
    best = min(tiers, default=Tier.HEALTHY)
    if best is Tier.HEALTHY:
        return tuple(impairments)
    return (*impairments, Impairment(best, _WITHOUT_PORT))


def _find_impairments(view: Condition) -> Iterator[Impairment]:
    """Yield the impairments that a live member reports. One without details affects the whole host."""
    failing = {check.name: check.affects for check in list_unexcused_checks(view)}
    starting = [check.affects for check in view.starting if check.name not in failing]
    yield from (Impairment(Tier.UNHEALTHY, scope) for scope in failing.values())
    yield from (Impairment(Tier.EXCLUDED, scope) for scope in starting)
    if view.drained is not None:
        yield Impairment(Tier.DRAINED)
    if view.more_failing or (view.unhealthy_reason and not (failing or starting) and view.drained is None):
        yield Impairment(Tier.UNHEALTHY)

"""Plain-language descriptions of a member's condition and history.

The web UI, the `explain` command and alerts all take their wording from here, so that they agree. The text
is meant for operators who do not know the protocol.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from enum import StrEnum
from typing import Final, NamedTuple

from msgspec import UNSET
from msgspec.structs import replace

from gossip.common.util.slices import in_slices
from gossip.core.events import MemberUnhealthy
from gossip.core.membership.tombstones import LEFT
from gossip.core.text import format_count, printable
from gossip.core.views.check_rules import is_failing, list_unexcused_checks
from gossip.core.views.history import DAY_S
from gossip.core.views.models import HistoryEntry, HistoryKind, MemberReport, MemberView, find_policy
from gossip.core.views.selection import Policy, find_unserved, list_services, select
from gossip.core.wire.health_tags import FailingCheck, describe_starting

UNNAMED_CHECK: Final = "a service"  # stands in for check names that did not fit in the record
type TimeFormatter = Callable[[float, float], str]  # formats a Unix time, given the current time
_REASON_MAX = 200
_MINUTE_S = 60
_HOUR_S = 3600


class Label(StrEnum):
    """The kinds of `Condition`, the worst first. The values are released: the web UI's feed has them."""

    DEAD = "dead"
    UNRESPONSIVE = "cut off"  # its whole failure domain does not respond
    PARTITIONED = "silent"  # no response, but this node may be the partitioned one
    BANNED = "shut out"
    ABSENT = "absent"  # it left, and is overdue
    UNHEALTHY = "failing"
    FLAPPING = "unsteady"
    STARTING = "starting"
    DRAINED = "drained"
    MISSING = "missing"  # known only from the snapshot
    DISTRUSTED = "distrusted"
    UNREACHABLE = "out of reach"
    SUSPECT = "in doubt"
    ADVISORY = "advisory"  # only advisory checks fail
    BLOCKED = "blocked"
    LEFT = "away"
    HEALTHY = "well"


class Condition(NamedTuple):
    """A member's condition in words.

    Attributes:
        label: The kind of condition. `format_label` gives the word to show.
        note: The cause, in a few words.
        meaning: What an on-call engineer should conclude, in a sentence or two.
    """

    label: Label
    note: str = ""
    meaning: str = ""


HEALTHY: Final = Condition(Label.HEALTHY)
_DOWN_LABELS: Final = (Label.DEAD, Label.UNRESPONSIVE, Label.PARTITIONED, Label.BANNED)  # not serving
PROBLEM_LABELS: Final = (*_DOWN_LABELS, Label.ABSENT, Label.UNHEALTHY, Label.FLAPPING)  # needs attention
LABELS_BY_SEVERITY: Final = tuple(Label)
_LABEL_WORDS: Final = {  # the other labels are shown as their values
    Label.UNRESPONSIVE: "dead",
    Label.PARTITIONED: "dead",
    Label.BANNED: "blacklisted",
    Label.DISTRUSTED: "misbehaving",
    Label.UNHEALTHY: "unhealthy",
    Label.FLAPPING: "flapping",
    Label.UNREACHABLE: "unreachable",
    Label.SUSPECT: "suspect",
    Label.LEFT: "left",
    Label.ADVISORY: "healthy",
    Label.HEALTHY: "healthy",
}
# The released keys that differ from those words. The other labels have their word as their key.
_LABEL_KEYS: Final = {Label.BANNED: "banned", Label.DISTRUSTED: "distrusted"}
# The symbol, a colour and a shape, that the web UI draws for each label. The others get "other".
_MARKS: Final = {
    **dict.fromkeys(_DOWN_LABELS, "dead"),
    Label.UNHEALTHY: "unhealthy",
    Label.FLAPPING: "unhealthy",
    Label.DRAINED: "drained",
    Label.ADVISORY: "healthy",
    Label.HEALTHY: "healthy",
}
# Why a request failed; then what each cause means.
_CAUSES: Final = {
    "refused": "connection refused",
    "timeout": "no response",
    "unreachable": "no route to host",
    "reset": "connection reset",
    "address_reused": "address reused by another cluster",
    "address_taken": "another host has its address",
}
_MEANINGS: Final = {
    "refused": "Connections are refused: the host is up, but gossipd is not running.",
    "timeout": "Probes time out: the host or its network is down, or gossipd is hung.",
    "unreachable": "There is no route to the host: the host or its network is down.",
    "reset": "Connections are accepted and then reset: another program may be listening on the port.",
    "address_reused": "A node of another cluster now answers at its address.",
    "address_taken": "It did not leave gracefully, and another host now answers at its address.",
}
_HUNG: Final = Condition(
    Label.DEAD,
    "no response, although the host accepts connections",
    "Connections are accepted, but get no reply: the host is up, and gossipd is frozen or hung.",
)
_LOST: Final = Condition(
    Label.DEAD, _CAUSES["timeout"], "Connection attempts time out: the host or its network is down."
)
_UNREACHABLE = "Other members can reach it, but this node cannot: check for a firewall or a broken link."
_CONTRADICTS = "It claims a name or tags that its certificate forbids, so the host may be compromised."
_BANNED = "It is misbehaving: it sent false information. Another program or an attacker may have its address."
_DISTRUSTED = (
    "It sent false information: it is malicious or has a wrong clock. Its reports on others are ignored."
)
_SUSPECT = "It is not responding to probes: within seconds it will recover or be declared dead."
_MISSING = (
    "It has not answered since this node started, and no other member lists it: it may have been retired."
)
_FLAPPING = "It keeps dying or pausing: check for a crash loop, a faulty link or overload."
_HISTORY_TEMPLATES: Final = {
    "started": "started",
    "joined": "joined",
    "misbehaving": "{was} blacklisted for misbehaving",
    "left": "left",
    "back": "{is} back after {lasted}",
    "steady": "stopped flapping after {lasted}",
    "unsteady": "{is} flapping: {its} status changed {detail} times in 5 minutes",
    "unreachable": "{is} unreachable from this node, but other members can reach {it}",
    "false": "sent false information",
    "well": "{is} healthy again after {lasted}",
    "blocked": "{was} blocked by an operator",
    "unblocked": "{is} no longer blocked",
    "event": "sent the event {detail}",
    "cut off": "lost contact with {detail} hosts at once and is probably partitioned",
    "in touch": "reconnected to the cluster after {lasted}",
}
_SINGULAR: Final = {word: word for word in ("is", "was", "it", "its")}
_PLURAL: Final = {"is": "are", "was": "were", "it": "them", "its": "their"}
_TIMES: Final = {1: "once", 2: "twice"}
_DISRUPTIONS: Final[Mapping[HistoryKind, str]] = {
    "restarted": "was restarted",
    "dead": "died",
    "left": "left",
}


def format_label(label: Label) -> str:
    """Return a label as a word, such as "healthy". All but "left" fit after "has been"."""
    return _LABEL_WORDS.get(label, label.value)


def format_label_key(label: Label) -> str:
    """Return a label as a key of `health` in `status --json`. Unlike the words, the keys are released."""
    return _LABEL_KEYS.get(label) or format_label(label)


def choose_mark(label: Label) -> str:
    """Return the web UI's symbol for a label: healthy, unhealthy, drained, dead or other."""
    return _MARKS.get(label, "other")


def describe_tombstone(view: MemberView) -> Condition:
    """Return the condition of a former member, from its tombstone's status and reason."""
    status = view.tombstone_status
    reason = view.blacklisted or ""
    if status == "misbehaving" and reason == "contradicts_certificate":
        return Condition(Label.BANNED, "its name or tags contradict its certificate", _CONTRADICTS)
    if status == "misbehaving":
        return Condition(Label.BANNED, "misbehaving (sent false information)", _BANNED)
    if status == "blocked":
        return Condition(Label.BLOCKED, "by an operator", "An operator blocked it.")
    why = printable(reason, _REASON_MAX)
    if status == "left" and reason not in ("", LEFT):
        return Condition(Label.LEFT, f"was {why}", f"It died and was {why}, which now has its name.")
    if status == "left":
        return Condition(Label.LEFT, "left", "It left the cluster gracefully.")
    if view.accepts_connections is not UNSET:
        return _HUNG if view.accepts_connections else _LOST
    note = _CAUSES.get(reason, f"probe failed: {why}")
    return Condition(Label.DEAD, note, _MEANINGS.get(reason, end_sentence(f"The last probe failed: {why}")))


def format_failure_cause(reason: str) -> str:
    """Describe why a request failed, as in "connection refused"."""
    return _CAUSES.get(reason) or printable(reason, _REASON_MAX)


def is_unhealthy(view: MemberView) -> bool:
    """Return whether a live member that is not drained counts as unhealthy."""
    return is_failing(view) or (view.unhealthy_reason is not None and not view.starting)


def describe_condition(view: MemberView) -> Condition:
    """Return a member's most significant condition; the constant `HEALTHY` if nothing is wrong."""
    why = _format_member_failures(view)
    if view.drained is not None and view.tombstone_status in (None, "dead"):
        off = describe_tombstone(view).note if view.tombstone_status else ""
        note = "; ".join(filter(None, [view.drained or "no reason given", why, off]))
        return Condition(
            Label.DRAINED,
            note,
            end_sentence(": ".join(filter(None, ["An operator drained it", view.drained]))),
        )
    if view.tombstone_status is not None and view.unconfirmed:
        return Condition(Label.MISSING, "known only from this node's snapshot", _MISSING)
    if view.tombstone_status is not None:
        return describe_tombstone(view)
    if is_unhealthy(view):
        return Condition(Label.UNHEALTHY, why, _describe_failing_host(view))
    if view.flapping_s is not None:
        return Condition(Label.FLAPPING, "keeps dying or pausing", _FLAPPING)
    if view.starting:
        checks = _name_checks(_explain_checks(each for each in view.starting if each.name), 0)
        is_partial = all(each.affects is not None for each in view.starting)
        traffic = "Some of its services get" if is_partial else "It gets"
        meaning = f"{traffic} no traffic until it passes {checks}."
        return Condition(Label.STARTING, f"waiting for {checks}", meaning)
    if view.is_distrusted:
        return Condition(Label.DISTRUSTED, "sent false information", _DISTRUSTED)
    if view.unreachable_s is not None:
        return Condition(Label.UNREACHABLE, "no direct connection from this node", _UNREACHABLE)
    if view.failures:
        return Condition(Label.SUSPECT, "not responding to probes", _SUSPECT)
    return Condition(Label.ADVISORY, why, _describe_failing_host(view)) if view.failing else HEALTHY


def _describe_failing_host(view: MemberView) -> str:
    return f"The host is up, but is failing {_name_checks(_explain_checks(view.failing), view.more_failing)}."


def find_name_conflicts(members: Iterable[MemberView]) -> dict[str, list[str]]:
    """Return the addresses of the live members that share a name, by that name."""
    by_name: dict[str, list[str]] = {}
    for member in in_slices(members):
        if member.name and member.tombstone_status is None:
            by_name.setdefault(member.name, []).append(member.address)
    return {name: addresses for name, addresses in by_name.items() if len(addresses) > 1}


def list_failing_checks(view: MemberView) -> Sequence[FailingCheck]:
    """Return a member's failing checks, or one placeholder if no name fitted in its record."""
    if view.failing or not view.more_failing:
        return view.failing
    return [FailingCheck(UNNAMED_CHECK, view.unhealthy_since or 0, view.unhealthy_reason or "")]


def get_failure_reasons(view: MemberView) -> dict[str, str]:
    """Return the failure reason of each of a member's failing checks, by check name."""
    return {each.name: each.why for each in list_failing_checks(view)}


def list_alerting_checks(view: MemberView) -> list[FailingCheck]:
    """Return what a live member can have incidents about: its failing checks, and its announced problems."""
    return [*list_failing_checks(view), *(view.problems or ())]


def find_alert_reason(view: MemberView, name: str) -> str:
    """Return the reason of a member's failing check or announced problem, or ""."""
    return next((each.why for each in list_alerting_checks(view) if each.name == name), "")


def _explain_checks(checks: Iterable[FailingCheck]) -> dict[str, str]:
    """Return each check's failure reason and scope, by check name."""
    return {each.name: add_scope(each.why, each.affects) for each in checks}


def _format_member_failures(view: MemberView) -> str:
    """Describe a member's failing checks, including the unnamed ones, or return ""."""
    unnamed = view.more_failing
    if not view.failing:
        unnamed = max(0, unnamed - 1)  # the placeholder stands for one of them
    return format_failing_checks(_explain_checks(list_failing_checks(view)), unnamed)


def _add_reason(what: str, why: str) -> str:
    return f"{what}: {why}" if why else what


def format_unhealthy_reason(view: MemberView) -> str:
    """Describe why a host should not be used: "drained: new disk", "web fails: HTTP 503"."""
    drained = "" if view.drained is None else _add_reason("drained", view.drained)
    view = replace(view, failing=list_unexcused_checks(view))
    failing = get_failure_reasons(view)
    waiting = {each.name: each.why for each in view.starting if each.name not in failing}
    starting = describe_starting(waiting) if waiting else ""
    return (
        "; ".join(filter(None, [drained, _format_member_failures(view), starting]))
        or view.unhealthy_reason
        or ""
    )


def format_failing_checks(failing: Mapping[str, str], more: int = 0) -> str:
    """Describe failing checks: "web fails: HTTP 503", or "web (HTTP 503), db and 3 others fail".

    `failing` maps check names to reasons, and `more` counts unnamed checks. Return "" if nothing fails.
    """
    if not failing:
        return format_count(more, "service fails", "services fail") if more else ""
    if len(failing) == 1 and not more:
        return "".join(_add_reason(f"{name} fails", why) for name, why in failing.items())
    named = [f"{name} ({why})" if why else name for name, why in failing.items()]
    if more:
        named.append(format_count(more, "other service", "others"))
    return f"{join_with_and(named)} fail"


def format_scope(affects: Sequence[str] | None) -> str:
    """Say what a failing check affects: "affects only redis and role=cache". "" for the whole host."""
    if affects is None:
        return ""
    return f"affects only {join_with_and(affects)}" if affects else "takes no host out of service"


def add_scope(why: str, affects: Sequence[str] | None) -> str:
    """Append a check's scope, if it has one, to its failure reason: "HTTP 503; affects only http"."""
    return "; ".join(filter(None, [why, format_scope(affects)]))


def _name_checks(failing: Mapping[str, str], more: int) -> str:
    """Return "health check web (HTTP 503)" or "health checks web, db and 3 more"."""
    if not failing:
        return f"{more} health checks" if more > 1 else "a health check"
    named = [f"{name} ({why})" if why else name for name, why in failing.items()]
    if more:
        named.append(f"{more} more")
    return f"health {'check' if len(named) == 1 else 'checks'} {join_with_and(named)}"


def join_with_and(names: Sequence[str]) -> str:
    """Join names as "a, b and c"."""
    return " and ".join(filter(None, [", ".join(names[:-1]), *names[-1:]]))


def format_health_change(change: MemberUnhealthy | HistoryEntry, *, plural: bool = False) -> str:
    """Return a predicate for a host: "is drained: new disk", "is failing health check web (HTTP 503)"."""
    verb = "are" if plural else "is"
    drained = change.drained
    parts = [] if drained is None else [_add_reason(f"{verb} drained", drained)]
    if change.undrained:
        parts.append(f"{verb} no longer drained")
    if change.failing or change.more_failing:
        explained = {name: add_scope(why, change.affects.get(name)) for name, why in change.failing.items()}
        parts.append(f"{verb} failing {_name_checks(explained, change.more_failing)}")
    return "; ".join(parts)


def describe_remaining_traffic(members: Sequence[MemberView], presumed: Sequence[MemberView] = ()) -> str:
    """Say what happens to the services that no other host offers, or return "" if there are none.

    `members` are the live members as a drained node lists them. `presumed` are dead ones that it may list.
    """
    own = next(view for view in members if view.is_own)
    unserved = find_unserved(list_services(own.tags), members, Policy())
    if not unserved:
        return ""
    services = join_with_and([printable(str(each)) for each in unserved])
    policy = find_policy(members)
    if policy.keep_ill:
        effect = "this host still gets that traffic"
    elif any(select([*members, *presumed], each, policy) for each in unserved):
        effect = "only unhealthy hosts get that traffic"
    else:
        effect = "service discovery returns no host"
    return f"no other host can serve {services}, so {effect}"


def find_condition_start(view: MemberView, healthy_since: float | None, wall: float) -> float | None:
    """Return when a member's current condition began, in Unix seconds, or None if unknown."""
    is_advisory = (
        view.unhealthy_reason is None and view.failing and all(check.is_advisory for check in view.failing)
    )
    if (
        view.unhealthy_since is not None
        and not is_advisory
        and (view.tombstone_age_s is None or view.drained is not None)
    ):
        return view.unhealthy_since
    for lasts_s in (view.tombstone_age_s, view.flapping_s, view.unreachable_s):
        if lasts_s is not None:
            return wall - lasts_s
    if describe_condition(view) is not HEALTHY:
        return None
    return max(filter(None, (view.started, healthy_since)), default=None)


def format_recent_time(at: float, wall: float) -> str:
    """Format a time within the last day: "at 14:03 UTC" or "yesterday at 14:03 UTC"."""
    return f"{'yesterday ' if at // DAY_S < wall // DAY_S else ''}at {format_utc_clock(at)} UTC"


def format_member_report(
    report: MemberReport, format_time: TimeFormatter = format_recent_time, inferred: Condition | None = None
) -> list[str]:
    """Return sentences on a member's condition, its duration and cause, and the past day.

    The list is empty for an address that is neither a member nor a tombstone. For a former member, `inferred`
    (from `outage.infer_conditions`) replaces the condition. Times are in UTC unless `format_time` is given.
    """
    view = report.row
    if view is None:
        return []
    condition = describe_condition(view)
    lasts_s = view.tombstone_age_s
    if view.tombstone_status is not None:
        condition = inferred or condition
        if view.state is None and condition.label == Label.DEAD:  # a mistyped address, for example
            return [f"{report.address} has never been a member.", condition.meaning]
    elif (at := find_condition_start(view, report.healthy_since, report.wall)) is not None:
        lasts_s = report.wall - at
    name = printable(view.name or "")
    who = f"{name} ({report.address})" if name else str(report.address)
    who += ", this node," if view.is_own else ""
    state = format_label(condition.label)
    lasts = f"is {state}" if lasts_s is None else f"has been {state} for {format_rough_duration(lasts_s)}"
    if condition.label == Label.LEFT:
        lasts = "has left" if lasts_s is None else f"left {format_rough_duration(lasts_s)} ago"
    kinds = Counter(each.kind for each in report.history)
    # The current condition was just described, so do not count it again.
    if condition.label in _DOWN_LABELS:
        kinds["dead"] -= 1
    elif condition.label == Label.LEFT:
        kinds["left"] -= 1
    before = [
        f"joined {format_time(each.at, report.wall)}" for each in report.history if each.kind == "joined"
    ][:1]
    for kind, did in _DISRUPTIONS.items():
        if (number := kinds[kind]) > 0:
            before.append(f"{did} {_TIMES.get(number, f'{number} times')}")
    day = [f"In the last 24 hours it {join_with_and(before)}."] if before else []
    return [f"{who} {lasts}.", *filter(None, [condition.meaning]), *_describe_fallback(view), *day]


def _describe_fallback(view: MemberView) -> Iterator[str]:
    if view.fallback:
        services = join_with_and([*view.fallback])
        cause = (
            "it passes the fallback check" if view.unreachable_s is None else "only gossip cannot reach it"
        )
        yield f"It still gets traffic for {services}, because {cause}."
    elif view.presumed:
        yield "This node lost all its peers at that time, so service discovery may still list the host."
    if abandoned := join_with_and(view.abandoned_services):
        yield f"Its fallback check for {abandoned} was given up, so only its node's return brings it back."


def format_history_entry(entry: HistoryEntry, *, plural: bool = False) -> str:
    """Return an entry as a predicate, to follow a name or, if `plural`, "3 hosts"."""
    kind = entry.kind
    detail = entry.detail
    grammar = _PLURAL if plural else _SINGULAR
    lasted = "" if entry.after_s is None else format_rough_duration(entry.after_s)
    if kind == "dead":
        return f"{grammar['is']} dead: {format_failure_cause(detail)}"
    if kind == "ill" or entry.undrained:
        return format_health_change(entry, plural=plural)
    if kind == "restarted":
        return f"restarted (stopped for {lasted})" if lasted else "restarted"
    if kind == "unblocked" and detail:
        return f"{grammar['was']} forgotten by an operator"
    if kind == "in touch" and detail:
        return f"{grammar['is']} reachable again after {lasted}"
    if kind == "command":
        user = f" for {entry.user}" if entry.user else ""
        claim = f" (SUDO_USER={entry.sudo_user})" if entry.sudo_user else ""
        return printable(f"ran a command{user}{claim}: {detail}")
    if kind == "state":
        return _format_change(f"state {detail}")
    if kind == "described":
        changes = (f"name {detail}" if entry.is_renamed else detail).split("; ")
        text = "; ".join(map(_format_change, changes))
        for check, reason in entry.failing.items():
            text = printable(f"lost the role {check} ({text}): {reason}")
        return text
    return _HISTORY_TEMPLATES[kind].format(**grammar, detail=detail, lasted=lasted)


def _format_change(stored: str) -> str:
    """Reword one change from the form in which the history and the snapshot store it.

    The forms are "version 2, before 1", "version 2" and "no version any more". Other text is returned as is.
    """
    if found := re.fullmatch(r"no (\S+) any more", stored):
        return f"unset {found[1]}"
    if found := re.fullmatch(r"(\S+) (.+), before (.+)", stored):
        return f"changed {found[1]} from {found[3]} to {found[2]}"
    if found := re.fullmatch(r"(\S+) (.+)", stored):
        return f"set {found[1]} to {found[2]}"
    return stored


def format_rough_duration(seconds: float) -> str:
    """Format a duration approximately: "a few seconds", "40 seconds", "4 minutes"."""
    if seconds < 10:
        return "a few seconds"
    if seconds < _MINUTE_S:
        return f"{seconds // 10 * 10:.0f} seconds"
    if seconds < 100 * _MINUTE_S:
        return format_count(int(seconds // _MINUTE_S), "minute", "minutes")
    if seconds < 2 * DAY_S:
        return format_count(round(seconds / _HOUR_S), "hour", "hours")
    return format_count(round(seconds / DAY_S), "day", "days")


def end_sentence(sentence: str) -> str:
    """Append a full stop, unless the text already ends in closing punctuation."""
    return sentence if sentence.endswith((".", "!", "?", "\uff01", "\u2026")) else f"{sentence}."


def format_time_with_age(at: float, wall: float) -> str:
    """Format a time of day, adding its age after 12 hours: "14:03 UTC, 20 hours ago"."""
    age = f", {format_rough_duration(wall - at)} ago" if wall - at >= DAY_S / 2 else ""
    return f"{format_utc_clock(at)} UTC{age}"


def format_utc_clock(at: float) -> str:
    """Format a Unix time as HH:MM in UTC."""
    minutes = int(at % DAY_S) // _MINUTE_S
    return f"{minutes // 60:02}:{minutes % 60:02}"

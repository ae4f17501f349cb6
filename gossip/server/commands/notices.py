"""Notices: the one-line messages about cluster events that the shell prints above its prompt."""

from collections.abc import Callable

from gossip.common.presentation import member_text
from gossip.common.presentation.phrases import (
    REJECTION_REASONS,
    escape_cause,
    escape_text,
    format_clock_skew,
    format_duration,
)
from gossip.common.presentation.problem_text import describe_problem
from gossip.core import events, user_messages
from gossip.core.fallback_events import FallbackEnded, FallbackListed, MemberPresumed
from gossip.core.problem_events import ProblemAnnounced, ProblemWithdrawn
from gossip.core.settings import SettingDifference
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address
from gossip.core.wire.messages import describe_cluster_mismatch
from gossip.core.wire.problem_names import parse_problem_name
from gossip.server.commands.as_text import (
    StyledLine,
    format_name_and_tags,
    format_rejection,
    format_setting_change,
    format_tags,
    is_authentic_source,
    style_event_line,
)


def format_notice(event: events.Event, view_of: Callable[[Address], MemberView]) -> StyledLine | None:
    """Format an event as a notice, or return None if it is not worth showing to a user.

    `view_of` looks up any address, for member names that the event does not carry.
    """
    if isinstance(event, events.MemberBlacklisted) and view_of(event.member).state is None:
        # It was never a member, so do not call it dead.
        why = member_text.format_failure_cause(event.reason)
        retry = format_duration(event.retry_in_s)
        return style_event_line(event, f"{event.member} can't be joined: {why}; next retry in {retry}")
    if isinstance(event, FallbackListed | FallbackEnded):  # these notices also wake `follow`
        instance = f"{event.named_service} on {_member_label(event.endpoint, view_of(event.member).name)}"
        how = "listed only" if isinstance(event, FallbackListed) else "no longer listed"
        return style_event_line(event, f"{instance} is {how} by its fallback check")
    if isinstance(event, MemberPresumed) and event.presumed == "dead":  # likewise
        who = _member_label(event.member, view_of(event.member).name)
        return style_event_line(event, f"discovery no longer falls back to {who}")
    text = _member_notice(event, lambda node: _member_label(node, view_of(node).name))
    return None if text is None else style_event_line(event, text)


def _member_label(member: Address, name: str | None) -> str:
    """Format a member as `name (address)`, or as its address alone if it has no name."""
    return f"{escape_text(name)} ({member})" if name else str(member)


def _member_notice(event: events.Event, label_of: Callable[[Address], str]) -> str | None:
    """Return the text for an event about another member; pass any other on to `_misbehaviour_notice`.

    `label_of` formats an address with its member's name.
    """
    match event:
        case events.StateChanged():
            now = f"{_member_label(event.member, event.name)} --> {event.state}"
            if is_authentic_source(event.source):
                return now
            return f"{now}, reported by {escape_text(event.source)}"
        case events.MemberAdded():
            return f"{_member_label(event.member, event.name)} has joined with state {event.state}"
        case events.HintDisproved():
            claim = f"{event.member} --> {event.state}"
            return f"{label_of(event.source)} reported {claim}, which {label_of(event.member)} denies"
        case events.MemberDescribed(previous_name=None):
            return None  # its first name and tags; it has just joined
        case events.MemberDescribed() if event.name != event.previous_name:
            now = format_name_and_tags(event.name, event.tags) or "unnamed"
            return f"{_member_label(event.member, event.previous_name)} is now {now}"
        case events.MemberDescribed():
            tags = f"the tags {format_tags(event.tags)}" if event.tags else "no tags"
            return f"{_member_label(event.member, event.name)} now has {tags}"
        case events.UserEventReceived():
            return f"event {event.name} from {label_of(event.sender)}{_text_suffix(event.text)}"
        case events.QueryReceived(name=user_messages.RETIRE_QUERY):
            return f"{label_of(event.sender)} is retiring {escape_text(event.text)}"
        case events.QueryReceived():
            return f"{label_of(event.sender)} sent query {event.name}{_text_suffix(event.text)}"
        case events.MemberBlacklisted(reason="left") | events.DisplacedHostSettled(outcome="left"):
            return f"{_member_label(event.member, event.name)} has left"
        case events.MemberBlacklisted(reason=events.ADDRESS_TAKEN):
            return f"{_member_label(event.member, event.name)} is dead: another host has its address"
        case events.MemberBlacklisted():
            what = "blacklisted" if event.reason == "misbehaving" else "dead"
            cause = member_text.format_failure_cause(event.reason)
            why = f"{cause}; next retry in {format_duration(event.retry_in_s)}"
            return f"{_member_label(event.member, event.name)} is {what}: {why}"
        case events.MemberUnreachable() if event.source == event.member:
            return f"{label_of(event.member)} connects to this node, but this node can't connect to it"
        case events.MemberUnreachable():
            return (
                f"{label_of(event.member)} is alive, but reachable only through other members, "
                f"such as {label_of(event.source)}"
            )
        case events.MemberFlapping():
            what = _member_label(event.member, event.name)
            return f"{what} is flapping: its status changed {event.changes} times in 5 minutes"
        case events.MemberUnhealthy() | events.MemberHealthy():
            return f"{_member_label(event.member, event.name)} {_describe_health_change(event)}"
        case ProblemAnnounced() | ProblemWithdrawn():
            return f"{_member_label(event.member, event.name)}: {_describe_problem_change(event)}"
        case events.MemberStable():
            member = _member_label(event.member, event.name)
            return f"{member} stopped flapping after {format_duration(event.after_s)}"
        case events.MemberRejoined():
            member = _member_label(event.member, event.name)
            away = format_duration(event.after_s)
            return f"{member} is back after {away} with state {event.state}"
        case events.NameConflict():
            return f"{event.member} and {event.other} have the same name, {escape_text(event.name)}"
        case events.MemberExcluded():
            return f"{label_of(event.member)} was removed: {REJECTION_REASONS['not_allowed']}"
        case events.MemberForgotten():
            return f"{label_of(event.member)} was forgotten"
        case _:
            return _misbehaviour_notice(event, label_of)


def _describe_health_change(event: events.MemberUnhealthy | events.MemberHealthy) -> str:
    """Return the predicate for a change of a host's health. The end of a drain is not called a recovery."""
    if isinstance(event, events.MemberUnhealthy):
        return escape_text(member_text.format_health_change(event) or f"is {event.why}")
    if event.undrained:
        return "is no longer drained"
    return f"is healthy again after {format_duration(event.after_s)}"


def _describe_problem_change(event: ProblemAnnounced | ProblemWithdrawn) -> str:
    name = parse_problem_name(event.problem)
    trouble = event.problem if name is None else describe_problem(name).trouble
    return escape_text(
        trouble if isinstance(event, ProblemAnnounced) else f"no longer reports that {trouble}"
    )


def _misbehaviour_notice(event: events.Event, label_of: Callable[[Address], str]) -> str | None:
    """Return the text for an event about a misbehaving peer; pass any other event on to `_local_notice`."""
    match event:
        case events.OwnEntryRefuted():
            return (
                f"{label_of(event.peer)} has a false entry for this node, state {event.seen_state}; refuted"
            )
        case events.StrikeGiven():
            return f"{label_of(event.peer)} misbehaved: {escape_text(event.reason)} (strike {event.strikes})"
        case events.PeerDistrusted():
            lasts = format_duration(event.for_s)
            return f"{label_of(event.peer)} is misbehaving: its reports on others are ignored for {lasts}"
        case _:
            return _local_notice(event)


def _local_notice(event: events.Event) -> str | None:
    """Return the text for an event about the local node, or None if the event has no notice."""
    match event:
        case events.ClusterMismatch():
            return f"{event.peer} {escape_text(describe_cluster_mismatch(event.theirs, event.own_cluster))}"
        case events.AddressReused():
            return f"{event.peer} now belongs to another cluster and is ignored; `join` would admit it"
        case events.RecordRejected():
            return f"the name and tags of {event.peer} are ignored: {escape_text(event.detail)}"
        case events.JoinFailed() if event.reason != "cluster_mismatch":  # reported by ClusterMismatch
            why = format_rejection(event.reason, event.detail)
            return f"can't join {escape_text(event.name)}: {why}; trying again"
        case events.HookFailed():
            why = escape_text(event.reason)
            return f"hook {escape_text(event.hook)} failed on {escape_text(event.on)}: {why}"
        case events.HookSkipped():
            why = {
                "not_accepted": f"{event.member.host} is not in hooks.accept_from",
                "queue_full": "its event queue is full",
                "stopping": "the node is stopping",
                "removed": "a reload removed or changed it",
                "not_saved": "the snapshot can't be saved",
            }[event.reason]
            return f"hook {escape_text(event.hook)} didn't run on {escape_text(event.on)}: {why}"
        case events.JoinRecovered():
            return f"{escape_text(event.name)} is responding now"
        case events.SettingChanged():
            return format_setting_change(SettingDifference(event.setting, event.previous, event.value))
        case events.RoleChanged():
            return (
                f"this node {event.change} the role {escape_text(event.check)}: {escape_cause(event.reason)}"
            )
        case events.PartitionDetected():
            return (
                f"this node is probably partitioned: it lost {event.lost} members at once, "
                "and no peer responds"
            )
        case events.PartitionHealed():
            return f"this node reconnected to the cluster after {format_duration(event.after_s)}"
        case events.ClockSkewed():
            return format_clock_skew(event.ahead_s)
        case events.ClockJumped():
            ahead = format_duration(event.ahead_s)
            return f"the clock jumped: this node's last timestamp was {ahead} ahead, and has been replaced"
        case events.NoInboundConnections():
            return (
                f"no member has connected to this node: check that they can reach {event.address}, "
                "or they won't list it"
            )
        case events.AlertSent():
            return f"alert sent: {escape_text(event.text)}"
        case events.AlertFailed():
            return f"can't send an alert to {escape_text(event.receiver)}: {escape_text(event.reason)}"
        case _:
            return None


def _text_suffix(text: str) -> str:
    """Return `: text`, escaped, or "" if the text is empty."""
    return f": {escape_text(text)}" if text else ""

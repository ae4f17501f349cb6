"""TODO: split from gossip/commands/as_text.py."""

from __future__ import annotations

from collections.abc import Callable

from gossip.commands.as_text import (
    _AGAINST,
    Line,
    _why,
    clock_text,
    described,
    difference,
    duration,
    event_line,
    is_own_word,
    shown,
    tags_text,
)
from gossip.core import events, user_messages
from gossip.core.settings import Difference
from gossip.core.views import member_text
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address
from gossip.core.wire.messages import apart


def news(event: events.Event, row_of: Callable[[Address], MemberView]) -> Line | None:
    """Render an event as a line above the prompt, or return None if a user needn't know."""
    if isinstance(event, events.MemberBlacklisted) and row_of(event.member).state is None:
        # It never was a member, so it isn't dead.
        why, retry = member_text.cause(event.reason), duration(event.retry_in_s)
        return event_line(event, f"{event.member} can't be joined: {why}; next retry in {retry}")
    text = _news(event, lambda node: _called(node, row_of(node).name))
    return None if text is None else event_line(event, text)


def _called(member: Address, name: str | None) -> str:
    return f"{shown(name)} ({member})" if name else str(member)


def _news(event: events.Event, who: Callable[[Address], str]) -> str | None:
    """Say what happened to others, and what they say."""
    match event:
        case events.StateChanged():
            now = f"{_called(event.member, event.name)} --> {event.state}"
            return now if is_own_word(event.source) else f"{now}, says {shown(event.source)}"
        case events.MemberAdded():
            return f"{_called(event.member, event.name)} has joined, its state is {event.state}"
        case events.HintDisproved():
            said = f"{event.member} --> {event.state}"
            return f"{who(event.source)} said {said}, which {who(event.member)} denies"
        case events.MemberDescribed(previous_name=None):
            return None  # its first name and tags; it has just joined
        case events.MemberDescribed() if event.name != event.previous_name:
            now = described(event.name, event.tags) or "without a name"
            return f"{_called(event.member, event.previous_name)} is {now} now"
        case events.MemberDescribed():
            tags = f"the tags {tags_text(event.tags)}" if event.tags else "no tags"
            return f"{_called(event.member, event.name)} has {tags} now"
        case events.UserEventHeard():
            return f"event {event.name} from {who(event.sender)}{text_after(event.text)}"
        case events.QuestionHeard(name=user_messages.RETIRE):
            return f"{who(event.sender)} retires {shown(event.text)}"
        case events.QuestionHeard():
            return f"{who(event.sender)} asks {event.name}{text_after(event.text)}"
        case events.MemberBlacklisted(reason="left"):
            return f"{_called(event.member, event.name)} has left"
        case events.MemberBlacklisted():
            what = "blacklisted" if event.reason == "misbehaving" else "dead"
            why = f"{member_text.cause(event.reason)}; next retry in {duration(event.retry_in_s)}"
            return f"{_called(event.member, event.name)} is {what}: {why}"
        case events.MemberUnreachable() if event.source == event.member:
            return f"{who(event.member)} is alive and calls this node, but this node can't reach it"
        case events.MemberUnreachable():
            return f"{who(event.member)} lives, but only others reach it, such as {who(event.source)}"
        case events.MemberUnsteady():
            what = _called(event.member, event.name)
            return f"{what} is unsteady: it died or came back {event.changes} times within five minutes"
        case events.MemberIll():
            why = member_text.unfit(event.failing, event.more_failing, event.drained)
            return f"{_called(event.member, event.name)} {shown(why)}"
        case events.MemberWell():
            return f"{_called(event.member, event.name)} can be used again after {duration(event.after_s)}"
        case events.MemberSteady():
            return f"{_called(event.member, event.name)} is steady again after {duration(event.after_s)}"
        case events.MemberForgiven():
            member, away = _called(event.member, event.name), duration(event.after_s)
            return f"{member} is back after {away}, its state is {event.state}"
        case events.NameShared():
            return f"{event.member} and {event.other} have the same name, {shown(event.name)}"
        case events.MemberExcluded():
            return f"{who(event.member)} is forgotten: {_AGAINST['not_allowed']}"
        case events.MemberForgotten():
            return f"{who(event.member)} forgotten"
        case events.OwnEntryRefuted():
            return f"{who(event.peer)} has a false entry for this node, state {event.seen_state}; refuted"
        case events.StrikeGiven():
            return f"{who(event.peer)} misbehaved: {shown(event.reason)} (strike {event.strikes})"
        case events.PeerDistrusted():
            return f"{who(event.peer)} is distrusted for {duration(event.for_s)}"
        case _:
            return _own_news(event)


def _own_news(event: events.Event) -> str | None:
    """Say what this node does, and how it stands with the others."""
    match event:
        case events.ClusterMismatch():
            return f"{event.peer} {shown(apart(event.theirs, event.ours))}"
        case events.JoinFailed() if event.reason != "cluster_mismatch":  # ClusterMismatch already says so
            return f"can't join {shown(event.name)}: {_why(event.reason, event.detail)}; trying again"
        case events.HookFailed():
            return f"the hook {shown(event.hook)} failed on {shown(event.on)}: {shown(event.reason)}"
        case events.HookSkipped():
            why = "too many events wait for it"
            if event.reason == "not_accepted":
                why = f"hooks.accept_from doesn't have {event.member.host}"
            return f"the hook {shown(event.hook)} didn't run on {shown(event.on)}: {why}"
        case events.JoinAnswered():
            return f"{shown(event.name)} answers now"
        case events.SettingChanged():
            return difference(Difference(event.setting, event.previous, event.value))
        case events.CutOff():
            return f"this node is probably cut off: it lost {event.lost} members at once, and hears nobody"
        case events.BackInTouch():
            return f"this node is back in touch after {duration(event.after_s)}"
        case events.ClockWrong():
            return clock_text(event.ahead_s)
        case events.ClockJumped():
            ahead = duration(event.ahead_s)
            return f"the clock jumped: this node's last timestamp was {ahead} ahead, and has been replaced"
        case events.NotCalled():
            return f"no member calls this node: can they reach {event.address}? If not, they don't list it"
        case events.PeopleTold():
            return f"told people: {shown(event.text)}"
        case events.PeopleNotTold():
            return f"can't tell people by {shown(event.phone)}: {shown(event.reason)}"
        case _:
            return None


def text_after(text: str) -> str:
    return f": {shown(text)}" if text else ""

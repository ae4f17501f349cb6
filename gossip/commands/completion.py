"""Completion of arguments: what can be typed, and what it means."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence

from msgspec import Struct

from gossip.api import NodeApi
from gossip.commands import as_text
from gossip.config.loader import find_setting_type, list_settings
from gossip.core.redaction import format_setting
from gossip.core.text import format_count
from gossip.core.views.models import MemberView, filter_former_members
from gossip.core.wire.address import Address
from gossip.util.slices import in_slices


class Suggestion(Struct, frozen=True):
    """A text that replaces the last `replaces` characters before the cursor.

    If it is the name of a node, `address` can be typed instead.
    """

    text: str
    description: str
    replaces: int = 0
    address: str = ""


# A completer gets the words between the command and the one to complete.
ArgumentCompleter = Callable[[NodeApi, Sequence[str]], Iterable[Suggestion]]


def complete_join_target(console: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    """Offer other nodes, non-members first; a blocked node can't join."""
    others = [member for member in console.members() if not member.is_own]
    return _suggest_nodes(console, [*_tombstones_not_blocked(console), *others])


def complete_block_target(console: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    """Offer all other nodes that aren't blocked yet."""
    others = [member for member in _suspects_first(console) if not member.is_own]
    return _suggest_nodes(console, [*others, *_tombstones_not_blocked(console)])


def complete_known_node(console: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    """Offer every known node: suspects, then blacklisted ones, then the rest and the node itself."""
    members = _suspects_first(console)
    suspects = [member for member in members if member.failures]
    return _suggest_nodes(console, [*suspects, *console.blacklist(), *members[len(suspects) :]])


def complete_blacklisted_node(console: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    return _suggest_nodes(console, console.blacklist(), is_gone=True)


def addresses_by_name(*groups: Sequence[MemberView]) -> dict[str, list[Address]]:
    """Return whom each name means: those of the last group that has it."""
    found: dict[str, list[Address]] = {}
    for group in groups:
        here: dict[str, list[Address]] = {}
        for view in in_slices(group):
            here.setdefault(view.name or "", []).append(view.entry.address)
        found |= here
    found.pop("", None)
    return found


def _tombstones_not_blocked(console: NodeApi) -> list[MemberView]:
    return [row for row in console.blacklist() if row.retry_in_s is not None]


def _suspects_first(console: NodeApi) -> list[MemberView]:
    """Return the members: suspects, those caught misbehaving, the others, then the node itself."""

    def order(member: MemberView) -> tuple[bool, int, bool, int]:
        return member.is_own, -member.failures, member.distrusted_s is None, -member.strikes

    return sorted(console.members(), key=order)


def _suggest_nodes(
    console: NodeApi, nodes: Iterable[MemberView], *, is_gone: bool = False
) -> list[Suggestion]:
    """Offer nodes, each by its name if that can be typed and means only this node, or else by its address."""
    members, gone = console.members(), filter_former_members(console.blacklist())
    meant = addresses_by_name(members, gone) if is_gone else addresses_by_name(gone, members)
    offers = []
    for node in nodes:
        name, meaning, text = node.name or "", _describe_node(node), node.address
        # Otherwise it would be taken for an option, a port or an address.
        is_word = (
            name.isprintable() and ":" not in name and not name.isdigit() and name[:1] not in ("", "-", "+")
        )
        if is_word and meant[name] == [node.entry.address]:
            offers.append(Suggestion(name, f"{text}, {meaning}", address=text))
        else:
            offers.append(Suggestion(text, f"{as_text.escape_text(name)}, {meaning}" if name else meaning))
    return offers


def _describe_node(node: MemberView) -> str:
    if node.tombstone_status is not None:
        since = f"{as_text.format_duration(node.gone_s)} ago"
        if node.retry_in_s is None:
            return f"blocked by hand {since}"
        return f"{as_text.format_status_reason(node.status, node.blacklisted or '')}, {since}"
    state = f"state {node.state}"
    if node.is_own:
        return f"this node, {state}"
    if node.failures:
        return f"suspect, {state}, {format_count(node.failures, 'failed pull', 'failed pulls')}"
    if (standing := as_text.format_live_health(node)) != "ok":
        return f"member, {state}, {standing}"
    contact = "" if node.contact_s is None else f", answered {as_text.format_duration(node.contact_s)} ago"
    return f"member, {state}{contact}"


def complete_state(console: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    own = console.status().own.state
    return [Suggestion(str(digit), "the current state" if digit == own else "") for digit in range(10)]


def complete_local_tag(console: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    """Offer this node's tags, then the names of tags that other members have."""
    own, *others = console.members()
    named = {name for member in others for name in member.tags} - {*own.tags}
    given = {word.partition("=")[0] for word in before}
    offers = [Suggestion(f"{name}={value}", "what it is now") for name, value in sorted(own.tags.items())]
    offers += [Suggestion(f"{name}=", "other members have it") for name in sorted(named)]
    return [offer for offer in offers if offer.text.partition("=")[0] not in given]


def complete_member_tag(console: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    tags = (f"{name}={value}" for member in console.members() for name, value in member.tags.items())
    having = sorted(Counter(tags).items())
    return [Suggestion(tag, format_count(number, "member", "members")) for tag, number in having]


def complete_member_name(console: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    everyone = [*console.members(), *filter_former_members(console.blacklist())]
    return [Suggestion(name, "") for name in sorted({view.name for view in everyone if view.name})]


def complete_name_or_tag(console: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    return [*complete_member_tag(console, before), *complete_member_name(console, before)]


def complete_strategy(console: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    named = [Suggestion(name, summary) for name, summary in console.strategies().items()]
    return [Suggestion("on", f"same as {named[0].text}"), Suggestion("off", "be honest"), *named]


def complete_setting(console: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    """Offer the settings, then the values of a setting that has only a few."""
    if before:
        setting = find_setting_type(" ".join(before))
        return [Suggestion(choice, "") for choice in setting.choices] if setting else []
    return [
        Suggestion(
            f"{setting.key} ",
            f"now {format_setting(now)}, {setting.allowed}{'; needs a restart' if setting.restart else ''}",
        )
        for setting, now, _ in list_settings(console.config.current)
    ]

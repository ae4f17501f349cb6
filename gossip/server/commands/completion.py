"""Completers for command arguments: each suggests what can be typed next, with a description.

A completer returns all its suggestions. `line_completion` filters them by the word being typed.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence

from msgspec import Struct

from gossip.common.config.loader import find_setting_type, list_settings
from gossip.common.presentation.health_words import STATES
from gossip.common.presentation.phrases import escape_text, format_duration
from gossip.common.util.slices import in_slices
from gossip.core.host import HostId
from gossip.core.redaction import format_setting
from gossip.core.text import format_count
from gossip.core.views.models import MemberView, filter_former_members
from gossip.server.api import NodeApi
from gossip.server.commands import as_text
from gossip.server.commands.overview import list_known_hosts


class Suggestion(Struct, frozen=True):
    """A completion: `text` replaces the last `replaces` characters before the cursor.

    If `text` is the name of a node, `address` is its address, which the user may type instead. If it
    `is_tag_term`, it is a `KEY=VALUE` of a selection, in which the user may type `!=` or `==` instead.
    """

    text: str
    description: str
    replaces: int = 0
    address: str = ""
    is_tag_term: bool = False


# A completer receives the node and the arguments before the one being completed.
type ArgumentCompleter = Callable[[NodeApi, Sequence[str]], Iterable[Suggestion]]


def complete_join_target(node: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    """Suggest nodes to join: tombstones first, except blocked ones, then the other members."""
    others = [member for member in node.members() if not member.is_own]
    return _suggest_nodes(node, [*_tombstones_not_blocked(node), *others])


def complete_block_target(node: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    """Suggest all other nodes that are not blocked yet, suspects first."""
    others = [member for member in _suspects_first(node) if not member.is_own]
    return _suggest_nodes(node, [*others, *_tombstones_not_blocked(node)])


def complete_known_node(node: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    """Suggest every known node: suspects, then tombstones, then the other members and the local node."""
    members = _suspects_first(node)
    suspects = [member for member in members if member.failures]
    return _suggest_nodes(node, [*suspects, *node.blacklist(), *members[len(suspects) :]])


def complete_blacklisted_node(node: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    """Suggest the nodes on the blacklist."""
    return _suggest_nodes(node, node.blacklist(), prefer_tombstone=True)


def complete_service(node: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    """Suggest the named services that the node defines."""
    return [Suggestion(each.name, escape_text(str(each))) for each in node.status().policy.services]


def hosts_by_name(*groups: Sequence[MemberView]) -> dict[str, list[HostId]]:
    """Map each node name to the hosts that have it. For a name in several groups, the last group wins."""
    by_name: dict[str, list[HostId]] = {}
    for group in groups:
        in_group: dict[str, list[HostId]] = {}
        for view in in_slices(group):
            in_group.setdefault(view.name or "", []).append(view.host_id)
        by_name |= in_group
    by_name.pop("", None)
    return by_name


def _tombstones_not_blocked(node: NodeApi) -> list[MemberView]:
    """Return the rows of the blacklist that the operator did not block by hand."""
    return [row for row in node.blacklist() if row.retry_in_s is not None]


def _suspects_first(node: NodeApi) -> list[MemberView]:
    """Return the members in this order: suspects, misbehaving members, the rest, the local node."""

    def order(member: MemberView) -> tuple[bool, int, bool, int]:
        return member.is_own, -member.failures, member.distrusted_s is None, -member.strikes

    return sorted(node.members(), key=order)


def _suggest_nodes(
    node: NodeApi, views: Iterable[MemberView], *, prefer_tombstone: bool = False
) -> list[Suggestion]:
    """Suggest each node by name if the name is unambiguous and can be typed, and otherwise by address.

    `prefer_tombstone` must match what the command passes to `resolve_node`.
    """
    members = node.members()
    tombstones = filter_former_members(node.blacklist())
    by_name = hosts_by_name(members, tombstones) if prefer_tombstone else hosts_by_name(tombstones, members)
    suggestions = []
    for view in in_slices(views):
        name = view.name or ""
        description = _describe_node(view)
        text = view.address
        # Any other name would be parsed as an option, a port or an address.
        is_typable = (
            name.isprintable() and ":" not in name and not name.isdigit() and name[:1] not in ("", "-", "+")
        )
        if is_typable and by_name.get(name) == [view.host_id]:
            suggestions.append(Suggestion(name, f"{text}, {description}", address=text))
        else:
            suggestions.append(
                Suggestion(text, f"{escape_text(name)}, {description}" if name else description)
            )
    return suggestions


def _describe_node(view: MemberView) -> str:
    """Describe a member or tombstone in a few words for the completion menu."""
    if view.tombstone_status is not None:
        since = f"{format_duration(view.tombstone_age_s)} ago"
        if view.tombstone_status == "blocked":
            return f"blocked manually {since}"
        return f"{as_text.format_status_reason(view.status, view.blacklisted or '')}, {since}"
    state = f"state {view.state}"
    if view.is_own:
        return f"this node, {state}"
    if view.failures:
        return f"suspect, {state}, {format_count(view.failures, 'failed pull', 'failed pulls')}"
    if (health := as_text.format_live_health(view)) != as_text.HEALTHY:
        return f"member, {state}, {health}"
    contact = "" if view.contact_s is None else f", answered {format_duration(view.contact_s)} ago"
    return f"member, {state}{contact}"


def complete_state(node: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    """Suggest the digits 0 to 9, marking the current state."""
    own = node.status().own.state
    return [Suggestion(str(digit), "the current state" if digit == own else "") for digit in range(10)]


def complete_local_tag(node: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    """Suggest the local tags, then the keys that only other members have, except keys already typed."""
    own, *others = node.members()
    named = {name for member in others for name in member.tags} - {*own.tags}
    given = {word.partition("=")[0] for word in before}
    suggestions = [
        Suggestion(f"{name}={value}", "the current value") for name, value in sorted(own.tags.items())
    ]
    suggestions += [Suggestion(f"{name}=", "used by other members") for name in sorted(named)]
    return [suggestion for suggestion in suggestions if suggestion.text.partition("=")[0] not in given]


def _suggest_tags(hosts: Iterable[MemberView]) -> list[Suggestion]:
    """Suggest every `KEY=VALUE` that one of the hosts has, with the number of those that have it."""
    counts = Counter(f"{name}={value}" for host in in_slices(hosts) for name, value in host.tags.items())
    return [
        Suggestion(tag, format_count(number, "member", "members"), is_tag_term=True)
        for tag, number in in_slices(sorted(counts.items()))
    ]


def complete_member_tag(node: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    """Suggest the tags of current and former members."""
    return _suggest_tags([*node.members(), *node.blacklist()])


def complete_live_tag(node: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    """Suggest the tags of current members."""
    return _suggest_tags(node.members())


def complete_departed_tag(node: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    """Suggest the tags of former members."""
    return _suggest_tags(node.blacklist())


def complete_departed(node: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    """Suggest the nodes on the blacklist, then their tags."""
    return [*complete_blacklisted_node(node, before), *complete_departed_tag(node, before)]


def complete_member_name(node: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    """Suggest the names of current and former members."""
    return [
        Suggestion(name, "") for name in sorted({view.name for view in list_known_hosts(node) if view.name})
    ]


def complete_selection(node: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    """Suggest the members' tags, then the names of current and former members."""
    return [*complete_member_tag(node, before), *complete_member_name(node, before)]


def complete_selection_or_state(node: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    """Suggest tags and names, then the words for states."""
    states = [Suggestion(word, meaning) for word, meaning in STATES.items()]
    return [*complete_selection(node, before), *states]


def complete_strategy(node: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    """Suggest `on`, `off` and the adversarial strategies."""
    named = [Suggestion(name, summary) for name, summary in node.strategies().items()]
    return [Suggestion("on", f"same as {named[0].text}"), Suggestion("off", "be honest"), *named]


def complete_setting(node: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    """Suggest setting keys or, after a key, that setting's values if it has a fixed set of choices."""
    if before:
        setting = find_setting_type(" ".join(before).rstrip("= "))
        return [Suggestion(choice, "") for choice in setting.choices] if setting else []
    return [
        Suggestion(
            f"{setting.key} ",
            f"now {format_setting(now)}, {setting.allowed}"
            + (setting.needs and f"; needs a {setting.needs}"),
        )
        for setting, now, _ in list_settings(node.config.current)
        if setting.key.isprintable()
    ]

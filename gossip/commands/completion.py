"""Completion of arguments: what can be typed, and what it means."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence

from msgspec import Struct

from gossip.api import Console
from gossip.commands import as_text
from gossip.config.loader import listed, setting_of
from gossip.core.redaction import setting_text
from gossip.core.text import count
from gossip.core.views.models import MemberView, former
from gossip.core.wire.address import Address
from gossip.util.slices import in_slices


class Candidate(Struct, frozen=True):
    """A text that replaces the last `replaces` characters before the cursor.

    If it is the name of a node, `address` can be typed instead.
    """

    text: str
    meaning: str
    replaces: int = 0
    address: str = ""


# A completer gets the words between the command and the one to complete.
Completer = Callable[[Console, Sequence[str]], Iterable[Candidate]]


def to_join(console: Console, before: Sequence[str]) -> list[Candidate]:
    """Offer other nodes, non-members first; a blocked node can't join."""
    others = [member for member in console.members() if not member.is_own]
    return _offered(console, [*_unblocked(console), *others])


def to_block(console: Console, before: Sequence[str]) -> list[Candidate]:
    """Offer all other nodes that aren't blocked yet."""
    others = [member for member in _suspects_first(console) if not member.is_own]
    return _offered(console, [*others, *_unblocked(console)])


def known_nodes(console: Console, before: Sequence[str]) -> list[Candidate]:
    """Offer every known node: suspects, then blacklisted ones, then the rest and the node itself."""
    members = _suspects_first(console)
    suspects = [member for member in members if member.failures]
    return _offered(console, [*suspects, *console.blacklist(), *members[len(suspects) :]])


def blacklisted(console: Console, before: Sequence[str]) -> list[Candidate]:
    return _offered(console, console.blacklist(), is_gone=True)


def called(*groups: Sequence[MemberView]) -> dict[str, list[Address]]:
    """Return whom each name means: those of the last group that has it."""
    found: dict[str, list[Address]] = {}
    for group in groups:
        here: dict[str, list[Address]] = {}
        for view in in_slices(group):
            here.setdefault(view.name or "", []).append(view.entry.address)
        found |= here
    found.pop("", None)
    return found


def _unblocked(console: Console) -> list[MemberView]:
    return [row for row in console.blacklist() if row.retry_in_s is not None]


def _suspects_first(console: Console) -> list[MemberView]:
    """Return the members: suspects, those caught misbehaving, the others, then the node itself."""

    def order(member: MemberView) -> tuple[bool, int, bool, int]:
        return member.is_own, -member.failures, member.distrusted_s is None, -member.strikes

    return sorted(console.members(), key=order)


def _offered(console: Console, nodes: Iterable[MemberView], *, is_gone: bool = False) -> list[Candidate]:
    """Offer nodes, each by its name if that can be typed and means only this node, or else by its address."""
    members, gone = console.members(), former(console.blacklist())
    meant = called(members, gone) if is_gone else called(gone, members)
    offers = []
    for node in nodes:
        name, meaning, text = node.name or "", _meaning(node), node.address
        # Otherwise it would be taken for an option, a port or an address.
        is_word = (
            name.isprintable() and ":" not in name and not name.isdigit() and name[:1] not in ("", "-", "+")
        )
        if is_word and meant[name] == [node.entry.address]:
            offers.append(Candidate(name, f"{text}, {meaning}", address=text))
        else:
            offers.append(Candidate(text, f"{as_text.shown(name)}, {meaning}" if name else meaning))
    return offers


def _meaning(node: MemberView) -> str:
    if node.fate is not None:
        since = f"{as_text.duration(node.gone_s)} ago"
        if node.retry_in_s is None:
            return f"blocked by hand {since}"
        return f"{as_text.status_text(node.status, node.blacklisted or '')}, {since}"
    state = f"state {node.state}"
    if node.is_own:
        return f"this node, {state}"
    if node.failures:
        return f"suspect, {state}, {count(node.failures, 'failed pull', 'failed pulls')}"
    if (standing := as_text.standing(node)) != "ok":
        return f"member, {state}, {standing}"
    contact = "" if node.contact_s is None else f", answered {as_text.duration(node.contact_s)} ago"
    return f"member, {state}{contact}"


def digits(console: Console, before: Sequence[str]) -> list[Candidate]:
    own = console.status().own.state
    return [Candidate(str(digit), "the current state" if digit == own else "") for digit in range(10)]


def tags(console: Console, before: Sequence[str]) -> list[Candidate]:
    """Offer this node's tags, then the names of tags that other members have."""
    own, *others = console.members()
    named = {name for member in others for name in member.tags} - {*own.tags}
    given = {word.partition("=")[0] for word in before}
    offers = [Candidate(f"{name}={value}", "what it is now") for name, value in sorted(own.tags.items())]
    offers += [Candidate(f"{name}=", "other members have it") for name in sorted(named)]
    return [offer for offer in offers if offer.text.partition("=")[0] not in given]


def tags_of_members(console: Console, before: Sequence[str]) -> list[Candidate]:
    tags = (f"{name}={value}" for member in console.members() for name, value in member.tags.items())
    having = sorted(Counter(tags).items())
    return [Candidate(tag, count(number, "member", "members")) for tag, number in having]


def names(console: Console, before: Sequence[str]) -> list[Candidate]:
    everyone = [*console.members(), *former(console.blacklist())]
    return [Candidate(name, "") for name in sorted({view.name for view in everyone if view.name})]


def names_and_tags(console: Console, before: Sequence[str]) -> list[Candidate]:
    return [*tags_of_members(console, before), *names(console, before)]


def adversaries(console: Console, before: Sequence[str]) -> list[Candidate]:
    named = [Candidate(name, summary) for name, summary in console.strategies().items()]
    return [Candidate("on", f"same as {named[0].text}"), Candidate("off", "be honest"), *named]


def settings(console: Console, before: Sequence[str]) -> list[Candidate]:
    """Offer the settings, then the values of a setting that has only a few."""
    if before:
        setting = setting_of(" ".join(before))
        return [Candidate(choice, "") for choice in setting.choices] if setting else []
    return [
        Candidate(
            f"{setting.key} ",
            f"now {setting_text(now)}, {setting.allowed}{'; needs a restart' if setting.restart else ''}",
        )
        for setting, now, _ in listed(console.tuning.now)
    ]

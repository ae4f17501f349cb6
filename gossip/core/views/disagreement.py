"""TODO: split from gossip/core/views/convergence.py."""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from typing import NamedTuple

from msgspec import Struct

from gossip.core.text import count, printable
from gossip.core.views.member_text import listed
from gossip.core.wire.address import Address

_TOLD_MAX = 10  # differences
_NAMED_MAX = 5


class Opinions(Struct, frozen=True):
    """What this node and others say about who is alive."""

    own: Address
    alive: Mapping[Address, str]  # as this node says, itself included: each with its name
    dead: Mapping[Address, str]
    said: Mapping[Address, Set[Address]]  # whom each of the others lists as alive, of those that answered
    silent: Sequence[Address]  # who was asked and didn't answer
    others: int  # so many might have been asked

    def agreeing(self, subject: Address) -> int:
        is_alive = subject in self.alive
        return sum((subject in listed) == is_alive for other, listed in self.said.items() if other != subject)


class Difference(NamedTuple):
    """A node that some call alive and others dead, or don't know."""

    subject: Address
    alive: list[Address]
    dead: list[Address]


def differences(opinions: Opinions) -> list[Difference]:
    """Return about whom the nodes disagree: those first about whom most do."""
    everybody = {opinions.own: opinions.alive.keys(), **opinions.said}
    agreed = set(opinions.alive).intersection(*opinions.said.values())
    sides: dict[tuple[bool, ...], tuple[list[Address], list[Address]]] = {}  # many are seen alike
    found = []
    for subject in [each for each in (*opinions.alive, *opinions.dead) if each not in agreed]:
        says = tuple([subject in listed for listed in everybody.values()])
        if says not in sides:
            yes = [node for node, is_so in zip(everybody, says, strict=True) if is_so]
            sides[says] = yes, [node for node in everybody if node not in yes]
        alive, dead = sides[says]
        if subject in everybody:  # what it says of itself doesn't count
            alive, dead = ([node for node in side if node != subject] for side in (alive, dead))
        if alive and dead:
            found.append(Difference(subject, alive, dead))
    return sorted(found, key=lambda each: -min(len(each.alive), len(each.dead)))


def told(opinions: Opinions) -> list[str]:
    """Say in sentences where the nodes disagree, or that all agree, and who can't be asked."""
    found, own, number = differences(opinions), _name(opinions, opinions.own), len(opinions.said)
    lines = [_difference(opinions, each) for each in found[:_TOLD_MAX]]
    if len(found) == 2 and [each.dead for each in found] == [[found[1].subject], [found[0].subject]]:
        both = _named(opinions, [each.subject for each in found])
        lines = [f"{both} call each other dead, all others call both alive: the link between them is broken."]
    elif len(found) > _TOLD_MAX:
        lines.append(f"They disagree about {len(found) - _TOLD_MAX} more.")
    elif not number:
        lines = ["Nobody else answers."]
    elif not found and number == 1:
        lines = [f"{_named(opinions, list(opinions.said))} agrees with {own}."]
    elif not found:
        others = f"All {number} others" if number == opinions.others else f"The {number} others that answer"
        lines = [f"{others} agree with {own}."]
    asked = len(opinions.said) + len(opinions.silent)
    if opinions.silent:
        doesnt = "doesn't" if len(opinions.silent) == 1 else "don't"
        lines.append(f"{_named(opinions, opinions.silent)} {doesnt} answer.")
    if asked < opinions.others:
        lines.append(f"{asked} of {opinions.others} were asked, chosen at random.")
    return lines


def _difference(opinions: Opinions, each: Difference) -> str:
    """Name the smaller side, and count the other one."""
    few, many = sorted((each.alive, each.dead), key=len)
    what, other = ("alive", "dead") if few is each.alive else ("dead", "alive")
    call = "calls" if len(few) == 1 else "call"
    rest = f"{_named(opinions, many)} {'calls' if len(many) == 1 else 'call'} it {other}"
    if len(many) > _NAMED_MAX:
        with_own = f", {_name(opinions, opinions.own)} among them" if opinions.own in many else ""
        rest = f"The {len(many)} others that answer call it {other}{with_own}"
    return f"{_named(opinions, few)} {call} {_name(opinions, each.subject)} {what}. {rest}."


def _named(opinions: Opinions, nodes: Sequence[Address]) -> str:
    if len(nodes) > _NAMED_MAX:
        return count(len(nodes), "node", "nodes")
    return listed(sorted(_name(opinions, node) for node in nodes))


def _name(opinions: Opinions, node: Address) -> str:
    return printable(opinions.alive.get(node) or opinions.dead.get(node, "")) or str(node)

"""TODO: split from gossip/core/views/convergence.py."""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from typing import NamedTuple

from msgspec import Struct

from gossip.core.text import format_count, printable
from gossip.core.views.member_text import join_with_and
from gossip.core.wire.address import Address

_MAX_LISTED_DISAGREEMENTS = 10  # differences
_MAX_NAMED_NODES = 5


class LivenessSurvey(Struct, frozen=True):
    """What this node and others say about who is alive."""

    own: Address
    alive: Mapping[Address, str]  # as this node says, itself included: each with its name
    dead: Mapping[Address, str]
    alive_by_peer: Mapping[
        Address, Set[Address]
    ]  # whom each of the others lists as alive, of those that answered
    unresponsive: Sequence[Address]  # who was asked and didn't answer
    peer_count: int  # so many might have been asked

    def count_agreeing(self, subject: Address) -> int:
        is_alive = subject in self.alive
        return sum(
            (subject in listed) == is_alive
            for other, listed in self.alive_by_peer.items()
            if other != subject
        )


class Disagreement(NamedTuple):
    """A node that some call alive and others dead, or don't know."""

    subject: Address
    alive: list[Address]
    dead: list[Address]


def find_disagreements(opinions: LivenessSurvey) -> list[Disagreement]:
    """Return about whom the nodes disagree: those first about whom most do."""
    everybody = {opinions.own: opinions.alive.keys(), **opinions.alive_by_peer}
    agreed = set(opinions.alive).intersection(*opinions.alive_by_peer.values())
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
            found.append(Disagreement(subject, alive, dead))
    return sorted(found, key=lambda each: -min(len(each.alive), len(each.dead)))


def describe_survey(opinions: LivenessSurvey) -> list[str]:
    """Say in sentences where the nodes disagree, or that all agree, and who can't be asked."""
    found, own, number = (
        find_disagreements(opinions),
        _format_node(opinions, opinions.own),
        len(opinions.alive_by_peer),
    )
    lines = [_describe_disagreement(opinions, each) for each in found[:_MAX_LISTED_DISAGREEMENTS]]
    if len(found) == 2 and [each.dead for each in found] == [[found[1].subject], [found[0].subject]]:
        both = _format_nodes(opinions, [each.subject for each in found])
        lines = [f"{both} call each other dead, all others call both alive: the link between them is broken."]
    elif len(found) > _MAX_LISTED_DISAGREEMENTS:
        lines.append(f"They disagree about {len(found) - _MAX_LISTED_DISAGREEMENTS} more.")
    elif not number:
        lines = ["Nobody else answers."]
    elif not found and number == 1:
        lines = [f"{_format_nodes(opinions, list(opinions.alive_by_peer))} agrees with {own}."]
    elif not found:
        others = (
            f"All {number} others" if number == opinions.peer_count else f"The {number} others that answer"
        )
        lines = [f"{others} agree with {own}."]
    asked = len(opinions.alive_by_peer) + len(opinions.unresponsive)
    if opinions.unresponsive:
        doesnt = "doesn't" if len(opinions.unresponsive) == 1 else "don't"
        lines.append(f"{_format_nodes(opinions, opinions.unresponsive)} {doesnt} answer.")
    if asked < opinions.peer_count:
        lines.append(f"{asked} of {opinions.peer_count} were asked, chosen at random.")
    return lines


def _describe_disagreement(opinions: LivenessSurvey, each: Disagreement) -> str:
    """Name the smaller side, and count the other one."""
    few, many = sorted((each.alive, each.dead), key=len)
    what, other = ("alive", "dead") if few is each.alive else ("dead", "alive")
    call = "calls" if len(few) == 1 else "call"
    rest = f"{_format_nodes(opinions, many)} {'calls' if len(many) == 1 else 'call'} it {other}"
    if len(many) > _MAX_NAMED_NODES:
        with_own = f", {_format_node(opinions, opinions.own)} among them" if opinions.own in many else ""
        rest = f"The {len(many)} others that answer call it {other}{with_own}"
    return f"{_format_nodes(opinions, few)} {call} {_format_node(opinions, each.subject)} {what}. {rest}."


def _format_nodes(opinions: LivenessSurvey, nodes: Sequence[Address]) -> str:
    if len(nodes) > _MAX_NAMED_NODES:
        return format_count(len(nodes), "node", "nodes")
    return join_with_and(sorted(_format_node(opinions, node) for node in nodes))


def _format_node(opinions: LivenessSurvey, node: Address) -> str:
    return printable(opinions.alive.get(node) or opinions.dead.get(node, "")) or str(node)

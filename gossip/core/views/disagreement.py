"""Compare the members' views of who is alive, for the `disagree` command.

The caller pulls the tables of some peers and builds a `LivenessSurvey`. Since each node detects failures for
itself, a difference between the tables points to a broken link, a partition or a malicious member.

A table shows a death only by omitting the member. So a garbled or truncated table would seem to declare the
whole cluster dead, and a table with a `TableFlaw` gets no vote.
"""

from collections.abc import Mapping, Sequence, Set
from enum import StrEnum
from typing import NamedTuple

from msgspec import Struct

from gossip.core.wire.address import Address


class TableFlaw(StrEnum):
    """Why a peer's table says nothing about who is alive. `disagree --json` has the values."""

    INVALID = "invalid"
    INCOMPLETE = "incomplete"
    EMPTY = "empty"  # it lists no other node that this node knows
    CONTRADICTORY = "contradictory"  # most of its entries differ from what those members have announced
    DISTRUSTED = "distrusted"  # its sender has recently sent false information


class LivenessSurvey(Struct, frozen=True):
    """Which members this node and the surveyed peers each consider alive."""

    own: Address
    alive: Mapping[Address, str]  # names by address, in this node's view and including itself
    dead: Mapping[Address, str]
    alive_by_peer: Mapping[Address, Set[Address]]  # the members listed in each table without a flaw
    unresponsive: Sequence[Address]  # peers that were asked but did not reply
    peer_count: int  # how many peers could have been asked
    flaws: Mapping[Address, TableFlaw] = {}  # of the other tables that arrived
    banned: Set[Address] = frozenset()  # the nodes in `dead` that misbehaved or were blocked

    def count_agreeing(self, subject: Address) -> int:
        """Count the peers, other than `subject`, that agree with this node about `subject`."""
        is_alive = subject in self.alive
        return sum(
            (subject in listed) == is_alive
            for other, listed in self.alive_by_peer.items()
            if other != subject
        )


class Disagreement(NamedTuple):
    """A node that the observers in `alive` list as a member and those in `dead` do not."""

    subject: Address
    alive: list[Address]
    dead: list[Address]


def find_disagreements(survey: LivenessSurvey) -> list[Disagreement]:
    """Return the nodes whose liveness is disputed, those with the largest minority first.

    Only nodes that this node knows are considered. A node's opinion of itself does not count.
    """
    alive_by_node = {survey.own: survey.alive.keys(), **survey.alive_by_peer}
    agreed = set(survey.alive).intersection(*survey.alive_by_peer.values())
    sides: dict[tuple[bool, ...], tuple[list[Address], list[Address]]] = {}  # cached by votes
    found = []
    for subject in [each for each in (*survey.alive, *survey.dead) if each not in agreed]:
        votes = tuple([subject in listed for listed in alive_by_node.values()])
        if votes not in sides:
            yes = [node for node, vote in zip(alive_by_node, votes, strict=True) if vote]
            sides[votes] = yes, [node for node in alive_by_node if node not in yes]
        alive, dead = sides[votes]
        if subject in alive_by_node:  # its vote on itself does not count
            alive, dead = ([node for node in side if node != subject] for side in (alive, dead))
        if alive and dead:
            found.append(Disagreement(subject, alive, dead))
    return sorted(found, key=lambda each: -min(len(each.alive), len(each.dead)))

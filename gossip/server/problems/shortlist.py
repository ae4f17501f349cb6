"""Shorten a node's list of problems, so that departed hosts do not crowd out the node and its members.

A day of autoscaling can leave a thousand outages of hosts that are gone. Only these *losses* give way.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from gossip.core.text import format_count
from gossip.server.api import Problem
from gossip.server.problems.remedies import quote_command

_LOSS_KINDS: Final = ("member_dead", "member_absent", "member_banned")
_LOSSES_IN_TEXT: Final = 20
_LATEST_OF_KIND: Final = 5


def shorten_problems(problems: Sequence[Problem], limit: int) -> list[Problem]:
    """Return up to `limit` of the result of `list_problems`, in its order.

    The latest losses get a quarter of the places, and any that the other problems leave free.
    """
    losses = _rank_losses(problems)
    room = max(limit // 4, limit - (len(problems) - len(losses)))
    others = sorted({*range(len(problems))} - {*losses})
    chosen = [*losses[:room], *others][:limit]
    return [problems[index] for index in sorted(chosen)]


def split_older_losses(problems: Sequence[Problem]) -> tuple[list[Problem], list[Problem]]:
    """Split the result of `list_problems` into what `status` and `doctor` print, and the older losses."""
    older = {*_rank_losses(problems)[_LOSSES_IN_TEXT:]}
    listed = [each for index, each in enumerate(problems) if index not in older]
    return listed, [problems[index] for index in sorted(older)]


def describe_omitted(losses: Sequence[Problem], command: str) -> str:
    """Say how many `losses` the text of `command` leaves out, and how to see them."""
    count = format_count(len(losses), "more outage is", "more outages are")
    return f"{count} not shown; {quote_command(f'{command} --json')} lists all"


def _rank_losses(problems: Sequence[Problem]) -> list[int]:
    """Return the indexes of the losses, those to keep first.

    These are the latest few of each kind, and then the others in the order of the list, which has deaths
    before overdue departures, each newest first. So neither a scale-in nor many deaths hide the other.
    """
    counts = Counter[str]()
    ranks = {}
    for index, each in enumerate(problems):
        if each.kind in _LOSS_KINDS and each.severity == "error":
            ranks[index] = min(counts[each.kind], _LATEST_OF_KIND)
            counts[each.kind] += 1
    return sorted(ranks, key=ranks.__getitem__)

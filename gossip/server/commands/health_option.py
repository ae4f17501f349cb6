"""`members --health`: select by state or failing check, without the guesses that bare words need."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Final

from gossip.common.presentation.health_words import (
    HEALTHY_WORDS,
    STATE_WORDS,
    STATES,
    find_failing_checks,
    find_health_words,
)
from gossip.common.util.slices import in_slices
from gossip.common.util.typos import did_you_mean, find_similar
from gossip.core.views.models import MemberView
from gossip.server.api import NodeApi
from gossip.server.commands.as_text import escape_input
from gossip.server.commands.completion import Suggestion

_LIST_PATTERN_OR_OPTION: Final = re.compile(r"[,|*?=!]|^-")
_TYPO_SIMILARITY: Final = 0.8


def filter_by_health(members: Sequence[MemberView], words: Sequence[str]) -> list[MemberView]:
    """Return the members for which any word is exactly a state or the name of a failing check."""
    wanted = frozenset(words)
    return [view for view in in_slices(members) if not wanted.isdisjoint(find_health_words(view))]


def describe_health_typos(node: NodeApi, words: Sequence[str]) -> Iterator[str]:
    """Yield a warning for each unknown word that looks mistyped, such as `dead,left` or `unhealty`.

    No word can be refused: a check may have any name, and is unknown here while it passes on other hosts.
    For the same reason, a cron job with `--health disk` must get no warning.
    """
    unknown = set(words) - STATE_WORDS
    if unknown:
        unknown -= _find_known_checks(node)
    for word in sorted(unknown):
        problem = f"--health {escape_input(word)} is no health word or known check"
        similar = find_similar(word.lower(), STATES, _TYPO_SIMILARITY)
        if _LIST_PATTERN_OR_OPTION.search(word):
            yield f"{problem}; give one exact word for each option, as in --health dead --health left"
        elif similar and similar not in HEALTHY_WORDS:  # checks are often named `health` or `healthz`
            yield f"{problem}; {did_you_mean(similar)}"


def suggest_health_option(value: str) -> str:
    """Return the advice for a health word that was given to `--state`, or "" for any other value."""
    word = value.lower()
    if word not in STATE_WORDS:
        return ""
    return f"to select by health, use members --health {word}"


def complete_health(node: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    """Suggest the states, then this node's checks and those that fail on any member."""
    states = [Suggestion(word, meaning) for word, meaning in STATES.items()]
    checks = sorted(filter(str.isprintable, _find_known_checks(node) - STATE_WORDS))
    return [*states, *(Suggestion(name, "hosts that fail this check") for name in checks)]


def _find_known_checks(node: NodeApi) -> set[str]:
    return {*node.config.current.checks, *find_failing_checks(node.members())}

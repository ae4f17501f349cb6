"""The words that select hosts by their health, in `members`, `watch` and the web UI.

A host can be in several states, such as drained and dead. Each view prints only one, and not always the same
one, so a filter must not depend on the printed text.
"""

from collections.abc import Iterable, Set
from typing import Final

from gossip.common.presentation.member_text import is_unhealthy
from gossip.common.presentation.outage import filter_unresponsive
from gossip.common.util.slices import in_slices
from gossip.common.util.typos import find_similar
from gossip.core.views.check_rules import list_unexcused_checks
from gossip.core.views.models import MemberView
from gossip.core.wire.health_tags import OTHER_CHECKS

STATES: Final = {
    "healthy": "no problem, apart from advisory checks",
    "unhealthy": "a health check fails",
    "failing": "any check fails, even if advisory or drained",
    "starting": "waiting for a check to pass",
    "drained": "taken out of service",
    "suspect": "not responding to probes",
    "unreachable": "only other members can reach it",
    "flapping": "keeps dying or pausing",
    "distrusted": "misbehaving, but still a member",
    "dead": "stopped responding",
    "unresponsive": "dead, and its host does not answer either",
    "missing": "dead, and known only from the snapshot",
    "left": "stopped gracefully, or was replaced",
    "absent": "left, and is overdue",
    "blacklisted": "excluded for misbehaving",
    "banned": "the same as blacklisted",
    "misbehaving": "distrusted or blacklisted",
    "blocked": "blocked by an operator",
}
STATE_WORDS: Final = frozenset({*STATES, "ok"})  # the status of a healthy member in JSON
HEALTHY_WORDS: Final = frozenset({"healthy", "ok"})
# What Serf, Consul and people call some states. These words are suggested, and never select: any of them may
# be the name of a check.
_OTHER_WORDS: Final = {
    **dict.fromkeys(("failed", "down", "offline", "partitioned"), "dead"),
    **dict.fromkeys(("critical", "warning", "ill"), "failing"),
    **dict.fromkeys(("leaving", "gone", "replaced", "stopped"), "left"),
    **dict.fromkeys(("maintenance", "draining"), "drained"),
    "unsteady": "flapping",
}
_TYPO_SIMILARITY: Final = 0.8


def find_health_words(view: MemberView) -> Set[str]:
    """Return the `STATE_WORDS` that apply to a host, and the names of its failing checks.

    `OTHER_CHECKS` stands for the checks that the host's record has no room to name.
    """
    if view.tombstone_status is not None:
        applies = {
            view.status: True,
            "blacklisted": view.status == "misbehaving",
            "banned": view.status == "misbehaving",
            "unresponsive": view.status == "dead" and bool(filter_unresponsive([view])),
            "missing": view.unconfirmed,
            "absent": bool(view.absent),
            "drained": view.drained is not None and view.status == "dead",
        }
        return {word for word in applies if applies[word]}
    states = _find_problems(view)
    if not (states or view.failing or view.more_failing):
        return HEALTHY_WORDS
    states = states or {*HEALTHY_WORDS}
    checks = {check.name for check in list_unexcused_checks(view)}
    if view.more_failing:
        checks.add(OTHER_CHECKS)
    if checks or "unhealthy" in states:
        states.add("failing")
    return states | (checks - HEALTHY_WORDS)  # a failing check that is named `ok` is no sign of health


def find_failing_checks(hosts: Iterable[MemberView]) -> set[str]:
    """Return the words for the checks that fail on any of `hosts`, unless they are also `STATE_WORDS`."""
    return {
        word for view in in_slices(hosts) if view.failing for word in find_health_words(view)
    } - STATE_WORDS


def _find_problems(view: MemberView) -> set[str]:
    """Return a live member's problems. As in metrics, the first three exclude each other."""
    states = set()
    if view.drained is not None:
        states.add("drained")
    elif is_unhealthy(view):
        states.add("unhealthy")
    elif view.starting:
        states.add("starting")
    if view.failures:
        states.add("suspect")
    if view.unreachable_s is not None:
        states.add("unreachable")
    if view.flapping_s is not None:
        states.add("flapping")
    if view.is_distrusted:
        states |= {"distrusted", "misbehaving"}
    return states


def suggest_health_word(word: str, checks: Iterable[str]) -> str:
    """Return the state, or else the one of `checks`, that an unknown word probably means, or ""."""
    word = word.lower()
    if word.startswith("health"):  # checks are often named `health` or `healthz`
        return ""
    return _OTHER_WORDS.get(word) or find_similar(word, [*STATES, *checks], _TYPO_SIMILARITY)

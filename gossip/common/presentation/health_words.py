"""The words that select hosts by their health, in `members`, `watch` and the web UI.

A host can be in several states, such as drained and dead. Each view prints only one, and not always the same
one, so a filter must not depend on the printed text.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Set
from typing import Final

from gossip.common.presentation.member_text import is_unhealthy
from gossip.common.util.slices import in_slices
from gossip.core.views.check_rules import list_unexcused_checks
from gossip.core.views.models import MemberView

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
    "missing": "dead, and known only from the snapshot",
    "left": "stopped gracefully, or was replaced",
    "absent": "left, and is overdue",
    "blacklisted": "excluded for misbehaving",
    "banned": "the same as blacklisted",
    "misbehaving": "the same as blacklisted",
    "blocked": "blocked by an operator",
}
STATE_WORDS: Final = frozenset({*STATES, "ok", "unsteady"})  # with the former words for two states
HEALTHY_WORDS: Final = frozenset({"healthy", "ok"})


def find_health_words(view: MemberView) -> Set[str]:
    """Return the `STATE_WORDS` that apply to a host, and the names of its failing checks."""
    if view.tombstone_status is not None:
        applies = {
            view.status: True,
            "blacklisted": view.status == "misbehaving",
            "banned": view.status == "misbehaving",
            "missing": view.unconfirmed,
            "absent": bool(view.absent),
            "drained": view.drained is not None and view.status == "dead",
        }
        return {word for word in applies if applies[word]}
    states = _find_problems(view)
    if not states and not view.failing:
        return HEALTHY_WORDS
    states = states or {*HEALTHY_WORDS}
    checks = {check.name for check in list_unexcused_checks(view)}
    if checks or view.more_failing or "unhealthy" in states:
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
        states |= {"flapping", "unsteady"}
    if view.distrusted_s is not None or view.strikes or view.contradicts:
        states.add("distrusted")
    return states


def is_short_for_name(state: str, name: str | None) -> bool:
    """Return whether a state's word begins a word of `name`: `left` for db-left, not `ok` for broker-1."""
    return bool(name and state in name and re.search(f"(?<![a-zA-Z]){state}", name))

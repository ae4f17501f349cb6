"""TODO: split from gossip/agent/peer_requests.py."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from time import monotonic

from gevent.pool import Pool

from gossip.api import Answer, RunningNode
from gossip.core.user_messages import FORGOTTEN, UNKNOWN
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address, is_within, parse_cached
from gossip.net.queries import NoAnswer

# Asks members what a user wants to know, and lets the functions of programs answer what others ask.

_ASKED_AT_ONCE = 256


def ask_all(
    members: Sequence[MemberView],
    ask: Callable[[Address, float], str],
    timeout_s: float,
    tell: Callable[[Answer], None],
) -> None:
    """Ask these members at once, and `tell` of each as soon as it has answered, or can't or won't.

    `ask(address, seconds)` returns a member's answer within that time, or raises NoAnswer.
    """
    began = monotonic()

    def ask_one(view: MemberView) -> None:
        address, text, problem = view.entry.address, "", ""
        try:
            text = ask(address, max(0.001, began + timeout_s - monotonic()))
        except NoAnswer as none:
            problem = str(none)
        tell(Answer(address, view.name or "", text, problem, round(monotonic() - began, 3)))

    pool = Pool(_ASKED_AT_ONCE)
    try:
        pool.map(ask_one, members)
    finally:
        pool.kill()  # the user has stopped waiting


def retire(node: RunningNode, sender: Address, text: str, has_secret: bool) -> bytes:
    """Forget a machine that is gone for good, as `sender` wishes; raise NoAnswer if this node doesn't.

    `has_secret`: the sender has shown that it has this cluster's secret.
    """
    address = parse_cached(text)
    row = None if address is None else node.explain(address).row
    if address is not None and row is None:
        return UNKNOWN.encode()
    is_obeyed = has_secret or sender == node.address
    if not is_obeyed and not is_within(sender.host, node.tuning.now.hooks.accept_from):
        why = f"without a common secret, hooks.accept_from there must have {sender.host}"
        raise NoAnswer(f"still lists it: {why}")
    if address is None or row is None or row.fate is None:
        raise NoAnswer("still reaches it")
    if row.fate not in ("dead", "left"):
        raise NoAnswer(f"keeps it, because it is {row.fate} there")
    node.unblock(address)
    return FORGOTTEN.encode()

"""TODO: split from gossip/client/process.py."""

from __future__ import annotations

import json
import logging
import socket
import threading
from time import monotonic
from typing import TYPE_CHECKING

from gossip.client.callbacks import LOG

# Signals.

if TYPE_CHECKING:
    pass


_COMMON_FIELDS = ("ts", "level", "event", "node", "id", "repeated")
_INFO_EVENTS = ("member_blacklisted", "member_unreachable")  # the program hears of these by events()
_DEDUPLICATE_S = 60.0  # a node says each time that a member to join can't be found


def start_log_forwarding(sock: socket.socket) -> None:
    """Log what a node writes to the other end, in a thread, until that is closed."""
    threading.Thread(target=_forward_log, args=(sock,), name="gossip log", daemon=True).start()


def _forward_log(sock: socket.socket) -> None:
    told: dict[str, float] = {}  # what was logged lately, and when
    with sock, sock.makefile("rb") as lines:
        for line in lines:
            try:
                event = json.loads(line)
                name, node, level = event["event"], event["node"], event["level"].upper()
            except (ValueError, LookupError, TypeError):  # no event, so Python itself says it
                LOG.error("%s", line.decode("utf-8", "replace").rstrip())
                continue
            details = ", ".join(f"{key} {value}" for key, value in event.items() if key not in _COMMON_FIELDS)
            shown, now = f"{node}: {name.replace('_', ' ')}{details and ': '}{details}", monotonic()
            told = {text: at for text, at in told.items() if now - at < _DEDUPLICATE_S}
            if shown not in told:
                told[shown] = now
                LOG.log(logging.INFO if name in _INFO_EVENTS else getattr(logging, level), "%s", shown)

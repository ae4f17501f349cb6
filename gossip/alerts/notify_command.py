"""TODO: split from gossip/alerts/delivery.py."""

from __future__ import annotations

import shlex
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress

import gevent

from gossip.alerts.delivery import LONGEST_S, NotDelivered, send
from gossip.alerts.formatting import Message, inert
from gossip.config.arguments import Parser
from gossip.config.receivers import read_recipient
from gossip.core.redaction import only_hosts
from gossip.core.settings import Settings
from gossip.util.terminal import put

# `gossipd notify --test`.

_EXAMPLE = "--set notify.urls=https://ntfy.sh/TOPIC, or add it to the settings file and give --config FILE"


def main(argv: Sequence[str], planned: Callable[[Sequence[str]], Settings]) -> int:
    """Send to all recipients; return 1 if one didn't take it. `planned` reads the options of a start."""
    parser = Parser(
        prog="gossipd.py notify",
        usage="gossipd.py notify --test [options of a start]",
        description="Send a test message to everything in notify.urls, as a node with these options would.",
        allow_abbrev=False,
    )
    parser.add_argument("--test", action="store_true", required=True, help="send it")
    _, options = parser.parse_known_args(argv)
    for word in options[:1]:
        with suppress(ValueError):
            read_recipient(word)
            parser.error(f"use --set {shlex.quote(f'notify.urls={only_hosts(word)}')}")
    settings = planned(options)
    if not settings.notify.urls:
        parser.error(f"notify.urls is empty: use {_EXAMPLE}")
    name = inert(settings.node.name or socket.gethostname())
    text = f"This is a test by {name}: gossipd can reach you here."
    calls = [gevent.spawn(_tested, url, Message(text, {"event": "test"})) for url in settings.notify.urls]
    lines, are_taken = zip(*(call.get() for call in calls), strict=True)
    put(lines)
    return 0 if all(are_taken) else 1


def _tested(url: str, message: Message) -> tuple[str, bool]:
    recipient = read_recipient(url)
    try:
        with gevent.Timeout(LONGEST_S, NotDelivered(f"no answer within {LONGEST_S:g} s")):
            send(recipient, lambda: message)
    except NotDelivered as problem:
        return f"{recipient.name}: {problem}", False
    return f"{recipient.name}: took it", True

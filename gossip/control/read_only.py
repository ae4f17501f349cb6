"""TODO: split from gossip/control/server.py."""

from __future__ import annotations

import os
from typing import Any, cast

from gossip.api import Console, Reading
from gossip.commands.registry import CommandError
from gossip.control.credentials import user
from gossip.core.wire.address import Address

# What those may do who can only read: users of the service's group who aren't the node's own user.

_READABLE = (
    *("blacklist", "convergence", "explain", "failing_sinks", "history", "in_plain_text", "members"),
    *("secrets", "status", "strategies", "unsaved", "why_refused"),
)


def _refusal() -> str:
    """Say that a reader has asked for more, and who may do it."""
    owners = " and ".join(dict.fromkeys([user(os.geteuid()), "root"]))
    return f"only {owners} may do that; its group may read, as with members, status and explain"


class _Part:
    """Some attributes of an object, and others in their place; all that it gets one day is refused, too."""

    def __init__(self, whole: object, names: tuple[str, ...], **others: object) -> None:
        self._whole, self._names = whole, names
        self.__dict__.update(others)

    def __getattr__(self, name: str) -> Any:
        if name not in self._names:
            raise CommandError(_refusal())
        return getattr(self._whole, name)


def _for_reader(console: Console) -> Console:
    """Return a node that can't be changed, and calls nobody but its members."""

    def read(address: Address) -> Reading:
        row = console.explain(address).row
        if row is None or row.fate is not None:
            raise CommandError(f"{address} is no member; {_refusal()}")
        return console.read(address)

    tuning = _Part(console.tuning, ("now",))
    return cast(Console, _Part(console, _READABLE, tuning=tuning, read=read))

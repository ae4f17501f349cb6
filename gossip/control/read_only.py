"""TODO: split from gossip/control/server.py."""

from __future__ import annotations

import os
from typing import Any, cast

from gossip.api import NodeApi, TableReadResult
from gossip.commands.registry import CommandError
from gossip.control.credentials import user_name
from gossip.core.wire.address import Address

# What those may do who can only read: users of the service's group who aren't the node's own user.

_READABLE = (
    *("blacklist", "convergence", "explain", "failing_sinks", "history", "in_plain_text", "members"),
    *("secrets", "status", "strategies", "unsaved", "why_refused"),
)


def read_only_message() -> str:
    """Say that a reader has asked for more, and who may do it."""
    owners = " and ".join(dict.fromkeys([user_name(os.geteuid()), "root"]))
    return f"only {owners} may do that; its group may read, as with members, status and explain"


class _AllowlistProxy:
    """Some attributes of an object, and others in their place; all that it gets one day is refused, too."""

    def __init__(self, whole: object, names: tuple[str, ...], **others: object) -> None:
        self._whole, self._names = whole, names
        self.__dict__.update(others)

    def __getattr__(self, name: str) -> Any:
        if name not in self._names:
            raise CommandError(read_only_message())
        return getattr(self._whole, name)


def read_only_node(console: NodeApi) -> NodeApi:
    """Return a node that can't be changed, and calls nobody but its members."""

    def read(address: Address) -> TableReadResult:
        row = console.explain(address).row
        if row is None or row.tombstone_status is not None:
            raise CommandError(f"{address} is no member; {read_only_message()}")
        return console.read_table(address)

    tuning = _AllowlistProxy(console.config, ("now",))
    return cast(NodeApi, _AllowlistProxy(console, _READABLE, tuning=tuning, read=read))

"""gossipd: a pull-gossip daemon that hearsay cannot poison, and a library for programs.

    from gossip import Cluster

    with Cluster(join=["10.0.0.5:5001"], tags={"role": "cache"}) as cluster:
        print(cluster.members())

docs/LIBRARY.md has the rest. What is named here is imported when it is first used, because the node itself
and quick commands import this package, too.
"""

from __future__ import annotations

import os

__version__ = "0.5.2"  # of 25 December 2026

if os.name == "nt":
    raise ImportError("gossip runs on Linux, macOS and BSD; on Windows, run your program in WSL")

TYPE_CHECKING = False  # type checkers know this name; the import of `typing` takes most of the time
if TYPE_CHECKING:
    from gossip import aio
    from gossip.client.cluster import Cluster
    from gossip.client.members import (
        Answer,
        Event,
        EventsLost,
        GossipError,
        Member,
        MemberDead,
        MemberJoined,
        MemberLeft,
        MemberUpdated,
        Move,
        NodeFailed,
        NodeGone,
        NoMember,
        Question,
        Refused,
        TooFew,
        UserEvent,
    )

__all__ = [
    "Answer",
    "Cluster",
    "Event",
    "EventsLost",
    "GossipError",
    "Member",
    "MemberDead",
    "MemberJoined",
    "MemberLeft",
    "MemberUpdated",
    "Move",
    "NoMember",
    "NodeFailed",
    "NodeGone",
    "Question",
    "Refused",
    "TooFew",
    "UserEvent",
    "aio",
]


if not TYPE_CHECKING:  # or type checkers would take any name

    def __getattr__(name: str) -> object:
        if name not in __all__:
            raise AttributeError(f"module 'gossip' has no attribute {name!r}")
        from importlib import import_module

        if name == "aio":
            return import_module("gossip.aio")
        module = "cluster" if name == "Cluster" else "members"
        return getattr(import_module(f"gossip.client.{module}"), name)


def __dir__() -> list[str]:
    return [*globals(), *__all__]

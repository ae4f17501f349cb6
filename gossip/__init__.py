"""gossipd: a cluster membership daemon, and a library that makes a Python program a member of a cluster.

    from gossip import Cluster

    with Cluster(join=["10.0.0.5:5001"], tags={"role": "cache"}) as cluster:
        print(cluster.members())

`gossip.aio` has the same API for asyncio, and `gossip.testing` simulates a cluster for your tests. The manual
is docs/LIBRARY.md.

The public names are imported lazily, on first use, because the daemon and short-lived commands import this
package too and do not need the library.
"""

import os
import sys

if os.name == "nt":
    raise ImportError("gossip runs on Linux, macOS and BSD; on Windows, run your program in WSL")
if sys.hexversion < 0x030E0000:
    raise ImportError(f"gossip needs Python 3.14 or later; this is {sys.version.split()[0]}")

TYPE_CHECKING = False  # type checkers recognise this name, and importing `typing` is slow
if TYPE_CHECKING:
    from gossip import aio
    from gossip.client.cluster import Cluster
    from gossip.client.members import (
        Answer,
        Event,
        EventsLost,
        FailingCheck,
        GossipError,
        Instance,
        Member,
        MemberDead,
        MemberJoined,
        MemberLeft,
        MemberUpdated,
        Move,
        NodeFailed,
        NodeGone,
        NoMember,
        NoService,
        Question,
        Refused,
        TooFew,
        UserEvent,
    )
    from gossip.version import __version__ as __version__

__all__ = [
    "Answer",
    "Cluster",
    "Event",
    "EventsLost",
    "FailingCheck",
    "GossipError",
    "Instance",
    "Member",
    "MemberDead",
    "MemberJoined",
    "MemberLeft",
    "MemberUpdated",
    "Move",
    "NoMember",
    "NoService",
    "NodeFailed",
    "NodeGone",
    "Question",
    "Refused",
    "TooFew",
    "UserEvent",
    "aio",
]


if not TYPE_CHECKING:  # hidden from type checkers, which would otherwise accept any attribute

    def __getattr__(name: str) -> object:
        """Import a public name on first use."""
        if name not in (*__all__, "__version__"):
            raise AttributeError(f"module 'gossip' has no attribute {name!r}")
        from importlib import import_module

        if name == "aio":
            return import_module("gossip.aio")
        module = {"__version__": "version", "Cluster": "client.cluster"}.get(name, "client.members")
        return getattr(import_module(f"gossip.{module}"), name)


def __dir__() -> list[str]:
    return [*globals(), *__all__, "__version__"]

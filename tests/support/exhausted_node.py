"""Run gossipd with DNS or new threads unavailable while a marker file exists in the working directory.

Names that end in .test resolve to this host.
"""

import os
import sys
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parents[2]))

from gevent.threadpool import ThreadPool

import gossipd
from gossip.server.net import resolver
from gossip.server.net.tls import certificate_hosts

look_up: Any = resolver.getaddrinfo
spawn = ThreadPool.spawn


def is_unavailable(what: str) -> bool:
    """Return whether the marker file `what` exists, and if so append this process's pid to it."""
    try:
        with open(os.open(what, os.O_WRONLY | os.O_APPEND), "a") as file:
            file.write(f"{os.getpid()}\n")
    except FileNotFoundError:
        return False
    return True


def getaddrinfo(host: str, *more: Any, **kind: Any) -> Any:
    if is_unavailable("name server"):
        raise resolver.socket.gaierror(resolver.socket.EAI_AGAIN, "Temporary failure in name resolution")
    return look_up("127.0.0.1" if host.endswith(".test") else host, *more, **kind)


def in_thread(pool: ThreadPool, *call: Any) -> Any:
    """Fail to spawn in any pool with more than one thread; a component's own single thread keeps working."""
    if pool.maxsize > 1 and is_unavailable("threads"):
        raise RuntimeError("can't start new thread")
    return spawn(pool, *call)


resolver.getaddrinfo = getaddrinfo
ThreadPool.spawn = in_thread
certificate_hosts._CACHE_TTL_S = 0.3
sys.exit(gossipd.run())

"""gossipd, but the name server and new threads are away while a file in the working directory says so.

Names that end in .test are those of this machine.
"""

import os
import sys
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parents[2]))

import gossipd

gossipd.patch()

from gevent.threadpool import ThreadPool  # noqa: E402

from gossip.net import resolver  # noqa: E402
from gossip.net.tls import certificate_hosts  # noqa: E402

look_up: Any = resolver._getaddrinfo
spawn = ThreadPool.spawn


def is_unavailable(what: str) -> bool:
    """Tell whether something is away, and note in its file that this process asked for it."""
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
    """Refuse what needs another thread than the one that a part has started with itself."""
    if pool.maxsize > 1 and is_unavailable("threads"):
        raise RuntimeError("can't start new thread")
    return spawn(pool, *call)


resolver._getaddrinfo = getaddrinfo
ThreadPool.spawn = in_thread
certificate_hosts._CACHE_TTL_S = 0.3
sys.exit(gossipd.run())

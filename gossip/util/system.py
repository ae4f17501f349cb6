"""What the system can do, and what it can lack for a moment.

Linux, macOS and BSD differ in what sockets can do. Ask here, never for the name of the system.

An option that only saves something is asked for by `prefer`: an emulator may refuse it, and macOS refuses all
options once the other side is gone.
"""

from __future__ import annotations

import fcntl
import resource
import select
import struct
import sys
import termios
from contextlib import suppress
from time import monotonic
from typing import Any, Final

from gevent import socket
from gevent.monkey import get_original

# Only Linux has this option. Its number, and those below, mean something else elsewhere.
HAS_DEFER_ACCEPT: Final = hasattr(socket, "TCP_DEFER_ACCEPT")
_POLLRDHUP: Final[int] = getattr(select, "POLLRDHUP", 0)
_IP_BIND_ADDRESS_NO_PORT = 24  # linux/in.h
_SO_NWRITE = 0x1024  # sys/socket.h of macOS
_FIONWRITE = 0x4004_6677  # sys/filio.h of FreeBSD
_FILES_MACOS = 10_240  # macOS calls its limit infinite, and refuses more than OPEN_MAX


def try_setsockopt(sock: Any, level: int, option: int, value: int) -> None:
    """Set an option of a socket if the system lets us."""
    with suppress(OSError):
        sock.setsockopt(level, option, value)


def seconds_left(deadline: float) -> float:
    """Return the seconds left, or raise TimeoutError: a peer may say a byte now and then for ever."""
    left = deadline - monotonic()
    if left <= 0:
        raise TimeoutError("timed out")
    return left


def bind_source_ip(sock: Any, ip: str) -> None:
    """Let a socket call from this IP; raise OSError if the machine doesn't have it."""
    if HAS_DEFER_ACCEPT:  # choose the port when connecting, so that ports don't run out
        try_setsockopt(sock, socket.IPPROTO_IP, _IP_BIND_ADDRESS_NO_PORT, 1)
    sock.bind((ip, 0))


def defer_handshake_ack(sock: Any) -> None:
    """Hold back the last packet of the handshake until there is data for it.

    So the listener finds the first line when it accepts. Elsewhere than on Linux it comes a moment later.
    """
    if HAS_DEFER_ACCEPT:
        try_setsockopt(sock, socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 1)


def unacknowledged_bytes(sock: Any) -> int:
    """Return how many sent bytes the other side's system has not acknowledged; 0 if this one can't tell."""
    with suppress(OSError):
        return _unpack_int(fcntl.ioctl(sock.fileno(), termios.TIOCOUTQ, bytes(4)))
    with suppress(OSError):
        return _unpack_int(sock.getsockopt(socket.SOL_SOCKET, _SO_NWRITE, 4))
    with suppress(OSError):
        return _unpack_int(fcntl.ioctl(sock.fileno(), _FIONWRITE, bytes(4)))
    return 0


def has_peer_closed(sock: Any) -> bool:
    """Tell whether the other side has closed the connection, though something of it is unread.

    Elsewhere than on Linux that shows only later.
    """
    ended = get_original("select", "poll")()
    ended.register(sock.fileno(), _POLLRDHUP)
    return bool(ended.poll(0))


def _unpack_int(data: bytes) -> int:
    number: int = struct.unpack("i", data)[0]
    return number


def raise_open_files_limit() -> int:
    """Raise this process's limit on open files as far as the system allows; return the new limit."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for limit in (hard, _FILES_MACOS):
        with suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
            break
    return open_files_limit()


def open_files_limit() -> int:
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return sys.maxsize if soft == resource.RLIM_INFINITY else soft

"""Socket options and process limits that differ between Linux, macOS and BSD.

Use these helpers instead of testing the platform's name. Set an option that is only an optimisation with
`try_setsockopt`: an emulator may reject it, and macOS rejects all options once the peer has disconnected.
"""

import fcntl
import resource
import select
import sys
import termios
from contextlib import suppress
from math import inf
from time import monotonic
from typing import Any, Final

from gevent import socket

# Only Linux has this option. The numeric options below mean something else on other systems.
HAS_DEFER_ACCEPT: Final = hasattr(socket, "TCP_DEFER_ACCEPT")
_POLLRDHUP: Final[int] = getattr(select, "POLLRDHUP", 0)
_IP_BIND_ADDRESS_NO_PORT = 24  # linux/in.h
_TCPI_MIN_RTT = slice(148, 152)  # in `struct tcp_info` of linux/tcp.h
_SO_NWRITE = 0x1024  # sys/socket.h of macOS
_FIONWRITE = 0x4004_6677  # sys/filio.h of FreeBSD
_FILES_MACOS = 10_240  # macOS reports an infinite hard limit, but rejects more than OPEN_MAX


def try_setsockopt(sock: Any, level: int, option: int, value: int) -> None:
    """Set a socket option, and ignore the error if the system rejects it."""
    with suppress(OSError):
        sock.setsockopt(level, option, value)


def seconds_left(deadline: float) -> float:
    """Return the seconds until a monotonic `deadline`, or raise TimeoutError if it has passed.

    A timeout per read is not enough, because a peer could trickle bytes forever.
    """
    left = deadline - monotonic()
    if left <= 0:
        raise TimeoutError("timed out")
    return left


def bind_source_ip(sock: Any, ip: str) -> None:
    """Bind an outbound socket to `ip`. Raise OSError if the host does not have that IP."""
    if HAS_DEFER_ACCEPT:  # Linux: choose the port at connect time, so that ephemeral ports do not run out
        try_setsockopt(sock, socket.IPPROTO_IP, _IP_BIND_ADDRESS_NO_PORT, 1)
    sock.bind((ip, 0))


def defer_handshake_ack(sock: Any) -> None:
    """Make a client socket hold back the last packet of the TCP handshake until it has data to send.

    The listener then finds the request line at accept time. This works only on Linux; elsewhere it does
    nothing.
    """
    if HAS_DEFER_ACCEPT:
        try_setsockopt(sock, socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 1)


def unacknowledged_bytes(sock: Any) -> int:
    """Return how many sent bytes the peer's TCP has not acknowledged, or 0 if the system cannot tell."""
    with suppress(OSError):
        return int.from_bytes(fcntl.ioctl(sock.fileno(), termios.TIOCOUTQ, bytes(4)), sys.byteorder)
    with suppress(OSError):
        return int.from_bytes(sock.getsockopt(socket.SOL_SOCKET, _SO_NWRITE, 4), sys.byteorder)
    with suppress(OSError):
        return int.from_bytes(fcntl.ioctl(sock.fileno(), _FIONWRITE, bytes(4)), sys.byteorder)
    return 0


def read_round_trip_s(sock: Any) -> float:
    """Return a TCP connection's shortest round trip, or infinity if the system cannot tell, as all but Linux.

    The kernel measures it, so it includes no time for which either process has waited for a CPU.
    """
    if HAS_DEFER_ACCEPT:
        with suppress(OSError):
            info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCPI_MIN_RTT.stop)
            return int.from_bytes(info[_TCPI_MIN_RTT], sys.byteorder) / 1e6 or inf
    return inf


def has_peer_closed(sock: Any) -> bool:
    """Return whether the peer has closed the connection, even if some of its data is still unread.

    Only Linux detects this at once. Other systems report it later.
    """
    poller = select.poll()
    poller.register(sock.fileno(), _POLLRDHUP)
    return bool(poller.poll(0))


def raise_open_files_limit() -> int:
    """Raise this process's limit on open files as far as the system allows, and return the new limit."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for limit in (hard, _FILES_MACOS):
        with suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
            break
    return open_files_limit()


def open_files_limit() -> int:
    """Return this process's soft limit on open files, or `sys.maxsize` if there is none."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return sys.maxsize if soft == resource.RLIM_INFINITY else soft


INITIAL_OPEN_FILES = open_files_limit()  # before `raise_open_files_limit`; child processes get this limit

"""Portable mode: hide Linux-only features from Python, and imitate the behaviour of macOS and FreeBSD.

`make test-portable` puts this directory on PYTHONPATH, so Python imports this file at startup.
"""

import _socket
import builtins
import errno
import fcntl
import io
import os
import resource
import select
import sys
import termios
import time

LINUX_ONLY = {
    _socket: (
        *("AF_NETLINK", "AF_PACKET", "AF_VSOCK", "IP_BIND_ADDRESS_NO_PORT", "SOCK_CLOEXEC", "SOCK_NONBLOCK"),
        *("SO_DOMAIN", "SO_PEERCRED", "SO_PROTOCOL", "TCP_CORK", "TCP_DEFER_ACCEPT", "TCP_INFO"),
        *("TCP_QUICKACK", "TCP_USER_TIMEOUT"),
    ),
    os: (
        *("eventfd", "getrandom", "memfd_create", "pidfd_open", "pipe2", "posix_fadvise", "posix_fallocate"),
        *("sched_getaffinity", "sched_setaffinity", "setns", "splice", "unshare", "O_PATH", "O_TMPFILE"),
    ),
    resource: ("prlimit",),
    select: tuple(name for name in dir(select) if name.lower().startswith("epoll")),
    time: ("CLOCK_BOOTTIME",),
}
SO_NWRITE, IP_OPTION_24 = 0x1024, 24
PATH_BYTES, FILES = 104, 10_240
OTHER_LOOPBACK = tuple(f"127.0.0.{last}" for last in range(2, 255))
_LinuxSocket = _socket.socket
_ioctl, _getrlimit, _setrlimit = fcntl.ioctl, resource.getrlimit, resource.setrlimit
_posix_spawnp = os.posix_spawnp


class Socket(_LinuxSocket):
    """A socket as macOS has it."""

    __slots__ = ()

    def bind(self, address):
        if self.family == _socket.AF_INET and address[0] in OTHER_LOOPBACK:
            raise OSError(errno.EADDRNOTAVAIL, "Can't assign requested address")
        return super().bind(self._checked(address))

    def connect(self, address):
        return super().connect(self._checked(address))

    def connect_ex(self, address):
        return super().connect_ex(self._checked(address))

    def _checked(self, address):
        if self.family == _socket.AF_UNIX and len(os.fsencode(address)) >= PATH_BYTES:
            raise OSError("AF_UNIX path too long")
        return address

    def _accept(self):
        """Let the new socket wait, or not, as the listening one does."""
        fd, address = super()._accept()
        os.set_blocking(fd, os.get_blocking(self.fileno()))
        return fd, address

    def setsockopt(self, level, option, *value):
        assert (level, option) != (_socket.IPPROTO_IP, IP_OPTION_24), "this is another option on BSD"
        return super().setsockopt(level, option, *value)

    def getsockopt(self, level, option, *size):
        if (level, option) == (_socket.SOL_SOCKET, SO_NWRITE):
            return _ioctl(self.fileno(), termios.TIOCOUTQ, bytes(4))
        return super().getsockopt(level, option, *size)


def ioctl(fd, request, *args):
    if request == termios.TIOCOUTQ:
        raise OSError(errno.ENOTTY, "Inappropriate ioctl for device")
    return _ioctl(fd, request, *args)


def getrlimit(which):
    soft, hard = _getrlimit(which)
    return (soft, resource.RLIM_INFINITY) if which == resource.RLIMIT_NOFILE else (soft, hard)


def setrlimit(which, limits):
    soft, hard = limits
    if which == resource.RLIMIT_NOFILE:
        if soft > FILES:
            raise ValueError("current limit exceeds maximum limit")
        hard = _getrlimit(which)[1]
    _setrlimit(which, (min(soft, hard), hard))


def posix_spawnp(*args, setsid=False, **options):
    if setsid:
        raise NotImplementedError("posix_spawnp: setsid unavailable on this platform")
    return _posix_spawnp(*args, **options)


def without_proc(function):
    """Let a function that takes a path first find nothing in /proc."""

    def found(path=".", *args, **kwargs):
        if isinstance(path, str | os.PathLike) and os.fspath(path).startswith("/proc"):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), os.fspath(path))
        return function(path, *args, **kwargs)

    return found


for module, names in LINUX_ONLY.items():
    for name in names:
        if hasattr(module, name):
            delattr(module, name)
_socket.socket = _socket.SocketType = Socket
fcntl.ioctl, resource.getrlimit, resource.setrlimit = ioctl, getrlimit, setrlimit
soft, hard = _getrlimit(resource.RLIMIT_NOFILE)
_setrlimit(resource.RLIMIT_NOFILE, (min(soft, FILES), hard))
os.posix_spawnp = posix_spawnp
os.process_cpu_count = os.cpu_count  # as `os` defines it where there is no `sched_getaffinity`
select.PIPE_BUF = 512
builtins.open = io.open = without_proc(open)
for name in ("open", "stat", "listdir", "scandir"):
    setattr(os, name, without_proc(getattr(os, name)))
assert "socket" not in sys.modules, "too late: the standard library has its socket already"
os.environ["GEVENT_BACKEND"] = "poll"

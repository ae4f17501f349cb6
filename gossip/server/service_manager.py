"""Find the service manager that the environment names. `features/systemd.py` reports to it."""

from collections.abc import MutableMapping

from gevent import socket
from msgspec import Struct

_SEND_TIMEOUT_S = 1.0
_VARIABLES = ("NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID")


class ServiceManager(Struct, frozen=True):
    """A service manager's notification socket (`@` means abstract) and watchdog timeout, if any."""

    path: str
    watchdog_s: float | None = None

    def send(self, message: str, sock: socket.socket) -> None:
        """Send one datagram through `sock`. Raises OSError if it is not accepted within a second."""
        sock.settimeout(_SEND_TIMEOUT_S)
        sock.connect("\0" + self.path[1:] if self.path.startswith("@") else self.path)
        sock.send(message.encode())


def pop_service_manager(environment: MutableMapping[str, str], pid: int) -> ServiceManager | None:
    """Remove the sd_notify variables from `environment`, and return the manager that they describe, or None.

    Removing them keeps child processes from notifying it. A watchdog that is not meant for `pid` is ignored.
    """
    path, watchdog_us, watched_pid = (environment.pop(name, "") for name in _VARIABLES)
    if not path.startswith(("/", "@")):
        return None
    has_watchdog = watchdog_us.isascii() and watchdog_us.isdigit() and int(watchdog_us) > 0
    is_own_watchdog = watched_pid in ("", str(pid))
    return ServiceManager(path, int(watchdog_us) / 1e6 if has_watchdog and is_own_watchdog else None)

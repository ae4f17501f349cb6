"""Choose a starting node's address, and wait for it if the network is not up yet."""

import os
import signal
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

from gevent import sleep, socket

from gossip.common.addressing import own_address
from gossip.common.addressing.listen import Addresses, ListenRule
from gossip.common.addressing.own_address import Warn
from gossip.common.util.terminal import print_error
from gossip.server.log.queued_stream import queue_standard_error
from gossip.server.service_manager import pop_service_manager

SERVICE_WAIT_S = 60.0  # shorter than systemd's start timeout
_POLL_S = 0.5


def wait_for_addresses(
    rule: ListenRule,
    seeds: Sequence[str],
    warn: Warn = own_address.ignore_warning,
    *,
    is_cancelled: Callable[[], bool] = lambda: False,
) -> Addresses:
    """Return the addresses for `rule`, once its interface or network has one. `warn` receives warnings.

    A service also waits while the host is offline. After `SERVICE_WAIT_S` it exits with status 1, so that it
    does not hold up the boot; systemd then starts it again. SIGTERM or `is_cancelled` ends the wait, and the
    process with status 0.
    """
    if "NOTIFY_SOCKET" in os.environ and _falls_back_to_loopback(rule):
        _wait("waiting for the network to come up", lambda: not own_address.is_offline(), is_cancelled)
    while (addresses := rule.find_addresses(seeds, warn)) is None:
        message = f"waiting for an address: {rule.describe_wait()}"
        _wait(message, lambda: bool(rule.matching_ips()), is_cancelled)
    return addresses


def find_offline_warning(rule: ListenRule | None) -> str:
    """Return a warning if a node with this rule starts on loopback because the host is offline, else ""."""
    if rule is None or not _falls_back_to_loopback(rule):
        return ""
    return f"this host is offline, so 127.0.0.1:{rule.port} is reachable only locally until it is online"


def _falls_back_to_loopback(rule: ListenRule) -> bool:
    """Return whether the host is offline, and the rule names no interface, network or advertised address."""
    return not (rule.selector or rule.advertise) and own_address.is_offline()


def _wait(message: str, is_over: Callable[[], bool], is_cancelled: Callable[[], bool]) -> None:
    """Show `message` and poll `is_over`. Exit on SIGTERM, if cancelled, or at a service's time limit."""
    previous = signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))  # PID 1 has no default action
    try:
        with queue_standard_error():
            print_error(message, "warning")
        _report_status(message)
        deadline = time.monotonic() + SERVICE_WAIT_S
        while not is_over():
            if is_cancelled():
                sys.exit(0)
            if "NOTIFY_SOCKET" in os.environ and time.monotonic() >= deadline:
                sys.exit(1)
            sleep(_POLL_S)
    finally:
        signal.signal(signal.SIGTERM, previous)


def _report_status(message: str) -> None:
    """Show `message` in `systemctl status`, if there is a service manager."""
    if manager := pop_service_manager(dict(os.environ), os.getpid()):
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
            manager.send(f"STATUS={message}", sock)

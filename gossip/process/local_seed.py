"""Move a program's node from loopback to the network of its seed.

A program that joins through `localhost` gets a loopback address, which other hosts cannot reach. That suits a
trial. But if the seed advertises another IP, the cluster is on that network, and the node starts again there.
It keeps its process, and so its lifeline, and its port, by which the program finds it (`client/process.py`).
"""

import os
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from gevent.socket import SOCK_STREAM, getaddrinfo

from gossip.common.addressing.own_address import detect_own_ip, wildcard_addresses
from gossip.common.config.loader import advertised_address
from gossip.common.util.lifeline import STOP_SIGNALS, ProgramState
from gossip.common.util.python_settings import edit_settings_across_exec
from gossip.core.events import Event, PullFinished
from gossip.core.settings import Settings, list_role_tags
from gossip.core.wire.address import Address, is_loopback, split_host_port
from gossip.server.claimant import ask_for_records
from gossip.server.daemon import Daemon
from gossip.server.log.daemon_events import AddressOutdated

if TYPE_CHECKING:
    from gossip.server.net.tls.policy import TlsPolicy


class LocalSeedWatch:
    """Moves the node with `settings`. With `is_wildcard`, it listens on all interfaces afterwards."""

    def __init__(self, settings: Settings, *, is_wildcard: bool) -> None:
        self._settings = settings
        self._is_wildcard = is_wildcard
        self._daemon: Daemon | None = None
        self._new_address: Address | None = None

    def ask_seeds(self, get_tls: Callable[[], TlsPolicy | None]) -> None:
        """Before the start, ask the running seeds for their addresses. Does not return if the node moves."""
        for host, port in map(split_host_port, self._settings.node.join):
            with suppress(OSError, UnicodeError):  # the running node reports such a seed
                for *_, (ip, *_) in getaddrinfo(host.strip("[]"), port, type=SOCK_STREAM):
                    if is_loopback(ip) and (
                        records := ask_for_records(Address(ip, int(port)), None, get_tls())
                    ):
                        self._follow(records[0].address)
                        self.restart_if_moved()

    def start(self, daemon: Daemon) -> None:
        """Stop `daemon` as soon as a seed that starts later advertises an address on another network."""
        self._daemon = daemon

        def handle_event(event: Event) -> None:
            if isinstance(event, PullFinished) and event.against and not daemon.stopping.is_set():
                self._follow(daemon.status().seed_aliases.get(event.peer))
                if self._new_address is not None:
                    daemon.emit(AddressOutdated(self._new_address))
                    daemon.stop()

        daemon.watch(handle_event)

    def _follow(self, advertised: Address | None) -> None:
        if advertised is not None and not is_loopback(ip := detect_own_ip([str(advertised)])):
            self._new_address = Address(ip, advertised_address(self._settings).port)

    def restart_if_moved(self) -> None:
        """Replace this process with a node at the new address, if there is one and the program still runs."""
        address = self._new_address
        if address is None or (self._daemon is not None and self._daemon.program is not ProgramState.RUNNING):
            return
        with edit_settings_across_exec() as settings:
            listen, _ = wildcard_addresses(str(address.port), address.host)
            settings["node"] |= {
                "listen": listen if self._is_wildcard else str(address),
                "advertise": str(address),
            }
            if self._daemon is not None and not self._settings.node.data_dir:
                _keep_tags_and_state(self._daemon, settings)
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGHUP, signal.SIGUSR1, *STOP_SIGNALS})
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])


def _keep_tags_and_state(daemon: Daemon, settings: dict[str, Any]) -> None:
    """Write into `settings` what the program has set since the start, because no snapshot holds it."""
    own = next(view for view in daemon.members() if view.is_own)
    roles = {name for name, _ in list_role_tags(daemon.config.current.checks)}
    settings["tags"] = {name: value for name, value in own.tags.items() if name not in roles}
    settings["node"]["state"] = own.entry.state

"""Restart a node that chose its own IP, once that IP has become the wrong one.

A node's address is its identity: its record, certificate, snapshot and control socket all depend on it. So
the node does not change its address in place. It leaves gracefully and starts again. `address_choice.py`
decides when.
"""

import os
import signal
import sys
from functools import partial

import gevent

from gossip.common.addressing.listen import ListenRule
from gossip.common.config.loader import ConfigError, ConfigSource
from gossip.common.util.python_settings import keep_settings_across_exec
from gossip.common.util.terminal import flush_output, print_error
from gossip.core.snapshot import Snapshot
from gossip.core.wire.address import Address
from gossip.server.commands.overview import list_known_hosts
from gossip.server.daemon import Daemon
from gossip.server.log.daemon_events import AddressOutdated, ConfigWarning
from gossip.server.log.queued_stream import queue_standard_error
from gossip.server.tls_setup import load_tls

_POLL_S = 2.0
_SIGNAL_DELIVERY_S = 0.05  # lets the event loop run the handlers of signals that have already arrived
_CONFIRMATIONS = 3  # consecutive polls, so that a brief change, such as a VPN's restart, is ignored
_FORMER_IP = "_GOSSIPD_FORMER_IP"  # passed to the next start, which may have no snapshot


def _list_member_ips(daemon: Daemon) -> list[str]:
    return [view.entry.address.host for view in list_known_hosts(daemon) if not view.is_own]


class AddressWatch:
    """Stops a node whose IP is outdated, and then starts the program again."""

    def __init__(self, source: ConfigSource) -> None:
        self._source = source
        self._rule = source.listen_rule
        self._former_ip = os.environ.pop(_FORMER_IP, None)
        self._environment = dict(os.environ)  # the node removes systemd's variables
        self.new_ip: str | None = None  # set once the node has been stopped in order to move

    def start(self, daemon: Daemon, snapshot: Snapshot | None) -> None:
        """Watch in the background until `daemon` stops. Does nothing if its IP is given in the settings."""
        if self._former_ip is None and snapshot is not None:
            self._former_ip = snapshot.address.host
        rule = self._rule
        if rule is not None and (rule.selector or not rule.advertise):
            gevent.spawn(self._watch, daemon, rule)

    def _watch(self, daemon: Daemon, rule: ListenRule) -> None:
        from gossip.process.address_choice import AddressChoice  # a node with a fixed IP does not need it

        own = Address.parse(daemon.config.current.node.listen) if rule.selector else daemon.address
        choice = AddressChoice(rule, own.host, self._former_ip, partial(_list_member_ips, daemon))
        self._environment[_FORMER_IP] = own.host
        candidate = None
        polls = 0
        while not daemon.stopping.wait(_POLL_S):
            seeds = daemon.config.current.node.join
            status = daemon.status()
            has_peers = status.members - status.restored > 1 and status.is_reachable
            try:
                better = choice.find_better_ip(seeds, has_peers=has_peers, is_alone=status.members <= 1)
                if better is None and has_peers and daemon.stats().has_remote_request:
                    choice.observe_inbound()
            except OSError:  # out of descriptors; the next poll tries again
                continue
            polls = polls + 1 if better == candidate else 1
            candidate = better
            if better is not None and polls >= _CONFIRMATIONS:
                self._stop_to_move(daemon, rule, Address(better, own.port), is_retry=polls > _CONFIRMATIONS)

    def _stop_to_move(self, daemon: Daemon, rule: ListenRule, address: Address, *, is_retry: bool) -> None:
        """Stop the node, unless its settings or its certificate would keep it from starting again."""
        try:
            settings = self._source.read().settings
            advertised = Address.parse(rule.advertise) if rule.advertise else address
            load_tls(settings.tls, advertised, lambda _: None, allow_invalid_dates=True)
        except ConfigError as error:
            if not is_retry:
                daemon.emit(ConfigWarning(f"cannot restart at the new address {address}: {error}"))
            return
        if daemon.stopping.is_set():
            return
        self.new_ip = address.host
        daemon.emit(AddressOutdated(address))
        if "NOTIFY_SOCKET" in self._environment:
            daemon.supervisor.exit_status = 1
        daemon.stop()

    def cancel_restart(self) -> None:
        """Let the process end instead of starting again, because it was asked to stop while it moved."""
        self.new_ip = None

    def restart_if_moved(self) -> None:
        """Replace this process with a new start of the same command, if the node stopped in order to move.

        Under systemd this returns instead: the unit is already stopping, and exit status 1 restarts it.
        """
        if self.new_ip is None or "NOTIFY_SOCKET" in self._environment:
            return
        if sys.stdin.isatty():
            with queue_standard_error():
                print_error(f"restarting at this host's new address, {self.new_ip}", "info")
        flush_output()
        # From here on, these signals stay pending until the new program can handle them.
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGHUP, signal.SIGUSR1, signal.SIGTERM})
        signal.signal(signal.SIGTERM, signal.SIG_DFL)  # another thread may receive the signal
        gevent.sleep(_SIGNAL_DELIVERY_S)
        if self.new_ip is not None:
            keep_settings_across_exec()
            os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], self._environment)

"""A rolling deploy's connection to one node, which also holds the `RollLock` on that node."""

import getpass
import json
import os
import socket
import sys
import time
from contextlib import closing, suppress
from secrets import token_hex
from threading import RLock
from typing import Any, NamedTuple

from gossip.common.control.client import ControlClient
from gossip.common.control.sockets import SocketError
from gossip.common.control.targets import resolve_target
from gossip.core.text import printable
from gossip.ops.deploy import DeployError
from gossip.ops.deploy.bootstrap import REPLY_TIMEOUT_S, RollLock
from gossip.ops.deploy.fleet import Fleet
from gossip.ops.deploy.member_list import connect_local_node
from gossip.ops.deploy.ssh import BootstrapSession, UnansweredPromptError


class UnavailableError(DeployError):
    """A host's node is not responding, possibly because it is restarting. The request may be retried."""


class HostDownError(UnavailableError):
    """A host that was reachable is shutting down or cannot be reached any more."""


class CommandStillRunningError(DeployError):
    """Another roll has ended, but its command is still running on the host."""


class RollOwner(NamedTuple):
    """The identity of one run of `roll`: a unique `id`, and a `name` by which people can find it."""

    id: str
    name: str

    @classmethod
    def for_this_process(cls) -> RollOwner:
        """Return a new identity, named by user, host, pid and start time."""
        try:
            user = getpass.getuser()
        except KeyError, OSError:  # as in a container
            user = str(os.getuid())
        since = time.strftime("%H:%M:%S UTC", time.gmtime())
        return cls(token_hex(8), f"{user[:32]}@{socket.gethostname()[:64]}, pid {os.getpid()}, since {since}")


class NodeConnection:
    """Sends control requests to the node `address`, and reconnects after a restart, reboot or network outage.

    An empty `destination` means this host, where the node listens at `socket_path` or a default socket. Once
    `lock` has been called, no request is sent without the lock. Thread-safe.
    """

    def __init__(
        self, fleet: Fleet, name: str, address: str, destination: str, socket_path: str = ""
    ) -> None:
        self.destination = destination
        self.boot_id = ""  # as of the last connection
        self.python = sys.executable  # an interpreter on the host
        self.connected_at = 0.0
        self._fleet = fleet
        self._name = name
        self._address = address
        self._local_target = socket_path or address
        self._mutex = RLock()
        self._remote: BootstrapSession | None = None
        self._local_lock = RollLock()  # used if the node needs neither ssh nor sudo
        self._socket = ""  # the path of the node's control socket
        self._owner: dict[str, Any] = {}
        self._is_locked = False

    @property
    def has_lost_lock(self) -> bool:
        """Whether the session that held the lock has ended. The next request takes the lock again."""
        remote = self._remote
        return bool(self._owner) and not (self._is_locked and (remote is None or remote.is_open))

    def lock(self, owner: RollOwner) -> None:
        """Lock the node for `owner`. Raises DeployError, as `request` does."""
        with self._mutex:
            self._owner = {**owner._asdict(), "pid": 0}
            self.request(do="look")

    def record_command(self, pid: int) -> None:
        """Add the pid of the roll's command to the lock, now or else with the next request."""
        with self._mutex, suppress(DeployError):
            self._owner["pid"] = pid
            self._acquire_lock()

    def regain_lock(self) -> None:
        """Reconnect, which takes the lock again. A failure is left for the next request to report."""
        with suppress(DeployError):
            self.request(do="look")

    def request(self, **request: Any) -> dict[str, Any]:
        """Send a control request, which must be safe to repeat, and return the reply.

        Raises UnavailableError, or another DeployError if the host has never been reached or another roll
        has the lock.
        """
        with self._mutex:
            if self._remote is not None:
                with suppress(_SessionEndedError):  # it may have ended long ago
                    return self._request_with_lock(request)
            return self._request_with_lock(request)

    def run_command(self, *line: str) -> str:
        """Run a gossipd shell command on the node and return its first line of output.

        Raises DeployError if the command fails without printing a JSON object.
        """
        reply = self.request(do="run", line=line)
        first_line = str(reply["lines"][0])
        if reply["ok"] or first_line.startswith("{"):
            return first_line
        raise DeployError(first_line)

    def run_health_checks(self) -> dict[str, str | None]:
        """Run the host's health checks now, and return why each fails, or None if it passes.

        Advisory checks that fail are omitted.
        """
        results = json.loads(self.run_command("checks", "--json"))
        advisory = ()
        if any(why is not None for why in results.values()):
            advisory = json.loads(self.run_command("status", "--brief", "--json")).get("advisory_checks", ())
        return {name: why for name, why in results.items() if name not in advisory}

    def close(self) -> None:
        """Release the lock and disconnect."""
        with self._mutex:
            self._local_lock.release()
            if self._remote is not None:
                with suppress(DeployError), closing(self._remote):
                    self._remote.request(unlock=True)
            self._remote = None

    def _request_with_lock(self, request: dict[str, Any]) -> dict[str, Any]:
        if self.has_lost_lock:
            self._send({"do": "look"})  # finds the socket, and proves that this is the right host
            self._acquire_lock()
        return self._send(request)

    def _acquire_lock(self) -> None:
        self._is_locked = False
        if not self.connected_at:
            reply = self._local_lock.acquire(self._socket, self._owner)
        else:
            reply = self._ask_host(lock=self._socket, owner=self._owner)
        if "problem" in reply:
            raise DeployError(reply["problem"])
        if "holder" in reply:
            holder = printable(str(reply["holder"]), 200)
            if reply["pid"]:
                raise CommandStillRunningError(
                    f"the command of a stopped roll ({holder}) is still running as process {reply['pid']}"
                )
            raise DeployError(f"another roll is running on this host ({holder}); wait for it, or stop it")
        self._is_locked = True

    def _send(self, request: dict[str, Any]) -> dict[str, Any]:
        """Send a request over the control socket if that is accessible, and otherwise through a session."""
        try:
            is_direct = not self.destination and self._remote is None
            if is_direct and (sock := connect_local_node(self._local_target, may_change=True)):
                self._socket = str(resolve_target(self._local_target).resolve())  # one lock for all links
                with closing(ControlClient(sock, REPLY_TIMEOUT_S)) as node, self._fleet.on_abort(node.close):
                    return node.request(**request)
        except (SocketError, OSError) as error:
            raise UnavailableError(str(error)) from None
        reply = self._ask_host(node=self._address, request=request)
        if reply.get("leaves"):
            raise HostDownError("the host is shutting down")
        if "problem" in reply:
            raise UnavailableError(reply["problem"])
        self._socket = reply["socket"]
        return reply

    def _ask_host(self, **message: object) -> dict[str, Any]:
        """Send a message to the bootstrap script, connecting if necessary."""
        try:
            if self._remote is None:
                self._remote = self._fleet.connect(self._name, self.destination)
                self._remote.start_heartbeat()
                if self._owner and self.boot_id != self._remote.facts.boot_id:
                    self._owner["pid"] = 0  # after a reboot, the command's pid may belong to a daemon
                self.boot_id = self._remote.facts.boot_id
                self.python = self._remote.facts.python
                self.connected_at = time.monotonic()
            return self._remote.request(**message)
        except DeployError as error:
            self._remote = None
            self._is_locked = False
            if self.connected_at and not isinstance(error, UnansweredPromptError):
                raise _SessionEndedError(str(error)) from None
            raise


class _SessionEndedError(HostDownError):
    """The ssh session has ended, or a new one could not be opened."""

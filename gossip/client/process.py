"""A node in a process of its own, which ends with this one.

The node reads from a pipe that only this process holds open. The system closes it however this process ends,
and then the node dies, too (`--until-eof`). Its warnings go to the logger `gossip`. After SIGTERM or SIGHUP
the nodes of a program leave, and then it ends as it would have.
"""

from __future__ import annotations

import ctypes
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from types import FrameType
from typing import IO, TYPE_CHECKING, Any

from gossip.client.addresses import bind_candidates, can_bind, expand_port_range
from gossip.client.arguments import SettingsBySection
from gossip.client.callbacks import LOG
from gossip.client.connection import connect_to_node, to_native_socket
from gossip.client.members import NodeFailed, NodeGone
from gossip.client.node_log import start_log_forwarding
from gossip.client.subprocesses import gossipd_command, last_line, wait_or_kill
from gossip.control.client import ControlClient
from gossip.util.program import FROM_PYTHON_OPTION

# Signals.

if TYPE_CHECKING:
    from asyncio import Task


_START_TIMEOUT_S = 60.0  # a busy machine needs long to start a program
_POLL_S = 0.005
_STOP_TIMEOUT_S = 65.0  # longer than node.shutdown_s may be
_CLIENTS_MAX = 1000  # each process that is forked is one, too
_running: set[NodeProcess] = set()  # those whose pipe is open here


class NodeProcess:
    """A node's process. `address` is the node's, and `where` its control socket or address."""

    address: str
    where: str

    def __init__(self, settings: SettingsBySection, resolve_timeout_s: float = 2.0) -> None:
        """Choose a place for a node with these settings; without `node.listen` it is any free port.

        The names of members to join may take `names_s`. Raise NodeFailed if there is no place.
        """
        # Without a section `log`, what it writes goes to the logger `gossip`.
        log = settings.get("log", {"level": "warning", "levels": ["pull=error"]})
        control = {"max_clients": _CLIENTS_MAX, **settings.get("control", {})}
        self._node = dict(settings["node"])
        if isinstance(join := self._node.get("join"), list | tuple):
            self._node["join"] = [address for text in join for address in expand_port_range(str(text))]
        self._settings = {**settings, "log": log, "control": control, "node": self._node}
        self._socket = control.get("socket", "auto")
        if not self._socket:
            raise NodeFailed('control.socket = "": a Cluster needs that socket; leave this setting out')
        self._popen: subprocess.Popen[bytes] | None = None
        self._lifeline, self._parent_pid = -1, os.getpid()
        self._is_stopping = False
        self._bind_addresses = bind_candidates(
            self._node, bool(settings.get("tls", {}).get("secret")), resolve_timeout_s
        )
        if not self._choose_next_address():
            raise NodeFailed(f"listen={self._node['listen']!r}: all of these ports are in use")
        install_signal_handlers()
        if getattr(sys.modules.get("uwsgi"), "masterpid", int)() == os.getpid():
            told = (
                "uWSGI's first process ends without a word to Python, and %s will be taken for dead: set %s"
            )
            LOG.warning(told, self.address, "lazy-apps = true")

    @property
    def pid(self) -> int:
        """The process; 0 before it has started."""
        return 0 if self._popen is None else self._popen.pid

    @property
    def is_own(self) -> bool:
        """Whether this process has started it, and not one that this was forked from."""
        return self._parent_pid == os.getpid()

    def start(self) -> ControlClient:
        """Start the node, and return a connection once it answers; raise NodeFailed with what it says."""
        with closing(self._bind_addresses):
            while True:
                try:
                    return self._start()
                except NodeFailed:
                    if self._is_stopping or can_bind(self._node["listen"]) or not self._choose_next_address():
                        raise

    def _choose_next_address(self) -> bool:
        place = next(self._bind_addresses, None)
        if place is not None:
            self._node["listen"], self._node["advertise"] = place
            self.address = place[1] or place[0]
            self.where = self.address if self._socket == "auto" else str(self._socket)
        return place is not None

    # Its life.

    def _start(self) -> ControlClient:
        reading, self._lifeline = os.pipe()
        _running.add(self)
        log, theirs = socket.socketpair()
        try:
            with _anonymous_file() as output:
                # In a session of its own, a Ctrl-C at the terminal is not for the node.
                self._popen = subprocess.Popen(
                    gossipd_command("--until-eof", f"{FROM_PYTHON_OPTION}={json.dumps(self._settings)}"),
                    stdin=reading,
                    stdout=theirs.fileno(),
                    stderr=output,
                    start_new_session=True,
                )
                link = self._connect(self._popen, output.fileno())
            start_log_forwarding(to_native_socket(log))
            return link
        except BaseException:
            log.close()
            self._close_lifeline()
            raise
        finally:
            theirs.close()
            os.close(reading)

    def _connect(self, popen: subprocess.Popen[bytes], output: int) -> ControlClient:
        """Wait until the node answers; raise NodeFailed if it ends first."""
        deadline = time.monotonic() + _START_TIMEOUT_S
        while popen.poll() is None and time.monotonic() < deadline:
            if self._is_stopping:
                popen.terminate()
            with suppress(NodeGone):
                link = connect_to_node(self.where)
                if link.pid == popen.pid:
                    return link
                link.close()  # another node is at this address, as ours will say
            time.sleep(_POLL_S)
        if popen.poll() is None:
            popen.kill()
            popen.wait()
            raise NodeFailed(
                f"the node at {self.address} opened no control socket within {_START_TIMEOUT_S:g} s"
            )
        said = last_line(os.pread(output, 65_536, 0))
        why = said.removeprefix("gossipd: ") or f"exit status {popen.returncode}"
        raise NodeFailed(f"the node at {self.address} didn't start: {why}")

    def begin_stop(self) -> None:
        """Let the node leave the cluster in order, and return at once."""
        self._is_stopping = True
        if self._popen is not None:
            self._popen.terminate()

    def wait_for_exit(self) -> None:
        """Wait until the node has ended. It takes no lock: a signal may have interrupted who holds it."""
        if self._popen is None:
            return
        if not hasattr(os, "waitid"):  # macOS with Python 3.12 or earlier
            wait_or_kill(self._popen, _STOP_TIMEOUT_S)
            return
        with suppress(ChildProcessError):  # it was waited for already
            os.waitid(os.P_PID, self._popen.pid, os.WEXITED | os.WNOWAIT)

    def stop(self) -> None:
        self.begin_stop()
        if self._popen is None:
            return
        wait_or_kill(self._popen, _STOP_TIMEOUT_S)
        self._close_lifeline()

    def _close_lifeline(self) -> None:
        with suppress(KeyError):  # another thread has done it
            _running.remove(self)
            os.close(self._lifeline)

    def release_after_fork(self) -> None:
        """Hold the node no longer: it has to die with the process that started it."""
        self._close_lifeline()
        if self._popen is not None:
            self._popen.returncode = 0  # it is no child of this process


# What it says, and its end.


def _anonymous_file() -> IO[bytes]:
    """Return a file in memory, as a container may have no folder to write to; only Linux has such files."""
    if hasattr(os, "memfd_create"):
        return os.fdopen(os.memfd_create("gossipd"), "w+b")
    return tempfile.TemporaryFile()


def stop_own_nodes() -> None:
    own = [each for each in list(_running) if each.is_own]
    for process in own:
        process.begin_stop()
    for process in own:
        process.wait_for_exit()


def release_inherited_nodes() -> None:
    """Leave all nodes to the processes that have started them. After a fork in C, nobody else does it."""
    for process in [each for each in list(_running) if not each.is_own]:
        process.release_after_fork()


_shutdown_tasks: set[Task[None]] = set()  # a loop alone doesn't keep its tasks


def install_signal_handlers() -> None:
    """Let the nodes of this program leave before a signal ends it, unless it handles the signal itself."""
    if threading.current_thread() is not threading.main_thread():
        return  # Python lets no other one set a handler
    for number in (signal.SIGTERM, signal.SIGHUP):
        before: Any = signal.getsignal(number)
        if before == signal.SIG_DFL and not _is_handled_in_c(number):
            signal.signal(number, _stop_nodes_and_exit)
        elif getattr(before, "__module__", "") == "uvicorn.server":
            signal.signal(number, partial(_exit_after_uvicorn, before))


def _is_handled_in_c(number: int) -> bool:
    """Tell whether a program such as uWSGI handles a signal, or ignores it, without a word to Python."""
    python = getattr(ctypes, "pythonapi", None)  # PyPy has none
    if python is None:
        return False
    python.PyOS_getsig.restype = ctypes.c_void_p
    return python.PyOS_getsig(number) is not None


def _stop_nodes_and_exit(number: int, frame: FrameType | None = None) -> None:
    signal.signal(number, signal.SIG_DFL)  # a second one ends the program at once
    stop_own_nodes()
    signal.raise_signal(number)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {number})
    os._exit(128 + number)  # process 1 of a container survives its own signals


def _exit_after_uvicorn(
    handler: Callable[[int, FrameType | None], None], number: int, frame: FrameType | None
) -> None:
    """Let uvicorn answer its last requests.

    Then it takes its handler away and sends itself the signal again, which would end the program there. So
    that has to wait until the event loop ends.
    """
    import asyncio  # 35 ms and 6 MiB, for programs without it

    async def end_with_the_loop() -> None:
        try:
            await asyncio.Future()
        finally:
            _stop_nodes_and_exit(number)

    handler(number, frame)
    if not _shutdown_tasks:
        signal.pthread_sigmask(signal.SIG_BLOCK, {number})
        _shutdown_tasks.add(asyncio.get_running_loop().create_task(end_with_the_loop()))


def _after_fork() -> None:
    """Leave the nodes to the parent, and let signals end this at once, even if it computes in C."""
    release_inherited_nodes()
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is _stop_nodes_and_exit:
            signal.signal(number, signal.SIG_DFL)


os.register_at_fork(after_in_child=_after_fork)

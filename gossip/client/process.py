"""Run a program's own node as a child process that cannot outlive the program.

The node's standard input is a pipe, the lifeline, whose write end only this process holds. However this
process ends, the kernel closes the pipe and the node dies too (`--until-eof`). A forked child must close its
copy of the lifeline, or it would keep the node alive. A message on the lifeline makes the node leave; signals
do not stop it (`process/parent.py`).

The node's JSON log is forwarded to the Python logger `gossip`. `addresses` chooses its address, and `signals`
lets it leave gracefully when the program receives SIGTERM or SIGHUP.
"""

import json
import logging
import os
import signal
import socket
import subprocess
import sys
import threading
import time
import traceback
from contextlib import closing, suppress
from itertools import chain
from time import monotonic
from typing import Any

from gossip.client.addresses import bind_candidates, can_bind, expand_port_range
from gossip.client.arguments import SettingsBySection
from gossip.client.callbacks import LOG
from gossip.client.connection import connect_to_node, to_native_socket
from gossip.client.members import NodeFailed, NodeGone
from gossip.client.signals import run_before_fatal_signal
from gossip.client.subprocesses import GOSSIPD_SCRIPT, gossipd_command, last_line, wait_or_kill
from gossip.common.addressing.listen import normalize_listen, parse_listen_rule
from gossip.common.control.client import ControlClient
from gossip.common.control.targets import list_sockets
from gossip.common.util.lifeline import ALL_IPS, ANY_IP, ANY_PORT, EMBEDDED_OPTION, ProgramState
from gossip.common.util.memory_file import open_memory_file
from gossip.common.util.python_settings import format_settings_option
from gossip.core.bounded_dict import put_bounded
from gossip.core.text import format_count, printable
from gossip.core.wire.address import try_parse_address

_START_TIMEOUT_S = 60.0  # starting a program on a busy host can take this long
_POLL_S = 0.005
_STOP_TIMEOUT_S = 65.0  # longer than the maximum of node.shutdown_s
_running: set[NodeProcess] = set()  # the nodes whose lifeline is open in this process
_COMMON_FIELDS = ("ts", "level", "event", "node", "id", "repeated")
_INFO_EVENTS = ("member_blacklisted", "member_unreachable")  # reported by events() already
_DEDUPLICATE_S = 60.0  # a node repeats its warning each time it cannot find a seed
_REMEMBERED_MAX = 256  # messages; peers can cause any number of different ones


class NodeProcess:
    """A node's child process.

    `address` is the node's advertised address. `where` is what `connect_to_node` takes: the same address, or
    the path of the control socket if one is configured. Both change if `start` retries, or the node moves.
    """

    address: str
    where: str
    exit_error: BaseException | None = None  # what ended the program, or its `with` block

    def __init__(self, settings: SettingsBySection, resolve_timeout_s: float = 2.0) -> None:
        """Choose the node's address and install the signal handlers. The process is not started yet.

        `resolve_timeout_s` limits the DNS lookups of the seeds. Raise NodeFailed if no port of the range is
        free, the range is invalid, the control socket is disabled, or the program is packed.
        """
        if not GOSSIPD_SCRIPT.is_file():
            raise NodeFailed(
                f"the node needs {GOSSIPD_SCRIPT}, which a packed program (PyInstaller, zipapp) lacks; "
                "run gossipd on the host, and use Cluster.attach()"
            )
        # Without a section `log`, the node writes its warnings to stdout, which goes to the logger `gossip`.
        log = settings.get("log", {"level": "warning", "levels": ["pull=error", "control=warning"]})
        if isinstance(log, dict) and log.get("format") == "console" and log.get("file", "") in ("", "-"):
            log = {**log, "format": "json"}  # `node_log` parses the lines, and makes them readable itself
        self._node = dict(settings["node"])
        if isinstance(join := self._node.get("join"), list | tuple):
            self._node["join"] = [address for text in join for address in expand_port_range(str(text))]
        self._options = ["--until-eof", EMBEDDED_OPTION]
        listen = str(self._node.get("listen", ""))
        if not listen or len(expand_port_range(listen)) > 1:
            self._options.append(ANY_PORT)
        chooses_ip = self._node.get("join") and not self._node.get("advertise") and _is_without_ip(listen)
        self._settings = {**settings, "log": log, "node": self._node}
        self._socket = settings.get("control", {}).get("socket", "auto")
        if not self._socket:
            raise NodeFailed('control.socket = "": a Cluster needs that socket; leave this setting out')
        self._popen: subprocess.Popen[bytes] | None = None
        self._lifeline = -1
        self._lifeline_read_end = -1  # stays open, so that a message to a dead node causes no SIGPIPE
        self._parent_pid = os.getpid()
        self._is_stopping = False
        self._bind_addresses = bind_candidates(
            self._node, bool(settings.get("tls", {}).get("secret")), resolve_timeout_s
        )
        if not self._choose_next_address():
            raise NodeFailed(f"listen={self._node['listen']!r}: all of these ports are in use")
        address = try_parse_address(self.address)
        self._may_move = bool(chooses_ip and address and address.is_loopback)
        if self._may_move:
            self._options.append(ALL_IPS if listen else ANY_IP)
        install_signal_handlers()
        if _is_uwsgi_master():
            warning = (
                "uWSGI's master process exits without notifying Python, so %s will be reported dead: set %s"
            )
            LOG.warning(warning, self.address, "lazy-apps = true")

    @property
    def pid(self) -> int:
        """The node's process id, or 0 before it is started."""
        return 0 if self._popen is None else self._popen.pid

    @property
    def is_own(self) -> bool:
        """Whether the current process owns the node, rather than having inherited it through a fork."""
        return self._parent_pid == os.getpid()

    def start(self) -> ControlClient:
        """Start the node and return a connection to its control socket.

        If another program took the port meanwhile, retry with the next candidate address. Raise NodeFailed
        with the node's error message otherwise.
        """
        with closing(self._bind_addresses):
            while True:
                try:
                    return self._start()
                except NodeFailed:
                    if self._is_stopping or can_bind(self._node["listen"]) or not self._choose_next_address():
                        raise

    def _choose_next_address(self) -> bool:
        """Put the next candidate address into the node's settings. Return False if there is none left."""
        candidate = next(self._bind_addresses, None)
        if candidate is None:
            return False
        listen, advertise = candidate
        self._node["listen"] = listen
        self._node["advertise"] = advertise
        self._set_address(advertise or listen)
        return True

    def _set_address(self, address: str) -> None:
        self.address = address
        self.where = address if self._socket == "auto" else str(self._socket)

    def _start(self) -> ControlClient:
        """Make one attempt to spawn the node, connect to it and forward its log. Raise NodeFailed."""
        self._lifeline_read_end, self._lifeline = os.pipe()
        _running.add(self)
        if self._is_stopping:  # there was no lifeline for the message yet
            self.begin_stop()
        log, node_stdout = socket.socketpair()
        try:
            with open_memory_file() as stderr, open_memory_file() as settings:
                settings.write(json.dumps(self._settings).encode())
                settings.flush()
                # A new session keeps Ctrl-C at the terminal from reaching the node.
                self._popen = subprocess.Popen(
                    gossipd_command(*self._options, format_settings_option(settings.fileno())),
                    pass_fds=[settings.fileno()],
                    stdin=self._lifeline_read_end,
                    stdout=node_stdout.fileno(),
                    stderr=stderr,
                    start_new_session=True,
                )
                link = self._connect(self._popen, stderr.fileno())
            start_log_forwarding(to_native_socket(log))
            return link
        except BaseException as error:
            log.close()
            self._close_lifeline()
            if isinstance(error, OSError):  # such as an embedded Python without an interpreter's file
                raise NodeFailed(f"the node at {self.address} didn't start: {error}") from None
            raise
        finally:
            node_stdout.close()

    def _connect(self, popen: subprocess.Popen[bytes], stderr_fd: int) -> ControlClient:
        """Return a connection to the starting node. Raise NodeFailed, with the last line of `stderr_fd`."""
        deadline = time.monotonic() + _START_TIMEOUT_S
        while popen.poll() is None and time.monotonic() < deadline:
            if link := self.find_node():
                return link
            time.sleep(_POLL_S)
        if popen.poll() is None:
            wait_or_kill(popen, 0)
            raise NodeFailed(
                f"the node at {self.address} opened no control socket within {_START_TIMEOUT_S:g} s"
            )
        error_line = last_line(os.pread(stderr_fd, 65_536, 0))
        reason = error_line.removeprefix("gossipd: ") or f"exit status {popen.returncode}"
        raise NodeFailed(f"the node at {self.address} didn't start: {reason}")

    def find_node(self) -> ControlClient | None:
        """Return a connection to this very process, wherever it has moved, or None if it does not answer.

        A child that was forked before the start knows no pid, and takes the node that has the port.
        """
        suffix = f"_{self.address.rpartition(':')[2]}"  # a node that moves keeps its port
        moved = [str(path) for path in list_sockets() if path.stem.endswith(suffix)] if self._may_move else []
        for where in (self.where, *moved):
            with suppress(NodeGone):
                link = connect_to_node(where)
                if self.pid in (0, link.pid):
                    if self._may_move:
                        self._set_address(link.address)
                    return link
                link.close()  # another node has this address or port
        return None

    @property
    def may_be_moving(self) -> bool:
        """Whether a node that does not answer may be starting again at another address."""
        if self._popen is None or not self._may_move:
            return False
        if self.is_own:
            return self._popen.poll() is None
        try:
            os.kill(self.pid, 0)
        except OSError as error:
            return isinstance(error, PermissionError)  # a forked child may have dropped its rights
        return True

    def begin_stop(self, state: ProgramState = ProgramState.FINISHED) -> None:
        """Make the node leave gracefully. Does not wait."""
        if isinstance(self.exit_error, Exception):  # unlike SystemExit or KeyboardInterrupt
            state = ProgramState.FAILED
        self._is_stopping = True
        if self in _running:
            with suppress(OSError):  # another thread has just closed it
                os.write(self._lifeline, state.value)

    def wait_for_exit(self) -> None:
        """Wait a while for the node's exit. Safe in a signal handler, because it avoids Popen's lock."""
        if self._popen is None:
            return
        # A node on a hung disk never exits. gevent patches `time.sleep`, which then fails in a handler.
        options = os.WEXITED | os.WNOWAIT | (os.WNOHANG if hasattr(signal, "sigtimedwait") else 0)
        deadline = time.monotonic() + _STOP_TIMEOUT_S
        with suppress(ChildProcessError):  # already reaped
            while os.waitid(os.P_PID, self._popen.pid, options) is None and time.monotonic() < deadline:
                signal.sigtimedwait((), _POLL_S)

    def stop(self) -> None:
        """Stop the node gracefully and wait for it. Kill it if that takes too long."""
        self.begin_stop()
        if self._popen is None:
            return
        wait_or_kill(self._popen, _STOP_TIMEOUT_S)
        self._close_lifeline()

    def _close_lifeline(self) -> None:
        """Close this process's ends of the lifeline, at most once."""
        with suppress(KeyError):  # already closed
            _running.remove(self)
            os.close(self._lifeline)
            os.close(self._lifeline_read_end)

    def release_after_fork(self) -> None:
        """In a forked child, drop the inherited lifeline, so that the node dies with its real parent."""
        self._close_lifeline()
        if self._popen is not None:
            # Keeps Popen from signalling or awaiting a process that is not our child.
            self._popen.returncode = 0


def _is_without_ip(listen: str) -> bool:
    """Return whether `listen` leaves the choice of the advertised IP to the library."""
    with suppress(ValueError):  # the node reports an invalid value
        rule = parse_listen_rule(expand_port_range(normalize_listen(listen))[0], "") if listen else None
        return not listen or (rule is not None and not rule.selector)
    return False


def refuse_reimported_main() -> None:
    """Raise NodeFailed if `multiprocessing` is importing the main module again.

    It runs the module's top level under the name `__mp_main__`. A function of that module has the same
    globals when a worker calls it later, so the name alone would refuse a worker's own Cluster too. All
    threads count, because `gossip.aio` starts its node in a new one.
    """
    stacks = sys._current_frames().values()  # noqa: SLF001 - documented, despite its name
    for frame, _ in chain.from_iterable(map(traceback.walk_stack, stacks)):
        if frame.f_code.co_name == "<module>" and frame.f_globals.get("__name__") == "__mp_main__":
            raise NodeFailed(
                "multiprocessing is importing the main module again, so each process would start a member; "
                'for one member, create the Cluster under `if __name__ == "__main__":`; for one in each '
                "worker, create it in a function, such as a web app's lifespan handler"
            )


def _is_uwsgi_master() -> bool:
    """Return whether this is uWSGI's master process, which exits without running Python's exit handlers."""
    master_pid = getattr(sys.modules.get("uwsgi"), "masterpid", None)
    return master_pid is not None and master_pid() == os.getpid()


def stop_own_nodes() -> None:
    """Stop all nodes that this process started, in parallel, and wait. Safe in a signal handler."""
    own = [each for each in list(_running) if each.is_own]
    for process in own:
        process.begin_stop()
    for process in own:
        process.wait_for_exit()


def release_inherited_nodes() -> None:
    """Release all nodes inherited through a fork. After a fork in C, this must be called explicitly."""
    for process in [each for each in list(_running) if not each.is_own]:
        process.release_after_fork()


def install_signal_handlers() -> None:
    """Make this program's nodes leave before SIGTERM or SIGHUP ends it. Only works in the main thread."""
    run_before_fatal_signal(stop_own_nodes)


def start_log_forwarding(sock: socket.socket) -> None:
    """Start a thread that logs each line the node writes to `sock`, and closes `sock` at EOF."""
    threading.Thread(target=_forward_log, args=(sock,), name="gossip log", daemon=True).start()


def _forward_log(sock: socket.socket) -> None:
    """Log each event from `sock` as one readable line until EOF, suppressing recent duplicates."""
    logged_at: dict[str, float] = {}  # recent messages, and when each was logged
    with sock, sock.makefile("rb") as lines:
        for line in lines:
            try:
                event = json.loads(line)
                name = event["event"]
                node = event["node"]
                level = event["level"].upper()
            except ValueError, LookupError, TypeError:  # not an event, so probably output of Python itself
                LOG.error("%s", line.decode("utf-8", "replace").rstrip())
                continue
            message = f"{node}: {_describe_event(event)}"
            now = monotonic()
            if message not in logged_at or now - logged_at[message] >= _DEDUPLICATE_S:
                put_bounded(logged_at, message, now, _REMEMBERED_MAX)
                LOG.log(logging.INFO if name in _INFO_EVENTS else getattr(logging, level), "%s", message)


def _describe_event(event: dict[str, Any]) -> str:
    """Return a sentence for a warning at the start or about a member, or else the event's name and fields."""
    member = event.get("member")
    if name := event.get("name"):
        member = f"{name} ({member})"
    match event:
        case {"event": "member_ill"}:
            return printable(f"{member} {_describe_health(event)}")
        case {"event": "drain_resumed"}:
            return printable(f"this node {_describe_health(event)}; `gossipd undrain` returns it to service")
        case {"event": "not_called", "address": address}:
            return printable(f"no member connects to this node; open TCP port {address.rpartition(':')[2]}")
        case {"event": "open_to_all", "mend": remedy}:
            return printable(f"anyone who can reach this node can become a member; {remedy}")
        case {"event": "key_exposed", "path": path, "mend": remedy}:
            return printable(f"every user of this host can read {path}; run `{remedy}`")
        case {"event": "join_failed" | "join_unresolved", "name": seed, "reason": reason}:
            detail = f": {event['detail']}" if "detail" in event else ""
            return printable(f"cannot join through {seed} ({reason}{detail}); the node keeps trying")
        case {"event": "config_warning", "reason": reason}:
            return printable(reason)
        case {"event": "role_changed", "change": change, "check": check, "reason": reason}:
            return printable(f"this node has {change} the tags of role check {check} ({reason})")
        case {"event": "member_unsteady", "changes": changes}:
            return printable(f"{member} is flapping: its status changed {changes} times in 5 minutes")
    details = ", ".join(f"{key} {value}" for key, value in event.items() if key not in _COMMON_FIELDS)
    return f"{event['event'].replace('_', ' ')}{details and ': '}{details}"


def _describe_health(event: dict[str, Any]) -> str:
    """Return the predicate for a `member_ill` event. The shell's wording would load msgspec and the core."""
    parts = []
    if (drained := event.get("drained")) is not None:
        parts.append(f"is drained: {drained}" if drained else "is drained")
    for field, verb in (("failing", "is failing"), ("starting", "is starting, and has not passed")):
        for name, why in event.get(field, {}).items():
            check = f"health check {name}" if name else "its health checks"
            parts.append(f"{verb} {check} ({why})" if why else f"{verb} {check}")
    if more := event.get("more_failing"):
        parts.append(f"is failing {format_count(more, 'more health check', 'more health checks')}")
    return "; ".join(parts) or f"is unhealthy: {event.get('why')}"


os.register_at_fork(after_in_child=release_inherited_nodes)

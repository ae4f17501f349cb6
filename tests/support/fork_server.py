"""Start nodes by forking a process that has already imported gossipd: 30 ms each instead of 300.

`fork_server_main.py` is that process. Each child runs its script, such as `gossipd.py`, from the first line.
Another version's script reuses the preloaded dependencies, and imports its own `gossip` package.
Tests of startup itself run `GOSSIPD` directly, so that they get a fresh interpreter.
"""

from __future__ import annotations

import atexit
import ctypes
import json
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from gossip.util.subcommands import SUBCOMMANDS, Needs

_SERVER_SCRIPT = Path(__file__).with_name("fork_server_main.py")
_PR_SET_CHILD_SUBREAPER = 36
# These commands need real threads, so they come from a second server, which is not monkey-patched.
_UNPATCHED = {name for name, command in SUBCOMMANDS.items() if command.needs is Needs.SETTINGS}
# `make test-portable` has all Pythons import support/portable/sitecustomize.py.
PORTABLE = {name: path for name, path in os.environ.items() if name == "PYTHONPATH" and "portable" in path}


def start(command: Sequence[str], *, owns_terminal: bool = False, **popen: Any) -> subprocess.Popen[bytes]:
    """Start a command, through a fork server if it is a Python script.

    With `owns_terminal`, the child's standard input becomes its controlling terminal.
    """
    if command[0] == sys.executable and command[1].endswith(".py"):
        return Forked(command, start_new_session=owns_terminal, **popen)
    return subprocess.Popen([*(["setsid", "--ctty"] if owns_terminal else []), *command], **popen)


def run(command: Sequence[str], typed: str | None = None, **popen: Any) -> subprocess.CompletedProcess[str]:
    """Run a command to its end, and return what it printed; the test's own time limit ends one that hangs."""
    stdin = subprocess.DEVNULL if typed is None else subprocess.PIPE
    streams = {"stdin": stdin, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True, **popen}
    with start(command, **streams) as process:
        try:
            out, err = process.communicate(typed)
        finally:
            process.kill()
    return subprocess.CompletedProcess(command, process.returncode, out, err)


class Forked(subprocess.Popen[bytes]):
    """A `Popen` whose child was forked by the fork server."""

    def _execute_child(  # type: ignore[override]
        self,
        args: Sequence[str],
        _executable: object,
        _preexec_fn: object,
        _close_fds: object,
        _pass_fds: object,
        cwd: Path | None,
        env: Mapping[str, str] | None,
        _startupinfo: object,
        _creationflags: object,
        _shell: object,
        *pipes_and_more: Any,
    ) -> None:
        pipes = pipes_and_more[:6]
        theirs = [fd if fd != -1 else usual for usual, fd in enumerate((pipes[0], pipes[3], pipes[5]))]
        request = {
            "args": args,
            "cwd": str(cwd or Path.cwd()),
            "env": dict(os.environ if env is None else env),
            "owns_terminal": pipes_and_more[11],
        }
        server = _unpatched_server if _UNPATCHED.intersection(args[2:3]) else _patched_server
        self.pid = server.fork(request, theirs)
        self._child_created = True
        self._close_pipe_fds(*pipes)  # type: ignore[attr-defined]


class _ForkServer:
    def __init__(self, kind: str) -> None:
        self._kind = kind
        self._lock = threading.Lock()
        self._popen: subprocess.Popen[bytes] | None = None
        # Made with the module: a test that counts descriptors may be the first that starts something.
        self._sock, self._theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        atexit.register(self._close)

    def _open(self) -> None:
        env = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
        self._popen = subprocess.Popen(
            [sys.executable, _SERVER_SCRIPT, self._kind],
            env=env | {"LC_ALL": "C.UTF-8"} | PORTABLE,
            stdin=self._theirs,
        )
        self._theirs.close()

    def fork(self, request: Mapping[str, object], descriptors: Sequence[int]) -> int:
        """Fork a child and return its pid. This process adopts the child, and so can wait for it."""
        prctl = ctypes.CDLL(None).prctl
        with self._lock:
            if self._popen is None:
                self._open()
            prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
            socket.send_fds(self._sock, [json.dumps(request).encode()], descriptors)
            pid = self._sock.recv(100)
            assert self._sock.recv(100) == b"yours", "the fork server has exited; its standard error says why"
            prctl(_PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)
        return int(pid)

    def _close(self) -> None:
        self._sock.close()
        self._theirs.close()  # still open if nothing was forked
        if self._popen is not None:
            self._popen.wait()


_patched_server = _ForkServer("patched")
_unpatched_server = _ForkServer("unpatched")

"""Start the programs that a test needs, such as `gossipd.py`."""

import os
import subprocess
from collections.abc import Sequence
from typing import Any

# `make test-portable` has all Pythons import support/portable/sitecustomize.py.
PORTABLE = {name: path for name, path in os.environ.items() if name == "PYTHONPATH" and "portable" in path}


def start(command: Sequence[str], *, owns_terminal: bool = False, **popen: Any) -> subprocess.Popen[bytes]:
    """Start a command. With `owns_terminal`, its standard input becomes its controlling terminal."""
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

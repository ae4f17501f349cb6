"""Helpers for running gossipd as a subprocess, shared by the library and the load tester."""

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

GOSSIPD_SCRIPT: Final = Path(__file__).resolve().parents[2] / "gossipd.py"

_KILL_WAIT_S = 2.0


def gossipd_command(*arguments: str, program: Path = GOSSIPD_SCRIPT) -> list[str]:
    """Return the command line that runs gossipd with `arguments` under the current Python interpreter."""
    return [_python_executable(), str(program), *arguments]


def _python_executable() -> str:
    """Return the path of the interpreter. Under an embedding server like uWSGI, `sys.executable` is not."""
    if "python" in os.path.basename(sys.executable or ""):
        return sys.executable
    return os.path.join(sys.exec_prefix, "bin", f"python3.{sys.version_info.minor}")  # python3 may be older


def last_line(output: bytes) -> str:
    """Return the last non-empty line of a process's output, which usually holds its error message."""
    return output.decode("utf-8", "replace").strip().rpartition("\n")[2]


def wait_or_kill(process: Any, within_s: float) -> int | None:
    """Wait for a Popen (gevent's or the standard one) and return its exit status.

    If it still runs after `within_s`, kill it and return None.
    """
    try:
        return int(process.wait(within_s))
    except subprocess.TimeoutExpired:
        process.kill()
        with suppress(subprocess.TimeoutExpired):  # it waits for a hung disk
            process.wait(_KILL_WAIT_S)
        return None

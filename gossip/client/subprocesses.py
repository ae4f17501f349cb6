"""TODO: split from gossip/client/process.py."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

# Signals.

if TYPE_CHECKING:
    pass


# A node as a process of its own: what starts it, what it said last, and its end.

GOSSIPD_SCRIPT: Final = Path(__file__).resolve().parents[2] / "gossipd.py"


def gossipd_command(*arguments: str, program: Path = GOSSIPD_SCRIPT) -> list[str]:
    """Return what runs gossipd with these arguments, in the Python that runs now."""
    return [_python_executable(), str(program), *arguments]


def _python_executable() -> str:
    """Return this Python; in a server that embeds it, such as uWSGI, `sys.executable` is that server."""
    if "python" in os.path.basename(sys.executable or "") or "pypy" in os.path.basename(sys.executable or ""):
        return sys.executable
    return os.path.join(sys.exec_prefix, "bin", "python3")


def last_line(said: bytes) -> str:
    return said.decode("utf-8", "replace").strip().rpartition("\n")[2]


def wait_or_kill(process: Any, within_s: float) -> int | None:
    """Return the status of a process, gevent's or Python's, once it ends; None if it had to be killed."""
    try:
        return int(process.wait(within_s))
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
        return None

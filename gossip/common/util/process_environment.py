"""Read the environment of another process, such as a running node."""

import os
from pathlib import Path


def read_environment(pid: int) -> dict[str, str] | None:
    """Return the variables that a process started with, or None without /proc or the permission."""
    try:
        entries = os.fsdecode(Path(f"/proc/{pid}/environ").read_bytes()).split("\0")
    except OSError:
        return None
    return {name: value for name, _, value in (entry.partition("=") for entry in entries) if name}

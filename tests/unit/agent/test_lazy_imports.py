"""A lazily imported module behaves like the real one."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]


def _run(program: str) -> str:
    """Run a program after the patch, and return what it prints."""
    command = [sys.executable, "-c", f"import gossipd\ngossipd.patch()\n{program}"]
    return subprocess.run(command, cwd=ROOT, stdin=subprocess.DEVNULL, stdout=-1, check=True).stdout.decode()


def test_a_module_is_imported_when_it_is_used() -> None:
    program = """
import json, sys
from structlog._base import BoundLoggerBase
print(*(name in sys.modules for name in ("json.decoder", "structlog.processors")))
import structlog
print(json.loads("[1]"), structlog.BoundLoggerBase is BoundLoggerBase, "json.decoder" in sys.modules)
"""
    assert _run(program).splitlines() == ["False False", "[1] True True"]


def test_a_module_that_cannot_be_imported_now_can_be_later() -> None:
    program = """
import json, sys
sys.modules["json.decoder"] = None
try:
    json.loads
except ImportError:
    del sys.modules["json.decoder"]
print(json.loads("[1]"))
"""
    assert _run(program) == "[1]\n"

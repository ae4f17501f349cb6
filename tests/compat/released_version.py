"""The latest release, as a program that runs beside today's.

`released/` has its source, because CI and some clones have no history. To make a new release the baseline:

    git archive COMMIT gossipd.py gossip config | xz -9 > tests/compat/released/gossipd-COMMIT.tar.xz

Delete the former archive, and name the release in `tools/launcher.py` and `CHANGELOG.md`.
Record its data as `record_data.py` explains, and its contract as `promises.py` does. Empty `differences.toml`
and `ADDITIONS` in `test_additions.py`.
"""

import os
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

from tests.support.processes import ROOT, Node, Process
from tools.launcher import BASELINE_COMMIT, BASELINE_VERSION, unpack_release

FOLDER = Path(__file__).with_name("released")
_UNPACKED = ROOT / ".pytest_cache" / "released"  # shared by all workers and runs, and so is the bytecode


def folder_of(commit: str) -> Path:
    """Return where `unpack` puts the files of a version."""
    return _UNPACKED / commit


def unpack(commit: str) -> Path:
    """Put a version's files where its programs find them, and return their folder."""
    if not folder_of(commit).exists():
        _UNPACKED.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=_UNPACKED) as staging:
            unpack_release(commit, Path(staging, commit))
            with suppress(OSError):  # another worker was faster
                Path(staging, commit).rename(folder_of(commit))
    return folder_of(commit)


def run_there(commit: str, *command: str | Path, text: str = "") -> str:
    """Run a Python file or module with the library of a version, and return what it prints."""
    folder = unpack(commit)
    environment = {**os.environ, "PYTHONPATH": str(folder)}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    done = subprocess.run(
        [sys.executable, *command], env=environment, cwd=folder, input=text, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


class PreviousRelease(Node):
    """A node of the latest release."""

    version = BASELINE_VERSION
    commit = BASELINE_COMMIT
    program = (sys.executable, str(folder_of(commit) / "gossipd.py"))

    def __init__(self, *args: object, **popen: object) -> None:
        unpack(self.commit)
        super().__init__(*args, **popen)

    def kill(self) -> None:
        Process.kill(self)  # today's schema may want more of each event


PREVIOUS = PreviousRelease

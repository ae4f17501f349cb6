"""The released versions, as programs that run beside today's.

`released/` has their sources, because CI and some clones have no history. The archives of the older versions
omit the simulator and the web UI. To add a release:

    git archive COMMIT gossipd.py gossip config | xz -9 > tests/compat/released/gossipd-COMMIT.tar.xz

Then add its class to `ALL_RELEASED`, and its commit to `tools/launcher.py` and `docs/internals/RELEASES.md`.
Record its contract as `promises.py` explains, and empty `differences.toml` and `ADDITIONS` in
`test_additions.py`, because it is the new baseline.

Behaviour is compared only with the baseline, `PREVIOUS`. Stored data is opened for `ALL_RELEASED`.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

from tests.support.processes import ROOT, Node, Process
from tools.launcher import unpack_release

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


class Released(Node):
    """A node of the first released version."""

    commit = "7677a42"
    program = (sys.executable, str(folder_of(commit) / "gossipd.py"))

    def __init__(self, *args: object, **popen: object) -> None:
        unpack(self.commit)
        super().__init__(*args, **popen)

    def kill(self) -> None:
        Process.kill(self)  # today's schema may want more of each event


class LaterReleased(Released):
    """A node of the second one."""

    commit = "478c47e"
    program = (sys.executable, str(folder_of(commit) / "gossipd.py"))


class Version030(Released):
    """A node of version 0.3.0."""

    commit = "4a20169"
    program = (sys.executable, str(folder_of(commit) / "gossipd.py"))


class Version051(Released):
    """A node of version 0.5.1."""

    commit = "22c545da"
    program = (sys.executable, str(folder_of(commit) / "gossipd.py"))


class Version070(Released):
    """A node of version 0.7.0."""

    commit = "c56cba75"
    program = (sys.executable, str(folder_of(commit) / "gossipd.py"))


class Version080(Released):
    """A node of version 0.8.0."""

    commit = "5e872c5a"
    program = (sys.executable, str(folder_of(commit) / "gossipd.py"))


class Version090(Released):
    """A node of version 0.9.0."""

    commit = "1f04671e"
    program = (sys.executable, str(folder_of(commit) / "gossipd.py"))


class Version0100(Released):
    """A node of version 0.10.0."""

    commit = "e155e064"
    program = (sys.executable, str(folder_of(commit) / "gossipd.py"))


class Version0110(Released):
    """A node of version 0.11.0."""

    commit = "2d92441f"
    program = (sys.executable, str(folder_of(commit) / "gossipd.py"))


class Version0120(Released):
    """A node of version 0.12.0."""

    commit = "65729dd5"
    program = (sys.executable, str(folder_of(commit) / "gossipd.py"))


class Version0130(Released):
    """A node of version 0.13.0."""

    commit = "a65c9191"
    program = (sys.executable, str(folder_of(commit) / "gossipd.py"))


class Version0140(Released):
    """A node of version 0.14.0."""

    commit = "d4577183"
    program = (sys.executable, str(folder_of(commit) / "gossipd.py"))


class Version0150(Released):
    """A node of version 0.15.0."""

    commit = "9e268b56"
    program = (sys.executable, str(folder_of(commit) / "gossipd.py"))


class Version0160(Released):
    """A node of version 0.16.0."""

    version = "0.16.0"
    commit = "82f057d0"
    program = (sys.executable, str(folder_of(commit) / "gossipd.py"))


ALL_RELEASED = (
    Released,
    LaterReleased,
    Version030,
    Version051,
    Version070,
    Version080,
    Version090,
    Version0100,
    Version0110,
    Version0120,
    Version0130,
    Version0140,
    Version0150,
    Version0160,
)
PREVIOUS = ALL_RELEASED[-1]

"""The benchmarks run the release that their tables name."""

import os
import subprocess
import sys

import pytest

from tests.compat.released_version import PREVIOUS, run_there
from tests.support.processes import ROOT

_UNPACK = "import pathlib, sys, tools.launcher as tool; tool.unpack_baseline(pathlib.Path(sys.argv[1]))"


def unpack(wanted, directory):
    command = (sys.executable, "-c", _UNPACK, directory)
    env = os.environ | {"GOSSIPD_BASELINE": wanted}
    return subprocess.run(command, cwd=ROOT, env=env, capture_output=True, text=True, check=False)


def test_the_default_is_the_latest_release(tmp_path):
    assert unpack("", tmp_path).stderr == ""
    (directory,) = tmp_path.iterdir()
    latest = run_there(PREVIOUS.commit, "-c", "from gossip.version import __version__; print(__version__)")
    assert directory.name == latest.strip()
    assert f'__version__ = "{directory.name}"' in (directory / "gossip/version.py").read_text()


@pytest.mark.parametrize("version", ["0.11.0", "0.12.0"])
def test_the_variable_selects_the_release(version, tmp_path):
    assert unpack(version, tmp_path).stderr == ""
    assert f'__version__ = "{version}"' in (tmp_path / version / "gossip/version.py").read_text()


def test_an_unknown_release_is_refused(tmp_path):
    assert "GOSSIPD_BASELINE is 0.12; choose from 0.11.0, 0.12.0" in unpack("0.12", tmp_path).stderr

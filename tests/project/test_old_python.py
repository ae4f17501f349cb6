"""The files that an older Python has to load. `tests/outside/test_old_python.py` tries real interpreters."""

import ast
import subprocess
import sys

import pytest

from tests.support.processes import ROOT

OLDEST_MINOR = {
    "gossipd.py": 6,
    "gossip/__init__.py": 6,
    "gossip/cli/preflight.py": 6,
    "hatch_build.py": 11,
    "gossip/version.py": 11,
    "gossip/common/util/manifest.py": 11,
    "gossip/ops/deploy/bootstrap.py": 11,
    "gossip/ops/deploy/job_runner.py": 11,
}


@pytest.mark.parametrize("name", OLDEST_MINOR)
def test_an_older_python_can_parse_it(name):
    assert ast.parse((ROOT / name).read_text("utf-8"), feature_version=(3, OLDEST_MINOR[name])).body


@pytest.mark.parametrize("start", ["runpy.run_path('gossipd.py', run_name='__main__')", "import gossip"])
def test_the_version_before_the_required_one_is_refused(start):
    required = (ROOT / ".python-version").read_text().strip()
    minor = int(required.partition(".")[2]) - 1
    old = f"sys.hexversion = 0x03{minor:02X}09F0; sys.version = '3.{minor}.9'"
    program = f"import os, runpy, sys; {old}; os.access = lambda *_: False; {start}"  # without a .venv
    ended = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True)
    assert ended.returncode == 1
    assert f"needs Python {required} or later; this is 3.{minor}.9" in ended.stderr.splitlines()[-1]

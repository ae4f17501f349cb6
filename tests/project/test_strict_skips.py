"""In CI, a skipped test fails unless its reason is expected."""

import os
import re
import sys

import pytest

from tests.support import launch
from tests.support.processes import ROOT

SKIPPING_TESTS = """
import pytest

@pytest.fixture
def program():
    pytest.skip("needs nginx")

def test_in_a_fixture(program): ...

def test_in_the_body():
    pytest.skip("needs nginx")

@pytest.mark.skipif(True, reason="needs nginx")
def test_by_a_mark(): ...

@pytest.mark.skipif(True, reason="needs IPv6")
def test_expected(): ...
"""


@pytest.mark.parametrize(
    ("fail_on_skip", "status", "summary"), [("", 0, "5 skipped"), ("1", 1, "1 failed, 1 skipped, 3 errors")]
)
def test_every_kind_of_unexpected_skip_fails_on_request(tmp_path, fail_on_skip, status, summary):
    (tmp_path / "test_some.py").write_text(SKIPPING_TESTS)
    (tmp_path / "test_module.py").write_text("import pytest; pytest.importorskip('no_such_package')")
    options = ["-q", "-p", "tests.conftest", "--continue-on-collection-errors"]
    environment = os.environ | {"PYTHONPATH": str(ROOT), "FAIL_ON_SKIP": fail_on_skip}
    done = launch.run([sys.executable, "-m", "pytest", *options], cwd=tmp_path, env=environment)
    assert done.returncode == status
    assert re.search(rf"^{summary} in ", done.stdout, re.MULTILINE), done.stdout
    assert ("unexpected skip: needs nginx" in done.stdout) == bool(fail_on_skip)

"""What a user sees of pytest itself: its processes, a missing package, and Ctrl-C."""

import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import launch
from tests.support.plugins.interrupt import find_marked_processes
from tests.support.plugins.parallel import count_processes
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S, ROOT

PYTEST = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-p", "xdist", "-p", "timeout"]
ENVIRONMENT = {"PATH": os.environ["PATH"]}
NAMES_ITS_PROCESS = """
import os

def test_it(request):
    with open("ran", "a") as file:
        print(request.path.parent.name, os.environ.get("PYTEST_XDIST_WORKER_COUNT", "own"), file=file)
"""
HANGS = """
import pathlib, subprocess, time, pytest

@pytest.fixture
def node():
    yield
    raise AssertionError("the node has ended")

def test_it(node):
    subprocess.Popen(["sleep", "600"], start_new_session=True)
    pathlib.Path("started").touch()
    time.sleep(600)
"""


@pytest.fixture
def project(tmp_path):
    """A project with this one's settings and plugins for pytest, and no tests."""
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    shutil.copytree(ROOT / "tests/support/plugins", tmp_path / "tests/support/plugins")
    for package in ("tests", "tests/support"):  # or an editable install would supply the real ones
        (tmp_path / package / "__init__.py").touch()
    return tmp_path


def add_test(project, directory, text):
    path = project / "tests" / directory / f"test_{directory}.py"
    path.parent.mkdir()
    path.write_text(text)


def run_pytest(project, *arguments):
    return launch.run([*PYTEST, *arguments], cwd=project, env=ENVIRONMENT)


@pytest.mark.parametrize(
    ("arguments", "ran"),
    [
        ([], ["integration 6", "project 6", "smoke 6", "unit 6"]),
        (["tests/slow/test_slow.py"], ["slow own"]),
        (["-n", "0", "tests/unit"], ["unit own"]),
        (["--pdb", "tests/unit"], ["unit own"]),
    ],
)
def test_a_bare_pytest_runs_the_quick_tests_in_parallel(project, arguments, ran):
    for directory in ("smoke", "integration", "project", "unit", "e2e", "compat", "slow", "outside"):
        add_test(project, directory, NAMES_ITS_PROCESS)
    done = run_pytest(project, *arguments)
    assert done.returncode == 0, done.stdout + done.stderr
    assert sorted((project / "ran").read_text().splitlines()) == ran


def test_each_named_file_gets_a_process_except_for_outside_programs():
    files = sorted(ROOT.glob("tests/project/test_*.py"))
    assert [count_processes(files[:count]) for count in (1, 2, 7)] == [0, 2, 6]
    assert count_processes([ROOT / "tests/outside"]) == 0


@pytest.mark.parametrize(
    "text",
    [
        "import absent.part",
        "def test_it(): import absent",
        "from tests.support.plugins.missing_packages import require_module; require_module('absent')",
    ],
)
def test_a_slower_test_says_what_to_install(project, text):
    add_test(project, "e2e", text)
    done = run_pytest(project, "-q", "tests/e2e/test_e2e.py")
    assert done.stdout.count("needs absent; run: pip install -r requirements/dev.txt\n") == 1
    assert re.search("^1 skipped in ", done.stdout, re.MULTILINE) and "Error" not in done.stdout


@pytest.mark.parametrize(("directory", "module"), [("unit", "absent"), ("e2e", "json.absent")])
def test_any_other_missing_module_is_a_failure(project, directory, module):
    add_test(project, directory, f"def test_it(): import {module}")
    done = run_pytest(project, f"tests/{directory}/test_{directory}.py")
    assert done.returncode == 1 and "ModuleNotFoundError" in done.stdout


def test_without_the_requirements_there_is_one_line(project):
    add_test(project, "unit", "")
    (project / "tests/conftest.py").write_text("import absent")
    done = run_pytest(project)
    assert done.returncode != 0
    assert (done.stdout + done.stderr).strip() == (
        "ERROR: the tests need absent; run: pip install -r requirements.txt"
    )


@pytest.mark.skipif(not Path("/proc/self/environ").exists(), reason="only Linux has /proc")
@pytest.mark.parametrize("processes", ["0", "1"])
def test_ctrl_c_ends_with_a_summary_and_leaves_no_process(project, processes):
    add_test(project, "unit", HANGS)
    with launch.start(
        [*PYTEST, "-q", "-n", processes],
        cwd=project,
        env={**ENVIRONMENT, "STARTED_IN": str(project)},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        process_group=0,
    ) as run:
        try:
            wait_until((project / "started").exists, "the start of the test")
        finally:
            os.killpg(run.pid, signal.SIGINT)
        output = run.communicate(timeout=DEADLINE_S)[0].decode()
    assert run.returncode == pytest.ExitCode.INTERRUPTED
    assert output.splitlines()[-1].startswith("no tests ran in ") and len(output.splitlines()) < 10, output
    wait_until(
        lambda: not find_marked_processes(f"STARTED_IN={project}".encode()), "the end of all processes"
    )

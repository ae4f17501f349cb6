"""Each way to start gossipd on a real older Python either moves to a newer one, or says so in one line."""

import shutil
import subprocess
import sys
import venv

import pytest

from gossip.ops.deploy import bootstrap, job_runner
from tests.outside.programs import conda
from tests.support.deploy.used_clone import copy_project
from tests.support.processes import ROOT

NO_PIP = "PIP=python -c ''"


@pytest.fixture(params=["3.9", "3.11"])
def version(request):
    return request.param


@pytest.fixture
def old(version):
    return conda(f"python={version}", "python3")


@pytest.fixture
def clone(tmp_path):
    return copy_project(tmp_path / "clone")


def run(clone, *command, **options):
    return subprocess.run(command, cwd=clone, capture_output=True, text=True, **options)


def make(clone, pythons, *arguments, **variables):
    """Run make on a host that has only these Pythons."""
    programs = clone.parent / "bin"
    shutil.rmtree(programs, ignore_errors=True)
    programs.mkdir()
    for name in ("make", "sh", "sort", "touch", "rm"):
        (programs / name).symlink_to(shutil.which(name))
    for name, python in pythons.items():
        (programs / name).symlink_to(python)
    return run(clone, "make", NO_PIP, "install", *arguments, env={"PATH": str(programs), **variables})


def test_the_program_and_the_library_name_the_python_that_they_need(clone, old, version):
    needs = f"needs Python 3.14 or later; this is {version}."
    ended = run(clone, old, "gossipd.py", "--version")
    assert ended.returncode == 1 and ended.stderr.startswith(f"gossipd {needs}")
    assert ended.stderr.count("\n") == 1
    for module in ("gossip", "gossip.aio", "gossip.testing"):
        last = run(clone, old, "-c", f"import {module}").stderr.splitlines()[-1]
        assert last.startswith(f"ImportError: gossip {needs}")


def test_the_program_moves_to_a_newer_environment(clone, old):
    venv.create(clone / ".venv", symlinks=True)
    ended = run(clone, old, "gossipd.py", "--version")
    assert (ended.returncode, ended.stdout.split()[:1]) == (0, ["gossipd"]), ended.stderr


def test_an_older_environment_is_reported_ignored_and_replaced(clone, old):
    run(clone, old, "-m", "venv", "--without-pip", ".venv", check=True)
    for python in ([old], [sys.executable, "-S"]):  # the second lacks gevent, so it tries .venv too
        ended = run(clone, *python, "gossipd.py", "--check-config")
        assert ended.stderr.endswith(", from .venv, which `make install` replaces\n")
    unit = run(clone, sys.executable, "gossipd.py", "files", "gossipd.service").stdout
    assert f"ExecStart={sys.executable} " in unit

    refused = make(clone, {"python3": old})
    assert refused.returncode and refused.stderr.startswith("gossipd needs Python 3.14 or later, found 3.")
    assert (clone / ".venv/bin/python").resolve() == old.resolve()

    made = make(clone, {"python3": old, "python3.15": conda("python=3.15", "python3")}, PYTHON=str(old))
    assert "rebuilding .venv, because its Python is older than 3.14" in made.stdout, made.stderr
    assert run(clone, ".venv/bin/python", "-V").stdout.startswith("Python 3.15.")


def test_make_does_not_replace_the_python_that_it_was_told_to_use(clone, old):
    refused = make(clone, {"python3": sys.executable}, f"PYTHON={old}")
    assert refused.returncode and refused.stderr.startswith("gossipd needs Python 3.14 or later")
    assert not (clone / ".venv").exists()


def test_pip_names_the_python_that_the_package_needs():
    ended = run(ROOT, conda("python=3.11", "python3"), "-m", "pip", "install", "--dry-run", "--no-deps", ".")
    assert "requires a different Python" in ended.stderr.splitlines()[-1]


@pytest.mark.parametrize("script", [bootstrap, job_runner])
def test_the_scripts_for_hosts_load_on_debians_python(script):
    load = f"import runpy; runpy.run_path({script.__file__!r})"
    ended = run(ROOT, conda("python=3.11", "python3"), "-I", "-c", load)
    assert (ended.returncode, ended.stderr) == (0, "")

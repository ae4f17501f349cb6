"""`make` keeps a virtual environment that works, and rebuilds any other."""

import os
import shutil
import subprocess
import sys
import venv

import pytest

from tests.support.processes import ROOT

INSTALLS = "pip install -r requirements/node.txt"


def make(clone, *arguments, **variables):
    """Run make with a pip that only prints its arguments, so that no package index is needed."""
    pip = "PIP=python -c 'import sys; print(*sys.argv[1:])' pip install"
    search_path = os.pathsep.join([os.path.dirname(sys.executable), os.environ["PATH"]])
    command = ["make", pip, *arguments]
    environment = {"PATH": search_path, **variables}
    return subprocess.run(command, cwd=clone, env=environment, capture_output=True, text=True)


@pytest.fixture
def clone(tmp_path):
    """A clone in which `make install` has run."""
    directory = tmp_path / "my clone"
    venv.create(directory / ".venv", symlinks=True)
    for name in ("Makefile", "pyproject.toml", "requirements.txt", "requirements", "tools"):
        (directory / name).symlink_to(ROOT / name)
    assert INSTALLS in make(directory, "install").stdout
    return directory


def test_a_working_environment_is_kept(clone):
    for arguments in ([], [f"PYTHON={sys.executable}"], [f"PYTHON={os.path.realpath(sys.executable)}"]):
        made = make(clone, "install", *arguments)
        assert made.stdout == "gossipd is installed; now run:  . .venv/bin/activate\n"


def test_a_moved_environment_is_rebuilt_once(clone, tmp_path):
    moved = clone.rename(tmp_path / "moved")
    made = make(moved, "install")
    assert "rebuilding .venv, because it was moved or copied" in made.stdout
    assert INSTALLS in made.stdout and "--editable" in made.stdout
    subprocess.run([moved / ".venv/bin/pip", "--version"], check=True)
    assert INSTALLS not in make(moved, "install").stdout


def test_a_copy_does_not_use_the_environment_of_the_original(clone, tmp_path):
    copy = shutil.copytree(clone, tmp_path / "copy", symlinks=True)
    assert "it was moved or copied" in make(copy, "--dry-run", "install").stdout


@pytest.mark.parametrize(
    ("damage", "reason"),
    [
        ("mv lib/python3.* lib/python3.10", "its Python was upgraded or removed"),
        ("ln -sf /nowhere bin/python", "its Python was upgraded or removed"),
        ("rm bin/activate", "it is incomplete"),
    ],
)
def test_a_broken_environment_is_rebuilt(clone, damage, reason):
    subprocess.run(damage, shell=True, cwd=clone / ".venv", check=True)
    planned = make(clone, "--dry-run", "run").stdout
    assert f"rebuilding .venv, because {reason}" in planned and INSTALLS in planned


def test_another_python_replaces_the_environment_only_from_the_command_line(clone, tmp_path):
    other = tmp_path / "python"
    other.write_text("#!/bin/sh\necho /opt/python 3.99.0\n")
    other.chmod(0o755)
    assert f"{other} -m venv --clear .venv" in make(clone, "--dry-run", "install", f"PYTHON={other}").stdout
    exported = make(clone, "install", PYTHON=str(other))
    assert exported.stdout == "gossipd is installed; now run:  . .venv/bin/activate\n"
    (clone / ".venv/bin/activate").unlink()
    assert "rebuilding .venv" in make(clone, "--dry-run", "install", PYTHON=str(other)).stdout


def test_an_exported_python_is_preferred_for_a_new_environment(clone, tmp_path):
    python = tmp_path / "my python"
    python.symlink_to(os.path.realpath(sys.executable))
    shutil.rmtree(clone / ".venv")
    assert f"'{python}' -m venv" in make(clone, "--dry-run", "install", PYTHON=f"'{python}'").stdout


def test_a_pyenv_that_lacks_the_version_of_the_clone_still_provides_its_own(clone, tmp_path):
    shims = tmp_path / "shims"
    shims.mkdir()
    (shims / "python3").write_text(f'#!/bin/sh\n[ ! -e .python-version ] && exec {sys.executable} "$@"\n')
    (shims / "python3").chmod(0o755)
    for name in ("make", "sh", "sort"):
        (shims / name).symlink_to(shutil.which(name))
    shutil.copy(ROOT / ".python-version", clone)
    shutil.rmtree(clone / ".venv")
    assert f"{sys.executable} -m venv" in make(clone, "--dry-run", "install", PATH=str(shims)).stdout


def test_a_misspelt_python_fails_and_leaves_the_environment(clone):
    made = make(clone, "install", "PYTHON=pyhton3")
    assert made.returncode != 0 and "pyhton3" in made.stderr
    assert INSTALLS not in make(clone, "install").stdout


def test_the_demo_gets_the_packages_for_dns(clone):
    (clone / ".venv/.installed-extras").unlink()
    assert "-r requirements/dns.txt" in make(clone, "--dry-run", "run").stdout


@pytest.mark.parametrize(
    ("arguments", "is_for_development"),
    [
        (["test"], False),
        (["test", "ARGS=-k tags tests/unit/core tests/smoke"], False),
        (["test", "ARGS=tests/unit tests/e2e/features/web"], True),
        (["test-slow"], True),
        (["lint"], True),
    ],
)
def test_only_the_slower_tests_and_the_tools_get_the_development_packages(
    clone, arguments, is_for_development
):
    planned = make(clone, "--dry-run", *arguments).stdout
    assert "-r requirements.txt" in planned
    assert ("-r requirements/dev.txt" in planned) == is_for_development


def test_a_node_gets_no_test_package(clone):
    assert "requirements.txt" not in make(clone, "--dry-run", "--always-make", "install", "run", "deb").stdout


@pytest.mark.parametrize(
    ("arguments", "directories"),
    [("--ignore=tests/e2e --ignore tests/slow", {"compat"}), ("tests/smoke", {"smoke"})],
)
def test_only_a_named_path_replaces_the_directories_of_a_target(clone, arguments, directories):
    command = make(clone, "--dry-run", "test-slow", f"ARGS={arguments}").stdout.partition("-m pytest")[2]
    collect = f"{sys.executable} -m pytest --collect-only -q {command}"
    listed = subprocess.run(collect, shell=True, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    assert {line.split("/")[1] for line in listed.splitlines() if "::" in line} == directories

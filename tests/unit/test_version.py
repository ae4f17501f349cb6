"""The version: one number in one file, and a suffix that sorts after it for later commits."""

import re
import shutil
import subprocess
import sys
from itertools import pairwise
from pathlib import Path

import pytest
from packaging.version import Version

from gossip import __version__
from tests.support.processes import ROOT

ASK = "from gossip.version import full_version; print(full_version())"


def _git(folder: Path, *arguments: str, at: str = "2026-12-24T09:00:05+02:00") -> None:
    who = ("-c", "user.name=n", "-c", "user.email=e", "-c", "init.defaultBranch=main")
    dates = {"GIT_COMMITTER_DATE": at, "GIT_AUTHOR_DATE": at}
    subprocess.run(["git", "-C", folder, *who, *arguments], check=True, capture_output=True, env=dates)


def _version(folder: Path) -> str:
    asked = subprocess.run(
        [sys.executable, "-c", ASK], cwd=folder, capture_output=True, text=True, check=True
    )
    return asked.stdout.strip()


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    """The parts of a clone that the version needs, with a release that merges a branch."""
    (tmp_path / "gossip").mkdir()
    (tmp_path / "gossip" / "__init__.py").touch()
    own = tmp_path / "gossip" / "version.py"
    own.write_text((ROOT / "gossip" / "version.py").read_text().replace(__version__, "1.9.0"))
    _git(tmp_path, "init")
    _git(tmp_path, "add", ".")
    _git(tmp_path, "commit", "-m", "before")
    _git(tmp_path, "checkout", "-b", "work")
    own.write_text(own.read_text().replace("1.9.0", "1.10.0"))
    _git(tmp_path, "commit", "-am", "new number")
    return tmp_path


def test_the_commit_that_changes_the_number_has_no_suffix(clone: Path) -> None:
    assert _version(clone) == "1.10.0"
    _git(clone, "commit", "--allow-empty", "-m", "more")
    assert _version(clone) == "1.10.0+20261224070005"
    _git(clone, "checkout", "main")
    _git(clone, "merge", "--no-ff", "work")
    assert _version(clone) == "1.10.0"  # all that was merged is in the release
    _git(clone, "commit", "--allow-empty", "-m", "more", at="2026-12-24T10:00:00+02:00")
    assert _version(clone) == "1.10.0+20261224080000"


def test_a_release_can_be_redone_by_editing_the_version_line(clone: Path) -> None:
    _git(clone, "commit", "--allow-empty", "-m", "more")
    own = clone / "gossip" / "version.py"
    own.write_text(own.read_text().replace("  # of ", "  # again, of "))
    _git(clone, "commit", "-am", "all of today")
    assert _version(clone) == "1.10.0"
    own.write_text(own.read_text() + "other = 1\n")
    _git(clone, "commit", "-am", "another line")
    assert _version(clone) == "1.10.0+20261224070005"


def test_without_git_or_its_history_there_is_no_wrong_release(
    clone: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    shallow = tmp_path_factory.mktemp("shallow")
    _git(shallow, "clone", "--depth=1", f"file://{clone}", ".")
    assert _version(shallow) == "1.10.0+20261224070005"
    shutil.rmtree(shallow / ".git")
    assert _version(shallow) == "1.10.0"


def test_pip_and_apt_sort_a_later_commit_between_two_releases() -> None:
    versions = ["0.1.0+20261223.180000", "0.2.0", "0.2.0+20261224070005", "0.2.0+20261224100000", "0.2.1"]
    for older, newer in pairwise(versions):
        assert Version(older) < Version(newer)
        if shutil.which("dpkg"):
            subprocess.run(["dpkg", "--compare-versions", older, "lt", newer], check=True)


def test_the_changelog_has_this_version_as_the_latest() -> None:
    numbers = re.findall(r"^## (\d+\.\S+), ", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    assert numbers[0] == __version__

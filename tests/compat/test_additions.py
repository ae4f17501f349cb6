"""Nothing that a user can set or type is added without a decision, because users will rely on it."""

import sys
from pathlib import Path

import pytest

from tests.compat.released_version import PREVIOUS, run_there
from tests.support import launch
from tests.support.processes import ROOT

# What the previous release lacks, as `interface_names.py` prints it, and why gossipd needs it.
# Empty this list when a new release becomes the baseline.
ADDITIONS: dict[str, str] = {
    "setting services.NAME.single": "only the user knows that writes to a second host would be lost",
    **dict.fromkeys(
        (f"shell {name} --on" for name in ("status", "checks", "history", "explain", "members", "services")),
        "during an incident, the facts are on another host",
    ),
}


@pytest.fixture(scope="module")
def released() -> set[str]:
    return set(run_there(PREVIOUS.commit, Path(__file__).with_name("interface_names.py")).splitlines())


@pytest.fixture(scope="module")
def current() -> set[str]:
    done = launch.run([sys.executable, "-m", "tests.compat.interface_names"], cwd=ROOT)
    assert done.returncode == 0, done.stderr
    return set(done.stdout.splitlines())


def test_each_addition_is_listed_with_a_reason(released: set[str], current: set[str]) -> None:
    unexplained = sorted(name for name in current - released if not ADDITIONS.get(name))
    assert not unexplained, f"remove these, or give reasons in ADDITIONS: {unexplained}"


def test_the_list_names_only_additions(released: set[str], current: set[str]) -> None:
    stale = sorted(ADDITIONS.keys() - (current - released))
    assert not stale, f"these are released, or do not exist; remove them from ADDITIONS: {stale}"


def test_each_kind_of_name_is_found(released: set[str], current: set[str]) -> None:
    samples = {
        "setting node.listen",
        "setting checks.NAME.run",
        "setting services.NAME.port_tag",
        "gossipd --join",
        "gossipd drain",
        "gossipd roll --at-once",
        "gossipd install --at-first",  # not in --help
        "gossipd sim --scorecard --worst",
        "shell members",
        "shell members --sort",
        "health word banned",
        "sink scheme relp",
        "sink scheme relp+tls, option ca",
        "check scheme follow",
        "check option verify",
        "receiver scheme ntfy+https",
    }
    assert not samples - (released & current)

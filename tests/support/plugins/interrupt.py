"""A pytest plugin that ends a run cleanly, also after Ctrl-C: with a short summary, and with no process left.

Health checks and hooks run in sessions of their own, which Ctrl-C does not reach, and they outlive a killed
node. So each run puts a mark into its environment, and finally kills the processes that inherited it.
"""

import os
import signal
import warnings
from contextlib import suppress
from pathlib import Path
from uuid import uuid4

import pytest

_VARIABLE = "TEST_RUN_ID"
_MARK = pytest.StashKey[bytes]()
_IS_INTERRUPTED = pytest.StashKey[bool]()


def find_marked_processes(mark):
    """Return the pids of the processes that were started with `mark` in their environment. Needs /proc."""
    found = set()
    for path in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # it has ended, or belongs to another user
            if mark in (path / "environ").read_bytes().split(b"\0"):
                found.add(int(path.name))
    return found


def _kill_marked_processes(mark):
    killed = set()
    while found := find_marked_processes(mark) - killed:  # one may have just started another
        for pid in found:
            with suppress(OSError):
                os.kill(pid, signal.SIGKILL)
        killed |= found


@pytest.hookimpl(wrapper=True)
def pytest_load_initial_conftests():
    """Exit without a traceback if Ctrl-C comes while the fixtures are imported."""
    try:
        return (yield)
    except KeyboardInterrupt:
        raise SystemExit(pytest.ExitCode.INTERRUPTED) from None


def pytest_configure(config):
    if not hasattr(config, "workerinput"):
        os.environ[_VARIABLE] = uuid4().hex
        config.stash[_MARK] = f"{_VARIABLE}={os.environ[_VARIABLE]}".encode()


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtestloop(session):
    """After Ctrl-C, let a second one kill what the run waits for, instead of interrupting the summary."""

    def hurry(number, frame):
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # a third one ends pytest at once
        if _MARK in session.config.stash:
            _kill_marked_processes(session.config.stash[_MARK])

    try:
        return (yield)
    except KeyboardInterrupt:
        signal.signal(signal.SIGINT, hurry)
        raise


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_sessionfinish(session, exitstatus):
    """After Ctrl-C, hide the failures of fixtures: their nodes were interrupted too, so their checks fail."""
    if exitstatus != pytest.ExitCode.INTERRUPTED:
        return (yield)
    session.config.stash[_IS_INTERRUPTED] = True
    with suppress(BaseException):  # pytest's own failures are not Exceptions
        return (yield)
    return []


@pytest.hookimpl(tryfirst=True)
def pytest_unconfigure(config):
    if _IS_INTERRUPTED in config.stash:
        warnings.simplefilter("ignore")  # each socket that a test could not close would be a traceback
    if _MARK in config.stash:
        _kill_marked_processes(config.stash[_MARK])

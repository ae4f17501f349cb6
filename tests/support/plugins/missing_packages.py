"""A pytest plugin that reports a missing package in one line, with the command that installs it.

A slower test is skipped if it imports a package of requirements/dev.txt that is not installed. If only a
program that it starts needs the package, the test calls `require_module`. A test of `make test` fails
instead, because requirements.txt must have all that it needs.
"""

from importlib.util import find_spec
from pathlib import Path

import pytest

_TESTS = Path(__file__).parents[2]
_SLOWER = [_TESTS / name for name in ("e2e", "compat", "slow", "outside")]


def require_module(name):
    """Raise the error that importing a missing module would, without importing one that is installed."""
    if find_spec(name) is None:
        raise ModuleNotFoundError(f"No module named {name!r}", name=name)


def _find_missing_package(error):
    """Return the name of the package whose absence caused `error`, or "" if it has another cause."""
    while error is not None and not isinstance(error, ModuleNotFoundError):
        error = error.__cause__
    if error is None or not error.name:
        return ""
    package = error.name.partition(".")[0]
    return "" if find_spec(package) else package  # a wrong import from an installed package is a bug


def _skip_if_package_is_missing(report, path, call):
    if call is None or call.excinfo is None or not any(map(path.is_relative_to, _SLOWER)):
        return
    if package := _find_missing_package(call.excinfo.value):
        report.outcome = "skipped"
        report.longrepr = (str(path), 1, f"needs {package}; run: pip install -r requirements/dev.txt")


@pytest.hookimpl(wrapper=True)
def pytest_load_initial_conftests():
    try:
        return (yield)
    except Exception as error:
        if package := _find_missing_package(error):
            raise pytest.UsageError(
                f"the tests need {package}; run: pip install -r requirements.txt"
            ) from None
        raise


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    report = yield
    _skip_if_package_is_missing(report, collector.path, getattr(report, "call", None))
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    _skip_if_package_is_missing(report, item.path, call)
    return report

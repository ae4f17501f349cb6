"""A pytest plugin that turns an unexpected skip into a failure. `FAIL_ON_SKIP=1` enables it.

`.ci/run` enables it as root, because it has then installed every program that the tests need. A test
marked `root` may be skipped for any other user, because `.ci/run full` runs it once more as root.
"""

import os
import re
from collections.abc import Generator

import pytest

# Patterns for the beginning of a skip's reason.
EXPECTED = (
    # `make test-portable` hides what only Linux has.
    "only Linux has ",
    "elsewhere than on Linux",
    # Neither Debian nor conda-forge has these programs.
    r"\S+ is missing; its makers have packages",
    # Portable builds of Python, such as conda's, leave out what an old C library lacks.
    "this Python cannot ",
    # No package makes up for what the kernel lacks.
    "needs IPv6",
    "the kernel cannot ",
    "no (Docker engine|container) can run here",
)


def _fail_if_unexpected[Report: (pytest.TestReport, pytest.CollectReport)](report: Report) -> Report:
    if report.skipped and isinstance(report.longrepr, tuple):  # an expected failure has no tuple
        path, line, message = report.longrepr
        reason = message.removeprefix("Skipped: ")
        if not any(re.match(pattern, reason) for pattern in EXPECTED):
            report.outcome = "failed"
            report.longrepr = (
                f"unexpected skip: {reason} ({path}:{line})\n"
                "Add what is missing to .ci/install-programs, or the reason to tests/support/strict_skips.py."
            )
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    is_left_to_root = item.get_closest_marker("root") and os.geteuid() != 0
    return report if is_left_to_root else _fail_if_unexpected(report)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    return _fail_if_unexpected((yield))

"""A pytest plugin that keeps the test run of one mutant short.

mutmut passes the tests that call the mutated function, fastest first. Collecting hundreds of them takes
longer than killing a typical mutant, so they are collected in batches: the mutated module's own tests, the
core's tests of trust, and then the others. Each batch ends at a limit of CPU time, which leaves out the slow
simulations. The limit can only add survivors; it never counts as a kill.
"""

import os
import time

import pytest

_CPU_LIMIT_S = 1.5
_HANG = pytest.mark.timeout(15, method="thread")  # a test that hangs kills the mutant


def pytest_configure(config: pytest.Config) -> None:
    """Take over collection if a mutant is active. mutmut's other test runs are left alone."""
    module, _, function = os.environ.get("MUTANT_UNDER_TEST", "").rpartition(".")
    if "__mutmut_" in function:
        config.pluginmanager.register(_KillRun(module))


class _KillRun:
    """Run the tests of one mutant until the first failure."""

    def __init__(self, module: str) -> None:
        *packages, name = module.split(".")[1:]
        self._own_prefix = "/".join(["tests/unit", *packages, f"test_{name}"])

    def pytest_collection(self) -> bool:
        return True

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        batches: dict[str, list[str]] = {self._own_prefix: [], "tests/unit/core/test_trust_": [], "": []}
        for test in session.config.args:
            batches[next(filter(test.startswith, batches))].append(test)
        for batch in filter(None, batches.values()):
            session.perform_collect(list(dict.fromkeys(test.partition("::")[0] for test in batch)))
            collected = {item.nodeid: item for item in session.items}
            items = [collected[test] for test in batch]
            deadline = time.process_time() + _CPU_LIMIT_S
            for item, following in zip(items, [*items[1:], None], strict=True):
                item.add_marker(_HANG)
                is_last = time.process_time() > deadline
                item.ihook.pytest_runtest_protocol(item=item, nextitem=None if is_last else following)
                if session.testsfailed:
                    return True
                if is_last:
                    break
        return True

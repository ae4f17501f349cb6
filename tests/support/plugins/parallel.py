"""A pytest plugin that runs several test files in parallel, unless `-n` says otherwise."""

from pathlib import Path

import pytest

PROCESSES_MAX = 6  # more than the cores, because many tests mostly wait
_OUTSIDE = Path(__file__).parents[2] / "outside"  # some of its programs cannot run twice on a host


def count_processes(paths):
    """Return how many worker processes should run the tests at `paths`; 0 runs them in pytest's own."""
    if any(path.is_relative_to(_OUTSIDE) for path in paths):
        return 0
    if any(path.is_dir() for path in paths):
        return PROCESSES_MAX
    return min(len(paths), PROCESSES_MAX) if len(paths) > 1 else 0


@pytest.hookimpl(wrapper=True)
def pytest_cmdline_main(config):
    """Fill in the options of pytest-xdist before it reads them."""
    if config.pluginmanager.has_plugin("xdist") and not hasattr(config, "workerinput"):
        option = config.option
        needs_terminal = option.usepdb or option.trace or option.capture == "no"
        if option.numprocesses is None and not needs_terminal:
            start = config.invocation_params.dir
            option.numprocesses = count_processes({start / each.partition("::")[0] for each in config.args})
        if option.numprocesses and option.dist == "no":
            option.dist = "loadfile"  # the tests of a module may share a cluster
            option.loadscopereorder = False  # keeps the order of the directories
    return (yield)

"""Collect the uncaught exceptions of greenlets and callbacks. `conftest.py` fails a test that leaves any."""

import re

CRASHES: list[BaseException] = []  # a test that expects a crash takes it out


def record_crash(context, kind, error, trace):
    """Stand in for the hub's `print_exception`."""
    CRASHES.append(error)


def raise_recorded_crashes():
    """Raise and forget the exceptions that were recorded since the last call."""
    errors = CRASHES.copy()
    CRASHES.clear()
    if errors:
        raise BaseExceptionGroup("greenlets crashed", errors)


def find_logged_crashes(output: bytes) -> list[bytes]:
    """Return the events in a process's output that report a crash."""
    return re.findall(rb'"event":"(?:greenlet_crashed|hub_error)".*', output)

"""The greenlets that died of an exception in the current test. `conftest.py` fills and checks the list."""

from gevent import Greenlet

CRASHED: list[Greenlet] = []  # a test that expects a crash takes it out

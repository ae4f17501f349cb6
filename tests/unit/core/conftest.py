"""The tests of the core need neither gevent nor a socket, so `make test-quick` leaves the rest out."""

from __future__ import annotations

from tests.support.hypothesis_profiles import load_profiles

load_profiles()

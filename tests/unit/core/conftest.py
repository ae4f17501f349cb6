"""Setup for the core's tests, which `make test-quick` runs without gevent and the shared fixtures."""

from tests.support.hypothesis_profiles import load_profiles

load_profiles()

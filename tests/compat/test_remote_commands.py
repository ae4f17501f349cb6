"""`--on` in a cluster with 0.18.0, which passes the query to the user's hook."""

import json

import pytest

from tests.compat.released_version import PREVIOUS
from tests.support.processes import HOST, LONG_TIMEOUTS, Node, free_ports, settings

HOOK = settings(hooks__run=json.dumps(["query=echo all is well"]))
ACCEPT = settings(hooks__accept_from=HOST)


@pytest.mark.parametrize("options", [[], HOOK, [*HOOK, *ACCEPT]], ids=["no hook", "refusing", "hook"])
def test_the_previous_release_is_named_as_too_old(spawn, options):
    first, second = free_ports(2)
    old = spawn(PREVIOUS, first, "--name", "a-old", *LONG_TIMEOUTS, *options)
    new = spawn(Node, second, "--name", "new", "--join", old.address, *LONG_TIMEOUTS)
    for node in (old, new):
        node.wait_event("member_added")

    heading, checks, failure = new.ask("checks --on *")

    assert heading == f"new ({new.address}):" and "no health checks" in checks
    assert failure.startswith(f"a-old ({old.address}): it is too old for --on")

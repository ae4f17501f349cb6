"""A command says so if a restart will undo its change."""

import pytest

from gossip.core.wire.address import Address
from gossip.server.commands.registry import run_command
from tests.support.processes import HOST, free_ports


@pytest.mark.parametrize("has_data_dir", [False, True])
def test_a_change_that_is_not_saved_says_how_long_it_lasts(start, tmp_path, has_data_dir):
    node = start(Address(HOST, *free_ports(1)), data_dir=str(tmp_path) if has_data_dir else "").daemon
    for line in ("block 127.0.0.1:1", "tags zone=eu", "tags zone=us --json"):
        result = run_command(node, line)
        assert result.ok
        assert ("until the next restart" in result.warning) != has_data_dir
    for line in ("tags", "unblock 127.0.0.1:1", "tags zone="):  # a restart keeps these
        assert not run_command(node, line).warning

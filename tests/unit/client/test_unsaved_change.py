"""The library's warning about a change that has not reached the disk."""

import pytest

from gossip.client.connection import command_output


def test_a_slow_save_is_not_called_impossible(caplog: pytest.LogCaptureFixture) -> None:
    command_output({"ok": True, "lines": [], "unsaved": "still waiting for the disk after 5 s"})
    assert "not saved yet" in caplog.text

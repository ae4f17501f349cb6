"""Which settings end the audit trail, and that the command which ends it is its last entry."""

import json
from pathlib import Path

import pytest

from tests.support.processes import Node, Spawn, free_ports


def start_node(spawn: Spawn, config: Path) -> Node:
    config.write_text(f'log.level = "error"\nlog.sinks = ["stderr", "file:{config.parent}/audit"]\n')
    return spawn(Node, *free_ports(1), "--config", str(config))


def read_commands(node: Node, file: Path) -> list[str]:
    assert node.stop() == 0
    events = map(json.loads, file.read_text().splitlines())
    return [each["command"] for each in events if each["event"] == "user_command"]


@pytest.mark.parametrize("setting", ["log.leave_out user_command", "log.levels control=warning"])
def test_the_commands_that_end_and_resume_the_trail_are_logged(spawn: Spawn, tmp_path: Path, setting) -> None:
    node = start_node(spawn, tmp_path / "node.toml")
    for command in ("drain", f"set {setting}", "undrain", "reload", "tags a=b"):
        node.ask(command)
    assert read_commands(node, tmp_path / "audit") == ["drain", "set", "reload", "tags", "stop"]


@pytest.mark.parametrize("sink", ["file:{}/audit?level=warning", "file:/dev/null?level=error"])
def test_a_sink_gets_the_reload_that_ends_its_trail(spawn: Spawn, tmp_path: Path, sink: str) -> None:
    config = tmp_path / "node.toml"
    node = start_node(spawn, config)
    node.ask("drain")
    config.write_text(f'log.sinks = ["stderr", "{sink.format(tmp_path)}"]\n')
    node.ask("reload")
    node.ask("undrain")
    assert read_commands(node, tmp_path / "audit") == ["drain", "reload"]
    assert [each["command"] for each in node.events("user_command")] == ["drain", "reload", "undrain", "stop"]

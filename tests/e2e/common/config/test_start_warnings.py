"""Warnings about arguments and settings: they neither corrupt the log nor hold up the start."""

import json
import os
import signal
import socket
import subprocess
import termios
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import launch
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD, HOST, Node, Spawn, environment, free_ports

REPEATED = ["--log-file", os.devnull, "--log-file"]


@pytest.fixture
def stopped_terminal() -> Iterator[int]:
    """Yield a descriptor on which every write blocks."""
    reader, writer = os.openpty()
    termios.tcflow(writer, termios.TCOOFF)
    yield writer
    os.close(reader)
    os.close(writer)


def run_briefly(tmp_path: Path, *arguments: str) -> tuple[str, str]:
    """Start and stop a node with two repeated options. Return its standard output and standard error."""
    command = [*GOSSIPD, "--until-eof", "--listen", f"{HOST}:{free_ports(1)[0]}", *arguments]
    command += ["--name", "a", "--name", "b", "--tag", "x=1", "--tag", "x=2"]
    done = launch.run(command, typed="", env=environment(tmp_path), cwd=tmp_path)
    return done.stdout, done.stderr


def warned_options(log: str) -> list[str]:
    events = map(json.loads, log.splitlines())
    return [event["reason"].split()[0] for event in events if event["event"] == "config_warning"]


def test_a_log_on_standard_output_gets_warnings_only_as_events(tmp_path: Path) -> None:
    stdout, stderr = run_briefly(tmp_path)
    assert warned_options(stdout) == ["--name", "--tag"]
    assert stderr == ""


def test_warnings_are_printed_if_the_log_level_drops_them(tmp_path: Path) -> None:
    stdout, stderr = run_briefly(tmp_path, "--set", "log.level=error")
    assert warned_options(stdout) == []
    assert "--name is repeated" in stderr and "--tag x is repeated" in stderr


def test_with_a_log_file_warnings_are_also_printed(tmp_path: Path) -> None:
    _, stderr = run_briefly(tmp_path, "--log-file", "log")
    assert warned_options((tmp_path / "log").read_text()) == ["--name", "--tag"]
    assert stderr.startswith("gossipd: warning: --name is repeated")


@pytest.mark.parametrize("command", [["--no-shell"], ["demo", "--nodes", "1"]], ids=["node", "demo"])
def test_a_warning_does_not_wait_for_the_terminal(
    command: list[str], stopped_terminal: int, tmp_path: Path
) -> None:
    log = tmp_path / "log"
    log.touch()
    argv = [*GOSSIPD, *command, "--listen", f"{HOST}:{free_ports(1)[0]}", *REPEATED, str(log)]
    streams = {"stdin": subprocess.DEVNULL, "stdout": stopped_terminal, "stderr": stopped_terminal}
    with subprocess.Popen(argv, env=environment(tmp_path), **streams) as node:
        try:
            wait_until(lambda: "listener_started" in log.read_text(), "the start")
        finally:
            node.kill()


def test_waiting_for_an_address_does_not_wait_for_the_terminal(stopped_terminal: int, tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "n"))
        manager.settimeout(60)
        env = environment(tmp_path) | {"NOTIFY_SOCKET": str(tmp_path / "n")}
        argv = [*GOSSIPD, "--no-shell", "--listen", "missing0"]
        with subprocess.Popen(argv, env=env, stdin=subprocess.DEVNULL, stderr=stopped_terminal) as node:
            try:
                assert manager.recv(1000).startswith(b"STATUS=waiting for an address")
                node.send_signal(signal.SIGTERM)
                assert node.wait(60) == 0
            finally:
                node.kill()


def test_a_file_that_replaces_a_list_gets_a_hint_and_is_no_problem(spawn: Spawn, tmp_path: Path) -> None:
    files = tmp_path / "conf.d"
    files.mkdir()
    (files / "a.toml").write_text('hooks.run = ["query=true"]')
    (files / "b.toml").write_text('hooks.run = ["query=false"]')
    node = spawn(Node, *free_ports(1), "--config", str(files))
    assert "hooks.run replaces the list of" in node.wait_event("config_warning")[0]["reason"]
    assert "hooks.run replaces the list of" in node.ask("reload")[-1]
    assert json.loads(node.ask("status --json")[0])["problems"] == []
    doctor = launch.run([*GOSSIPD, "doctor", node.address, "--json"], env=environment(tmp_path))
    notes = [each["found"] for each in json.loads(doctor.stdout)["findings"] if each["verdict"] == "note"]
    assert any("hooks.run replaces the list of" in note for note in notes)
    assert doctor.returncode == 0

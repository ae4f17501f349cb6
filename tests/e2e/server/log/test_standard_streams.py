"""A node's standard streams: readers that stall, the console format, and systemd's journal."""

import contextlib
import json
import os
import re
import socket
import subprocess
import termios
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import launch
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD, HOST, Process, Spawn, environment, free_ports, settings

# A warning before the node starts. A sink that fails, below, causes a warning while the node runs.
WARNING = settings(log__fields__member="x")


@pytest.fixture(params=["full pipe", "stopped terminal"])
def stalled(request: pytest.FixtureRequest) -> Iterator[int]:
    """Yield a descriptor on which every write blocks."""
    if request.param == "full pipe":
        reader, writer = os.pipe()
        os.set_blocking(writer, False)
        with contextlib.suppress(BlockingIOError):
            while True:
                os.write(writer, b"\n" * 4096)
        os.set_blocking(writer, True)
    else:
        reader, writer = os.openpty()
        termios.tcflow(writer, termios.TCOOFF)
    yield writer
    os.close(writer)
    os.close(reader)


def _pull(port: int) -> bytes:
    """Return the start of the node's table, or nothing if the node does not answer."""
    with contextlib.suppress(OSError), socket.create_connection((HOST, port), 5) as sock:
        return sock.recv(100)
    return b""


def _has_logged(file: Path, event: str) -> bool:
    return file.exists() and f'"event":"{event}"' in file.read_text()


@pytest.mark.parametrize("sinks", [[], ["stdout", "stderr"]])
def test_stalled_output_blocks_neither_gossip_nor_the_exit(
    spawn: Spawn, tmp_path: Path, stalled: int, sinks: list[str]
) -> None:
    port, closed = free_ports(2)
    file = tmp_path / "events.jsonl"
    options = settings(
        log__sinks=json.dumps([*sinks, f"tcp://{HOST}:{closed}"]),
        log__spool_dir=tmp_path / "spool",
        log__batch_wait_s=0.01,
    )
    arguments = ["--no-shell", "--listen", f"{HOST}:{port}", "--log-file", str(file), *options, *WARNING]
    node = spawn(Process, *arguments, stdout=stalled, stderr=stalled)
    wait_until(lambda: _has_logged(file, "shipping_failed"), "the sink's failure")
    wait_until(lambda: _pull(port).startswith(HOST.encode()), "an answer")
    assert node.stop() == 0


@pytest.mark.parametrize("stalled", ["stopped terminal"], indirect=True)
def test_a_background_job_runs_although_its_terminal_takes_no_banner(tmp_path: Path, stalled: int) -> None:
    """With `stty tostop`, the banner would also stop the process by SIGTTOU."""
    port = free_ports(1)[0]
    script = 'stty tostop; set -m; "$@" & echo $! > pid; wait'
    command = ["setsid", "--ctty", "bash", "-c", script, "bash", *GOSSIPD, "--listen", f"{HOST}:{port}"]
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), stalled)
    with subprocess.Popen(command, cwd=tmp_path, env=environment(tmp_path), **streams) as shell:
        try:
            for _ in range(2):  # the second answer comes after the banner
                wait_until(lambda: _pull(port).startswith(HOST.encode()), "an answer")
        finally:
            os.kill(int((tmp_path / "pid").read_text()), 9)
            shell.kill()


def test_the_console_format_leaves_file_sinks_as_json(spawn: Spawn, tmp_path: Path) -> None:
    file = tmp_path / "events.jsonl"
    options = settings(log__format="console", log__fields__env="prod", log__sinks=f"stdout,file:{file}")
    node = spawn(Process, "--no-shell", "--listen", f"{HOST}:{free_ports(1)[0]}", *options)
    node.wait_stdout("control_opened")
    assert node.stop() == 0
    events = [json.loads(line) for line in file.read_text().splitlines()]
    shown = re.findall(r"^\S+ \[\w+ *\] (\w+) .* env=prod", node.stdout, re.MULTILINE)
    assert shown == [event["event"] for event in events]
    assert {event["env"] for event in events} == {"prod"}


def _run_under_journal(tmp_path: Path, *arguments: str) -> list[str]:
    """Run gossipd with both streams connected as systemd connects them, and return the lines."""
    ours, theirs = socket.socketpair()
    with ours, ours.makefile() as lines:
        with theirs:
            status = os.fstat(theirs.fileno())
            env = environment(tmp_path) | {"JOURNAL_STREAM": f"{status.st_dev}:{status.st_ino}"}
            streams = dict.fromkeys(("stdout", "stderr"), theirs.fileno())
            launch.run([*GOSSIPD, "--until-eof", *arguments], typed="", env=env, cwd=tmp_path, **streams)
        return lines.read().splitlines()


def test_the_journal_gets_a_priority_for_every_line(tmp_path: Path) -> None:
    lines = _run_under_journal(tmp_path, "--listen", f"{HOST}:{free_ports(1)[0]}", *WARNING)
    levels = {(line[:3], json.loads(line[3:])["level"]) for line in lines}
    assert levels == {("<6>", "info"), ("<4>", "warning")}


@pytest.mark.parametrize("arguments", [["--nonsense"], ["--state", "x"], ["--log-file", "no/such/file"]])
def test_the_journal_gets_a_failed_start_as_an_error(tmp_path: Path, arguments: list[str]) -> None:
    (line,) = _run_under_journal(tmp_path, *arguments)
    assert line.startswith("<3>gossipd: ")

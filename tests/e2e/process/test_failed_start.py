"""A start that fails logs its cause, and leaves a running node's files alone."""

import json
import os
import socket
from pathlib import Path

import pytest

from gossip.common.config.data_dir import FileLock
from tests.support.log.failing_collector import running_collector
from tests.support.polling import wait_until
from tests.support.processes import HOST, HeadlessNode, Spawn, free_ports, settings


def wait_for_exit(node: HeadlessNode) -> int:
    wait_until(lambda: node.popen.poll() is not None, "the exit")  # lets a collector in this process answer
    return node.wait_exit()


def read_reasons(path: Path) -> list[str]:
    events = map(json.loads, path.read_bytes().splitlines())
    return [event["reason"] for event in events if event["event"] == "start_failed"]


@pytest.mark.parametrize(
    ("fault", "status"),
    [
        ("", 1),  # the gossip port
        ("http.listen={busy}", 1),
        ("dns.listen={busy}", 1),
        ("control.socket=/dev/null/socket", 1),
        ("node.data_dir=/dev/null/data", 1),
        ("log.file=/dev/null/log", 1),
        ("log.leave_out=no_such_event", 2),
        ("tls.secret=missing.secret", 2),
    ],
)
def test_every_destination_gets_the_cause(spawn: Spawn, tmp_path: Path, fault: str, status: int) -> None:
    port, busy = free_ports(2)
    file = tmp_path / "events.jsonl"
    with socket.create_server((HOST, busy if fault else port)), running_collector() as collector:
        sinks = json.dumps(["stdout", f"file:{file}", collector.url])
        options = settings(log__sinks=sinks, log__spool_dir=tmp_path / "spool")
        if fault:
            options += ["--set", fault.format(busy=f"{HOST}:{busy}")]
        node = spawn(HeadlessNode, port, *options)
        assert wait_for_exit(node) == status
        (event,) = node.events("start_failed", level="error")
        wait_until(lambda: collector.accepted == [event], "the event")
    assert node.stderr == f"gossipd: {event['reason']}\n"
    assert read_reasons(file) == [event["reason"]]


@pytest.mark.parametrize("directory_key", ["", "node__data_dir", "log__spool_dir"])
def test_a_second_copy_neither_rotates_nor_spools(spawn: Spawn, tmp_path: Path, directory_key: str) -> None:
    port, closed = free_ports(2)
    file = tmp_path / "events.jsonl"
    sinks = ["stdout", f"file:{file}?level=error"]
    options = settings(log__rotate_max_age_s=3600)
    if directory_key:
        sinks.append(f"http://{HOST}:{closed}/#level=error")
        options += settings(**{directory_key: tmp_path / "data"})
    options += settings(log__sinks=json.dumps(sinks))
    spawn(HeadlessNode, port, *options).wait_event("control_opened")
    file.write_text('{"ts":"2020-01-01T00:00:00.000000Z","level":"error","event":"old"}\n')
    assert spawn(HeadlessNode, port, *options).wait_exit() == 1
    assert len(read_reasons(file)) == 1
    assert [*tmp_path.glob("events.jsonl*")] == [file]
    assert not any(path.read_bytes() for path in tmp_path.rglob("events-*"))


@pytest.mark.parametrize("directory_key", ["node__data_dir", "log__spool_dir"])
def test_a_second_copy_does_not_rotate_for_a_node_that_it_cannot_see(
    spawn: Spawn, tmp_path: Path, directory_key: str
) -> None:
    port, closed = free_ports(2)
    sinks = json.dumps(["stdout", f"http://{HOST}:{closed}/"])
    options = settings(log__sinks=sinks, **{directory_key: tmp_path / "data"})
    spawn(HeadlessNode, port, *options).wait_event("control_opened")
    file = tmp_path / "events.jsonl"  # no visible process writes to it, as if the node were in a container
    file.write_text('{"ts":"2020-01-01T00:00:00.000000Z","level":"error","event":"old"}\n' * 2000)
    options += settings(log__file=file, log__rotate_max_bytes=65_536, log__rotate_max_age_s=3600)
    assert spawn(HeadlessNode, port, *options).wait_exit() == 1
    assert len(read_reasons(file)) == 1
    assert [*tmp_path.glob("events.jsonl*")] == [file]


@pytest.mark.parametrize("fault", [[], settings(tls__secret="missing.secret")])
def test_a_restart_loop_rotates_its_log(spawn: Spawn, tmp_path: Path, fault: list[str]) -> None:
    (port,) = free_ports(1)
    file = tmp_path / "events.jsonl"
    file.write_text('{"event":"old"}\n' * 10_000)
    options = settings(log__file=file, log__rotate_max_bytes=65_536)
    with socket.create_server((HOST, port)), file.open():  # a log agent reads the file
        assert spawn(HeadlessNode, port, *options, *fault).wait_exit() != 0
    assert len(read_reasons(file)) == 1
    assert (tmp_path / "events.jsonl.1").exists()


def test_no_log_file_takes_the_place_of_the_data_directory(spawn: Spawn, tmp_path: Path) -> None:
    path = tmp_path / "data"
    node = spawn(HeadlessNode, *free_ports(1), *settings(log__file=path, node__data_dir=path))
    assert node.wait_exit() == 1
    assert not path.exists()


def test_a_start_waits_for_the_spool_of_a_node_that_is_stopping(spawn: Spawn, tmp_path: Path) -> None:
    port, closed = free_ports(2)
    file = tmp_path / "events.jsonl"
    lock = FileLock(tmp_path / "spool" / "lock")
    sinks = json.dumps(["stdout", f"file:{file}", f"http://{HOST}:{closed}/"])
    options = settings(log__sinks=sinks, log__spool_dir=tmp_path / "spool", node__shutdown_s=60)
    lock_file = tmp_path / "spool" / "lock"
    lock_file.chmod(0o640)  # an attempt to lock it resets the mode
    node = spawn(HeadlessNode, port, *options)
    wait_until(lambda: lock_file.stat().st_mode & 0o777 == 0o600, "an attempt")
    lock.release()
    node.wait_event("listener_started")
    assert read_reasons(file) == []


@pytest.mark.root
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")
@pytest.mark.parametrize(
    ("uid", "gid", "mode"), [(1, 1, 0o755), (0, 1, 0o775), (0, 0, 0o775), (0, 0, 0o1777)]
)
def test_root_leaves_no_log_file_that_the_service_cannot_open(
    spawn: Spawn, tmp_path: Path, uid: int, gid: int, mode: int
) -> None:
    file = tmp_path / "service" / "events.jsonl"
    file.parent.mkdir()
    os.chown(file.parent, uid, gid)
    file.parent.chmod(mode)
    options = settings(log__file=file, log__leave_out="no_such_event")
    assert spawn(HeadlessNode, *free_ports(1), *options).wait_exit() == 2
    assert not file.exists()
    file.touch()
    assert spawn(HeadlessNode, *free_ports(1), *options).wait_exit() == 2
    assert len(read_reasons(file)) == 1

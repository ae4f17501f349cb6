"""The sd_notify messages of an in-process daemon, and of real processes."""

import os
import signal
import socket as native
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import gevent
import pytest
from gevent import socket

from gossip.common.config.errors import ConfigError
from gossip.core.settings import LiveSettings, NodeSettings, Settings
from gossip.core.wire.address import Address
from gossip.features.systemd import SystemdNotifier
from gossip.server.feature_set import Feature
from gossip.server.log.daemon_events import ServiceManagerUnreachable
from gossip.server.problems.readiness import Readiness
from gossip.server.reload_steps import Participant
from gossip.server.service_manager import ServiceManager, pop_service_manager
from tests.support.daemons import StartDaemon
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S, HOST, HeadlessNode, free_ports, settings, starting

JOIN_NOBODY = "1 member; ready"


def at(port: int) -> Address:
    return Address(HOST, port)


# The environment.


@pytest.mark.parametrize(
    ("given", "manager"),
    [
        ({}, None),
        ({"WATCHDOG_USEC": "1000000"}, None),
        ({"NOTIFY_SOCKET": "vsock:2:1"}, None),
        ({"NOTIFY_SOCKET": "/run/n"}, ServiceManager("/run/n")),
        ({"NOTIFY_SOCKET": "@n", "WATCHDOG_USEC": "1500000"}, ServiceManager("@n", 1.5)),
        ({"NOTIFY_SOCKET": "/n", "WATCHDOG_USEC": "9", "WATCHDOG_PID": "7"}, ServiceManager("/n", 9e-6)),
        ({"NOTIFY_SOCKET": "/n", "WATCHDOG_USEC": "9", "WATCHDOG_PID": "8"}, ServiceManager("/n")),
        ({"NOTIFY_SOCKET": "/n", "WATCHDOG_USEC": "0"}, ServiceManager("/n")),
        ({"NOTIFY_SOCKET": "/n", "WATCHDOG_USEC": "soon"}, ServiceManager("/n")),
    ],
)
def test_the_manager_is_taken_out_of_the_environment(
    given: dict[str, str], manager: ServiceManager | None
) -> None:
    environment = {"HOME": "/", **given}
    assert pop_service_manager(environment, 7) == manager
    assert environment == {"HOME": "/"}


# A daemon in this process.


class Notifications:
    """A manager's socket and the messages that it has received, each as a dictionary."""

    def __init__(self, path: str) -> None:
        self.messages: list[dict[str, str]] = []
        self._sock = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._sock.bind("\0" + path[1:] if path.startswith("@") else path)
        self._reader = gevent.spawn(self._read)

    def _read(self) -> None:
        while True:
            lines = self._sock.recv(4096).decode().split("\n")
            self.messages.append(dict(line.split("=", 1) for line in lines))

    def wait(self, is_there: Callable[[dict[str, str]], bool], what: str) -> dict[str, str]:
        with gevent.Timeout(DEADLINE_S, AssertionError(f"{what}: {self.messages}")):
            while True:
                for message in self.messages:
                    if is_there(message):
                        return message
                gevent.sleep(0.005)

    def wait_for(self, name: str, text: str) -> dict[str, str]:
        return self.wait(lambda message: text in message.get(name, ""), f"{name} {text}")

    def close(self) -> None:
        self._reader.kill()
        self._sock.close()


@contextmanager
def listening(path: str) -> Iterator[Notifications]:
    notifications = Notifications(path)
    try:
        yield notifications
    finally:
        notifications.close()


@contextmanager
def informing(one: Any, manager: ServiceManager, *join: str) -> Iterator[SystemdNotifier]:
    health = Readiness(one.daemon, LiveSettings(Settings(node=NodeSettings(join=join))))
    one.daemon.watch(health.handle_event)
    service = SystemdNotifier(one.daemon, health, manager, one.log)
    service.start()
    try:
        yield service
    finally:
        service.close()


@pytest.mark.parametrize("kind", ["path", "abstract"])
def test_ready_once_listening_and_status_describes_the_cluster(
    start: StartDaemon, tmp_path: Path, kind: str
) -> None:
    path = str(tmp_path / "n") if kind == "path" else f"@gossipd-test-{os.getpid()}-{free_ports(1)[0]}"
    port, other = free_ports(2)
    one = start(at(port))
    with listening(path) as notifications, informing(one, ServiceManager(path, 0.1), f"{HOST}:{other}"):
        ready = notifications.wait_for("READY", "1")
        assert "not ready: the node knows no other member" in ready["STATUS"]
        start(at(other), at(port))
        notifications.wait_for("STATUS", "2 members; ready")
        notifications.wait_for("WATCHDOG", "1")
        one.daemon.stop()
        notifications.wait_for("STOPPING", "1")
        notifications.messages.clear()
        notifications.wait_for("WATCHDOG", "1")  # until the stop is over
        assert [message for message in notifications.messages if message != {"WATCHDOG": "1"}] == []


def test_only_changes_are_sent_without_a_watchdog(start: StartDaemon, tmp_path: Path) -> None:
    one, path = start(at(free_ports(1)[0])), str(tmp_path / "n")
    with listening(path) as notifications, informing(one, ServiceManager(path)) as service:
        notifications.wait_for("READY", "1")
        service._readiness.tick()
        service._readiness.tick(1000)  # as if no round had begun for so long
        service._send(*service._new_status())
        notifications.wait_for("STATUS", "not ready: no gossip round for 1000 s")
        assert len(notifications.messages) == 2
        assert not [message for message in notifications.messages if "WATCHDOG" in message]


def test_unhealthy_node_does_not_feed_the_watchdog(start: StartDaemon, tmp_path: Path) -> None:
    one, path = start(at(free_ports(1)[0])), str(tmp_path / "n")
    with listening(path) as notifications, informing(one, ServiceManager(path, 0.02)):
        notifications.wait_for("WATCHDOG", "1")
        one.daemon.supervisor.exit_status = 1
        notifications.wait_for("STATUS", "not ready: an internal task crashed")
        fed, begun = len(notifications.messages), one.daemon.status().round
        wait_until(lambda: one.daemon.status().round >= begun + 2)  # about ten times the watchdog's
        assert len(notifications.messages) == fed


def test_the_watchdog_is_fed_without_a_free_descriptor(
    start: StartDaemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, path = start(at(free_ports(1)[0])), str(tmp_path / "n")
    with (
        listening(path) as notifications,
        informing(one, ServiceManager(path, 0.02)),
        monkeypatch.context() as patched,
    ):
        patched.setattr(socket, "socket", lambda *_: os.open("/dev/null/none", 0))
        notifications.messages.clear()
        notifications.wait_for("WATCHDOG", "1")


def test_reload_start_and_end_are_reported_whatever_the_result(start: StartDaemon, tmp_path: Path) -> None:
    one, path = start(at(free_ports(1)[0])), str(tmp_path / "n")
    with listening(path) as notifications, informing(one, ServiceManager(path)) as service:
        notifications.wait_for("READY", "1")
        notifications.messages.clear()
        one.daemon.config.join_reload(service.reload_steps)
        before = time.clock_gettime_ns(time.CLOCK_MONOTONIC) // 1000
        assert one.daemon.config.reload().problem == ""
        notifications.wait_for("READY", "1")
        begun, ended = notifications.messages
        assert begun["RELOADING"] == "1"
        assert before <= int(begun["MONOTONIC_USEC"]) <= time.clock_gettime_ns(time.CLOCK_MONOTONIC) // 1000
        assert ended == {"READY": "1"}
        notifications.messages.clear()
        one.daemon.register(
            Feature(on_reload=Participant(prepare=Mock(side_effect=ConfigError("the file is wrong"))))
        )
        assert one.daemon.config.reload().problem == "the file is wrong"
        notifications.wait_for("READY", "1")
        assert [sorted(message) for message in notifications.messages] == [
            ["MONOTONIC_USEC", "RELOADING"],
            ["READY"],
        ]


def test_unreachable_manager_is_logged_once_and_reconnected(start: StartDaemon, tmp_path: Path) -> None:
    one, path = start(at(free_ports(1)[0])), tmp_path / "n"
    with informing(one, ServiceManager(str(path), 0.02)) as service:
        wait_until(lambda: one.log.of_type(ServiceManagerUnreachable))
        with listening(str(path)) as notifications:
            notifications.wait_for("READY", "1")
            notifications.wait_for("STATUS", "1 member; ready")
            assert sum("READY" in message for message in notifications.messages) == 1
            assert not service.list_problems()
        path.unlink()
    assert one.log.of_type(ServiceManagerUnreachable)[0] == ServiceManagerUnreachable(
        str(path), "No such file or directory"
    )
    assert len(one.log.of_type(ServiceManagerUnreachable)) <= 2  # before, and perhaps after
    assert one.daemon.exit_status == 0


def test_manager_that_does_not_read_does_not_block_the_node(start: StartDaemon, tmp_path: Path) -> None:
    one, path = start(at(free_ports(1)[0])), str(tmp_path / "n")
    with (
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as full,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as filler,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender,
    ):
        full.bind(path)
        filler.setblocking(False)
        filler.connect(path)
        with pytest.raises(BlockingIOError):
            for _ in range(10_000):
                filler.send(b"x")
        rounds = one.daemon.status().round
        with pytest.raises(TimeoutError):
            ServiceManager(path).send("READY=1", sender)
        assert one.daemon.status().round > rounds


def test_concurrent_messages_wait_for_a_full_queue(start: StartDaemon, tmp_path: Path) -> None:
    one, path = start(at(free_ports(1)[0])), tmp_path / "n"
    with closing(Socket(path)) as manager, native.socket(native.AF_UNIX, native.SOCK_DGRAM) as filler:
        filler.setblocking(False)
        with pytest.raises(BlockingIOError):
            for _ in range(10_000):
                filler.sendto(b"x", manager.path)
        with informing(one, ServiceManager(manager.path, 0.02)) as service:
            one.daemon.config.join_reload(service.reload_steps)
            reload = gevent.spawn(one.daemon.config.reload)
            gevent.sleep(0)  # yield, so that the reload and the first READY=1 both wait
            wait_until(lambda: manager.has("WATCHDOG=1") and reload.ready())
            assert reload.get().problem == ""
    assert one.daemon.exit_status == 0


def test_the_end_of_a_reload_is_repeated_until_delivered(start: StartDaemon, tmp_path: Path) -> None:
    one, path = start(at(free_ports(1)[0])), tmp_path / "n"
    with listening(str(path)) as before, informing(one, ServiceManager(str(path), 0.02)) as service:
        before.wait_for("READY", "1")
        service.reload_steps.on_request()
        path.unlink()
        service.reload_steps.settle()
        with listening(str(path)) as after:
            assert after.wait_for("READY", "1")


# Real processes.


class Socket:
    """A manager's socket for processes; `take` returns all that came so far."""

    def __init__(self, path: Path) -> None:
        self.path = str(path)
        self._sock = native.socket(native.AF_UNIX, native.SOCK_DGRAM)
        self._sock.bind(self.path)
        self._sock.settimeout(0)
        self.lines: list[str] = []

    def has(self, line: str) -> bool:
        try:
            while True:
                self.lines += self._sock.recv(4096).decode().split("\n")
        except BlockingIOError:
            return line in self.lines

    def close(self) -> None:
        self._sock.close()


@pytest.fixture
def manager(tmp_path: Path) -> Iterator[Socket]:
    sock = Socket(tmp_path / "notify")
    yield sock
    sock.close()


def test_real_process_notifies_its_manager_from_start_to_stop(
    manager: Socket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", manager.path)
    monkeypatch.setenv("WATCHDOG_USEC", "300000")
    file = tmp_path / "my.toml"
    file.write_text("")
    with starting(tmp_path) as start:
        port = free_ports(1)[0]
        node = start(
            HeadlessNode, port, "--config", "my.toml", *settings(http__listen=f":{free_ports(1)[0]}")
        )
        wait_until(lambda: manager.has("READY=1"), "ready")
        native.create_connection((HOST, port)).close()  # a service that waited for it can call
        wait_until(lambda: manager.has(f"STATUS={JOIN_NOBODY}"), "status")
        wait_until(lambda: manager.has("WATCHDOG=1"), "watchdog")
        manager.lines.clear()
        node.popen.send_signal(signal.SIGHUP)
        wait_until(lambda: manager.has("RELOADING=1") and manager.has("READY=1"), "reload")
        assert node.stop() == 0
        assert manager.has("STOPPING=1")
        assert node.events("manager_unreachable") == []


def test_a_start_that_fails_is_never_ready(
    manager: Socket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", manager.path)
    with starting(tmp_path) as start, native.socket() as taken:
        port = free_ports(1)[0]
        taken.bind((HOST, port))
        taken.listen()
        assert start(HeadlessNode, port).wait_exit() == 1
        assert start(HeadlessNode, port, *settings(streams__dialled=99)).wait_exit() == 2
        assert not manager.has("READY=1") and manager.lines == []

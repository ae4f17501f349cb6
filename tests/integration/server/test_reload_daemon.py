"""Changing settings of running daemons, listeners, logs and control sockets takes effect at once."""

import json
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from gossip.core import events as ev
from gossip.core.settings import ControlSettings, LogSettings, Settings
from gossip.server.log import daemon_events
from gossip.server.log.log_file import LogFile
from gossip.server.log.logger import EventLog
from gossip.server.log.writer import LogWriter
from tests.support.control_socket import control_sockets
from tests.support.core.harness import A as PEER
from tests.support.daemons import RunningDaemon, StartDaemon
from tests.support.live_settings import LIVE, other_value
from tests.support.peers import (
    ON_LOOPBACK,
    WAIT_TIMEOUT_S,
    FakePeer,
    connect_client,
    free_addresses,
    has_ended,
)
from tests.support.polling import wait_until

pytestmark = ON_LOOPBACK


@pytest.fixture
def one(start: StartDaemon) -> RunningDaemon:
    """A node without peers."""
    return start(free_addresses(1)[0])


def set_(node: RunningDaemon, *texts: str) -> None:
    for text in texts:
        done = node.daemon.config.change(text)
        assert done.changed and not done.problem, done


# The daemon.


@pytest.mark.parametrize("key", [key for key in LIVE if key.startswith("listener.")])
def test_reconfigured_listener_equals_one_opened_with_those_settings(one: RunningDaemon, key: str) -> None:
    assert one.daemon.set_adversary("frame") is None  # it listens at four aliases too
    set_(one, f"{key}={other_value(key)}")
    (port,) = free_addresses(1)
    fresh = one.daemon.driver.listeners._bind(*port)
    try:
        listeners: list[Any] = list(one.daemon.driver.listeners.by_address.values())
        assert len(listeners) > 1
        for listener in listeners:
            for name in ("_timeout_s", "_send_buffer", "_max_clients"):
                assert getattr(listener, name) == getattr(fresh, name)
    finally:
        fresh.stop()
        fresh.close_clients()


def test_rounds_follow_a_new_interval(start: StartDaemon) -> None:
    own, peer = free_addresses(2)
    start(peer)
    slow = start(own, interval_s=600.0)
    assert slow.daemon.status().round == 0
    set_(slow, "gossip.interval_s=0.05", f"node.join={peer}")
    wait_until(
        lambda: peer in slow.states() and slow.daemon.status().round > 2, "rounds, and the peer as a member"
    )
    changed = [(event.setting, event.previous, event.value) for event in slow.log.of_type(ev.SettingChanged)]
    assert changed == [("gossip.interval_s", 600.0, 0.05), ("node.join", (), (str(peer),))]


def test_pull_uses_the_current_timeout(start: StartDaemon) -> None:
    one = start(free_addresses(1)[0], pull_timeout_s=2 * WAIT_TIMEOUT_S)
    with FakePeer(lambda conn, peer: peer.hold()) as silent:
        set_(one, "pull.quiet_s=0.05", "pull.pull_timeout_s=0.1")
        report = one.daemon.join(silent.address)
        silent.finished.set()
    assert report.failure is not None
    (failed,) = one.log.of_type(ev.PullFailed)
    assert 90 <= failed.duration_ms < 1000 * WAIT_TIMEOUT_S


def test_reply_uses_the_current_timeout(one: RunningDaemon) -> None:
    set_(one, "listener.answer_timeout_s=0.1")
    one.daemon.set_adversary("silent")
    with connect_client(one.address) as sock:
        wait_until(lambda: has_ended(sock), "the end of an answer that never comes")


def test_clients_beyond_a_new_limit_are_evicted(one: RunningDaemon) -> None:
    one.daemon.set_adversary("silent")
    clients = [connect_client(one.address) for _ in range(4)]
    wait_until(lambda: len(one.daemon.driver.listeners.by_address[one.address]._clients) == 4, "callers")
    set_(one, "listener.max_callers=1")
    clients.append(connect_client(one.address))
    wait_until(lambda: all(map(has_ended, clients[:-1])), "the end of the first ones")
    assert not has_ended(clients[-1])
    for sock in clients:
        sock.close()


def test_burst_of_requests_after_lowering_the_client_limit_crashes_nothing(
    one: RunningDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_(one, "listener.answer_timeout_s=300")  # so that only an eviction ends a client
    one.daemon.set_adversary("silent")  # which keeps them waiting
    clients = [connect_client(one.address) for _ in range(4)]
    wait_until(lambda: one.daemon.stats().clients == 4, "callers")
    set_(one, "listener.max_callers=1")
    clients += [connect_client(one.address, b"#ask\n") for _ in range(4)]  # accepted in one batch
    wait_until(lambda: all(map(has_ended, clients[:-1])), "the end of those beyond the bound")
    assert one.daemon.stats().clients == 1
    for sock in clients:
        sock.close()
    one.shut_down()
    assert one.daemon.stats().clients == 0
    assert (one.log.named("hub_error"), one.daemon.exit_status) == ([], 0)


def test_y_command_starts_the_currently_configured_strategy(one: RunningDaemon) -> None:
    set_(one, "adversary.strategy=forge")
    assert next(iter(one.daemon.strategies())) == "forge"


def test_a_change_does_not_start_a_stopped_node_again(one: RunningDaemon) -> None:
    one.shut_down()
    set_(one, "gossip.interval_s=0.02")
    assert all(timer.ready() for timer in one.daemon.driver._timers.values())


# The control socket.


@pytest.fixture
def path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A socket path that is short enough, whatever the temporary directory's name."""
    monkeypatch.chdir(tmp_path)
    return Path("c.sock")


def test_control_socket_uses_the_current_client_limit(path: Path) -> None:
    with control_sockets(path) as serve:
        served = serve()
        first = served.connect_raw()
        served.settings.current = Settings(control=ControlSettings(max_clients=1, timeout_s=0.5))
        assert served.connect_raw().hello == {
            "is": "problem",
            "problem": "too many clients: control.max_clients is 1",
        }
        assert first.run("status")["ok"]
        assert [client._timeout_s for client in served.server._clients] == [0.5]


# The log.


@pytest.fixture
def writer(tmp_path: Path) -> Iterator[LogWriter]:
    opened = LogWriter(LogFile(tmp_path / "log"), 1000)
    yield opened
    opened.close(5)


def test_new_log_level_applies_to_every_node_of_the_log(writer: LogWriter, tmp_path: Path) -> None:
    logs = EventLog(writer, "warning")
    nodes = [logs.bind("a"), logs.bind("b"), logs.bind("a")]
    kinds = (
        ev.EntryRefreshed,
        daemon_events.ControlOpened,
        daemon_events.ControlUnavailable,
        daemon_events.ReloadRefused,
    )
    of_level = (kinds[0](PEER, 1, 2, "pull"), kinds[1]("s"), kinds[2]("r"), kinds[3]("r"))
    for level in ("warning", "debug", "error", "info"):
        logs.apply_settings(LogSettings(level=level, repeat_window_s=0))
        for node in (*nodes, logs.bind("c")):
            for event in of_level:
                node.emit(event)
    logs.apply_settings(LogSettings(levels=("own=error",), repeat_window_s=60, repeat_burst=1))
    for node in nodes:
        node.emit(daemon_events.ListenerExhausted("a"))
        node.emit(daemon_events.SettingsReloaded((), ()))
    logs.close()
    writer.close(5)
    lines = [json.loads(line) for line in (tmp_path / "log").read_text().splitlines()]
    seen = Counter(line["event"] for line in lines)
    expected = {"control_unavailable": 12, "entry_restamped": 4, "reload_refused": 16, "control_opened": 8}
    assert seen == {**expected, "listener_exhausted": 3}
    assert [line["repeated"] for line in lines if "repeated" in line] == [1]

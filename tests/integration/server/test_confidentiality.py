"""What a running node reveals to those who are neither recipients nor readers of its settings."""

from pathlib import Path
from random import Random

import pytest

from gossip.common.config.loader import ConfigSource
from gossip.core import events as ev
from gossip.core.settings import PullSettings
from gossip.server.commands.registry import run_command
from gossip.server.daemon import Daemon
from gossip.server.feature_set import Feature
from tests.support.daemons import RecordingLog, StartDaemon, pull_once
from tests.support.peers import ON_LOOPBACK, free_addresses

pytestmark = ON_LOOPBACK


@pytest.mark.parametrize(
    "line",
    [
        'checks.a = "exec:true -x Zq7"',
        'checks.a = "exec:/nowhere/probe Zq7"',
        'checks.a = "exec:true Zq7 | cat"',
        'checks.a = "exec:true \'Zq7"',
        'checks.a = "exec:PGPASS=Zq7 psql"',
        'checks.a = "PGPASS=Zq7 psql"',
        'checks.a = "true Zq7"',
        'checks.a = { run = "exec:true Zq7", every_s = 5 }',
        'checks.a = { run = "exec:true Zq7", every_s = 0 }',
        'checks.a = { run = ["true", "Zq7"] }',
        'checks.a = { command = "true Zq7" }',
        'checks.a = "http://127.0.0.1:1/Zq7"',
        'checks.a = "http://u:Zq7@127.0.0.1:1/?Zq7#header=A:Zq7"',
        'checks.a = "http://u:Zq7#x@127.0.0.1:1/"',
        'checks.a = "htp//h/Zq7"',
        'checks.a = "localhost:80/Zq7"',
        'tags.urls = ["https://h/Zq7"]',
        'log.fields = { urls = ["https://h/Zq7"] }',
        'checks.a = "htp://127.0.0.1:1/Zq7"',
        'checks.a = "http://127.0.0.1:0/${NOT_SET_ANYWHERE:-Zq7}"',
        'services.a = { port_tag = "http", fallback_check = "http://{address}/Zq7" }',
        'services.a = { port_tag = "http", fallback_check = "http://host/Zq7" }',
        'hooks.run = ["user=true Zq7"]',
        'hooks.run = ["usr=true Zq7"]',
        'hooks.run = ["/nowhere/hook “Zq7”"]',
        'hooks = ["true Zq7"]',
        'notify.urls = ["exec:true Zq7"]',
        'notify.urls = ["exec:true \'Zq7"]',
        'log.sinks = ["http://127.0.0.1:1/Zq7"]\nlog.spool_dir = "spool"',
        'log.sinks = ["http://127.0.0.1:1/Zq7"]',
        'log.sinks = ["http://127.0.0.1:1/Zq7#levle=info"]',
    ],
)
def test_no_output_of_a_reload_has_arguments_or_paths(
    line: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    file = tmp_path / "a.toml"
    file.touch()
    source = ConfigSource(file, [f"node.listen={free_addresses(1)[0]}"], {})
    log = RecordingLog()
    daemon = Daemon(source.loaded.settings, log, Random(1), source)
    daemon.start()
    try:
        file.write_text(line)
        commands = ("reload", "set --changed", "set --json", "status", "status --json")
        output = [run_command(daemon, command).lines for command in commands]
    finally:
        daemon.shut_down()
    assert line.partition(" ")[0] in str(output[0])
    assert "Zq7" not in f"{output} {log.events}"


@pytest.mark.parametrize("kind", [ev.UserEventReceived, ev.QueryReceived])
def test_only_features_and_the_debug_level_get_the_text_of_a_message(
    start: StartDaemon, kind: type[ev.UserEventReceived | ev.QueryReceived]
) -> None:
    node = start(*free_addresses(1))
    delivered: list[ev.Event] = []
    watched: list[ev.Event] = []
    node.daemon.register(Feature(on_event=delivered.append))
    node.daemon.watch(watched.append)
    message = kind(node.address, "rotate", "Zq7é")
    node.daemon.emit(message)
    assert message in delivered
    assert node.log.of_type(kind) == [message], "the log compares the text before withholding it"
    assert [(each.level, each.text) for each in node.log.of_type(ev.MessageText)] == [("debug", "Zq7é")]
    assert watched and "Zq7" not in f"{watched} {[*node.daemon.history]}"


def test_a_client_outside_the_allowed_networks_gets_nothing(
    start: StartDaemon,
) -> None:
    node = start(*free_addresses(1))
    node.daemon.config.change("gossip.allow=127.0.1.0/24")
    limits = PullSettings(pull_timeout_s=30, quiet_s=30)
    assert pull_once(node.address, limits, "127.0.2.1").data == b""
    assert node.log.of_type(ev.ClientRefused) == []  # it may be a port monitor
    assert node.daemon.driver.listeners._reply("127.0.2.1", b"#ask") == b""
    assert node.log.of_type(ev.ClientRefused) == [ev.ClientRefused("127.0.2.1", "not_allowed")]
    for source in ("127.0.1.1", node.address.host):
        assert str(node.address).encode() in pull_once(node.address, limits, source).data


def test_the_own_host_may_ask_from_an_ip_that_no_setting_names(
    start: StartDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gossip.server.driver.listeners.route_source", lambda _: "127.0.2.1")
    node = start(*free_addresses(1))
    node.daemon.config.change("gossip.allow=127.0.1.0/24")
    limits = PullSettings(pull_timeout_s=30, quiet_s=30)
    assert str(node.address).encode() in pull_once(node.address, limits, "127.0.2.1").data
    assert pull_once(node.address, limits, "127.0.2.2").data == b""

"""Reloading the settings of real processes: by SIGHUP, and by `reload` in a shell or a demo."""

import os
import signal
import subprocess
from pathlib import Path

import pytest

from gossip.common.config.loader import ConfigError, ConfigSource
from gossip.core.settings import Settings
from gossip.lab.demo.command import _build_node_settings
from tests.support.polling import wait_until
from tests.support.processes import HOST, HeadlessNode, Node, Process, Spawn, free_ports


@pytest.fixture
def file(tmp_path: Path) -> Path:
    found = tmp_path / "my.toml"
    found.write_text(dialled(1))
    return found


def dialled(number: int) -> str:
    return f"[streams]\ndialled = {number}\n"


@pytest.fixture
def pipe(tmp_path: Path) -> Path:
    """A configuration file that holds its reader in start-up, until the test has written to it."""
    found = tmp_path / "pipe.toml"
    os.mkfifo(found)
    return found


# Which sources are read again.


def test_reload_reads_the_same_sources_from_any_working_directory(
    file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    options = {"node.state": ("--state", 4)}
    reread = ConfigSource("my.toml", ["pull.max_lines=99"], options)
    settings = reread.loaded.settings
    monkeypatch.chdir("/")
    assert reread() == settings
    file.write_text(dialled(3) + "[pull]\nmax_lines = 8\n[node]\nstate = 5\n")
    again = reread()
    assert (again.streams.dialled, again.pull.max_lines, again.node.state) == (3, 99, 4)
    file.unlink()
    with pytest.raises(ConfigError, match=r"my\.toml: cannot be read \(No such file or directory\)"):
        reread()


@pytest.mark.parametrize("saved", [b"", b"\n  \n", b"\xef\xbb\xbf"])
def test_truncated_file_does_not_open_the_cluster(saved: bytes, file: Path) -> None:
    """An empty file means all defaults, such as an empty `gossip.allow`. Only a start may accept that."""
    reread = ConfigSource(str(file), [], {})
    file.write_bytes(saved)
    with pytest.raises(ConfigError, match=r"my\.toml: is empty, possibly after a failed save"):
        reread()
    assert ConfigSource(str(file), [], {}).loaded.settings == Settings()
    file.write_text("# nothing\n")
    assert reread() == Settings()


def test_reload_follows_a_symlink_again(file: Path, tmp_path: Path) -> None:
    link, other = tmp_path / "link.toml", tmp_path / "other.toml"
    other.write_text(dialled(7))
    link.symlink_to(file)
    reread = ConfigSource(str(link), [], {})
    settings = reread.loaded.settings
    link.unlink()
    link.symlink_to(other)
    assert (settings.streams.dialled, reread().streams.dialled) == (1, 7)


def test_reload_does_not_block_on_a_pipe(file: Path) -> None:
    reread = ConfigSource(str(file), [], {})
    file.unlink()
    os.mkfifo(file)
    with pytest.raises(ConfigError, match="cannot be read again; expected a regular file"):
        reread()


def test_without_a_file_the_shipped_one_is_read_again() -> None:
    reread = ConfigSource(None, [], {})
    settings = reread.loaded.settings
    assert settings == reread() == Settings()


def test_demo_derives_the_same_settings_on_reload(file: Path) -> None:
    reread = ConfigSource(str(file), ["adversary.on=true"], {})
    settings = reread.loaded.settings
    third = _build_node_settings(reread(), 3)[2]
    assert (third.node.listen, third.node.state, third.node.join) == (
        "127.0.0.1:5003",
        3,
        ("127.0.0.1:5001",),
    )
    assert settings.adversary.on and not third.adversary.on
    file.write_text(dialled(5))
    assert _build_node_settings(reread(), 3)[2].streams.dialled == 5


# Real processes.


def test_sighup_reloads_all_or_nothing(spawn: Spawn, file: Path) -> None:
    node = spawn(HeadlessNode, free_ports(1)[0], "--config", "my.toml")
    node.wait_event("control_opened")
    file.write_text(
        dialled(3) + "[gossip]\ninterval_s = 60\n[node]\nstate = 5\n"
    )  # --set overrides the interval too
    node.popen.send_signal(signal.SIGHUP)
    (reloaded,) = node.wait_event("settings_reloaded")
    assert reloaded["changed"] == ["streams.dialled"]
    assert reloaded["needs_restart"] == []  # the state comes from --state
    assert node.events("setting_changed", setting="streams.dialled", previous=1, value=3)

    file.write_text("[gossip]\nmax_members = 7\n" + dialled(99))
    node.popen.send_signal(signal.SIGHUP)
    (refused,) = node.wait_event("reload_refused", level="error")
    expected = "streams.dialled = 99: expected a whole number from 0 to 32"
    assert refused["reason"] == f"{file}: {expected}"

    file.write_text("[gossip]\nmax_members = 7\n" + dialled(3))
    node.popen.send_signal(signal.SIGHUP)
    node.wait_event("settings_reloaded", 2)
    assert node.events("settings_reloaded")[1]["changed"] == ["gossip.max_members"]
    (changed,) = node.events("setting_changed", setting="gossip.max_members")
    assert (changed["previous"], changed["value"]) == (10_000, 7)
    assert node.stop() == 0


def test_sighup_during_start_up_is_deferred(spawn: Spawn, file: Path, pipe: Path) -> None:
    node = spawn(HeadlessNode, free_ports(1)[0], "--config", pipe.name)
    with pipe.open("w") as writer:  # waits for the node to open the pipe
        node.popen.send_signal(signal.SIGHUP)
        file.replace(pipe)  # for the reload
        writer.write(dialled(3))
    node.wait_event("setting_changed", setting="streams.dialled", previous=3, value=1)
    assert node.stop() == 0


def test_sigusr1_only_reopens_the_log_even_during_start_up(spawn, pipe, tmp_path):
    log = tmp_path / "events.jsonl"
    node = spawn(Node, free_ports(1)[0], "--config", pipe.name, "--log-file", str(log))
    with pipe.open("w"):
        node.popen.send_signal(signal.SIGUSR1)
    wait_until(lambda: log.exists() and "control_opened" in log.read_text(), "the start")
    log.rename(tmp_path / "events.jsonl.1")
    node.popen.send_signal(signal.SIGUSR1)
    node.ask("state 3")
    assert node.stop() == 0
    assert "own_state_set" in log.read_text() and "reload" not in log.read_text()


def test_sighup_ends_a_command_that_runs_no_node(spawn: Spawn, pipe: Path) -> None:
    simulation = spawn(Process, "sim", "--config", pipe.name)
    with pipe.open("w"):  # by now, `gossipd.py` has blocked the signal, and `main` must have unblocked it
        simulation.popen.send_signal(signal.SIGHUP)
        assert simulation.wait_exit() == -signal.SIGHUP


def test_set_and_reload_in_a_shell(spawn: Spawn, file: Path) -> None:
    node = spawn(Node, free_ports(1)[0], "--config", "my.toml")
    assert node.ask("set streams.dialled 4") == ["streams.dialled: 1 -> 4"]
    assert node.ask("set log.level error") == ["log.level: info -> error"]
    node.ask("state 7")
    file.write_text(dialled(2))
    reloaded = node.ask("reload")
    assert reloaded[:2] == ["streams.dialled: 4 -> 2", "log.level: error -> info"]
    assert [line.split("`")[1] for line in reloaded[2:]] == ["set streams.dialled 4", "set log.level error"]
    node.ask("state 8")
    node.wait_event("own_state_set", state=8)
    assert not node.events("own_state_set", state=7)
    assert node.ask("reload") == ["nothing has changed"]
    file.write_text("[streams]\ndialed = 2\n")
    assert node.ask("reload") == [
        f"not reloaded: {file}: streams.dialed: unknown setting; did you mean streams.dialled?"
    ]
    assert node.stop() == 0


def test_a_demo_reloads_all_its_nodes_and_its_shell_the_first(spawn: Spawn, file: Path) -> None:
    ports = free_ports(2)
    listen = f"{HOST}:{ports[0]}"
    args = ["demo", "--nodes", "2", "--listen", listen, "--config", "my.toml", "--change-every-s", "0"]
    demo = spawn(Process, *args, "--log-file", "demo.log", stdin=subprocess.PIPE)
    log = demo.home / "demo.log"
    wait_until(lambda: log.exists() and '"control_opened"' in log.read_text(), "the start")
    demo.type(b"reload\n")
    demo.wait_stdout("nothing has changed\n")
    file.write_text(dialled(6))
    demo.popen.send_signal(signal.SIGHUP)
    wait_until(lambda: log.read_text().count('"event":"setting_changed"') == 2, log.read_text)
    demo.type(b"set streams.dialled\n")
    demo.wait_stdout("streams.dialled is 6, by default 4\n")
    assert demo.stop() == 0

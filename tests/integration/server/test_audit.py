"""Who changed a node: the event `user_command`, and the commands in `history`."""

import json
import os
import time
from pathlib import Path
from typing import Any

import gevent
import pytest

from gossip.common.control.credentials import user_name
from gossip.core.events import UserCommand
from gossip.core.snapshot import Snapshot
from gossip.features.shell.local import LocalShell
from gossip.features.shell.piped import run_piped_commands
from gossip.server.commands.registry import run_command
from gossip.server.control import server
from tests.support.control_socket import ControlFactory
from tests.support.daemons import RunningDaemon, StartDaemon
from tests.support.peers import ON_LOOPBACK, free_addresses
from tests.support.polling import wait_until

pytestmark = ON_LOOPBACK
ME = user_name(os.geteuid())


@pytest.fixture
def node(start: StartDaemon, monkeypatch: pytest.MonkeyPatch) -> RunningDaemon:
    monkeypatch.delenv("SUDO_USER", raising=False)
    return start(free_addresses(1)[0], name="web-1")


def list_audited(node: RunningDaemon) -> list[tuple[str, str]]:
    return [(f"{it.command} {it.arguments}".strip(), it.outcome) for it in node.log.of_type(UserCommand)]


def read_history(node: RunningDaemon, *words: str) -> list[dict[str, Any]]:
    rows = json.loads(run_command(node.daemon, ["history", "--json", *words]).lines[0])
    return [row for row in rows if row["kind"] == "command"]


def test_each_change_leaves_one_event_and_a_read_none(node: RunningDaemon, serve: ControlFactory) -> None:
    client = serve(node.daemon).connect_raw()
    reads = ["members", "state", "tags", "set", "set log.level", "adversary", "checks", "drain --help"]
    invalid = ["drian", "state 77", "set log.level loud"]
    changes = ["drain new disk", "undrain", "7", "state 3", "tags a=b", "set gossip.interval_s=2.0", "reload"]
    changes += ["block 127.0.0.1:9", "unblock 127.0.0.1:9", "N", "event deploy"]
    for line in [*reads, *invalid, *changes, "unblock 127.0.0.1:9", "stop"]:
        client.run(line)
    succeeded = [(line, "ok") for line in changes]
    assert list_audited(node) == [*succeeded, ("unblock 127.0.0.1:9", "failed"), ("stop", "ok")]
    assert {(each.interface, each.user) for each in node.log.of_type(UserCommand)} == {("socket", ME)}


def test_the_nodes_own_shell_and_input_are_audited(node: RunningDaemon, tmp_path: Path) -> None:
    script = tmp_path / "script"
    script.write_text("members\ndrain\n")
    with script.open() as source, (tmp_path / "output").open("w") as sink:
        run_piped_commands(node.daemon, source, sink)
    shell = LocalShell(node.daemon)
    shell.run("undrain")
    shell.leave()  # Ctrl-D
    found = [(each.command, each.interface, each.user) for each in node.log.of_type(UserCommand)]
    assert found == [("drain", "stdin", ME), ("undrain", "shell", ME), ("quit", "shell", ME)]


def test_the_user_behind_sudo_is_sent_to_the_node(
    node: RunningDaemon, serve: ControlFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SUDO_USER", "alice")
    shell = serve(node.daemon).connect_shell()
    assert shell.run("drain new disk").ok
    assert [(each.user, each.sudo_user) for each in node.log.of_type(UserCommand)] == [(ME, "alice")]
    (row,) = read_history(node)
    assert (row["user"], row["sudo_user"]) == (ME, "alice")
    last_line = shell.run("history web-1").lines[-1]
    assert last_line.endswith(f"ran a command for {ME} (SUDO_USER=alice): drain new disk")


def test_a_refusal_names_the_kernels_user_whatever_the_client_claims(
    node: RunningDaemon, serve: ControlFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "has_write_access", lambda sock: False)
    monkeypatch.setattr(server, "peer_uid", lambda sock: 54_321)
    client = serve(node.daemon).connect_raw()
    for line in ("members", "drain", "checks", "status --on *", "set log.level Zq7"):
        client.request(b'{"do":"run","id":1,"line":"%s","sudo_user":"root\\n"}\n' % line.encode())
    client.request(b'{"do":"answer","id":1,"name":"load"}\n')
    denied = ("drain", "status", "set log.level …", "answer load")
    assert list_audited(node) == [(line, "denied") for line in denied]
    events = node.log.of_type(UserCommand)
    assert {each.user for each in events} == {"user 54321"}
    assert events[0].sudo_user.isprintable()
    assert not read_history(node)


@pytest.mark.parametrize(
    ("line", "logged"),
    [
        ("event deploy Zq7", "event deploy …"),
        ("event 'deploy Zq7'", "event deploy …"),
        ("event deploy Zq7 --tag role=none", "event deploy … --tag role=none"),
        ("event deploy:Zq7/x", "event …"),
        ("ask load Zq7 --to web-1", "ask load … --to web-1"),
        ("set checks.a exec:true -x Zq7", "set checks.a=exec:true …"),
        ('set checks.a={ run = "exec:true Zq7" }', "set checks.a=run=exec:true …"),
        ('set hooks.run ["user=true Zq7"]', "set hooks.run …"),
        ("set notify.urls http://127.0.0.1:1/Zq7", "set notify.urls=http://127.0.0.1:1/…"),
        ("set node.data_dir=Zq7", "set node.data_dir …"),
        ("drain password=Zq7", "drain password=…"),
    ],
)
def test_secrets_and_texts_are_withheld(line: str, logged: str, node: RunningDaemon) -> None:
    LocalShell(node.daemon).run(line)
    assert [text for text, _ in list_audited(node)] == [logged]
    assert "Zq7" not in str(read_history(node))


def test_a_command_whose_user_does_not_wait_is_recorded(node: RunningDaemon) -> None:
    node.daemon.ask = lambda *_: gevent.getcurrent().kill()
    gevent.spawn(LocalShell(node.daemon).run, "ask load").join()
    assert list_audited(node) == [("ask load", "interrupted")]


def test_a_programs_commands_do_not_displace_a_drain(node: RunningDaemon) -> None:
    shell = LocalShell(node.daemon)
    for line in ["drain", "tags role=db", *(f"tags load={load}" for load in range(30))]:
        shell.run(line)
    lines = [row["what"].partition(": ")[2] for row in read_history(node)]
    assert lines == ["drain", "tags role=db", *(f"tags load={load}" for load in range(20, 30))]
    for number in range(600):
        shell.run(f"tags job{number}=")
    lines = [row["what"].partition(": ")[2] for row in read_history(node)]
    assert (lines[0], len(lines)) == ("drain", 500)


def test_commands_survive_a_restart_apart_from_the_public_history(start: StartDaemon, tmp_path: Path) -> None:
    (address,) = free_addresses(1)
    first = start(address, data_dir=str(tmp_path))
    watched: list[object] = []
    first.daemon.watch(watched.append)
    LocalShell(first.daemon).run("drain")
    snapshot: Snapshot = first.daemon._snapshot()
    first.shut_down()
    assert "command" not in [each.kind for each in snapshot.history]  # the web UI shows those to anybody
    assert not [each for each in watched if isinstance(each, UserCommand)]
    assert [row["user"] for row in read_history(start(address, data_dir=str(tmp_path)))] == [ME]


def test_since_selects_all_entries_of_a_period(node: RunningDaemon) -> None:
    now = time.time()
    node.daemon.history.append_command(UserCommand("drain", "", "ok", "socket", "alice"), now - 3 * 3600)
    for number in range(25):
        node.daemon.history.append_command(
            UserCommand("undrain", "", "ok", "socket", f"u{number}"), now - 3600
        )
    assert len(read_history(node, "--since", "4h")) == 26
    assert len(read_history(node, "--since=2h")) == 25
    assert len(run_command(node.daemon, "history undrain --since 2h").lines) == 25
    empty = run_command(node.daemon, "history alice --since 2h")
    assert empty.lines == ("this node has recorded no changes that match in the last 2h",)
    for wrong in ("yesterday", "14:00", "0", "nan"):
        assert run_command(node.daemon, ["history", "--since", wrong]).is_usage_error


def test_every_node_logs_a_retirement_with_the_hosts_name(start: StartDaemon) -> None:
    seed, other, lost = free_addresses(3)
    nodes = [start(seed), start(other, seed)]
    leaver = start(lost, seed, name="web-3")
    wait_until(lambda: all(len(each.states()) == 3 for each in (*nodes, leaver)), "the cluster to form")
    leaver.shut_down()
    wait_until(lambda: all(lost in each.blacklisted() for each in nodes), "the leave")
    assert run_command(nodes[1].daemon, "set hooks.accept_from 127.0.0.0/8").ok
    assert LocalShell(nodes[0].daemon).run("retire web-3").ok
    for each in nodes:
        removals = [it for it in each.log.events if it.log_name in ("member_retired", "member_unblocked")]
        assert [(it.log_name, it.name) for it in removals] == [("member_retired", "web-3")]
    assert [list_audited(each) for each in nodes] == [[("retire web-3", "ok")], []]

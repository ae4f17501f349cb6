"""A real node whose disk hangs or becomes read-only."""

import json
import subprocess
from pathlib import Path

import pytest

from gossip.common.util.disk import HUNG
from tests.support.hung_disks import freeze, hang_share, mount_image
from tests.support.polling import wait_until
from tests.support.processes import Node, Process, Spawn, free_ports, settings

pytestmark = pytest.mark.root


def _list_hung(node: Node) -> set[str]:
    problems = json.loads(node.ask("status --json")[0])["problems"]
    return {each["subject"] for each in problems if each["reason"] == "disk_hung"}


def test_hung_data_log_and_spool_are_named_until_they_recover(spawn: Spawn, disk: Path) -> None:
    port, collector = free_ports(2)
    sinks = json.dumps(["stderr", f"file:{disk}/log", f"syslog+udp://127.0.0.1:{collector}"])
    node = spawn(Node, port, *settings(node__data_dir=disk, log__spool_dir=disk / "spool", log__sinks=sinks))
    node.ask("state 1")
    with hang_share(disk):
        assert "not saved yet" in node.ask("drain a-new-disk")[-1]
        expected = {"node.data_dir", f"file:{disk}/log", f"file:{disk}/spool"}
        wait_until(lambda: _list_hung(node) >= expected, "the problems")
        doctor = spawn(Process, "doctor", node.address)
        assert doctor.wait_exit() == 1
        assert f"{disk}/log is not accepting events: {HUNG}" in doctor.stdout
        assert "free disk space" not in doctor.stdout
        assert HUNG not in "".join(node.ask("reload"))
    wait_until(lambda: not _list_hung(node), "the recovery")
    wait_until(lambda: "a-new-disk" in (disk / "log").read_text(), "the event that waited")


def test_hung_settings_and_secret_only_refuse_a_reload(spawn: Spawn, disk: Path) -> None:
    secret = spawn(Process, "secret")
    secret.wait_exit()
    (disk / "secret").write_text(secret.stdout)
    (disk / "node.toml").write_text("[tags]\na = 'b'\n")
    options = {"--secret": disk / "secret", "--config": disk / "node.toml"}
    nodes = [
        spawn(Node, port, f"{option}={options[option]}")
        for port, option in zip(free_ports(2), options, strict=True)
    ]
    for node in nodes:
        node.ask("state 1")
    with hang_share(disk):
        for node in nodes:
            assert f"cannot be read ({HUNG})" in "".join(node.ask("reload"))
    wait_until(lambda: nodes[1].ask("reload") == ["nothing has changed"], "the recovery")


def test_a_host_enters_service_while_its_data_directory_hangs(
    spawn: Spawn, disk: Path, tmp_path: Path
) -> None:
    check = f"exec:test -e {tmp_path}/up"
    node = spawn(Node, free_ports(1)[0], *settings(node__data_dir=disk, checks__web=check, health__every_s=1))
    node.ask("state 1")
    with hang_share(disk):
        (tmp_path / "up").touch()
        wait_until(lambda: "healthy" in " ".join(node.ask("members")).split(), "the first success")
        node.popen.terminate()
        node.wait_event("node_stopped")
    assert node.wait_exit() == 0
    assert node.events("snapshot_failed")


def test_doctor_names_the_hung_directory_of_a_planned_node(spawn: Spawn, disk: Path) -> None:
    with hang_share(disk):
        doctor = spawn(
            Process, "doctor", f"--listen=127.0.0.1:{free_ports(1)[0]}", *settings(node__data_dir=disk)
        )
        assert doctor.wait_exit() == 1
    assert HUNG in doctor.stdout


def test_a_read_only_file_system_is_called_by_its_name(spawn: Spawn, disk: Path) -> None:
    node = spawn(Node, free_ports(1)[0], *settings(node__data_dir=disk))
    node.ask("state 1")
    subprocess.run(["mount", "--bind", "-o", "ro", disk, disk], check=True)
    try:
        assert "Read-only file system" in node.ask("state 2")[-1]
        assert "remount" in "".join(node.ask("status"))
        check = spawn(Process, "--check-config", *settings(node__data_dir=disk, log__file=disk / "log"))
        assert check.wait_exit() != 0
        assert check.stderr.count("is on a read-only file system") == 2
        stop = spawn(Process, "stop", "--socket", node.address)
        assert stop.wait_exit() == 0
        assert "unsaved changes may be lost" in stop.stderr
    finally:
        subprocess.run(["umount", "--lazy", disk], check=True)


def test_doctor_finds_the_frozen_disk_of_an_idle_node(spawn: Spawn, tmp_path: Path) -> None:
    with mount_image(tmp_path / "disk") as disk:
        node = spawn(Node, free_ports(1)[0], *settings(node__data_dir=disk))
        node.ask("state 1")
        with freeze(disk):
            doctor = spawn(Process, "doctor", node.address)
            assert doctor.wait_exit() == 1
            assert HUNG in doctor.stdout
            assert _list_hung(node) == {"node.data_dir"}


def test_a_stop_that_cannot_finish_is_no_success(spawn: Spawn, tmp_path: Path) -> None:
    with mount_image(tmp_path / "disk") as disk:
        node = spawn(Node, free_ports(1)[0], *settings(node__data_dir=disk, node__shutdown_s=1))
        node.ask("state 1")
        with freeze(disk):
            stop = spawn(Process, "leave", "--socket", node.address)
            assert stop.wait_exit() == 1
            assert "until the disk responds" in stop.stderr


@pytest.mark.parametrize("in_container", ["neither", "node", "client"])
def test_a_stop_on_a_slow_disk_only_warns(spawn: Spawn, tmp_path: Path, in_container: str) -> None:
    prefixes = {in_container: ("unshare", "--pid", "--kill-child")}
    with mount_image(tmp_path / "disk") as disk:
        options = settings(node__data_dir=disk, node__shutdown_s=1)
        node = spawn(Node, free_ports(1)[0], *options, prefix=prefixes.get("node", ()))
        node.ask("state 1")
        with freeze(disk):
            stop = spawn(Process, "stop", "--socket", node.address, prefix=prefixes.get("client", ()))
            node.wait_event("node_stopped")
        assert stop.wait_exit() == 0
        assert "unsaved changes may be lost" in stop.stderr


def test_a_new_collector_on_a_broken_share_only_refuses_the_reload(
    spawn: Spawn, disk: Path, tmp_path: Path
) -> None:
    port, collector = free_ports(2)
    config = tmp_path / "node.toml"
    config.write_text(f"node.data_dir = '{disk}'\n")
    node = spawn(Node, port, f"--config={config}")
    node.ask("state 1")
    config.write_text(f"{config.read_text()}log.sinks = ['syslog+udp://127.0.0.1:{collector}']\n")
    with hang_share(disk) as server:
        server.close()
        assert "not reloaded" in "".join(node.ask("reload"))


def test_a_follow_check_notices_a_frozen_output_disk(spawn: Spawn, tmp_path: Path) -> None:
    with mount_image(tmp_path / "disk") as disk:
        node = spawn(Node, free_ports(1)[0], *settings(checks__upstream=f"follow:{disk}/hosts"))
        node.wait_event("control_opened")
        follow = spawn(
            Process, "follow", f"--socket={node.address}", "--template=hosts", f"--output={disk}/hosts"
        )
        wait_until(lambda: "upstream  ok" in node.ask("checks")[0], "the first success")
        with freeze(disk):
            node.ask("set node.name renamed")
            wait_until(lambda: "fails: " in node.ask("checks")[0], "the failure")
        wait_until(lambda: "upstream  ok" in node.ask("checks")[0], "the recovery")
        follow.popen.terminate()
        follow.wait_exit()
        assert "renamed" in (disk / "hosts").read_text()

"""A real `follow` reports to its node."""

import signal

import pytest

from tests.compat.released_version import PREVIOUS
from tests.support.polling import wait_until
from tests.support.processes import Node, Process, free_ports, settings


def start_follow(spawn, node, output, *options):
    node.wait_event("control_opened")
    return spawn(
        Process, "follow", "--socket", node.address, "--template=hosts", f"--output={output}", *options
    )


def wait_for_result(node, text):
    wait_until(lambda: text in node.ask("checks")[0], lambda: node.ask("checks")[0])


def test_the_check_follows_a_failure_a_repair_and_a_freeze(spawn, tmp_path):
    (tmp_path / "link").symlink_to(tmp_path)
    node = spawn(Node, *free_ports(1), *settings(checks__upstream=f"follow:{tmp_path}/out"))
    assert start_follow(spawn, node, "out", "--once").wait_exit() == 0
    wait_for_result(node, "no follow has reported")
    follow = start_follow(spawn, node, "link/out", "--exec=test -e repaired")
    wait_for_result(node, "upstream  ok")
    node.ask("set node.name renamed")
    wait_for_result(node, "fails: follow: --exec exited with status 1; takes no host out of service")
    (tmp_path / "repaired").touch()
    wait_for_result(node, "upstream  ok")
    follow.popen.send_signal(signal.SIGSTOP)
    wait_for_result(node, "follow has stopped reporting")
    follow.popen.send_signal(signal.SIGCONT)
    wait_for_result(node, "upstream  ok")


def test_follow_reports_during_a_long_debounce(spawn, tmp_path):
    node = spawn(Node, *free_ports(1), *settings(checks__upstream=f"follow:{tmp_path}/out"))
    start_follow(spawn, node, "out", "--wait-s=3600")
    wait_for_result(node, "upstream  ok")


@pytest.mark.parametrize("version", [PREVIOUS, Node])
def test_follow_works_with_a_node_that_has_no_use_for_reports(spawn, tmp_path, version):
    node = spawn(version, *free_ports(1))
    output = tmp_path / "out"
    follow = start_follow(spawn, node, output, "--wait-s=0")
    for name in ("first", "second", "third"):
        node.ask(f"set node.name {name}")
        wait_until(lambda name=name: output.exists() and name in output.read_text())
    assert all(
        line.endswith((": written", "up to date")) or "just started" in line
        for line in follow.stderr.splitlines()
    )

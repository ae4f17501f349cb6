"""Hooks across real restarts of their node."""

import json

import pytest

from tests.compat.released_version import PREVIOUS
from tests.support.polling import wait_until
from tests.support.processes import ALL_PULLS, HeadlessNode, Node, free_ports, settings


@pytest.fixture
def start(spawn, tmp_path):
    """Return a function that starts the observer, whose hook runs a script."""
    (port,) = free_ports(1)

    def start_observer(events, script="", kind=Node):
        (tmp_path / "hook").write_text(f'[ "$GOSSIPD_EVENT" = query ] && exit\ncd {tmp_path}\n{script}')
        hooks = json.dumps([f"query,{events}=sh {tmp_path}/hook"])
        own = settings(node__data_dir=tmp_path / "data", hooks__run=hooks, hooks__timeout_s=600)
        return spawn(kind, port, *own, *ALL_PULLS)

    return start_observer


def list_runs(node):
    """Return the member events that the hook has finished. A query marks the end of its queue."""
    node.ask("ask end --timeout 60")
    node.wait_event("hook_finished", on="query:end")
    return [run["on"] for run in node.events("hook_finished") if run["on"] != "query:end"]


def test_a_run_that_a_stop_drops_takes_place_after_the_start(start, spawn, tmp_path):
    events = "member-drained,member-leave"
    observer = start(events, "touch started; sleep 600")
    observer.ask("drain")
    wait_until((tmp_path / "started").exists, "the first run")
    peer = spawn(HeadlessNode, free_ports(1)[0], "--join", observer.address)
    observer.wait_event("member_added")
    assert peer.stop() == 0
    observer.wait_event("member_blacklisted", reason="left")
    assert observer.stop() == 0
    observer.wait_event("hook_failed", on="member-drained")
    observer.wait_event("hook_skipped", on="member-leave", reason="stopping")

    observer = start(events)
    observer.wait_event("hook_finished")
    assert list_runs(observer) == ["member-leave"]


@pytest.mark.parametrize(("signal", "repeats"), [("TERM", 0), ("KILL", 2)])
def test_a_hook_that_ends_its_own_node_is_not_repeated_for_ever(start, spawn, signal, repeats):
    script = f"kill -{signal} $PPID"
    observer = start("member-join", script)
    observer.wait_event("control_opened")
    spawn(HeadlessNode, free_ports(1)[0], "--join", observer.address)
    observer.wait_exit()
    for _ in range(repeats):
        start("member-join", script, HeadlessNode).wait_exit()
    observer = start("member-join", script)
    observer.wait_event("pull_finished")
    assert list_runs(observer) == []


def test_a_return_to_a_release_and_another_upgrade_repeat_no_hook(start):
    for kind, command, expected in [
        (Node, "drain", ["member-drained"]),
        (PREVIOUS, "undrain", ["member-healthy"]),
        (Node, "state", []),
    ]:
        observer = start("member-drained,member-healthy", kind=kind)
        observer.ask(command)
        assert list_runs(observer) == expected
        assert observer.stop() == 0

"""The start-up state on real nodes: discovery, alerts, restarts and a node of version 0.5.1."""

import json
from pathlib import Path
from typing import Any

import pytest

from gossip import Cluster
from tests.compat.released_version import PREVIOUS
from tests.support.polling import wait_until
from tests.support.processes import HOST, LONG_TIMEOUTS, HeadlessNode, Node, Spawn, free_ports, settings


def row_of(watcher: Node, name: str) -> dict[str, Any]:
    rows = json.loads(watcher.ask("members --json")[0])
    return next((row for row in rows if row["name"] == name and row["status"] == "ok"), {})


def serving(role: str) -> list[str]:
    """Return the options for a service of this role. It fails open, which must not list a starting host."""
    return settings(services__shop__tags=f"role={role}", services__shop__fail_open="true")


def listed(watcher: Node) -> list[str]:
    (report,) = json.loads(watcher.ask("services --json")[0])
    return [each["name"] for each in report["instances"] if each["is_listed"]]


def test_a_starting_host_is_withheld_and_causes_an_alert_only_if_that_lasts(
    spawn: Spawn, tmp_path: Path
) -> None:
    first, slow_port, broken_port, old_port = free_ports(4)
    own = [*serving("web"), *settings(notify__urls="exec:true", notify__problems="false")]
    watcher: Node = spawn(Node, first, *own, *LONG_TIMEOUTS)
    old: Node = spawn(PREVIOUS, old_port, "--join", watcher.address, *LONG_TIMEOUTS)

    def start_web(port: int, name: str, startup_s: float) -> None:
        own = settings(checks__web=f"exec:test -e {tmp_path}/{name}", health__startup_s=startup_s)
        options = ("--name", name, "--tag", "role=web", "--join", watcher.address)
        spawn(HeadlessNode, port, *options, *own, *LONG_TIMEOUTS)

    start_web(slow_port, "slow", 3600)
    wait_until(lambda: row_of(watcher, "slow").get("excused") == ["web"], "the first failure")
    wait_until(lambda: row_of(old, "slow").get("excused") == ["web"], "the old node to know it")
    assert not row_of(old, "slow")["usable"]

    start_web(broken_port, "broken", 1)
    (alert,) = watcher.wait_event("people_told")
    assert "broken" in alert["text"]
    assert listed(watcher) == ["broken"]

    (tmp_path / "slow").touch()
    watcher.wait_event("member_well", member=f"{HOST}:{slow_port}")
    assert listed(watcher) == ["slow"]
    assert len(watcher.events("people_told")) == 1


def test_a_restart_does_not_wait_for_a_slow_check(spawn: Spawn, tmp_path: Path) -> None:
    (port,) = free_ports(1)
    check = f"exec:sh -c 'while test -e {tmp_path}/slow; do sleep 0.2; done'"
    own = settings(checks__web=check, health__timeout_s=600, node__data_dir=tmp_path / "data")
    node: Node = spawn(Node, port, "--name", "web", *own)
    wait_until(lambda: row_of(node, "web")["usable"], "the check")
    assert node.stop() == 0
    (tmp_path / "slow").touch()
    node = spawn(Node, port, "--name", "web", *own)
    assert row_of(node, "web")["usable"] and not node.events("member_ill")
    assert node.stop() == 0

    (marker,) = (tmp_path / "data").glob("*.boot")
    marker.write_text("an earlier boot")
    node = spawn(Node, port, "--name", "web", *own)
    assert row_of(node, "web")["ill"] == "starting: waiting for web"
    (tmp_path / "slow").unlink()
    node.wait_event("member_well")


@pytest.mark.parametrize(
    ("version", "check", "startup_s", "is_listed"),
    [
        pytest.param(Node, "exec:true", 3600, True, id="passing"),
        pytest.param(PREVIOUS, "exec:true", 3600, True, id="upgrade"),
        pytest.param(Node, "", 3600, True, id="first check"),
        pytest.param(Node, "exec:false", 1, True, id="unhealthy since the boot"),
        pytest.param(Node, "exec:false", 3600, False, id="still booting"),
    ],
)
def test_discovery_fails_open_after_a_restart_but_not_after_a_reboot(
    spawn, tmp_path, version, check, startup_s, is_listed
):
    def start_web(version, startup_s, **checks):
        own = settings(**checks, health__startup_s=startup_s, node__data_dir=tmp_path / "data")
        options = ("--name", "web", "--tag", "role=web", "--join", watcher.address)
        return spawn(version, port, *options, *own, *LONG_TIMEOUTS)

    def start_with_typo(status):
        web = start_web(Node, 3600, checks__web=f"exec:sh -c 'exit {status}'")
        for node in (watcher, old):
            wait_until(lambda node=node: f"status {status}" in str(row_of(node, "web").get("starting")))
            row = row_of(node, "web")
            assert (row["excused"], row["drained"], row["more_failing"]) == (["web"], None, 0)
        return web

    first, port, old_port = free_ports(3)
    watcher = spawn(Node, first, *serving("web"), *LONG_TIMEOUTS)
    old = spawn(PREVIOUS, old_port, "--join", watcher.address, *LONG_TIMEOUTS)
    web = start_web(version, startup_s, checks__first=check)
    wait_until(lambda: row_of(watcher, "web"))
    wait_until(lambda: len(listed(watcher)) == is_listed)
    assert web.stop() == 0
    web = start_with_typo(7)
    assert len(listed(watcher)) == is_listed
    assert web.stop() == 0

    for path in tmp_path.glob("data/*.boot"):
        path.write_text(f"before {path.read_text()}")
    start_with_typo(8)
    assert listed(watcher) == []


def test_a_host_that_gets_its_role_by_a_restart_is_not_listed_before_it_passes(spawn, tmp_path):
    (port,) = free_ports(1)
    own = [*serving("web"), *settings(node__data_dir=tmp_path)]
    bare = spawn(Node, port, *own, "--tag", "rack=3")
    bare.wait_event("control_opened")
    assert bare.stop() == 0
    checks = settings(checks__web="exec:false", health__startup_s=3600)
    web = spawn(Node, port, *own, "--tag", "role=web", *checks)
    web.wait_event("control_opened")
    assert listed(web) == []


@pytest.mark.parametrize(("startup_s", "has_started"), [(1, True), (3600, False)])
def test_a_reload_of_tags_does_not_make_a_restart_a_reboot(spawn, tmp_path, startup_s, has_started):
    (port,) = free_ports(1)
    config = tmp_path / "node.toml"
    config.write_text('[tags]\nrole = "db"\n')
    own = ("--config", str(config), "--name", "db", *settings(node__data_dir=tmp_path / "data"))
    replica = spawn(Node, port, *own, *settings(checks__primary="exec:false", health__startup_s=startup_s))
    reason = "primary fails" if has_started else "starting: primary fails"
    wait_until(lambda: str(row_of(replica, "db").get("ill")).startswith(reason))
    config.write_text('[tags]\nrole = "db"\nrack = "b"\n')
    assert "tags.rack" in replica.ask("reload")[0]
    assert replica.stop() == 0
    replica = spawn(Node, port, *own, *settings(checks__typo="exec:false", health__startup_s=3600))
    assert row_of(replica, "db").get("restarted", False) == has_started


@pytest.mark.parametrize("warming_up", ["exit 1", "sleep 600"], ids=["refuses", "hangs"])
def test_a_restarted_program_with_its_own_node_is_not_listed_while_it_warms_up(spawn, tmp_path, warming_up):
    first, port = free_ports(2)
    watcher = spawn(Node, first, *serving("api"), *LONG_TIMEOUTS)
    watcher.wait_event("control_opened")
    ready = tmp_path / "ready"
    own = {
        "node": {"data_dir": str(tmp_path / "data")},
        "checks": {"ready": f"exec:sh -c 'test -e {ready} || {warming_up}'"},
        "health": {"startup_s": 3600, "timeout_s": 600},
    }

    def start_program():
        return Cluster(
            watcher.address, listen=f"{HOST}:{port}", name="api", tags={"role": "api"}, settings=own
        )

    ready.touch()
    with start_program():
        wait_until(lambda: listed(watcher) and row_of(watcher, "api")["usable"])
    watcher.wait_event("member_blacklisted", reason="left")
    ready.unlink()
    with start_program():
        wait_until(lambda: row_of(watcher, "api").get("starting"))
        assert listed(watcher) == []


def test_a_failing_check_of_a_restarted_program_keeps_failing_with_its_latest_reason(tmp_path):
    (port,) = free_ports(1)
    status = tmp_path / "status"
    own = {
        "node": {"data_dir": str(tmp_path / "data")},
        "checks": {"ready": f"exec:sh -c 'exit $(cat {status})'"},
        "health": {"startup_s": 3600, "every_s": 1},
    }
    status.write_text("0")
    with Cluster(listen=f"{HOST}:{port}", settings=own) as cluster:
        wait_until(lambda: not cluster.members()[0].ill)
        status.write_text("7")
        wait_until(lambda: "exit status 7" in str(cluster.members()[0].ill))
    status.write_text("8")
    with Cluster(listen=f"{HOST}:{port}", settings=own) as cluster:
        wait_until(lambda: cluster.members()[0].ill == "ready fails: exit status 8")


def test_a_failing_check_is_not_presumed_to_pass_under_a_new_name(spawn, tmp_path):
    (port,) = free_ports(1)
    own = ("--name", "db", *settings(node__data_dir=tmp_path, health__startup_s=0, health__timeout_s=600))
    replica = spawn(Node, port, *own, *settings(checks__primary="exec:false"))
    wait_until(lambda: str(row_of(replica, "db").get("ill")).startswith("primary fails"))
    assert replica.stop() == 0
    replica = spawn(Node, port, *own, *settings(checks__leader="exec:sleep 600"))
    assert row_of(replica, "db")["ill"] == "starting: waiting for leader"

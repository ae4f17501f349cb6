"""How `install` finds the health checks that its restart has broken, with real nodes."""

import json

import pytest

from gossip.common.config.loader import load_settings
from gossip.ops.deploy import DeployError, layout, local_install, restart_checks, systemd_unit
from gossip.ops.deploy.target import InstallTarget
from tests.compat.released_version import PREVIOUS
from tests.support.polling import wait_until
from tests.support.processes import Node, free_ports


@pytest.fixture
def start(spawn, tmp_path_factory, monkeypatch):
    path = tmp_path_factory.mktemp("s") / "ctl"
    monkeypatch.setattr(restart_checks, "SERVICE_SOCKET", path)
    monkeypatch.setattr(restart_checks, "_REPLY_TIMEOUT_S", 60)
    monkeypatch.setattr(restart_checks, "_CONFIRM_S", 0)

    def start_node(version, sets, starting=0):
        sets = [*sets, f"control.socket={path}", "health.timeout_s=600"]
        node = spawn(version, *free_ports(1), *(f"--set={each}" for each in sets))
        node.wait_event("control_opened")
        wait_until(lambda: len(json.loads(node.ask("members --json")[0])[0].get("starting", ())) == starting)
        return node

    return start_node


def list_watched(*sets):
    return restart_checks.list_checks_to_watch(load_settings(None, [*sets, "health.timeout_s=600"]))


@pytest.mark.parametrize("version", [Node, PREVIOUS])
def test_only_checks_whose_failure_would_be_new_are_watched(start, version):
    tags = ["tags.role=web", "tags.http=80"]
    same = ["checks.replica=exec:false", "checks.good=exec:true"]
    slip = "checks.slip={run='exec:false', affects=['htpp']}"
    added = [
        "checks.new=exec:false",
        "checks.upstream=follow:/etc/upstream",
        "tags.redis=6379",
        "checks.cache={run='exec:false', affects=['redis']}",
    ]
    assert list_watched(*tags, *same) == {}  # as at the first installation

    node = start(version, [*tags, *same, "checks.slip={run='exec:false', affects=['http']}"], starting=2)
    assert list_watched(*tags, *same, slip, *added).keys() == {"good", "new", "slip"}
    assert list_watched("tags.role=db", *same, *added).keys() == {"good", "new", "cache"}
    assert node.stop() == 0


@pytest.mark.parametrize(("tags", "expected"), [([], set()), (["tags.app=shop"], {"shop"})])
def test_a_new_check_is_watched_unless_it_is_advisory_or_the_host_had_no_tags(start, tags, expected):
    node = start(Node, ["node.name=web-1", *tags])
    added = ["checks.shop=exec:false", "checks.disk={run='exec:false', affects=[]}"]
    assert list_watched("tags.app=shop", *added).keys() == expected
    assert node.stop() == 0


def test_a_new_check_of_a_part_is_watched_only_if_its_failure_would_cost_a_service(start):
    node = start(Node, ["tags.role=db"])
    primary = ["tags.role=db", "tags.writes=5432", "checks.primary={run='exec:false', affects=['writes']}"]
    assert list_watched(*primary, "tags.postgres=5432") == {}
    assert list_watched(*primary).keys() == {"primary"}  # without another port, `role=db` omits the host
    node.ask("tags writes=5432")
    assert list_watched(*primary, "tags.postgres=5432").keys() == {"primary"}
    assert node.stop() == 0


def test_a_node_without_http_must_become_ready_too(start, monkeypatch):
    monkeypatch.setattr(systemd_unit, "SERVICE_SOCKET", restart_checks.SERVICE_SOCKET)
    monkeypatch.setattr(systemd_unit, "_READY_TIMEOUT_S", 0)
    node = start(Node, [f"node.join=127.0.0.1:{free_ports(1)[0]}"])
    with pytest.raises(DeployError, match="not ready: "):
        systemd_unit.wait_ready(print, lambda: "active")
    assert node.stop() == 0


def test_a_broken_check_stops_every_run_until_it_is_removed_or_the_host_is_drained(start, tmp_path, capsys):
    def run_again(*sets):
        settings = load_settings(None, [*sets, "health.timeout_s=600"])
        restart_checks.record_checks(target, restart_checks.list_checks_to_watch(settings))
        watched = restart_checks.read_recorded_checks(target, settings)
        local_install._require_passing_checks(target, watched)

    target = InstallTarget(str(tmp_path))
    restart_checks.record_checks(target, ["shop"])
    node = start(Node, ["checks.shop=exec:false"], starting=1)
    for _ in range(2):
        with pytest.raises(DeployError, match=r"health check shop fails.*gossipd drain"):
            run_again("checks.shop=exec:false")
    node.ask("drain")
    run_again("checks.shop=exec:false")
    assert capsys.readouterr().out.startswith("warning: health check shop fails")
    node.ask("undrain")  # a replica's check fails for good
    run_again("checks.shop=exec:false")
    assert not target.exists(layout.WATCHED_CHECKS_FILE)
    restart_checks.record_checks(target, ["shop"])
    run_again()
    assert not target.exists(layout.WATCHED_CHECKS_FILE)
    assert node.stop() == 0


def test_a_broken_check_fails_the_installation_unless_it_is_advisory(start, tmp_path, capsys):
    def finish(*names):
        local_install._require_passing_checks(
            InstallTarget(str(tmp_path)), {name: watched[name] for name in names}
        )

    node = start(Node, [f"checks.{name}=exec:true" for name in ("shop", "disk", "slow")])
    edited = [
        "checks.shop=exec:sh -c 'exit 3'",
        "checks.disk={run='exec:false', affects=[]}",
        "checks.slow={run='exec:true', successes=3}",
    ]
    watched = list_watched(*edited)
    assert node.stop() == 0
    with pytest.raises(DeployError, match="cannot read the health checks"):
        finish("slow")

    node = start(Node, edited[1:])
    finish("disk", "slow")
    assert capsys.readouterr().out.startswith("warning: health check disk fails after the restart: exit")
    assert node.stop() == 0

    node = start(Node, edited[:2], starting=1)
    with pytest.raises(DeployError, match="health check shop fails after the restart: exit status 3"):
        finish("shop", "disk")
    assert node.stop() == 0

"""How `install` finds the health checks that its restart has broken, with real nodes."""

import json

import pytest

from gossip.common.config.loader import load_settings
from gossip.ops.deploy import DeployError, local_install, restart_checks
from tests.compat.released_version import Version0140
from tests.support.polling import wait_until
from tests.support.processes import Node, free_ports


@pytest.fixture
def start(spawn, tmp_path_factory, monkeypatch):
    path = tmp_path_factory.mktemp("s") / "ctl"
    monkeypatch.setattr(restart_checks, "SERVICE_SOCKET", path)
    monkeypatch.setattr(restart_checks, "_REPLY_TIMEOUT_S", 60)
    monkeypatch.setattr(restart_checks, "_CONFIRM_S", 0)
    monkeypatch.setattr(local_install.systemd_unit, "wait_ready", lambda *_: 1)

    def start_node(version, sets, starting=0):
        sets = [*sets, f"control.socket={path}", "health.timeout_s=600"]
        node = spawn(version, *free_ports(1), *(f"--set={each}" for each in sets))
        node.wait_event("control_opened")
        wait_until(lambda: len(json.loads(node.ask("members --json")[0])[0].get("starting", ())) == starting)
        return node

    return start_node


def list_watched(*sets):
    return restart_checks.list_checks_to_watch(load_settings(None, [*sets, "health.timeout_s=600"]))


@pytest.mark.parametrize("version", [Node, Version0140])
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
    assert list_watched("tags.role=db", *same, *added).keys() == {"good"}
    assert node.stop() == 0


def test_a_broken_check_fails_the_installation_unless_it_is_advisory(start, capsys):
    def finish(*names):
        return local_install._run_service("", None, None, {name: watched[name] for name in names})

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
    assert finish("disk", "slow") == local_install.MEMBER
    assert capsys.readouterr().out.startswith("warning: health check disk fails after the restart: exit")
    assert node.stop() == 0

    node = start(Node, edited[:2], starting=1)
    with pytest.raises(DeployError, match="health check shop fails after the restart: exit status 3"):
        finish("shop", "disk")
    assert node.stop() == 0

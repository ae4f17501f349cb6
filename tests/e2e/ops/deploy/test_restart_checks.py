"""The warning of `install` about health checks that fail after its restart, with real nodes."""

import json

import pytest

from gossip.common.config.loader import load_settings
from gossip.ops.deploy import restart_checks
from tests.compat.released_version import Version0140
from tests.support.polling import wait_until
from tests.support.processes import Node, free_ports


@pytest.mark.parametrize("version", [Node, Version0140])
def test_only_checks_that_newly_fail_are_named(spawn, tmp_path_factory, monkeypatch, version):
    def start(version, checks):
        sets = [*checks, f"control.socket={path}", "node.name=web-1", "health.timeout_s=600"]
        node = spawn(version, *free_ports(1), *(f"--set={each}" for each in sets))
        node.wait_event("control_opened")
        return node

    path = tmp_path_factory.mktemp("s") / "ctl"
    monkeypatch.setattr(restart_checks, "SERVICE_SOCKET", path)
    monkeypatch.setattr(restart_checks, "_REPLY_TIMEOUT_S", 60)
    same = ["checks.replica=exec:false", "checks.good=exec:true", "checks.upstream=follow:/etc/upstream"]
    edited = [
        "checks.shop=exec:false",
        "checks.disk={run='exec:false', affects=[]}",
        "checks.slow=exec:sleep 600",
        "checks.new=exec:false",
    ]
    settings = load_settings(None, same + edited)
    assert restart_checks.list_checks_to_watch(settings) == set()  # as at the first installation

    node = start(version, [*same[:2], *(f"checks.{name}=exec:true" for name in ("shop", "disk", "slow"))])
    wait_until(lambda: len(json.loads(node.ask("members --json")[0])[0]["starting"]) == 1)
    watched = restart_checks.list_checks_to_watch(settings)
    assert node.stop() == 0
    node = start(Node, same + edited)
    wait_until(lambda: len(json.loads(node.ask("status --json")[0])["check_results"]) == 6)
    warnings = restart_checks.describe_broken_checks(watched, names_host=True)
    assert [each.partition(";")[0] for each in warnings] == [
        f"health check {name} fails on web-1 after the restart: exit status 1" for name in ("disk", "shop")
    ]
    assert node.stop() == 0

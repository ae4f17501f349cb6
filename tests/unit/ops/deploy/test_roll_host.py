"""What a rolling deploy requires of a host before and after the command."""

import json
from typing import Any
from unittest.mock import Mock

import pytest

from gossip.ops.deploy import DeployError
from gossip.ops.deploy.fleet import Fleet
from gossip.ops.deploy.roll_host import HostUpdate, RollControl
from gossip.ops.deploy.roll_options import build_parser, parse_arguments
from gossip.ops.deploy.roll_plan import read_members
from tests.support.rows import decode_view

ROW = {"tags": {}, "state": 0, "status": "ok", "started": 1000, "drained": None}
OWN = {**ROW, "address": "10.0.0.1:5001", "name": "web-1", "is_own": True}
PEER = {**ROW, "address": "10.0.0.2:5001", "name": "web-2", "is_own": False}


class FakeConnection:
    """A `NodeConnection` to a node without health checks. Its pulls fail if `failure` is set."""

    boot_id = ""

    def __init__(self) -> None:
        self.own: dict[str, Any] = {**OWN, "failing": [], "more_failing": 0}
        self.peers: list[dict[str, Any]] = [PEER]
        self.failure: str | None = None
        self.connected_at = 0.0

    def request(self, **_: object) -> dict[str, Any]:
        return {"incomplete": None, "picture": {"rows": [self.own, *self.peers]}}

    def run_command(self, name: str, *args: str) -> str:
        if name != "pull":
            self.own["drained"] = args[0] if name == "drain" else None
        table = [] if self.failure else [{"about": "this node", "verdict": "known"}]
        return json.dumps({"failure": self.failure, "table": table})

    def run_health_checks(self) -> dict[str, str | None]:
        return {}


@pytest.fixture
def node() -> FakeConnection:
    return FakeConnection()


@pytest.fixture
def update(node: FakeConnection, monkeypatch: pytest.MonkeyPatch) -> HostUpdate:
    """An update of `node` that runs no command and never waits."""
    args = parse_arguments(build_parser(), ["web-1", "--settle-s=0", "--health-timeout-s=0", "--", "true"])
    view = decode_view({"rows": [PEER, OWN]})
    control = RollControl(args, Fleet(show_progress=False), view)
    update = HostUpdate(control, read_members(view)["10.0.0.1:5001"], "web-1")
    monkeypatch.setattr("gossip.ops.deploy.roll_host._PROPAGATION_TIMEOUT_S", 0.0)
    monkeypatch.setattr(update, "node", node)
    monkeypatch.setattr(update, "_pause", Mock())
    monkeypatch.setattr(update, "_run_user_command", Mock())
    return update


@pytest.mark.parametrize("difference", [{"started": 2000}, {"name": "db-1"}])
def test_a_node_of_another_cluster_at_the_same_address_is_refused(
    update: HostUpdate, node: FakeConnection, difference: dict[str, Any]
) -> None:
    update.connect()
    node.own |= difference
    with pytest.raises(DeployError, match="not the one in the member list"):
        update.connect()


@pytest.mark.parametrize("change", [{"failure": "timeout"}, {"peers": [{**PEER, "status": "dead"}]}])
def test_a_host_that_the_command_cuts_off_is_not_updated(
    update: HostUpdate, node: FakeConnection, change: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(update, "_run_user_command", lambda: vars(node).update(change))
    with pytest.raises(DeployError, match="cannot reach any other member"):
        update.update(0)
    assert not update.is_updated


def test_a_host_that_never_had_a_peer_is_updated(update: HostUpdate, node: FakeConnection) -> None:
    node.peers = []
    update.update(0)
    assert update.is_updated


def test_the_command_does_not_start_if_the_last_other_host_dies_during_the_drain(update, node, monkeypatch):
    node.own["tags"] = {"role": "web"}
    node.peers = [{**PEER, "tags": {"role": "web"}}]
    monkeypatch.setattr(update, "_pause", lambda *_: node.peers[0].update(status="dead"))
    monkeypatch.setattr(update, "_require_propagated", Mock())
    with pytest.raises(DeployError, match="no other host can take over role=web from web-1"):
        update.update(0)
    assert node.own["drained"] is None
    update._run_user_command.assert_not_called()


def test_a_drain_that_meets_another_rolls_is_undone_at_once(update, node, monkeypatch):
    node.own["tags"] = {"role": "web"}
    node.peers = [{**PEER, "tags": {"role": "web"}, "drained": "gossipd roll", "usable": False}]
    with pytest.raises(DeployError, match="no other host can take over role=web from web-1"):
        update.update(0)
    assert node.own["drained"] is None
    update._pause.assert_not_called()


@pytest.mark.parametrize(
    "report", [{"starting": [{"name": "web"}]}, {"failing": [{"name": "web"}]}, {"more_failing": 1}]
)
def test_a_host_that_still_announces_a_problem_stays_drained(update, node, report):
    node.own |= {**report, "ill": "web is down"}
    with pytest.raises(DeployError, match="still reports: web is down"):
        update.update(0)
    assert node.own["drained"]


def test_an_advisory_check_does_not_hold_up_a_host(update, node):
    node.own["failing"] = [{"name": "disk", "affects": []}]
    update.update(0)
    assert update.is_updated

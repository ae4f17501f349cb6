"""A node that does not respond in time is neither ready nor stopped."""

from unittest.mock import Mock

import pytest

from gossip.common.control.sockets import SocketError
from gossip.ops.deploy import DeployError, systemd_unit


def test_a_hung_node_does_not_confirm_that_its_peers_use_tls(monkeypatch, tmp_path):
    monkeypatch.setattr(systemd_unit, "SERVICE_SOCKET", tmp_path / "none")
    systemd_unit.wait_for_tls_peers(Mock())  # a stopped node has no peers to lose
    monkeypatch.setattr(systemd_unit, "connect", Mock())
    monkeypatch.setattr(systemd_unit, "ControlClient", Mock(side_effect=SocketError("no response")))
    with pytest.raises(DeployError, match=r"still accepts plain text.*no response"):
        systemd_unit.wait_for_tls_peers(Mock())


def test_a_failed_service_is_not_awaited(monkeypatch, tmp_path):
    monkeypatch.setattr(systemd_unit, "SERVICE_SOCKET", tmp_path / "none")
    monkeypatch.setattr(systemd_unit, "run_tool", lambda *_: "")
    with pytest.raises(DeployError, match="the service failed"):
        systemd_unit.wait_ready(Mock(), lambda: "failed")


def test_a_node_that_does_not_list_its_members_may_have_peers(monkeypatch, tmp_path):
    monkeypatch.setattr(systemd_unit, "SERVICE_SOCKET", tmp_path / "none")
    systemd_unit.require_no_live_peers(was_unsecured=True)
    node = Mock(request=Mock(side_effect=SocketError("lost the connection")))
    monkeypatch.setattr(systemd_unit, "connect", Mock())
    monkeypatch.setattr(systemd_unit, "ControlClient", Mock(return_value=node))
    with pytest.raises(DeployError, match=r"cannot check.*lost the connection"):
        systemd_unit.require_no_live_peers(was_unsecured=True)

"""A node that does not respond is neither ready nor stopped, and a restart gets the unit's variables."""

from unittest.mock import Mock

import pytest

from gossip.common.control.sockets import SocketError
from gossip.ops.deploy import DeployError, systemd_unit
from gossip.ops.doctor.settings_files import report_environment_files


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


@pytest.fixture
def unit(monkeypatch):
    """The properties of a service whose node has the process ID 7."""
    properties = {"MainPID": "7", "NeedDaemonReload": "no"}
    monkeypatch.setattr(systemd_unit, "has_systemd", lambda: True)
    monkeypatch.setattr(systemd_unit, "_unit_property", properties.__getitem__)
    return properties


@pytest.mark.parametrize(("program", "expected"), [("python3", {"RACK": "b"}), ("wrapper", None)])
def test_the_variables_of_a_restart_are_unknown_with_a_wrapper(unit, monkeypatch, program, expected):
    unit["ExecStart"] = f"{{ path=/usr/bin/{program} ; argv[]=/usr/bin/{program} }}"
    monkeypatch.setattr(systemd_unit, "read_environment", lambda pid: {"RACK": "a"})
    monkeypatch.setattr(systemd_unit, "_probe_environment", lambda: {"RACK": "b"})
    assert systemd_unit.read_restart_environment(7) == expected


def test_doctor_fails_for_a_missing_environment_file_that_the_service_requires(unit, tmp_path):
    (tmp_path / "a.env").touch()
    (tmp_path / "deleted").symlink_to("nowhere")
    ignores_errors = {"a.env": "no", "*.env": "no", "optional": "yes", "deleted": "no"}
    unit["EnvironmentFiles"] = "\n".join(
        f"{tmp_path}/{name} (ignore_errors={answer})" for name, answer in ignores_errors.items()
    )
    assert systemd_unit.find_missing_environment_files(7) == [f"{tmp_path}/deleted"]
    assert [finding.severity for finding in report_environment_files(7)] == ["fail"]
    assert not [*report_environment_files(8)]  # a node that is not the service

"""`doctor` fails if a node should be running and is not, and passes before the first start."""

import pytest

from gossip.cli.main import main
from gossip.common.control import client, sockets
from gossip.ops.deploy import layout
from tests.support.peers import free_addresses


@pytest.fixture
def host(tmp_path, tmp_path_factory, monkeypatch):
    """A host on which gossipd has never run."""
    directory = tmp_path_factory.mktemp("s")
    directory.chmod(0o700)
    monkeypatch.delenv(sockets.SOCKET_DIR_VARIABLE)
    monkeypatch.setattr(sockets, "socket_directories", lambda: [directory])
    monkeypatch.setattr(sockets, "SERVICE_SOCKET", tmp_path / "run" / "control.sock")
    for name in ("UNIT_FILE", "ENABLE_LINK", "SETTINGS_FILE", "DATA_DIR"):
        monkeypatch.setattr(layout, name, str(tmp_path / name))
    (tmp_path / "SETTINGS_FILE").write_text(f'node.listen = "{free_addresses(1)[0]}"\n')
    return tmp_path


@pytest.mark.parametrize("selection", ["", "{address}", "{address.port}", "--listen {address}"])
def test_a_stale_socket_shows_a_killed_node(host, capsys, selection):
    (address,) = free_addresses(1)
    sock, path = sockets.listen_for(address)
    sock.close()
    assert main(["doctor", *selection.format(address=address).split()]) == 1
    report = capsys.readouterr().out
    assert f"{address} was killed or has crashed" in report and f"remove {path}" in report
    assert main(["doctor", "--config", layout.SETTINGS_FILE]) == 0, "another node is planned"


def test_a_node_that_does_not_greet_is_hung(host, capsys, monkeypatch):
    monkeypatch.setattr(client, "_HELLO_S", 0.01)
    sock, _ = sockets.listen_for(*free_addresses(1))
    with sock:
        assert main(["doctor"]) == 1
    assert "the node is hung" in capsys.readouterr().out


@pytest.mark.parametrize("unit", ["UNIT_FILE", "ENABLE_LINK"])
def test_an_installed_service_should_be_running(host, capsys, unit):
    (host / unit).touch()
    assert main(["doctor"]) == 1
    assert "systemctl start gossipd" in capsys.readouterr().out
    assert main(["doctor", "--config", layout.SETTINGS_FILE]) == 0, "a check before the first start"
    (host / "DATA_DIR").mkdir()
    assert main(["doctor", "--config", layout.SETTINGS_FILE]) == 1

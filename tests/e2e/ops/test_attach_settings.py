"""`attach` uses the [shell] settings of the node."""

from unittest.mock import Mock

from gossip.common.control.sockets import SocketError
from gossip.core.settings import ShellSettings
from gossip.ops.attach import _adopt_shell_settings, _open_shell
from tests.support.processes import GOSSIPD, HeadlessNode, free_ports, settings
from tests.support.terminal.emulator import Terminal


def test_attach_uses_the_history_file_and_keys_of_the_node(spawn, tmp_path):
    own = settings(shell__history=tmp_path / "own.history", shell__keys="vi", control__socket=tmp_path / "s")
    spawn(HeadlessNode, free_ports(1)[0], *own).wait_event("control_opened")
    screen = Terminal(tmp_path / "home", [*GOSSIPD, "attach", str(tmp_path / "s")])
    try:
        screen.wait(lambda: screen.prompt() == "")
        screen.type("xstate 7\x1b0x\r")  # in vi's normal mode, this deletes the first character
        screen.wait_line(r".* --> 7")
        screen.wait(lambda: screen.prompt() == "")
        screen.type("quit\r")
        assert screen.wait_exit() == 0
    finally:
        screen.close()
    assert "+state 7" in (tmp_path / "own.history").read_text()
    assert not (tmp_path / "home" / ".gossipd_history").exists()


def test_only_a_node_of_the_same_user_chooses_the_file():
    client = Mock(hello={"keeps_history": True}, directory="/srv")
    client.request.return_value = {"ok": True, "lines": ['[{"setting": "shell.history", "value": "h"}]']}
    own = ShellSettings(history="own", keys="vi", complete_while_typing=False)
    assert _adopt_shell_settings(client, own) == ShellSettings("/srv/h", "vi", complete_while_typing=False)
    client.is_same_user.return_value = False
    assert _adopt_shell_settings(client, own) == own


def test_attach_looks_for_the_node_without_its_variables(tmp_path, monkeypatch):
    (tmp_path / "a.toml").write_text('tags.role = "${NOT_SET_ANYWHERE}"')
    monkeypatch.setattr("gossip.ops.attach.default_file_path", lambda: str(tmp_path / "a.toml"))
    connect = Mock(side_effect=SocketError("no node"))
    monkeypatch.setattr("gossip.features.shell.remote.locate_node", connect)
    _open_shell("a")
    connect.assert_called_once_with("a", only_reads=False)

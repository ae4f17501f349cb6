"""A real node reloads a directory of settings files that use variables."""

from pathlib import Path

import pytest

from tests.support import launch
from tests.support.processes import GOSSIPD, HeadlessNode, free_ports, starting


def test_reload_reads_a_new_file_warns_and_hides_a_token(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CHECK_TOKEN", "tiny-t0k")
    directory = tmp_path / "conf.d"
    directory.mkdir()
    socket = tmp_path / "s"
    call = [*GOSSIPD, "call", "--socket", str(socket), "reload"]
    port, closed = free_ports(2)
    with starting(tmp_path) as spawn:
        node = spawn(HeadlessNode, port, "-c", str(directory), "--set", f"control.socket={socket}")
        node.wait_event("control_opened")
        check = f"http://127.0.0.1:{closed}/"
        (directory / "a.toml").write_text('tags.a = "a-$NO_SUCH"\nchecks.web = "' + check + '${CHECK_TOKEN}"')
        changes = launch.run([*call, "--json"]).stdout
        assert "checks.web" in changes and "tiny-t0k" not in changes
        assert "$NO_SUCH is left as it is" in launch.run(call).stdout
        node.wait_event("config_warning")

"""When a real node rotates `log.file` and a `file:` sink."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.polling import wait_until
from tests.support.processes import HOST, Process, Spawn, free_ports, settings

OLD_LINE = '{"ts":"2001-01-01T00:00:00.000000Z","level":"info","event":"node_stopped"}\n'


@pytest.mark.parametrize(
    ("limits", "rotated"), [({}, {"sink.1"}), ({"log__rotate_max_age_s": "7d"}, {"file.1", "sink.1"})]
)
def test_log_file_is_rotated_only_if_a_limit_is_set(
    spawn: Spawn, tmp_path: Path, limits: dict[str, str], rotated: set[str]
) -> None:
    paths = [tmp_path / "file", tmp_path / "sink"]
    for path in paths:
        path.write_text(OLD_LINE)
        path.chmod(0o660)
    options = settings(log__file=str(paths[0]), log__sinks=f"stdout,file:{paths[1]}", **limits)
    node = spawn(Process, "--no-shell", "--listen", f"{HOST}:{free_ports(1)[0]}", *options)
    node.wait_stdout("control_opened")
    wait_until(lambda: rotated <= {path.name for path in tmp_path.iterdir()})
    assert node.stop() == 0
    assert {path.name: path.read_text() for path in tmp_path.glob("*.1")} == dict.fromkeys(rotated, OLD_LINE)
    for path in paths:
        assert "control_opened" in path.read_text()
        assert path.stat().st_mode & 0o777 == 0o660

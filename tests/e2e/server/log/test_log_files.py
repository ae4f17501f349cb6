"""The files of a real node: when it rotates its logs, and who can read them."""

import os
from pathlib import Path

import pytest

from gossip.version import __version__
from tests.support.polling import wait_until
from tests.support.processes import HOST, Process, Spawn, free_ports, settings

OLD_LINE = '{"ts":"2001-01-01T00:00:00.000000Z","level":"info","event":"node_stopped"}\n'


@pytest.mark.parametrize(
    ("sinks", "limits", "rotated"),
    [
        (["sink"], {}, set()),
        ([], {"log__rotate_max_bytes": "1GB"}, set()),
        (["sink"], {"log__rotate_max_age_s": "7d"}, {"sink.1"}),
        ([], {}, set()),
        ([], {"log__rotate_max_age_s": "7d"}, {"file.1"}),
    ],
)
def test_log_file_is_rotated_only_with_a_limit_and_no_file_sink(
    spawn: Spawn, tmp_path: Path, sinks: list[str], limits: dict[str, str], rotated: set[str]
) -> None:
    paths = [tmp_path / name for name in ("file", *sinks)]
    for path in paths:
        path.write_text(OLD_LINE)
        path.chmod(0o660)
    urls = ",".join(["stdout", *(f"file:{path}" for path in paths[1:])])
    options = settings(log__file=str(paths[0]), log__sinks=urls, **limits)
    node = spawn(Process, "--no-shell", "--listen", f"{HOST}:{free_ports(1)[0]}", *options)
    node.wait_stdout("control_opened")
    wait_until(lambda: rotated <= {path.name for path in tmp_path.iterdir()})
    assert node.stop() == 0
    assert {path.name: path.read_text() for path in tmp_path.glob("*.1")} == dict.fromkeys(rotated, OLD_LINE)
    for path in paths:
        assert "control_opened" in path.read_text()
        assert path.stat().st_mode & 0o777 == 0o660


def test_a_node_logs_its_version_and_creates_no_file_that_other_users_can_read(
    spawn: Spawn, tmp_path: Path
) -> None:
    data = tmp_path / "data"
    data.mkdir()
    port, collector = free_ports(2)
    options = settings(
        node__data_dir=str(data), log__sinks=f"stdout,file:{data}/log,tcp://{HOST}:{collector}"
    )
    previous = os.umask(0)
    try:
        node = spawn(Process, "--no-shell", "--listen", f"{HOST}:{port}", *options)
    finally:
        os.umask(previous)
    node.wait_stdout("control_opened")
    assert node.stop() == 0
    assert f'"gossipd_version":"{__version__}"' in (data / "log").read_text()
    modes = {path.name: path.stat().st_mode & 0o777 for path in data.rglob("*") if path.is_file()}
    assert modes.pop("log") == 0o640
    assert set(modes.values()) == {0o600}, modes

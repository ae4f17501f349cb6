"""The files of a real node: when it rotates its logs, and who can read them."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from gossip.version import __version__
from tests.support.polling import wait_until
from tests.support.processes import HOST, ROOT, Process, Spawn, free_ports, settings

OLD_LINE = '{"ts":"2001-01-01T00:00:00.000000Z","level":"info","event":"node_stopped"}\n'


@pytest.mark.parametrize(
    ("sinks", "limits", "rotated"),
    [
        (["sink"], {}, set()),
        ([], {"log__rotate_max_bytes": "1GB"}, set()),
        (["sink"], {"log__rotate_max_age_s": "7d"}, {"file.1", "sink.1"}),
        ([], {}, set()),
        ([], {"log__rotate_max_age_s": "7d"}, {"file.1"}),
    ],
)
def test_the_same_limits_apply_to_log_file_and_file_sinks(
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


def test_log_file_is_rotated_at_the_default_size(spawn: Spawn, tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_text(OLD_LINE)
    os.truncate(path, 64 * 2**20)
    node = spawn(Process, "--no-shell", "--listen", f"{HOST}:{free_ports(1)[0]}", "--log-file", str(path))
    wait_until((tmp_path / "file.1").exists)
    wait_until(lambda: path.exists() and "control_opened" in path.read_text())
    assert node.stop() == 0
    assert (tmp_path / "file.1").stat().st_size == 64 * 2**20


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


@pytest.mark.root
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")
@pytest.mark.skipif(not shutil.which("setfacl"), reason="needs setfacl")
def test_the_manual_lets_a_log_agent_read_old_new_and_rotated_logs(spawn: Spawn, tmp_path: Path) -> None:
    unit = dict(re.findall(r"(?m)^(\w+)=(.*)", (ROOT / "config/gossipd.service").read_text()))
    (command,) = re.findall(r"sudo (setfacl .*) /var/log/gossipd", (ROOT / "docs/LOGGING.md").read_text())
    logs = tmp_path / "logs"
    logs.mkdir()
    (logs / "old").touch(0o600)
    (logs / "old").write_text(OLD_LINE)
    subprocess.run([*command.split(), logs], check=True)
    logs.chmod(int(unit["LogsDirectoryMode"], 8))  # as systemd does at each start

    sinks = f"stdout,file:{logs}/old,file:{logs}/new"
    options = settings(log__sinks=sinks, log__rotate_max_age_s="7d")
    listen = f"{HOST}:{free_ports(1)[0]}"
    node = spawn(Process, "--no-shell", "--listen", listen, *options, umask=int(unit["UMask"], 8))
    node.wait_stdout("control_opened")
    assert node.stop() == 0

    def can_read(*groups: str) -> bool:
        command = ["sh", "-c", "ls && cat old old.1 new"]
        user = {"user": 4242, "group": 4242, "extra_groups": groups}
        return subprocess.run(command, cwd=logs, capture_output=True, check=False, **user).returncode == 0

    assert (can_read("adm"), can_read()) == (True, False)

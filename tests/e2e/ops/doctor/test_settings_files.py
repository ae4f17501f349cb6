"""`doctor` examines the settings files of the node in question, and no others."""

from __future__ import annotations

import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.support import launch
from tests.support.polling import wait_until
from tests.support.processes import HOST, copy_program, free_ports

PROGRAM = (sys.executable, "gossipd.py")
WITH_CREDENTIAL = 'notify.urls = ["http://127.0.0.1:9/services/B0123KEY4567"]'


@pytest.fixture
def clone():
    """Yield a copy of the program with two world-readable settings files that contain a credential."""
    with TemporaryDirectory() as directory:  # other users cannot enter `tmp_path`
        root = Path(directory).resolve()
        copy_program(root)
        for file in (root / "config/gossipd.toml", root / "other.toml"):
            file.write_text(WITH_CREDENTIAL)
            file.chmod(0o644)
            file.parent.chmod(0o755)
        yield root


def run_doctor(clone, *args):
    return launch.run([*PROGRAM, "doctor", *args], cwd=clone).stdout


@pytest.mark.parametrize(
    ("args", "file"), [((), "config/gossipd.toml"), (("-c", "other.toml"), "other.toml")]
)
def test_only_the_file_of_a_planned_node_is_exposed(clone, args, file):
    report = run_doctor(clone, "--listen", f"{HOST}:{free_ports(1)[0]}", *args)
    assert f"chmod o-rwx {clone / file}" in report
    assert report.count("chmod") == 1


@pytest.mark.parametrize("default", [WITH_CREDENTIAL, "not TOML"])
def test_the_default_file_does_not_matter_to_another_running_node(clone, default):
    (clone / "config/gossipd.toml").write_text(default)
    control = clone / "control.sock"
    (clone / "other.toml").write_text(
        f'node.listen = "{HOST}:{free_ports(1)[0]}"\ncontrol.socket = "{control}"'
    )
    with launch.start([*PROGRAM, "other.toml", "--no-shell"], cwd=clone) as node:
        try:
            wait_until(control.exists, "the control socket")
            report = run_doctor(clone, str(control))
        finally:
            node.terminate()
    assert " is running" in report
    assert "fix:" not in report

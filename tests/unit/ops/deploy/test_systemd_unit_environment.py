"""The variables of the running service count only while a restart would give it the same ones."""

import os
import time
from pathlib import Path

import pytest

from gossip.ops.deploy import systemd_unit


@pytest.mark.parametrize(("started_after_s", "expected"), [(3600, {"PORT": "5101"}), (-3600, None)])
@pytest.mark.parametrize(
    ("name", "form"),
    [("EnvironmentFiles", "/none (ignore_errors=yes)\n{} (ignore_errors=no)"), ("DropInPaths", "{}")],
)
def test_an_edit_since_the_start_makes_the_variables_unknown(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    name: str,
    form: str,
    started_after_s: int,
    expected: object,
) -> None:
    file = tmp_path / "variables"
    file.touch()
    properties = {
        "MainPID": str(os.getpid()),
        "ExecMainStartTimestampMonotonic": str(int((time.monotonic() + started_after_s) * 1e6)),
        name: form.format(file),
    }
    monkeypatch.setattr(systemd_unit, "has_systemd", lambda: True)
    monkeypatch.setattr(systemd_unit, "_unit_property", lambda key: properties.get(key, ""))
    monkeypatch.setattr(systemd_unit, "read_environment", lambda _: {"PORT": "5101"})
    assert systemd_unit.read_service_environment() == expected

"""Simulations on a real Dask cluster."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.lab.sim.test_workers import simulate
from tests.support.plugins.missing_packages import require_module
from tests.support.processes import HOST, ROOT, free_ports


@pytest.fixture
def scheduler(tmp_path: Path) -> Iterator[str]:
    """Run a Dask cluster of one worker; give the address of its scheduler."""
    require_module("distributed")
    address = f"{HOST}:{free_ports(1)[0]}"
    where = ("--host", HOST, "--port", address.partition(":")[2], "--no-dashboard")
    commands = [("scheduler", *where), ("worker", address, "--no-nanny", "--nthreads", "2", "--no-dashboard")]
    with (tmp_path / "log").open("wb") as log:
        running = [
            subprocess.Popen(
                [sys.executable, "-m", "dask", *command],
                cwd=tmp_path,
                env=os.environ | {"PYTHONPATH": str(ROOT)},
                stdout=log,
                stderr=log,
            )
            for command in commands
        ]
        try:
            yield address
        finally:
            for process in running:
                process.kill()
                process.wait()


def test_the_output_is_the_same_as_from_one_process(scheduler: str) -> None:
    assert simulate("--dask", scheduler) == simulate("--jobs", "1")

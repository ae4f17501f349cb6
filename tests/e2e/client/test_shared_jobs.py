"""The workers of docs/LIBRARY.md, as real processes that join a daemon with a secret."""

import json
import os
import re
import signal
import subprocess
import sys
import textwrap
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from gossip import Cluster
from gossip.common.config.secret_file import format_secrets, generate_secret
from tests.support import launch
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD, HOST, ROOT, free_ports

SECTION = (ROOT / "docs" / "LIBRARY.md").read_text("utf-8").partition("# Workers that share jobs\n")[2]
PROGRAM = textwrap.dedent(re.findall(r"^    import .*\n(?:    .*\n|\n)+", SECTION, re.MULTILINE)[0])
JOBS = list(range(30))


class Worker:
    """The page's program, with its output in files."""

    def __init__(self, directory: Path, name: str, seed: str, secret: Path) -> None:
        self._output = directory / f"{name}.out"
        self.errors = directory / f"{name}.err"
        with self._output.open("wb") as output, self.errors.open("wb") as errors:
            self.process = subprocess.Popen(
                [sys.executable, "-c", PROGRAM, name, seed, secret],
                stdout=output,
                stderr=errors,
                env=os.environ | {"PYTHONPATH": str(ROOT)},
            )

    @property
    def passes(self) -> list[list[int]]:
        """The jobs that the worker took in each pass of its loop."""
        return [json.loads(line) for line in self._output.read_text().split("\n")[:-1]]

    @property
    def jobs(self) -> list[int]:
        """The jobs of the latest pass."""
        return [[], *self.passes][-1]

    def close(self) -> None:
        self.process.kill()
        self.process.wait()


def write_secret(path: Path) -> Path:
    path.touch(0o600)
    path.write_text(format_secrets([generate_secret()]))
    return path


@pytest.fixture
def secret(tmp_path: Path) -> Path:
    return write_secret(tmp_path / "cluster.secret")


@pytest.fixture
def seed(secret: Path) -> Iterator[Cluster]:
    with Cluster(listen=f"{HOST}:{free_ports(1)[0]}", secret=secret) as cluster:
        yield cluster


@pytest.fixture
def start_worker(tmp_path: Path, seed: Cluster) -> Iterator[Callable[[str, Path], Worker]]:
    with ExitStack() as stack:
        yield lambda name, secret: stack.enter_context(closing(Worker(tmp_path, name, seed.address, secret)))


def wait_for_shares(*workers: Worker) -> None:
    """Wait until each of these workers has a job, and together they have each job once."""

    def is_shared() -> bool:
        shares = [worker.jobs for worker in workers]
        return all(shares) and sorted(job for share in shares for job in share) == JOBS

    wait_until(is_shared, lambda: str([(worker.jobs, worker.errors.read_text()) for worker in workers]))


def run_on_node(name: str, command: str) -> None:
    done = launch.run([*GOSSIPD, command, "--socket", name])
    assert done.returncode == 0, done.stderr


def test_a_drained_or_stopped_worker_gets_no_jobs(start_worker, secret: Path) -> None:
    first, second = start_worker("w1", secret), start_worker("w2", secret)
    wait_for_shares(first, second)

    run_on_node("w1", "drain")
    wait_until(lambda: (first.jobs, second.jobs) == ([], JOBS), "the drained worker's jobs to move")
    run_on_node("w1", "undrain")
    wait_for_shares(first, second)

    first.process.send_signal(signal.SIGSTOP)
    wait_for_shares(second)
    with Cluster.attach("w1") as node:  # the node still runs, so only its check can have moved the jobs
        assert [check.name for check in node.me.failing] == ["loop"]
    first.process.send_signal(signal.SIGCONT)
    wait_for_shares(first, second)


def test_a_worker_with_the_wrong_secret_takes_no_jobs(start_worker, tmp_path: Path) -> None:
    outsider = start_worker("w3", write_secret(tmp_path / "wrong.secret"))
    wait_until(lambda: outsider.passes, outsider.errors.read_text)
    with Cluster.attach("w3") as node:
        wait_until(lambda: not node.me.ill, "the first check to pass")  # a starting worker takes none anyway
        assert not any(node.owner(job, role="worker") for job in JOBS)
    seen = len(outsider.passes)
    wait_until(lambda: len(outsider.passes) > seen + 1, outsider.errors.read_text)
    assert not any(outsider.passes)

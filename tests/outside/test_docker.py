"""The Dockerfile and compose.yaml with a real Docker, which has a network and folders of its own."""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.outside.programs import (
    CACHE_DIR,
    HOST_PYTHON,
    conda,
    copy_in_host_python,
    debian,
    fetch_once,
    require_root,
)
from tests.support.deploy.used_clone import TOKEN, WARNING, plant_secrets
from tests.support.polling import wait_until
from tests.support.processes import ROOT

NETWORK = f"gossipd-docker-{os.getpid()}"
NODES = [f"node{number}" for number in range(1, 6)]
# There is no registry: Debian with the test hosts' Python stands for Docker's image, with all packages in it.
BASE = f"""
FROM debian-python
ENV PATH={HOST_PYTHON.parent}:/usr/sbin:/usr/bin
COPY wheels /wheels
ENV PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels
"""


class Docker:
    """An engine, and a copy of the project in which users type their commands."""

    def __init__(self, home: Path, end: ExitStack) -> None:
        self.home, self.project = home, home / "project"
        compose = home / "cli-plugins" / "docker-compose"
        compose.parent.mkdir()
        compose.symlink_to(conda("docker-compose", "docker-compose"))
        self._environment = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "HOME": str(home),
            "DOCKER_CONFIG": str(home),
            "DOCKER_HOST": f"unix://{home}/docker.sock",
        }
        debian("docker", "docker.io")
        self._start(debian("dockerd", "docker.io"), end)
        self._copy_project()
        self._make_base()

    def _start(self, dockerd: str, end: ExitStack) -> None:
        folders = {"data-root": "data", "exec-root": "exec", "pidfile": "pid"}
        settings = {name: f"{self.home}/{path}" for name, path in folders.items()}
        host = self._environment["DOCKER_HOST"]
        (self.home / "daemon.json").write_text(json.dumps({**settings, "hosts": [host]}))
        subprocess.run([debian("ip", "iproute2"), "netns", "add", NETWORK], check=True)
        end.callback(subprocess.run, ["ip", "netns", "del", NETWORK], check=True)
        subprocess.run(["ip", "-n", NETWORK, "link", "set", "lo", "up"], check=True)
        log = end.enter_context((self.home / "log").open("wb"))
        engine = subprocess.Popen(
            ["nsenter", f"--net=/run/netns/{NETWORK}", dockerd, "--config-file", self.home / "daemon.json"],
            stdout=log,
            stderr=log,
        )
        end.callback(engine.wait, 60)
        end.callback(engine.terminate)
        wait_until(
            lambda: engine.poll() is not None or self.run("docker info").returncode == 0,
            (self.home / "log").read_text,
        )
        if engine.poll() is not None:
            pytest.skip(f"no Docker engine can run here: {(self.home / 'log').read_text()[-300:]}")

    def _copy_project(self) -> None:
        self.project.mkdir()
        sent = re.findall(r"^!(.*)$", (ROOT / ".dockerignore").read_text(), re.MULTILINE)
        for name in ("Dockerfile", ".dockerignore", "compose.yaml", *sent):
            copy = shutil.copytree if (ROOT / name).is_dir() else shutil.copy
            (self.project / name).parent.mkdir(exist_ok=True)
            copy(ROOT / name, self.project / name)
        plant_secrets(self.project)

    def _make_base(self) -> None:
        image = CACHE_DIR / f"{HOST_PYTHON.name}-image.tar"
        new = CACHE_DIR / "new-python-image.tar"
        fetch_once(
            image,
            ["mmdebstrap", "--quiet", "--variant=minbase", copy_in_host_python(), "bookworm", new],
            ["mv", new, image],
        )
        self.do(f"docker import {image} debian-python")
        if (done := self.run("docker run --rm --network none debian-python true")).returncode:
            pytest.skip(f"no container can run here: {done.stderr[-300:]}")
        base = self.home / "base"
        base.mkdir()
        (base / "Dockerfile").write_text(BASE)
        needed = "-r requirements/node.txt -r requirements/dns.txt"
        wheels = f"pip download -q --python-version 3.15 --only-binary=:all: -d {base}/wheels {needed}"
        self.do(f"python -m {wheels}")
        self.do(f"docker build -q -t python:3.15-slim {base}")

    def run(self, line: str) -> subprocess.CompletedProcess[str]:
        """Run a line as a user types it."""
        environment = os.environ | self._environment
        where = self.project if self.project.exists() else self.home
        return subprocess.run(
            line, shell=True, cwd=where, env=environment, capture_output=True, text=True, check=False
        )

    def do(self, line: str) -> str:
        """Run a line that has to work, and return what it prints."""
        done = self.run(line)
        assert done.returncode == 0, f"{line}: {done.stdout[-3000:]}{done.stderr[-3000:]}"
        return done.stdout


@pytest.fixture(scope="module")
def docker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Docker]:
    require_root()
    with ExitStack() as end:
        home = tmp_path_factory.mktemp("docker")
        end.callback(shutil.rmtree, home)
        made = Docker(home, end)
        made.do("docker build -q -t gossipd .")
        yield made


@pytest.fixture
def compose(docker: Docker) -> Iterator[Docker]:
    """Remove the containers and volumes after the test; the networks vanish with the engine.

    `docker compose down` also removes the networks, which fails for good once the engine has miscounted their
    endpoints (https://github.com/moby/moby/issues/42119).
    """
    yield docker
    docker.do("docker compose rm --stop --force")
    docker.do("docker volume ls --quiet | xargs --no-run-if-empty docker volume rm")


def documented(docker: Docker, word: str) -> list[str]:
    """Return the commands in compose.yaml's comment from the first one with a word on."""
    found = re.findall(r"^#     (.*)$", (docker.project / "compose.yaml").read_text(), re.MULTILINE)
    start = next(place for place, line in enumerate(found) if word in line)
    return [line.removeprefix("sudo ") for line in found[start:]]


def seen_by(docker: Docker, node: str) -> dict[str, str]:
    """Return what a node says of each member."""
    said = docker.run(f"docker compose exec -T {node} python gossipd.py call members --json").stdout
    return {row["address"]: row["status"] for row in json.loads(said or "[]")}


def expect_all(docker: Docker) -> None:
    wait_until(
        lambda: all([*seen_by(docker, node).values()] == ["ok"] * len(NODES) for node in NODES),
        lambda: f"{[seen_by(docker, node) for node in NODES]}",
    )


def test_the_commands_in_compose_yaml_start_a_secured_cluster(compose: Docker) -> None:
    for line in documented(compose, "gossipd.py secret"):
        compose.do(line)
    compose.do("docker compose up --detach --wait")
    expect_all(compose)
    assert '"event":"tls_certificate"' in compose.do("docker compose logs node1")
    (check,) = re.findall(r"^HEALTHCHECK .* CMD (.*)$", (ROOT / "Dockerfile").read_text(), re.MULTILINE)
    behind_proxy = "docker compose exec -T -e http_proxy=http://127.0.0.1:9 node1"  # as Docker may set it
    compose.do(f"{behind_proxy} {shlex.join(json.loads(check))}")

    compose.do("python gossipd.py secret --next cluster.secret")
    compose.do("docker compose restart node1")
    expect_all(compose)


def test_a_node_that_stops_leaves_and_comes_back_as_the_same(compose: Docker) -> None:
    compose.do("docker compose up --detach --wait")
    expect_all(compose)
    compose.do("docker compose stop node3")
    assert seen_by(compose, "node1")["172.30.0.13:5001"] == "left"
    compose.do("docker compose start node3")
    expect_all(compose)


def test_no_layer_of_the_image_holds_a_secret_of_the_clone(docker: Docker) -> None:
    found = docker.do(f"docker save gossipd | grep -aoF -e {TOKEN} -e hooks/TOKEN | sort -u")
    assert found == "hooks/TOKEN\n"  # from the unedited sample
    assert WARNING in docker.do("docker run --rm --network none gossipd --check-config")


def test_logs_do_not_fill_the_disk(compose: Docker) -> None:
    compose.do("docker compose create node1")
    kept = json.loads(
        compose.do("docker inspect --format '{{json .HostConfig.LogConfig}}' $(docker compose ps -aq)")
    )
    assert kept == {"Type": "json-file", "Config": {"max-size": "20m", "max-file": "5"}}

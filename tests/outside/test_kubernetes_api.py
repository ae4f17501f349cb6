"""config/kubernetes.yaml at a real API server, which checks it as it does for users."""

import json
import os
import ssl
import subprocess
import urllib.request
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.outside.programs import conda
from tests.support.polling import wait_until
from tests.support.processes import ROOT, free_ports

FILE = ROOT / "config" / "kubernetes.yaml"


@pytest.fixture
def kubectl(tmp_path: Path) -> Iterator[list[str]]:
    """Give the command that asks an API server with nothing behind it."""
    etcd, server, client = (
        conda("etcd", "etcd"),
        conda("kubernetes-server", "kube-apiserver"),
        conda("kubernetes-client", "kubectl"),
    )
    peers, clients, port = free_ports(3)
    key = tmp_path / "key.pem"
    subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True, capture_output=True)
    (tmp_path / "tokens").write_text("letmein,admin,1,system:masters\n")
    commands = [
        [
            etcd,
            f"--data-dir={tmp_path}/etcd",
            f"--listen-peer-urls=http://127.0.0.1:{peers}",
            f"--initial-advertise-peer-urls=http://127.0.0.1:{peers}",
            f"--initial-cluster=default=http://127.0.0.1:{peers}",
            f"--listen-client-urls=http://127.0.0.1:{clients}",
            f"--advertise-client-urls=http://127.0.0.1:{clients}",
        ],
        [
            server,
            f"--etcd-servers=http://127.0.0.1:{clients}",
            f"--secure-port={port}",
            "--bind-address=127.0.0.1",
            f"--cert-dir={tmp_path}/certificates",
            "--service-account-issuer=https://kubernetes.default.svc",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            f"--token-auth-file={tmp_path}/tokens",
            "--authorization-mode=AlwaysAllow",
        ],
    ]
    log = tmp_path / "log"
    with log.open("wb") as out:
        running = [subprocess.Popen(each, stdout=out, stderr=out) for each in commands]
    trusting = ssl._create_unverified_context()
    ask = urllib.request.Request(
        f"https://127.0.0.1:{port}/readyz", headers={"Authorization": "Bearer letmein"}
    )

    def is_ready() -> bool:
        with suppress(OSError), urllib.request.urlopen(ask, timeout=5, context=trusting) as answer:
            return bool(answer.status == 200)
        return False

    try:
        wait_until(is_ready, lambda: log.read_text()[-3000:])
        where = [f"--server=https://127.0.0.1:{port}", "--insecure-skip-tls-verify", "--token=letmein"]
        yield [str(client), *where, f"--cache-dir={tmp_path}/cache"]
    finally:
        for each in reversed(running):
            each.terminate()
            each.wait(60)


def test_the_api_takes_our_file_and_warns_of_nothing(kubectl: list[str]) -> None:
    apply = [*kubectl, "apply", "--dry-run=server", "--validate=strict", "-o", "json", "-f", FILE]
    done = subprocess.run(
        apply, capture_output=True, text=True, env={**os.environ, "HOME": "/nowhere"}, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert {each["kind"] for each in json.loads(done.stdout)["items"]} == {"Service", "StatefulSet"}


def test_the_api_refuses_what_it_does_not_know(kubectl: list[str], tmp_path: Path) -> None:
    """A server that takes everything would prove nothing."""
    wrong = tmp_path / "wrong.yaml"
    wrong.write_text(FILE.read_text().replace("readinessProbe:", "readynessProbe:"))
    apply = [*kubectl, "apply", "--dry-run=server", "--validate=strict", "-f", wrong]
    done = subprocess.run(apply, capture_output=True, text=True, check=False)
    assert done.returncode and "readynessProbe" in done.stderr

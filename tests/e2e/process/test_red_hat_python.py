"""gossipd on the Python of RHEL, Rocky, Alma and Oracle Linux, which takes MD5 and SHA from OpenSSL only."""

import subprocess
import sys

import pytest

from tests.support.processes import GOSSIPD, ROOT, HeadlessNode, environment, free_ports, settings

HIDE_BUILTIN_HASHES = """
import sys
for name in ("_md5", "_sha1", "_sha2", "_sha256", "_sha512", "_sha3"):
    sys.modules[name] = None
"""


@pytest.fixture
def red_hat(tmp_path):
    """Return a command prefix under which Python lacks its built-in hash modules."""
    site = tmp_path / "site"
    site.mkdir()
    (site / "sitecustomize.py").write_text(HIDE_BUILTIN_HASHES)
    return ("env", f"PYTHONPATH={site}:{ROOT}")


def run(home, *command):
    result = subprocess.run(command, env=environment(home), cwd=home, capture_output=True, text=True)
    assert (result.returncode, result.stderr) == (0, "")
    return result.stdout


def test_nodes_with_a_secret_join_and_save_their_snapshots(spawn, tmp_path, red_hat):
    secret = tmp_path / "cluster.secret"
    secret.touch(0o600)
    secret.write_text(run(tmp_path, *red_hat, *GOSSIPD, "secret"))
    options = ["--secret", str(secret), *settings(node__data_dir=tmp_path / "data")]
    ports = free_ports(2)
    first = spawn(HeadlessNode, ports[0], *options, prefix=red_hat)
    second = spawn(HeadlessNode, ports[1], *options, "--join", first.address, prefix=red_hat)
    first.wait_event("member_added", member=second.address)
    for node in (first, second):
        assert (node.stop(), node.stderr) == (0, "")
    assert len(list((tmp_path / "data").glob("*.json"))) == 2


def test_the_library_starts_its_node(tmp_path, red_hat):
    program = "import gossip\nwith gossip.Cluster(name='web-1') as cluster: print(cluster.owner('key').name)"
    assert run(tmp_path, *red_hat, sys.executable, "-c", program) == "web-1\n"

"""With pip-system-certs installed, gossipd still trusts only the CAs that its settings name."""

import ssl
import subprocess
import sys
import sysconfig
import threading
import venv
from http.server import HTTPServer, SimpleHTTPRequestHandler

import pytest

from gossip.common.config.secret_file import format_secrets, generate_secret
from tests.smoke.test_cluster_secret import read_with
from tests.support import launch
from tests.support.processes import GOSSIPD, HOST, HeadlessNode, free_ports, settings
from tests.support.tls import named_ca


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    """The interpreter of a throw-away environment, which borrows gossipd's dependencies from this one."""
    home = tmp_path_factory.mktemp("venv")
    venv.create(home, symlinks=True)
    (site,) = home.glob("lib/*/site-packages")
    pip = (sys.executable, "-m", "pip", "install", "--quiet", "--no-compile", "--target", site)
    subprocess.run([*pip, "pip-system-certs", "truststore"], check=True)
    (site / "dependencies.pth").write_text(sysconfig.get_path("purelib"))
    python = str(home / "bin/python")
    assert "truststore" in launch.run([python, "-c", "import ssl; print(ssl.SSLContext)"]).stdout
    return python


@pytest.fixture(autouse=True)
def files(python, tmp_path, monkeypatch):
    (tmp_path / "secret").write_text(format_secrets([generate_secret()]))
    (tmp_path / "secret").chmod(0o600)
    named_ca("Ours").cert_pem.write_to_path(tmp_path / "ours.pem")
    named_ca("System").cert_pem.write_to_path(tmp_path / "system.pem")
    named_ca("System").issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(tmp_path / "host.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "system.pem"))
    monkeypatch.setattr(HeadlessNode, "program", (python, GOSSIPD[1]))


@pytest.fixture
def site(tmp_path, monkeypatch):
    """The address of an HTTPS server with a certificate from the system's CA."""
    monkeypatch.chdir(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "host.pem")
    with HTTPServer((HOST, free_ports(1)[0]), SimpleHTTPRequestHandler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield f"{HOST}:{server.server_port}"
        server.shutdown()


def after(python, code):
    """Return a command that runs gossipd after `code`, as if that were in sitecustomize.py."""
    return (python, "-c", f"{code}\nimport runpy; runpy.run_path({GOSSIPD[1]!r}, run_name='__main__')")


@pytest.mark.parametrize(
    "code", ["", "import truststore; truststore.inject_into_ssl()"], ids=["once", "twice"]
)
def test_only_the_secret_admits_a_client_or_a_seed(python, spawn, site, tmp_path, monkeypatch, code):
    monkeypatch.setattr(HeadlessNode, "program", after(python, code))
    node = spawn(HeadlessNode, free_ports(1)[0], "--secret", "secret", "--join", site)
    node.wait_event("listener_started")
    assert read_with(tmp_path / "host.pem", node.port) == b""
    node.wait_event("tls_refused", reason="tls_other_secret")
    node.wait_event("join_failed", reason="tls_other_secret")
    assert "Warning" not in node.stderr


def test_the_workers_of_a_load_test_connect_with_the_secret(python, tmp_path):
    options = "--spawn --members 2 --secret secret --clients 1 --pulls 5 --processes 1"
    result = launch.run([python, GOSSIPD[1], "load", *options.split()], cwd=tmp_path)
    assert result.returncode == 0, result.stdout + result.stderr


def test_a_ca_file_replaces_the_cas_of_the_system(spawn, site):
    checks = settings(checks__system=f"https://{site}/", checks__pinned=f"https://{site}/#ca=ours.pem")
    node = spawn(HeadlessNode, free_ports(1)[0], *checks, *settings(health__timeout_s=30))
    node.wait_event("member_ill", starting={"pinned": "certificate: unknown issuer; set #ca=FILE in the URL"})


@pytest.mark.parametrize("setting", ["tls.secret=secret", "log.sinks=syslog+tls://{}?ca=ours.pem"])
def test_a_node_does_not_start_with_a_class_that_cannot_be_removed(python, site, setting):
    code = "import ssl; ssl.SSLContext = type('Context', (ssl.SSLContext.__base__,), {'__module__': 'agent'})"
    options = ("--no-shell", "--listen", f"{HOST}:{free_ports(1)[0]}", "--set", setting.format(site))
    result = launch.run([*after(python, code), *options])
    assert result.returncode == 2
    assert "the module agent has replaced Python's ssl.SSLContext" in result.stderr

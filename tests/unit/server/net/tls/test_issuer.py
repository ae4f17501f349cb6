"""The child process that issues a node's certificate: what it is given, and what follows if it fails."""

import json
import os
import signal

import pytest

from gossip import Cluster
from gossip.common.config.errors import ConfigError
from gossip.common.config.secret_file import format_secrets, generate_secret
from gossip.core.settings import TlsSettings
from gossip.core.wire.address import Address
from gossip.core.wire.binding import Binding
from gossip.server.net.tls import issuer
from gossip.server.net.tls.parsing import split_pass
from gossip.server.net.tls.secret import issue_pass
from gossip.server.tls_setup import load_tls
from tests.support.processes import free_ports
from tests.support.tls import HOST, TlsParty
from tests.support.tls_reload import try_reload


@pytest.fixture
def settings(tmp_path):
    (tmp_path / "secret").write_text(format_secrets([generate_secret()]))
    return TlsSettings(secret=(str(tmp_path / "secret"),), mode="require")


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Return a function that replaces the installed program with a script, as an upgrade would."""

    def install_script(source):
        monkeypatch.setattr(issuer, "ROOT", tmp_path)
        if source is not None:
            (tmp_path / "gossipd.py").write_text(f"import json, os, sys, time\n{source}")

    return install_script


def test_a_pass_arrives_whole_with_its_binding():
    binding = Binding("Köln", {"role": "web", "pool": ""})
    text = issue_pass([HOST, "web.example"], [generate_secret(2), generate_secret(1)], binding=binding)
    loaded = issuer.run_issuer(text, HOST)
    assert loaded == split_pass(text)
    assert loaded.leaf.parsed.binding == binding


def test_the_child_gets_the_secret_only_on_standard_input(install, tmp_path, monkeypatch):
    secret = generate_secret()
    monkeypatch.setenv("CLUSTER_SECRET", format_secrets([secret]))
    monkeypatch.setenv("OWN_PASS", issue_pass([HOST], [secret]))
    report = tmp_path / "report"
    install(f"json.dump([sys.stdin.read(), sys.argv, dict(os.environ)], open({str(report)!r}, 'w'))")
    with pytest.raises(issuer.IssuerError):
        issuer.run_issuer(format_secrets([secret]), HOST)
    stdin, arguments, environment = json.loads(report.read_text())
    assert secret.key.hex() in stdin
    assert secret.key.hex() not in f"{arguments} {environment}"
    assert "OWN_PASS" not in environment and environment["PATH"] == os.environ["PATH"]


@pytest.mark.parametrize(
    ("script", "problem"),
    [
        (None, "ended with exit status 2 ("),
        ("import not_installed", "exit status 1 (ModuleNotFoundError: No module named 'not_installed')"),
        ("os.kill(os.getpid(), 9)", "was ended by signal 9"),
        ("print('another format')", "sent a reply that this node cannot read"),
        ("", "sent a reply that this node cannot read"),
    ],
)
def test_a_reload_keeps_the_credentials_if_the_child_fails(settings, install, tmp_path, script, problem):
    tls = TlsParty(settings).tls
    before = tls.secrets
    install(script)
    assert try_reload(tls, settings) is None  # an unchanged file needs no child
    (tmp_path / "secret").write_text(format_secrets([generate_secret(2)]))
    message = try_reload(tls, settings)
    assert message.startswith("tls.secret = ") and problem in message and "restart the node" in message
    assert tls.secrets == before


def test_a_child_that_hangs_is_ended(install, monkeypatch):
    install("time.sleep(600)")
    monkeypatch.setattr(issuer, "_TIMEOUT_S", 0.1)
    with pytest.raises(issuer.IssuerError, match=r"took longer than 0\.1 s"):
        issuer.run_issuer(format_secrets([generate_secret()]), HOST)


def test_a_start_without_a_child_fails_so_that_systemd_retries(settings, tmp_path, monkeypatch):
    monkeypatch.setattr("sys.executable", str(tmp_path / "removed"))
    with pytest.raises(ConfigError, match=r"cannot start \(.*removed: ") as raised:
        load_tls(settings, Address(HOST, 5001), lambda _: None)
    assert raised.value.exit_status == 1


def test_stray_output_and_pythoninspect_do_not_matter(tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text(
        "import atexit, os; os.write(1, b'hello'); print('buffered'); atexit.register(print, 'bye')\n"
        "open(__file__ + '.ran', 'w').close()"
    )
    monkeypatch.syspath_prepend(tmp_path)  # only the node's `sys.path` leads there
    monkeypatch.setenv("PYTHONINSPECT", "1")
    text = issue_pass([HOST], [generate_secret()])
    assert issuer.run_issuer(text, HOST) == split_pass(text)
    assert (tmp_path / "sitecustomize.py.ran").exists()


def test_a_node_starts_from_a_thread_that_blocks_sigchld(settings):
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCHLD})
    try:
        cluster = Cluster(listen=f"{HOST}:{free_ports(1)[0]}", name="app", secret=settings.secret[0])
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    with cluster:
        assert cluster.me.name == "app"

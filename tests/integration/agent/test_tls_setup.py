"""Daemons with TLS: renewal without traffic, and which credentials may `retire`."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import pytest
from msgspec.structs import replace

from gossip.agent.daemon import Daemon
from gossip.commands.registry import run_command
from gossip.config.secret_file import format_secrets, generate_secret
from gossip.core.settings import GossipSettings, NodeSettings, Settings
from gossip.net.tls.events import TlsCertificate
from gossip.net.tls.secret import issue_pass
from tests.support.daemons import RecordingLog
from tests.support.peers import ON_LOOPBACK, free_addresses, until
from tests.support.tls import HOST, NOW, PAST, ca_with_subject, named_ca, write_leaf, write_tls_files

pytestmark = ON_LOOPBACK

SECRET = generate_secret()


@pytest.fixture
def start_with_tls():
    """Return a function that starts a daemon, which joins the first one, and returns it with its log."""
    addresses = free_addresses(3)
    daemons = []

    def start(tls):
        node = NodeSettings(listen=str(addresses[len(daemons)]), join=(str(addresses[0]),), shutdown_s=1.0)
        log = RecordingLog()
        daemons.append(Daemon(Settings(node=node, gossip=GossipSettings(interval_s=0.05), tls=tls), log))
        daemons[-1].start()
        return daemons[-1], log

    yield start
    for daemon in daemons:
        daemon.shut_down()
    assert not any(daemon.exit_status for daemon in daemons)


def test_a_node_without_peers_loads_a_renewed_certificate(tmp_path, start_with_tls):
    directory = tmp_path / "n1"
    daemon, log = start_with_tls(
        write_tls_files(directory, not_before=PAST, not_after=NOW + timedelta(days=1))
    )
    write_tls_files(directory)
    until(lambda: len(log.of_type(TlsCertificate)) == 2, "the renewal")
    assert daemon.tls.certificate_expiry() > (NOW + timedelta(days=2)).timestamp()


def write_credentials(directory, kind):
    """Return settings that present the credential `kind`, and trust both the CA and the secret."""
    files = write_tls_files(directory)
    secret = directory / "cluster.secret"
    secret.write_text(issue_pass([HOST], [SECRET]) if kind == "pass" else format_secrets([SECRET]))
    if kind == "certificate from a CA named like a secret":
        namesake = ca_with_subject("CN=gossipd secret 2 (0123abcd)", named_ca("Ours"))
        write_leaf(files, namesake.issue_cert(HOST))
        Path(files.cert).write_bytes(Path(files.cert).read_bytes() + namesake.cert_pem.bytes())
    both = replace(files, secret=(str(secret),))
    return replace(both, cert="", key="") if kind in ("secret", "pass") else both


@pytest.mark.parametrize(
    ("kind", "may_retire"),
    [
        ("secret", True),
        ("pass", True),
        ("certificate", False),
        ("certificate from a CA named like a secret", False),
    ],
)
def test_the_presented_credential_decides_who_may_retire(tmp_path, start_with_tls, kind, may_retire):
    keeper, _ = start_with_tls(write_credentials(tmp_path / "keeper", "certificate"))
    asker, _ = start_with_tls(write_credentials(tmp_path / "asker", kind))
    gone, _ = start_with_tls(write_credentials(tmp_path / "gone", "certificate"))
    until(lambda: all(len(each.members()) == 3 for each in (keeper, asker, gone)), "three members")
    gone.shut_down()
    until(lambda: keeper.blacklist() and asker.blacklist(), "the leave")
    lines = run_command(asker, f"retire {gone.address}").lines
    assert lines[0] == f"{2 if may_retire else 1} of 2 nodes forgot {gone.address}"
    assert bool(keeper.blacklist()) is not may_retire

"""However a listener refuses a credential, the client learns why: in a pull, a stream and a query."""

import pytest
from cryptography import x509

from gossip.common.config.secret_file import format_secrets, generate_secret
from gossip.core.settings import StreamSettings, TlsSettings
from gossip.server.net.queries import QueryError, send_query
from gossip.server.net.stream import open_stream
from gossip.server.net.tls.errors import TlsError
from gossip.server.net.tls.secret import issue_pass
from tests.support.daemons import pull_once
from tests.support.peers import ON_LOOPBACK, WAIT_TIMEOUT_S
from tests.support.tls import (
    HOST,
    LIMITS,
    TlsParty,
    crl_of,
    named_ca,
    running_tls_listener,
    serial_of,
    trust_also,
    with_crl,
    write_leaf,
    write_tls_files,
)

pytestmark = ON_LOOPBACK


def revoked(server, directory):
    client = write_tls_files(directory)
    return with_crl(server, crl_of(serial_of(client))), TlsParty(client).tls


def revoked_intermediate(server, directory):
    client = write_tls_files(directory)
    intermediate = named_ca("Ours").create_child_ca()
    write_leaf(client, intermediate.issue_cert(HOST))
    serial = x509.load_pem_x509_certificate(intermediate.cert_pem.bytes()).serial_number
    return with_crl(server, crl_of(serial)), TlsParty(client).tls


def other_ca(server, directory):
    client = write_tls_files(directory, issuer="Theirs")
    trust_also(client, named_ca("Theirs"))
    return server, TlsParty(client).tls


def pass_for_another_ip(_server, directory):
    secrets = [generate_secret()]
    (directory / "secret").write_text(format_secrets(secrets))
    (directory / "pass").write_text(issue_pass(["127.0.0.2"], secrets))
    client = TlsParty(TlsSettings(mode="require", secret=(str(directory / "pass"),)), "127.0.0.2")
    return TlsSettings(mode="require", secret=(str(directory / "secret"),)), client.tls


def no_credential(server, _directory):
    return server, None


@pytest.mark.parametrize(
    ("prepare", "reason", "detail"),
    [
        (revoked, "tls_rejected_as_revoked", "revokes this node's certificate"),
        (revoked_intermediate, "tls_rejected_as_revoked", "revokes this node's certificate"),
        (other_ca, "tls_rejected", "does not accept our certificate"),
        (pass_for_another_ip, "tls_rejected", f"does not cover its source IP {HOST}"),
        (no_credential, "tls_required", "requires TLS"),
    ],
)
def test_every_kind_of_client_recognises_the_refusal(tmp_path, prepare, reason, detail):
    server, tls = prepare(write_tls_files(tmp_path / "server"), tmp_path)
    with running_tls_listener(TlsParty(server), lambda *_: b"#same\n") as address:
        failure = pull_once(address, LIMITS, None, b"#ask", tls)
        assert failure.reason == reason and detail in failure.detail
        with pytest.raises(TlsError, match=detail):
            open_stream(address, b"#stream", StreamSettings(), WAIT_TIMEOUT_S, None, tls)
        with pytest.raises(QueryError, match=detail):
            send_query(address, b"#question", WAIT_TIMEOUT_S, None, tls)

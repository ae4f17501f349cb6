"""Which CAs a node trusts during a key rotation, and which contexts and certificates it builds."""

import ssl

import pytest
from cryptography import x509

from gossip.common.config.secret_file import format_secrets, generate_secret
from gossip.core.settings import TlsSettings
from gossip.ops.deploy.secret_passes import HostPass, reissue_pass
from gossip.server.net.tls.certificates import is_for_any_address, parse_secret_name
from gossip.server.net.tls.errors import TlsFileError
from gossip.server.net.tls.identity import load_identity
from gossip.server.net.tls.parsing import parse_certificate, split_pass
from gossip.server.net.tls.secret import derive_ca, issue_certificate, issue_pass
from tests.support.tls import HOST

OLD, NEW, NEWEST = map(generate_secret, (1, 2, 3))


@pytest.fixture
def load(tmp_path):
    """Return a function that loads the identity of a node with these texts in its secret files."""

    def load_texts(*texts):
        paths = [tmp_path / f"{number}.secret" for number in range(len(texts))]
        for path, text in zip(paths, texts, strict=True):
            path.write_text(text)
        return load_identity(TlsSettings(secret=tuple(map(str, paths)), mode="require"), HOST)

    return load_texts


def generations(identity):
    return [parse_secret_name(ca.subject).number for ca in identity.cas]


def peer_of(secret, *, is_pass=True):
    return parse_certificate(issue_certificate(secret, [HOST], is_pass=is_pass).der)


def test_a_pass_stops_trusting_the_old_ca_only_when_a_peer_presents_the_new_one(load):
    identity = load(issue_pass([HOST], [NEW, OLD, NEWEST]))
    assert identity.finish_rotation(peer_of(OLD)) is identity.finish_rotation(peer_of(NEWEST)) is identity
    finished = identity.finish_rotation(peer_of(NEW))
    assert generations(finished) == [2, 3]
    assert finished.finish_rotation(peer_of(NEW)) is finished


@pytest.mark.parametrize(
    "text",
    [format_secrets([NEW, OLD]), reissue_pass(HostPass.parse(issue_pass([HOST], [OLD])), [NEW, OLD])],
    ids=["secrets", "pass of an unfinished rotation"],
)
def test_the_old_ca_stays_trusted_while_the_operator_lists_it(load, text):
    assert generations(load(text).finish_rotation(peer_of(NEW))) == [2, 1]


@pytest.mark.parametrize("side", ["client_context", "server_context"])
def test_both_sides_require_a_certificate_and_use_no_session_tickets(load, side):
    identity = load(format_secrets([OLD]))
    context = getattr(identity, side)
    assert (context.verify_mode, context.minimum_version) == (ssl.CERT_REQUIRED, ssl.TLSVersion.TLSv1_2)
    assert ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET | ssl.OP_NO_COMPRESSION in context.options
    assert identity.server_context.num_tickets == 0


def test_only_the_holder_of_a_secret_gets_a_certificate_for_any_address(load):
    assert is_for_any_address(load(format_secrets([OLD])).cert)
    _, leaf, _ = split_pass(issue_pass([HOST], [OLD]))
    assert (leaf.parsed.ips, leaf.parsed.has_wildcard) == ({HOST}, False)


def test_a_pass_cannot_issue_certificates_and_a_secrets_ca_cannot_delegate():
    def constraints(issued):
        extension = issued.cert.extensions.get_extension_for_class(x509.BasicConstraints)
        return extension.critical, extension.value.ca, extension.value.path_length

    leaf = issue_certificate(OLD, [HOST], is_pass=True)
    assert constraints(leaf) == (True, False, None)
    assert constraints(derive_ca(OLD)) == (True, True, 0)
    assert not leaf.cert.extensions.get_extension_for_class(x509.SubjectAlternativeName).critical


@pytest.mark.parametrize(
    ("text", "problem"),
    [("hello", "line 1 is not a secret"), (issue_pass([HOST], [OLD])[:600], "is not a complete pass")],
    ids=["secret", "pass"],
)
def test_a_damaged_secret_and_a_damaged_pass_are_told_apart(load, text, problem):
    with pytest.raises(TlsFileError, match=problem):
        load(text)

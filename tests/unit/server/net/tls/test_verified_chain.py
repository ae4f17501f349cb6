"""A peer's verified chain decides on revocation and trust, for new, resumed and open connections."""

import ssl
from contextlib import ExitStack
from time import monotonic

import gevent
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding
from gevent import socket
from gevent import ssl as gevent_ssl

from gossip.common.config.secret_file import format_secrets, generate_secret
from gossip.core.settings import TlsSettings
from gossip.core.wire.address import Address
from gossip.server.net.tls import identity
from gossip.server.net.tls.errors import TlsError, TlsFileError, TlsReason, parse_refusal
from tests.support.peers import WAIT_TIMEOUT_S
from tests.support.tls import FUTURE, HOST, PAST, Issued, TlsParty, issue, with_crl, write_chain
from tests.support.tls_reload import try_reload

ROOT = issue("CN=Root")
OTHER_ROOT = issue("CN=Other root")
UPPER = issue("CN=Upper", ROOT)
LOWER = issue("CN=Lower", UPPER)
LEAF = issue("CN=peer", LOWER, is_ca=False)
OWN = issue("CN=node", ROOT, is_ca=False)
CHAIN = [LEAF, LOWER, UPPER]

both_directions = pytest.mark.parametrize("is_server", [True, False], ids=["inbound", "outbound"])


def crl(ca, *revoked):
    entries = [x509.RevokedCertificateBuilder(each.cert.serial_number, PAST).build() for each in revoked]
    builder = x509.CertificateRevocationListBuilder(ca.cert.subject, PAST, FUTURE, [], entries)
    return builder.sign(ca.key, hashes.SHA256()).public_bytes(Encoding.PEM)


class Site:
    """Writes a node's files, and connects the node to peers that use plain `ssl`."""

    def __init__(self, directory, sockets):
        self._directory = directory
        self._sockets = sockets
        self.far_end = None  # of the latest connection
        self.refusal = None

    def settings(self, crls=b"", cas=(ROOT,), chain=(OWN,)):
        files = write_chain(self._directory / "node", list(chain), list(cas))
        return with_crl(files, crls) if crls else files

    def peer(self, chain=CHAIN, *, is_client=True, version=ssl.TLSVersion.TLSv1_3):
        files = write_chain(self._directory / "peer", chain, [ROOT])
        context = gevent_ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT if is_client else ssl.PROTOCOL_TLS_SERVER)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        context.maximum_version = version
        context.load_cert_chain(files.cert, files.key)
        return context

    def connect(self, node, peer, session=None):
        """Return the node's end of a new connection, or the reason for which the node refuses."""
        near, far = map(self._sockets.enter_context, socket.socketpair())
        is_server = peer.protocol == ssl.PROTOCOL_TLS_CLIENT
        wrapped = peer.wrap_socket(
            far, server_side=not is_server, session=session, do_handshake_on_connect=False
        )
        self.far_end = self._sockets.enter_context(wrapped)
        self.far_end.settimeout(WAIT_TIMEOUT_S)
        shaking = gevent.spawn(self.far_end.do_handshake)
        deadline = monotonic() + WAIT_TIMEOUT_S
        try:
            if is_server:
                return node.tls.server_handshake(near, HOST, deadline)
            connection = node.tls.client_handshake(near, Address(HOST, 5001), deadline)
            near.sendall(connection.encrypt(b""))
        except TlsError as error:
            self.refusal = error
            return error.reason
        else:
            return connection
        finally:
            shaking.get()

    def refuse(self, settings, chain=CHAIN, *, is_server=True):
        """Return why a new node refuses a peer with `chain`, or None."""
        result = self.connect(TlsParty(settings), self.peer(chain, is_client=is_server))
        return result if isinstance(result, TlsReason) else None


@pytest.fixture
def site(tmp_path):
    with ExitStack() as sockets:
        yield Site(tmp_path, sockets)


@both_directions
def test_an_intermediate_ca_need_not_be_known_and_can_be_revoked(site, is_server):
    assert site.refuse(site.settings(crl(ROOT)), is_server=is_server) is None
    assert site.refuse(site.settings(crl(ROOT, UPPER)), is_server=is_server) is TlsReason.REVOKED
    assert "CN=Upper" in site.refusal.detail and "a CA in its chain" in site.refusal.detail


@pytest.mark.parametrize("cas", [[ROOT, UPPER], [ROOT, UPPER, LOWER]], ids=["the anchor", "above the anchor"])
def test_an_intermediate_in_tls_ca_can_be_revoked(site, cas):
    assert site.refuse(site.settings(crl(ROOT), cas)) is None
    assert site.refuse(site.settings(crl(ROOT, UPPER), cas)) is TlsReason.REVOKED


def test_the_crl_of_an_intermediate_ca_needs_that_ca(site):
    with pytest.raises(TlsFileError, match="CN=Lower is not signed by a CA that this node trusts"):
        TlsParty(site.settings(crl(LOWER, LEAF)))
    assert site.refuse(site.settings(crl(LOWER, LEAF), [ROOT, LOWER])) is TlsReason.REVOKED
    sibling = [issue("CN=node", LOWER, is_ca=False), LOWER, UPPER]
    assert site.refuse(site.settings(crl(LOWER, LEAF), chain=sibling)) is TlsReason.REVOKED


def test_a_node_does_not_start_below_a_revoked_intermediate(site):
    with pytest.raises(TlsFileError, match=r"CN=Upper .* a CA in its chain, is revoked"):
        TlsParty(site.settings(crl(ROOT, UPPER), chain=CHAIN))


@both_directions
def test_certificates_outside_the_verified_chain_neither_help_nor_harm(site, is_server):
    unrelated = issue("CN=Unrelated", ROOT)
    padded = [LEAF, unrelated, issue("CN=Upper", ROOT), LOWER, UPPER, OTHER_ROOT]
    cas = [ROOT, OTHER_ROOT]
    assert site.refuse(site.settings(crl(ROOT, unrelated), cas), padded, is_server=is_server) is None
    assert site.refuse(site.settings(crl(ROOT, UPPER), cas), padded, is_server=is_server) is TlsReason.REVOKED


@pytest.mark.parametrize("spelling", ["CN=ROOT", r"CN=\ Root", r"CN=Root\ "])
def test_a_crl_covers_an_intermediate_that_spells_its_issuer_differently(site, spelling):
    upper = issue("CN=Upper", issue(spelling, key_of=ROOT), key_of=UPPER)
    assert site.refuse(site.settings(crl(ROOT)), [LEAF, LOWER, upper]) is None
    assert site.refuse(site.settings(crl(ROOT, upper)), [LEAF, LOWER, upper]) is TlsReason.REVOKED


def test_a_chain_that_only_openssl_can_parse_is_refused_once_there_is_a_crl(site):
    """DER forbids spelling out a default value, here that an extension is not critical."""
    builder = x509.CertificateBuilder(
        ROOT.cert.subject, UPPER.cert.subject, UPPER.key.public_key(), 1, PAST, FUTURE
    )
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    cert = builder.sign(ROOT.key, hashes.SHA256())
    tbs = cert.tbs_certificate_bytes.replace(b"\x55\x1d\x13\x01\x01\xff", b"\x55\x1d\x13\x01\x01\x00")
    signature = ROOT.key.sign(tbs, cert.signature_algorithm_parameters)
    ecdsa_with_sha256 = bytes.fromhex("300a06082a8648ce3d040302")
    body = tbs + ecdsa_with_sha256 + bytes([3, len(signature) + 1, 0]) + signature

    class LooseCertificate:
        def public_bytes(self, _encoding):
            return ssl.DER_cert_to_PEM_cert(b"\x30\x82" + len(body).to_bytes(2) + body).encode()

    node = TlsParty(site.settings())
    peer = site.peer([LEAF, LOWER, Issued(LooseCertificate(), UPPER.key)])
    connection = site.connect(node, peer)
    assert try_reload(node.tls, site.settings(crl(ROOT))) is None
    assert connection.is_aborted
    assert site.connect(node, peer) is TlsReason.BAD_CERTIFICATE
    notice = parse_refusal(site.far_end.recv(100))
    assert notice.reason is TlsReason.REJECTED and "certificate (tls_bad_certificate)" in notice.detail


@both_directions
@pytest.mark.parametrize("has_crl", [False, True])
def test_a_reload_aborts_only_the_connections_below_a_revoked_intermediate(site, is_server, has_crl):
    node = TlsParty(site.settings(crl(ROOT) if has_crl else b""))
    sibling = issue("CN=Sibling", ROOT)
    chains = (CHAIN, [issue("CN=peer", sibling, is_ca=False), sibling])
    connections = [site.connect(node, site.peer(chain, is_client=is_server)) for chain in chains]
    assert try_reload(node.tls, site.settings(crl(ROOT))) is None
    assert [each.is_aborted for each in connections] == [False, False]
    assert try_reload(node.tls, site.settings(crl(ROOT, UPPER))) is None
    assert [each.is_aborted for each in connections] == [True, False]


@both_directions
def test_removing_a_ca_aborts_only_the_connections_whose_chain_ends_there(site, is_server):
    node = TlsParty(site.settings(cas=[ROOT, OTHER_ROOT]))
    other = issue("CN=Other issuer", OTHER_ROOT)
    padded = [issue("CN=peer", other, is_ca=False), other, ROOT]
    chains = (CHAIN, [OWN], padded)
    connections = [site.connect(node, site.peer(chain, is_client=is_server)) for chain in chains]
    assert try_reload(node.tls, site.settings(cas=[ROOT])) is None
    assert [each.is_aborted for each in connections] == [False, False, True]


def test_a_renewed_ca_takes_over_only_the_certificates_that_it_signed_directly(site):
    node = TlsParty(site.settings())
    connections = [site.connect(node, site.peer(chain)) for chain in ([OWN], CHAIN)]
    assert try_reload(node.tls, site.settings(cas=[issue("CN=Root", key_of=ROOT)])) is None
    assert [each.is_aborted for each in connections] == [False, True]
    assert not site.connect(node, site.peer()).is_aborted


def test_a_leaf_in_tls_ca_is_its_own_anchor_whatever_follows_it(site):
    issuer = issue("CN=Issuer", OTHER_ROOT)
    pinned = issue("CN=peer", issuer, is_ca=False)
    node = TlsParty(site.settings(crl(ROOT), [ROOT, pinned]))
    connection = site.connect(node, site.peer([pinned, issuer]))
    assert try_reload(node.tls, site.settings(cas=[ROOT, pinned])) is None
    assert not connection.is_aborted
    assert try_reload(node.tls, site.settings()) is None
    assert connection.is_aborted


def test_an_intermediate_that_is_named_after_a_secret_does_not_count_as_the_secret(site, tmp_path):
    file = tmp_path / "cluster.secret"
    file.write_text(format_secrets([generate_secret()]))
    node = TlsParty(TlsSettings(mode="require", secret=(str(file),), ca=site.settings().ca))
    namesake = issue(f"CN=gossipd secret {node.tls.secrets[0]}", ROOT)
    peer = site.peer([issue("CN=peer", namesake, is_ca=False), namesake])
    assert node.tls.find_credential(site.connect(node, peer)) == "none"


def test_a_resumed_session_is_accepted_until_its_intermediate_is_revoked(site):
    node = TlsParty(site.settings(crl(ROOT)))
    peer = site.peer(version=ssl.TLSVersion.TLSv1_2)
    first = site.connect(node, peer)
    session = site.far_end.session
    resumed = site.connect(node, peer, session)
    assert site.far_end.session_reused
    assert resumed.peer_certificate == first.peer_certificate
    assert try_reload(node.tls, site.settings(crl(ROOT, UPPER))) is None
    assert resumed.is_aborted
    assert site.connect(node, peer, session) is TlsReason.REVOKED


def test_a_refused_session_is_refused_again_when_it_is_resumed(site):
    node = TlsParty(site.settings(crl(ROOT, UPPER)))
    peer = site.peer(version=ssl.TLSVersion.TLSv1_2)
    assert site.connect(node, peer) is TlsReason.REVOKED
    assert site.connect(node, peer, site.far_end.session) is TlsReason.REVOKED
    assert site.far_end.session_reused


def test_a_session_whose_chain_is_forgotten_is_refused(site, monkeypatch):
    monkeypatch.setattr(identity, "_RESUMABLE_PEERS_MAX", 1)
    node = TlsParty(site.settings())
    peer, other = (site.peer(chain, version=ssl.TLSVersion.TLSv1_2) for chain in (CHAIN, [OWN]))
    site.connect(node, peer)
    session = site.far_end.session
    site.connect(node, other)
    assert site.connect(node, peer, session) is TlsReason.HANDSHAKE
    assert not site.connect(node, peer).is_aborted


@pytest.mark.parametrize(
    ("is_server", "version"),
    [(True, ssl.TLSVersion.TLSv1_3), (False, ssl.TLSVersion.TLSv1_3), (False, ssl.TLSVersion.TLSv1_2)],
)
def test_no_other_session_is_resumed_or_remembered(site, is_server, version):
    node = TlsParty(site.settings(crl(ROOT)))
    peer = site.peer(is_client=is_server, version=version)
    first = site.connect(node, peer)
    first.sendall(b"x")
    assert site.far_end.recv(1) == b"x"  # a ticket would have arrived by now
    second = site.connect(node, peer, site.far_end.session if is_server else None)
    assert not site.far_end.session_reused
    assert not second.identity.resumable_chains

"""Build this node's SSL contexts from its credentials, and test them with a handshake in memory.

Modules that need `cryptography` are imported where only PEM files lead; `files` has loaded them by then.
"""

import os
import ssl
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from msgspec import Struct
from msgspec.structs import replace

from gossip.common.util.memory_file import open_memory_file
from gossip.common.util.standard_ssl import describe_replaced_ssl
from gossip.core.bounded_dict import put_bounded
from gossip.core.settings import TlsSettings
from gossip.core.text import describe_error, printable
from gossip.server.net.tls.certificates import (
    TEXT_MAX,
    Certificate,
    LoadedCertificate,
    VerifiedCertificate,
    parse_secret_name,
    verification_error,
)
from gossip.server.net.tls.description import describe_peer
from gossip.server.net.tls.errors import TlsError, TlsFileError, TlsReason
from gossip.server.net.tls.files import Credentials, encode_pem, read_credentials
from gossip.server.net.tls.trust_path import TrustPaths

_FLIGHTS_MAX = 8  # a handshake takes three
_RESUMABLE_PEERS_MAX = 20_480  # as many as OpenSSL caches sessions
_DESCRIPTORS = "/proc/self/fd"
_UNUSABLE_KEY = "EE_KEY_TOO_SMALL"  # OpenSSL also reports this for a key of an unknown type
_KEY_MISMATCH = ("KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH")
_CURVE = "prime256v1"  # fast and universally supported; the system's default may be 20 times slower


class TlsIdentity(Struct, frozen=True):
    """This node's certificate and trusted CAs, with the SSL contexts that use them. A reload builds a new
    one.
    """

    credentials: Credentials
    chain: tuple[Certificate, ...]  # what this node presents: `cert`, then its issuers
    cert: Certificate
    paths: TrustPaths
    cas: tuple[Certificate, ...]
    client_context: ssl.SSLContext
    server_context: ssl.SSLContext
    resumable_chains: dict[bytes, list[bytes]] = {}  # of TLS 1.2 clients, by leaf; all in DER

    def read_peer(self, endpoint: ssl.SSLObject) -> VerifiedCertificate:
        """Return the peer's certificate as soon as `endpoint` has finished its handshake. Raise TlsError.

        `ssl` cannot turn off the session cache of `server_context`, so a TLS 1.2 client can resume a session,
        even a session that this node refused. OpenSSL then reports no chain, and the remembered one counts.
        """
        der = endpoint.getpeercert(binary_form=True)
        assert der is not None  # without one the handshake fails
        chain = endpoint.get_verified_chain() or self.resumable_chains.get(der, [])
        # A leaf that is itself in tls.ca may be followed by CAs that are not, so the last may be no anchor.
        anchors = [ca for each in chain for ca in self.credentials.cas if ca.der == each]
        if not anchors:
            raise TlsError(TlsReason.HANDSHAKE, "it resumed a session that this node has forgotten")
        if endpoint.server_side and endpoint.version() == "TLSv1.2":
            put_bounded(self.resumable_chains, der, chain, _RESUMABLE_PEERS_MAX)
        intermediates = tuple(chain[1 : chain.index(anchors[-1].der)])
        return VerifiedCertificate(der, describe_peer(endpoint), intermediates, anchors[-1])

    def find_revocation(self, peer: VerifiedCertificate) -> TlsError | None:
        """Return the error with which `tls.crl` refuses `peer` or a CA in its chain, or None."""
        if not self.credentials.crls:
            return None
        from gossip.server.net.tls.revocation import find_revocation

        return find_revocation(peer, self.credentials.crls, self.credentials.known_cas)

    def is_from_secret(self, peer: VerifiedCertificate) -> bool:
        """Return whether the CA of a secret that is still trusted has signed `peer`."""
        ca = peer.anchor.parsed.subject
        return bool(parse_secret_name(ca)) and ca == peer.parsed.issuer and self.still_trusts(peer)

    def still_trusts(self, peer: VerifiedCertificate) -> bool:
        """Return whether a certificate that an earlier identity accepted is unrevoked, and has a trusted CA.

        If its anchor is gone, a CA that signed it directly may take over, such as the anchor's renewal. A
        longer chain must satisfy the constraints of its new anchor: the peer reconnects, and OpenSSL decides.
        """
        if self.find_revocation(peer):
            return False
        subject = peer.anchor.parsed.subject
        if parse_secret_name(subject):  # named after its key, while its DER differs from pass to pass
            return any(ca.subject == subject for ca in self.cas)
        from gossip.server.net.tls.parsing import is_issued_by

        cas = self.credentials.cas
        return peer.anchor in cas or any(is_issued_by(peer.der, ca.der) for ca in cas)

    def finish_rotation(self, peer_cert: Certificate) -> TlsIdentity:
        """Finish a key rotation once a peer has presented a verified certificate of the new CA.

        Return an identity that no longer trusts the old CA, or `self` if `peer_cert` retires no CA.
        """
        retired = [ca for issuer, ca in self.credentials.retiring_cas if issuer == peer_cert.issuer]
        if not retired:
            return self
        remaining = (pair for pair in self.credentials.retiring_cas if pair[0] != peer_cert.issuer)
        cas = tuple(ca for ca in self.credentials.cas if ca not in retired)
        return build_identity(replace(self.credentials, cas=cas, retiring_cas=tuple(remaining)))

    def new_endpoint(
        self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, *, is_server: bool
    ) -> ssl.SSLObject:
        """Return one end of a new connection over memory buffers."""
        context = self.server_context if is_server else self.client_context
        return context.wrap_bio(incoming, outgoing, server_side=is_server)


class CertificateDateError(TlsFileError):
    """The certificate has expired or is not valid yet by the local clock. `identity` is still usable."""

    def __init__(self, text: str, identity: TlsIdentity) -> None:
        super().__init__(text)
        self.identity = identity


def load_identity(settings: TlsSettings, host: str) -> TlsIdentity:
    """Read the credentials and verify that they work together. Raise TlsFileError or CertificateDateError.

    `host` is passed to `read_credentials`. Whether the certificate covers it is not checked here.
    """
    if replaced := describe_replaced_ssl(ssl.SSLContext):
        raise TlsFileError(replaced)
    credentials = read_credentials(settings, host)
    try:
        identity = build_identity(credentials)
        _self_test(identity)
    except ssl.SSLError as error:
        if error.reason in _KEY_MISMATCH:
            subject = credentials.chain[0].parsed.subject
            pair = f'tls.key = "{settings.key}": is not the key of {credentials.origin} ({subject})'
            raise TlsFileError(f"{pair}; expected that of the first certificate in the file") from None
        if error.reason == _UNUSABLE_KEY:
            unfit = f"its key cannot be used ({describe_ssl_error(error)})"
            raise TlsFileError(f"{credentials.origin}: {unfit}; expected a P-256 or RSA key") from None
        raise TlsFileError(
            f"{credentials.origin}: rejected by OpenSSL: {describe_ssl_error(error)}"
        ) from None
    except TlsError as problem:
        why = f"{credentials.origin}: {problem.detail}; {credentials.expected}"
        if problem.reason in (TlsReason.EXPIRED, TlsReason.NOT_YET_VALID):
            raise CertificateDateError(f"{why}, or set the clock", identity) from None
        raise TlsFileError(why) from None
    except OSError as error:  # for example, no descriptor is left for `_as_file`
        raise TlsFileError(f"{credentials.origin}: cannot be loaded ({describe_error(error)})") from None
    return identity


def build_identity(credentials: Credentials) -> TlsIdentity:
    """Build the client and server contexts for `credentials`. Raise ssl.SSLError if OpenSSL rejects them."""
    chain = tuple(each.parsed for each in _chain_with_issuer(credentials))
    return TlsIdentity(
        credentials=credentials,
        chain=chain,
        cert=chain[0],
        paths=TrustPaths(credentials),
        cas=tuple(ca.parsed for ca in credentials.cas),
        client_context=_build_context(credentials, ssl.PROTOCOL_TLS_CLIENT),
        server_context=_build_context(credentials, ssl.PROTOCOL_TLS_SERVER),
    )


def describe_ssl_error(error: ssl.SSLError) -> str:
    """Return OpenSSL's reason code as lower-case words."""
    return printable((error.reason or "no reason given").lower().replace("_", " "), TEXT_MAX)


def _build_context(credentials: Credentials, protocol: int) -> ssl.SSLContext:
    """Return a client or server context that requires the peer's certificate and issues no tickets."""
    context = ssl.SSLContext(protocol)
    context.check_hostname = False  # `policy.py` checks the peer's IP instead
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # trust all of tls.ca, roots or not
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET | ssl.OP_NO_COMPRESSION
    if protocol == ssl.PROTOCOL_TLS_SERVER:
        context.num_tickets = 0
    else:
        context.set_ecdh_curve(_CURVE)
    context.load_verify_locations(cadata=b"".join(ca.der for ca in credentials.cas))
    with _as_file(credentials.key + encode_pem(_chain_with_issuer(credentials))) as path:
        context.load_cert_chain(path)
    return context


def _chain_with_issuer(credentials: Credentials) -> Sequence[LoadedCertificate]:
    """Return the chain to present: the configured one, plus the issuing CA if the chain is only a leaf.

    Otherwise OpenSSL would add the issuer itself, and search for it at every handshake.
    """
    leaf = credentials.chain[0]
    issuers = [ca for ca in credentials.cas if ca.parsed.subject == leaf.parsed.issuer and ca.der != leaf.der]
    if not parse_secret_name(leaf.parsed.issuer):  # a secret's CA is named after its key
        from gossip.server.net.tls.parsing import is_issued_by

        # Any other CA keeps its name when it is renewed, with the same key or a new one.
        issuers.sort(key=lambda ca: (is_issued_by(leaf.der, ca.der), ca.parsed.not_after))
    return credentials.chain if len(credentials.chain) > 1 else (*credentials.chain, *issuers[-1:])


@contextmanager
def _as_file(text: str) -> Iterator[str]:
    """Yield a temporary path that holds `text`, for OpenSSL to read. On Linux it is in memory."""
    is_linux = os.path.isdir(_DESCRIPTORS)
    with open_memory_file() if is_linux else tempfile.NamedTemporaryFile() as file:  # private either way
        file.write(text.encode("ascii"))
        file.flush()
        yield f"{_DESCRIPTORS}/{file.fileno()}" if is_linux else file.name


def _self_test(identity: TlsIdentity) -> None:
    """Handshake with ourselves, and raise TlsError if our own CAs or CRLs do not accept our certificate."""
    to_client = ssl.MemoryBIO()
    to_server = ssl.MemoryBIO()
    endpoints = (
        identity.new_endpoint(to_client, to_server, is_server=False),
        identity.new_endpoint(to_server, to_client, is_server=True),
    )
    for flight in range(_FLIGHTS_MAX):
        endpoint = endpoints[flight % 2]
        try:
            endpoint.do_handshake()
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLCertVerificationError as error:
            raise verification_error(error, identity.cas, identity.paths.find_current(time.time())) from None
    if revocation := identity.find_revocation(identity.read_peer(endpoints[0])):
        raise revocation

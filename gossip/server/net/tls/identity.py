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

from gossip.common.util.standard_ssl import describe_replaced_ssl
from gossip.core.settings import TlsSettings
from gossip.core.text import describe_error, printable
from gossip.server.net.tls.certificates import (
    TEXT_MAX,
    Certificate,
    LoadedCertificate,
    parse_secret_name,
    verification_error,
)
from gossip.server.net.tls.errors import TlsError, TlsReason
from gossip.server.net.tls.files import Credentials, TlsFileError, encode_pem, read_credentials
from gossip.server.net.tls.trust_path import TrustPaths

_FLIGHTS_MAX = 8  # a handshake takes three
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
    trusted: frozenset[
        str | bytes
    ]  # CAs in DER; a secret's CA by subject, as its DER differs from pass to pass
    client_context: ssl.SSLContext
    server_context: ssl.SSLContext

    def find_revocation(self, certificate: bytes) -> TlsError | None:
        """Return the error with which `tls.crl` refuses a verified certificate (DER), or None."""
        if not self.credentials.crls:
            return None
        from gossip.server.net.tls.revocation import find_revocation

        return find_revocation(certificate, self.credentials.crls, self.credentials.known_cas)

    def is_from_secret(self, peer: LoadedCertificate, verifier: TlsIdentity) -> bool:
        """Return whether a trusted secret's CA signed `peer`, which OpenSSL accepted under `verifier`."""
        secret_cas = [ca for ca in self.credentials.cas if parse_secret_name(ca.parsed.subject)]
        return verifier.is_signed_by_any(peer, secret_cas)

    def still_trusts(self, peer: LoadedCertificate, before: TlsIdentity) -> bool:
        """Return whether a peer certificate that OpenSSL accepted under `before` is still trusted.

        After a CA has been removed, a certificate stays trusted only if a CA that remains has signed it. A
        peer whose chain has an intermediate CA reconnects, and OpenSSL decides.
        """
        if self.find_revocation(peer.der):
            return False
        return before.trusted <= self.trusted or before.is_signed_by_any(peer, self.credentials.cas)

    def is_signed_by_any(self, peer: LoadedCertificate, cas: Sequence[LoadedCertificate]) -> bool:
        """Return whether one of `cas` directly signed `peer`, which OpenSSL accepted under this identity.

        In general only the signature proves that, because a CA can create an intermediate CA of any name. A
        secret's CA cannot (its path length is 0), and is named after its key. So if this identity trusts only
        secrets, OpenSSL has verified the signature of the very CA that `peer` names as its issuer. Names are
        compared exactly; OpenSSL accepts other spellings too, which then match no CA.
        """
        if all(parse_secret_name(ca.subject) for ca in self.cas):
            return any(ca.parsed.subject == peer.parsed.issuer for ca in cas)
        from gossip.server.net.tls.parsing import is_issued_by

        return any(is_issued_by(peer.der, ca.der) for ca in cas)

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
    cas = tuple(ca.parsed for ca in credentials.cas)
    trusted = frozenset(
        ca.parsed.subject if parse_secret_name(ca.parsed.subject) else ca.der for ca in credentials.cas
    )
    chain = tuple(each.parsed for each in _chain_with_issuer(credentials))
    return TlsIdentity(
        credentials=credentials,
        chain=chain,
        cert=chain[0],
        paths=TrustPaths(credentials),
        cas=cas,
        trusted=trusted,
        client_context=_build_context(credentials, ssl.PROTOCOL_TLS_CLIENT),
        server_context=_build_context(credentials, ssl.PROTOCOL_TLS_SERVER),
    )


def describe_ssl_error(error: ssl.SSLError) -> str:
    """Return OpenSSL's reason code as lower-case words."""
    return printable((error.reason or "no reason given").lower().replace("_", " "), TEXT_MAX)


def _build_context(credentials: Credentials, protocol: int) -> ssl.SSLContext:
    """Return a client or server context that requires the peer's certificate and never resumes a session."""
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
    if hasattr(os, "memfd_create") and os.path.isdir(_DESCRIPTORS):
        descriptor = os.memfd_create("gossipd")
        try:
            os.write(descriptor, text.encode("ascii"))
            yield f"{_DESCRIPTORS}/{descriptor}"
        finally:
            os.close(descriptor)
        return
    with tempfile.NamedTemporaryFile("w", encoding="ascii") as file:  # only its owner can read it
        file.write(text)
        file.flush()
        yield file.name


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
    if revocation := identity.find_revocation(identity.credentials.chain[0].der):
        raise revocation

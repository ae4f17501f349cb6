"""This node's certificate and the CAs that it trusts, ready for connections by Python's own `ssl`."""

from __future__ import annotations

import os
import ssl
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from msgspec import Struct
from msgspec.structs import replace

from gossip.core.settings import TlsSettings
from gossip.core.text import printable
from gossip.net.tls.certificates import refused, secret_of
from gossip.net.tls.der import TEXT_MAX, Certificate
from gossip.net.tls.errors import TlsProblem, TlsReason
from gossip.net.tls.files import Own, Shown, TlsFileError, pem, read_files
from gossip.net.tls.issuer import is_issued_by

_FLIGHTS_MAX = 8  # a handshake takes three
_HANDSHAKE, _CERTIFICATE = 22, 11  # a record, and a message in it
_TLS13 = 0x0304
_DESCRIPTORS = "/proc/self/fd"
_UNFIT = "EE_KEY_TOO_SMALL"  # or of a kind that nobody knows
_NO_PAIR = ("KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH")
_CURVE = "prime256v1"  # quick, and known to all; the system may prefer one that takes 20 times as long


class Side(ssl.SSLObject):
    """One side of a connection. `shown` are the certificates that the other side has shown, valid or not."""

    shown: tuple[bytes, ...] = ()


class Identity(Struct, frozen=True):
    own: Own
    shown: tuple[Certificate, ...]  # its certificate, and those above it that go with it
    cert: Certificate
    cas: tuple[Certificate, ...]
    trusted: frozenset[str | bytes]  # a secret's CA by its name, as each node makes its own; others in DER
    calling: ssl.SSLContext
    answering: ssl.SSLContext

    def still_trusts(self, certificate: bytes, before: Identity) -> bool:
        """Return whether a peer certificate (DER) that OpenSSL accepted under `before` is still trusted.

        After a CA has been removed, a certificate stays trusted only if it carries the signature of a CA
        that remains. Its issuer name proves nothing: the signer chooses that text, and OpenSSL accepts many
        spellings of one name. A peer whose chain has an intermediate CA reconnects, and OpenSSL decides.
        """
        if before.trusted <= self.trusted:
            return True
        return any(is_issued_by(certificate, ca.der) for ca in self.own.cas)

    def after(self, met: Certificate) -> Identity:
        """Return what counts once somebody has shown a valid certificate: without the secrets it replaces."""
        ended = [ca for issuer, ca in self.own.replaced if issuer == met.issuer]
        if not ended:
            return self
        left = (pair for pair in self.own.replaced if pair[0] != met.issuer)
        cas = tuple(ca for ca in self.own.cas if ca not in ended)
        return _identity(replace(self.own, cas=cas, replaced=tuple(left)))

    def side(
        self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, *, is_server: bool, name: bytes | None = None
    ) -> Side:
        """Return one side of a new connection; `name` is what a caller calls the server."""
        context = self.answering if is_server else self.calling
        side = context.wrap_bio(incoming, outgoing, server_side=is_server, server_hostname=name)
        assert isinstance(side, Side)
        return side


class OutOfDate(TlsFileError):
    """The files are right, but not valid now: they have expired, or this machine's clock is wrong."""

    def __init__(self, text: str, identity: Identity) -> None:
        super().__init__(text)
        self.identity = identity


def load(settings: TlsSettings, host: str) -> Identity:
    """Read the files, as `read_files` does, and prove that they fit; raise TlsFileError."""
    own = read_files(settings, host)
    try:
        identity = _identity(own)
        _prove(identity)
    except ssl.SSLError as error:
        if error.reason in _NO_PAIR:
            pair = f'tls.key = "{settings.key}": is not the key of {own.where} ({own.chain[0].said.subject})'
            raise TlsFileError(f"{pair}; expected that of the first certificate in the file") from None
        if error.reason == _UNFIT:
            unfit = f"its key cannot be used ({reason_of(error)})"
            raise TlsFileError(f"{own.where}: {unfit}; expected a P-256 or RSA key") from None
        raise TlsFileError(f"{own.where}: OpenSSL does not take it: {reason_of(error)}") from None
    except TlsProblem as problem:
        why = f"{own.where}: {problem.detail}; {own.expected}"
        if problem.reason in (TlsReason.EXPIRED, TlsReason.NOT_YET_VALID):
            raise OutOfDate(f"{why}, or set the clock", identity) from None
        raise TlsFileError(why) from None
    return identity


def _identity(own: Own) -> Identity:
    cas = tuple(ca.said for ca in own.cas)
    trusted = frozenset(ca.said.subject if secret_of(ca.said.subject) else ca.der for ca in own.cas)
    calling, answering = (_context(own, each) for each in (ssl.PROTOCOL_TLS_CLIENT, ssl.PROTOCOL_TLS_SERVER))
    shown = tuple(each.said for each in _with_issuer(own))
    return Identity(own, shown, shown[0], cas, trusted, calling, answering)


def reason_of(error: ssl.SSLError) -> str:
    return printable((error.reason or "no reason given").lower().replace("_", " "), TEXT_MAX)


def _context(own: Own, protocol: int) -> ssl.SSLContext:
    """Return the settings for one side: both send a certificate, and no session is resumed."""
    context = ssl.SSLContext(protocol)
    context.check_hostname = False  # `policy.py` does
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # trust all of tls.ca, roots or not
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET | ssl.OP_NO_COMPRESSION
    if protocol == ssl.PROTOCOL_TLS_SERVER:
        context.num_tickets = 0
    else:
        context.set_ecdh_curve(_CURVE)
    context.load_verify_locations(cadata=b"".join(ca.der for ca in own.cas))
    with _as_file(own.key + pem(_with_issuer(own))) as path:
        context.load_cert_chain(path)
    context.sslobject_class = Side
    # Python has no public way to see a certificate that is refused. Without this one, errors would say less.
    spy = vars(ssl.SSLContext.__base__).get("_msg_callback")
    if spy is not None:
        spy.__set__(context, _note)
    return context


def _with_issuer(own: Own) -> Sequence[Shown]:
    """Return what to show. OpenSSL would add a missing issuer, and search for it at each handshake."""
    issuer = own.chain[0].said.issuer
    above = [ca for ca in own.cas if ca.said.subject == issuer and ca != own.chain[0]]
    above.sort(key=lambda ca: ca.said.until)  # a new CA may have the name of the old one
    return own.chain if len(own.chain) > 1 else (*own.chain, *above[-1:])


@contextmanager
def _as_file(text: str) -> Iterator[str]:
    """Give OpenSSL a text that it takes only from a file; on Linux that isn't on a disk."""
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


def _note(side: Side, direction: str, version: int, record: int, kind: int, data: bytes) -> None:
    if kind == _CERTIFICATE and record == _HANDSHAKE and direction == "read":
        side.shown = _certificates_in(data, is_new=version == _TLS13)


def _certificates_in(message: bytes, *, is_new: bool) -> tuple[bytes, ...]:
    """Return the certificates in a message of TLS. OpenSSL has not checked it yet."""
    found = []
    at = 4 + (1 + message[4] if is_new and len(message) > 4 else 0) + 3
    while at + 3 < len(message):
        size = int.from_bytes(message[at : at + 3], "big")
        found.append(message[at + 3 : at + 3 + size])
        at += 3 + size
        if is_new:
            at += 2 + int.from_bytes(message[at : at + 2], "big")
    return tuple(found)


def _prove(identity: Identity) -> None:
    """Shake hands with ourselves: if our certificate fails here, other nodes would refuse it, too."""
    one, other = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = identity.side(one, other, is_server=False), identity.side(other, one, is_server=True)
    for flight in range(_FLIGHTS_MAX):
        side = sides[flight % 2]
        try:
            side.do_handshake()
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLCertVerificationError as error:
            raise refused(error.verify_code, side.shown, identity.cas) from None

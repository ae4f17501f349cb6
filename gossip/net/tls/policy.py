"""How one node uses TLS: which certificate it shows, how it calls a peer, and which callers it refuses.

- `require` means TLS or nothing. `prefer` means TLS with nodes that speak it and plain text with the others,
  so it guarantees nothing.
- A peer's certificate must be for the IP that this node called. A caller's certificate must be for the IP
  that it names when it asks for a stream. Every caller with a certificate of the CA gets the table.
- Who has the cluster's secret itself can be called at any IP. Who has a pass can also call only from its IP.
- A connection ends as soon as a new one like it would be refused: after a reload, or when its certificate
  expires.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from math import inf
from time import monotonic
from weakref import WeakSet

from gevent import socket

from gossip.core.events import Event
from gossip.core.settings import TlsSettings
from gossip.core.wire.address import Address
from gossip.net.tls.certificate_hosts import CertificateHosts
from gossip.net.tls.certificates import format_utc, is_for_any_address, parse_secret_name, wrong_name_error
from gossip.net.tls.connection import TlsConnection
from gossip.net.tls.der import Certificate
from gossip.net.tls.errors import WRONG_SOURCE_PREFIX, PlaintextPeerError, TlsError, TlsReason
from gossip.net.tls.events import (
    TlsCertificate,
    TlsCertificateExpiring,
    TlsCertificateOutOfDate,
    TlsNamesUnanswered,
    TlsRefused,
    TlsReloadFailed,
)
from gossip.net.tls.files import TlsFileError
from gossip.net.tls.identity import CertificateDateError, TlsIdentity, load_identity
from gossip.net.tls.sealed import (
    SEALED,
    SealedReplyReader,
    SealedRequest,
    answer_sealed_request,
    seal_request,
)

_DAY_S = 86_400.0
_EXPIRY_CHECK_INTERVAL_S = (
    600.0  # some certificates live for hours, and what renews them may not know of this node
)
_WARN_DAYS = 14
_SEALED_CONFIRMED = -1.0  # is a line in vain: the peer has answered without a handshake
_PLAIN_PEERS_MAX = 4096
_TLS_PEERS_MAX = 16_384
_REFUSAL_LOGGED_EVERY_S = 60.0
_REFUSALS_MAX = 1024

Transport = Callable[[socket.socket, Address, float], TlsConnection | SealedReplyReader] | SealedRequest


class TlsPolicy:
    """The TLS of one node. `emit` logs an event. Raises TlsFileError if a file can't be used.

    With `may_wait`, certificates that aren't valid now are taken: a machine may boot before its clock is set.
    """

    def __init__(
        self,
        settings: TlsSettings,
        own: Address,
        emit: Callable[[Event], None],
        wall: Callable[[], float] = time.time,
        *,
        allow_invalid_dates: bool = False,
    ) -> None:
        self.settings = settings
        self._address = own
        self._emit = emit
        self._wall = wall
        self.certificate_hosts = CertificateHosts()
        self._connections = WeakSet[TlsConnection]()
        self._sealing_keys: dict[
            str, tuple[bytes, float]
        ] = {}  # from handshakes, by IP, and until when they count
        self._plain_until: dict[Address, float] = {}
        # Those that answered so last, the latest last, and until when a line without a handshake is in vain.
        self._tls_peers: dict[Address, float] = {}
        self._logged_until: dict[tuple[str, str], float] = {}
        self._activate(self._load(settings, may_wait=allow_invalid_dates))

    def reload(self, settings: TlsSettings) -> str | None:
        """Read the files again, for new connections; if one can't be used, return why."""
        try:
            identity = self._load(settings)
        except TlsFileError as error:
            self._emit(TlsReloadFailed(str(error)))
            return str(error)
        self.settings = settings
        self._activate(identity)
        return None

    @property
    def secrets(self) -> tuple[str, ...]:
        """The names of the secrets that it accepts, its own first."""
        names = (parse_secret_name(ca.subject) for ca in self._identity.cas)
        return tuple(known.text for known in names if known)

    @property
    def file_summaries(self) -> dict[str, tuple[str, ...]]:
        """What is in the files of each setting, as people compare it."""
        until = (f"good until {format_utc(self._identity.cert.not_after)}",) if self.settings.cert else ()
        cas = tuple(ca.subject for ca in self._identity.cas if parse_secret_name(ca.subject) is None)
        return {"tls.secret": self.secrets, "tls.cert": until, "tls.ca": cas}

    def peer_uses_tls(self, peer: Address) -> bool:
        """Return whether a peer has spoken TLS when it was called last."""
        return peer in self._tls_peers

    # Calling.

    def transports_for(
        self, peer: Address, request: bytes = b"", *, accepts_sealed: bool = False
    ) -> Sequence[Transport | None]:
        """Return the ways to call a peer, in the order to try them; None is plain text.

        A peer may answer a request without a handshake, and `takes_sealed` if its word says so.
        """
        self._check_expiry()
        self._abort_untrusted()
        key = self._sealing_key_for(peer.host)
        sealed = seal_request(key, request) if request and key else None
        ways: list[Transport | None] = [self.client_handshake]
        if sealed is not None:
            vain_until = self._tls_peers.get(peer, 0.0)
            is_line = vain_until <= monotonic() and (accepts_sealed or vain_until == _SEALED_CONFIRMED)
            ways = (
                [sealed, self.client_handshake]
                if is_line
                else [partial(self.client_handshake, request=sealed)]
            )
        if self.settings.mode == "require":
            return ways
        is_plain = self._plain_until.get(peer, 0.0) > monotonic()
        return [None, *ways] if is_plain else [*ways, None]

    def forget_plaintext(self, peer: Address) -> None:
        """Call a peer by TLS next time, even if it has just answered in plain text."""
        self._plain_until.pop(peer, None)

    def record_outcome(self, peer: Address, tried: Sequence[Transport | None], *, is_answered: bool) -> None:
        """Remember how a peer was called last. For a while, try first what it answered.

        A word may say that a node reads lines without a handshake, and be wrong: it has a pass, or a liar
        brought the word.
        """
        now, is_plain = monotonic(), tried[-1] is None and is_answered
        if is_answered and not is_plain:
            self._remember_tls_peer(peer)
            if any(isinstance(way, SealedRequest) for way in tried[:-1]):
                self._tls_peers[peer] = now + self.settings.plain_again_s
        if is_plain and self._plain_until.get(peer, 0.0) > now:
            return
        self._plain_until.pop(peer, None)
        if is_plain:
            self._tls_peers.pop(peer, None)
            if len(self._plain_until) >= _PLAIN_PEERS_MAX:
                del self._plain_until[next(iter(self._plain_until))]
            self._plain_until[peer] = now + self.settings.plain_again_s

    def client_handshake(
        self, sock: socket.socket, peer: Address, deadline: float, request: SealedRequest | None = None
    ) -> TlsConnection | SealedReplyReader:
        """Shake hands with a peer, and check that its certificate is for its IP; raise TlsProblem.

        If it answers the request at once, that is all.
        """
        name = request.name if request is not None else None
        stream = TlsConnection(sock, self._identity, is_server=False, name=name)
        until = min(deadline, monotonic() + self.settings.handshake_timeout_s)
        stream.settimeout(until - monotonic())
        try:
            stream.handshake()
        except PlaintextPeerError as plain:
            if request is None or not plain.received.startswith(SEALED):
                raise
            if self.peer_uses_tls(peer):
                self._tls_peers[peer] = _SEALED_CONFIRMED
            return request.reply_reader(sock, plain.received)
        try:
            self._verify_host(stream.certificate, peer.host, until)
        except TlsError:
            with suppress(OSError):
                sock.sendall(stream.encrypt(b""))  # the end of the handshake, so that the peer isn't to blame
            raise
        self._remember_tls_peer(peer)
        return self._track_connection(stream, peer.host)

    def _remember_tls_peer(self, peer: Address) -> None:
        self._tls_peers[peer] = self._tls_peers.pop(peer, 0.0)
        if len(self._tls_peers) > _TLS_PEERS_MAX:
            del self._tls_peers[next(iter(self._tls_peers))]

    # Answering.

    def answer_sealed(self, said: bytes, host: str, answer: Callable[[bytes], object]) -> bytes:
        """Return what to answer to a line or ClientHello without a handshake, or b"". See `sealed.py`."""
        return answer_sealed_request(self._sealing_key_for(host), said, answer)

    def server_handshake(self, sock: socket.socket, host: str, deadline: float) -> TlsConnection:
        """Shake hands with a caller from `host`; raise TlsProblem if that fails."""
        stream = TlsConnection(sock, self._identity, is_server=True)
        stream.settimeout(deadline - monotonic())
        try:
            stream.handshake()
        except TlsError:
            raise
        except OSError as error:
            why = f"it closed the connection during the handshake ({error.strerror or error})"
            if isinstance(error, TimeoutError):
                why = f"the handshake took longer than {self.settings.handshake_timeout_s:g} s"
            raise TlsError(TlsReason.HANDSHAKE, why) from None
        if parse_secret_name(stream.certificate.issuer):  # a pass may have been stolen
            try:
                self._verify_host(stream.certificate, host, deadline)
            except TlsError as problem:
                if problem.reason is TlsReason.WRONG_NAME:
                    with suppress(OSError):
                        sock.sendall(
                            stream.encrypt(WRONG_SOURCE_PREFIX + host.encode() + b"\n")
                            + stream.close_notify()
                        )
                raise
        return self._track_connection(stream, host)

    def log_refusal(self, caller: str, problem: TlsError) -> None:
        """Log that a caller (an IP) was refused, unless the log has said so in the last minute."""
        key, now = (caller, str(problem.reason)), monotonic()
        if self._logged_until.get(key, 0.0) > now:
            return
        if len(self._logged_until) >= _REFUSALS_MAX:
            self._logged_until = {key: until for key, until in self._logged_until.items() if until > now}
            if len(self._logged_until) >= _REFUSALS_MAX:
                return  # somebody calls from very many addresses
        self._logged_until[key] = now + _REFUSAL_LOGGED_EVERY_S
        self._emit(TlsRefused(*key, problem.detail))

    def _verify_host(self, cert: Certificate, host: str, deadline: float) -> None:
        """Raise TlsProblem if a certificate isn't for an IP."""
        if is_for_any_address(cert) or self.certificate_hosts.covers(cert, host, deadline):
            return
        if names := self.certificate_hosts.unresolved_names(cert):
            unanswered = f"no name server says whether {', '.join(names)} is {host}"
            raise TlsError(TlsReason.NAME_UNANSWERED, unanswered)
        raise wrong_name_error(cert, host)

    def _sealing_key_for(self, host: str) -> bytes:
        """Return the key for calls without a handshake to and from an IP; b"" if it takes one first."""
        key, until = self._sealing_keys.get(host, (b"", 0.0))
        return key if self._wall() < until else self._identity.credentials.sealing_key

    def _track_connection(self, stream: TlsConnection, host: str) -> TlsConnection:
        """Note an open connection; raise TlsProblem if a reload has come during its handshake."""
        if not self._is_still_trusted(stream):
            raise TlsError(TlsReason.HANDSHAKE, "this node has just changed what it accepts")
        self._connections.add(stream)
        if (identity := self._identity.finish_rotation(stream.certificate)) is not self._identity:
            self._activate(identity)
        cert = stream.certificate
        if host in cert.ips and not (self._identity.credentials.sealing_key and is_for_any_address(cert)):
            self._sealing_keys[host] = stream.sealing_key, cert.not_after.timestamp()
        if len(self._sealing_keys) > _TLS_PEERS_MAX:
            del self._sealing_keys[next(iter(self._sealing_keys))]
        return stream

    def _is_still_trusted(self, stream: TlsConnection) -> bool:
        """Return whether the peer's certificate, which was valid at the handshake, still is."""
        if stream.identity is not self._identity:
            if not self._identity.still_trusts(stream.certificate_der, stream.identity):
                return False
            stream.identity = self._identity  # verify once per change, not at every request
        return self._wall() < stream.certificate.not_after.timestamp()

    def _abort_untrusted(self) -> None:
        for stream in [each for each in self._connections if not self._is_still_trusted(each)]:
            self._connections.discard(stream)
            stream.abort()

    # This node's certificate.

    def certificate_expiry(self) -> float:
        """Return when the certificate in use expires, in seconds since 1970."""
        return self._identity.cert.not_after.timestamp()

    def certificate_problem(self) -> str | None:
        """Return why others refuse this node's certificate now, by this machine's clock, or None."""
        now = datetime.fromtimestamp(self._wall(), UTC)
        for cert in self._identity.chain:
            if not cert.not_before <= now < cert.not_after:
                is_old = now >= cert.not_after
                when = (
                    f"expired on {format_utc(cert.not_after)}"
                    if is_old
                    else f"is valid from {format_utc(cert.not_before)} on"
                )
                clock = f"this machine's clock says {format_utc(now)}"
                return f"the certificate of {cert.subject} {when}, and {clock}: replace it, or set the clock"
        return None

    def _load(self, settings: TlsSettings, *, may_wait: bool = False) -> TlsIdentity:
        host = self._address.host
        try:
            identity = load_identity(settings, host)
        except CertificateDateError as error:
            if not may_wait:
                raise
            identity = error.identity
            self._emit(TlsCertificateOutOfDate(str(error)))
        if not self.certificate_hosts.covers(
            identity.cert, host, monotonic() + self.settings.handshake_timeout_s
        ):
            if names := self.certificate_hosts.unresolved_names(
                identity.cert
            ):  # a machine may boot before its name server
                self._emit(TlsNamesUnanswered(tuple(names), host))
                return identity
            why = f"{identity.credentials.origin}: {wrong_name_error(identity.cert, host).detail}"
            needed = f"{'subjectAltName IP:' if settings.cert else 'a pass for '}{host}"
            raise TlsFileError(f"{why}; expected {needed}, the address that others know this node by")
        return identity

    def _activate(self, identity: TlsIdentity) -> None:
        self._identity = identity
        self._sealing_keys.clear()
        self._abort_untrusted()
        cert, cas = identity.cert, tuple(ca.subject for ca in identity.cas)
        names = (*sorted(cert.ips), *cert.dns)
        shown = (cert.subject, cert.issuer, names, format_utc(cert.not_after), cas)
        self._emit(TlsCertificate(self.settings.mode, *shown))
        self._expiry_checked_at = self._warned_at = -inf
        self._check_expiry()

    def _check_expiry(self) -> None:
        """Take new files for a certificate that expires soon, or warn once a day. Called at each pull."""
        now = self._wall()
        if abs(now - self._expiry_checked_at) < _EXPIRY_CHECK_INTERVAL_S:  # a clock may be set back by years
            return
        self._expiry_checked_at = now
        days = {cert: (cert.not_after.timestamp() - now) / _DAY_S for cert in self._identity.chain}
        thirds = {
            cert: (cert.not_after - cert.not_before) / timedelta(days=3) for cert in days
        }  # of their lives
        expiring = {cert: left for cert, left in days.items() if left < min(_WARN_DAYS, thirds[cert])}
        if expiring:
            with suppress(TlsFileError):
                identity = self._load(self.settings)
                if identity.chain != self._identity.chain:
                    self._activate(identity)
                    return
        if expiring and abs(now - self._warned_at) >= _DAY_S:
            self._warned_at = now
            for cert, left in expiring.items():
                self._emit(TlsCertificateExpiring(cert.subject, format_utc(cert.not_after), round(left, 1)))

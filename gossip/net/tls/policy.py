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
from gossip.net.tls.certificate_hosts import Names
from gossip.net.tls.certificates import is_for_any_address, secret_of, utc, wrong_name
from gossip.net.tls.connection import TlsStream
from gossip.net.tls.der import Certificate
from gossip.net.tls.errors import NOT_FROM, PlainPeer, TlsProblem, TlsReason
from gossip.net.tls.events import (
    TlsCertificate,
    TlsCertificateExpiring,
    TlsCertificateOutOfDate,
    TlsNamesUnanswered,
    TlsRefused,
    TlsReloadFailed,
)
from gossip.net.tls.files import TlsFileError
from gossip.net.tls.identity import Identity, OutOfDate, load
from gossip.net.tls.sealed import SEALED, Request, SealedCall, answer_to, seal

_DAY_S = 86_400.0
_LOOK_EVERY_S = 600.0  # some certificates live for hours, and what renews them may not know of this node
_WARN_DAYS = 14
_NEVER = -1.0  # is a line in vain: the peer has answered without a handshake
_KNOWN_PLAIN_MAX = 4096
_KNOWN_BY_TLS_MAX = 16_384
_REFUSAL_LOGGED_EVERY_S = 60.0
_REFUSALS_MAX = 1024

Way = Callable[[socket.socket, Address, float], TlsStream | SealedCall] | Request


class Tls:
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
        may_wait: bool = False,
    ) -> None:
        self.settings = settings
        self._own = own
        self._emit = emit
        self._wall = wall
        self.names = Names()
        self._open = WeakSet[TlsStream]()
        self._keys: dict[str, tuple[bytes, float]] = {}  # from handshakes, by IP, and until when they count
        self._plain_until: dict[Address, float] = {}
        # Those that answered so last, the latest last, and until when a line without a handshake is in vain.
        self._by_tls: dict[Address, float] = {}
        self._logged_until: dict[tuple[str, str], float] = {}
        self._use(self._load(settings, may_wait=may_wait))

    def reload(self, settings: TlsSettings) -> str | None:
        """Read the files again, for new connections; if one can't be used, return why."""
        try:
            identity = self._load(settings)
        except TlsFileError as error:
            self._emit(TlsReloadFailed(str(error)))
            return str(error)
        self.settings = settings
        self._use(identity)
        return None

    @property
    def secrets(self) -> tuple[str, ...]:
        """The names of the secrets that it accepts, its own first."""
        names = (secret_of(ca.subject) for ca in self._identity.cas)
        return tuple(known.text for known in names if known)

    @property
    def contents(self) -> dict[str, tuple[str, ...]]:
        """What is in the files of each setting, as people compare it."""
        until = (f"good until {utc(self._identity.cert.until)}",) if self.settings.cert else ()
        cas = tuple(ca.subject for ca in self._identity.cas if secret_of(ca.subject) is None)
        return {"tls.secret": self.secrets, "tls.cert": until, "tls.ca": cas}

    def speaks(self, peer: Address) -> bool:
        """Return whether a peer has spoken TLS when it was called last."""
        return peer in self._by_tls

    # Calling.

    def ways(
        self, peer: Address, request: bytes = b"", *, takes_sealed: bool = False
    ) -> Sequence[Way | None]:
        """Return the ways to call a peer, in the order to try them; None is plain text.

        A peer may answer a request without a handshake, and `takes_sealed` if its word says so.
        """
        self._look_at_expiry()
        self._end_refused()
        key = self._key_for(peer.host)
        sealed = seal(key, request) if request and key else None
        ways: list[Way | None] = [self.call]
        if sealed is not None:
            vain_until = self._by_tls.get(peer, 0.0)
            is_line = vain_until <= monotonic() and (takes_sealed or vain_until == _NEVER)
            ways = [sealed, self.call] if is_line else [partial(self.call, request=sealed)]
        if self.settings.mode == "require":
            return ways
        is_plain = self._plain_until.get(peer, 0.0) > monotonic()
        return [None, *ways] if is_plain else [*ways, None]

    def try_first(self, peer: Address) -> None:
        """Call a peer by TLS next time, even if it has just answered in plain text."""
        self._plain_until.pop(peer, None)

    def found(self, peer: Address, tried: Sequence[Way | None], *, is_answered: bool) -> None:
        """Remember how a peer was called last. For a while, try first what it answered.

        A word may say that a node reads lines without a handshake, and be wrong: it has a pass, or a liar
        brought the word.
        """
        now, is_plain = monotonic(), tried[-1] is None and is_answered
        if is_answered and not is_plain:
            self._note_by_tls(peer)
            if any(isinstance(way, Request) for way in tried[:-1]):
                self._by_tls[peer] = now + self.settings.plain_again_s
        if is_plain and self._plain_until.get(peer, 0.0) > now:
            return
        self._plain_until.pop(peer, None)
        if is_plain:
            self._by_tls.pop(peer, None)
            if len(self._plain_until) >= _KNOWN_PLAIN_MAX:
                del self._plain_until[next(iter(self._plain_until))]
            self._plain_until[peer] = now + self.settings.plain_again_s

    def call(
        self, sock: socket.socket, peer: Address, deadline: float, request: Request | None = None
    ) -> TlsStream | SealedCall:
        """Shake hands with a peer, and check that its certificate is for its IP; raise TlsProblem.

        If it answers the request at once, that is all.
        """
        name = request.name if request is not None else None
        stream = TlsStream(sock, self._identity, is_server=False, name=name)
        until = min(deadline, monotonic() + self.settings.handshake_timeout_s)
        stream.settimeout(until - monotonic())
        try:
            stream.handshake()
        except PlainPeer as plain:
            if request is None or not plain.received.startswith(SEALED):
                raise
            if self.speaks(peer):
                self._by_tls[peer] = _NEVER
            return request.answered_on(sock, plain.received)
        try:
            self._check(stream.certificate, peer.host, until)
        except TlsProblem:
            with suppress(OSError):
                sock.sendall(stream.seal(b""))  # the end of the handshake, so that the peer isn't to blame
            raise
        self._note_by_tls(peer)
        return self._watched(stream, peer.host)

    def _note_by_tls(self, peer: Address) -> None:
        self._by_tls[peer] = self._by_tls.pop(peer, 0.0)
        if len(self._by_tls) > _KNOWN_BY_TLS_MAX:
            del self._by_tls[next(iter(self._by_tls))]

    # Answering.

    def answer_sealed(self, said: bytes, host: str, answer: Callable[[bytes], object]) -> bytes:
        """Return what to answer to a line or ClientHello without a handshake, or b"". See `sealed.py`."""
        return answer_to(self._key_for(host), said, answer)

    def answer(self, sock: socket.socket, host: str, deadline: float) -> TlsStream:
        """Shake hands with a caller from `host`; raise TlsProblem if that fails."""
        stream = TlsStream(sock, self._identity, is_server=True)
        stream.settimeout(deadline - monotonic())
        try:
            stream.handshake()
        except TlsProblem:
            raise
        except OSError as error:
            why = f"it closed the connection during the handshake ({error.strerror or error})"
            if isinstance(error, TimeoutError):
                why = f"the handshake took longer than {self.settings.handshake_timeout_s:g} s"
            raise TlsProblem(TlsReason.HANDSHAKE, why) from None
        if secret_of(stream.certificate.issuer):  # a pass may have been stolen
            try:
                self._check(stream.certificate, host, deadline)
            except TlsProblem as problem:
                if problem.reason is TlsReason.WRONG_NAME:
                    with suppress(OSError):
                        sock.sendall(stream.seal(NOT_FROM + host.encode() + b"\n") + stream.seal_end())
                raise
        return self._watched(stream, host)

    def refuse(self, caller: str, problem: TlsProblem) -> None:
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

    def _check(self, cert: Certificate, host: str, deadline: float) -> None:
        """Raise TlsProblem if a certificate isn't for an IP."""
        if is_for_any_address(cert) or self.names.is_for(cert, host, deadline):
            return
        if names := self.names.unanswered(cert):
            unanswered = f"no name server says whether {', '.join(names)} is {host}"
            raise TlsProblem(TlsReason.NAME_UNANSWERED, unanswered)
        raise wrong_name(cert, host)

    def _key_for(self, host: str) -> bytes:
        """Return the key for calls without a handshake to and from an IP; b"" if it takes one first."""
        key, until = self._keys.get(host, (b"", 0.0))
        return key if self._wall() < until else self._identity.own.calling

    def _watched(self, stream: TlsStream, host: str) -> TlsStream:
        """Note an open connection; raise TlsProblem if a reload has come during its handshake."""
        if not self._is_good(stream):
            raise TlsProblem(TlsReason.HANDSHAKE, "this node has just changed what it accepts")
        self._open.add(stream)
        if (identity := self._identity.after(stream.certificate)) is not self._identity:
            self._use(identity)
        cert = stream.certificate
        if host in cert.ips and not (self._identity.own.calling and is_for_any_address(cert)):
            self._keys[host] = stream.key, cert.until.timestamp()
        if len(self._keys) > _KNOWN_BY_TLS_MAX:
            del self._keys[next(iter(self._keys))]
        return stream

    def _is_good(self, stream: TlsStream) -> bool:
        """Return whether the peer's certificate, which was valid at the handshake, still is."""
        if stream.identity is not self._identity:
            if not self._identity.still_trusts(stream.certificate_der, stream.identity):
                return False
            stream.identity = self._identity  # verify once per change, not at every request
        return self._wall() < stream.certificate.until.timestamp()

    def _end_refused(self) -> None:
        for stream in [each for each in self._open if not self._is_good(each)]:
            self._open.discard(stream)
            stream.refuse()

    # This node's certificate.

    def certificate_until(self) -> float:
        """Return when the certificate in use expires, in seconds since 1970."""
        return self._identity.cert.until.timestamp()

    def why_refused(self) -> str | None:
        """Return why others refuse this node's certificate now, by this machine's clock, or None."""
        now = datetime.fromtimestamp(self._wall(), UTC)
        for cert in self._identity.shown:
            if not cert.since <= now < cert.until:
                is_old = now >= cert.until
                when = f"expired on {utc(cert.until)}" if is_old else f"is valid from {utc(cert.since)} on"
                clock = f"this machine's clock says {utc(now)}"
                return f"the certificate of {cert.subject} {when}, and {clock}: replace it, or set the clock"
        return None

    def _load(self, settings: TlsSettings, *, may_wait: bool = False) -> Identity:
        host = self._own.host
        try:
            identity = load(settings, host)
        except OutOfDate as error:
            if not may_wait:
                raise
            identity = error.identity
            self._emit(TlsCertificateOutOfDate(str(error)))
        if not self.names.is_for(identity.cert, host, monotonic() + self.settings.handshake_timeout_s):
            if names := self.names.unanswered(identity.cert):  # a machine may boot before its name server
                self._emit(TlsNamesUnanswered(tuple(names), host))
                return identity
            why = f"{identity.own.where}: {wrong_name(identity.cert, host).detail}"
            needed = f"{'subjectAltName IP:' if settings.cert else 'a pass for '}{host}"
            raise TlsFileError(f"{why}; expected {needed}, the address that others know this node by")
        return identity

    def _use(self, identity: Identity) -> None:
        self._identity = identity
        self._keys.clear()
        self._end_refused()
        cert, cas = identity.cert, tuple(ca.subject for ca in identity.cas)
        names = (*sorted(cert.ips), *cert.dns)
        shown = (cert.subject, cert.issuer, names, utc(cert.until), cas)
        self._emit(TlsCertificate(self.settings.mode, *shown))
        self._looked_at = self._warned_at = -inf
        self._look_at_expiry()

    def _look_at_expiry(self) -> None:
        """Take new files for a certificate that expires soon, or warn once a day. Called at each pull."""
        now = self._wall()
        if abs(now - self._looked_at) < _LOOK_EVERY_S:  # a clock may be set back by years
            return
        self._looked_at = now
        days = {cert: (cert.until.timestamp() - now) / _DAY_S for cert in self._identity.shown}
        thirds = {cert: (cert.until - cert.since) / timedelta(days=3) for cert in days}  # of their lives
        expiring = {cert: left for cert, left in days.items() if left < min(_WARN_DAYS, thirds[cert])}
        if expiring:
            with suppress(TlsFileError):
                identity = self._load(self.settings)
                if identity.shown != self._identity.shown:
                    self._use(identity)
                    return
        if expiring and abs(now - self._warned_at) >= _DAY_S:
            self._warned_at = now
            for cert, left in expiring.items():
                self._emit(TlsCertificateExpiring(cert.subject, utc(cert.until), round(left, 1)))

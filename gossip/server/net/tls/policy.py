"""One node's TLS policy: which certificate it presents, how it connects to a peer, and whom it rejects.

- `tls.mode = "require"` allows only TLS. `"prefer"` falls back to plain text for peers without TLS, so it
  guarantees nothing.
- A server's certificate must cover the IP that this node connected to. A client's certificate must cover the
  IP that the client claims when it opens a stream. Any client with a trusted certificate gets the table.
- A node that holds the cluster secret is accepted at any IP. A node with a pass is accepted only at the IPs
  in the pass, as a client too.
- A certificate that `tls.crl` revokes is refused in both directions.
- An open connection is aborted once its certificate is no longer accepted, after a reload or on expiry.
- When this node's binding changes, it aborts the connections that presented the former one to a client.
  Otherwise a reply could pair the new record with the old certificate, and the client would ban this node.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from math import inf
from time import monotonic
from typing import NamedTuple
from weakref import WeakSet

from gevent import socket

from gossip.common.util.slices import in_slices
from gossip.core.bounded_dict import put_bounded
from gossip.core.events import Event
from gossip.core.membership.certifications import TrustedBindings
from gossip.core.settings import TlsSettings
from gossip.core.wire.address import Address
from gossip.core.wire.binding import Binding
from gossip.server.net.connection import Connection, Credential
from gossip.server.net.tls.certificate_hosts import CertificateHosts
from gossip.server.net.tls.certificates import (
    Certificate,
    VerifiedCertificate,
    describe_invalid_dates,
    format_utc,
    is_for_any_address,
    parse_secret_name,
    wrong_name_error,
)
from gossip.server.net.tls.connection import TlsConnection
from gossip.server.net.tls.errors import (
    INCONCLUSIVE_REASONS,
    REFUSED_PREFIX,
    WRONG_SOURCE_PREFIX,
    AddressNotCoveredError,
    TlsError,
    TlsFileError,
    TlsReason,
)
from gossip.server.net.tls.events import (
    TlsCertificate,
    TlsCertificateExpiring,
    TlsCertificateOutOfDate,
    TlsCrlExpired,
    TlsCrlLoaded,
    TlsNamesUnanswered,
    TlsRefused,
    TlsReloadFailed,
)
from gossip.server.net.tls.identity import CertificateDateError, TlsIdentity, load_identity
from gossip.server.net.tls.renewal import (
    DAY_S,
    FileWatch,
    due_dates,
    expires_soon,
    is_renewal_late,
    retry_delay_s,
)

_PLAIN_PEERS_MAX = 4096
_TLS_PEERS_MAX = 16_384
_REFUSAL_LOGGED_EVERY_S = 60.0
_REFUSALS_MAX = 1024

# Performs the handshake on a socket that is connected to a peer, before a deadline.
type Transport = Callable[[socket.socket, Address, float], TlsConnection]
# Returns why this node cannot use a certificate with a binding, or None.
type BindingCheck = Callable[[Binding], str | None]


class PreparedTls(NamedTuple):
    """TLS files that have been read and verified, but are not in use yet."""

    settings: TlsSettings
    files: FileWatch
    identity: TlsIdentity


class TlsPolicy:
    """The TLS state of one node. The constructor raises TlsFileError if a file cannot be used.

    `emit` logs an event, and `wall` returns the Unix time. With `allow_invalid_dates`, the node starts even
    if its certificate is outside its validity period, because a host may boot before its clock is set.
    `check_binding` vets each certificate that is loaded, and `on_binding_change` is called after a switch.
    When a certificate with a binding is no longer trusted, `on_trust_loss` gets the bindings that still are.
    """

    def __init__(
        self,
        settings: TlsSettings,
        own: Address,
        emit: Callable[[Event], None],
        wall: Callable[[], float] = time.time,
        *,
        allow_invalid_dates: bool = False,
        check_binding: BindingCheck = lambda _: None,
    ) -> None:
        self.on_binding_change: Callable[[Binding], object] = lambda _: None
        self.on_trust_loss: Callable[[TrustedBindings], object] = lambda _: None
        # The latest certificate with which each peer showed a binding, and the identity that accepted it.
        self._bindings: dict[tuple[Address, Binding], tuple[VerifiedCertificate, TlsIdentity]] = {}
        self._check_binding = check_binding
        self.settings = settings
        self._address = own
        self._emit = emit
        self._wall = wall
        self.certificate_hosts = CertificateHosts()
        self._connections = WeakSet[TlsConnection]()
        self._plain_until: dict[Address, float] = {}  # until when to try plain text first
        self._tls_peers: dict[Address, None] = {}  # peers that last answered over TLS, least recent first
        self._logged_until: dict[tuple[str, str], float] = {}
        self._files = FileWatch(settings)
        self._renewal_failed_at: float | None = None  # Unix time
        self._load_error = ""  # as last logged
        self._identity = self._load(settings, check_binding, allow_invalid_dates=allow_invalid_dates)
        self._activate(self._identity)

    def prepare(self, settings: TlsSettings, check_binding: BindingCheck) -> PreparedTls:
        """Read the files again, for `switch`. If a file cannot be used, log and raise TlsFileError.

        `check_binding` replaces the constructor's for this call.
        """
        files = FileWatch(settings)
        try:
            return PreparedTls(settings, files, self._load(settings, check_binding))
        except TlsFileError as error:
            self._report_load_error(str(error))
            raise

    def switch(self, prepared: PreparedTls) -> None:
        """Use the prepared files, and abort the connections that are no longer trusted."""
        self.settings = prepared.settings
        self._files = prepared.files
        self._renewal_failed_at = None
        self._activate(prepared.identity)

    @property
    def binding(self) -> Binding:
        """The name and tags that this node's certificate binds."""
        return self._identity.cert.binding

    @property
    def secrets(self) -> tuple[str, ...]:
        """The names of the cluster secrets that this node accepts, its own first."""
        names = (parse_secret_name(ca.subject) for ca in self._identity.cas)
        return tuple(known.text for known in names if known)

    @property
    def file_summaries(self) -> dict[str, tuple[str, ...]]:
        """A short description of the files behind each TLS setting, for reporting what a reload changed."""
        until = (f"valid until {format_utc(self._identity.cert.not_after)}",) if self.settings.cert else ()
        cas = tuple(ca.subject for ca in self._identity.cas if parse_secret_name(ca.subject) is None)
        crls = tuple(crl.summary for crl in self._identity.credentials.crls)
        summaries = {"tls.secret": self.secrets, "tls.cert": until, "tls.ca": cas, "tls.crl": crls}
        if self.binding:
            summaries["tls.cert" if self.settings.cert else "tls.secret"] += (f"binds {self.binding}",)
        return summaries

    def peer_uses_tls(self, peer: Address) -> bool:
        """Return whether `peer` used TLS when it last answered this node."""
        return peer in self._tls_peers

    # The client side.

    def transports_for(self, peer: Address) -> Sequence[Transport | None]:
        """Return the transports to try for `peer`, in order. None stands for plain text."""
        if self.settings.mode == "require":
            return [self.client_handshake]
        is_plain = self._plain_until.get(peer, 0.0) > monotonic()
        return [None, self.client_handshake] if is_plain else [self.client_handshake, None]

    def forget_plaintext(self, peer: Address) -> None:
        """Try TLS first for the next request to `peer`, even if it has just answered in plain text."""
        self._plain_until.pop(peer, None)

    def record_outcome(self, peer: Address, transport: Transport | None, *, is_answered: bool) -> None:
        """Remember whether `peer` answered over the last `transport` tried, to try that first next time.

        A fallback to plain text is remembered for `tls.plain_again_s`.
        """
        now = monotonic()
        is_plain = transport is None and is_answered
        if is_answered and not is_plain:
            self._remember_tls_peer(peer)
        if is_plain and self._plain_until.get(peer, 0.0) > now:
            return
        self._plain_until.pop(peer, None)
        if is_plain:
            self._tls_peers.pop(peer, None)
            put_bounded(self._plain_until, peer, now + self.settings.plain_again_s, _PLAIN_PEERS_MAX)

    def client_handshake(self, sock: socket.socket, peer: Address, deadline: float) -> TlsConnection:
        """Handshake with `peer`, and verify that its certificate covers its IP. Raise TlsError or OSError."""
        connection = TlsConnection(sock, self._identity, is_server=False)
        connection.settimeout(deadline - monotonic())  # giving up sooner would waste a busy listener's work
        connection.handshake()
        try:
            self._verify_not_revoked(connection)
            self._verify_host(connection.certificate, peer.host, deadline)
        except TlsError:
            with suppress(OSError):
                sock.sendall(
                    connection.encrypt(b"")
                )  # finish the handshake, so that the peer logs no failure
            raise
        self._remember_tls_peer(peer)
        self._track_connection(connection)
        if binding := connection.certificate.binding:
            proof = (connection.peer_certificate, connection.identity)
            put_bounded(self._bindings, (peer, binding), proof, _TLS_PEERS_MAX)
        return connection

    def _remember_tls_peer(self, peer: Address) -> None:
        """Mark `peer` as the most recent TLS peer, and evict the least recent one if the table is full."""
        put_bounded(self._tls_peers, peer, None, _TLS_PEERS_MAX)

    # The server side.

    def server_handshake(self, sock: socket.socket, host: str, deadline: float) -> TlsConnection:
        """Handshake with a client that connected from `host`. Raise TlsError on any failure.

        A pass must cover `host`. Certificates of other CAs are not checked against the IP here.
        """
        connection = TlsConnection(sock, self._identity, is_server=True)
        connection.settimeout(deadline - monotonic())
        try:
            connection.handshake()
            self._verify_not_revoked(connection)
            if parse_secret_name(connection.certificate.issuer):  # a pass may have been stolen
                self._verify_host(connection.certificate, host, deadline)
        except TlsError as error:
            _send_refusal(connection, error.reason, host)
            raise
        except OSError as error:
            why = f"it closed the connection during the handshake ({error.strerror or error})"
            if isinstance(error, TimeoutError):
                why = f"the handshake took longer than {self.settings.handshake_timeout_s:g} s"
            raise TlsError(TlsReason.HANDSHAKE, why) from None
        return self._track_connection(connection)

    def find_credential(self, connection: Connection) -> Credential:
        """Return what the certificate of the peer of `connection` proves about the cluster secret."""
        if isinstance(connection, TlsConnection) and self._identity.is_from_secret(
            connection.peer_certificate
        ):
            return "secret" if is_for_any_address(connection.peer_certificate.parsed) else "pass"
        return "none"

    def log_refusal(self, client_ip: str, problem: TlsError) -> None:
        """Log that a client was rejected, at most once a minute for each IP and reason."""
        key = (client_ip, str(problem.reason))
        now = monotonic()
        if self._logged_until.get(key, 0.0) > now:
            return
        if len(self._logged_until) >= _REFUSALS_MAX:
            self._logged_until = {key: until for key, until in self._logged_until.items() if until > now}
            if len(self._logged_until) >= _REFUSALS_MAX:
                return  # too many distinct clients: drop the event to bound memory and log volume
        self._logged_until[key] = now + _REFUSAL_LOGGED_EVERY_S
        self._emit(TlsRefused(client_ip, str(problem.reason), problem.detail))

    def _verify_not_revoked(self, connection: TlsConnection) -> None:
        """Raise TlsError if `tls.crl` refuses the peer's certificate or a CA in its chain."""
        if error := self._identity.find_revocation(connection.peer_certificate):
            raise error

    def _verify_host(self, cert: Certificate, host: str, deadline: float) -> None:
        """Raise TlsError unless `cert` covers the IP `host`. May resolve names until `deadline`."""
        if is_for_any_address(cert) or self.certificate_hosts.covers(cert, host, deadline):
            return
        if names := self.certificate_hosts.unresolved_names(cert):
            unanswered = f"no DNS response to confirm that {', '.join(names)} is {host}"
            raise TlsError(TlsReason.NAME_UNANSWERED, unanswered)
        raise wrong_name_error(cert, host)

    def _track_connection(self, connection: TlsConnection) -> TlsConnection:
        """Register and return a connection after its handshake. Raise TlsError if it is no longer trusted.

        The peer's certificate may finish a key rotation.
        """
        if not self._is_still_trusted(connection):
            raise TlsError(TlsReason.HANDSHAKE, "this node's TLS configuration has just changed")
        self._connections.add(connection)
        if (identity := self._identity.finish_rotation(connection.certificate)) is not self._identity:
            self._activate(identity)
        return connection

    def _is_still_trusted(self, connection: TlsConnection) -> bool:
        """Return whether the peer's certificate from the handshake is still trusted and unexpired."""
        if connection.identity is not self._identity:
            if connection.is_server and connection.identity.cert.binding != self.binding:
                return False
            if not self._identity.still_trusts(connection.peer_certificate):
                return False
            connection.identity = self._identity  # verify once per change, not at every request
        return self._wall() < connection.certificate.not_after.timestamp()

    def _abort_untrusted(self) -> None:
        """Abort every open connection whose peer certificate has expired, is revoked or has lost its CA."""
        for connection in [each for each in self._connections if not self._is_still_trusted(each)]:
            self._connections.discard(connection)
            connection.abort()

    def _review_bindings(self) -> None:
        """Forget and report the bindings whose certificate has expired, is revoked or has lost its CA."""
        now = datetime.fromtimestamp(self._wall(), UTC)
        has_lost_any = False
        for key in in_slices([*self._bindings]):
            if key not in self._bindings:  # another greenlet has removed it
                continue
            cert, verifier = self._bindings[key]
            is_trusted = verifier is self._identity or self._identity.still_trusts(cert)
            if is_trusted and now < cert.parsed.not_after:
                self._bindings[key] = (cert, self._identity)
            else:
                del self._bindings[key]
                has_lost_any = True
        if has_lost_any:
            self.on_trust_loss(self._bindings)

    # This node's certificate.

    def certificate_start(self) -> float:
        """Return when this node's certificate became valid, as a Unix time."""
        return self._identity.cert.not_before.timestamp()

    def certificate_expiry(self) -> float:
        """Return when this node's certificate expires, as a Unix time."""
        return self._identity.cert.not_after.timestamp()

    def list_issuers(self) -> list[Certificate]:
        """Return the certificates of the CAs whose expiry would lock this node out."""
        return self._identity.paths.find_last(self._wall())[1:]

    def list_late_certificates(self) -> list[tuple[Certificate, bool]]:
        """Return those of the node's certificate and its issuers that deserve an alert; True marks a CA."""
        now = self._wall()
        path = self._identity.paths.find_last(now)
        return [(cert, depth > 0) for depth, cert in enumerate(path) if is_renewal_late(cert, now)]

    def certificate_problem(self) -> str | None:
        """Return a message if this node's chain is expired or not yet valid by the local clock, or None."""
        now = self._wall()
        problem = describe_invalid_dates(
            self._identity.paths.find_current(now), datetime.fromtimestamp(now, UTC)
        )
        return f"{problem}: replace it, or set the clock" if problem else None

    def _load(
        self, settings: TlsSettings, check_binding: BindingCheck, *, allow_invalid_dates: bool = False
    ) -> TlsIdentity:
        """Load an identity and verify that it covers this node's IP. Raise TlsFileError.

        If the certificate's names cannot be resolved for now, log a warning and accept it.
        """
        host = self._address.host
        try:
            identity = load_identity(settings, host)
        except CertificateDateError as error:
            if not allow_invalid_dates:
                raise
            identity = error.identity
            self._emit(TlsCertificateOutOfDate(str(error)))
        if conflict := check_binding(identity.cert.binding):
            raise TlsFileError(f"{identity.credentials.origin}: {conflict}")
        deadline = monotonic() + self.settings.handshake_timeout_s
        if not self.certificate_hosts.covers(identity.cert, host, deadline):
            # A host may boot before its name server.
            if names := self.certificate_hosts.unresolved_names(identity.cert):
                self._emit(TlsNamesUnanswered(tuple(names), host))
                return identity
            why = f"{identity.credentials.origin}: {wrong_name_error(identity.cert, host).detail}"
            needed = f"{'subjectAltName IP:' if settings.cert else 'a pass for '}{host}"
            raise AddressNotCoveredError(f"{why}; expected {needed}, this node's advertised address")
        return identity

    def _activate(self, identity: TlsIdentity) -> None:
        """Switch to `identity`, abort untrusted connections, and log the certificate and CRLs."""
        has_new_binding = identity.cert.binding != self.binding
        self._identity = identity
        self._abort_untrusted()
        if has_new_binding:
            self.on_binding_change(self.binding)
        cert = identity.cert
        self._emit(
            TlsCertificate(
                mode=self.settings.mode,
                subject=cert.subject,
                issuer=cert.issuer,
                names=(*sorted(cert.ips), *cert.dns),
                not_after=format_utc(cert.not_after),
                ca=tuple(ca.subject for ca in identity.cas),
            )
        )
        for crl in identity.credentials.crls:
            self._emit(TlsCrlLoaded(crl.issuer, len(crl.serial_numbers), crl.next_update_text))
        self._warned_at = -inf
        self._warn_of_expiry()
        self._review_bindings()

    # Expiry and renewal.

    def check_expiry(self) -> None:
        """Abort the connections of expired peers, and load renewed files if any are due, or else warn.

        Call this at short, regular intervals: a change is loaded at the second call that sees it. Loading may
        block on DNS.
        """
        self._abort_untrusted()
        self._review_bindings()
        now = self._wall()
        expiries = due_dates(self._identity, now)
        if not expiries or not self._files.poll():
            return
        failed_at = self._renewal_failed_at
        if self._files.take_change():
            if problem := self._renew():
                self._report_load_error(problem)
        elif failed_at is not None and abs(now - failed_at) >= retry_delay_s(expiries, now):
            problem = self._renew()
            if problem and problem != self._load_error:
                self._report_load_error(problem)
        self._warn_of_expiry()

    def _report_load_error(self, problem: str) -> None:
        self._load_error = problem
        self._emit(TlsReloadFailed(problem))

    def _renew(self) -> str | None:
        """Switch to the files if their chain, its CA or a CRL is new. Return an error message or None."""
        files = self._files
        try:
            identity = self._load(self.settings, self._check_binding)
        except TlsFileError as error:
            self._renewal_failed_at = self._wall()
            return str(error)
        self._renewal_failed_at = None
        current = self._identity
        now = self._wall()
        is_new = (
            identity.chain != current.chain
            or identity.paths.find_last(now) != current.paths.find_last(now)
            or identity.credentials.crls != current.credentials.crls
        )
        if is_new and files is self._files:  # a reload that finished in the meantime takes precedence
            self._activate(identity)
        return None

    def _warn_of_expiry(self) -> None:
        """Log each needed certificate that expires soon and each expired CRL, at most once a day."""
        now = self._wall()
        if abs(now - self._warned_at) < DAY_S:  # a clock may be set back by years
            return
        for crl in self._identity.credentials.crls:
            if crl.is_expired(now):
                self._warned_at = now
                self._emit(TlsCrlExpired(crl.issuer, crl.next_update_text))
        for cert in self._identity.paths.find_last(now):
            if expires_soon(cert.not_before, cert.not_after, now):
                self._warned_at = now
                days_left = round((cert.not_after.timestamp() - now) / DAY_S, 1)
                self._emit(TlsCertificateExpiring(cert.subject, format_utc(cert.not_after), days_left))


def _send_refusal(connection: TlsConnection, reason: TlsReason, host: str) -> None:
    """Send the client at `host` why its certificate is refused. After an alert, OpenSSL sends no more."""
    if reason in INCONCLUSIVE_REASONS:  # the client retries, as it does with a busy listener
        return
    if reason is TlsReason.WRONG_NAME:
        notice = connection.encrypt(WRONG_SOURCE_PREFIX + host.encode() + b"\n") + connection.close_notify()
    else:
        notice = connection.encrypt(REFUSED_PREFIX + reason.encode())
    with suppress(OSError):
        connection.sock.sendall(notice)

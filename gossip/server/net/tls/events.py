"""The log events of TLS. Their docstrings are copied into docs/EVENTS.md."""

from msgspec import field

from gossip.core.events import Event


class TlsCertificate(Event, name="tls_certificate", module="tls"):
    """This node uses this certificate from now on, and trusts these CAs."""

    mode: str
    subject: str
    issuer: str
    names: tuple[str, ...]
    not_after: str
    ca: tuple[str, ...]


class TlsCertificateExpiring(
    Event, name="tls_certificate_expiring", module="tls", level="warning", repeats=("subject",)
):
    """This node's certificate, or a CA that it depends on, expires soon or has expired. Logged once a day."""

    subject: str
    not_after: str
    days_left: float


class TlsCertificateOutOfDate(Event, name="tls_certificate_out_of_date", module="tls", level="warning"):
    """This node's certificate is not valid at startup: it has expired, or this host's clock is wrong.

    The node keeps running. Peers accept it once the clock is right, or after a `reload` with a valid
    certificate.
    """

    reason: str


class TlsCrlLoaded(Event, name="tls_crl_loaded", module="tls"):
    """This node applies this certificate revocation list (CRL) from now on."""

    issuer: str
    revoked: int
    next_update: str


class TlsCrlExpired(Event, name="tls_crl_expired", module="tls", level="warning", repeats=("issuer",)):
    """A CRL in `tls.crl` has expired, so it may lack recent revocations. Logged once a day.

    The list stays in force, and peers that it does not revoke are still accepted.
    """

    issuer: str
    next_update: str


class TlsNamesUnanswered(Event, name="tls_names_unanswered", module="tls", level="warning"):
    """This host cannot verify that the names in this node's certificate resolve to the node's IP.

    No name server responds, or the names resolve to the host itself. The node keeps running.
    """

    names: tuple[str, ...]
    host: str


class TlsReloadFailed(Event, name="tls_reload_failed", module="tls", level="error", repeats=("reason",)):
    """A TLS file could not be reloaded; the node continues with the previous files."""

    reason: str


class TlsRefused(Event, name="tls_refused", module="tls", level="warning", repeats=("caller", "reason")):
    """A client's TLS connection was refused. Logged once a minute for each client IP and reason."""

    client_ip: str = field(name="caller")
    reason: str
    detail: str

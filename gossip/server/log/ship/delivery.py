"""What all transports share: their interface, their errors, and the TLS options of a sink."""

from collections.abc import Sequence
from typing import Final, NamedTuple, Protocol

from gevent import Timeout, ssl

from gossip.common.config.sink_advice import advise_option, change_tls, format_url
from gossip.common.config.sinks import Sink
from gossip.core.text import describe_error
from gossip.server.net.outbound.http_messages import is_certificate_refusal
from gossip.server.net.outbound.https import TlsOptions

REFUSAL_STATUSES: Final = frozenset({400, 413, 422})  # caused by the events; other statuses are retried
_VERIFY_HINTS: Final = {  # by OpenSSL's X509_V_ERR code
    **dict.fromkeys((9, 10), "check the dates of the collector's certificate, and this host's clock"),
    **dict.fromkeys((62, 64), "in log.sinks, use a name that the collector's certificate lists"),
}


class DeliveryError(OSError):
    """The collector did not accept the batch, or the outcome is unknown. A retry may succeed."""

    def __init__(self, reason: str, *, status: int = 0, hint: str = "", retry_after_s: float = 0.0) -> None:
        super().__init__(reason)
        self.status = status  # the HTTP status, or 0 if there was no response
        self.hint = hint  # names the option that would help if the collector accepts no event at all
        self.retry_after_s = retry_after_s


class DeliveryTimeoutError(DeliveryError):
    """The collector took too long. It may have stored the batch, or may still be processing it."""

    def __init__(self, timeout_s: float | None, hint: str = "") -> None:
        super().__init__(f"not accepted within {timeout_s or 0:g} s", status=408, hint=hint)


class DatagramTooLongError(DeliveryError):
    """An event in the batch does not fit into a datagram."""

    def __init__(self) -> None:
        super().__init__("too long for a datagram", status=413)


class Receipt(NamedTuple):
    """A collector's remarks on a batch that must not be sent again. Only HTTP has any."""

    rejected: int = 0  # how many of the events the collector discarded; it does not say which
    message: str = ""


class SinkTransport(Protocol):
    """Delivers batches to one collector. It connects on first use."""

    def deliver(self, payload: Sequence[bytes], timeout_s: float | None = None) -> Receipt:
        """Send an encoded batch and return once it is accepted. Call `close` after a failure.

        Raises DeliveryError if the collector did not accept the batch, and another OSError if it could not
        be reached.
        """

    def close(self) -> None:
        """Close the connection, if one is open."""


def delivery_deadline(timeout_s: float | None, hint: str = "") -> Timeout:
    """Return a context manager that raises DeliveryTimeoutError after `timeout_s`."""
    return Timeout(timeout_s, DeliveryTimeoutError(timeout_s, hint))


def tls_options(sink: Sink) -> TlsOptions:
    """Return the sink's `ca`, `cert` and `key` options."""
    return TlsOptions(ca_file=sink.option("ca"), cert_file=sink.option("cert"), key_file=sink.option("key"))


def explain_failure(failure: OSError, sink: Sink) -> str:
    """Return why a delivery failed, followed by the option that would help, if there is one."""
    hint = _tls_hint(failure, sink) or _tls_hint(failure.__cause__, sink)
    if not hint and isinstance(failure, DeliveryError):
        hint = failure.hint
    path = f"{failure.filename}: " if failure.filename else ""  # the spool has failed, not the collector
    return "; ".join(filter(None, (path + describe_error(failure), hint)))


def _tls_hint(error: BaseException | None, sink: Sink) -> str:
    """Return the remedy for a TLS error, or "" for any other error."""
    if isinstance(error, ssl.SSLCertVerificationError):
        private_ca_hint = f"if the collector has a private CA, {advise_option(sink, 'ca=FILE')}"
        return _VERIFY_HINTS.get(error.verify_code, private_ca_hint)
    if is_certificate_refusal(error):
        return f"the collector requires a client certificate that it trusts: {advise_certificate(sink)}"
    if isinstance(error, ssl.SSLError) and getattr(error, "reason", None) == "WRONG_VERSION_NUMBER":
        return f"the port does not use TLS: {_advise_plain_scheme(sink)}"
    return ""


def _advise_plain_scheme(sink: Sink) -> str:
    if not sink.is_tls:
        return "correct the collector's redirect to https"
    advice = f"use {format_url(change_tls(sink, is_tls=False))}"
    return f"unless a redirect of the collector led there, {advice}" if sink.is_http else advice


def advise_certificate(sink: Sink) -> str:
    return "check the option cert" if sink.option("cert") else advise_option(sink, "cert=FILE")

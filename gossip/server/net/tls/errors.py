"""Why a TLS connection failed, as a reason code and a message, or why the node's credentials are unusable."""

from enum import StrEnum

from gossip.common.config.errors import ConfigError
from gossip.core.text import printable

# A listener that requires TLS sends this to a plaintext client. Pygossip skips it as a comment in the table.
TLS_REQUIRED_LINE = b"#tls required\n"
# Sent to a client whose pass does not cover its IP, followed by that IP, which NAT may hide from the client.
WRONG_SOURCE_PREFIX = b"#tls not from "
# Sent to a client whose certificate is refused after the handshake, because `ssl` cannot send an alert then.
# A reason follows, but neither a newline nor close_notify, so that the text cannot pass for a whole reply.
REFUSED_PREFIX = b"#tls refused "
_ARGUMENT_MAX = 45  # the longest IP


class TlsReason(StrEnum):
    """The reason codes in events and failures. Those up to NO_CERTIFICATE concern the peer's certificate."""

    OTHER_SECRET = "tls_other_secret"
    WRONG_CA = "tls_wrong_ca"
    EXPIRED = "tls_expired"
    NOT_YET_VALID = "tls_not_yet_valid"
    WRONG_NAME = "tls_wrong_name"
    NAME_UNANSWERED = "tls_name_unanswered"  # the certificate's DNS names cannot be resolved for now
    WRONG_PURPOSE = "tls_wrong_purpose"
    REVOKED = "tls_revoked"
    BAD_CERTIFICATE = "tls_bad_certificate"
    NO_CERTIFICATE = "tls_no_certificate"
    REJECTED = "tls_rejected"  # the peer does not accept our certificate
    REJECTED_AS_REVOKED = "tls_rejected_as_revoked"  # the peer's CRL revokes our certificate
    PLAIN_PEER = "tls_plain_peer"
    NO_ANSWER = "tls_no_answer"  # to a ClientHello: the peer is stopping, or does not support TLS
    PLAIN_CLIENT = "tls_plain_caller"
    REQUIRED = "tls_required"  # this node used plain text, and the peer accepts only TLS
    HANDSHAKE = "tls_handshake"


# Failures after which the client tries its next transport.
FALLBACK_REASONS: frozenset[str] = frozenset({TlsReason.PLAIN_PEER, TlsReason.NO_ANSWER, TlsReason.REQUIRED})
# Failures in which neither side has judged the other's credential.
INCONCLUSIVE_REASONS = frozenset({TlsReason.NAME_UNANSWERED, TlsReason.NO_ANSWER, TlsReason.HANDSHAKE})


class TlsError(OSError):
    """A TLS connection failed. `reason` is the code and `detail` the message.

    The failure is attributed to the peer, except for NAME_UNANSWERED.
    """

    def __init__(self, reason: TlsReason, detail: str) -> None:
        super().__init__(detail)
        self.reason = reason
        self.detail = detail


class PlaintextPeerError(TlsError):
    """A peer answered a ClientHello in plain text. `received` is the start of its reply."""

    def __init__(self, received: bytes) -> None:
        super().__init__(
            TlsReason.PLAIN_PEER,
            "it answered in plain text: start it with the same secret (--secret FILE), or set its tls.mode",
        )
        self.received = received


class TlsFileError(ConfigError):
    """A TLS file or secret cannot be used. The message is one line for the user."""


class AddressNotCoveredError(TlsFileError):
    """The node's certificate or pass is for another IP than the node advertises."""


class IssuerFailedError(TlsFileError):
    """The child process that reads a secret or pass has failed, perhaps for lack of memory."""

    exit_status = 1  # the file may be fine, so systemd should retry


def parse_refusal(reply: bytes) -> TlsError | None:
    """Return the error for a reply that begins with one of a listener's `#tls` refusals, or else None."""
    if reply.startswith(TLS_REQUIRED_LINE):
        remedy = "start this node with the cluster's secret (--secret FILE), or set tls.mode"
        return TlsError(TlsReason.REQUIRED, f"the peer requires TLS: {remedy}")
    if ip := _parse_argument(reply, WRONG_SOURCE_PREFIX):
        remedy = "create one for both IPs with `gossipd pass`"
        return TlsError(TlsReason.REJECTED, f"this node's pass does not cover its source IP {ip}: {remedy}")
    reason = _parse_argument(reply, REFUSED_PREFIX)
    if reason == TlsReason.REVOKED:
        return TlsError(TlsReason.REJECTED_AS_REVOKED, "the peer's tls.crl revokes this node's certificate")
    if reason:
        detail = f"the peer refuses this node's certificate ({reason}); see tls_refused in the peer's log"
        return TlsError(TlsReason.REJECTED, detail)
    return None


def _parse_argument(reply: bytes, prefix: bytes) -> str:
    """Return the printable rest of the first line if `reply` begins with `prefix`, or else ""."""
    if not reply.startswith(prefix):
        return ""
    return printable(reply.splitlines()[0].removeprefix(prefix).decode("ascii", "replace"), _ARGUMENT_MAX)

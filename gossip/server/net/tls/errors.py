"""Why a TLS connection failed: a reason code for programs, and a message for the operator."""

from __future__ import annotations

from enum import StrEnum

# A listener that requires TLS sends this to a plaintext client. Pygossip skips it as a comment in the table.
TLS_REQUIRED_LINE = b"#tls required\n"
# Sent to a client whose pass does not cover its IP, followed by that IP, which NAT may hide from the client.
WRONG_SOURCE_PREFIX = b"#tls not from "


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
    PLAIN_PEER = "tls_plain_peer"
    NO_ANSWER = "tls_no_answer"  # to a ClientHello: the peer is stopping, or does not support TLS
    PLAIN_CLIENT = "tls_plain_caller"
    REQUIRED = "tls_required"  # this node used plain text, and the peer accepts only TLS
    HANDSHAKE = "tls_handshake"


# Failures after which the client tries its next transport.
FALLBACK_REASONS: frozenset[str] = frozenset({TlsReason.PLAIN_PEER, TlsReason.NO_ANSWER, TlsReason.REQUIRED})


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

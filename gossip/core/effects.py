"""Effects: the I/O that the core asks its driver (in the daemon or the simulator) to perform.

Every handler of `Node` returns an `Output`. The driver performs the effects in order, and reports their
results through the handlers that each effect names.
"""

from collections.abc import Iterator, Sequence
from enum import StrEnum
from typing import NamedTuple

from msgspec import Struct

from gossip.core.events import Event, PullFailed, PullFinished, RequestPurpose
from gossip.core.wire.address import Address

type ReplyStep = bytes | float  # one step of a long reply: bytes to send, or seconds to wait


class BufferedReply(Iterator[bytes]):
    """A long reply whose pieces are all in memory. Replies to different clients may share pieces."""

    def __init__(self, pieces: Sequence[bytes]) -> None:
        self.pieces = pieces
        self._remaining = iter(pieces)

    def __next__(self) -> bytes:
        return next(self._remaining)


class Instant(NamedTuple):
    """The moment at which a handler runs: both clocks, read once."""

    wall: float  # Unix seconds; jumps when the host's clock is set
    mono: float  # seconds from an arbitrary start; it never goes back


class Timer(StrEnum):
    """A node's timers. Scheduling a timer replaces its previous deadline."""

    ROUND = "round"
    WAKE = "wake"  # a probe, retry, dial or deferred broadcast is due between rounds


class SendRequest(Struct, frozen=True):
    """Connect to `peer`, send `payload` unless it is empty, and read the reply within `timeout_s`.

    The driver must then call `Node.handle_reply` or `Node.handle_request_failure`, exactly once. It must
    keep at most one request open to each peer.
    """

    peer: Address
    purpose: RequestPurpose
    payload: bytes
    timeout_s: float
    needs_table: bool = False  # read the whole legacy table, even for a probe

    @property
    def stop_prefix(self) -> bytes:
        """The prefix of the line after which reading may stop, or b"" to read the whole reply.

        A probe without a payload gets the whole legacy table, but needs only the peer's own record.
        """
        is_silent_probe = not self.payload and self.purpose in (RequestPurpose.PROBE, RequestPurpose.RETRY)
        return f"#word {self.peer} ".encode("ascii") if is_silent_probe and not self.needs_table else b""


class CancelRequest(Struct, frozen=True):
    """Close the connection of the request to `peer`, whose answer is no longer needed, to spare the peer.

    The driver must then call `Node.abandon_request` instead of reporting a result. If it is too late or
    too early to stop the request, the driver lets it run.
    """

    peer: Address


class OpenStream(Struct, frozen=True):
    """Connect to `peer`, send `hello`, and keep the connection open.

    The driver must call `Node.handle_outbound_stream` as soon as a line that begins with `#` arrives,
    and `Node.handle_dial_failure` otherwise.
    """

    peer: Address
    hello: bytes


class OfferOutcome(StrEnum):
    """What has become of a `SendLeave`."""

    ACCEPTED = "accepted"
    FAILED = "failed"
    LATE = "late"  # one of the other outcomes may still follow


class SendLeave(Struct, frozen=True):
    """Open a stream as for `OpenStream`, send the whole `lines`, and close it when the peer has sent an ack.

    The driver must call `Node.handle_offer_outcome` at the ack, at a failure, and after `late_s`. The core
    ignores outcomes after the ack or failure. The driver may give up once `Node.leave_offers` is not pending.
    """

    peer: Address
    hello: bytes
    lines: bytes
    late_s: float


class SendLines(Struct, frozen=True):
    """Send whole lines on an open stream. The driver closes a stream whose peer reads too slowly."""

    stream_id: int
    data: bytes


class CloseStream(Struct, frozen=True):
    """Close a stream. The driver must not call `Node.handle_stream_end` for it."""

    stream_id: int


class Schedule(Struct, frozen=True):
    """Call `Node.handle_timer(timer)` at the monotonic time `at`."""

    timer: Timer
    at: float


class ResolveJoinNames(Struct, frozen=True):
    """Resolve the names in `node.join`, and pass their addresses to `Node.handle_join`."""


class SaveSnapshot(Struct, frozen=True):
    """Call `Node.snapshot` soon and persist the result. The effect is not repeated before that call."""


class ListenOnAliases(Struct, frozen=True):
    """Also listen on these addresses, replacing any earlier aliases. Only an adversary uses this."""

    addresses: tuple[Address, ...]


type Effect = (
    SendRequest
    | CancelRequest
    | OpenStream
    | SendLeave
    | SendLines
    | CloseStream
    | Schedule
    | ResolveJoinNames
    | SaveSnapshot
    | ListenOnAliases
)


class Output(Struct):
    """The result of a handler: effects to perform and events to publish, each in order."""

    effects: list[Effect] = []
    events: list[Event] = []
    finished: PullFinished | PullFailed | None = None  # the outcome of the request that was handled, if any

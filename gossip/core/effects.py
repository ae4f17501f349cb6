"""Orders: what the core asks its interpreter (the daemon, the simulator) to do."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from enum import StrEnum
from typing import NamedTuple

from msgspec import Struct

from gossip.core.events import Event, PullFailed, PullFinished
from gossip.core.events import RequestPurpose as RequestPurpose
from gossip.core.wire.address import Address

ReplyStep = bytes | float  # a part of a long answer: bytes to send, or seconds to wait


class BufferedReply(Iterator[bytes]):
    """A long reply whose pieces are all in memory. Replies to different clients may share pieces."""

    def __init__(self, pieces: Sequence[bytes]) -> None:
        self.pieces = pieces
        self._remaining = iter(pieces)

    def __next__(self) -> bytes:
        return next(self._remaining)


class Instant(NamedTuple):
    """The moment at which a handler runs: both clocks, read once."""

    wall: float  # Unix seconds; it may jump when the machine's clock is set
    mono: float  # seconds from an arbitrary start; it never goes back


class Timer(StrEnum):
    """The timers of a node; setting one again replaces it."""

    ROUND = "round"
    WAKE = "wake"  # something in between is due


class SendRequest(Struct, frozen=True):
    """Call `peer`, say `request` first (b"": nothing), and read its answer within `timeout_s`.

    Then call `handle_answer` or `handle_failure`, exactly once. One connection at a time to any one peer.
    """

    peer: Address
    purpose: RequestPurpose
    payload: bytes
    timeout_s: float
    accepts_sealed: bool = (
        False  # its word says that with the cluster's secret it answers without a handshake
    )

    @property
    def stop_prefix(self) -> bytes:
        """How the line begins that makes the rest of the answer superfluous; b"" if all of it is wanted."""
        is_only_asked = not self.payload and self.purpose in (RequestPurpose.PROBE, RequestPurpose.RETRY)
        return f"#word {self.peer} ".encode("ascii") if is_only_asked else b""


class OpenStream(Struct, frozen=True):
    """Call `peer`, say `hello` first, and keep the connection open.

    Then call `handle_stream` as soon as a line came that begins with `#`, or `handle_no_stream`.
    """

    peer: Address
    hello: bytes


class SendLines(Struct, frozen=True):
    """Send lines on an open stream. It is closed if the other end reads too slowly."""

    stream_id: int
    data: bytes


class CloseStream(Struct, frozen=True):
    """Close a stream; `handle_stream_end` is not called for it."""

    stream_id: int


class Schedule(Struct, frozen=True):
    """Call `handle_timer(timer)` at `at`, in seconds of the monotonic clock."""

    timer: Timer
    at: float


class ResolveJoinNames(Struct, frozen=True):
    """Resolve the names of `node.join` and call `handle_join` with what they stand for now."""


class SaveSnapshot(Struct, frozen=True):
    """Ask `Node.snapshot` and keep it soon."""


class ListenOnAliases(Struct, frozen=True):
    """Answer callers at these further addresses from now on, and at no others: an adversary's aliases."""

    addresses: tuple[Address, ...]


Effect = (
    SendRequest
    | OpenStream
    | SendLines
    | CloseStream
    | Schedule
    | ResolveJoinNames
    | SaveSnapshot
    | ListenOnAliases
)


class Output(Struct):
    """What a handler returns: orders to carry out and facts to tell, each in order."""

    effects: list[Effect] = []
    events: list[Event] = []
    finished: PullFinished | PullFailed | None = None  # the event that tells how the handled call ended

"""What users and programs send to other nodes: events, which reach all, and questions, each to one node.

    #event 10.0.0.7:5001 1795400821123 deploy role=web djQy KEY SIGNATURE
    #question 10.0.0.7:5001 1795400821123 uptime 10.0.0.9:5001 - KEY SIGNATURE

Their sender signs them, as it does its word. A node obeys each at most once, and none that was sent before
the node started.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence, Set
from typing import Final, NamedTuple

from msgspec import Struct

from gossip.core.effects import Instant
from gossip.core.events import MessageRejection
from gossip.core.membership.local_node import LocalNode
from gossip.core.membership.merge import RecordMerger
from gossip.core.membership.table import hash_line
from gossip.core.settings import LiveSettings
from gossip.core.text import printable
from gossip.core.wire.address import Address, try_parse_address
from gossip.core.wire.messages import BUCKETS
from gossip.core.wire.record import (
    EXTRA_FIELDS_PATTERN,
    check_tags_size,
    encode_tags,
    matches_tags,
    parse_tags,
)
from gossip.core.wire.signing import KEY_PATTERN, SIGNATURE_PATTERN, decode_base64, encode_base64

EVENT_PREFIX: Final = b"#event "
QUERY_PREFIX: Final = b"#question "
MAX_MESSAGE_BYTES: Final = 1024
MAX_TEXT_BYTES: Final = 512
INTERNAL_NAME_PREFIX: Final = "gossipd:"  # how the names begin of what the program itself sends
RETIRE_QUERY: Final = f"{INTERNAL_NAME_PREFIX}retire"  # asks others to forget a machine that is gone for good
RETIRE_FORGOTTEN: Final = "forgotten"  # what they answer if they did,
RETIRE_UNKNOWN: Final = "unknown"  # and if they didn't know it
MAX_ANSWER_BYTES: Final = 8192
_MAX_AGE_S = 60
_MAX_PER_SENDER = 100
_SHARED_QUOTA = 4096
_EMPTY_TEXT = b"-"
_NAME = re.compile(r"[A-Za-z0-9._:-]{1,64}", re.ASCII)
_LINE = re.compile(
    rb"#(event|question) (\S{3,47}) ([1-9][0-9]{0,14}) ([A-Za-z0-9._:-]{1,64}) ([\x21-\x7e]{1,512}) "
    rb"([A-Za-z0-9_-]{1,683})"
    + EXTRA_FIELDS_PATTERN
    + rb" ("
    + KEY_PATTERN
    + rb") ("
    + SIGNATURE_PATTERN
    + rb")"
)


class _QuotaKey(NamedTuple):
    """What counts together: a sender's events, its questions, and the events that its program sends."""

    sender: Address
    is_query: bool
    is_internal: bool


class UserMessage(NamedTuple):
    """An event or a question, as its sender signed it."""

    is_query: bool
    sender: Address
    time_ms: int
    name: str
    to: str  # the tags of an event's addressees (`-` for everybody), or the address of the node that is asked
    text: str
    key: bytes
    line: bytes  # without its newline

    @property
    def quota_key(self) -> _QuotaKey:
        return _QuotaKey(self.sender, self.is_query, self.is_internal and not self.is_query)

    @property
    def is_internal(self) -> bool:
        return self.name.startswith(INTERNAL_NAME_PREFIX)


def describe_size_error(what: str, payload: bytes, max_bytes: int) -> str:
    """Say that a text has more bytes than may be sent, or return ""."""
    return f"{what} has {len(payload)} bytes; at most {max_bytes} fit" if len(payload) > max_bytes else ""


def parse_user_message(line: bytes) -> UserMessage | None:
    fields = _LINE.fullmatch(line) if len(line) <= MAX_MESSAGE_BYTES else None
    sender = try_parse_address(fields[2].decode("ascii", "replace")) if fields else None
    if fields is None or sender is None:
        return None
    try:
        text = "" if fields[6] == _EMPTY_TEXT else decode_base64(fields[6]).decode("utf-8")
    except ValueError:
        return None
    name, to = fields[4].decode("ascii"), fields[5].decode("ascii")
    is_question = fields[1] == b"question"
    return UserMessage(is_question, sender, int(fields[3]), name, to, text, decode_base64(fields[7]), line)


class _SecondBatch(Struct):
    """The messages that were sent within one second."""

    expires_at: float  # by then nobody can repeat them any more (monotonic)
    lines: dict[bytes, _QuotaKey] = {}
    digest: int = 0  # stands for the events among them
    encoded_events: bytes | None = None  # has those in one piece, once somebody asked for it

    def encode_events(self) -> bytes:
        """Return its events. All callers share them, as many may hold them for a while."""
        if self.encoded_events is None:
            self.encoded_events = b"".join(
                line + b"\n" for line in self.lines if line.startswith(EVENT_PREFIX)
            )
        return self.encoded_events


class UserMessages:
    """Signs this node's messages, and remembers all those heard while somebody could repeat them."""

    def __init__(
        self,
        settings: LiveSettings,
        local_node: LocalNode,
        beliefs: RecordMerger,
        now: Instant,
        restored: Sequence[bytes] = (),
    ) -> None:
        self._settings = settings
        self._local_node = local_node
        self._beliefs = beliefs
        self._started = now.mono
        self._latest_ms = 0
        self._batches: dict[int, _SecondBatch] = {}
        self._by_sender: Counter[_QuotaKey] = Counter()
        self._by_network: Counter[str] = Counter()
        self.version = 0
        messages = [*filter(None, map(parse_user_message, restored))]
        # Signed for a former name of the cluster, all of them would look forged to others.
        if messages and local_node.verify(messages[0].line, messages[0].key):
            for message in messages:
                self._remember(message, now)

    @property
    def lines(self) -> list[bytes]:
        """All that is remembered, to be kept across a restart."""
        return [line for second in self._batches.values() for line in second.lines]

    # What this node sends.

    def create_event(self, name: str, text: str, tags: Mapping[str, str], now: Instant) -> UserMessage:
        problem = check_tags_size(tags)
        if problem:
            raise ValueError(problem)
        message = self._sign(EVENT_PREFIX, name, text, encode_tags(tags), now)
        if self._is_over_quota(message):
            sent = self._by_sender[message.quota_key]
            for_s = _MAX_AGE_S + self._settings.current.gossip.max_clock_skew_s
            raise ValueError(f"others take no more than {sent} events in {for_s:g} s")
        self._remember(message, now)
        return message

    def create_query(self, peer: Address, name: str, text: str, now: Instant) -> bytes:
        """Make the line that asks a peer; raise ValueError with a line for the user."""
        return self._sign(QUERY_PREFIX, name, text, str(peer), now).line

    # What it hears.

    def receive(self, line: bytes, now: Instant) -> UserMessage | MessageRejection:
        """Return a message that is new here and signed by a node whose key is known, or why it isn't."""
        message = parse_user_message(line)
        if message is None:
            return "bad_line"
        second = self._batches.get(message.time_ms // 1000)
        if second is not None and line in second.lines:
            return "repeated"
        age_s = now.wall - message.time_ms / 1000
        if age_s > _MAX_AGE_S or (message.is_query and not self._is_since_start(message, now)):
            return "too_old"
        if -age_s > self._settings.current.gossip.max_clock_skew_s:
            return "too_new"
        if not self._beliefs.is_trusted_key(message.sender, message.key):
            return "unknown_key"
        if self._is_over_quota(message):
            return "too_many"
        if not self._local_node.verify(line, message.key):
            return "forged"
        self._remember(message, now)
        return message

    def should_deliver(self, message: UserMessage, now: Instant) -> bool:
        """Tell whether an event that was heard is meant for this node.

        A user's event isn't if the node has started since: before that it may have obeyed it already.
        """
        if message.is_internal:
            return bool(self._settings.current.notify.urls)
        return matches_tags(self._local_node.record.tags, parse_tags(message.to)) and self._is_since_start(
            message, now
        )

    # What it passes on in pulls.

    def bucket_digests(self, now: Instant) -> list[int]:
        """Return what stands for the events of each part, or nothing if there are none."""
        parts = [0] * BUCKETS
        for second, held in self._unexpired_batches(now):
            parts[second % BUCKETS] ^= held.digest
        return parts if any(parts) else []

    def events_in_buckets(self, buckets: Set[int], now: Instant) -> list[bytes]:
        said = [
            held.encode_events()
            for second, held in self._unexpired_batches(now)
            if second % BUCKETS in buckets
        ]
        return [*filter(None, said)]

    def expire(self, now: Instant) -> None:
        """Forget what nobody can repeat any more, whatever the clock has done meanwhile."""
        for second, held in list(self._batches.items()):
            if held.expires_at <= now.mono and second < now.wall - _MAX_AGE_S:
                self._by_sender.subtract(held.lines.values())
                self._by_network.subtract(origin.sender.network for origin in held.lines.values())
                del self._batches[second]
                self.version += 1
        self._by_sender, self._by_network = +self._by_sender, +self._by_network

    # Inside.

    def _unexpired_batches(self, now: Instant) -> list[tuple[int, _SecondBatch]]:
        """Return the seconds whose messages others may still need.

        A clock that was set back makes old ones look young. They must not run anything hours later.
        """
        since = now.wall - _MAX_AGE_S
        return [each for each in self._batches.items() if each[0] >= since and each[1].expires_at > now.mono]

    def _is_since_start(self, message: UserMessage, now: Instant) -> bool:
        """Tell whether a message was sent since this node started, even if the clock was set since then."""
        return message.time_ms >= int(1000 * (now.wall - (now.mono - self._started)))

    def _is_over_quota(self, message: UserMessage) -> bool:
        """Tell whether a sender has as many messages here as it may.

        If many send some it may have fewer, but only once its network has more than its share, too: one
        machine can be a thousand members.
        """
        sent, near = self._by_sender[message.quota_key], self._by_network[message.sender.network]
        senders, networks = len(self._by_sender) + (not sent), len(self._by_network) + (not near)
        return sent >= _MAX_PER_SENDER or (
            sent >= max(1, _SHARED_QUOTA // senders) and near >= _SHARED_QUOTA // networks
        )

    def _sign(self, kind: bytes, name: str, text: str, to: str, now: Instant) -> UserMessage:
        if not _NAME.fullmatch(name):
            raise ValueError(f"{printable(name, 80)}: a name has 1 to 64 letters, digits, or . _ : -")
        said = text.encode("utf-8", "replace")
        if problem := describe_size_error("the text", said, MAX_TEXT_BYTES):
            raise ValueError(problem)
        time_ms = int(1000 * now.wall)
        if 0 <= self._latest_ms - time_ms < 1000:  # otherwise the clock was set back
            time_ms = self._latest_ms + 1  # so that no two messages are alike
        self._latest_ms = time_ms
        own = self._local_node.record
        fields = f"{own.address} {time_ms} {name} {to} {encode_base64(said) or '-'} {encode_base64(own.key)}"
        line = self._local_node.sign(kind + fields.encode("ascii"))
        if len(line) > MAX_MESSAGE_BYTES:
            raise ValueError(f"text and tags together are {len(line) - MAX_MESSAGE_BYTES} bytes too long")
        message = parse_user_message(line)
        assert message is not None
        return message

    def _remember(self, message: UserMessage, now: Instant) -> None:
        until = now.mono + _MAX_AGE_S + self._settings.current.gossip.max_clock_skew_s
        second = self._batches.setdefault(message.time_ms // 1000, _SecondBatch(until))
        second.expires_at = until
        second.lines[message.line] = message.quota_key
        if not message.is_query:
            second.digest ^= hash_line(message.line)
            second.encoded_events = None
        self._by_sender[message.quota_key] += 1
        self._by_network[message.sender.network] += 1
        self.version += 1

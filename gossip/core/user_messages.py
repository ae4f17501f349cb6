"""User messages: events, which are broadcast to all nodes, and queries, which go to one node.

    #event 10.0.0.7:5001 1795400821123 deploy role=web djQy KEY SIGNATURE
    #question 10.0.0.7:5001 1795400821123 uptime 10.0.0.9:5001 - KEY SIGNATURE

The sender signs each message with the key of its record. Delivery is at most once. A message is valid for 60
seconds, and a replay cache holds every accepted line until it has expired. A user's message from before this
node started is never delivered, since the previous process may already have delivered it. Quotas per sender,
per IP and per network bound the cache.

Events are flooded on streams, and anti-entropy repairs losses: the cache is batched by the second of sending,
and each batch contributes to the digest of one bucket.
"""

import re
from collections import Counter
from collections.abc import Mapping, Sequence, Set
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from gossip.core.effects import Instant
from gossip.core.events import Event, MessageRejection, QueryReceived, UserEventReceived
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.local_node import LocalNode
from gossip.core.membership.table import hash_line
from gossip.core.settings import LiveSettings
from gossip.core.text import printable
from gossip.core.wire.address import Address, is_in_networks, try_parse_address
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
INTERNAL_NAME_PREFIX: Final = "gossipd:"  # reserved for messages that gossipd itself sends
RETIRE_QUERY: Final = f"{INTERNAL_NAME_PREFIX}retire"  # asks peers to forget a host that is permanently gone
RETIRE_FORGOTTEN: Final = "forgotten"  # the answer if the peer forgot the host
RETIRE_UNKNOWN: Final = "unknown"  # the answer if the peer did not know the host
READ_QUERY: Final = f"{INTERNAL_NAME_PREFIX}read"  # asks a peer to run a command that only reads
MAX_ANSWER_BYTES: Final = 8192  # of a hook or a program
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
_REJECTIONS: Final = {
    "not_allowed": "this node's IP is not in its gossip.allow",
    "blacklisted": "it has blocked or blacklisted this node",
    "forged_address": "this node connects from another IP than it advertises",
    "not_in_certificate": "this node's certificate does not list its advertised IP",
    "not_for_this_node": "it advertises another address",
    "unknown_key": "it does not know this node's key yet",
    "too_old": "the query seems too old or predates its start; check both clocks",
    "too_new": "the query seems to come from the future; check both clocks",
    "too_many": f"of its rate limit: at most {_MAX_PER_SENDER} queries from one node in about two minutes",
    "forged": "the signature is invalid; check that node.cluster matches",
}


class _QuotaKey(NamedTuple):
    """The unit of a quota. A sender's user events, internal events, reads and other queries count apart."""

    sender: Address
    is_query: bool
    is_internal: bool


class UserMessage(NamedTuple):
    """A parsed event or query, with the signed line that it came from."""

    is_query: bool
    sender: Address
    time_ms: int
    name: str
    to: str  # an event's tag filter (`-` for all nodes), or the address of a query's target
    text: str
    key: bytes
    line: bytes  # without its newline

    @property
    def quota_key(self) -> _QuotaKey:
        """The quota that this message counts against."""
        is_internal = self.name == READ_QUERY if self.is_query else self.is_internal
        return _QuotaKey(self.sender, self.is_query, is_internal)

    @property
    def is_internal(self) -> bool:
        """Whether the name is reserved for gossipd's own messages."""
        return self.name.startswith(INTERNAL_NAME_PREFIX)


def describe_size_error(what: str, payload: bytes, max_bytes: int) -> str:
    """Return an error message about `what` if `payload` exceeds `max_bytes`, or else ""."""
    return f"{what} is {len(payload)} bytes; the limit is {max_bytes}" if len(payload) > max_bytes else ""


def require_user_name(name: str) -> None:
    """Raise ValueError if the name of an event or query is reserved."""
    if name.startswith(INTERNAL_NAME_PREFIX):
        raise ValueError(f"names that begin with {INTERNAL_NAME_PREFIX} are reserved for gossipd")


def find_refusal(sender: Address, own: Address, accept_from: tuple[str, ...]) -> str:
    """Return why the node `own` runs no program for a sender's event or query, or "" if it does."""
    is_accepted = sender == own or is_in_networks(sender.host, accept_from)
    return "" if is_accepted else f"it accepts nothing from {sender}"


def describe_rejection(reason: str) -> str:
    """Explain a `ClientRejection` to the user of the refused node. "It" is the node that refused."""
    return _REJECTIONS.get(reason, f"of the error {reason}")


def withhold_text(event: Event) -> Event:
    """Return an event as others than its recipients may see it: a user's text is replaced by its size."""
    if not isinstance(event, UserEventReceived | QueryReceived) or event.name == RETIRE_QUERY:
        return event
    return replace(event, text=event.text and "…", bytes=len(event.text.encode("utf-8", "replace")))


def parse_user_message(line: bytes) -> UserMessage | None:
    """Parse an event or query, or return None if malformed. The signature is not verified here."""
    fields = _LINE.fullmatch(line) if len(line) <= MAX_MESSAGE_BYTES else None
    sender = try_parse_address(fields[2].decode("ascii", "replace")) if fields else None
    if fields is None or sender is None:
        return None
    try:
        text = "" if fields[6] == _EMPTY_TEXT else decode_base64(fields[6]).decode("utf-8")
    except ValueError:
        return None
    return UserMessage(
        is_query=fields[1] == b"question",
        sender=sender,
        time_ms=int(fields[3]),
        name=fields[4].decode("ascii"),
        to=fields[5].decode("ascii"),
        text=text,
        key=decode_base64(fields[7]),
        line=line,
    )


class _SecondBatch(Struct):
    """The cached messages that were sent within one second."""

    expires_at: float  # monotonic; after this time a replay is rejected as too old
    lines: dict[bytes, _QuotaKey] = {}
    digest: int = 0  # XOR of the digests of the events
    encoded_events: bytes | None = None  # the cache of `encode_events`

    def encode_events(self) -> bytes:
        """Return the batch's event lines as one cached string, which all replies share."""
        if self.encoded_events is None:
            self.encoded_events = b"".join(
                line + b"\n" for line in self.lines if line.startswith(EVENT_PREFIX)
            )
        return self.encoded_events


class UserMessages:
    """Signs outgoing messages, validates incoming ones, and keeps the replay cache.

    `restored` are the `lines` from before a restart. `revision` grows whenever the cache changes.
    """

    def __init__(
        self,
        settings: LiveSettings,
        local_node: LocalNode,
        membership: Membership,
        now: Instant,
        restored: Sequence[bytes] = (),
    ) -> None:
        self._settings = settings
        self._local_node = local_node
        self._membership = membership
        self._started = now.mono
        self._latest_ms = 0
        self._batches: dict[int, _SecondBatch] = {}
        self._by_sender: Counter[_QuotaKey] = Counter()
        self._by_ip: Counter[str] = Counter()
        self._by_network: Counter[str] = Counter()
        self.revision = 0
        messages = [*filter(None, map(parse_user_message, restored))]
        # Messages signed for a former cluster name would look forged to peers.
        if messages and local_node.verify(messages[0].line, messages[0].key):
            for message in messages:
                self._remember(message, now)

    @property
    def lines(self) -> list[bytes]:
        """All lines in the replay cache, for the snapshot."""
        return [line for batch in self._batches.values() for line in batch.lines]

    # Sending.

    def create_event(self, name: str, text: str, tags: Mapping[str, str], now: Instant) -> UserMessage:
        """Sign and cache an event for all nodes that have `tags`. The caller broadcasts it.

        Raise ValueError, with a message for the user, if the event is invalid, too long or over quota.
        """
        problem = check_tags_size(tags)
        if problem:
            raise ValueError(problem)
        message = self._sign(EVENT_PREFIX, name, text, encode_tags(tags), now)
        if self._is_over_quota(message):
            sent = self._by_sender[message.quota_key]
            for_s = _MAX_AGE_S + self._settings.current.gossip.max_clock_skew_s
            raise ValueError(f"rate limit reached: members accept at most {sent} events in {for_s:g} s")
        self._remember(message, now)
        return message

    def create_query(self, peer: Address, name: str, text: str, now: Instant) -> bytes:
        """Return a signed query line for `peer`. Raise ValueError if it is invalid or too long."""
        return self._sign(QUERY_PREFIX, name, text, str(peer), now).line

    # Receiving.

    def receive(self, line: bytes, now: Instant) -> UserMessage | MessageRejection:
        """Validate and cache a received line. Return the message, or the reason for rejecting it.

        The message must be new, fresh, within quota, and signed with the key held for its sender. Whether it
        is addressed to this node is not checked.
        """
        message = parse_user_message(line)
        if message is None:
            return "bad_line"
        batch = self._batches.get(message.time_ms // 1000)
        if batch is not None and line in batch.lines:
            return "repeated"
        age_s = now.wall - message.time_ms / 1000
        if age_s > _MAX_AGE_S or (message.is_query and not self._is_since_start(message, now)):
            return "too_old"
        if -age_s > self._settings.current.gossip.max_clock_skew_s:
            return "too_new"
        if not self._membership.is_trusted_key(message.sender, message.key):
            return "unknown_key"
        if self._is_over_quota(message):
            return "too_many"
        if not self._local_node.verify(line, message.key):
            return "forged" if self._local_node.is_forged(line, message.key) else "bad_line"
        self._remember(message, now)
        return message

    def should_deliver(self, message: UserMessage, now: Instant) -> bool:
        """Return whether an accepted event is meant for this node.

        Internal events are for nodes that send alerts. A user's event must match this node's tags and must
        have been sent since this node started, because the previous process may already have delivered it.
        """
        if message.is_internal:
            return bool(self._settings.current.notify.urls)
        is_addressed = matches_tags(self._local_node.record.tags, parse_tags(message.to))
        return is_addressed and self._is_since_start(message, now)

    # Anti-entropy.

    def bucket_digests(self, now: Instant) -> list[int]:
        """Return a digest of the unexpired events per bucket, or [] if there are no events."""
        digests = [0] * BUCKETS
        for second, batch in self._unexpired_batches(now):
            digests[second % BUCKETS] ^= batch.digest
        return digests if any(digests) else []

    def events_in_buckets(self, buckets: Set[int], now: Instant) -> list[bytes]:
        """Return the unexpired events in `buckets`, as one chunk of lines per second."""
        chunks = [
            batch.encode_events()
            for second, batch in self._unexpired_batches(now)
            if second % BUCKETS in buckets
        ]
        return [*filter(None, chunks)]

    def expire(self, now: Instant) -> None:
        """Drop batches that have expired by both clocks, so that a clock jump permits no replay."""
        for second, batch in list(self._batches.items()):
            if batch.expires_at <= now.mono and second < now.wall - _MAX_AGE_S:
                self._by_sender.subtract(batch.lines.values())
                self._by_ip.subtract(origin.sender.host for origin in batch.lines.values())
                self._by_network.subtract(origin.sender.network for origin in batch.lines.values())
                del self._batches[second]
                self.revision += 1
        # Unary plus drops the counts that have reached zero.
        self._by_sender = +self._by_sender
        self._by_ip = +self._by_ip
        self._by_network = +self._by_network

    # Helpers.

    def _unexpired_batches(self, now: Instant) -> list[tuple[int, _SecondBatch]]:
        """Return (Unix second, batch) for the batches that peers may still need.

        Both clocks are checked. If the wall clock is set back, old events must not be delivered hours late.
        """
        since = now.wall - _MAX_AGE_S
        return [
            (second, batch)
            for second, batch in self._batches.items()
            if second >= since and batch.expires_at > now.mono
        ]

    def _is_since_start(self, message: UserMessage, now: Instant) -> bool:
        """Return whether a message was sent after this node started, despite clock changes."""
        return message.time_ms >= int(1000 * (now.wall - (now.mono - self._started)))

    def _is_over_quota(self, message: UserMessage) -> bool:
        """Return whether the message's sender has used up its quota.

        With many senders, each gets a fair share of `_SHARED_QUOTA`. That lower limit applies only once the
        sender's IP and its network have also used their shares: one host can pose as a thousand members, and
        honest members may share its IPv6 /64.
        """
        sent = self._by_sender[message.quota_key]
        if sent >= _MAX_PER_SENDER:
            return True
        return (
            sent > 0
            and _has_used_share(self._by_sender, message.quota_key)
            and _has_used_share(self._by_ip, message.sender.host)
            and _has_used_share(self._by_network, message.sender.network)
        )

    def _sign(self, kind: bytes, name: str, text: str, to: str, now: Instant) -> UserMessage:
        """Build and sign a message with the line prefix `kind` and a timestamp that makes it unique.

        Raise ValueError, with a message for the user, if the name is invalid or the message is too long.
        """
        if not _NAME.fullmatch(name):
            raise ValueError(f"{printable(name, 80)}: a name has 1 to 64 letters, digits, or . _ : -")
        payload = text.encode("utf-8", "replace")
        if problem := describe_size_error("the text", payload, MAX_TEXT_BYTES):
            raise ValueError(problem)
        time_ms = int(1000 * now.wall)
        if 0 <= self._latest_ms - time_ms < 1000:  # a larger gap means that the clock was set back
            time_ms = self._latest_ms + 1  # so that no two messages are alike
        self._latest_ms = time_ms
        own = self._local_node.record
        fields = (
            f"{own.address} {time_ms} {name} {to} {encode_base64(payload) or '-'} {encode_base64(own.key)}"
        )
        line = self._local_node.sign(kind + fields.encode("ascii"))
        if len(line) > MAX_MESSAGE_BYTES:
            raise ValueError(f"text and tags together are {len(line) - MAX_MESSAGE_BYTES} bytes too long")
        message = parse_user_message(line)
        assert message is not None
        return message

    def _remember(self, message: UserMessage, now: Instant) -> None:
        """Add a message to the replay cache, its batch's digest and the quota counters."""
        expires_at = now.mono + _MAX_AGE_S + self._settings.current.gossip.max_clock_skew_s
        batch = self._batches.setdefault(message.time_ms // 1000, _SecondBatch(expires_at))
        batch.expires_at = expires_at
        batch.lines[message.line] = message.quota_key
        if not message.is_query:
            batch.digest ^= hash_line(message.line)
            batch.encoded_events = None
        self._by_sender[message.quota_key] += 1
        self._by_ip[message.sender.host] += 1
        self._by_network[message.sender.network] += 1
        self.revision += 1


def _has_used_share[Key](counts: Counter[Key], key: Key) -> bool:
    """Return whether `key`, which has a count, has reached an equal share of `_SHARED_QUOTA`."""
    return counts[key] >= _SHARED_QUOTA // len(counts)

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
from gossip.core.events import MessageProblem
from gossip.core.membership.local_node import OwnWord
from gossip.core.membership.merge import Beliefs
from gossip.core.membership.table import digest_of
from gossip.core.settings import LiveSettings
from gossip.core.text import printable
from gossip.core.wire.address import Address, parse_cached
from gossip.core.wire.messages import PARTS
from gossip.core.wire.record import MORE, has_tags, read_tags, tags_problem, tags_text
from gossip.core.wire.signing import KEY, SIGNATURE, decoded, encoded

EVENT: Final = b"#event "
QUESTION: Final = b"#question "
LINE_BYTES: Final = 1024
TEXT_BYTES: Final = 512
PROGRAMS: Final = "gossipd:"  # how the names begin of what the program itself sends
RETIRE: Final = f"{PROGRAMS}retire"  # asks others to forget a machine that is gone for good
FORGOTTEN: Final = "forgotten"  # what they answer if they did,
UNKNOWN: Final = "unknown"  # and if they didn't know it
ANSWER_BYTES: Final = 8192
_LIFE_S = 60
_PER_SENDER = 100
_IN_ALL = 4096
_NOTHING = b"-"
_NAME = re.compile(r"[A-Za-z0-9._:-]{1,64}", re.ASCII)
_LINE = re.compile(
    rb"#(event|question) (\S{3,47}) ([1-9][0-9]{0,14}) ([A-Za-z0-9._:-]{1,64}) ([\x21-\x7e]{1,512}) "
    rb"([A-Za-z0-9_-]{1,683})" + MORE + rb" (" + KEY + rb") (" + SIGNATURE + rb")"
)


class _Origin(NamedTuple):
    """What counts together: a sender's events, its questions, and the events that its program sends."""

    sender: Address
    is_question: bool
    is_programs: bool


class UserMessage(NamedTuple):
    """An event or a question, as its sender signed it."""

    is_question: bool
    sender: Address
    time_ms: int
    name: str
    to: str  # the tags of an event's addressees (`-` for everybody), or the address of the node that is asked
    text: str
    key: bytes
    line: bytes  # without its newline

    @property
    def origin(self) -> _Origin:
        return _Origin(self.sender, self.is_question, self.is_programs and not self.is_question)

    @property
    def is_programs(self) -> bool:
        return self.name.startswith(PROGRAMS)


def too_long(what: str, said: bytes, most: int) -> str:
    """Say that a text has more bytes than may be sent, or return ""."""
    return f"{what} has {len(said)} bytes; at most {most} fit" if len(said) > most else ""


def read_message(line: bytes) -> UserMessage | None:
    fields = _LINE.fullmatch(line) if len(line) <= LINE_BYTES else None
    sender = parse_cached(fields[2].decode("ascii", "replace")) if fields else None
    if fields is None or sender is None:
        return None
    try:
        text = "" if fields[6] == _NOTHING else decoded(fields[6]).decode("utf-8")
    except ValueError:
        return None
    name, to = fields[4].decode("ascii"), fields[5].decode("ascii")
    is_question = fields[1] == b"question"
    return UserMessage(is_question, sender, int(fields[3]), name, to, text, decoded(fields[7]), line)


class _Second(Struct):
    """The messages that were sent within one second."""

    until: float  # by then nobody can repeat them any more (monotonic)
    lines: dict[bytes, _Origin] = {}
    digest: int = 0  # stands for the events among them
    said: bytes | None = None  # has those in one piece, once somebody asked for it

    def events(self) -> bytes:
        """Return its events. All callers share them, as many may hold them for a while."""
        if self.said is None:
            self.said = b"".join(line + b"\n" for line in self.lines if line.startswith(EVENT))
        return self.said


class UserMessages:
    """Signs this node's messages, and remembers all those heard while somebody could repeat them."""

    def __init__(
        self, settings: LiveSettings, own: OwnWord, beliefs: Beliefs, now: Instant, kept: Sequence[bytes] = ()
    ) -> None:
        self._settings = settings
        self._own = own
        self._beliefs = beliefs
        self._started = now.mono
        self._latest_ms = 0
        self._seconds: dict[int, _Second] = {}
        self._by_origin: Counter[_Origin] = Counter()
        self._by_network: Counter[str] = Counter()
        self.version = 0
        messages = [*filter(None, map(read_message, kept))]
        # Signed for a former name of the cluster, all of them would look forged to others.
        if messages and own.is_signed(messages[0].line, messages[0].key):
            for message in messages:
                self._remember(message, now)

    @property
    def lines(self) -> list[bytes]:
        """All that is remembered, to be kept across a restart."""
        return [line for second in self._seconds.values() for line in second.lines]

    # What this node sends.

    def event(self, name: str, text: str, tags: Mapping[str, str], now: Instant) -> UserMessage:
        problem = tags_problem(tags)
        if problem:
            raise ValueError(problem)
        message = self._sign(EVENT, name, text, tags_text(tags), now)
        if self._is_too_many(message):
            sent = self._by_origin[message.origin]
            for_s = _LIFE_S + self._settings.now.gossip.max_clock_skew_s
            raise ValueError(f"others take no more than {sent} events in {for_s:g} s")
        self._remember(message, now)
        return message

    def question(self, peer: Address, name: str, text: str, now: Instant) -> bytes:
        """Make the line that asks a peer; raise ValueError with a line for the user."""
        return self._sign(QUESTION, name, text, str(peer), now).line

    # What it hears.

    def hear(self, line: bytes, now: Instant) -> UserMessage | MessageProblem:
        """Return a message that is new here and signed by a node whose key is known, or why it isn't."""
        message = read_message(line)
        if message is None:
            return "bad_line"
        second = self._seconds.get(message.time_ms // 1000)
        if second is not None and line in second.lines:
            return "repeated"
        age_s = now.wall - message.time_ms / 1000
        if age_s > _LIFE_S or (message.is_question and not self._is_since_start(message, now)):
            return "too_old"
        if -age_s > self._settings.now.gossip.max_clock_skew_s:
            return "too_new"
        if not self._beliefs.holds_key(message.sender, message.key):
            return "unknown_key"
        if self._is_too_many(message):
            return "too_many"
        if not self._own.is_signed(line, message.key):
            return "forged"
        self._remember(message, now)
        return message

    def is_to_obey(self, message: UserMessage, now: Instant) -> bool:
        """Tell whether an event that was heard is meant for this node.

        A user's event isn't if the node has started since: before that it may have obeyed it already.
        """
        if message.is_programs:
            return bool(self._settings.now.notify.urls)
        return has_tags(self._own.word.tags, read_tags(message.to)) and self._is_since_start(message, now)

    # What it passes on in pulls.

    def digests(self, now: Instant) -> list[int]:
        """Return what stands for the events of each part, or nothing if there are none."""
        parts = [0] * PARTS
        for second, held in self._alive(now):
            parts[second % PARTS] ^= held.digest
        return parts if any(parts) else []

    def events_of(self, parts: Set[int], now: Instant) -> list[bytes]:
        said = [held.events() for second, held in self._alive(now) if second % PARTS in parts]
        return [*filter(None, said)]

    def expire(self, now: Instant) -> None:
        """Forget what nobody can repeat any more, whatever the clock has done meanwhile."""
        for second, held in list(self._seconds.items()):
            if held.until <= now.mono and second < now.wall - _LIFE_S:
                self._by_origin.subtract(held.lines.values())
                self._by_network.subtract(origin.sender.network for origin in held.lines.values())
                del self._seconds[second]
                self.version += 1
        self._by_origin, self._by_network = +self._by_origin, +self._by_network

    # Inside.

    def _alive(self, now: Instant) -> list[tuple[int, _Second]]:
        """Return the seconds whose messages others may still need.

        A clock that was set back makes old ones look young. They must not run anything hours later.
        """
        since = now.wall - _LIFE_S
        return [each for each in self._seconds.items() if each[0] >= since and each[1].until > now.mono]

    def _is_since_start(self, message: UserMessage, now: Instant) -> bool:
        """Tell whether a message was sent since this node started, even if the clock was set since then."""
        return message.time_ms >= int(1000 * (now.wall - (now.mono - self._started)))

    def _is_too_many(self, message: UserMessage) -> bool:
        """Tell whether a sender has as many messages here as it may.

        If many send some it may have fewer, but only once its network has more than its share, too: one
        machine can be a thousand members.
        """
        sent, near = self._by_origin[message.origin], self._by_network[message.sender.network]
        senders, networks = len(self._by_origin) + (not sent), len(self._by_network) + (not near)
        return sent >= _PER_SENDER or (sent >= max(1, _IN_ALL // senders) and near >= _IN_ALL // networks)

    def _sign(self, kind: bytes, name: str, text: str, to: str, now: Instant) -> UserMessage:
        if not _NAME.fullmatch(name):
            raise ValueError(f"{printable(name, 80)}: a name has 1 to 64 letters, digits, or . _ : -")
        said = text.encode("utf-8", "replace")
        if problem := too_long("the text", said, TEXT_BYTES):
            raise ValueError(problem)
        time_ms = int(1000 * now.wall)
        if 0 <= self._latest_ms - time_ms < 1000:  # otherwise the clock was set back
            time_ms = self._latest_ms + 1  # so that no two messages are alike
        self._latest_ms = time_ms
        own = self._own.word
        fields = f"{own.address} {time_ms} {name} {to} {encoded(said) or '-'} {encoded(own.key)}"
        line = self._own.sign(kind + fields.encode("ascii"))
        if len(line) > LINE_BYTES:
            raise ValueError(f"text and tags together are {len(line) - LINE_BYTES} bytes too long")
        message = read_message(line)
        assert message is not None
        return message

    def _remember(self, message: UserMessage, now: Instant) -> None:
        until = now.mono + _LIFE_S + self._settings.now.gossip.max_clock_skew_s
        second = self._seconds.setdefault(message.time_ms // 1000, _Second(until))
        second.until = until
        second.lines[message.line] = message.origin
        if not message.is_question:
            second.digest ^= digest_of(message.line)
            second.said = None
        self._by_origin[message.origin] += 1
        self._by_network[message.sender.network] += 1
        self.version += 1

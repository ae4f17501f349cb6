"""Decode a reply into legacy entries, protocol messages and rejected lines (PROTOCOL.md, section 1).

The legacy table is Pygossip's format: one unsigned `address,timestamp,state` per line. Lines that begin with
`#` are only set aside here; `messages.py` and `record.py` parse them. No input makes this code raise, and the
`pull.*` limits bound its time and memory.
"""

import re
from collections.abc import Set
from enum import StrEnum
from functools import lru_cache
from typing import NamedTuple

from msgspec import Struct

from gossip.core.wire.address import Address, try_parse_address
from gossip.core.wire.entry import Entry
from gossip.core.wire.messages import CLUSTER
from gossip.core.wire.reply import TRUNCATING_ENDS, RawReply

_LINE = re.compile(rb"([\x21-\x2b\x2d-\x7e]+),(0|[1-9][0-9]{0,11}),([0-9])")
MAX_ENTRY_BYTES = 64  # the longest entry fits
_NOT_PRINTABLE = re.compile(rb"[^\x20-\x7e]")
_TIMESTAMP = re.compile(rb"0|[1-9][0-9]{0,11}")
_SAMPLE_BYTES = 48


class RejectReason(StrEnum):
    """Why a line is not a valid entry. The checks run in this order."""

    NOT_ASCII = "not_ascii"
    TOO_LONG = "too_long"
    BAD_FIELDS = "bad_fields"
    BAD_ADDRESS = "bad_address"
    BAD_TIMESTAMP = "bad_timestamp"
    BAD_STATE = "bad_state"
    LOOPBACK = "loopback"
    FUTURE = "future"


# Honest peers can send such lines: their validity depends on this node's clock and network.
BLAMELESS_REASONS = frozenset({RejectReason.LOOPBACK, RejectReason.FUTURE})


class EntryRules(NamedTuple):
    """Limits for entries: line length, latest timestamp, and whether loopback addresses are valid."""

    max_line_bytes: int
    max_timestamp: float
    loopback_ok: bool


class DecodedReply(Struct):
    """A reply, sorted into new entries, new protocol messages and rejected lines."""

    lines: int = 0  # the number of lines read
    has_header: bool = False  # the first of them names a cluster
    entries: list[Entry] = []  # new to this node, in the reply's order
    messages: list[bytes] = []  # the new lines that begin with `#`, unparsed
    seen: Set[bytes] = frozenset()  # every line of the reply, known or new
    rejected: dict[RejectReason, int] = {}  # the number of rejected lines, by reason
    sample: str | None = None  # the first rejected line, escaped and truncated
    skipped_messages: int = 0  # the number of messages dropped because there were too many

    @property
    def mostly_rejected(self) -> bool:
        """Whether more than half of the lines, apart from a header, are invalid through the peer's fault."""
        faults = sum(count for reason, count in self.rejected.items() if reason not in BLAMELESS_REASONS)
        return 2 * faults > self.lines - self.has_header

    def is_from_other_cluster(self, named: str, own: str) -> bool:
        """Return whether the cluster that the reply has `named`, or "" for none, differs from `own`.

        Garbage without a name, such as a web page, is no table of an unnamed cluster either.
        """
        return named != own and (bool(named) or not self.mostly_rejected)

    def reject(self, reason: RejectReason, line: bytes) -> None:
        """Count a rejected line. The first becomes the sample."""
        self.rejected[reason] = self.rejected.get(reason, 0) + 1
        if self.sample is None:
            self.sample = escape_bytes(line[:_SAMPLE_BYTES])

    def newest_entry(self, subject: Address, current: Entry | None) -> Entry | None:
        """Return the newest entry for `subject` in this reply, or None.

        `current` is this node's entry for `subject`. It is needed because known lines are not parsed.
        """
        newest = current if current is not None and current.line in self.seen else None
        for entry in self.entries:
            if entry.address == subject and (newest is None or entry.supersedes(newest)):
                newest = entry
        return newest


def decode_reply(
    reply: RawReply,
    known: Set[bytes],
    rules: EntryRules,
    max_lines: int,
    max_new: int | None = None,
    peer: Address | None = None,
) -> DecodedReply:
    """Decode a reply. Lines in `known` are counted but not parsed again.

    Comparing whole lines costs a fifth of parsing them, so the cost of a pull depends mostly on how much is
    new. At most `max_new` new entries are parsed, plus one about `peer` itself.
    """
    lines, _ = split_reply_lines(reply, rules, max_lines)
    seen = set(lines)
    fresh = seen - known
    new = [line for line in lines if line in fresh] if fresh else []
    messages = [line for line in new if line.startswith(b"#")]
    if messages:
        new = [line for line in new if not line.startswith(b"#")]
    old = len(lines) - len(new)
    if max_new is not None and len(new) > max_new:
        peer_prefix = f"{peer},".encode("ascii")
        new[max_new:] = [line for line in new[max_new:] if line.startswith(peer_prefix)][:1]
    has_header = bool(lines) and lines[0].startswith(CLUSTER)
    decoded = DecodedReply(lines=old + len(new), has_header=has_header, seen=seen, messages=messages)
    for line in new:
        entry = parse_entry(line, rules)
        if isinstance(entry, Entry):
            decoded.entries.append(entry)
        else:
            decoded.reject(entry, line)
    return decoded


def split_reply_lines(reply: RawReply, rules: EntryRules, max_lines: int) -> tuple[list[bytes], bytes]:
    """Return up to `max_lines` non-empty lines without newlines, and a truncated last line or b""."""
    data = reply.data
    if b"\r" in data:
        data = data.replace(b"\r\n", b"\n")
    *lines, tail = data.split(b"\n")
    if b"" in lines:
        lines = [line for line in lines if line]
    del lines[max_lines:]
    if tail and len(lines) < max_lines:
        whole = isinstance(parse_entry(tail, rules), Entry)
        if whole or reply.end not in TRUNCATING_ENDS or len(tail) > rules.max_line_bytes:
            lines.append(tail)
            tail = b""
    return lines, tail


def parse_entry(line: bytes, rules: EntryRules) -> Entry | RejectReason:
    """Parse a line without its newline. Return the entry, or the first reason to reject it."""
    entry = _parse_entry_cached(line) if len(line) <= MAX_ENTRY_BYTES else None
    if entry is None:
        return _diagnose_entry(line, rules)
    if not rules.loopback_ok and entry.address.is_loopback:
        return RejectReason.LOOPBACK
    return entry if entry.timestamp <= rules.max_timestamp else RejectReason.FUTURE


@lru_cache(maxsize=4096)  # 300 bytes each; a line that is not accepted arrives again, and from many peers
def _parse_entry_cached(line: bytes) -> Entry | None:
    """Parse an entry's syntax, or return None. `EntryRules` are not applied."""
    fields = _LINE.fullmatch(line)
    if fields is None:
        return None
    address = try_parse_address(fields[1].decode("ascii"))
    return None if address is None else Entry(address, int(fields[2]), int(fields[3]))


def _diagnose_entry(line: bytes, rules: EntryRules) -> RejectReason:
    """Return why a line that failed to parse is not an entry."""
    if _NOT_PRINTABLE.search(line):
        return RejectReason.NOT_ASCII
    if len(line) > rules.max_line_bytes:
        return RejectReason.TOO_LONG
    fields = line.split(b",")
    if len(fields) != 3:
        return RejectReason.BAD_FIELDS
    if try_parse_address(fields[0].decode("ascii")) is None:
        return RejectReason.BAD_ADDRESS
    if not _TIMESTAMP.fullmatch(fields[1]):
        return RejectReason.BAD_TIMESTAMP
    return RejectReason.BAD_STATE


def escape_bytes(data: bytes) -> str:
    """Return bytes as one line of printable ASCII."""
    return repr(data)[2:-1]

"""The codec of tables: finds where a table ends, and turns each line into an entry or a reason against it.

Lines that begin with `#` are in `dialect.py`, and words in `word.py`. PROTOCOL.md, section 1, has the format.
No input makes this code raise, and the limits in `pull.*` bound its time and memory.
"""

from __future__ import annotations

import re
from collections.abc import Set
from enum import StrEnum
from functools import lru_cache
from typing import NamedTuple

from msgspec import Struct

from gossip.core.wire.address import Address, try_parse_address
from gossip.core.wire.entry import Entry
from gossip.core.wire.reply import TRUNCATING_ENDS, RawReply

_LINE = re.compile(rb"([\x21-\x2b\x2d-\x7e]+),(0|[1-9][0-9]{0,11}),([0-9])")
MAX_ENTRY_BYTES = 64  # the longest entry fits
_NOT_PRINTABLE = re.compile(rb"[^\x20-\x7e]")
_TIMESTAMP = re.compile(rb"0|[1-9][0-9]{0,11}")
_SAMPLE_BYTES = 48


class RejectReason(StrEnum):
    NOT_ASCII = "not_ascii"
    TOO_LONG = "too_long"
    BAD_FIELDS = "bad_fields"
    BAD_ADDRESS = "bad_address"
    BAD_TIMESTAMP = "bad_timestamp"
    BAD_STATE = "bad_state"
    LOOPBACK = "loopback"
    FUTURE = "future"


# Honest peers can hold such lines: whether they are wrong depends on this node's clock and its network.
BLAMELESS_REASONS = frozenset({RejectReason.LOOPBACK, RejectReason.FUTURE})


class EntryRules(NamedTuple):
    """What a line is checked against: its length, the latest timestamp, and whether it may name loopback."""

    max_line_bytes: int
    max_timestamp: float
    loopback_ok: bool


class DecodedReply(Struct):
    lines: int = 0  # that were read
    entries: list[Entry] = []  # that are new here, in the table's order
    messages: list[bytes] = []  # the new lines that begin with `#`
    seen: Set[bytes] = frozenset()  # every line of the table, known or new
    rejected: dict[RejectReason, int] = {}  # how many lines were, by reason
    sample: str | None = None  # the first rejected line, escaped and cut
    skipped_messages: int = 0  # so many directives nobody looks at, because they are too many

    @property
    def mostly_rejected(self) -> bool:
        faults = sum(count for reason, count in self.rejected.items() if reason not in BLAMELESS_REASONS)
        return 2 * faults > self.lines

    def reject(self, reason: RejectReason, line: bytes) -> None:
        self.rejected[reason] = self.rejected.get(reason, 0) + 1
        if self.sample is None:
            self.sample = escape_bytes(line[:_SAMPLE_BYTES])

    def newest_entry(self, subject: Address, held: Entry | None) -> Entry | None:
        """Return the newest entry for `subject` in this table, or None; `held` is the entry held here."""
        word = held if held is not None and held.line in self.seen else None
        for entry in self.entries:
            if entry.address == subject and (word is None or entry.supersedes(word)):
                word = entry
        return word


def decode_reply(
    reply: RawReply,
    known: Set[bytes],
    rules: EntryRules,
    max_lines: int,
    max_new: int | None = None,
    peer: Address | None = None,
) -> DecodedReply:
    """Decode a table. Lines in `known` are counted, but not parsed again.

    Comparing whole lines runs in C and costs a fifth of parsing them, so that a pull costs what
    is new and not what is known. Lines that begin with `#` are what our own nodes say besides (`dialect.py`).

    At most `max_new` new lines are read; the rest is ignored, except for one line about `peer` itself.
    """
    lines, _ = split_reply_lines(reply, rules, max_lines)
    seen = set(lines)
    fresh = seen - known
    new = [line for line in lines if line in fresh] if fresh else []
    directives = [line for line in new if line.startswith(b"#")]
    if directives:
        new = [line for line in new if not line.startswith(b"#")]
    old = len(lines) - len(new)
    if max_new is not None and len(new) > max_new:
        begin = f"{peer},".encode("ascii")
        new[max_new:] = [line for line in new[max_new:] if line.startswith(begin)][:1]
    decoded = DecodedReply(lines=old + len(new), seen=seen, messages=directives)
    for line in new:
        entry = parse_entry(line, rules)
        if isinstance(entry, Entry):
            decoded.entries.append(entry)
        else:
            decoded.reject(entry, line)
    return decoded


def split_reply_lines(reply: RawReply, rules: EntryRules, max_lines: int) -> tuple[list[bytes], bytes]:
    """Return a table's lines without their newlines, and apart from them a last line that was cut short."""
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
    """Return the entry in a line (given without its newline), or the first reason against it."""
    entry = _parse_entry_cached(line) if len(line) <= MAX_ENTRY_BYTES else None
    if entry is None:
        return _diagnose_entry(line, rules)
    if not rules.loopback_ok and entry.address.is_loopback:
        return RejectReason.LOOPBACK
    return entry if entry.timestamp <= rules.max_timestamp else RejectReason.FUTURE


@lru_cache(maxsize=4096)  # 300 bytes each; a line that isn't believed comes again, and from many peers
def _parse_entry_cached(line: bytes) -> Entry | None:
    fields = _LINE.fullmatch(line)
    if fields is None:
        return None
    address = try_parse_address(fields[1].decode("ascii"))
    return None if address is None else Entry(address, int(fields[2]), int(fields[3]))


def _diagnose_entry(line: bytes, rules: EntryRules) -> RejectReason:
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
    return repr(data)[2:-1]

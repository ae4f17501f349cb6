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

from gossip.core.wire.address import Address, parse_cached
from gossip.core.wire.entry import Entry
from gossip.core.wire.reply import CUT, Pulled

_LINE = re.compile(rb"([\x21-\x2b\x2d-\x7e]+),(0|[1-9][0-9]{0,11}),([0-9])")
ENTRY_LINE_BYTES = 64  # the longest entry fits
_NOT_PRINTABLE = re.compile(rb"[^\x20-\x7e]")
_TIMESTAMP = re.compile(rb"0|[1-9][0-9]{0,11}")
_SAMPLE_BYTES = 48


class Reason(StrEnum):
    NOT_ASCII = "not_ascii"
    TOO_LONG = "too_long"
    BAD_FIELDS = "bad_fields"
    BAD_ADDRESS = "bad_address"
    BAD_TIMESTAMP = "bad_timestamp"
    BAD_STATE = "bad_state"
    LOOPBACK = "loopback"
    FUTURE = "future"


# Honest peers can hold such lines: whether they are wrong depends on this node's clock and its network.
NO_FAULT_OF_PEER = frozenset({Reason.LOOPBACK, Reason.FUTURE})


class Rules(NamedTuple):
    """What a line is checked against: its length, the latest timestamp, and whether it may name loopback."""

    max_line_bytes: int
    latest: float
    loopback_ok: bool


class Decoded(Struct):
    lines: int = 0  # that were read
    entries: list[Entry] = []  # that are new here, in the table's order
    directives: list[bytes] = []  # the new lines that begin with `#`
    seen: Set[bytes] = frozenset()  # every line of the table, known or new
    rejected: dict[Reason, int] = {}  # how many lines were, by reason
    sample: str | None = None  # the first rejected line, escaped and cut
    left_out: int = 0  # so many directives nobody looks at, because they are too many

    @property
    def mostly_rejected(self) -> bool:
        faults = sum(count for reason, count in self.rejected.items() if reason not in NO_FAULT_OF_PEER)
        return 2 * faults > self.lines

    def reject(self, reason: Reason, line: bytes) -> None:
        self.rejected[reason] = self.rejected.get(reason, 0) + 1
        if self.sample is None:
            self.sample = escape(line[:_SAMPLE_BYTES])

    def entry_of(self, subject: Address, held: Entry | None) -> Entry | None:
        """Return the newest entry for `subject` in this table, or None; `held` is the entry held here."""
        word = held if held is not None and held.line in self.seen else None
        for entry in self.entries:
            if entry.address == subject and (word is None or entry.beats(word)):
                word = entry
        return word


def decode(
    pulled: Pulled,
    known: Set[bytes],
    rules: Rules,
    max_lines: int,
    max_new: int | None = None,
    peer: Address | None = None,
) -> Decoded:
    """Decode a table. Lines in `known` are counted, but not parsed again.

    Comparing whole lines runs in C and costs a fifth of parsing them, so that a pull costs what
    is new and not what is known. Lines that begin with `#` are what our own nodes say besides (`dialect.py`).

    At most `max_new` new lines are read; the rest is ignored, except for one line about `peer` itself.
    """
    lines, _ = lines_of(pulled, rules, max_lines)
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
    decoded = Decoded(lines=old + len(new), seen=seen, directives=directives)
    for line in new:
        entry = parse_line(line, rules)
        if isinstance(entry, Entry):
            decoded.entries.append(entry)
        else:
            decoded.reject(entry, line)
    return decoded


def lines_of(pulled: Pulled, rules: Rules, max_lines: int) -> tuple[list[bytes], bytes]:
    """Return a table's lines without their newlines, and apart from them a last line that was cut short."""
    data = pulled.data
    if b"\r" in data:
        data = data.replace(b"\r\n", b"\n")
    *lines, tail = data.split(b"\n")
    if b"" in lines:
        lines = [line for line in lines if line]
    del lines[max_lines:]
    if tail and len(lines) < max_lines:
        whole = isinstance(parse_line(tail, rules), Entry)
        if whole or pulled.end not in CUT or len(tail) > rules.max_line_bytes:
            lines.append(tail)
            tail = b""
    return lines, tail


def parse_line(line: bytes, rules: Rules) -> Entry | Reason:
    """Return the entry in a line (given without its newline), or the first reason against it."""
    entry = _entry_of(line) if len(line) <= ENTRY_LINE_BYTES else None
    if entry is None:
        return _reason_against(line, rules)
    if not rules.loopback_ok and entry.address.is_loopback:
        return Reason.LOOPBACK
    return entry if entry.timestamp <= rules.latest else Reason.FUTURE


@lru_cache(maxsize=4096)  # 300 bytes each; a line that isn't believed comes again, and from many peers
def _entry_of(line: bytes) -> Entry | None:
    fields = _LINE.fullmatch(line)
    if fields is None:
        return None
    address = parse_cached(fields[1].decode("ascii"))
    return None if address is None else Entry(address, int(fields[2]), int(fields[3]))


def _reason_against(line: bytes, rules: Rules) -> Reason:
    if _NOT_PRINTABLE.search(line):
        return Reason.NOT_ASCII
    if len(line) > rules.max_line_bytes:
        return Reason.TOO_LONG
    fields = line.split(b",")
    if len(fields) != 3:
        return Reason.BAD_FIELDS
    if parse_cached(fields[0].decode("ascii")) is None:
        return Reason.BAD_ADDRESS
    if not _TIMESTAMP.fullmatch(fields[1]):
        return Reason.BAD_TIMESTAMP
    return Reason.BAD_STATE


def escape(data: bytes) -> str:
    return repr(data)[2:-1]

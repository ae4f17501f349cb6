"""Judges a table line by line, for the command `pull`, with the codec that the node itself uses."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Set
from enum import StrEnum
from math import inf
from typing import NamedTuple

from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.legacy_table import (
    BLAMELESS_REASONS,
    EntryRules,
    RejectReason,
    parse_entry,
    split_reply_lines,
)
from gossip.core.wire.messages import parse_cluster_name
from gossip.core.wire.record import RECORD_PREFIX, Record, parse_record
from gossip.core.wire.reply import RawReply

OK = "ok"  # an entry that is news
KNOWN = "known"  # a line that is held here to the letter
SIGNED = "signed"  # a word that is news
FORGED = "forged"  # a word that its owner didn't sign
MALFORMED = "malformed"  # it begins as a word does, and is none
DIRECTIVE = "our dialect"  # another line that begins with `#`
UNFINISHED = "unfinished"  # the end of a table that was cut short: nobody's fault, and not judged
_ACCEPTED = frozenset({OK, KNOWN, SIGNED, DIRECTIVE, UNFINISHED})
_FAULTS = frozenset(RejectReason) - BLAMELESS_REASONS
LineIterator = Callable[[Iterable[bytes]], Iterable[bytes]]


class LineSubject(StrEnum):
    PEER = "own: first-hand"  # the peer itself; only this is believed
    THIS_NODE = "this node"
    OTHER = "another node"
    NOBODY = "-"  # the line is neither


class LineVerdict(NamedTuple):
    """What the node thinks of a line."""

    line: bytes  # without its newline
    finding: str  # one of the texts above, or the codec's Reason against the line
    subject: LineSubject = LineSubject.NOBODY

    @property
    def is_refused(self) -> bool:
        return self.finding not in _ACCEPTED


class TableInspection(NamedTuple):
    """A judged table."""

    verdicts: tuple[LineVerdict, ...]
    entry: Entry | None  # what the peer says of itself
    rejection: str  # why the node would ignore the table: a reason of `PullFinished`, or ""

    def count_findings(self) -> dict[str, int]:
        """Return the number of lines for each verdict, the most frequent first."""
        counts = Counter(verdict.finding for verdict in self.verdicts)
        return dict(sorted(counts.items(), key=lambda each: (-each[1], each[0])))


def inspect_table(
    pulled: RawReply,
    peer: Address,
    own: Address,
    known: Set[bytes],
    rules: EntryRules,
    max_lines: int,
    is_signed: Callable[[Record], bool],
    cluster: str = "",
    iterate: LineIterator = iter,
) -> TableInspection:
    """Judge a peer's table as the node at `own` would, whose lines are `known`; `each` yields the lines."""
    lines, unfinished = split_reply_lines(pulled, rules, max_lines)
    verdicts: list[LineVerdict] = []
    first_hand: Entry | None = None
    whose = {peer: LineSubject.PEER, own: LineSubject.THIS_NODE}
    anywhere = rules._replace(max_timestamp=inf, loopback_ok=True)  # finds whom a refused line is about
    named = tuple(f"{address},".encode("ascii") for address in (peer, own))
    for line in iterate(lines):
        if line in known and not line.startswith((b"#", *named)):  # as most are: this is quick
            verdicts.append(LineVerdict(line, KNOWN, LineSubject.OTHER))
            continue
        word = parse_record(line)
        entry = parse_entry(line, rules) if word is None else word.entry
        if line in known:  # even if this node's clock went back and would refuse it now
            finding = KNOWN
        elif word is not None:
            finding = SIGNED if is_signed(word) else FORGED
        elif line.startswith(b"#"):
            finding = MALFORMED if line.startswith(RECORD_PREFIX) else DIRECTIVE
        else:
            finding = OK if isinstance(entry, Entry) else str(entry)
        said = parse_entry(line, anywhere) if word is None else word.entry
        about = whose.get(said.address, LineSubject.OTHER) if isinstance(said, Entry) else LineSubject.NOBODY
        verdicts.append(LineVerdict(line, finding, about))
        if about is LineSubject.PEER and isinstance(entry, Entry) and finding != FORGED:
            first_hand = entry if first_hand is None or entry.supersedes(first_hand) else first_hand
    if unfinished:
        verdicts.append(LineVerdict(unfinished, UNFINISHED))
    faults = sum(verdict.finding in _FAULTS for verdict in verdicts)
    against = ""
    if parse_cluster_name(pulled.data) != cluster:
        against = "cluster_mismatch"
    elif first_hand is None:
        against = "no_own_entry"
    elif 2 * faults > len(lines):
        against = "rejected_lines"
    return TableInspection(tuple(verdicts), first_hand, against)

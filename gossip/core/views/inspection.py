"""Classify each line of a peer's table, for the `pull` command.

Inspection uses the node's own parsers and applies the same acceptance rules as a real pull, but it changes
no state.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Set
from enum import StrEnum
from math import inf
from typing import NamedTuple

from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.legacy_table import DecodedReply, EntryRules, parse_entry, split_reply_lines
from gossip.core.wire.messages import parse_cluster_name
from gossip.core.wire.record import RECORD_PREFIX, Record, find_first_record, parse_record
from gossip.core.wire.reply import RawReply

OK = "ok"  # a valid legacy entry that this node does not hold
KNOWN = "known"  # a line that this node holds byte for byte
SIGNED = "signed"  # a correctly signed record that this node does not hold
FORGED = "forged"  # a record with an invalid signature
MALFORMED = "malformed"  # begins like a record but does not parse
DIRECTIVE = "our dialect"  # any other line that begins with `#`
UNFINISHED = "unfinished"  # the last part of a truncated table, which is not held against the peer
_ACCEPTED = frozenset({OK, KNOWN, SIGNED, DIRECTIVE, UNFINISHED})
type LineIterator = Callable[[Iterable[bytes]], Iterable[bytes]]


class LineSubject(StrEnum):
    """Which node a table line describes. The values are shown to users."""

    PEER = "own: first-hand"  # the peer itself, the only first-hand information
    THIS_NODE = "this node"
    OTHER = "another node"
    NOBODY = "-"  # the line describes no node


class LineVerdict(NamedTuple):
    """The classification of one table line."""

    line: bytes  # without its newline
    finding: str  # one of the constants above, or the parser's reason for rejecting the line
    subject: LineSubject = LineSubject.NOBODY

    @property
    def is_refused(self) -> bool:
        """Whether the node would reject the line."""
        return self.finding not in _ACCEPTED


class TableInspection(NamedTuple):
    """The verdicts on a peer's table, line by line and as a whole."""

    verdicts: tuple[LineVerdict, ...]
    entry: Entry | None  # the peer's newest entry for itself
    rejection: str  # why the node would ignore the table: a reason of `PullFinished`, or ""

    def count_findings(self) -> dict[str, int]:
        """Return the number of lines per finding, the most frequent first."""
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
    """Classify the table pulled from `peer` as the node at `own` would.

    `known` holds the lines of that node's table, and `is_signed` verifies a record's signature. The lines are
    read through `iterate`, which lets the caller yield to other tasks during a long table.
    """
    lines, unfinished = split_reply_lines(pulled, rules, max_lines)
    theirs = parse_cluster_name(pulled.data)
    decoded = DecodedReply(lines=len(lines), has_header=bool(theirs))
    verdicts: list[LineVerdict] = []
    first_hand: Entry | None = None
    subjects = {peer: LineSubject.PEER, own: LineSubject.THIS_NODE}
    lenient_rules = rules._replace(max_timestamp=inf, loopback_ok=True)  # to find a rejected line's subject
    named = tuple(f"{address},".encode("ascii") for address in (peer, own))
    for line in iterate(lines):
        if line in known and not line.startswith((b"#", *named)):  # fast path for most lines
            verdicts.append(LineVerdict(line, KNOWN, LineSubject.OTHER))
            continue
        record = parse_record(line)
        entry = parse_entry(line, rules) if record is None else record.entry
        if line in known:  # even if this node's clock went back and would refuse it now
            finding = KNOWN
        elif record is not None:
            finding = SIGNED if is_signed(record) else FORGED
        elif line.startswith(b"#"):
            finding = MALFORMED if line.startswith(RECORD_PREFIX) else DIRECTIVE
        elif isinstance(entry, Entry):
            finding = OK
        else:
            finding = str(entry)
            decoded.reject(entry, line)
        described = parse_entry(line, lenient_rules) if record is None else record.entry
        subject = (
            subjects.get(described.address, LineSubject.OTHER)
            if isinstance(described, Entry)
            else LineSubject.NOBODY
        )
        verdicts.append(LineVerdict(line, finding, subject))
        if subject is LineSubject.PEER and isinstance(entry, Entry) and finding != FORGED:
            first_hand = entry if first_hand is None or entry.supersedes(first_hand) else first_hand
    if unfinished:
        verdicts.append(LineVerdict(unfinished, UNFINISHED))
    first_record = find_first_record(pulled.data)
    if first_record is not None and first_record.split(b" ")[1] != str(peer).encode("ascii"):
        first_hand = None  # another node sent the table
    rejection = ""
    if decoded.is_from_other_cluster(theirs, cluster):
        rejection = "cluster_mismatch"
    elif first_hand is None:
        rejection = "no_own_entry"
    elif decoded.mostly_rejected:
        rejection = "rejected_lines"
    return TableInspection(tuple(verdicts), first_hand, rejection)

"""`pull` shows another node's table to the byte, and how this node judges each line; `disagree` compares all.

It believes nothing and blacklists nobody. `join` and the node's regular pulls do that.
"""

from __future__ import annotations

from collections.abc import Sequence

from gossip.api import Console, Reading
from gossip.commands import as_json, as_text, completion
from gossip.commands.arguments import known
from gossip.commands.registry import ONE, Option, Result, command
from gossip.commands.survey import opinions_of
from gossip.core.text import count
from gossip.core.views.disagreement import differences, told
from gossip.core.views.inspection import (
    DIRECTIVE,
    FORGED,
    KNOWN,
    MALFORMED,
    OK,
    SIGNED,
    UNFINISHED,
    About,
    Inspection,
    Verdict,
)
from gossip.core.wire.legacy_table import Reason, escape
from gossip.core.wire.reply import End
from gossip.util.tables import aligned

SHOWN_MAX = 200  # lines without --all
_LINE_BYTES_MAX = 128  # shown of each line; valid entries have up to 64
_MEANINGS: dict[str, str] = {
    OK: "a valid entry that this node doesn't have: news, or a lie",
    KNOWN: "an entry or word that this node has, too",
    SIGNED: "a word with a good signature that this node doesn't have: news, or another key",
    FORGED: "a word with a false signature",
    MALFORMED: "begins as a word does, but isn't one",
    DIRECTIVE: "another line for our own nodes",
    UNFINISHED: "cut short, so not judged",
    Reason.NOT_ASCII: "a byte outside printable ASCII",
    Reason.TOO_LONG: "longer than pull.max_line_bytes",
    Reason.BAD_FIELDS: "not exactly address,timestamp,state",
    Reason.BAD_ADDRESS: "not a canonical ip:port of a possible node",
    Reason.BAD_TIMESTAMP: "not 1 to 12 digits without a leading zero",
    Reason.BAD_STATE: "not one digit",
    Reason.LOOPBACK: "a loopback address, which only the peer can reach",
    Reason.FUTURE: "ahead of this clock by more than gossip.max_clock_skew_s",
}
_ENDS: dict[str, str] = {
    End.ENOUGH: "the peer's word, which was enough",
    End.CLOSED: "the peer, which closed the connection",
    End.QUIET: "a pause of pull.quiet_s",
    End.TIMEOUT: "the time-out, pull.pull_timeout_s",
    End.RESET: "a reset",
    End.MAX_BYTES: "the limit, pull.max_bytes",
    End.MAX_LINES: "the limit, pull.max_lines",
}
_AGAINST = {
    "cluster_mismatch": "it belongs to another cluster, or to none: this node ignores its table",
    "no_own_entry": "it doesn't list itself: as a stranger it wouldn't be admitted",
    "rejected_lines": "most of its lines are invalid: a member gets a strike, a stranger isn't admitted",
}


@command(
    "pull ADDRESS",
    "show what a node tells, and what is wrong with it",
    takes=ONE,
    arguments=completion.known_nodes,
    options=(
        Option("raw", f"show the first {SHOWN_MAX} lines, escaped, with their verdicts"),
        Option("refused", "show only rejected lines"),
        Option("all", "show all lines"),
    ),
    example="pull 127.0.0.1:5002 --raw",
    rare=True,
    doing="reading the table of {}",
)
def _pull(
    console: Console,
    args: list[str],
    *,
    raw: bool = False,
    refused: bool = False,
    all: bool = False,
    json: bool = False,
) -> Result:
    reading = console.read(known(console, args[0]))
    found, size = reading.inspection, count(reading.bytes, "byte", "bytes")
    verdicts = () if found is None or not (raw or refused or all) else found.verdicts
    chosen = [(number, each) for number, each in enumerate(verdicts, 1) if each.is_refused or not refused]
    if json:
        return Result((as_json.line(_fields(reading, chosen)),), ok=found is not None)
    if found is None:
        why = f"{as_text.shown(reading.failure or '')}, after {size} without a full line"
        return Result((f"{reading.address} failed: {why}, in {reading.duration_ms} ms",), ok=False)
    lines = count(len(found.verdicts), "line", "lines")
    head = f"{reading.address}: {lines}, {size} in {reading.duration_ms} ms, ended by {_ENDS[reading.end]}"
    return Result((head, *_rows(chosen, len(chosen) if all else SHOWN_MAX), *_summary(found)))


def _rows(chosen: Sequence[tuple[int, Verdict]], most: int) -> list[str]:
    if not chosen:
        return []
    cells = [
        (f"{number:>5}", verdict.finding, str(verdict.about), _escaped(verdict.line))
        for number, verdict in chosen[:most]
    ]
    kinds = [as_text.BAD if verdict.is_refused else "" for _, verdict in chosen[:most]]
    rows = as_text.table((" line", "verdict", "about", "bytes"), cells, kinds)
    left_out = len(chosen) - most
    return [*rows, *([f"({left_out} more lines; --all shows them)"] if left_out > 0 else [])]


def _escaped(line: bytes) -> str:
    shown = escape(line[:_LINE_BYTES_MAX])
    return shown if len(line) <= _LINE_BYTES_MAX else f"{shown}... ({len(line)} bytes)"


def _summary(found: Inspection) -> list[str]:
    """Render how many lines have each verdict, and how this node judges the whole table."""
    counted = [(f"  {word}", str(number), _MEANINGS[word]) for word, number in found.counted().items()]
    lines = aligned(counted) if counted else ["  no lines"]
    if found.entry is not None:
        lines.append(f"it says about itself: state {found.entry.state}, since {found.entry.timestamp}")
    is_listed = any(verdict.about is About.PEER for verdict in found.verdicts)
    if found.against == "no_own_entry" and is_listed:
        return [*lines, "its own entry is invalid: as a stranger it wouldn't be admitted"]
    return lines + ([_AGAINST[found.against]] if found.against else [])


def _fields(reading: Reading, chosen: Sequence[tuple[int, Verdict]]) -> as_json.Fields:
    """Return the result as data; `table` has the chosen lines, cut as in the text."""
    found = reading.inspection
    fields: as_json.Fields = {
        "address": str(reading.address),
        "failure": reading.failure,
        "duration_ms": reading.duration_ms,
        "bytes": reading.bytes,
        "end": reading.end or None,
        "lines": 0 if found is None else len(found.verdicts),
        "verdicts": {} if found is None else found.counted(),
        "state": None if found is None or found.entry is None else found.entry.state,
        "against": None if found is None else found.against or None,
    }
    if not chosen:
        return fields
    fields["table"] = [
        {
            "number": number,
            "verdict": verdict.finding,
            "about": str(verdict.about),
            "bytes": len(verdict.line),
            "line": escape(verdict.line[:_LINE_BYTES_MAX]),
        }
        for number, verdict in chosen
    ]
    return fields


@command(
    "disagree",
    "ask all whom they call alive, and show who differs",
    rare=True,
    doing="waiting for the answers of the others",
)
def _disagree(console: Console, args: list[str], *, json: bool = False) -> Result:
    opinions = opinions_of(console)
    if not json:
        return Result(tuple(told(opinions)))
    fields = {
        "others": opinions.others,
        "answered": [*map(str, opinions.said)],
        "silent": [*map(str, opinions.silent)],
        "differences": [
            {"address": str(subject), "alive": [*map(str, alive)], "dead": [*map(str, dead)]}
            for subject, alive, dead in differences(opinions)
        ],
    }
    return Result((as_json.line(fields),))

"""`pull` shows another node's table to the byte, and how this node judges each line; `disagree` compares all.

It believes nothing and blacklists nobody. `join` and the node's regular pulls do that.
"""

from __future__ import annotations

from collections.abc import Sequence

from gossip.api import NodeApi, TableReadResult
from gossip.commands import as_json, as_text, completion
from gossip.commands.arguments import resolve_node
from gossip.commands.registry import ONE, CommandOption, CommandResult, command
from gossip.commands.survey import survey_members
from gossip.core.text import format_count
from gossip.core.views.disagreement import describe_survey, find_disagreements
from gossip.core.views.inspection import (
    DIRECTIVE,
    FORGED,
    KNOWN,
    MALFORMED,
    OK,
    SIGNED,
    UNFINISHED,
    LineSubject,
    LineVerdict,
    TableInspection,
)
from gossip.core.wire.legacy_table import RejectReason, escape_bytes
from gossip.core.wire.reply import ReplyEnd
from gossip.util.tables import align_columns

DEFAULT_LINES_MAX = 200  # lines without --all
_LINE_BYTES_MAX = 128  # shown of each line; valid entries have up to 64
_VERDICT_DESCRIPTIONS: dict[str, str] = {
    OK: "a valid entry that this node doesn't have: news, or a lie",
    KNOWN: "an entry or word that this node has, too",
    SIGNED: "a word with a good signature that this node doesn't have: news, or another key",
    FORGED: "a word with a false signature",
    MALFORMED: "begins as a word does, but isn't one",
    DIRECTIVE: "another line for our own nodes",
    UNFINISHED: "cut short, so not judged",
    RejectReason.NOT_ASCII: "a byte outside printable ASCII",
    RejectReason.TOO_LONG: "longer than pull.max_line_bytes",
    RejectReason.BAD_FIELDS: "not exactly address,timestamp,state",
    RejectReason.BAD_ADDRESS: "not a canonical ip:port of a possible node",
    RejectReason.BAD_TIMESTAMP: "not 1 to 12 digits without a leading zero",
    RejectReason.BAD_STATE: "not one digit",
    RejectReason.LOOPBACK: "a loopback address, which only the peer can reach",
    RejectReason.FUTURE: "ahead of this clock by more than gossip.max_clock_skew_s",
}
_END_DESCRIPTIONS: dict[str, str] = {
    ReplyEnd.ENOUGH: "the peer's word, which was enough",
    ReplyEnd.CLOSED: "the peer, which closed the connection",
    ReplyEnd.QUIET: "a pause of pull.quiet_s",
    ReplyEnd.TIMEOUT: "the time-out, pull.pull_timeout_s",
    ReplyEnd.RESET: "a reset",
    ReplyEnd.MAX_BYTES: "the limit, pull.max_bytes",
    ReplyEnd.MAX_LINES: "the limit, pull.max_lines",
}
_REJECTION_DESCRIPTIONS = {
    "cluster_mismatch": "it belongs to another cluster, or to none: this node ignores its table",
    "no_own_entry": "it doesn't list itself: as a stranger it wouldn't be admitted",
    "rejected_lines": "most of its lines are invalid: a member gets a strike, a stranger isn't admitted",
}


@command(
    "pull ADDRESS",
    "show what a node tells, and what is wrong with it",
    takes=ONE,
    arguments=completion.complete_known_node,
    options=(
        CommandOption("raw", f"show the first {DEFAULT_LINES_MAX} lines, escaped, with their verdicts"),
        CommandOption("refused", "show only rejected lines"),
        CommandOption("all", "show all lines"),
    ),
    example="pull 127.0.0.1:5002 --raw",
    rare=True,
    doing="reading the table of {}",
)
def _pull(
    console: NodeApi,
    args: list[str],
    *,
    raw: bool = False,
    refused: bool = False,
    all: bool = False,
    json: bool = False,
) -> CommandResult:
    reading = console.read_table(resolve_node(console, args[0]))
    found, size = reading.inspection, format_count(reading.bytes, "byte", "bytes")
    verdicts = () if found is None or not (raw or refused or all) else found.verdicts
    chosen = [(number, each) for number, each in enumerate(verdicts, 1) if each.is_refused or not refused]
    if json:
        return CommandResult((as_json.encode_line(_pull_fields(reading, chosen)),), ok=found is not None)
    if found is None:
        why = f"{as_text.escape_text(reading.failure or '')}, after {size} without a full line"
        return CommandResult((f"{reading.address} failed: {why}, in {reading.duration_ms} ms",), ok=False)
    lines = format_count(len(found.verdicts), "line", "lines")
    head = f"{reading.address}: {lines}, {size} in {reading.duration_ms} ms, ended by {_END_DESCRIPTIONS[reading.end]}"
    return CommandResult(
        (head, *_format_verdicts(chosen, len(chosen) if all else DEFAULT_LINES_MAX), *_format_summary(found))
    )


def _format_verdicts(chosen: Sequence[tuple[int, LineVerdict]], most: int) -> list[str]:
    if not chosen:
        return []
    cells = [
        (f"{number:>5}", verdict.finding, str(verdict.subject), _escape_line(verdict.line))
        for number, verdict in chosen[:most]
    ]
    kinds = [as_text.BAD if verdict.is_refused else "" for _, verdict in chosen[:most]]
    rows = as_text.format_table((" line", "verdict", "about", "bytes"), cells, kinds)
    left_out = len(chosen) - most
    return [*rows, *([f"({left_out} more lines; --all shows them)"] if left_out > 0 else [])]


def _escape_line(line: bytes) -> str:
    shown = escape_bytes(line[:_LINE_BYTES_MAX])
    return shown if len(line) <= _LINE_BYTES_MAX else f"{shown}... ({len(line)} bytes)"


def _format_summary(found: TableInspection) -> list[str]:
    """Render how many lines have each verdict, and how this node judges the whole table."""
    counted = [
        (f"  {word}", str(number), _VERDICT_DESCRIPTIONS[word])
        for word, number in found.count_findings().items()
    ]
    lines = align_columns(counted) if counted else ["  no lines"]
    if found.entry is not None:
        lines.append(f"it says about itself: state {found.entry.state}, since {found.entry.timestamp}")
    is_listed = any(verdict.subject is LineSubject.PEER for verdict in found.verdicts)
    if found.rejection == "no_own_entry" and is_listed:
        return [*lines, "its own entry is invalid: as a stranger it wouldn't be admitted"]
    return lines + ([_REJECTION_DESCRIPTIONS[found.rejection]] if found.rejection else [])


def _pull_fields(reading: TableReadResult, chosen: Sequence[tuple[int, LineVerdict]]) -> as_json.JsonObject:
    """Return the result as data; `table` has the chosen lines, cut as in the text."""
    found = reading.inspection
    fields: as_json.JsonObject = {
        "address": str(reading.address),
        "failure": reading.failure,
        "duration_ms": reading.duration_ms,
        "bytes": reading.bytes,
        "end": reading.end or None,
        "lines": 0 if found is None else len(found.verdicts),
        "verdicts": {} if found is None else found.count_findings(),
        "state": None if found is None or found.entry is None else found.entry.state,
        "against": None if found is None else found.rejection or None,
    }
    if not chosen:
        return fields
    fields["table"] = [
        {
            "number": number,
            "verdict": verdict.finding,
            "about": str(verdict.subject),
            "bytes": len(verdict.line),
            "line": escape_bytes(verdict.line[:_LINE_BYTES_MAX]),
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
def _disagree(console: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    opinions = survey_members(console)
    if not json:
        return CommandResult(tuple(describe_survey(opinions)))
    fields = {
        "others": opinions.peer_count,
        "answered": [*map(str, opinions.alive_by_peer)],
        "silent": [*map(str, opinions.unresponsive)],
        "differences": [
            {"address": str(subject), "alive": [*map(str, alive)], "dead": [*map(str, dead)]}
            for subject, alive, dead in find_disagreements(opinions)
        ],
    }
    return CommandResult((as_json.encode_line(fields),))

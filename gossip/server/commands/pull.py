"""The diagnostic commands that read other nodes' tables: `pull` and `disagree`.

`pull` shows a peer's table byte for byte, with the local node's verdict on each line. `disagree` compares the
members' views of the cluster. Neither merges what it reads or blacklists a peer.
"""

from collections.abc import Sequence

from gossip.common.presentation.phrases import escape_text
from gossip.common.util.tables import align_columns
from gossip.core.text import format_count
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
from gossip.server.api import NodeApi, TableReadResult
from gossip.server.commands import as_json, as_text, completion
from gossip.server.commands.arguments import resolve_node
from gossip.server.commands.registry import ONE, CommandOption, CommandResult, command

DEFAULT_LINES_MAX = 200  # lines listed without --all
_LINE_BYTES_MAX = 128  # bytes displayed per line; a valid entry has at most 64
_VERDICT_DESCRIPTIONS: dict[str, str] = {
    OK: "a valid entry that this node doesn't have: new or false",
    KNOWN: "an entry or record that this node already has",
    SIGNED: "a validly signed record that this node doesn't have: an update, or a different key",
    FORGED: "a record with an invalid signature",
    MALFORMED: "a malformed record",
    DIRECTIVE: "another gossipd protocol message",
    UNFINISHED: "truncated, so not checked",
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
    ReplyEnd.ENOUGH: "the peer's record, which was sufficient",
    ReplyEnd.CLOSED: "the peer, which closed the connection",
    ReplyEnd.QUIET: "a pause of pull.quiet_s",
    ReplyEnd.TIMEOUT: "the timeout, pull.pull_timeout_s",
    ReplyEnd.RESET: "a reset",
    ReplyEnd.MAX_BYTES: "the limit, pull.max_bytes",
    ReplyEnd.MAX_LINES: "the limit, pull.max_lines",
}
_REJECTION_DESCRIPTIONS = {
    "cluster_mismatch": "it belongs to another cluster, or to none: this node ignores its table",
    "no_own_entry": "its table has no entry for itself: it would not be admitted as a new member",
    "rejected_lines": "most of its lines are invalid: a member gets a strike, a new node is not admitted",
}


@command(
    "pull ADDRESS",
    "fetch a node's table and validate each line",
    arity=ONE,
    completer=completion.complete_known_node,
    options=(
        CommandOption("raw", f"show the first {DEFAULT_LINES_MAX} lines, escaped, with their verdicts"),
        CommandOption("refused", "show only rejected lines"),
        CommandOption("all", "show all lines"),
    ),
    example="pull 127.0.0.1:5002 --raw",
    rare=True,
    progress="reading the table of {}",
)
def _pull(
    node: NodeApi,
    args: list[str],
    *,
    raw: bool = False,
    refused: bool = False,
    all: bool = False,
    json: bool = False,
) -> CommandResult:
    """Run `pull`: read a peer's table and summarise it. The options also list its lines with verdicts."""
    result = node.read_table(resolve_node(node, args[0]))
    inspection = result.inspection
    size = format_count(result.bytes, "byte", "bytes")
    verdicts = () if inspection is None or not (raw or refused or all) else inspection.verdicts
    chosen = [(number, each) for number, each in enumerate(verdicts, 1) if each.is_refused or not refused]
    if json:
        return CommandResult((as_json.encode_line(_pull_fields(result, chosen)),), ok=inspection is not None)
    if inspection is None:
        why = f"{escape_text(result.failure or '')}, after {size} without a full line"
        return CommandResult((f"{result.address} failed: {why}, in {result.duration_ms} ms",), ok=False)
    lines = format_count(len(inspection.verdicts), "line", "lines")
    end = _END_DESCRIPTIONS[result.end]
    head = f"{result.address}: {lines}, {size} in {result.duration_ms} ms, ended by {end}"
    return CommandResult(
        (
            head,
            *_format_verdicts(chosen, len(chosen) if all else DEFAULT_LINES_MAX),
            *_format_summary(inspection),
        )
    )


def _format_verdicts(chosen: Sequence[tuple[int, LineVerdict]], limit: int) -> list[str]:
    """Format up to `limit` numbered lines with their verdicts as a table, noting how many were omitted."""
    if not chosen:
        return []
    cells = [
        (f"{number:>5}", verdict.finding, str(verdict.subject), _escape_line(verdict.line))
        for number, verdict in chosen[:limit]
    ]
    kinds = [as_text.BAD if verdict.is_refused else "" for _, verdict in chosen[:limit]]
    rows = as_text.format_table((" line", "verdict", "about", "bytes"), cells, kinds)
    left_out = len(chosen) - limit
    return [*rows, *([f"({left_out} more lines; --all shows them)"] if left_out > 0 else [])]


def _escape_line(line: bytes) -> str:
    """Escape a raw line for display. A line over 128 bytes is cut and followed by its length."""
    escaped = escape_bytes(line[:_LINE_BYTES_MAX])
    return escaped if len(line) <= _LINE_BYTES_MAX else f"{escaped}... ({len(line)} bytes)"


def _format_summary(inspection: TableInspection) -> list[str]:
    """Format the number of lines per verdict, the peer's own entry, and any reason to reject the table."""
    counted = [
        (f"  {finding}", str(number), _VERDICT_DESCRIPTIONS[finding])
        for finding, number in inspection.count_findings().items()
    ]
    lines = align_columns(counted) if counted else ["  no lines"]
    if inspection.entry is not None:
        lines.append(f"its own entry: state {inspection.entry.state}, since {inspection.entry.timestamp}")
    is_listed = any(verdict.subject is LineSubject.PEER for verdict in inspection.verdicts)
    if inspection.rejection == "no_own_entry" and is_listed:
        return [*lines, "its own entry is invalid: it would not be admitted as a new member"]
    return lines + ([_REJECTION_DESCRIPTIONS[inspection.rejection]] if inspection.rejection else [])


def _pull_fields(result: TableReadResult, chosen: Sequence[tuple[int, LineVerdict]]) -> as_json.JsonObject:
    """Return the JSON object for `pull --json`. Its `table` lists the `chosen` lines, cut as in the text."""
    inspection = result.inspection
    fields: as_json.JsonObject = {
        "address": str(result.address),
        "failure": result.failure,
        "duration_ms": result.duration_ms,
        "bytes": result.bytes,
        "end": result.end or None,
        "lines": 0 if inspection is None else len(inspection.verdicts),
        "verdicts": {} if inspection is None else inspection.count_findings(),
        "state": None if inspection is None or inspection.entry is None else inspection.entry.state,
        "against": None if inspection is None else inspection.rejection or None,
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
    "compare the members' views of the cluster",
    rare=True,
    progress="waiting for the other members to respond",
    needs_all_members=True,
)
def _disagree(node: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    """Run `disagree`: survey the members and show the nodes on whose liveness they differ."""
    from gossip.common.presentation.disagreement_text import describe_survey
    from gossip.core.views.disagreement import find_disagreements
    from gossip.server.commands.survey import survey_members

    survey = survey_members(node)
    if not json:
        return CommandResult(tuple(describe_survey(survey)))
    fields = {
        "others": survey.peer_count,
        "answered": [*map(str, (*survey.alive_by_peer, *survey.flaws))],
        "ignored": [{"address": str(peer), "reason": flaw} for peer, flaw in survey.flaws.items()],
        "silent": [*map(str, survey.unresponsive)],
        "differences": [
            {"address": str(subject), "alive": [*map(str, alive)], "dead": [*map(str, dead)]}
            for subject, alive, dead in find_disagreements(survey)
        ],
    }
    return CommandResult((as_json.encode_line(fields),))

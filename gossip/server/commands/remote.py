"""`--on WORD`: run a command that only reads on the selected members, and show their answers.

`gossip.server.read_query` is the side that answers.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from gossip.common.presentation.member_text import Label, describe_tombstone, format_label
from gossip.common.presentation.phrases import escape_text
from gossip.common.util.slices import in_slices, yield_if_due
from gossip.core.views.models import MemberView
from gossip.core.wire.read_answer import READ_FORM, ReadAnswer, parse_read_answer
from gossip.server.api import NodeApi, QueryResponse
from gossip.server.commands import as_json
from gossip.server.commands.as_text import BAD, DATA, OWN, SUSPECT, StyledLine, escape_input
from gossip.server.commands.overview import list_known_hosts
from gossip.server.commands.registry import CommandError, CommandResult, UsageError
from gossip.server.commands.selection import select_to_read

_TIMEOUT_S: Final = 5.0
# The hosts of one command share this much. `members --on '*'` grows with the square of the cluster's size.
_ALL_ANSWERS_BYTES: Final = 64 << 20
_ANSWER_BYTES_MIN: Final = 64 << 10
_ANSWER_BYTES_MAX: Final = 16 << 20


def run_on_members(
    node: NodeApi, name: str, args: Sequence[str], options: Mapping[str, Any], words: Sequence[str]
) -> CommandResult:
    """Run the command `name` on the hosts that `words` select. It succeeds only if all of them answer."""
    everyone = list_known_hosts(node)
    hosts = select_to_read(everyone, words)
    live = [view for view in hosts if view.tombstone_status is None]
    max_bytes = min(_ANSWER_BYTES_MAX, max(_ANSWER_BYTES_MIN, _ALL_ANSWERS_BYTES // max(1, len(live))))
    try:
        responses = node.read_members(live, _encode_request(name, args, options), _TIMEOUT_S, max_bytes)
    except ValueError as error:
        raise UsageError(f"the command is too long for --on: {error}") from None
    idle = " or ".join(escape_input(word) for word in words if not select_to_read(everyone, [word]))
    if not hosts:
        raise CommandError(f"no member matches {idle or ' and '.join(map(escape_input, words))}")

    is_json = "json" in options
    answers = [(view, _read_response(responses.pop(view.entry.address), is_json=is_json)) for view in live]
    answers += [(view, _describe_departure(view)) for view in in_slices(hosts) if view.tombstone_status]
    answers.sort(key=lambda pair: (bool(pair[1].problem), pair[0].name or ""))
    format_answer = _format_json if is_json else _format_text
    lines = tuple(line for view, answer in answers for line in in_slices(format_answer(view, answer)))
    is_complete = not idle and not any(answer.problem for _, answer in answers)
    has_remedies = name == "status" and any(kind for _, answer in answers for _, kind in answer.lines)
    return CommandResult(
        lines,
        ok=is_complete,
        hint="run the command of a Fix on the host that reports the problem" if has_remedies else "",
        warning=idle and f"no member matches {idle}",
    )


def _encode_request(name: str, args: Sequence[str], options: Mapping[str, Any]) -> str:
    """Return the words of a parsed command as a JSON array. Any `--json` is the second word."""
    words = [name]
    for option, given in sorted(options.items(), key=lambda pair: pair[0] != "json"):
        values = given if isinstance(given, tuple) else [given]
        words += [f"--{option}" if value is True else f"--{option}={value}" for value in values]
    return msgspec.json.encode([*words, "--", *args] if args else words).decode()


def _read_response(response: QueryResponse, *, is_json: bool) -> ReadAnswer:
    """Return a member's answer, or one with the reason why there is none."""
    yield_if_due()
    if response.problem:
        return _fail(escape_text(response.problem))
    if response.is_truncated:
        return _fail(
            "its answer is too long; select fewer hosts with --on, or narrow the command, "
            "as in members role=web or history --since 1h"
        )
    answer = parse_read_answer(response.text)
    if answer is None or not (answer.problem or (answer.json if is_json else answer.lines)):
        return _fail("it is too old for --on, or its answer is invalid; upgrade its gossipd")
    return _fail(answer.problem) if answer.problem else answer


def _describe_departure(view: MemberView) -> ReadAnswer:
    condition = describe_tombstone(view)
    if condition.label == Label.LEFT:
        return _fail("it has left")
    return _fail(
        escape_text(": ".join(filter(None, [f"it is {format_label(condition.label)}", condition.note])))
    )


def _fail(problem: str) -> ReadAnswer:
    return ReadAnswer(READ_FORM, problem=problem)


def _format_text(view: MemberView, answer: ReadAnswer) -> Iterator[StyledLine]:
    """Yield a host's name and its answer, which is indented so that it cannot pass for another host's."""
    host = f"{escape_text(view.name)} ({view.address})" if view.name else view.address
    if answer.problem:
        yield StyledLine(f"{host}: {answer.problem}", BAD)
        return
    yield StyledLine(f"{host}:", DATA)
    for line, kind in answer.lines:
        yield StyledLine(f"  {line}", kind if kind in (BAD, OWN, SUSPECT) else DATA)
    if answer.warning:
        yield StyledLine(f"  {answer.warning}", SUSPECT)


def _format_json(view: MemberView, answer: ReadAnswer) -> Iterator[StyledLine]:
    """Yield a host's line of JSON. `parse_read_answer` has checked the text of its `result`."""
    fields = {
        "name": view.name or None,
        "address": view.address,
        "problem": answer.problem or None,
        "warning": answer.warning or None,
    }
    result = str(answer.json, "ascii") or "null"
    yield StyledLine(f'{as_json.encode_line(fields).removesuffix("}")},"result":{result}}}', DATA)

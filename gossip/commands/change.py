"""The commands that change something, and what a user sends to other nodes: `event` and `ask`."""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial

from msgspec.structs import replace

from gossip.api import ConfigChange, NodeApi, QueryResponse
from gossip.commands import as_json, as_text, completion
from gossip.commands.arguments import parse_tag_argument, resolve_node
from gossip.commands.as_text import DATA, StyledLine, escape_input, escape_text, format_state
from gossip.commands.overview import local_display_name
from gossip.commands.registry import (
    ANY,
    CHANGE,
    MAYBE_ONE,
    ONE,
    SOME,
    STATE_RULE,
    Command,
    CommandError,
    CommandOption,
    CommandResult,
    UsageError,
    command,
    register_command,
)
from gossip.config.lint import find_setting_warnings
from gossip.config.loader import SETTINGS, list_settings
from gossip.config.setting_types import parse_seconds
from gossip.core.redaction import format_setting, redact_setting
from gossip.core.text import format_count, normalize_text, printable
from gossip.core.user_messages import RETIRE_QUERY, RETIRE_UNKNOWN
from gossip.core.views.models import round_seconds
from gossip.core.wire.address import Address, normalize_host_port
from gossip.core.wire.record import check_tags_size, matches_tags, merge_tags
from gossip.util.typos import find_tag_typo

_RETIRE_S = 5.0
_TIMEOUT_S = 5.0
_TIMEOUT_MAX_S = 600.0
_SAME_FAILURE_MAX = 3  # members that gave no answer for the same reason have a line each
_HOST = re.compile(r"[a-z0-9_.-]*[a-z][a-z0-9_.-]*(:[0-9]+)?", re.ASCII | re.IGNORECASE)
_STRATEGIES_HINT = "help adversary lists the strategies"

_change_command = partial(command, group=CHANGE)


def _change_result(
    json: bool, text: str, fields: as_json.JsonObject, *, ok: bool = True, unsaved: str = "", hint: str = ""
) -> CommandResult:
    """Return a text or a line of JSON. Either says so if a restart would undo the change."""
    if json:
        lines = [as_json.encode_line(fields | ({"unsaved": unsaved} if unsaved else {}))]
    else:
        careful = f"careful: a restart undoes this, until it can be saved: {printable(unsaved)}"
        lines = [StyledLine(text, ""), *([StyledLine(careful, as_text.BAD)] if unsaved else [])]
    return CommandResult((*lines,), ok=ok, unsaved=unsaved, hint=hint)


def _require_other_node(console: NodeApi, found: Address, verb: str) -> Address:
    if found == console.status().own.address:
        raise CommandError(f"{found} is this node; it can't {verb} itself")
    return found


_join_command = partial(
    _change_command,
    takes=ONE,
    arguments=completion.complete_join_target,
    doing="calling {}, which hasn't answered yet",
)


@_join_command("join ADDRESS", "join a node, or blacklist it if that fails", example="join 127.0.0.1:5002")
def _join(console: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    report = console.join(_require_other_node(console, _resolve_join_target(console, args[0]), "join"))
    is_in = report.state is not None
    fields = {
        "address": report.address,
        "failure": report.failure,
        "state": report.state,
        "entries": report.entries,
        "is_blacklisted": report.is_blacklisted,
        "against": report.against,
        "detail": report.detail,
        "is_member": is_in,
    }
    unsaved = console.save() if is_in else ""
    return _change_result(json, as_text.format_join_report(report), fields, ok=is_in, unsaved=unsaved)


_join_command("+IP:PORT", "same as join", name="+")(lambda console, args: _join(console, args))


def _resolve_join_target(console: NodeApi, text: str) -> Address:
    """Return the address of a known node, or of one that only a name server knows."""
    try:
        return resolve_node(console, text)
    except UsageError:
        found = console.resolve(normalize_host_port(text)) if _HOST.fullmatch(text) else None
        if found is None:
            raise
        return found


# What this node says about itself.


def _set_digit(digit: int, console: NodeApi, args: list[str]) -> CommandResult:
    before, own = console.status().own.state, console.set_state(digit)
    hint = "" if digit == before else f"all members see that state now; {before} takes it back"
    return _change_result(False, format_state(own), {}, hint=hint, unsaved=console.save())


for _digit in range(10):
    register_command(
        Command(str(_digit), "0 .. 9", "set this node's state", partial(_set_digit, _digit), group=CHANGE)
    )


@_change_command(
    "state [DIGIT]",
    "show or set this node's state",
    takes=MAYBE_ONE,
    arguments=completion.complete_state,
    example="state 7",
)
def _state(console: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    if args and (len(args[0]) != 1 or args[0] not in "0123456789"):
        raise UsageError(f"{STATE_RULE}, not {escape_input(args[0])}")
    own = console.set_state(int(args[0])) if args else console.status().own
    unsaved = console.save() if args else ""
    return _change_result(json, format_state(own), as_json.entry_fields(own), unsaved=unsaved)


@_change_command(
    "tags [KEY=VALUE ...]",
    "show or set this node's tags; KEY= removes one",
    takes=ANY,
    arguments=completion.complete_local_tag,
    example="tags role=db zone=",
)
def _tags(console: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    tags, name = next((view.tags, view.name or "") for view in console.members() if view.is_own)
    if args:
        changes = dict(
            parse_tag_argument(text, "expected KEY=VALUE, or KEY= to remove a tag") for text in args
        )
        problem = check_tags_size(merge_tags(tags, changes), name)
        if problem:
            raise CommandError(problem)
        tags = console.set_tags(changes)
    shown = as_text.format_tags(tags) or "this node has no tags; tags role=db sets one"
    answer = _change_result(json, shown, {"tags": dict(tags)}, unsaved=console.save() if args else "")
    careful = [f"careful: {slip}" for slip in map(find_tag_typo, args) if slip and not json]
    return replace(answer, lines=(*answer.lines, *careful))


_drain_command = partial(
    _change_command, "[un]drain [REASON]", "keep this machine out of use, or use it again"
)


@_drain_command(name="drain", takes=ANY, example="drain new disk", has_text=True)
def _drain(console: NodeApi, args: list[str]) -> CommandResult:
    why = normalize_text(" ".join(args))
    others = [view for view in console.members() if not view.is_own]
    if why and any(why in (view.name, view.address) for view in others):
        raise CommandError(
            f"drain is for {local_display_name(console)} alone; type it in the shell of {escape_text(why)}"
        )
    console.drain(why)
    if all(view.drained is None for view in console.members() if view.is_own):
        console.drain(None)
        raise CommandError("the tags leave no room to tell others of it; `tags KEY=` takes one away")
    return _change_result(
        False, f"{local_display_name(console)} is drained; undrain ends that", {}, unsaved=console.save()
    )


@_drain_command(name="undrain")
def _undrain(console: NodeApi, args: list[str]) -> CommandResult:
    console.drain(None)
    own = next(view for view in console.members() if view.is_own)
    still = f", but {escape_text(own.ill)}" if own.ill else ""
    return _change_result(
        False, f"{local_display_name(console)} is no longer drained{still}", {}, unsaved=console.save()
    )


_adversary_command = partial(_change_command, risk="lie to all other members")


@_adversary_command(
    "adversary [on|off|NAME]",
    "show or set how this node lies",
    takes=MAYBE_ONE,
    arguments=completion.complete_strategy,
    explained=True,
    example="adversary on",
    rare=True,
)
def _adversary(console: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    known, strategy = console.strategies(), console.status().strategy
    if args:
        strategy = {"on": next(iter(known)), "off": None}.get(args[0], args[0])
        if strategy is not None and strategy not in known:
            close = difflib.get_close_matches(strategy[:40], known, 1)
            hint = f"did you mean {close[0]}? ({_STRATEGIES_HINT})" if close else _STRATEGIES_HINT
            raise UsageError(f"no such strategy: {escape_input(strategy)}; {hint}")
        refusal = console.set_adversary(strategy)
        if refusal is not None:
            raise CommandError(f"refused: expected {refusal}")
    text = "adversarial gossip off" if strategy is None else f"adversarial gossip on: {escape_text(strategy)}"
    named = [{"name": name, "summary": summary} for name, summary in known.items()]
    fields = {"strategy": strategy, "strategies": named}
    return _change_result(json, text if args else f"{text}; {_STRATEGIES_HINT}", fields)


_adversary_command("Y, N", "same as adversary on and off", name="Y")(
    lambda console, args: _adversary(console, ["on"])
)
_change_command("Y, N", "same as adversary on and off", name="N")(
    lambda console, args: _adversary(console, ["off"])
)


# Whom it ignores, and whom all forget.

_block_command = partial(
    _change_command, "[un]block ADDRESS", "ignore a node until you unblock it", takes=ONE, rare=True
)


@_block_command(name="block", arguments=completion.complete_block_target, example="block 127.0.0.1:5002")
def _block(console: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    found = _require_other_node(console, resolve_node(console, args[0]), "block")
    is_new = console.block(found)
    fields = {"address": str(found), "is_blocked": True, "is_changed": is_new}
    return _change_result(
        json, f"{found} is {'' if is_new else 'already '}blocked", fields, unsaved=console.save()
    )


@_block_command(
    name="unblock", arguments=completion.complete_blacklisted_node, example="unblock 127.0.0.1:5002"
)
def _unblock(console: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    found = resolve_node(console, args[0], prefer_tombstone=True)
    if not console.unblock(found):
        raise CommandError(f"{found} is not on the blacklist")
    fields = {"address": str(found), "is_blocked": False, "is_changed": True}
    return _change_result(json, f"{found} is off the blacklist", fields, unsaved=console.save())


@_change_command(
    "retire MEMBER",
    "let all nodes forget a dead machine",
    takes=ONE,
    arguments=completion.complete_blacklisted_node,
    example="retire 127.0.0.1:5009",
    doing="asking all nodes to forget {}",
)
def _retire(console: NodeApi, args: list[str]) -> CommandResult:
    found = _require_other_node(console, resolve_node(console, args[0], prefer_tombstone=True), "retire")
    who = str(found) if normalize_text(args[0]) in str(found) else f"{escape_input(args[0])} ({found})"
    if (row := console.explain(found).row) is not None and row.tombstone_status is None:
        raise CommandError(f"{who} lives: stop it first")
    answers: list[QueryResponse] = []
    console.ask(RETIRE_QUERY, str(found), {}, _RETIRE_S, answers.append)
    silent = [answer for answer in answers if answer.problem]
    knew = [answer for answer in answers if answer.text != RETIRE_UNKNOWN]
    if not knew:
        raise CommandError(f"no node knows {who}")
    done = f"{format_count(len(knew) - len(silent), 'node', 'nodes')} of {len(knew)} forgot {who}"
    answer = _change_result(False, done, {}, ok=not silent, unsaved=console.save())
    return replace(answer, lines=(*answer.lines, *_format_query_failures(silent)))


# The commands for settings: `set` shows and changes them, `reload` reads them again.


@_change_command(
    "set [KEY [VALUE]]",
    "show settings, or change one until a reload",
    takes=ANY,  # a list may contain spaces
    arguments=completion.complete_setting,
    options=(CommandOption("changed", "only settings that differ from their defaults"),),
    example="set gossip.interval_s 1.5",
)
def _set(console: NodeApi, args: list[str], *, changed: bool = False, json: bool = False) -> CommandResult:
    text = _parse_assignment(args)
    if text is None:
        return _show_settings(console, args[0] if args else "", changed, json)
    key, _, value = (part.strip() for part in text.partition("="))
    if changed:
        raise UsageError("--changed only filters the list of settings, so it takes no new value")
    is_tag = key.startswith("tags.")  # the user makes up its name
    if not is_tag and key not in SETTINGS:
        raise _unknown_setting_error(console, key)
    return _settings_change_result(console.config.change(text), json) or CommandResult(
        (f"{key} is already {escape_input(value)}",)
    )


@_change_command("reload", "read the settings file again")
def _reload(console: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    tuned = console.config.reload()
    found = _settings_change_result(tuned, json, "not reloaded: ") or CommandResult(("nothing has changed",))
    if json or not tuned.changed:
        return found
    careful = [f"careful: {doubt}" for doubt in find_setting_warnings(console.config.current)]
    return replace(found, lines=(*found.lines, *careful))


def _settings_change_result(tuned: ConfigChange, json: bool, refused: str = "") -> CommandResult | None:
    """Show which settings changed, and which change only at a restart; return None if there are none."""
    if tuned.problem:
        raise (UsageError if tuned.is_misuse else CommandError)(f"{refused}{tuned.problem}")
    if json:
        waiting = [
            {"setting": key, "value": redact_setting(value), "wanted": redact_setting(wanted)}
            for key, value, wanted in tuned.needs_restart
        ]
        changed = [
            {"setting": key, "previous": previous, "value": value} for key, previous, value in tuned.changed
        ]
        fields = {"changed": changed, "needs_restart": waiting}
        return CommandResult((as_json.encode_line(fields),))
    lines = [*map(as_text.format_setting_change, tuned.changed)]
    lines += [
        f"{key}: needs a restart, still {format_setting(value)}" for key, value, _ in tuned.needs_restart
    ]
    return CommandResult(tuple(lines)) if lines else None


def _parse_assignment(args: Sequence[str]) -> str | None:
    """Return `key=value`, typed with a space or a `=`, or None if the user only wants to see settings."""
    first, rest = (args[0], args[1:]) if args else ("", ())
    if "=" in first or (rest and rest[0].startswith("=")):
        return " ".join(args)
    value = " ".join(word or '""' for word in rest)  # `call` sends an empty word without its quotes
    return f"{first}={value}" if rest else None


def _show_settings(console: NodeApi, name: str, changed: bool, json: bool) -> CommandResult:
    views = list_settings(console.config.current, name)
    is_tag = name.partition(".")[0] == "tags"
    if not views and not is_tag:
        raise _unknown_setting_error(console, name)
    if changed:
        views = [view for view in views if view.value != view.default]
    if json:
        rows = [
            {
                "setting": setting.key,
                "value": redact_setting(value),
                "default": default,
                "allowed": setting.allowed,
                "choices": setting.choices or None,
                "needs_restart": setting.restart is not None,
            }
            for setting, value, default in views
        ]
        return CommandResult((as_json.encode_line(rows),))
    if not views:
        none = "no such tag; set tags.role db adds one" if is_tag else "all settings have their defaults"
        return CommandResult((none,))
    is_one = views[0].type.key == name
    return CommandResult(
        tuple(as_text.format_setting_details(views[0]) if is_one else as_text.format_settings_table(views))
    )


def _unknown_setting_error(console: NodeApi, name: str) -> UsageError:
    keys = [view.type.key for view in list_settings(console.config.current)]
    by_name = {key.partition(".")[2]: key for key in reversed(keys)}
    close = difflib.get_close_matches(name[:100], keys, 1)
    close += [by_name[one] for one in difflib.get_close_matches(name[:100].rpartition(".")[2], by_name, 1)]
    hint = f"did you mean {close[0]}?" if close else "set lists all"
    return UsageError(f"no such setting: {escape_input(name)}; {hint}")


# What a user sends to other nodes, and what their hooks answer.

_TAG = CommandOption(
    "tag",
    "only members with this tag; repeatable",
    "KEY=VALUE",
    repeatable=True,
    completer=completion.complete_member_tag,
)


@_change_command(
    "event NAME [TEXT]",
    "send an event to all members; hooks run on it",
    takes=SOME,
    options=(_TAG,),
    example="event deploy v42 --tag role=web",
    has_text=True,
)
def _event(console: NodeApi, args: list[str], *, tag: Sequence[str] = ()) -> CommandResult:
    name, *words = args
    tags = dict(map(parse_tag_argument, tag))
    if not any(matches_tags(view.tags, tags) for view in console.members()):
        raise _no_match_error(tag)
    try:
        console.send_event(name, " ".join(filter(None, words)), tags)
    except ValueError as error:
        raise CommandError(str(error)) from None
    to = f"members with {_format_tag_filters(tag)}" if tag else "all members"
    return CommandResult((f"sent {escape_input(name)} to {to}",))


@_change_command(
    "ask NAME [TEXT]",
    "ask all members a question; hooks answer",
    takes=SOME,
    options=(
        _TAG,
        CommandOption("to", "only this member", "MEMBER", completer=completion.complete_known_node),
        CommandOption("timeout", f"how long to wait for answers; {_TIMEOUT_S:g} without it", "SECONDS"),
        CommandOption("json", "one line of JSON per member"),
    ),
    example="ask uptime --tag role=web",
    is_live=True,
    has_text=True,
    doing="waiting for more answers",
)
def _ask(
    console: NodeApi,
    args: list[str],
    *,
    show: Callable[[str], None],
    tag: Sequence[str] = (),
    to: str = "",
    timeout: str = "",
    json: bool = False,
) -> CommandResult:
    asked: list[QueryResponse] = []

    def tell(answer: QueryResponse) -> None:
        asked.append(answer)
        if json:
            fields = {
                "address": str(answer.member),
                "name": answer.name or None,
                "text": None if answer.problem else answer.text,
                "problem": answer.problem or None,
                "took_s": round_seconds(answer.took_s),
            }
            show(as_json.encode_line(fields))
        elif not answer.problem:
            for line in _format_query_response(answer):
                show(line)

    name, *words = args
    only = resolve_node(console, to) if to else None
    tags = dict(map(parse_tag_argument, tag))
    try:
        timeout_s = parse_seconds(timeout) if timeout else _TIMEOUT_S
    except ValueError:
        timeout_s = 0.0
    if not 0 < timeout_s <= _TIMEOUT_MAX_S:
        expected = f"expected --timeout SECONDS, more than 0 and at most {_TIMEOUT_MAX_S:g}"
        raise UsageError(f"{expected}; got {escape_input(timeout)}")
    try:
        console.ask(name, " ".join(filter(None, words)), tags, timeout_s, tell, only)
    except ValueError as error:
        raise CommandError(str(error)) from None
    if not asked and only is not None:
        raise CommandError(f"{only} is no member" + (f" with {_format_tag_filters(tag)}" if tag else ""))
    if not asked:
        raise _no_match_error(tag)
    silent = [answer for answer in asked if answer.problem]
    return CommandResult(() if json else tuple(_format_query_failures(silent)), ok=not silent)


def _no_match_error(tag: Sequence[str]) -> CommandError:
    slip = next(filter(None, map(find_tag_typo, tag)), "")
    return CommandError(f"no member has {_format_tag_filters(tag)}{slip and f': {slip}'}")


def _format_tag_filters(tag: Sequence[str]) -> str:
    return " and ".join(map(escape_input, tag))


def _format_query_response(found: QueryResponse) -> list[StyledLine]:
    """Render a member's answer to a question: its name or address, then what it said."""
    name, said = (
        _responder_name(found),
        [printable(line) for line in found.text.splitlines()] or ["(no text)"],
    )
    lines = [f"{name}: {said[0]}"] if len(said) == 1 else [f"{name}:", *(f"  {line}" for line in said)]
    return [StyledLine(line, DATA) for line in lines]


def _format_query_failures(silent: Iterable[QueryResponse]) -> Iterator[str]:
    """Say why members gave no answer; many with the same reason need two lines."""
    by_problem: dict[str, list[str]] = {}
    for found in silent:
        by_problem.setdefault(escape_text(found.problem), []).append(_responder_name(found))
    for problem, who in by_problem.items():
        apart = who if len(who) <= _SAME_FAILURE_MAX else who[:1]
        yield from (f"{one}: {problem}" for one in apart)
        if len(who) > len(apart):
            yield f"{len(who) - 1} others: the same"


def _responder_name(found: QueryResponse) -> str:
    return escape_text(found.name) or str(found.member)

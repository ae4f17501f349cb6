"""The commands that change the node or act on its peers: `join`, `state`, `tags`, `set`, `ask` and others.

Changes that must survive a restart are saved before the command returns. If saving fails, the change still
takes effect and the result carries a warning.
"""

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
_SAME_FAILURE_MAX = 3  # up to this many members with the same query failure get a line each
_HOST = re.compile(r"[a-z0-9_.-]*[a-z][a-z0-9_.-]*(:[0-9]+)?", re.ASCII | re.IGNORECASE)
_STRATEGIES_HINT = "help adversary lists the strategies"

_change_command = partial(command, group=CHANGE)


def _change_result(
    json: bool, text: str, fields: as_json.JsonObject, *, ok: bool = True, unsaved: str = "", hint: str = ""
) -> CommandResult:
    """Build the result of a change: `fields` as a line of JSON if `json` is set, and otherwise `text`.

    `unsaved` is the error from saving the change, if any. Both forms then warn that a restart would undo it.
    """
    if json:
        lines = [as_json.encode_line(fields | ({"unsaved": unsaved} if unsaved else {}))]
    else:
        warning = f"careful: a restart undoes this, until it can be saved: {printable(unsaved)}"
        lines = [StyledLine(text, ""), *([StyledLine(warning, as_text.BAD)] if unsaved else [])]
    return CommandResult((*lines,), ok=ok, unsaved=unsaved, hint=hint)


def _require_other_node(node: NodeApi, address: Address, verb: str) -> Address:
    """Return `address`, or raise CommandError if it is the local node's. `verb` names the refused action."""
    if address == node.status().own.address:
        raise CommandError(f"{address} is this node; it can't {verb} itself")
    return address


_join_command = partial(
    _change_command,
    takes=ONE,
    arguments=completion.complete_join_target,
    doing="calling {}, which hasn't answered yet",
)


@_join_command("join ADDRESS", "join a node, or blacklist it if that fails", example="join 127.0.0.1:5002")
def _join(node: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    """Run `join`: pull from the peer, wait for the outcome, and succeed only if it is now a member."""
    report = node.join(_require_other_node(node, _resolve_join_target(node, args[0]), "join"))
    is_member = report.state is not None
    fields = {
        "address": report.address,
        "failure": report.failure,
        "state": report.state,
        "entries": report.entries,
        "is_blacklisted": report.is_blacklisted,
        "against": report.against,
        "detail": report.detail,
        "is_member": is_member,
    }
    unsaved = node.save() if is_member else ""
    return _change_result(json, as_text.format_join_report(report), fields, ok=is_member, unsaved=unsaved)


_join_command("+IP:PORT", "same as join", name="+")(lambda node, args: _join(node, args))


def _resolve_join_target(node: NodeApi, text: str) -> Address:
    """Resolve the argument of `join` as `resolve_node` does, falling back to DNS for a hostname.

    Raise UsageError if neither finds it.
    """
    try:
        return resolve_node(node, text)
    except UsageError:
        address = node.resolve(normalize_host_port(text)) if _HOST.fullmatch(text) else None
        if address is None:
            raise
        return address


# Commands that change the local node's record or behaviour.


def _set_digit(digit: int, node: NodeApi, args: list[str]) -> CommandResult:
    """Run one of the commands `0` to `9`: set the state, with a hint on how to undo a stray keystroke."""
    before, own = node.status().own.state, node.set_state(digit)
    hint = "" if digit == before else f"all members see that state now; {before} takes it back"
    return _change_result(False, format_state(own), {}, hint=hint, unsaved=node.save())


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
def _state(node: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    """Run `state`: show the local node's state digit, after setting it if an argument is given."""
    if args and (len(args[0]) != 1 or args[0] not in "0123456789"):
        raise UsageError(f"{STATE_RULE}, not {escape_input(args[0])}")
    own = node.set_state(int(args[0])) if args else node.status().own
    unsaved = node.save() if args else ""
    return _change_result(json, format_state(own), as_json.entry_fields(own), unsaved=unsaved)


@_change_command(
    "tags [KEY=VALUE ...]",
    "show or set this node's tags; KEY= removes one",
    takes=ANY,
    arguments=completion.complete_local_tag,
    example="tags role=db zone=",
)
def _tags(node: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    """Run `tags`: apply any `KEY=VALUE` changes, then show the local tags and warn of likely typos."""
    tags, name = next((view.tags, view.name or "") for view in node.members() if view.is_own)
    if args:
        changes = dict(
            parse_tag_argument(text, "expected KEY=VALUE, or KEY= to remove a tag") for text in args
        )
        problem = check_tags_size(merge_tags(tags, changes), name)
        if problem:
            raise CommandError(problem)
        tags = node.set_tags(changes)
    text_line = as_text.format_tags(tags) or "this node has no tags; tags role=db sets one"
    result = _change_result(json, text_line, {"tags": dict(tags)}, unsaved=node.save() if args else "")
    warnings = [f"careful: {typo}" for typo in map(find_tag_typo, args) if typo and not json]
    return replace(result, lines=(*result.lines, *warnings))


_drain_command = partial(
    _change_command, "[un]drain [REASON]", "keep this machine out of use, or use it again"
)


@_drain_command(name="drain", takes=ANY, example="drain new disk", has_text=True)
def _drain(node: NodeApi, args: list[str]) -> CommandResult:
    """Run `drain`: mark the local host as out of use, with the arguments as the reason.

    Refuse a reason that names another member, because the user probably meant to drain that one. Also refuse
    if the tags leave no room in the record to announce the drain.
    """
    reason = normalize_text(" ".join(args))
    others = [view for view in node.members() if not view.is_own]
    if reason and any(reason in (view.name, view.address) for view in others):
        raise CommandError(
            f"drain is for {local_display_name(node)} alone; type it in the shell of {escape_text(reason)}"
        )
    node.drain(reason)
    if all(view.drained is None for view in node.members() if view.is_own):
        node.drain(None)
        raise CommandError("the tags leave no room to tell others of it; `tags KEY=` takes one away")
    return _change_result(
        False, f"{local_display_name(node)} is drained; undrain ends that", {}, unsaved=node.save()
    )


@_drain_command(name="undrain")
def _undrain(node: NodeApi, args: list[str]) -> CommandResult:
    """Run `undrain`: end a drain, and mention any health check that still fails."""
    node.drain(None)
    own = next(view for view in node.members() if view.is_own)
    still = f", but {escape_text(own.ill)}" if own.ill else ""
    return _change_result(
        False, f"{local_display_name(node)} is no longer drained{still}", {}, unsaved=node.save()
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
def _adversary(node: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    """Run `adversary`: show or set the strategy for adversarial gossip. `on` selects the configured one."""
    strategies, strategy = node.strategies(), node.status().strategy
    if args:
        strategy = {"on": next(iter(strategies)), "off": None}.get(args[0], args[0])
        if strategy is not None and strategy not in strategies:
            close = difflib.get_close_matches(strategy[:40], strategies, 1)
            hint = f"did you mean {close[0]}? ({_STRATEGIES_HINT})" if close else _STRATEGIES_HINT
            raise UsageError(f"no such strategy: {escape_input(strategy)}; {hint}")
        refusal = node.set_adversary(strategy)
        if refusal is not None:
            raise CommandError(f"refused: expected {refusal}")
    text = "adversarial gossip off" if strategy is None else f"adversarial gossip on: {escape_text(strategy)}"
    named = [{"name": name, "summary": summary} for name, summary in strategies.items()]
    fields = {"strategy": strategy, "strategies": named}
    return _change_result(json, text if args else f"{text}; {_STRATEGIES_HINT}", fields)


_adversary_command("Y, N", "same as adversary on and off", name="Y")(
    lambda node, args: _adversary(node, ["on"])
)
_change_command("Y, N", "same as adversary on and off", name="N")(
    lambda node, args: _adversary(node, ["off"])
)


# Commands that block or retire other nodes.

_block_command = partial(
    _change_command, "[un]block ADDRESS", "ignore a node until you unblock it", takes=ONE, rare=True
)


@_block_command(name="block", arguments=completion.complete_block_target, example="block 127.0.0.1:5002")
def _block(node: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    """Run `block`: ignore another node until it is unblocked. Blocking it twice is not an error."""
    address = _require_other_node(node, resolve_node(node, args[0]), "block")
    is_new = node.block(address)
    fields = {"address": str(address), "is_blocked": True, "is_changed": is_new}
    return _change_result(
        json, f"{address} is {'' if is_new else 'already '}blocked", fields, unsaved=node.save()
    )


@_block_command(
    name="unblock", arguments=completion.complete_blacklisted_node, example="unblock 127.0.0.1:5002"
)
def _unblock(node: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    """Run `unblock`: remove an address from the blacklist, or raise CommandError if it is not on it."""
    address = resolve_node(node, args[0], prefer_tombstone=True)
    if not node.unblock(address):
        raise CommandError(f"{address} is not on the blacklist")
    fields = {"address": str(address), "is_blocked": False, "is_changed": True}
    return _change_result(json, f"{address} is off the blacklist", fields, unsaved=node.save())


@_change_command(
    "retire MEMBER",
    "let all nodes forget a dead machine",
    takes=ONE,
    arguments=completion.complete_blacklisted_node,
    example="retire 127.0.0.1:5009",
    doing="asking all nodes to forget {}",
)
def _retire(node: NodeApi, args: list[str]) -> CommandResult:
    """Run `retire`: query all members to forget a node that is down, and report how many did.

    Raise CommandError if the node is still a member or no member knows it.
    """
    address = _require_other_node(node, resolve_node(node, args[0], prefer_tombstone=True), "retire")
    label = (
        str(address) if normalize_text(args[0]) in str(address) else f"{escape_input(args[0])} ({address})"
    )
    if (row := node.explain(address).row) is not None and row.tombstone_status is None:
        raise CommandError(f"{label} lives: stop it first")
    responses: list[QueryResponse] = []
    node.ask(RETIRE_QUERY, str(address), {}, _RETIRE_S, responses.append)
    failed = [response for response in responses if response.problem]
    relevant = [response for response in responses if response.text != RETIRE_UNKNOWN]
    if not relevant:
        raise CommandError(f"no node knows {label}")
    done = f"{format_count(len(relevant) - len(failed), 'node', 'nodes')} of {len(relevant)} forgot {label}"
    response = _change_result(False, done, {}, ok=not failed, unsaved=node.save())
    return replace(response, lines=(*response.lines, *_format_query_failures(failed)))


# Commands that show, change and reload settings.


@_change_command(
    "set [KEY [VALUE]]",
    "show settings, or change one until a reload",
    takes=ANY,  # a list may contain spaces
    arguments=completion.complete_setting,
    options=(CommandOption("changed", "only settings that differ from their defaults"),),
    example="set gossip.interval_s 1.5",
)
def _set(node: NodeApi, args: list[str], *, changed: bool = False, json: bool = False) -> CommandResult:
    """Run `set`: change one setting until the next reload or, without a value, show settings."""
    text = _parse_assignment(args)
    if text is None:
        return _show_settings(node, args[0] if args else "", changed, json)
    key, _, value = (part.strip() for part in text.partition("="))
    if changed:
        raise UsageError("--changed only filters the list of settings, so it takes no new value")
    is_tag = key.startswith("tags.")  # tag keys are free-form
    if not is_tag and key not in SETTINGS:
        raise _unknown_setting_error(node, key)
    return _settings_change_result(node.config.change(text), json) or CommandResult(
        (f"{key} is already {escape_input(value)}",)
    )


@_change_command("reload", "read the settings file again")
def _reload(node: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    """Run `reload`: read the settings again, and show the changes and any warnings about the new values."""
    change = node.config.reload()
    result = _settings_change_result(change, json, "not reloaded: ") or CommandResult(
        ("nothing has changed",)
    )
    if json or not change.changed:
        return result
    warnings = [f"careful: {warning}" for warning in find_setting_warnings(node.config.current)]
    return replace(result, lines=(*result.lines, *warnings))


def _settings_change_result(change: ConfigChange, json: bool, error_prefix: str = "") -> CommandResult | None:
    """Report which settings changed and which need a restart. For text output, return None if none did.

    If the change was rejected, raise UsageError or CommandError with `error_prefix` before the reason.
    """
    if change.problem:
        raise (UsageError if change.is_misuse else CommandError)(f"{error_prefix}{change.problem}")
    if json:
        needs_restart = [
            {"setting": key, "value": redact_setting(value), "wanted": redact_setting(wanted)}
            for key, value, wanted in change.needs_restart
        ]
        changed = [
            {"setting": key, "previous": previous, "value": value} for key, previous, value in change.changed
        ]
        fields = {"changed": changed, "needs_restart": needs_restart}
        return CommandResult((as_json.encode_line(fields),))
    lines = [*map(as_text.format_setting_change, change.changed)]
    lines += [
        f"{key}: needs a restart, still {format_setting(value)}" for key, value, _ in change.needs_restart
    ]
    return CommandResult(tuple(lines)) if lines else None


def _parse_assignment(args: Sequence[str]) -> str | None:
    """Normalise `KEY VALUE` or `KEY=VALUE` to `KEY=VALUE`. Return None if the arguments have no value."""
    first, rest = (args[0], args[1:]) if args else ("", ())
    if "=" in first or (rest and rest[0].startswith("=")):
        return " ".join(args)
    value = " ".join(word or '""' for word in rest)  # `call` sends "" without its quotes
    return f"{first}={value}" if rest else None


def _show_settings(node: NodeApi, name: str, changed: bool, json: bool) -> CommandResult:
    """Show the setting or section called `name`, or all settings if it is empty.

    `changed` keeps only those that differ from their defaults. Raise UsageError for an unknown name.
    """
    views = list_settings(node.config.current, name)
    is_tag = name.partition(".")[0] == "tags"
    if not views and not is_tag:
        raise _unknown_setting_error(node, name)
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


def _unknown_setting_error(node: NodeApi, name: str) -> UsageError:
    """Return the error for an unknown setting, suggesting a similar one if there is any."""
    keys = [view.type.key for view in list_settings(node.config.current)]
    by_name = {key.partition(".")[2]: key for key in reversed(keys)}
    close = difflib.get_close_matches(name[:100], keys, 1)
    close += [by_name[one] for one in difflib.get_close_matches(name[:100].rpartition(".")[2], by_name, 1)]
    hint = f"did you mean {close[0]}?" if close else "set lists all"
    return UsageError(f"no such setting: {escape_input(name)}; {hint}")


# Commands that send user events and queries.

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
def _event(node: NodeApi, args: list[str], *, tag: Sequence[str] = ()) -> CommandResult:
    """Run `event`: broadcast a user event to the members with the given tags. Delivery is not confirmed."""
    name, *words = args
    tags = dict(map(parse_tag_argument, tag))
    if not any(matches_tags(view.tags, tags) for view in node.members()):
        raise _no_match_error(tag)
    try:
        node.send_event(name, " ".join(filter(None, words)), tags)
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
    node: NodeApi,
    args: list[str],
    *,
    show: Callable[[str], None],
    tag: Sequence[str] = (),
    to: str = "",
    timeout: str = "",
    json: bool = False,
) -> CommandResult:
    """Run `ask`: send a query to the selected members and pass each response to `show` as it arrives.

    The command succeeds only if all of them respond in time. In text mode, the result lists those that did
    not.
    """
    responses: list[QueryResponse] = []

    def on_response(response: QueryResponse) -> None:
        responses.append(response)
        if json:
            fields = {
                "address": str(response.member),
                "name": response.name or None,
                "text": None if response.problem else response.text,
                "problem": response.problem or None,
                "took_s": round_seconds(response.took_s),
            }
            show(as_json.encode_line(fields))
        elif not response.problem:
            for line in _format_query_response(response):
                show(line)

    name, *words = args
    only = resolve_node(node, to) if to else None
    tags = dict(map(parse_tag_argument, tag))
    try:
        timeout_s = parse_seconds(timeout) if timeout else _TIMEOUT_S
    except ValueError:
        timeout_s = 0.0
    if not 0 < timeout_s <= _TIMEOUT_MAX_S:
        expected = f"expected --timeout SECONDS, more than 0 and at most {_TIMEOUT_MAX_S:g}"
        raise UsageError(f"{expected}; got {escape_input(timeout)}")
    try:
        node.ask(name, " ".join(filter(None, words)), tags, timeout_s, on_response, only)
    except ValueError as error:
        raise CommandError(str(error)) from None
    if not responses and only is not None:
        raise CommandError(f"{only} is no member" + (f" with {_format_tag_filters(tag)}" if tag else ""))
    if not responses:
        raise _no_match_error(tag)
    failed = [response for response in responses if response.problem]
    return CommandResult(() if json else tuple(_format_query_failures(failed)), ok=not failed)


def _no_match_error(tag: Sequence[str]) -> CommandError:
    """Return the error for `--tag` filters that match no member, pointing out a likely typo."""
    typo = next(filter(None, map(find_tag_typo, tag)), "")
    return CommandError(f"no member has {_format_tag_filters(tag)}{typo and f': {typo}'}")


def _format_tag_filters(tag: Sequence[str]) -> str:
    """Join `--tag` filters for a message: `role=web and zone=eu`."""
    return " and ".join(map(escape_input, tag))


def _format_query_response(response: QueryResponse) -> list[StyledLine]:
    """Format a response to a query: the member's name or address, then the escaped text."""
    name, text_lines = (
        _responder_name(response),
        [printable(line) for line in response.text.splitlines()] or ["(no text)"],
    )
    lines = (
        [f"{name}: {text_lines[0]}"]
        if len(text_lines) == 1
        else [f"{name}:", *(f"  {line}" for line in text_lines)]
    )
    return [StyledLine(line, DATA) for line in lines]


def _format_query_failures(failed: Iterable[QueryResponse]) -> Iterator[str]:
    """Yield why each member did not respond. More than three with the same reason share two lines."""
    by_problem: dict[str, list[str]] = {}
    for response in failed:
        by_problem.setdefault(escape_text(response.problem), []).append(_responder_name(response))
    for problem, names in by_problem.items():
        listed_names = names if len(names) <= _SAME_FAILURE_MAX else names[:1]
        yield from (f"{name}: {problem}" for name in listed_names)
        if len(names) > len(listed_names):
            yield f"{len(names) - 1} others: the same"


def _responder_name(response: QueryResponse) -> str:
    """Return the responding member's escaped name, or its address if it has none."""
    return escape_text(response.name) or str(response.member)

"""The commands that change the node or its membership: `join`, `state`, `tags`, `block` and others.

Changes that must survive a restart are saved before the command returns. If saving fails, the change still
takes effect and the result carries a warning.
"""

import re
from functools import partial
from time import time

from msgspec.structs import asdict, replace

from gossip.common.presentation.outage_text import list_names
from gossip.common.presentation.phrases import escape_text
from gossip.common.util.typos import did_you_mean, find_similar, find_tag_typo
from gossip.core.text import normalize_text
from gossip.core.wire.address import Address, normalize_host_port
from gossip.server.api import NodeApi
from gossip.server.commands import as_json, as_text, completion
from gossip.server.commands.arguments import parse_tag_argument, resolve_node
from gossip.server.commands.as_text import StyledLine, escape_input, format_state
from gossip.server.commands.overview import list_known_hosts, local_display_name
from gossip.server.commands.registry import (
    ANY,
    CHANGE,
    MAYBE_ONE,
    ONE,
    STATE_RULE,
    CommandError,
    CommandResult,
    UsageError,
    command,
)
from gossip.server.commands.selection_words import find_leading_selection
from gossip.server.problems.listing import list_drain_warnings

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
        warning = as_text.format_unsaved_warning(unsaved)
        lines = [StyledLine(text, ""), *([StyledLine(warning, as_text.BAD)] if unsaved else [])]
    return CommandResult((*lines,), ok=ok, unsaved=unsaved, hint=hint)


def _describe_lifetime(node: NodeApi) -> str:
    """Return a note for a change that only the snapshot would keep, or "" if this node has a snapshot."""
    if node.config.current.node.data_dir:
        return ""
    return "this change lasts until the next restart; to keep such changes, give the node a node.data_dir"


def _require_other_node(node: NodeApi, address: Address, verb: str) -> Address:
    """Return `address`, or raise CommandError if it is the local node's. `verb` names the refused action."""
    if address == node.status().own.address:
        raise CommandError(f"{address} is this node; it can't {verb} itself")
    return address


_join_command = partial(
    _change_command,
    arity=ONE,
    completer=completion.complete_join_target,
    progress="waiting for {} to respond",
    reports="argument",
)


@_join_command("join ADDRESS", "join the cluster of the node at ADDRESS", example="join 127.0.0.1:5002")
def _join(node: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    """Run `join`: pull from the peer, wait for the outcome, and succeed only if it is now a member."""
    report = node.join(_require_other_node(node, _resolve_join_target(node, args[0]), "join"))
    is_member = report.state is not None
    fields = asdict(report) | {"is_member": is_member}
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
    before = node.status().own.state
    own = node.set_state(digit)
    hint = "" if digit == before else f"the new state is visible to all members; type {before} to undo"
    return _change_result(False, format_state(own), {}, hint=hint, unsaved=node.save())


for _digit in range(10):
    _change_command("0 .. 9", "set this node's state", name=str(_digit))(partial(_set_digit, _digit))


@_change_command(
    "state [DIGIT]",
    "show or set this node's state",
    arity=MAYBE_ONE,
    completer=completion.complete_state,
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
    arity=ANY,
    completer=completion.complete_local_tag,
    example="tags role=db zone=",
    reports="settings",
)
def _tags(node: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    """Run `tags`: apply any `KEY=VALUE` changes, then show the local tags and warn of likely mistakes."""
    tags = next(view.tags for view in node.members() if view.is_own)
    changes = dict(map(parse_tag_argument, args))
    if args:
        try:
            tags = node.set_tags(changes)
        except ValueError as error:
            raise CommandError(str(error)) from None
    text_line = as_text.format_tags(tags) or "this node has no tags; tags role=db sets one"
    warnings = [typo for text in args if (typo := find_tag_typo(text, ""))]
    fields: as_json.JsonObject = {"tags": dict(tags), **({"warnings": warnings} if warnings else {})}
    result = _change_result(json, text_line, fields, unsaved=node.save() if args else "")
    warning_lines = [f"warning: {each}" for each in warnings if not json]
    differs_from_settings = any(
        node.config.current.tags.get(name, "") != new for name, new in changes.items()
    )
    note = _describe_lifetime(node) if differs_from_settings else ""
    return replace(result, lines=(*result.lines, *warning_lines), warning=note)


_drain_command = partial(
    _change_command, "[un]drain [REASON]", "take this host out of service, or put it back", reports="node"
)


@_drain_command(name="drain", arity=ANY, example="drain new disk", text_after=0)
def _drain(node: NodeApi, args: list[str]) -> CommandResult:
    """Run `drain`: mark the local host as out of use, with the arguments as the reason.

    Refuse a reason that begins with a selection, because the user probably meant to drain those hosts.
    """
    reason = normalize_text(" ".join(args))
    if selection := find_leading_selection(reason, list_known_hosts(node)):
        raise CommandError(
            f"drain applies only to {local_display_name(node)}; run it in the shell of "
            f"{escape_text(selection)}, or begin the reason with another word"
        )
    node.drain(reason)
    text = f"{local_display_name(node)} is drained; undrain returns it to service"
    result = _change_result(False, text, {}, unsaved=node.save_drain())
    drained_s = node.status().compute_drained_s(time())
    warnings = (
        f"warning: {each}" for each in list_drain_warnings(node.members(), node.blacklist(), drained_s)
    )
    return replace(result, lines=(*result.lines, *warnings, *_describe_neighbours(node)))


def _describe_neighbours(node: NodeApi) -> list[str]:
    """Name the other members at this IP, such as programs with their own nodes. The drain is not theirs."""
    own = node.status().own.address
    here = (view for view in node.members() if view.entry.address.host == own.host)
    names = [escape_text(view.name or view.address) for view in here if view.drained is None]
    advice = "before a shutdown, drain each with --socket, or stop it"
    return [f"still in service at this IP: {list_names(sorted(names))}; {advice}"] if names else []


@_drain_command(name="undrain")
def _undrain(node: NodeApi, args: list[str]) -> CommandResult:
    """Run `undrain`: end a drain, and mention any health check that still fails."""
    node.drain(None)
    own = next(view for view in node.members() if view.is_own)
    still = f", but {escape_text(own.unhealthy_reason)}" if own.unhealthy_reason else ""
    return _change_result(
        False, f"{local_display_name(node)} is no longer drained{still}", {}, unsaved=node.save_drain()
    )


_adversary_command = partial(_change_command, risk="lie to all other members")


@_adversary_command(
    "adversary [on|off|NAME]",
    "show or set the adversarial test strategy",
    arity=MAYBE_ONE,
    completer=completion.complete_strategy,
    help_lists_arguments=True,
    example="adversary on",
    rare=True,
)
def _adversary(node: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    """Run `adversary`: show or set the strategy for adversarial gossip. `on` selects the configured one."""
    strategies = node.strategies()
    strategy = node.status().strategy
    if args:
        strategy = {"on": next(iter(strategies)), "off": None}.get(args[0], args[0])
        if strategy is not None and strategy not in strategies:
            close = find_similar(strategy, strategies)
            hint = f"{did_you_mean(close)} ({_STRATEGIES_HINT})" if close else _STRATEGIES_HINT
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


# Commands that block other nodes.

_block_command = partial(
    _change_command, "[un]block ADDRESS", "ignore a node until you unblock it", arity=ONE, rare=True
)


@_block_command(name="block", completer=completion.complete_block_target, example="block 127.0.0.1:5002")
def _block(node: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    """Run `block`: ignore another node until it is unblocked. Blocking it twice is not an error."""
    address = _require_other_node(node, resolve_node(node, args[0]), "block")
    is_new = node.block(address)
    fields = {"address": str(address), "is_blocked": True, "is_changed": is_new}
    text = f"{address} is {'' if is_new else 'already '}blocked"
    return replace(_change_result(json, text, fields, unsaved=node.save()), warning=_describe_lifetime(node))


@_block_command(
    name="unblock", completer=completion.complete_blacklisted_node, example="unblock 127.0.0.1:5002"
)
def _unblock(node: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    """Run `unblock`: remove an address from the blacklist, or raise CommandError if it is not on it."""
    address = resolve_node(node, args[0], prefer_tombstone=True)
    if not node.unblock(address):
        raise CommandError(f"{address} is not on the blacklist")
    fields = {"address": str(address), "is_blocked": False, "is_changed": True}
    return _change_result(json, f"{address} is off the blacklist", fields, unsaved=node.save())

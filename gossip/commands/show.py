"""The commands that only show something, and those of the shell itself, such as `help` and `quit`."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from fnmatch import fnmatchcase
from functools import partial
from time import time
from typing import Any

from gossip.api import NodeApi
from gossip.commands import as_json, as_text, completion, explain
from gossip.commands.arguments import parse_tag_argument, resolve_node
from gossip.commands.completion import Suggestion
from gossip.commands.line_completion import suggest_command_names
from gossip.commands.registry import (
    ANY,
    GROUPS,
    MAYBE_ONE,
    ONE,
    SHELL,
    Command,
    CommandError,
    CommandOption,
    CommandResult,
    UsageError,
    command,
    find_command,
    sorted_commands,
)
from gossip.core.text import normalize_text, printable
from gossip.core.views import member_text
from gossip.core.views.models import MemberView, filter_former_members, round_seconds
from gossip.core.views.outage_text import count_unnamed_checks, format_more_services, format_outage
from gossip.util.slices import in_slices, yield_if_due
from gossip.util.tables import align_columns
from gossip.util.typos import find_quote_typo, find_tag_typo

_HISTORY_LINES = 20  # what has room on most screens
_STATE = CommandOption(
    "state", "only nodes in this state; repeatable", "DIGIT", tuple("0123456789"), repeatable=True
)
_REVERSE = CommandOption("reverse", "reverse the order")

# Unknown values, and retries that never come, sort last.
_MEMBER_KEYS: dict[str, Callable[[MemberView], Any]] = {
    "address": lambda view: view.entry.address.sort_key,
    "name": lambda view: (not view.name, view.name or ""),
    "state": lambda view: view.state,
    "age": lambda view: view.age_s,
    "contact": lambda view: 0.0 if view.is_own else math.inf if view.contact_s is None else view.contact_s,
    "round-trip": lambda view: math.inf if view.round_trip_s is None else view.round_trip_s,
    "failures": lambda view: view.failures,
}
_TIME_COLUMNS = ("age", "contact", "round-trip")  # which only --times shows
_BLACKLIST_KEYS: dict[str, Callable[[MemberView], Any]] = {
    "address": _MEMBER_KEYS["address"],
    "status": lambda row: (row.status, row.blacklisted),
    "since": lambda row: row.gone_s,
    "retry": lambda row: math.inf if row.retry_in_s is None else row.retry_in_s,
    "retries": lambda row: row.retries,
}


@command("!", "list the table in CSV: ip:port,timestamp,state")
def _csv(console: NodeApi, args: list[str]) -> CommandResult:
    return CommandResult(tuple(view.entry.line.decode("ascii") for view in in_slices(console.members())))


@command(
    "table",
    "list the table: ip:port --> state (same as ?)",
    options=(_STATE,),
    rare=True,
    example="table --state 7",
)
@command("?", "list the table: ip:port --> state", options=(_STATE,), rare=True)
def _table(
    console: NodeApi, args: list[str], *, state: Sequence[str] = (), json: bool = False
) -> CommandResult:
    entries = [view.entry for view in in_slices(_filter_by_state(console.members(), state))]
    if json:
        return CommandResult((as_json.encode_line([*map(as_json.entry_fields, entries)]),))
    return CommandResult(tuple(map(as_text.format_state, in_slices(entries))))


@command(
    "members [NAME|KEY=VALUE ...]",
    "show who is there, and who died or left",
    takes=ANY,
    arguments=completion.complete_name_or_tag,
    options=(
        _STATE,
        CommandOption(
            "name",
            "only nodes with this name; * stands for any text",
            "NAME",
            completer=completion.complete_member_name,
        ),
        CommandOption(
            "tag",
            "only nodes with this tag; repeatable, * stands for any text",
            "KEY=VALUE",
            repeatable=True,
            completer=completion.complete_member_tag,
        ),
        CommandOption("suspect", "only members whose last pull failed"),
        CommandOption("alive", "without those that died or left"),
        CommandOption("gone", "only those that died or left"),
        CommandOption("times", "ages, last contacts and round-trips instead of tags"),
        CommandOption("sort", "smallest or most recent first", "KEY", tuple(_MEMBER_KEYS)),
        _REVERSE,
    ),
    example="members --tag role=web --alive",
)
def _members(
    console: NodeApi,
    args: list[str],
    *,
    state: Sequence[str] = (),
    name: str = "",
    tag: Sequence[str] = (),
    suspect: bool = False,
    alive: bool = False,
    gone: bool = False,
    times: bool = False,
    sort: str = "",
    reverse: bool = False,
    json: bool = False,
) -> CommandResult:
    if alive and gone:
        raise UsageError("--alive and --gone leave nobody")
    members = [] if gone else list(console.members())
    members += [] if alive else filter_former_members(console.blacklist())
    namesakes = as_text.format_name_conflicts(members)
    members = [view for view in _filter_by_state(members, state) if view.failures or not suspect]
    members = [
        view
        for view in in_slices(members)
        if not name or _matches_pattern(view.name or "", normalize_text(name))
    ]
    for key, value in map(parse_tag_argument, tag):
        members = [view for view in in_slices(members) if _has_tag(view, key, value)]
    for text in map(normalize_text, args):
        members = _select_members(members, text) or [
            view for view in in_slices(members) if as_text.format_health(view).startswith(text)
        ]
    if not members and (slip := next(filter(None, [find_quote_typo(name), *map(find_tag_typo, tag)]), "")):
        wanted = " and ".join(map(as_text.escape_input, filter(None, [name, *tag])))
        raise UsageError(f"no member has {wanted}: {slip}")
    yield_if_due()
    if sort:
        members.sort(key=_MEMBER_KEYS[sort])
    elif not json:
        members.sort(key=as_text.urgency_key)
    if reverse:
        members.reverse()
    yield_if_due()
    if json:
        return CommandResult((as_json.encode_members(members),))
    if not members:
        return CommandResult(("no member matches",))
    return CommandResult(
        (*as_text.format_member_table(members, has_times=times or sort in _TIME_COLUMNS), *namesakes)
    )


@command(
    "explain ADDRESS",
    "tell how a node is, since when and why",
    takes=ONE,
    arguments=completion.complete_known_node,
    options=(CommandOption("records", "what this node heard of it, and from whom"),),
    example="explain 127.0.0.1:5002",
)
def _explain(
    console: NodeApi, args: list[str], *, records: bool = False, json: bool = False
) -> CommandResult:
    found = console.explain(resolve_node(console, args[0]))
    among = explain.outage_condition(console, found)
    if json:
        return CommandResult((as_json.encode_line(explain.report_fields(found, among)),))
    return CommandResult(
        tuple(explain.format_provenance(found) if records else explain.format_report(found, among))
    )


@command(
    "history [NAME ...]",
    "tell what happened within the last day",
    takes=ANY,
    arguments=completion.complete_name_or_tag,
    options=(CommandOption("all", f"not only the last {_HISTORY_LINES}"),),
    example="history role=web",
)
def _history(console: NodeApi, args: list[str], *, all: bool = False, json: bool = False) -> CommandResult:
    everyone, found = [*console.members(), *filter_former_members(console.blacklist())], list(console.history)
    for text in map(normalize_text, args):
        named = {view.entry.address for view in _select_members(everyone, text)}
        found = [
            each for each in found if each.member in named or text in member_text.format_history_entry(each)
        ]
    if json:
        rows = [
            {"address": str(each.member), "name": each.name or None, **explain.history_entry_fields(each)}
            for each in found
        ]
        return CommandResult((as_json.encode_line(rows),))
    if not found:
        return CommandResult(("nothing that this node knows of",))
    latest = found if all else found[-_HISTORY_LINES:]
    earlier = f"({len(found) - len(latest)} more before; --all shows them)"
    return CommandResult(
        (*([earlier] if len(found) > len(latest) else []), *explain.format_history(latest, everyone))
    )


@command(
    "trace ADDRESS",
    "show events about an address live, until Ctrl-C",
    takes=ONE,
    arguments=completion.complete_known_node,
    options=(CommandOption("json", "one line of JSON per event, as in the log"),),
    rare=True,
    example="trace 127.0.0.1:5002",
)
def _trace(console: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    found = resolve_node(console, args[0])
    present = () if json else (explain.format_report(console.explain(found))[0],)
    return CommandResult(present, opens=f"trace {found}{' --json' if json else ''}")


@command(
    "status",
    "show the node in one line, and what is wrong",
    options=(CommandOption("brief", "only the line that is under a prompt"),),
    example="status --json",
)
def _status(console: NodeApi, args: list[str], *, brief: bool = False, json: bool = False) -> CommandResult:
    now = console.status()
    if brief and not json:
        return CommandResult((as_text.format_toolbar(now),))
    outages = [] if brief else explain.read_cluster_state(console, time()).outages
    if json:
        in_plain = console.plaintext_members()
        fields = {
            **as_json.status_fields(now),
            "is_called": now.is_reachable,
            "is_cut_off": now.is_partitioned,
            "clock_ahead_s": round_seconds(now.clock_ahead_s),
            "failing_sinks": console.failing_sinks,
            "unsaved": console.save_error or None,
            "secrets": console.secrets,
            "refused": console.certificate_problem(),
            "in_plain_text": None if in_plain is None else [*map(str, in_plain)],
            "outages": [
                {
                    "is": each.kind,
                    "service": each.service or None,
                    "place": each.failure_domain or None,
                    "since": int(each.since),
                    "why": each.reason,
                    "machines": [view.address for view in each.hosts],
                    "sentence": format_outage(each),
                }
                for each in outages
            ],
        }
        return CommandResult((as_json.encode_line(fields),))
    unsaved = console.save_error and f"a restart undoes changes, as none can be saved: {console.save_error}"
    said = [
        console.certificate_problem() or "",
        *map(format_outage, outages),
        format_more_services(count_unnamed_checks(outages)),
    ]
    said += [] if brief else [printable(unsaved)]
    wrong = [as_text.StyledLine(each, as_text.BAD) for each in said if each]
    return CommandResult((as_text.format_toolbar(now, has_round=True), *wrong))


@command(
    "checks", "make this machine's checks now, and show what fails", rare=True, doing="making the checks"
)
def _checks(console: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    found = console.run_health_checks()
    if json:
        return CommandResult((as_json.encode_line(dict(found)),))
    rows = [
        (name, "ok" if why is None else f"fails: {as_text.escape_text(why)}") for name, why in found.items()
    ]
    return CommandResult(
        tuple(align_columns(rows)) or ("this machine has no checks; [checks] in the settings has them",)
    )


@command(
    "watch [NAME|KEY=VALUE]",
    "show the node live, in full screen",
    takes=MAYBE_ONE,
    arguments=completion.complete_name_or_tag,
    example="watch role=web",
)
def _watch(console: NodeApi, args: list[str]) -> CommandResult:
    return CommandResult(opens=" ".join(["watch", *args]))


@command(
    "blacklist",
    "show whom this node ignores, and until when",
    options=(
        CommandOption("blocked", "only nodes blocked by hand"),
        CommandOption("sort", "smallest, most recent or soonest first", "KEY", tuple(_BLACKLIST_KEYS)),
        _REVERSE,
    ),
    example="blacklist --sort retry",
)
def _blacklist(
    console: NodeApi,
    args: list[str],
    *,
    blocked: bool = False,
    sort: str = "",
    reverse: bool = False,
    json: bool = False,
) -> CommandResult:
    rows = [row for row in console.blacklist() if row.retry_in_s is None or not blocked]
    if sort:
        rows.sort(key=_BLACKLIST_KEYS[sort])
    if reverse:
        rows.reverse()
    if json:
        return CommandResult((as_json.encode_line([*map(as_json.tombstone_fields, rows)]),))
    if blocked and not rows:
        return CommandResult(("no node is blocked by hand",))
    return CommandResult(tuple(as_text.format_blacklist_table(rows)))


def _select_members(members: Sequence[MemberView], text: str) -> list[MemberView]:
    """Return who has this tag, name, address or port, or else the text in the name or IP."""
    if "=" in text:
        key, value = parse_tag_argument(text)
        return [view for view in in_slices(members) if _has_tag(view, key, value)]

    def is_called(view: MemberView) -> bool:
        address = view.entry.address
        return _matches_pattern(view.name or "", text) or text in (
            view.address,
            address.host,
            str(address.port),
        )

    is_ip = any(mark in text for mark in ".:")  # a digit alone isn't a part of one
    return [view for view in in_slices(members) if is_called(view)] or [
        view for view in in_slices(members) if text in (view.name or "") or (is_ip and text in view.address)
    ]


def _filter_by_state(members: Iterable[MemberView], states: Sequence[str]) -> list[MemberView]:
    return [view for view in members if not states or str(view.state) in states]


def _has_tag(view: MemberView, key: str, value: str) -> bool:
    return _matches_pattern(view.tags[key], value) if key in view.tags else not value


def _matches_pattern(text: str, pattern: str) -> bool:
    return fnmatchcase(text, pattern.replace("[", "[[]"))


# The commands of the shell itself.

_SHORT = "one character"
_MORE = "more"  # the second page of `help`

_shell_command = partial(command, group=SHELL)


@_shell_command(
    "help [COMMAND|more]",
    "list the commands, or explain one",
    takes=MAYBE_ONE,
    arguments=lambda console, before: [*suggest_command_names(), Suggestion(_MORE, "the other commands")],
    example="help members",
)
def _help(console: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    is_more = args == [_MORE]
    shown = [find_command(args[0])] if args and not is_more else sorted_commands()
    if json:
        return CommandResult((as_json.encode_line([_command_fields(found) for found in shown]),))
    if is_more or not args:
        hint = "help COMMAND explains one; Tab completes"
        lines = _format_command_list(is_more=is_more)
        return CommandResult((*lines, hint if is_more else f"help {_MORE} lists the rest; {hint}"))
    return CommandResult(
        (f"{shown[0].usage}  {shown[0].summary}", *_format_command_details(console, shown[0]))
    )


def _format_command_list(*, is_more: bool) -> list[str]:
    """List the everyday commands in groups, or else the rare ones and those of one character.

    Each list fits a terminal of 24 lines and 80 columns.
    """
    # By usage, so that the ten digits are one line.
    grouped: dict[str, dict[str, str]] = {group: {} for group in (*GROUPS, _SHORT)}
    for found in sorted_commands():
        is_short = len(found.name) == 1
        if (found.rare or is_short) is is_more:
            grouped[_SHORT if is_short else found.group][found.usage] = found.summary
    rows = []
    for group, members in grouped.items():
        rows += [(f"{group}:", "")] if members else []
        rows += [(f"  {usage}", summary) for usage, summary in members.items()]
    return [
        as_text.StyledLine(line, "" if line.startswith(" ") else as_text.HEADER)
        for line in align_columns(rows)
    ]


def _format_command_details(console: NodeApi, found: Command) -> list[str]:
    rows = [
        (f"  {option.usage}", ": ".join(filter(None, [option.description, ", ".join(option.choices)])))
        for option in found.options
    ]
    if found.explained and found.arguments is not None:
        rows += [(f"  {offer.text}", offer.description) for offer in found.arguments(console, ())]
    return [*align_columns(rows), *([f"example: {found.example}"] if found.example else [])]


def _command_fields(found: Command) -> dict[str, Any]:
    options = [
        {"name": f"--{option.name}", "meaning": option.description, "choices": option.choices}
        for option in found.options
    ]
    named = {"name": found.name, "usage": found.usage, "summary": found.summary}
    return {**named, "options": options, "example": found.example or None}


_quit_command = partial(_shell_command, "quit, exit", "leave the shell; stops the node unless attached")


@_shell_command(
    "stop",
    "stop the node, even from an attached shell",
    rare=True,
    risk="stop",
    doing="waiting until it has stopped",
)
@_shell_command("q", "same as quit")
@_quit_command(name="exit")
@_quit_command(name="quit")
def _quit(console: NodeApi, args: list[str]) -> CommandResult:
    console.stop()
    return CommandResult(stop=True)


_shell_command("clear", "clear the screen", rare=True)(lambda console, args: CommandResult(opens="clear"))


@_shell_command("detach", "leave an attached shell; the node runs on", rare=True)
def _detach(console: NodeApi, args: list[str]) -> CommandResult:
    raise CommandError("this shell belongs to the node; quit leaves it and stops the node")

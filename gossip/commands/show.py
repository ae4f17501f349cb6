"""The commands that only show something, and those of the shell itself, such as `help` and `quit`."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from fnmatch import fnmatchcase
from functools import partial
from time import time
from typing import Any

from gossip.api import Console
from gossip.commands import as_json, as_text, completion, explain
from gossip.commands.arguments import known, tag_option
from gossip.commands.completion import Candidate
from gossip.commands.line_completion import command_names
from gossip.commands.registry import (
    ANY,
    GROUPS,
    MAYBE_ONE,
    ONE,
    SHELL,
    Command,
    CommandError,
    Option,
    Result,
    UsageError,
    command,
    find,
    listed,
)
from gossip.core.text import clean, printable
from gossip.core.views import member_text
from gossip.core.views.models import MemberView, former, seconds
from gossip.core.views.outage_text import more_services, sentence, unnamed
from gossip.util.slices import in_slices, pause
from gossip.util.tables import aligned
from gossip.util.typos import slip_in_tag, slip_in_text

_LATEST = 20  # what has room on most screens
_STATE = Option("state", "only nodes in this state; repeatable", "DIGIT", tuple("0123456789"), many=True)
_REVERSE = Option("reverse", "reverse the order")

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
_TIMES = ("age", "contact", "round-trip")  # which only --times shows
_BLACKLIST_KEYS: dict[str, Callable[[MemberView], Any]] = {
    "address": _MEMBER_KEYS["address"],
    "status": lambda row: (row.status, row.blacklisted),
    "since": lambda row: row.gone_s,
    "retry": lambda row: math.inf if row.retry_in_s is None else row.retry_in_s,
    "retries": lambda row: row.retries,
}


@command("!", "list the table in CSV: ip:port,timestamp,state")
def _csv(console: Console, args: list[str]) -> Result:
    return Result(tuple(view.entry.line.decode("ascii") for view in in_slices(console.members())))


@command(
    "table",
    "list the table: ip:port --> state (same as ?)",
    options=(_STATE,),
    rare=True,
    example="table --state 7",
)
@command("?", "list the table: ip:port --> state", options=(_STATE,), rare=True)
def _table(console: Console, args: list[str], *, state: Sequence[str] = (), json: bool = False) -> Result:
    entries = [view.entry for view in in_slices(_in_state(console.members(), state))]
    if json:
        return Result((as_json.line([*map(as_json.entry, entries)]),))
    return Result(tuple(map(as_text.state_line, in_slices(entries))))


@command(
    "members [NAME|KEY=VALUE ...]",
    "show who is there, and who died or left",
    takes=ANY,
    arguments=completion.names_and_tags,
    options=(
        _STATE,
        Option("name", "only nodes with this name; * stands for any text", "NAME", offers=completion.names),
        Option(
            "tag",
            "only nodes with this tag; repeatable, * stands for any text",
            "KEY=VALUE",
            many=True,
            offers=completion.tags_of_members,
        ),
        Option("suspect", "only members whose last pull failed"),
        Option("alive", "without those that died or left"),
        Option("gone", "only those that died or left"),
        Option("times", "ages, last contacts and round-trips instead of tags"),
        Option("sort", "smallest or most recent first", "KEY", tuple(_MEMBER_KEYS)),
        _REVERSE,
    ),
    example="members --tag role=web --alive",
)
def _members(
    console: Console,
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
) -> Result:
    if alive and gone:
        raise UsageError("--alive and --gone leave nobody")
    members = [] if gone else list(console.members())
    members += [] if alive else former(console.blacklist())
    namesakes = as_text.shared_names(members)
    members = [view for view in _in_state(members, state) if view.failures or not suspect]
    members = [view for view in in_slices(members) if not name or _matches(view.name or "", clean(name))]
    for key, value in map(tag_option, tag):
        members = [view for view in in_slices(members) if _has_tag(view, key, value)]
    for text in map(clean, args):
        members = _named(members, text) or [
            view for view in in_slices(members) if as_text.health(view).startswith(text)
        ]
    if not members and (slip := next(filter(None, [slip_in_text(name), *map(slip_in_tag, tag)]), "")):
        wanted = " and ".join(map(as_text.typed, filter(None, [name, *tag])))
        raise UsageError(f"no member has {wanted}: {slip}")
    pause()
    if sort:
        members.sort(key=_MEMBER_KEYS[sort])
    elif not json:
        members.sort(key=as_text.urgency)
    if reverse:
        members.reverse()
    pause()
    if json:
        return Result((as_json.members(members),))
    if not members:
        return Result(("no member matches",))
    return Result((*as_text.member_table(members, has_times=times or sort in _TIMES), *namesakes))


@command(
    "explain ADDRESS",
    "tell how a node is, since when and why",
    takes=ONE,
    arguments=completion.known_nodes,
    options=(Option("records", "what this node heard of it, and from whom"),),
    example="explain 127.0.0.1:5002",
)
def _explain(console: Console, args: list[str], *, records: bool = False, json: bool = False) -> Result:
    found = console.explain(known(console, args[0]))
    among = explain.among(console, found)
    if json:
        return Result((as_json.line(explain.fields(found, among)),))
    return Result(tuple(explain.records(found) if records else explain.story(found, among)))


@command(
    "history [NAME ...]",
    "tell what happened within the last day",
    takes=ANY,
    arguments=completion.names_and_tags,
    options=(Option("all", f"not only the last {_LATEST}"),),
    example="history role=web",
)
def _history(console: Console, args: list[str], *, all: bool = False, json: bool = False) -> Result:
    everyone, found = [*console.members(), *former(console.blacklist())], list(console.history)
    for text in map(clean, args):
        named = {view.entry.address for view in _named(everyone, text)}
        found = [each for each in found if each.member in named or text in member_text.what(each)]
    if json:
        rows = [
            {"address": str(each.member), "name": each.name or None, **explain.happening(each)}
            for each in found
        ]
        return Result((as_json.line(rows),))
    if not found:
        return Result(("nothing that this node knows of",))
    latest = found if all else found[-_LATEST:]
    earlier = f"({len(found) - len(latest)} more before; --all shows them)"
    return Result((*([earlier] if len(found) > len(latest) else []), *explain.happened(latest, everyone)))


@command(
    "trace ADDRESS",
    "show events about an address live, until Ctrl-C",
    takes=ONE,
    arguments=completion.known_nodes,
    options=(Option("json", "one line of JSON per event, as in the log"),),
    rare=True,
    example="trace 127.0.0.1:5002",
)
def _trace(console: Console, args: list[str], *, json: bool = False) -> Result:
    found = known(console, args[0])
    present = () if json else (explain.story(console.explain(found))[0],)
    return Result(present, opens=f"trace {found}{' --json' if json else ''}")


@command(
    "status",
    "show the node in one line, and what is wrong",
    options=(Option("brief", "only the line that is under a prompt"),),
    example="status --json",
)
def _status(console: Console, args: list[str], *, brief: bool = False, json: bool = False) -> Result:
    now = console.status()
    if brief and not json:
        return Result((as_text.toolbar(now),))
    outages = [] if brief else explain.now_of(console, time()).outages
    if json:
        in_plain = console.in_plain_text()
        fields = {
            **as_json.status(now),
            "is_called": now.is_called,
            "is_cut_off": now.is_cut_off,
            "clock_ahead_s": seconds(now.clock_ahead_s),
            "failing_sinks": console.failing_sinks,
            "unsaved": console.unsaved or None,
            "secrets": console.secrets,
            "refused": console.why_refused(),
            "in_plain_text": None if in_plain is None else [*map(str, in_plain)],
            "outages": [
                {
                    "is": each.how,
                    "service": each.service or None,
                    "place": each.place or None,
                    "since": int(each.since),
                    "why": each.why,
                    "machines": [view.address for view in each.machines],
                    "sentence": sentence(each),
                }
                for each in outages
            ],
        }
        return Result((as_json.line(fields),))
    unsaved = console.unsaved and f"a restart undoes changes, as none can be saved: {console.unsaved}"
    said = [console.why_refused() or "", *map(sentence, outages), more_services(unnamed(outages))]
    said += [] if brief else [printable(unsaved)]
    wrong = [as_text.Line(each, as_text.BAD) for each in said if each]
    return Result((as_text.toolbar(now, has_round=True), *wrong))


@command(
    "checks", "make this machine's checks now, and show what fails", rare=True, doing="making the checks"
)
def _checks(console: Console, args: list[str], *, json: bool = False) -> Result:
    found = console.try_checks()
    if json:
        return Result((as_json.line(dict(found)),))
    rows = [(name, "ok" if why is None else f"fails: {as_text.shown(why)}") for name, why in found.items()]
    return Result(tuple(aligned(rows)) or ("this machine has no checks; [checks] in the settings has them",))


@command(
    "watch [NAME|KEY=VALUE]",
    "show the node live, in full screen",
    takes=MAYBE_ONE,
    arguments=completion.names_and_tags,
    example="watch role=web",
)
def _watch(console: Console, args: list[str]) -> Result:
    return Result(opens=" ".join(["watch", *args]))


@command(
    "blacklist",
    "show whom this node ignores, and until when",
    options=(
        Option("blocked", "only nodes blocked by hand"),
        Option("sort", "smallest, most recent or soonest first", "KEY", tuple(_BLACKLIST_KEYS)),
        _REVERSE,
    ),
    example="blacklist --sort retry",
)
def _blacklist(
    console: Console,
    args: list[str],
    *,
    blocked: bool = False,
    sort: str = "",
    reverse: bool = False,
    json: bool = False,
) -> Result:
    rows = [row for row in console.blacklist() if row.retry_in_s is None or not blocked]
    if sort:
        rows.sort(key=_BLACKLIST_KEYS[sort])
    if reverse:
        rows.reverse()
    if json:
        return Result((as_json.line([*map(as_json.blacklisted, rows)]),))
    if blocked and not rows:
        return Result(("no node is blocked by hand",))
    return Result(tuple(as_text.blacklist_table(rows)))


def _named(members: Sequence[MemberView], text: str) -> list[MemberView]:
    """Return who has this tag, name, address or port, or else the text in the name or IP."""
    if "=" in text:
        key, value = tag_option(text)
        return [view for view in in_slices(members) if _has_tag(view, key, value)]

    def is_called(view: MemberView) -> bool:
        address = view.entry.address
        return _matches(view.name or "", text) or text in (view.address, address.host, str(address.port))

    is_ip = any(mark in text for mark in ".:")  # a digit alone isn't a part of one
    return [view for view in in_slices(members) if is_called(view)] or [
        view for view in in_slices(members) if text in (view.name or "") or (is_ip and text in view.address)
    ]


def _in_state(members: Iterable[MemberView], states: Sequence[str]) -> list[MemberView]:
    return [view for view in members if not states or str(view.state) in states]


def _has_tag(view: MemberView, key: str, value: str) -> bool:
    return _matches(view.tags[key], value) if key in view.tags else not value


def _matches(text: str, pattern: str) -> bool:
    return fnmatchcase(text, pattern.replace("[", "[[]"))


# The commands of the shell itself.

_SHORT = "one character"
_MORE = "more"  # the second page of `help`

_shell = partial(command, group=SHELL)


@_shell(
    "help [COMMAND|more]",
    "list the commands, or explain one",
    takes=MAYBE_ONE,
    arguments=lambda console, before: [*command_names(), Candidate(_MORE, "the other commands")],
    example="help members",
)
def _help(console: Console, args: list[str], *, json: bool = False) -> Result:
    is_more = args == [_MORE]
    shown = [find(args[0])] if args and not is_more else listed()
    if json:
        return Result((as_json.line([_fields(found) for found in shown]),))
    if is_more or not args:
        hint = "help COMMAND explains one; Tab completes"
        lines = _listing(is_more=is_more)
        return Result((*lines, hint if is_more else f"help {_MORE} lists the rest; {hint}"))
    return Result((f"{shown[0].usage}  {shown[0].summary}", *_explained(console, shown[0])))


def _listing(*, is_more: bool) -> list[str]:
    """List the everyday commands in groups, or else the rare ones and those of one character.

    Each list fits a terminal of 24 lines and 80 columns.
    """
    # By usage, so that the ten digits are one line.
    grouped: dict[str, dict[str, str]] = {group: {} for group in (*GROUPS, _SHORT)}
    for found in listed():
        is_short = len(found.name) == 1
        if (found.rare or is_short) is is_more:
            grouped[_SHORT if is_short else found.group][found.usage] = found.summary
    rows = []
    for group, members in grouped.items():
        rows += [(f"{group}:", "")] if members else []
        rows += [(f"  {usage}", summary) for usage, summary in members.items()]
    return [as_text.Line(line, "" if line.startswith(" ") else as_text.HEADER) for line in aligned(rows)]


def _explained(console: Console, found: Command) -> list[str]:
    rows = [
        (f"  {option.usage}", ": ".join(filter(None, [option.meaning, ", ".join(option.choices)])))
        for option in found.options
    ]
    if found.explained and found.arguments is not None:
        rows += [(f"  {offer.text}", offer.meaning) for offer in found.arguments(console, ())]
    return [*aligned(rows), *([f"example: {found.example}"] if found.example else [])]


def _fields(found: Command) -> dict[str, Any]:
    options = [
        {"name": f"--{option.name}", "meaning": option.meaning, "choices": option.choices}
        for option in found.options
    ]
    named = {"name": found.name, "usage": found.usage, "summary": found.summary}
    return {**named, "options": options, "example": found.example or None}


_leaves = partial(_shell, "quit, exit", "leave the shell; stops the node unless attached")


@_shell(
    "stop",
    "stop the node, even from an attached shell",
    rare=True,
    risk="stop",
    doing="waiting until it has stopped",
)
@_shell("q", "same as quit")
@_leaves(name="exit")
@_leaves(name="quit")
def _quit(console: Console, args: list[str]) -> Result:
    console.stop()
    return Result(stop=True)


_shell("clear", "clear the screen", rare=True)(lambda console, args: Result(opens="clear"))


@_shell("detach", "leave an attached shell; the node runs on", rare=True)
def _detach(console: Console, args: list[str]) -> Result:
    raise CommandError("this shell belongs to the node; quit leaves it and stops the node")

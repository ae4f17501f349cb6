"""The commands that change something, and what a user sends to other nodes: `event` and `ask`."""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial

from msgspec.structs import replace

from gossip.api import Answer, Console, Tuned
from gossip.commands import as_json, as_text, completion
from gossip.commands.arguments import known, tag_option
from gossip.commands.as_text import DATA, Line, shown, state_line, typed
from gossip.commands.overview import own_title
from gossip.commands.registry import (
    ANY,
    CHANGE,
    MAYBE_ONE,
    ONE,
    SOME,
    STATE_RULE,
    Command,
    CommandError,
    Option,
    Result,
    UsageError,
    command,
    register,
)
from gossip.config.lint import doubts
from gossip.config.loader import SETTINGS, listed
from gossip.config.setting_types import read_seconds
from gossip.core.redaction import setting_text, without_secrets
from gossip.core.text import clean, count, printable
from gossip.core.user_messages import RETIRE, UNKNOWN
from gossip.core.views.models import seconds
from gossip.core.wire.address import Address, tidy
from gossip.core.wire.record import has_tags, tags_problem, with_tags
from gossip.util.typos import slip_in_tag

_RETIRE_S = 5.0
_TIMEOUT_S = 5.0
_TIMEOUT_MAX_S = 600.0
_ALIKE_MAX = 3  # members that gave no answer for the same reason have a line each
_HOST = re.compile(r"[a-z0-9_.-]*[a-z][a-z0-9_.-]*(:[0-9]+)?", re.ASCII | re.IGNORECASE)
_STRATEGIES_HINT = "help adversary lists the strategies"

_changes = partial(command, group=CHANGE)


def _answer(
    json: bool, text: str, fields: as_json.Fields, *, ok: bool = True, unsaved: str = "", hint: str = ""
) -> Result:
    """Return a text or a line of JSON. Either says so if a restart would undo the change."""
    if json:
        lines = [as_json.line(fields | ({"unsaved": unsaved} if unsaved else {}))]
    else:
        careful = f"careful: a restart undoes this, until it can be saved: {printable(unsaved)}"
        lines = [Line(text, ""), *([Line(careful, as_text.BAD)] if unsaved else [])]
    return Result((*lines,), ok=ok, unsaved=unsaved, hint=hint)


def _other(console: Console, found: Address, verb: str) -> Address:
    if found == console.status().own.address:
        raise CommandError(f"{found} is this node; it can't {verb} itself")
    return found


_joins = partial(
    _changes, takes=ONE, arguments=completion.to_join, doing="calling {}, which hasn't answered yet"
)


@_joins("join ADDRESS", "join a node, or blacklist it if that fails", example="join 127.0.0.1:5002")
def _join(console: Console, args: list[str], *, json: bool = False) -> Result:
    report = console.join(_other(console, _newcomer(console, args[0]), "join"))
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
    return _answer(json, as_text.join_report(report), fields, ok=is_in, unsaved=unsaved)


_joins("+IP:PORT", "same as join", name="+")(lambda console, args: _join(console, args))


def _newcomer(console: Console, text: str) -> Address:
    """Return the address of a known node, or of one that only a name server knows."""
    try:
        return known(console, text)
    except UsageError:
        found = console.resolve(tidy(text)) if _HOST.fullmatch(text) else None
        if found is None:
            raise
        return found


# What this node says about itself.


def _set_digit(digit: int, console: Console, args: list[str]) -> Result:
    before, own = console.status().own.state, console.set_state(digit)
    hint = "" if digit == before else f"all members see that state now; {before} takes it back"
    return _answer(False, state_line(own), {}, hint=hint, unsaved=console.save())


for _digit in range(10):
    register(
        Command(str(_digit), "0 .. 9", "set this node's state", partial(_set_digit, _digit), group=CHANGE)
    )


@_changes(
    "state [DIGIT]",
    "show or set this node's state",
    takes=MAYBE_ONE,
    arguments=completion.digits,
    example="state 7",
)
def _state(console: Console, args: list[str], *, json: bool = False) -> Result:
    if args and (len(args[0]) != 1 or args[0] not in "0123456789"):
        raise UsageError(f"{STATE_RULE}, not {typed(args[0])}")
    own = console.set_state(int(args[0])) if args else console.status().own
    unsaved = console.save() if args else ""
    return _answer(json, state_line(own), as_json.entry(own), unsaved=unsaved)


@_changes(
    "tags [KEY=VALUE ...]",
    "show or set this node's tags; KEY= removes one",
    takes=ANY,
    arguments=completion.tags,
    example="tags role=db zone=",
)
def _tags(console: Console, args: list[str], *, json: bool = False) -> Result:
    tags, name = next((view.tags, view.name or "") for view in console.members() if view.is_own)
    if args:
        changes = dict(tag_option(text, "expected KEY=VALUE, or KEY= to remove a tag") for text in args)
        problem = tags_problem(with_tags(tags, changes), name)
        if problem:
            raise CommandError(problem)
        tags = console.set_tags(changes)
    shown = as_text.tags_text(tags) or "this node has no tags; tags role=db sets one"
    answer = _answer(json, shown, {"tags": dict(tags)}, unsaved=console.save() if args else "")
    careful = [f"careful: {slip}" for slip in map(slip_in_tag, args) if slip and not json]
    return replace(answer, lines=(*answer.lines, *careful))


_drains = partial(_changes, "[un]drain [REASON]", "keep this machine out of use, or use it again")


@_drains(name="drain", takes=ANY, example="drain new disk", has_text=True)
def _drain(console: Console, args: list[str]) -> Result:
    why = clean(" ".join(args))
    others = [view for view in console.members() if not view.is_own]
    if why and any(why in (view.name, view.address) for view in others):
        raise CommandError(f"drain is for {own_title(console)} alone; type it in the shell of {shown(why)}")
    console.drain(why)
    if all(view.drained is None for view in console.members() if view.is_own):
        console.drain(None)
        raise CommandError("the tags leave no room to tell others of it; `tags KEY=` takes one away")
    return _answer(False, f"{own_title(console)} is drained; undrain ends that", {}, unsaved=console.save())


@_drains(name="undrain")
def _undrain(console: Console, args: list[str]) -> Result:
    console.drain(None)
    own = next(view for view in console.members() if view.is_own)
    still = f", but {shown(own.ill)}" if own.ill else ""
    return _answer(False, f"{own_title(console)} is no longer drained{still}", {}, unsaved=console.save())


_lies = partial(_changes, risk="lie to all other members")


@_lies(
    "adversary [on|off|NAME]",
    "show or set how this node lies",
    takes=MAYBE_ONE,
    arguments=completion.adversaries,
    explained=True,
    example="adversary on",
    rare=True,
)
def _adversary(console: Console, args: list[str], *, json: bool = False) -> Result:
    known, strategy = console.strategies(), console.status().strategy
    if args:
        strategy = {"on": next(iter(known)), "off": None}.get(args[0], args[0])
        if strategy is not None and strategy not in known:
            close = difflib.get_close_matches(strategy[:40], known, 1)
            hint = f"did you mean {close[0]}? ({_STRATEGIES_HINT})" if close else _STRATEGIES_HINT
            raise UsageError(f"no such strategy: {typed(strategy)}; {hint}")
        refusal = console.set_adversary(strategy)
        if refusal is not None:
            raise CommandError(f"refused: expected {refusal}")
    text = "adversarial gossip off" if strategy is None else f"adversarial gossip on: {shown(strategy)}"
    named = [{"name": name, "summary": summary} for name, summary in known.items()]
    fields = {"strategy": strategy, "strategies": named}
    return _answer(json, text if args else f"{text}; {_STRATEGIES_HINT}", fields)


_lies("Y, N", "same as adversary on and off", name="Y")(lambda console, args: _adversary(console, ["on"]))
_changes("Y, N", "same as adversary on and off", name="N")(lambda console, args: _adversary(console, ["off"]))


# Whom it ignores, and whom all forget.

_blocks = partial(_changes, "[un]block ADDRESS", "ignore a node until you unblock it", takes=ONE, rare=True)


@_blocks(name="block", arguments=completion.to_block, example="block 127.0.0.1:5002")
def _block(console: Console, args: list[str], *, json: bool = False) -> Result:
    found = _other(console, known(console, args[0]), "block")
    is_new = console.block(found)
    fields = {"address": str(found), "is_blocked": True, "is_changed": is_new}
    return _answer(json, f"{found} is {'' if is_new else 'already '}blocked", fields, unsaved=console.save())


@_blocks(name="unblock", arguments=completion.blacklisted, example="unblock 127.0.0.1:5002")
def _unblock(console: Console, args: list[str], *, json: bool = False) -> Result:
    found = known(console, args[0], is_gone=True)
    if not console.unblock(found):
        raise CommandError(f"{found} is not on the blacklist")
    fields = {"address": str(found), "is_blocked": False, "is_changed": True}
    return _answer(json, f"{found} is off the blacklist", fields, unsaved=console.save())


@_changes(
    "retire MEMBER",
    "let all nodes forget a dead machine",
    takes=ONE,
    arguments=completion.blacklisted,
    example="retire 127.0.0.1:5009",
    doing="asking all nodes to forget {}",
)
def _retire(console: Console, args: list[str]) -> Result:
    found = _other(console, known(console, args[0], is_gone=True), "retire")
    who = str(found) if clean(args[0]) in str(found) else f"{typed(args[0])} ({found})"
    if (row := console.explain(found).row) is not None and row.fate is None:
        raise CommandError(f"{who} lives: stop it first")
    answers: list[Answer] = []
    console.ask(RETIRE, str(found), {}, _RETIRE_S, answers.append)
    silent = [answer for answer in answers if answer.problem]
    knew = [answer for answer in answers if answer.text != UNKNOWN]
    if not knew:
        raise CommandError(f"no node knows {who}")
    done = f"{count(len(knew) - len(silent), 'node', 'nodes')} of {len(knew)} forgot {who}"
    answer = _answer(False, done, {}, ok=not silent, unsaved=console.save())
    return replace(answer, lines=(*answer.lines, *_no_answers(silent)))


# The commands for settings: `set` shows and changes them, `reload` reads them again.


@_changes(
    "set [KEY [VALUE]]",
    "show settings, or change one until a reload",
    takes=ANY,  # a list may contain spaces
    arguments=completion.settings,
    options=(Option("changed", "only settings that differ from their defaults"),),
    example="set gossip.interval_s 1.5",
)
def _set(console: Console, args: list[str], *, changed: bool = False, json: bool = False) -> Result:
    text = _assignment(args)
    if text is None:
        return _settings(console, args[0] if args else "", changed, json)
    key, _, value = (part.strip() for part in text.partition("="))
    if changed:
        raise UsageError("--changed only filters the list of settings, so it takes no new value")
    is_tag = key.startswith("tags.")  # the user makes up its name
    if not is_tag and key not in SETTINGS:
        raise _unknown(console, key)
    return _tuned(console.tuning.change(text), json) or Result((f"{key} is already {typed(value)}",))


@_changes("reload", "read the settings file again")
def _reload(console: Console, args: list[str], *, json: bool = False) -> Result:
    tuned = console.tuning.reload()
    found = _tuned(tuned, json, "not reloaded: ") or Result(("nothing has changed",))
    if json or not tuned.changed:
        return found
    careful = [f"careful: {doubt}" for doubt in doubts(console.tuning.now)]
    return replace(found, lines=(*found.lines, *careful))


def _tuned(tuned: Tuned, json: bool, refused: str = "") -> Result | None:
    """Show which settings changed, and which change only at a restart; return None if there are none."""
    if tuned.problem:
        raise (UsageError if tuned.is_misuse else CommandError)(f"{refused}{tuned.problem}")
    if json:
        waiting = [
            {"setting": key, "value": without_secrets(value), "wanted": without_secrets(wanted)}
            for key, value, wanted in tuned.waiting
        ]
        changed = [
            {"setting": key, "previous": previous, "value": value} for key, previous, value in tuned.changed
        ]
        fields = {"changed": changed, "needs_restart": waiting}
        return Result((as_json.line(fields),))
    lines = [*map(as_text.difference, tuned.changed)]
    lines += [f"{key}: needs a restart, still {setting_text(value)}" for key, value, _ in tuned.waiting]
    return Result(tuple(lines)) if lines else None


def _assignment(args: Sequence[str]) -> str | None:
    """Return `key=value`, typed with a space or a `=`, or None if the user only wants to see settings."""
    first, rest = (args[0], args[1:]) if args else ("", ())
    if "=" in first or (rest and rest[0].startswith("=")):
        return " ".join(args)
    value = " ".join(word or '""' for word in rest)  # `call` sends an empty word without its quotes
    return f"{first}={value}" if rest else None


def _settings(console: Console, name: str, changed: bool, json: bool) -> Result:
    views = listed(console.tuning.now, name)
    is_tag = name.partition(".")[0] == "tags"
    if not views and not is_tag:
        raise _unknown(console, name)
    if changed:
        views = [view for view in views if view.value != view.default]
    if json:
        rows = [
            {
                "setting": setting.key,
                "value": without_secrets(value),
                "default": default,
                "allowed": setting.allowed,
                "choices": setting.choices or None,
                "needs_restart": setting.restart is not None,
            }
            for setting, value, default in views
        ]
        return Result((as_json.line(rows),))
    if not views:
        none = "no such tag; set tags.role db adds one" if is_tag else "all settings have their defaults"
        return Result((none,))
    is_one = views[0].type.key == name
    return Result(tuple(as_text.setting(views[0]) if is_one else as_text.setting_table(views)))


def _unknown(console: Console, name: str) -> UsageError:
    keys = [view.type.key for view in listed(console.tuning.now)]
    by_name = {key.partition(".")[2]: key for key in reversed(keys)}
    close = difflib.get_close_matches(name[:100], keys, 1)
    close += [by_name[one] for one in difflib.get_close_matches(name[:100].rpartition(".")[2], by_name, 1)]
    hint = f"did you mean {close[0]}?" if close else "set lists all"
    return UsageError(f"no such setting: {typed(name)}; {hint}")


# What a user sends to other nodes, and what their hooks answer.

_TAG = Option(
    "tag",
    "only members with this tag; repeatable",
    "KEY=VALUE",
    many=True,
    offers=completion.tags_of_members,
)


@_changes(
    "event NAME [TEXT]",
    "send an event to all members; hooks run on it",
    takes=SOME,
    options=(_TAG,),
    example="event deploy v42 --tag role=web",
    has_text=True,
)
def _event(console: Console, args: list[str], *, tag: Sequence[str] = ()) -> Result:
    name, *words = args
    tags = dict(map(tag_option, tag))
    if not any(has_tags(view.tags, tags) for view in console.members()):
        raise _nobody(tag)
    try:
        console.send_event(name, " ".join(filter(None, words)), tags)
    except ValueError as error:
        raise CommandError(str(error)) from None
    to = f"members with {_listed(tag)}" if tag else "all members"
    return Result((f"sent {typed(name)} to {to}",))


@_changes(
    "ask NAME [TEXT]",
    "ask all members a question; hooks answer",
    takes=SOME,
    options=(
        _TAG,
        Option("to", "only this member", "MEMBER", offers=completion.known_nodes),
        Option("timeout", f"how long to wait for answers; {_TIMEOUT_S:g} without it", "SECONDS"),
        Option("json", "one line of JSON per member"),
    ),
    example="ask uptime --tag role=web",
    is_live=True,
    has_text=True,
    doing="waiting for more answers",
)
def _ask(
    console: Console,
    args: list[str],
    *,
    show: Callable[[str], None],
    tag: Sequence[str] = (),
    to: str = "",
    timeout: str = "",
    json: bool = False,
) -> Result:
    asked: list[Answer] = []

    def tell(answer: Answer) -> None:
        asked.append(answer)
        if json:
            fields = {
                "address": str(answer.member),
                "name": answer.name or None,
                "text": None if answer.problem else answer.text,
                "problem": answer.problem or None,
                "took_s": seconds(answer.took_s),
            }
            show(as_json.line(fields))
        elif not answer.problem:
            for line in _said(answer):
                show(line)

    name, *words = args
    only = known(console, to) if to else None
    tags = dict(map(tag_option, tag))
    try:
        timeout_s = read_seconds(timeout) if timeout else _TIMEOUT_S
    except ValueError:
        timeout_s = 0.0
    if not 0 < timeout_s <= _TIMEOUT_MAX_S:
        expected = f"expected --timeout SECONDS, more than 0 and at most {_TIMEOUT_MAX_S:g}"
        raise UsageError(f"{expected}; got {typed(timeout)}")
    try:
        console.ask(name, " ".join(filter(None, words)), tags, timeout_s, tell, only)
    except ValueError as error:
        raise CommandError(str(error)) from None
    if not asked and only is not None:
        raise CommandError(f"{only} is no member" + (f" with {_listed(tag)}" if tag else ""))
    if not asked:
        raise _nobody(tag)
    silent = [answer for answer in asked if answer.problem]
    return Result(() if json else tuple(_no_answers(silent)), ok=not silent)


def _nobody(tag: Sequence[str]) -> CommandError:
    slip = next(filter(None, map(slip_in_tag, tag)), "")
    return CommandError(f"no member has {_listed(tag)}{slip and f': {slip}'}")


def _listed(tag: Sequence[str]) -> str:
    return " and ".join(map(typed, tag))


def _said(found: Answer) -> list[Line]:
    """Render a member's answer to a question: its name or address, then what it said."""
    name, said = _name(found), [printable(line) for line in found.text.splitlines()] or ["(no text)"]
    lines = [f"{name}: {said[0]}"] if len(said) == 1 else [f"{name}:", *(f"  {line}" for line in said)]
    return [Line(line, DATA) for line in lines]


def _no_answers(silent: Iterable[Answer]) -> Iterator[str]:
    """Say why members gave no answer; many with the same reason need two lines."""
    by_problem: dict[str, list[str]] = {}
    for found in silent:
        by_problem.setdefault(shown(found.problem), []).append(_name(found))
    for problem, who in by_problem.items():
        apart = who if len(who) <= _ALIKE_MAX else who[:1]
        yield from (f"{one}: {problem}" for one in apart)
        if len(who) > len(apart):
            yield f"{len(who) - 1} others: the same"


def _name(found: Answer) -> str:
    return shown(found.name) or str(found.member)

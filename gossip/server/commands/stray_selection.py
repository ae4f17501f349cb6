"""Notice a selection that was typed as free text, as in `event deploy v42 role=web`.

Such a line acts on other hosts than the user means. The node refuses a drain whose reason begins with a
selection. Only the prompt refuses the other lines, because a script may well mean the words as text.
"""

import shlex
from collections.abc import Callable, Sequence

from gossip.common.control.rows import MemberRow
from gossip.core.text import printable
from gossip.server.commands.as_text import DATA, StyledLine
from gossip.server.commands.registry import Command, UsageError, command_in_line, parse_arguments, split_words
from gossip.server.commands.selection_words import (
    find_leading_selection,
    find_named,
    looks_like_tag,
    selects_others,
)


def explain_stray_selection(line: str, fetch_hosts: Callable[[], Sequence[MemberRow]]) -> list[str]:
    """Return the lines that refuse a command, or none. `fetch_hosts` is called only if there is free text."""
    spec = command_in_line(line)
    words = split_words(line)[1:]
    if not spec.has_free_text:
        return []
    try:
        args, given = parse_arguments(spec, words)
    except UsageError:  # the node reports it
        return []
    insisted = len(words) - words.index("--") - 1 if "--" in words else 0
    doubtful = args[: len(args) - insisted]
    if not doubtful:
        return []
    if "tag" not in spec.options_by_name:
        return _explain_tags_in_reason(spec, args, doubtful, fetch_hosts())
    options: list[str] = []
    for name, values in given.items():
        for value in values if isinstance(values, tuple) else [values]:
            options += [f"--{name}"] if value is True else [f"--{name}", value]
    return _explain_missing_option(spec, args, doubtful, options, fetch_hosts())


def _explain_tags_in_reason(
    spec: Command, args: Sequence[str], doubtful: Sequence[str], hosts: Sequence[MemberRow]
) -> list[str]:
    """Check a command for this host alone, such as `drain new disk role=db`."""
    tags = [word for word in doubtful if looks_like_tag(word, hosts) and selects_others(word, hosts)]
    if not tags or find_leading_selection(" ".join(args), hosts):  # the node refuses that, even after `--`
        return []
    return [
        f"not run: {_join(tags)} looks like a selection, but {spec.name} applies only to this host",
        "on each host that you mean, run:",
        _format_command("gossipd", spec.name, *(word for word in args if word not in tags)),
        f"to {spec.name} this host with that text, type:",
        _format_command(spec.name, "--", *args),
    ]


def _explain_missing_option(
    spec: Command,
    args: Sequence[str],
    doubtful: Sequence[str],
    options: Sequence[str],
    hosts: Sequence[MemberRow],
) -> list[str]:
    """Check a command that is sent to all members unless `--tag` or `--to` selects some."""
    if len(args) == 1 or args[0].isalpha():  # `event backup` is fine, even if a host has that name
        doubtful = doubtful[1:]
    tags = [word for word in doubtful if looks_like_tag(word, hosts)]
    names = []
    if "--tag" not in options and "--to" not in options:  # in `ask ping db-1 --to web-1`, db-1 is text
        names = [word for word in doubtful if find_named(word, hosts)]
    if not tags and not names:
        return []
    intended = [word for word in args if word not in (*tags, *names)]
    intended += [*options, *(part for tag in tags for part in ("--tag", tag))]
    advice = "to select hosts, type:"
    named = [host for word in names for host in find_named(word, hosts)]
    if len(named) == 1 and "to" in spec.options_by_name:
        intended += ["--to", names[0] if names[0] == named[0].name else named[0].address]
    elif named:
        advice = "to select hosts, name a tag that only they have:"
        intended += ["--tag", "KEY=VALUE"]
    return [
        f"not run: {_join([*names, *tags])} looks like a selection, but would be sent as text",
        advice,
        _format_command(spec.name, *intended),
        "to send it as text, type:",
        _format_command(spec.name, *options, "--", *args),
    ]


def _join(words: Sequence[str]) -> str:
    return printable(shlex.join(words))


def _format_command(*words: str) -> StyledLine:
    """Return a line to copy, which the prompt does not wrap."""
    return StyledLine(f"  {_join(words)}", DATA)

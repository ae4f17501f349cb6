r"""The rules for continuing a command on the next line with a backslash.

At the prompt, any unquoted backslash at the end of a line continues the command, also before a comment. In a
script the backslash must stand alone and be last, because released scripts may end in values such as `C:\`.

Unlike in a Unix shell, the backslash separates words, and the next line must add something. Otherwise a blank
line in pasted text, or a script that was cut off, would send an event without its `--tag` to every host.
"""

from functools import lru_cache
from typing import Final

from gossip.server.commands.registry import LINE_MAX, command_in_line, parse_line, split_words, strip_comment
from gossip.server.commands.tokens import scan_tokens, unquote_word

NOT_CONTINUED: Final = "the command ends with a backslash, but is not continued on the next line"
# In a run of lines that end in `C:\`, each looks at this many others. The verdicts on them are cached.
LOOK_AHEAD_LINES: Final = 100


def find_typed_start(text: str) -> str | None:
    """Return the start of a typed command for `join_line`, or None if `text` does not continue."""
    if (start := find_script_start(text)) is not None:  # also inside a quote that a later line closes
        return start
    code = text[: parse_line(text).end]
    previous = ""
    for token in scan_tokens(code):
        # In the text of `event`, `#web only` is no comment. After a backslash, it was meant as one, unlike
        # the ticket in `C:\ #4711`.
        if previous.endswith("\\") and token.text.startswith("#") and not token.text[1:2].isdigit():
            code = code[: token.start].rstrip()
            break
        previous = token.text
    if code.endswith("\\"):
        start = code.rstrip("\\")
        if start and not start[-1].isspace():
            start += " "
        return start
    if code and text.rstrip().endswith("\\"):  # at the end of the comment
        return f"{code} "
    return None


def find_script_start(text: str) -> str | None:
    """Return the start of a script's command for `join_line`, or None if `text` does not continue."""
    text = text.rstrip()
    if text.split()[-1:] == ["\\"] and parse_line(text, is_unfinished=True).end == len(text):
        return text.removesuffix("\\")
    return None


def is_near_miss(text: str) -> bool:
    """Return whether a script's command has an unquoted backslash, perhaps meant to continue it."""
    if "\\" not in text or not strip_comment(text):
        return False
    return any("\\" in token.text and unquote_word(token.text) == token.text for token in scan_tokens(text))


@lru_cache(LOOK_AHEAD_LINES)
def continues_only_at_prompt(line: str) -> bool:
    return find_script_start(line) is None and find_typed_start(line) is not None


@lru_cache(LOOK_AHEAD_LINES)
def begins_command(line: str) -> bool:
    """Return whether the first word of `line` names a command. `members;` is tolerated."""
    return bool(command_in_line([word.rstrip(";") for word in split_words(line)[:1]]).name)


def continues_refused_command(line: str) -> bool:
    """Return whether the line after this `line` of a refused command is still a part of that command.

    Unlike elsewhere, a line that is only a comment counts: it may be an option that was commented out.
    """
    return line.rstrip().endswith("\\") or find_typed_start(line) is not None


def shorten_overlong(line: str) -> str:
    """Cut the middle out of a huge line. It stays too long to run, and keeps a backslash at its end."""
    if len(line) <= 2 * LINE_MAX:
        return line
    return line[:LINE_MAX] + line[-LINE_MAX:]


def join_line(start: str, line: str) -> str:
    """Append a line, without its indentation, to the `start` of a command, which is "" for the first line."""
    return start + line.lstrip() if start else line


def is_abandoned(start: str, joined: str) -> bool:
    """Return whether the line that was `joined` to the `start` of a command is blank or only a comment."""
    return bool(start.strip()) and strip_comment(joined) == strip_comment(start)

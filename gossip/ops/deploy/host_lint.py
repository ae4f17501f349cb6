"""Warn about words in a `--machines` file that probably do not mean what their author intended.

No warning quotes a value, which may hold a token.
"""

import re
from typing import Final

from gossip.common.config.loader import (
    SETTINGS,
    ConfigError,
    find_owning_key,
    parse_setting,
    validate_setting,
)
from gossip.common.util.formatting import abbreviate
from gossip.common.util.typos import did_you_mean, find_similar
from gossip.core.settings import OPEN_TABLES
from gossip.core.text import normalize_text
from gossip.ops.deploy.host_words import (
    SECTIONS,
    Word,
    is_quoted_twice,
    is_setting,
    read_toml_value,
    takes_collection,
)

_COLLECTION_START: Final = re.compile(r"\{|\[(?![^\]:]*:[^\]]*:[0-9a-fA-F.]*\])")  # but no IPv6 address
_PART_OF_VALUE: Final = re.compile(r"[-\[{]|exec:|[\w+]+://")
_HEALTH_CHECK: Final = re.compile(r"health[-_]?checks?")
_CHECK_START: Final = re.compile(r"(?i)\{|exec:|(?:https?|tcp)://")
_LINK_NAMES: Final = ("url", "uri", "endpoint")
_NO_TYPO: Final = re.compile(r"task|note|ddns|http[sd\d]")
_SPLIT_IN_FILES_TOO: Final = ("tls.secret", "log.sinks")


def find_word_warning(word: Word, previous: Word) -> str:
    """Return a warning about a KEY=VALUE that follows the word `previous`, or ""."""
    key, _, value = word.text.partition("=")
    if _continues_value(word, previous):
        name = abbreviate(previous.text.partition("=")[0])
        return f"{name}: a space ends the value, so the rest is a tag; remove the space, or quote the value"
    name = abbreviate(key)
    if value and not is_setting(key) and (intended := _find_intended_setting(key, value)):
        return f"{name} is a tag; {did_you_mean(abbreviate(intended))} For a tag, write tags.{name}"
    if problem := _find_value_warning(word):
        return f"{name}: {problem}"
    return ""


def _continues_value(word: Word, previous: Word) -> bool:
    """Return whether `word` looks like the rest of the previous value, as in `hooks.run= "a=b"`."""
    key, equals, value = previous.text.partition("=")
    if not equals or is_setting(word.text.partition("=")[0]):
        return False
    is_list = takes_collection(key) and (key in SETTINGS or find_owning_key(key) != key)
    is_quoted = not (word.written or word.text.endswith("="))
    return bool(_PART_OF_VALUE.match(word.text)) or (is_list and not value and is_quoted)


def _find_intended_setting(key: str, value: str) -> str:
    """Return the setting that a tag's key would be without a typo in the section's name, or "".

    The rest of the key must suit that section too, because `logs.team` and `service.name` are ordinary tags.
    """
    typed, _, name = key.partition(".")
    typed = typed.lower()
    if not name or _NO_TYPO.fullmatch(typed):
        return ""
    # `healthcheck.shop=URL` names a check, whereas `healthcheck.url=URL` is a link for another program.
    is_check = bool(_CHECK_START.match(value)) and not name.lower().endswith(_LINK_NAMES)
    if _HEALTH_CHECK.fullmatch(typed):
        if f"health.{name}" in SETTINGS:
            return f"health.{name}"
        return f"checks.{name}" if is_check else ""
    # With another first letter it is another word, such as `code` or `devices`.
    candidates = [each for each in SECTIONS if each[0] == typed[:1] or each[1:] == typed]
    if (table := find_similar(typed, candidates, cutoff=0.75)) in OPEN_TABLES:
        intended = f"{table}.{name}"
        has_fields = find_owning_key(intended) != intended or ".tags." in name or value.startswith("{")
        is_other_word = not set(typed) <= set(table)  # such as `checksum` or `checkmk`
        if table == "checks" and is_other_word and not (has_fields or is_check):
            return ""
        return intended if table != "services" or has_fields else ""
    section = find_similar(typed, candidates)
    if typed != "logging" and not _differs_by_one_letter(typed, section):  # `nomad` is no typo for `node`
        return ""
    prefix = f"{section}."
    first, dot, rest = name.partition(".")
    names = (each.removeprefix(prefix) for each in SETTINGS if each.startswith(prefix))
    similar = find_similar(first.lower(), names, cutoff=0.85)
    return similar and f"{prefix}{similar}{dot}{rest}"


def _differs_by_one_letter(typed: str, section: str) -> bool:
    """Return whether the words are equal once at most one letter is removed from each."""

    def shorten(word: str) -> set[str]:
        return {word[:at] + word[at + 1 :] for at in range(len(section) + 1)}

    return not shorten(typed).isdisjoint(shorten(section))


def _find_value_warning(word: Word) -> str:
    """Return why the value of a KEY=VALUE is not what a settings file would yield, or ""."""
    key, _, value = word.text.partition("=")
    written = word.written
    in_file = read_toml_value(written)
    if in_file is None:
        if is_setting(key) and written.endswith(","):
            return 'the space after a comma ends the value; remove the comma, or write a list: ["a", "b"]'
        if takes_collection(key) and _COLLECTION_START.match(written) and read_toml_value(value) is None:
            return 'not a valid list or table; write ["a", "b"] or { a = "b" }, with quotes and on one line'
    elif isinstance(in_file, dict) and key in SECTIONS:
        return f"this is a tag, not a section; write each entry as {key}.KEY=VALUE"
    elif isinstance(in_file, list | dict):
        if value != written and not is_quoted_twice(word):
            return "takes no list or table; for a text with quotes or spaces, put it in single quotes"
        if value == written and _differs_from_file(key, value, in_file):
            return "a number such as 1.10 loses its last zero here; put it in quotes"
    elif value.count("#") > str(in_file).count("#"):
        if isinstance(in_file, str) or not is_setting(key) or _differs_from_file(key, value, in_file):
            return "the # is part of the value; put a space before a comment, or quote the whole value"
    elif isinstance(in_file, str):
        if normalize_text(in_file) != normalize_text(value):
            return "backslash escapes and triple quotes do not work here; put the plain text in single quotes"
        if "," in value and read_toml_value(value) is None and _differs_from_file(key, value, in_file):
            return 'commas separate items here, even in quotes; write a list: ["a,b"] or ["a", "b"]'
    return ""


def _differs_from_file(key: str, value: str, in_file: object) -> bool:
    """Return whether a settings file accepts the value `in_file`, and `--set KEY=VALUE` yields another."""
    owner = find_owning_key(key)
    if owner != key:
        in_file = {key.removeprefix(f"{owner}."): in_file}
    try:
        expected = validate_setting(owner, in_file)
    except ConfigError:
        return False
    try:
        return parse_setting(f"{key}={value}")[1] != expected and key not in _SPLIT_IN_FILES_TOO
    except ConfigError:
        return True

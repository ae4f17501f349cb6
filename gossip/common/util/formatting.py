"""Format values for one-line messages: escaped, shortened and with secrets redacted."""

import json
import re
from collections.abc import Iterable, Mapping
from typing import Final

from gossip.core.redaction import redact_secrets
from gossip.core.text import printable

_HEAD_CHARS, _TAIL_CHARS = 50, 29  # the tail keeps the line number at the end of a TOML error
_TOO_LONG: Final = "(too long to show)"
_BARE_KEY: Final = re.compile(r"[A-Za-z0-9_-]+")
_TEXT_MAX: Final = 4_300  # Python's limit for the digits of an int; also bounds nested tables


def format_value(value: object) -> str:
    """Return a value roughly in TOML syntax, abbreviated to one short line."""
    if isinstance(value, str):
        return f'"{abbreviate(value)}"'
    try:
        text = _format_toml(value)
    except ValueError, RecursionError:  # too many digits, or nested too deeply for this Python
        return _TOO_LONG
    return abbreviate(text) if len(text) <= _TEXT_MAX else _TOO_LONG


def _format_toml(value: object) -> str:
    """Return a value as inline TOML. Strings are redacted first, because escapes could disguise a secret."""
    if isinstance(value, str):
        return json.dumps(redact_secrets(value[:_TEXT_MAX]), ensure_ascii=False)
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(_format_toml, value))}]"
    if isinstance(value, Mapping):
        pairs = [
            f"{key if _BARE_KEY.fullmatch(str(key)) else _format_toml(key)} = {_format_toml(item)}"
            for key, item in value.items()
        ]
        return f"{{ {', '.join(pairs)} }}" if pairs else "{}"
    return str(value).lower() if isinstance(value, bool) else str(value)


def abbreviate(text: str) -> str:
    """Return `text` with secrets redacted, control characters escaped and, if long, the middle left out."""
    text = redact_secrets(text)
    if len(text) > _HEAD_CHARS + _TAIL_CHARS:
        return f"{printable(text[:_HEAD_CHARS])}…{printable(text[-_TAIL_CHARS:])}"
    return printable(text)


def format_choices(choices: Iterable[str]) -> str:
    """Return the choices quoted and joined with "or"."""
    return " or ".join(f'"{choice}"' for choice in choices)

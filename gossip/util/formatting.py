"""TODO: split from gossip/util/terminal.py."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from gossip.core.redaction import unsecret
from gossip.core.text import printable

_SHOWN_HEAD, _SHOWN_TAIL = 50, 29  # the tail keeps the line number at the end of a TOML error
_TOO_LONG: Final = "(too long to show)"
_REPR_MAX: Final = 4_300  # Python shows numbers up to this length, but not tables of any depth


def shown(value: object) -> str:
    """Return a value roughly as TOML writes it, in one short line."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str):
        return f'"{cut(value)}"'
    try:
        text = repr(value)
    except (ValueError, RecursionError):  # too many digits, or nested too deeply for this Python
        return _TOO_LONG
    return cut(text) if len(text) <= _REPR_MAX else _TOO_LONG


def cut(text: str) -> str:
    """Escape a text, and leave out secrets and, if it is long, the middle."""
    text = unsecret(text)
    if len(text) > _SHOWN_HEAD + _SHOWN_TAIL:
        return f"{printable(text[:_SHOWN_HEAD])}…{printable(text[-_SHOWN_TAIL:])}"
    return printable(text)


def any_of(choices: Iterable[str]) -> str:
    return " or ".join(f'"{choice}"' for choice in choices)

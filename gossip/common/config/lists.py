"""Split a list that was given as one string.

The separators depend on what an item may contain. Addresses and names contain none, so commas, semicolons and
spaces all separate them. A path may contain spaces, so only commas do. A URL or a command may contain any of
them, so they separate only before the start of the next item. For hooks, see `split_hooks`.

`split_at_commas` reads the syntax of `--set`, before a value is validated. The other functions belong to the
validation, and also apply to each item of a TOML list, which is why they split URLs more cautiously.
"""

import re
from typing import Final

from gossip.core.text import normalize_text

_WORD: Final = re.compile(r"[^,;\s]+")
_SEPARATORS: Final = r"(?<![,;\s])[,;\s]++"  # tried once per run, so that a long run takes linear time
_BEFORE_SINK: Final = re.compile(_SEPARATORS + r"(?=std(?:out|err)\b|file:|[a-z+]+://)")
_BEFORE_RECEIVER: Final = re.compile(_SEPARATORS + r"(?=(?:ntfy\+)?https?://|exec:)", re.IGNORECASE)
_COMMA_BEFORE_ITEM: Final = re.compile(
    r",(?=\s*+(?:-?\s*(?:,|$)|[~.]?/|\$\{?HOME|std(?:out|err)\b|(?:file|exec|syslog\+unix):|[\w+]+://))"
)


def split_at_commas(text: str, *, has_urls: bool = False) -> list[str]:
    """Return the stripped, non-empty items. With `has_urls`, a comma inside a URL or a command is kept."""
    items = _COMMA_BEFORE_ITEM.split(text) if has_urls else text.split(",")
    return [item.strip() for item in items if item.strip()]


def split_words(text: str) -> list[str]:
    """Return the non-empty items between commas, semicolons and spaces."""
    return _WORD.findall(text)


def split_sinks(text: str) -> list[str]:
    """Return the items of `log.sinks`."""
    return _BEFORE_SINK.split(text)


def split_receivers(text: str) -> list[str]:
    """Return the items of `notify.urls`. A leading `exec:` takes the whole text as its command."""
    return [text] if normalize_text(text).startswith("exec:") else _BEFORE_RECEIVER.split(text)

"""TODO: split from gossip/config/loader.py."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from gossip.config.loader import SETTINGS, ConfigError, checked, value_of
from gossip.core.settings import Settings
from gossip.util.formatting import cut, shown
from gossip.util.typos import slip_in_tag, slip_in_text

# What is hardly meant.


def doubts(settings: Settings) -> Iterator[str]:
    """Yield a line for each setting that is valid, but hardly meant, with what may be."""
    for name, value in settings.tags.items():
        if meant := _setting_called(name, value, settings):
            yield f"{cut(name)} = {shown(value)} stands below [tags]; did you mean {meant}?"
        if slip := slip_in_tag(f"{name}={value}"):
            yield f"tags.{cut(name)} = {shown(value)}: {slip}"
    for key, texts in {"node.name": [settings.node.name], "hooks.run": settings.hooks.run}.items():
        for text in texts:
            if slip := slip_in_text(text):
                yield f"{key} = {shown(text)}: {slip}"


def _setting_called(name: str, value: str, settings: Settings) -> str:
    """Return the setting that a tag has the name and a possible value of, if it isn't set."""
    for key in SETTINGS:
        section, _, own = key.partition(".")
        # `domain` and `level` are ordinary tags.
        is_telling = section == "node" or "_" in own or own in ("allow", "trust", "sinks")
        if own == name and is_telling and value_of(settings, key) == value_of(Settings(), key):
            with suppress(ConfigError):
                checked(key, value)
                return key
    return ""

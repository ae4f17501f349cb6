"""Warn about settings that are valid but probably not what the user intended."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from gossip.config.loader import SETTINGS, ConfigError, get_setting_value, validate_setting
from gossip.core.settings import Settings
from gossip.util.formatting import abbreviate, format_value
from gossip.util.typos import find_quote_typo, find_tag_typo


def find_setting_warnings(settings: Settings) -> Iterator[str]:
    """Yield a warning for each likely typo in the tags, `node.name` and `hooks.run`."""
    for name, value in settings.tags.items():
        if intended := _setting_mistaken_for_tag(name, value, settings):
            tag = f"{abbreviate(name)} = {format_value(value)}"
            yield f"{tag} is in the [tags] section; did you mean {intended}?"
        if typo := find_tag_typo(f"{name}={value}"):
            yield f"tags.{abbreviate(name)} = {format_value(value)}: {typo}"
    for key, texts in {"node.name": [settings.node.name], "hooks.run": settings.hooks.run}.items():
        for text in texts:
            if typo := find_quote_typo(text):
                yield f"{key} = {format_value(text)}: {typo}"


def _setting_mistaken_for_tag(name: str, value: str, settings: Settings) -> str:
    """Return the key of the setting that the tag `name = value` was probably meant to be, or "".

    In TOML, a line appended after [tags] becomes a tag. A setting matches if it has the tag's name, still has
    its default, and would accept the value.
    """
    for key in SETTINGS:
        section, _, own = key.partition(".")
        # `domain` and `level` are ordinary tags.
        is_distinctive = section == "node" or "_" in own or own in ("allow", "trust", "sinks")
        if (
            own == name
            and is_distinctive
            and get_setting_value(settings, key) == get_setting_value(Settings(), key)
        ):
            with suppress(ConfigError):
                validate_setting(key, value)
                return key
    return ""

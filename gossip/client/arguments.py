"""TODO: split from gossip/client/process.py."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from os import PathLike, fspath
from typing import TYPE_CHECKING, Any

from gossip.client.members import Refused

# Signals.

if TYPE_CHECKING:
    pass


SettingsBySection = Mapping[str, Mapping[str, Any]]  # by section, as in config/gossipd.toml


def merge_settings(
    settings: SettingsBySection | None,
    tags: Mapping[str, str] | None,
    secret: str | PathLike[str] = "",
    *,
    join: str | Iterable[str] | None,
    **node: object,
) -> dict[str, Any]:
    """Return all settings by section; what isn't empty overrides `settings`, such as `node` its section."""
    node["join"] = [join] if isinstance(join, str) else list(join or ())
    given: dict[str, Any] = dict(settings or {})
    given["node"] = {**given.get("node", {}), **{key: value for key, value in node.items() if value}}
    given["tags"] = {**given.get("tags", {}), **normalize_tags(tags or {})}
    if secret:
        given["tls"] = {**given.get("tls", {}), "secret": [fspath(secret)]}
    return given


def normalize_tags(tags: Mapping[str, object]) -> dict[str, str]:
    """Return tags as nodes have them: all are text, and an empty one is none."""
    for name in tags:
        if "=" in name:
            raise Refused(f"{name!r}: the name of a tag has no =")
    return {name: "" if value is None else str(value) for name, value in tags.items()}

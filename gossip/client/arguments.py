"""Convert the arguments of `Cluster` into settings and tags for its node."""

from collections.abc import Iterable, Mapping
from enum import Enum
from os import PathLike
from typing import Any

from gossip.client.members import Refused
from gossip.client.values import format_tag, to_plain

type SettingsBySection = Mapping[str, Mapping[str, Any]]  # by section, as in config/gossipd.toml


def merge_settings(
    settings: SettingsBySection | None,
    tags: Mapping[str, str] | None,
    secret: str | PathLike[str] = "",
    *,
    join: str | Iterable[str] | None,
    **node: object,
) -> dict[str, Any]:
    """Return a copy of `settings` with the other arguments merged in; empty arguments are ignored.

    `join` and the keywords in `node` go into the section `node`, `tags` into `tags`, and `secret` into `tls`.
    Raise TypeError as `to_plain` does. The node validates the result.
    """
    node["join"] = [join] if isinstance(join, str | Enum) else list(join or ())
    merged: dict[str, Any] = to_plain(settings or {})
    merged["node"] = {**merged.get("node", {}), **{key: each for key, each in to_plain(node).items() if each}}
    merged["tags"] = {**merged.get("tags", {}), **normalize_tags(tags or {})}
    if secret:
        merged["tls"] = {**merged.get("tls", {}), "secret": [to_plain(secret)]}
    return merged


def normalize_tags(tags: Mapping[str, object]) -> dict[str, str]:
    """Convert tag values with `format_tag`. Raise Refused if a name contains `=`."""
    for name in tags:
        if "=" in name:
            raise Refused(f"{name!r}: a tag name can't contain =")
    return {name: format_tag(value) for name, value in tags.items()}

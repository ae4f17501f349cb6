"""Convert the arguments of `Cluster` into settings and tags for its node."""

from collections.abc import Iterable, Mapping
from os import PathLike, fspath
from typing import Any

from gossip.client.members import Refused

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
    The node validates the result.
    """
    node["join"] = [join] if isinstance(join, str) else list(join or ())
    merged: dict[str, Any] = dict(settings or {})
    merged["node"] = {**merged.get("node", {}), **{key: value for key, value in node.items() if value}}
    merged["tags"] = {**merged.get("tags", {}), **normalize_tags(tags or {})}
    if secret:
        merged["tls"] = {**merged.get("tls", {}), "secret": [fspath(secret)]}
    return merged


def normalize_tags(tags: Mapping[str, object]) -> dict[str, str]:
    """Convert tag values to strings, and None to "" (no such tag). Raise Refused if a name contains `=`."""
    for name in tags:
        if "=" in name:
            raise Refused(f"{name!r}: a tag name can't contain =")
    return {name: "" if value is None else str(value) for name, value in tags.items()}

"""Match the scope of a health check, its `affects`, against a host's tags. Clients need this too."""

from collections.abc import Collection, Iterable, Sequence


def is_tag_in_scope(name: str, value: str, affects: Iterable[str]) -> bool:
    """Return whether a check's scope lists a tag, as `NAME` or `NAME=VALUE`. Case is ignored, as in DNS."""
    forms = (name.lower(), f"{name}={value}".lower())
    return bool(value) and any(item.lower() in forms for item in affects)


def find_unmatched_items(affects: Sequence[str], tags: Collection[tuple[str, str]]) -> list[str]:
    """Return the items of a check's scope that name none of a host's `tags`.

    `role=cache` is no typo on a host of another role if a further item matches, as in a file that several
    hosts share.
    """
    if not any(is_tag_in_scope(name, value, affects) for name, value in tags):
        return [*affects]
    names = {name.lower() for name, _ in tags}
    return [item for item in affects if item.partition("=")[0].lower() not in names]


def resolve_scope(
    affects: tuple[str, ...] | None, tags: Collection[tuple[str, str]]
) -> tuple[str, ...] | None:
    """Return what a check affects on a host with these tags: None, the whole host, if an item is unmatched.

    With `htpp` for `http`, no query would name the item, and the service would get traffic while it is down.
    """
    return None if affects and find_unmatched_items(affects, tags) else affects

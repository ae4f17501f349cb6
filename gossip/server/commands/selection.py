"""Select members by name, address or tag, with wildcards. `members`, `history` and `retire` share this."""

from __future__ import annotations

from collections.abc import Sequence
from fnmatch import fnmatchcase

from gossip.common.util.slices import in_slices
from gossip.core.views.models import MemberView
from gossip.server.commands.arguments import parse_tag_argument


def select_members(members: Sequence[MemberView], text: str) -> list[MemberView]:
    """Return the members that `text` selects: a `KEY=VALUE` tag, a name pattern, an address, IP or port.

    If none of the latter matches exactly, fall back to a substring of the name or address.
    """
    if "=" in text:
        key, value = parse_tag_argument(text)
        return [view for view in in_slices(members) if has_tag(view, key, value)]

    def matches_exactly(view: MemberView) -> bool:
        address = view.entry.address
        return matches_pattern(view.name or "", text) or text in (
            view.address,
            address.host,
            str(address.port),
        )

    is_ip = any(character in text for character in ".:")  # a bare number must not match part of an IP
    return [view for view in in_slices(members) if matches_exactly(view)] or [
        view for view in in_slices(members) if text in (view.name or "") or (is_ip and text in view.address)
    ]


def has_tag(view: MemberView, key: str, value: str) -> bool:
    """Return whether the member's tag `key` matches the pattern `value`. An empty value matches no tag."""
    return matches_pattern(view.tags[key], value) if key in view.tags else not value


def matches_pattern(text: str, pattern: str) -> bool:
    """Match text against a case-sensitive glob in which only `*` and `?` are special."""
    return fnmatchcase(text, pattern.replace("[", "[[]"))

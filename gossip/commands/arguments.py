"""TODO: split from gossip/commands/registry.py."""

from __future__ import annotations

import difflib
from contextlib import suppress

from gossip.api import NodeApi
from gossip.commands import as_text
from gossip.commands.completion import addresses_by_name
from gossip.commands.registry import UsageError
from gossip.core.text import normalize_text, split_key_value
from gossip.core.views.models import filter_former_members
from gossip.core.wire.address import Address, AddressError, parse_user_address
from gossip.util.slices import in_slices


def parse_address_argument(text: str) -> Address:
    try:
        return parse_user_address(text)
    except AddressError as error:
        raise UsageError(f"{as_text.escape_input(text)} is not an address: {error}") from None


def resolve_node(console: NodeApi, text: str, *, prefer_tombstone: bool = False) -> Address:
    """Read an address, or a port, a name or an IP that only one known node has.

    If a member and a former one have the same name, the member is meant, or else with `is_gone`.
    """
    text = normalize_text(text)
    if ":" in text:
        with suppress(AddressError):  # another node may be called so
            return parse_user_address(text)
    members, rows = console.members(), console.blacklist()
    gone = filter_former_members(rows)
    names = addresses_by_name(members, gone) if prefer_tombstone else addresses_by_name(gone, members)
    port = text.removeprefix(":")
    is_port = port.isascii() and port.isdigit()
    everyone = [view.entry.address for view in in_slices([*members, *gone])]
    listed = [*everyone[: len(members)], *(row.entry.address for row in rows)]
    ways = {
        f"have port {port}": [one for one in listed if str(one.port) == port],
        f"are called {as_text.escape_input(text)}": names.get(text, []),
        f"have the IP {as_text.escape_input(text)}": [one for one in everyone if one.host == text],
    }
    what, found = next(((what, found) for what, found in ways.items() if found), ("", []))
    if len(found) == 1:
        return found[0]
    if found:
        choices = as_text.escape_text(", ".join(map(str, found)))
        raise UsageError(f"{len(found)} nodes {what}: expected one of {choices}")
    if not is_port:
        with suppress(AddressError):  # an IP alone
            return parse_user_address(text)
    if ":" in port:
        return parse_address_argument(text)
    close = difflib.get_close_matches(text[:64], sorted(names), 1)
    close += [name for name in sorted(names) if text.casefold() in name.casefold()]
    hint = ": expected ip:port, such as 127.0.0.1:5001"
    if close:
        hint = f"; did you mean {as_text.escape_text(close[0])}?"
    has = "has port" if is_port else "is called"
    raise UsageError(f"no known node {has} {as_text.escape_input(port)}{hint}")


def parse_tag_argument(
    tag: str, expected: str = "expected --tag KEY=VALUE, such as role=web, or KEY= for those without it"
) -> tuple[str, str]:
    """Split `KEY=VALUE` or `KEY=`; raise UsageError if a user gave anything else."""
    pair = split_key_value(tag)
    if pair is None:
        raise UsageError(f"{expected}; got {as_text.escape_input(tag)}")
    return pair

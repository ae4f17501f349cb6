"""TODO: split from gossip/commands/registry.py."""

from __future__ import annotations

import difflib
from contextlib import suppress

from gossip.api import Console
from gossip.commands import as_text
from gossip.commands.completion import called
from gossip.commands.registry import UsageError
from gossip.core.text import clean, key_and_value
from gossip.core.views.models import former
from gossip.core.wire.address import Address, AddressError, read_address
from gossip.util.slices import in_slices


def address(text: str) -> Address:
    try:
        return read_address(text)
    except AddressError as error:
        raise UsageError(f"{as_text.typed(text)} is not an address: {error}") from None


def known(console: Console, text: str, *, is_gone: bool = False) -> Address:
    """Read an address, or a port, a name or an IP that only one known node has.

    If a member and a former one have the same name, the member is meant, or else with `is_gone`.
    """
    text = clean(text)
    if ":" in text:
        with suppress(AddressError):  # another node may be called so
            return read_address(text)
    members, rows = console.members(), console.blacklist()
    gone = former(rows)
    names = called(members, gone) if is_gone else called(gone, members)
    port = text.removeprefix(":")
    is_port = port.isascii() and port.isdigit()
    everyone = [view.entry.address for view in in_slices([*members, *gone])]
    listed = [*everyone[: len(members)], *(row.entry.address for row in rows)]
    ways = {
        f"have port {port}": [one for one in listed if str(one.port) == port],
        f"are called {as_text.typed(text)}": names.get(text, []),
        f"have the IP {as_text.typed(text)}": [one for one in everyone if one.host == text],
    }
    what, found = next(((what, found) for what, found in ways.items() if found), ("", []))
    if len(found) == 1:
        return found[0]
    if found:
        choices = as_text.shown(", ".join(map(str, found)))
        raise UsageError(f"{len(found)} nodes {what}: expected one of {choices}")
    if not is_port:
        with suppress(AddressError):  # an IP alone
            return read_address(text)
    if ":" in port:
        return address(text)
    close = difflib.get_close_matches(text[:64], sorted(names), 1)
    close += [name for name in sorted(names) if text.casefold() in name.casefold()]
    hint = ": expected ip:port, such as 127.0.0.1:5001"
    if close:
        hint = f"; did you mean {as_text.shown(close[0])}?"
    has = "has port" if is_port else "is called"
    raise UsageError(f"no known node {has} {as_text.typed(port)}{hint}")


def tag_option(
    tag: str, expected: str = "expected --tag KEY=VALUE, such as role=web, or KEY= for those without it"
) -> tuple[str, str]:
    """Split `KEY=VALUE` or `KEY=`; raise UsageError if a user gave anything else."""
    pair = key_and_value(tag)
    if pair is None:
        raise UsageError(f"{expected}; got {as_text.typed(tag)}")
    return pair

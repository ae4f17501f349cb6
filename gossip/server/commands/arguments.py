"""Parsers for command arguments: addresses, references to nodes, and tags. All raise UsageError."""

from collections.abc import Sequence
from contextlib import suppress

from gossip.common.presentation.phrases import escape_text
from gossip.common.usage.selector import is_spelling_of
from gossip.common.util.slices import in_slices
from gossip.common.util.typos import did_you_mean, find_similar
from gossip.core.host import DisplacedHost, HostId, address_of, parse_host_id
from gossip.core.text import normalize_text, split_key_value
from gossip.core.views.models import filter_former_members
from gossip.core.wire.address import Address, AddressError, parse_user_address
from gossip.server.api import NodeApi
from gossip.server.commands import as_text
from gossip.server.commands.completion import hosts_by_name
from gossip.server.commands.registry import UsageError


def parse_address_argument(text: str) -> Address:
    """Parse an address, or raise UsageError with the reason."""
    try:
        return parse_user_address(text)
    except AddressError as error:
        raise UsageError(f"{as_text.escape_input(text)} is not an address: {error}") from None


def resolve_node(node: NodeApi, text: str, *, prefer_tombstone: bool = False) -> Address:
    """Resolve `text` as `resolve_host` does, to a node's current address. Raise UsageError if it has none."""
    host = resolve_host(node, text, prefer_tombstone=prefer_tombstone)
    if isinstance(host, DisplacedHost):
        raise UsageError(
            f"{as_text.escape_input(text)} is gone, and another host has its address {host.address}"
        )
    return host


def resolve_host(node: NodeApi, text: str, *, prefer_tombstone: bool = False) -> HostId:
    """Resolve an address, port, name or IP to one host, without using DNS.

    An address stands for its present holder. A displaced host is found by its name, or by `ADDRESS/NAME`.
    A full address is accepted even if the node is unknown, and so is an IP that no known node has. If a
    member and a tombstone share a name, the member wins unless `prefer_tombstone` is set. Raise UsageError if
    the text matches several nodes or none.
    """
    text = normalize_text(text)
    if ":" in text:
        with suppress(AddressError):  # a node's name may contain a colon
            return parse_host_id(text) if "/" in text else parse_user_address(text)
    members = node.members()
    rows = node.blacklist()
    tombstones = filter_former_members(rows)
    names = hosts_by_name(members, tombstones) if prefer_tombstone else hosts_by_name(tombstones, members)
    port = text.removeprefix(":")
    is_port = port.isascii() and port.isdigit()
    everyone = [view.entry.address for view in in_slices([*members, *tombstones]) if not view.displaced]
    with_blacklisted = [*everyone[: len(members)], *(row.entry.address for row in rows if not row.displaced)]
    matches_by_criterion: dict[str, Sequence[HostId]] = {
        f"have port {port}": [one for one in with_blacklisted if str(one.port) == port],
        f"are named {as_text.escape_input(text)}": [
            host for name in in_slices(names) if is_spelling_of(name, text) for host in names[name]
        ],
        f"have the IP {as_text.escape_input(text)}": [one for one in everyone if one.host == text],
    }
    criterion, matches = next(
        ((criterion, matches) for criterion, matches in matches_by_criterion.items() if matches), ("", [])
    )
    if len(matches) == 1:
        return matches[0]
    if matches:
        choices = escape_text(", ".join(str(address_of(each)) for each in matches))
        raise UsageError(f"{len(matches)} nodes {criterion}: expected one of {choices}")
    if not is_port:
        with suppress(AddressError):  # an IP without a port
            return parse_user_address(text)
    if ":" in port:
        return parse_address_argument(text)
    containing = (name for name in names if text.casefold() in name.casefold())
    close = find_similar(text, names) or min(containing, default="")
    hint = ": expected ip:port, such as 127.0.0.1:5001"
    if close:
        hint = f"; {did_you_mean(escape_text(close))}"
    has = "has port" if is_port else "is named"
    raise UsageError(f"no known node {has} {as_text.escape_input(port)}{hint}")


def parse_tag_argument(tag: str, expected: str) -> tuple[str, str]:
    """Split `KEY=VALUE` or `KEY=` into key and value. Otherwise raise UsageError with `expected`."""
    pair = split_key_value(tag)
    if pair is None:
        raise UsageError(f"{expected}; got {as_text.escape_input(tag)}")
    return pair

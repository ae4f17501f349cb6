"""Recognise the words of a free text that select hosts, such as `web-1` or `role=web`.

A word counts only if it fits the cluster, so `drain ticket=42` is just a reason.
"""

from collections.abc import Sequence
from typing import Final, Protocol

from gossip.common.usage.selector import Host, SelectorError, parse_tag_term, select_named
from gossip.core.text import normalize_text

_ROLL_REASON: Final = "gossipd roll"  # must work even if a host is named gossipd


class Row(Host, Protocol):
    """A `MemberView` or a `MemberRow`."""

    @property
    def is_own(self) -> bool: ...


def find_leading_selection(reason: str, hosts: Sequence[Row]) -> str:
    """Return the start of a drain's reason if it selects another host than this one, or else "".

    A later name is ordinary text, as in `moving to db-2`. The own name is too: `lb-1 gets a new disk`.
    """
    if reason == _ROLL_REASON:
        return ""
    # A namesake is this host at another address, or the host that it replaces.
    own_names = {host.name for host in hosts if host.is_own and host.name}
    hosts = [host for host in hosts if host.is_own or host.name not in own_names]
    for host in hosts:  # a name may contain spaces
        if host.name and not host.is_own and f"{reason} ".startswith(f"{host.name} "):
            return host.name
    words = reason.split()
    for count, word in enumerate(words, 1):
        if looks_like_tag(word, hosts):
            if selects_others(word, hosts):
                return " ".join(words[:count])
        elif not (named := find_named(word, hosts) or find_named(word.partition(".")[0].lower(), hosts)):
            break
        elif not any(host.is_own for host in named) or len(named) > 1:
            return " ".join(words[:count])
    return reason if reason == "*" else ""


def selects_others(word: str, hosts: Sequence[Row]) -> bool:
    """Return whether a word that `looks_like_tag` means anything but this host alone."""
    return [host.is_own for host in parse_tag_term(word.partition(",")[0]).select(hosts)] != [True]


def looks_like_tag(word: str, hosts: Sequence[Row]) -> bool:
    """Return whether a word is about a tag in use. `role=wbe` is a typo, but a new `version=42` is text."""
    try:
        term = parse_tag_term(word.partition(",")[0])  # as in `role=web,zone=a1`
    except SelectorError:
        return False
    if not any(term.key in host.tags for host in hosts):
        return False
    return bool(term.select(hosts)) or not any(map(str.isdigit, term.value))


def find_named(word: str, hosts: Sequence[Row]) -> list[Row]:
    """Return the hosts that a word such as `web-1:` or `web-1,web-2` names.

    A number is not a port here, and mere punctuation, such as `***` or `*.*`, is no pattern.
    """
    parts = normalize_text(word).rstrip(":;.").split(",")
    names = [part for part in parts if any(map(str.isalnum, part)) and not part.isdigit()]
    return [host for name in names for host in select_named(hosts, name)]

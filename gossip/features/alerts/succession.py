"""Decide which former receiver each receiver stands in for after a change of `notify.urls`.

A successor takes over its predecessor's incidents. So a corrected URL gets the alerts that were never
delivered, and the replacement of a working receiver gets none of them again. A receiver on another host has
no predecessor: nothing shows that it replaces a former one, whose used-up budgets would delay its alerts.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final
from urllib.parse import urlsplit

from gossip.common.config.receivers import parse_receiver


def _find_host(url: str) -> str:
    """Return a receiver's host or program."""
    receiver = parse_receiver(url)
    return urlsplit(receiver.url).hostname or receiver.name


# What a receiver, given by fingerprint and URL, may share with its predecessor; the best evidence first. A
# fingerprint counts the position among the URLs of one host, so reordering two webhooks swaps theirs.
_TRAITS: Final[tuple[Callable[[str, str], str], ...]] = (
    lambda _, url: url,
    lambda fingerprint, _: fingerprint,
    lambda _, url: _find_host(url),
)


def find_predecessors(before: Mapping[str, str], after: Mapping[str, str]) -> dict[str, str]:
    """Map the fingerprints in `after` to those in `before`, one to one. A receiver that is added has none.

    Both arguments map fingerprints to valid URLs.
    """
    unpaired = dict(before)
    predecessors: dict[str, str] = {}
    for trait in _TRAITS:
        for new in after.items():
            matching = [old for old in unpaired.items() if trait(*old) == trait(*new)]
            if matching and new[0] not in predecessors:
                predecessors[new[0]] = matching[0][0]
                del unpaired[matching[0][0]]
    return predecessors

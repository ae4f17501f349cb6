"""Decide which former receiver each receiver stands in for after a change of `notify.urls`.

A successor takes over its predecessor's incidents. So a corrected URL gets the alerts that were never
delivered, and the replacement of a working receiver gets none of them again. A receiver on another host has
no predecessor, because other people may read it. If a former receiver is left over, the alerts have moved,
and the new one is sent the failures that are still open (`reopen_incidents`).

A reload compares the URLs (`find_predecessors`). The snapshot has no URLs, so a restart compares the keys
under which the incidents are saved (`derive_saved_keys`).
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from hashlib import blake2b
from typing import Final
from urllib.parse import urlsplit

from msgspec.structs import replace

from gossip.common.config.receivers import parse_receiver
from gossip.core.redaction import redact_to_hosts_for_fingerprint
from gossip.features.alerts.incidents import Incident


def _find_host(url: str) -> str:
    """Return a receiver's host or program."""
    receiver = parse_receiver(url)
    return urlsplit(receiver.url).hostname or receiver.name


# What a receiver, given by fingerprint and URL, may share with its predecessor; the best evidence first.
_TRAITS: Final[tuple[Callable[[str, str], str], ...]] = (
    lambda _, url: url,
    lambda fingerprint, _: fingerprint,
    lambda _, url: parse_receiver(url).name,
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


def reopen_incidents(incidents: Iterable[Incident]) -> list[Incident]:
    """Return copies of a removed receiver's open incidents, as if no alert had been sent about them."""
    reopened = [replace(each, previous_alert_at=None) for each in incidents if each.recovered_at is None]
    for each in reopened:
        each.forget_deliveries(each.detected_at)  # the turns go on, so that all nodes agree on them
    return reopened


def derive_saved_keys(urls: Sequence[str]) -> Iterator[str]:
    """Yield the key of each receiver's state in the snapshot. The keys are part of the file format.

    A key hashes only the server or program, and the position among the receivers that share it. Unlike the
    fingerprint, it therefore stays the same if a webhook's token is replaced while the node is stopped.
    """
    seen = Counter[str]()
    for url in urls:
        server = url.split()[0] if url.startswith("exec:") else redact_to_hosts_for_fingerprint(url)
        seen[server] += 1
        yield blake2b(f"{server} {seen[server]}".encode("utf-8", "replace"), digest_size=3).hexdigest()

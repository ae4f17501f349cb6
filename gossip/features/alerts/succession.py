"""Decide which former receiver each receiver stands in for after a change of `notify.urls`.

A successor takes over its predecessor's incidents. So a corrected URL gets the alerts that were never
delivered, and the replacement of a working receiver gets none of them again. A receiver on another host, or
another program, has no predecessor, because it may reach other people. If a former receiver is left over, the
alerts have moved, and the new one is sent the failures that are still open (`reopen_incidents`).

A reload compares the URLs (`find_predecessors`). The snapshot has no URLs, so a restart compares the keys
under which the incidents are saved (`derive_saved_keys`).
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from hashlib import blake2b
from itertools import product
from urllib.parse import urlsplit

from msgspec.structs import replace

from gossip.common.config.receivers import ReceiverSpec, parse_receiver
from gossip.common.util.same_program import is_same_program
from gossip.core.redaction import redact_to_hosts_for_fingerprint
from gossip.features.alerts.incidents import Incident


def find_predecessors(before: Mapping[str, str], after: Mapping[str, str]) -> dict[str, str]:
    """Map the fingerprints in `after` to those in `before`, one to one. A receiver that is added has none.

    Both arguments map fingerprints to valid URLs.
    """
    tests: list[Callable[[str, str], bool]] = [  # the best evidence first
        lambda old, new: before[old] == after[new],
        lambda old, new: old == new,
        lambda old, new: _is_same_server(parse_receiver(before[old]), parse_receiver(after[new])),
        lambda old, new: _is_same_host(parse_receiver(before[old]), parse_receiver(after[new])),
    ]
    predecessors: dict[str, str] = {}
    for is_successor, new, old in product(tests, after, before):
        if new not in predecessors and old not in predecessors.values() and is_successor(old, new):
            predecessors[new] = old
    return predecessors


def _is_same_server(old: ReceiverSpec, new: ReceiverSpec) -> bool:
    return is_same_program(old.program, new.program) if old.program and new.program else old.name == new.name


def _is_same_host(old: ReceiverSpec, new: ReceiverSpec) -> bool:
    return bool(old.url) and urlsplit(old.url).hostname == urlsplit(new.url).hostname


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

"""Write the snapshot of a node that has seen many short-lived hosts, for `tools.bench.past`.

The hosts departed at even intervals, and each caused an alert. Those of the last day are tombstones. The
earlier ones are forgotten, and remain only in the alert state, because they are owed a recovery alert.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from time import time
from typing import NamedTuple

from msgspec import Raw, json

from gossip.core.membership.local_node import Identity
from gossip.core.peers import Tenure
from gossip.core.snapshot import NO_ALERT_STATE, PersistedTombstone, Snapshot
from gossip.core.views.history import DAY_S, MAX_HISTORY_ENTRIES
from gossip.core.views.models import HistoryEntry
from gossip.core.wire.address import Address
from gossip.core.wire.record import sign_record
from gossip.features.alerts.incidents import Delivery, Incident
from gossip.features.alerts.recorder import derive_departure_fingerprint
from gossip.features.alerts.succession import derive_saved_keys
from gossip.server.net.signatures import Ed25519
from gossip.server.snapshot_store import SnapshotStore

LEFT_AFTER_S = 600  # the default of `notify.left_after_s`
_MARGIN_S = 900.0  # no host becomes overdue or is forgotten during a run
_DIES_EVERY = 10  # the other hosts leave gracefully, but without a drain
_TAGS = {"role": "web", "http": "8080"}


class Past(NamedTuple):
    """How many hosts have departed: during the last day, and during the six days before."""

    tombstones: int
    forgotten: int


class _Departure(NamedTuple):
    """One short-lived host. `at` is the Unix time of its departure."""

    number: int
    address: Address
    at: float

    @property
    def name(self) -> str:
        return f"web-i-{self.number:08x}"

    @property
    def has_left(self) -> bool:
        return self.number % _DIES_EVERY != 0


def write_snapshot(directory: Path, own: Address, past: Past, receiver: str | None) -> Address:
    """Write the snapshot of the node at `own`, and return the address of its latest tombstone, or `own`.

    `receiver` is the URL that got the alerts. With None, the snapshot has no alert state.
    """
    now = time()
    times = _spread(past.forgotten, now - 7 * DAY_S, now - DAY_S) + _spread(past.tombstones, now - DAY_S, now)
    # The node's retries stay on loopback, and are refused at once.
    departures = [
        _Departure(number, Address(f"127.101.{number // 250}.{number % 250 + 1}", own.port), at)
        for number, at in enumerate(times)
    ]
    recent = departures[past.forgotten :]
    snapshot = Snapshot(
        address=own,
        identity=Identity(Ed25519().new_secret(), 0),
        members=(),
        tombstones=tuple(_make_tombstone(each, now) for each in recent),
        history=tuple(map(_make_history_entry, recent[-MAX_HISTORY_ENTRIES:])),
        alert_state=NO_ALERT_STATE if receiver is None else _make_alert_state(departures, own, receiver, now),
        forgotten=(),
    )
    with closing(SnapshotStore(str(directory), own)) as store:
        store.save(snapshot)
    return recent[-1].address if recent else own


def _spread(count: int, begin: float, end: float) -> list[float]:
    """Return `count` times at even intervals, which keep `_MARGIN_S` from both ends."""
    span_s = end - begin - 2 * _MARGIN_S
    return [begin + _MARGIN_S + span_s * index / count for index in range(count)]


def _make_tombstone(host: _Departure, now: float) -> PersistedTombstone:
    signer = Ed25519()
    record = sign_record(
        address=host.address,
        incarnation_ms=int(1000 * host.at),
        state=0,
        name=host.name,
        tags=_TAGS,
        cluster="",
        secret=signer.new_secret(),
        signatures=signer,
        is_leaving=host.has_left,
        started_at=int(host.at) - 600,
    )
    return PersistedTombstone(
        address=host.address,
        reason="left" if host.has_left else "refused",
        since=host.at,
        retry_at=now + host.number % 600,  # spread over `blacklist.blacklist_max_s`
        retries=10,
        entry=record.entry,
        record=record,
        tenure=Tenure(host.number + 2, host.number + 2),
    )


def _make_history_entry(host: _Departure) -> HistoryEntry:
    if host.has_left:
        return HistoryEntry(host.at, "left", host.address, host.name)
    return HistoryEntry(host.at, "dead", host.address, host.name, "refused")


def _make_alert_state(hosts: Sequence[_Departure], own: Address, receiver: str, now: float) -> Raw:
    """Return the notifier's saved state, in which deaths and graceful departures have separate outboxes."""
    (deaths,) = derive_saved_keys([receiver])
    departures = derive_departure_fingerprint(deaths)
    incidents: dict[str, list[Incident]] = {deaths: [], departures: []}
    for host in hosts:
        sent = Delivery(host.at + LEFT_AFTER_S, own, int(1000 * (host.at + LEFT_AFTER_S)))
        forgotten_at = host.at + DAY_S
        incident = Incident(
            member=host.address,
            check="",
            is_silent=False,
            began_at=host.at,
            since=host.at,
            detected_at=sent.at,
            left_at=forgotten_at if forgotten_at < now else None,
            deliveries={"lost": sent, "again": sent},
            is_departure=host.has_left,
            name=host.name,
        )
        incidents[departures if host.has_left else deaths].append(incident)
    return Raw(json.encode({"at": now, "incidents": incidents}))

"""Which differences from a snapshot's origin make a node a copy."""

import pytest
from msgspec.structs import replace

from gossip.core.membership.local_node import Identity
from gossip.core.origin import Origin, find_copy_evidence
from gossip.core.snapshot import Snapshot
from gossip.core.views.models import HistoryEntry
from gossip.core.wire.address import Address
from gossip.server.older_formats import origin_of

HERE, THERE = Address("10.0.0.1", 5001), Address("10.0.0.2", 5001)
NAMED = Origin(name="web-1", hostname="one", machine_id="1")
NAMELESS = replace(NAMED, name="")
CONTAINER = Origin(name="")


@pytest.mark.parametrize(
    ("saved", "address", "changes", "evidence"),
    [
        (NAMED, HERE, {}, []),
        (NAMED, THERE, {}, []),
        (NAMED, HERE, {"name": "web-2", "hostname": "two"}, []),
        (NAMED, HERE, {"machine_id": "2"}, []),
        (NAMED, THERE, {"hostname": "two", "machine_id": "2"}, []),  # a replacement for the host
        (NAMED, THERE, {"name": "web-2"}, ["address", "name"]),
        (NAMED, THERE, {"name": ""}, ["address", "name"]),
        (NAMED, HERE, {"name": "web-2", "machine_id": "2"}, ["name", "machine ID"]),
        (NAMED, HERE, {"name": "web-2", "machine_id": None}, []),
        (NAMELESS, THERE, {}, []),
        (NAMELESS, HERE, {"hostname": "two"}, []),
        (NAMELESS, HERE, {"name": "two", "hostname": "two"}, []),
        (NAMELESS, THERE, {"name": "web-2"}, ["address", "name"]),
        (NAMELESS, THERE, {"hostname": "two"}, ["address", "hostname"]),
        (NAMELESS, THERE, {"machine_id": "2"}, ["address", "machine ID"]),
        (NAMELESS, HERE, {"hostname": "two", "machine_id": "2"}, ["hostname", "machine ID"]),
        (CONTAINER, THERE, {}, []),
        (Origin(), THERE, {"name": "web-2", "hostname": "two", "machine_id": "2"}, []),
    ],
)
def test_two_known_differences_make_a_copy_unless_the_name_is_unchanged(
    saved: Origin, address: Address, changes: dict[str, str | None], evidence: list[str]
) -> None:
    assert find_copy_evidence(HERE, saved, address, replace(saved, **changes)) == evidence


def test_a_snapshot_without_an_origin_has_the_latest_own_name_in_its_history() -> None:
    snapshot = Snapshot(HERE, Identity(b"", 0), (), ())
    assert origin_of(snapshot) == Origin()
    history = (
        HistoryEntry(1.0, "started", HERE, "first"),
        HistoryEntry(2.0, "restarted", HERE, "web-1"),
        HistoryEntry(3.0, "joined", THERE, "db-1"),
    )
    assert origin_of(replace(snapshot, history=history)) == Origin(name="web-1")

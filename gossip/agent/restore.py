"""Restore a snapshot at start-up, and tell a node that has moved from a copy of a running node.

If the snapshot was saved at another address, that address is probed. A node that has moved keeps its key,
and uses it to sign a leave record for its former address (PROTOCOL.md, section 3). If the original still
answers, this node is a copy, such as a cloned disk image, and generates a key of its own.
"""

from __future__ import annotations

from contextlib import closing, suppress
from time import monotonic
from typing import TYPE_CHECKING

from msgspec.structs import replace

from gossip.agent.snapshot_store import DamagedSnapshotError, SnapshotStore, SnapshotStoreError
from gossip.config.data_dir import find_files_of_former_address
from gossip.core.membership.local_node import Identity
from gossip.core.snapshot import Snapshot
from gossip.core.wire.address import Address
from gossip.core.wire.messages import ASK
from gossip.core.wire.record import parse_record
from gossip.log import daemon_events
from gossip.log.logger import NodeLog
from gossip.net.client import connect
from gossip.net.signatures import Ed25519
from gossip.net.source_ip import source_ip_for
from gossip.net.tls.errors import TlsError

if TYPE_CHECKING:
    from gossip.net.tls.policy import TlsPolicy


_PROBE_TIMEOUT_S = 3.0  # allows for a retransmission if the first packet is lost
_REPLY_BYTES_MAX = 65_536


def restore_snapshot(
    store: SnapshotStore, log: NodeLog, source_ip: str, tls: TlsPolicy | None
) -> Snapshot | None:
    """Return the snapshot to start from, or None. It may have been saved under a former address.

    `source_ip` and `tls` are used to probe that address. If the node's own file cannot be read, release the
    lock and raise SnapshotStoreError.
    """
    if store.path.exists():
        try:
            return _load_and_claim(store, store, log, source_ip, tls)
        except SnapshotStoreError:
            store.close()
            raise
    former = find_files_of_former_address(store.directory, store.address, store.path.suffix)
    # Operator overrides belong to the directory. If it holds a single snapshot, that is this node's, even if
    # the port has changed too.
    snapshots = list(store.directory.glob(f"*{store.path.suffix}"))
    if not former and len(snapshots) != 1:
        return None
    address = Address.from_file_name((former or snapshots)[0].stem)
    if address is None:
        return None
    try:
        with closing(SnapshotStore(str(store.directory), address)) as other:
            return _load_and_claim(store, other, log, source_ip, tls)
    except SnapshotStoreError as error:
        log.emit(daemon_events.OwnKeyGenerated(address, str(error)))
        return None


def _load_and_claim(
    store: SnapshotStore, found_in: SnapshotStore, log: NodeLog, source_ip: str, tls: TlsPolicy | None
) -> Snapshot | None:
    """Load the snapshot in `found_in`, and decide whether this node may keep its key.

    Return None if the file is missing or damaged. A copy gets a new key, and leaves the file where it is.
    Otherwise the file moves to `store`. Raise SnapshotStoreError.
    """
    try:
        snapshot = found_in.load()
    except DamagedSnapshotError as damaged:
        log.emit(daemon_events.SnapshotDamaged(str(found_in.path), str(damaged.moved_to), str(damaged)))
        return None
    if snapshot is None:
        return None
    former = snapshot.address
    relocated = replace(snapshot, address=store.address)
    signatures = Ed25519()
    has_moved = former != store.address
    key = _probe_public_key(former, source_ip_for(former, source_ip), tls) if has_moved else None
    if key is not None and key in (b"", signatures.public_key(snapshot.identity.secret)):
        log.emit(daemon_events.OwnKeyGenerated(former, "that node answers"))
        return replace(relocated, identity=Identity(signatures.new_secret(), 0, snapshot.identity.overrides))
    if found_in is not store:
        store.adopt(found_in)
    if has_moved:
        log.emit(daemon_events.AddressChanged(former))
    # Keeping the former address makes the core send a leave record for it. Skip that if another node has it.
    return snapshot if key is None else relocated


def _probe_public_key(address: Address, source: str | None, tls: TlsPolicy | None) -> bytes | None:
    """Return the public key of the node at `address`, b"" if it presents none, or None if it is unreachable.

    The signature of the node's record is not verified.
    """
    deadline = monotonic() + _PROBE_TIMEOUT_S
    reply = b""
    try:
        connection = connect(address, ASK, deadline, source, tls)
    except (TlsError, ConnectionResetError):
        return b""
    except OSError:
        return None
    with closing(connection), suppress(OSError):
        while len(reply) < _REPLY_BYTES_MAX and (left_s := deadline - monotonic()) > 0:
            connection.settimeout(left_s)
            chunk = connection.recv(_REPLY_BYTES_MAX)
            if not chunk:
                break
            reply += chunk
    records = map(parse_record, reply.split(b"\n"))
    return next((record.key for record in records if record is not None and record.address == address), b"")

"""Decide whether the snapshot in a data directory is this node's own, and load it.

A node that has moved keeps its data, and uses its key to sign a leave record for its former address
(PROTOCOL.md, section 3). A copy, such as a cloned disk image, sets the original's files aside and generates a
key of its own. A node is a copy if `find_copy_evidence` says so, or if the original answers at its address.
A node with new seeds may also have moved to another cluster (`seed_check.py`).
"""

from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from time import monotonic
from typing import TYPE_CHECKING

from msgspec.structs import replace

from gossip.common.addressing.own_address import is_own_ip
from gossip.common.config.data_dir import FileLock, find_abandoned_spools, set_files_aside
from gossip.common.config.loader import advertised_address
from gossip.core.cluster_move import has_new_seeds
from gossip.core.origin import Origin, find_copy_evidence
from gossip.core.settings import Settings
from gossip.core.snapshot import Snapshot, snapshot_for_copy
from gossip.core.text import describe_error
from gossip.core.wire.address import Address, split_host_port
from gossip.core.wire.messages import ASK
from gossip.core.wire.record import Record, parse_record
from gossip.server.log import daemon_events
from gossip.server.net.client import connect
from gossip.server.net.signatures import Ed25519
from gossip.server.net.source_ip import choose_source_ip, source_ip_for
from gossip.server.net.tls.errors import TlsError
from gossip.server.older_formats import CHECK_STATE_SUFFIXES, import_check_state, origin_of, upgrade_snapshot
from gossip.server.seed_check import check_new_seeds
from gossip.server.snapshot_file import Claim, NewerSnapshotError, SnapshotStoreError, find_snapshot
from gossip.server.snapshot_store import DamagedSnapshotError, SnapshotStore

if TYPE_CHECKING:
    from gossip.server.net.tls.policy import TlsPolicy

_PROBE_TIMEOUT_S = 3.0  # allows for a retransmission if the first packet is lost
_REPLY_BYTES_MAX = 65_536


class _SetAsideError(SnapshotStoreError):
    """A copy cannot move the original's files away, so it might use them."""


def claim_snapshot(settings: Settings, origin: Origin, get_tls: Callable[[], TlsPolicy | None]) -> Claim:
    """Do the work of `claim_data_directory` for a node that has a `node.data_dir`."""
    get_tls = cache(get_tls)
    with closing(SnapshotStore(settings.node.data_dir, advertised_address(settings))) as store:
        claim = _Claimant(settings, origin, store, get_tls).claim()
    if claim.snapshot is None or not has_new_seeds(claim.snapshot, settings):
        return claim
    snapshot, events = check_new_seeds(claim.snapshot, settings, get_tls)
    return Claim(snapshot, [*claim.events, *events])


@dataclass
class _Claimant:
    """One run of `claim_snapshot`, for the node that has locked `store`."""

    settings: Settings
    origin: Origin
    store: SnapshotStore
    get_tls: Callable[[], TlsPolicy | None]

    def claim(self) -> Claim:
        """Find the snapshot that this node may have written, and keep it or set it aside."""
        found = find_snapshot(self.store.directory, self.store.address)
        if found == self.store.path:
            return self._examine(self.store)
        former = Address.from_file_name(found.stem) if found else None
        if former is None:
            return Claim(None, ())
        try:
            with closing(SnapshotStore(str(self.store.directory), former)) as other:
                return self._examine(other)
        except _SetAsideError, NewerSnapshotError:
            raise
        except SnapshotStoreError as error:  # a running node has locked the file, or it is another user's
            return Claim(None, [daemon_events.OwnKeyGenerated(former, str(error))])

    def _examine(self, found_in: SnapshotStore) -> Claim:
        """Decide whether the snapshot in `found_in` is this node's own, and act on the answer."""
        try:
            snapshot = found_in.load()
        except DamagedSnapshotError as error:
            return Claim(
                None, [daemon_events.SnapshotDamaged(str(found_in.path), str(error.moved_to), str(error))]
            )
        if snapshot is None:
            return Claim(None, ())
        snapshot = upgrade_snapshot(snapshot, self.origin.name or origin_of(snapshot).name or "")
        address = self.store.address
        has_moved = snapshot.address != address
        # An earlier start that was interrupted, or the operator, has renamed the file for this node.
        is_claimed = has_moved and found_in is self.store
        may_be_copy = has_moved or origin_of(snapshot).machine_id != self.origin.machine_id
        if may_be_copy and not self.origin.name and (tls := self.get_tls()):
            self.origin = replace(self.origin, name=tls.binding.name)
        evidence = find_copy_evidence(snapshot.address, origin_of(snapshot), address, self.origin)
        if evidence and not is_claimed:
            reason = f"this node differs from that node in its {' and '.join(evidence)}"
            return self._start_as_copy(snapshot, found_in, reason)
        if not has_moved:
            return Claim(import_check_state(snapshot, self.store.directory), ())
        key = self._probe(snapshot.address)
        if key == Ed25519().public_key(snapshot.identity.secret):
            return self._start_as_copy(snapshot, found_in, "that node answers")
        if found_in is not self.store:
            self.store.adopt(found_in)
        return _claim_after_move(import_check_state(snapshot, self.store.directory), address, key)

    def _start_as_copy(self, original: Snapshot, found_in: SnapshotStore, reason: str) -> Claim:
        """Set the original's files aside, and start with a new key.

        The files stay if the original is a stopped node of this host that shares the directory.
        """
        is_shared = (
            found_in is not self.store
            and origin_of(original).directory == self.origin.directory
            and is_own_ip(found_in.address.host)
        )
        try:
            moved_to = "" if is_shared else str(self._set_aside(found_in))
        except OSError as error:
            raise _SetAsideError(
                f"{found_in.path}: belongs to another node ({reason}), and cannot be set aside "
                f"({describe_error(error)}); move that node's files away"
            ) from None
        snapshot = snapshot_for_copy(original, self.store.address, self.origin, Ed25519().new_secret())
        with suppress(OSError):  # the running node tries again, and reports a failure
            self.store.save(snapshot)  # so that the members are not lost if this start fails
        return Claim(snapshot, [daemon_events.OwnKeyGenerated(original.address, reason, moved_to)])

    def _set_aside(self, original: SnapshotStore) -> Path:
        """Move the files of `original` to a new subdirectory, and return that directory.

        The snapshot goes last, so that the start after a crash reaches the same decision.
        """
        if self.settings.log.spool_dir:
            _set_spool_aside(Path(self.settings.log.spool_dir).expanduser())
        spools = find_abandoned_spools(original.directory, self.store.address)
        beside = map(
            original.path.with_suffix, (".spool", ".boot", ".dropped", ".tmp", *CHECK_STATE_SUFFIXES)
        )
        moved_to = set_files_aside(original.directory, [*spools, *beside, original.path])
        if original is not self.store:
            original.path.with_suffix(".lock").unlink(missing_ok=True)
        return moved_to

    def _probe(self, address: Address) -> bytes | None:
        """Return the key of the node at `address`, b"" if it presents none, or None if it is unreachable."""
        listen_host = split_host_port(self.settings.node.listen)[0].strip("[]")
        source_ip = choose_source_ip(listen_host, self.store.address)
        records = ask_for_records(address, source_ip_for(address, source_ip), self.get_tls())
        if records is None:
            return None
        return next((record.key for record in records if record.address == address), b"")


def _claim_after_move(snapshot: Snapshot, address: Address, key_at_former: bytes | None) -> Claim:
    """Return the claim of a node that has moved to `address`, given the result of probing its former one."""
    former = snapshot.address
    if key_at_former is None:  # with the former address in the snapshot, the core sends a leave record for it
        return Claim(snapshot, [daemon_events.AddressChanged(former)])
    relocated = replace(snapshot, address=address)
    if key_at_former:
        return Claim(relocated, [daemon_events.AddressChanged(former)])
    # That may be the original, and two nodes must never share a key.
    identity = replace(snapshot.identity, secret=Ed25519().new_secret(), latest_ms=0)
    reason = "an unidentified node answers at that address; this node keeps the other data"
    return Claim(replace(relocated, identity=identity), [daemon_events.OwnKeyGenerated(former, reason)])


def _set_spool_aside(directory: Path) -> None:
    """Move the contents of a `log.spool_dir` to a subdirectory, unless a running node uses the spool."""
    from gossip.server.log.ship.spool import list_spool_files

    if files := list_spool_files(directory):
        with suppress(BlockingIOError), ExitStack() as locked:
            locked.callback(FileLock(directory / "lock").release)
            set_files_aside(directory, files)


def ask_for_records(address: Address, source: str | None, tls: TlsPolicy | None) -> list[Record] | None:
    """Return the unverified records in the reply of `address`, its own first; None if it is unreachable."""
    deadline = monotonic() + _PROBE_TIMEOUT_S
    reply = b""
    try:
        connection = connect(address, ASK, deadline, source, tls)
    except TlsError, ConnectionResetError:
        return []
    except OSError:
        return None
    with closing(connection), suppress(OSError):
        while len(reply) < _REPLY_BYTES_MAX and (left_s := deadline - monotonic()) > 0:
            connection.settimeout(left_s)
            chunk = connection.recv(_REPLY_BYTES_MAX)
            if not chunk:
                break
            reply += chunk
    return [*filter(None, map(parse_record, reply.split(b"\n")))]

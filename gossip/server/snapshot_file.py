"""What every node knows of the snapshot file: its name, header and errors. `snapshot_store.py` loads it.

A release may add fields to the snapshot, and older releases skip them. Any other change needs a higher
version in the header. A node refuses to start from such a file, as after a rollback, and leaves it alone:
without its snapshot, a drained host would return to service and readmit the addresses that were blocked.
"""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from gossip.common.config.data_dir import find_files_of_former_address
from gossip.common.util.paths import read_file_mode
from gossip.core.events import Event
from gossip.core.snapshot import Snapshot
from gossip.core.wire.address import Address

FORMAT = "gossipd snapshot"
VERSION = 2
CHUNK_BYTES = 65_536
SAVE_WAIT_S = 5.0  # how long a command waits for the disk


class SnapshotStoreError(Exception):
    """The data directory cannot be used. The message is one line for the user."""


class NewerSnapshotError(SnapshotStoreError):
    """A later release wrote the file, in a format that this release cannot read."""


class Claim(NamedTuple):
    """The snapshot to start from, which may have a former address, and the events to log about it."""

    snapshot: Snapshot | None
    events: Sequence[Event]


class SnapshotHeader(msgspec.Struct):
    """The first line of a snapshot file. Every later format must keep `format` and `version`."""

    format: str
    version: int
    sha256: object = None


def find_snapshot(directory: Path, address: Address) -> Path | None:
    """Return the file that is most likely the snapshot of the node at `address`, even if it has moved."""
    own = directory / f"{address.file_name}.json"
    if read_file_mode(own):
        return own
    if former := find_files_of_former_address(directory, address, own.suffix):
        return former[0]
    # Operator overrides belong to the directory. If it holds a single snapshot, that is this node's, even if
    # the port has changed too.
    snapshots = list(directory.glob(f"*{own.suffix}"))
    return snapshots[0] if len(snapshots) == 1 else None


def describe_newer_snapshot(path: Path) -> str:
    """Return why a node must not start from a file of a later release, or "" for any other file."""
    with suppress(OSError, ValueError, msgspec.MsgspecError), path.open("rb") as file:
        header = msgspec.json.decode(file.readline(CHUNK_BYTES), type=SnapshotHeader)
        if header.format == FORMAT and header.version > VERSION:
            return (
                f"{path} has format version {header.version}, but this release reads only {VERSION}; "
                "install the later release that wrote it, or move the file away to start without the node's "
                "key, drain and blocked addresses"
            )
    return ""

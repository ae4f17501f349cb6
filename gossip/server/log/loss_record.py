"""Carry the number of events that a stop has lost over to the next start, which reports it to each sink.

A sink that fails at a stop cannot be told of its loss, and standard error is often the same stalled pipe or
on the same full disk. So the start allocates the file, and the stop only overwrites it in place.
"""

import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from gossip.common.config.loader import advertised_address
from gossip.core.settings import Settings

_FILE_BYTES: Final = 4096


def find_loss_record(settings: Settings) -> Path | None:
    """Return the path of this node's record, or None if the node has no directory of its own."""
    if directory := settings.node.data_dir or settings.log.spool_dir:
        return Path(os.path.expanduser(directory), f"{advertised_address(settings).file_name}.dropped")
    return None


def take_losses(path: Path) -> Mapping[str, int]:
    """Return the saved counts by sink, and leave an empty record. A damaged record counts as empty."""
    losses: Mapping[str, int] = {}
    with suppress(OSError, ValueError, msgspec.MsgspecError):
        losses = msgspec.json.decode(path.read_bytes(), type=dict[str, int])
    save_losses(path, {})
    return losses


def save_losses(path: Path, losses: Mapping[str, int]) -> None:
    """Overwrite the record, ignoring errors. This blocks."""
    with suppress(OSError, ValueError), open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
        file.write(msgspec.json.encode(losses).ljust(_FILE_BYTES))
        file.truncate()

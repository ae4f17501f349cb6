"""Import `ADDRESS.starting` and `ADDRESS.abandoned`, where version 0.14.0 keeps the state of the checks."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from time import time
from typing import Final

import msgspec
from msgspec.structs import replace

from gossip.core.snapshot import CheckState, Snapshot
from gossip.core.views.history import DAY_S
from gossip.core.wire.address import Address

SUFFIXES: Final = (".starting", ".abandoned")


def import_check_state(snapshot: Snapshot, directory: Path) -> Snapshot:
    """Return `snapshot` with the contents of those files, unless it has a state of its own.

    The files are named after the address in the snapshot. A damaged one counts as empty, as in 0.14.0. They
    are deleted only once no check is abandoned any more, because a rollback would need them until then.
    """
    starting, abandoned = (directory / f"{snapshot.address.file_name}{suffix}" for suffix in SUFFIXES)
    if snapshot.check_state is None:
        state = CheckState(_read_starting(starting, snapshot), _read_abandoned(abandoned))
        return replace(snapshot, check_state=state)
    if not snapshot.check_state.abandoned:
        with suppress(OSError):
            for path in filter(Path.exists, (starting, abandoned)):
                path.unlink()
    return snapshot


def _read_starting(path: Path, snapshot: Snapshot) -> frozenset[str]:
    """Return the names below the file's first line, which has the time just before its writer started.

    After a further start, as of 0.13.0 in a rollback, the file is outdated. The history shows that for a day.
    """
    own = (entry for entry in snapshot.history if entry.member == snapshot.address)
    starts = [entry.at for entry in own if entry.kind in ("started", "restarted")]
    with suppress(OSError, ValueError):
        header, *names = path.read_text("utf-8").splitlines()
        since = float(header)
        if time() < since + DAY_S and sum(at >= since for at in starts) <= 1:
            return frozenset(names)
    return frozenset()


def _read_abandoned(path: Path) -> dict[str, frozenset[str]]:
    with suppress(OSError, ValueError, msgspec.MsgspecError):
        stored = msgspec.json.decode(path.read_bytes(), type=dict[str, frozenset[str]])
        return {str(Address.parse(host)): digests for host, digests in stored.items()}
    return {}

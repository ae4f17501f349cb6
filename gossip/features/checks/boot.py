"""Tell a restart of gossipd from a reboot of its host.

A reboot also restarts the services, so their earlier health says nothing. A restart of gossipd alone leaves
them running. The node therefore records, in a file beside its snapshot, the boot in which all of its health
checks have passed. A second file names the checks that have become starting again since then, so that a
further restart does not put a broken service back into discovery.

Version 0.13.0 does not update the second file, and neither does a node without checks. So the file begins
with the time at which its writer was about to start, and is void once the history shows a further start.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from time import time

from gossip.common.config.data_dir import quarantine_file
from gossip.common.util.disk import call_disk
from gossip.core.views.history import DAY_S
from gossip.core.wire.address import Address

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
_INIT_STAT = Path("/proc/1/stat")
_MARKER_MAX_BYTES = 1024
_NAMES_MAX_BYTES = 65_536
_START_TIME_FIELD = 19  # counted from the field after the program's name; see proc_pid_stat(5)


def identify_boot() -> str:
    """Return a text that changes whenever the host or container starts, or "" if the system offers none.

    Containers share the kernel's boot id, so the start time of process 1 is included.
    """
    try:
        init_started = _INIT_STAT.read_bytes().rpartition(b")")[2].split()[_START_TIME_FIELD]
        return f"{_BOOT_ID.read_text('ascii').strip()} {init_started.decode()}"
    except (OSError, IndexError):
        return ""


class BootMarker:
    """The record that the checks of the node at `address` have passed since the host booted.

    Without a `data_dir`, or if the file is unusable, the marker is never set and every start counts as a
    reboot. That is the safe side, and the snapshot writer already reports an unusable directory.

    `starts` has the Unix times of the node's earlier starts. Create the marker before the node starts.
    """

    def __init__(self, data_dir: str, address: Address, starts: Collection[float] = ()) -> None:
        self._created_at = time()
        self._boot = identify_boot().encode() if data_dir else b""
        self._path = Path(data_dir).expanduser() / f"{address.file_name}.boot"
        self._starting_path = self._path.with_suffix(".starting")
        self.starting = self._read_starting(starts)  # as last passed to `save_starting`, by any process
        self._has_saved = False

    def _read_starting(self, starts: Collection[float]) -> frozenset[str]:
        if self._boot:
            with suppress(OSError, ValueError), self._starting_path.open("rb") as file:
                header, *names = file.read(_NAMES_MAX_BYTES).decode(errors="replace").splitlines()
                since = float(header)
                # The history covers a day. By then a broken check is failing, which the snapshot records.
                if time() < since + DAY_S and sum(at >= since for at in starts) <= 1:
                    return frozenset(names)
        return frozenset()

    def save_starting(self, names: Collection[str]) -> None:
        """Record which checks are starting although the marker is set. A repetition is not written."""
        if self._boot and (frozenset(names) != self.starting or not self._has_saved):
            self._has_saved = True
            self.starting = frozenset(names)
            with suppress(OSError):  # a slow write goes on in the background
                call_disk(self._starting_path, self._write_starting, may_yield=False)

    def _write_starting(self) -> None:
        written = None
        while written != self.starting:  # the names may change during a slow write
            written = self.starting
            if written:
                self._starting_path.write_text("\n".join([str(self._created_at), *sorted(written)]), "utf-8")
            elif self._starting_path.exists():  # a frozen disk blocks even a needless unlink
                self._starting_path.unlink(missing_ok=True)

    def is_set(self) -> bool:
        """Return whether `set` was called since the host booted, by this process or an earlier one."""
        if not self._boot:
            return False
        try:
            with self._path.open("rb") as file:
                return file.read(_MARKER_MAX_BYTES) == self._boot
        except OSError:
            return False

    def set(self) -> None:
        """Record that all checks have passed. The file is not synced, because a reboot voids it anyway."""
        if self._boot:
            with suppress(OSError):  # a slow write goes on in the background
                call_disk(self._path, self._write, may_yield=False)

    def _write(self) -> None:
        if self.is_set():
            return
        if self._path.is_file() and self._path.stat().st_size > _MARKER_MAX_BYTES:
            quarantine_file(self._path)  # no node wrote this, so somebody may still need it
        self._path.write_bytes(self._boot)

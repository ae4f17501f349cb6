"""Tell a restart of gossipd from a reboot of its host.

A reboot also restarts the services, so their earlier health says nothing. A restart of gossipd alone leaves
them running. The node therefore records, in a file beside its snapshot, the boot in which all of its health
checks have passed. They are then presumed to pass after a restart.

A host can also be in service without that: it has no checks yet, or one that always fails, as on a replica.
The file then says only that the start-up has ended, and the checks that did not fail are presumed to pass.
That holds only for the same tags, because a restart that gives a new host its role may precede the
application.
"""

from collections.abc import Mapping
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from gossip.common.config.data_dir import quarantine_file
from gossip.common.util.disk import call_disk
from gossip.core.wire.address import Address

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
_INIT_STAT = Path("/proc/1/stat")
_MARKER_MAX_BYTES = 1024
_START_TIME_FIELD = 19  # counted from the field after the program's name; see proc_pid_stat(5)


def identify_boot() -> str:
    """Return a text that changes whenever the host or container starts, or "" if the system offers none.

    Containers share the kernel's boot id, so the start time of process 1 is included.
    """
    try:
        init_started = _INIT_STAT.read_bytes().rpartition(b")")[2].split()[_START_TIME_FIELD]
        return f"{_BOOT_ID.read_text('ascii').strip()} {init_started.decode()}"
    except OSError, IndexError:
        return ""


class BootMarker:
    """The record that the checks of the node at `address` have passed since the host booted.

    Without a `data_dir`, or if the file is unusable, the marker is never set and every start counts as a
    reboot. That is the safe side, and the snapshot writer already reports an unusable directory.
    """

    def __init__(self, data_dir: str, address: Address, tags: Mapping[str, str] = {}) -> None:
        self._boot = identify_boot().encode() if data_dir else b""
        self._path = Path(data_dir).expanduser() / f"{address.file_name}.boot"
        self._started = self._encode_started(tags)
        self._has_set_started = False

    def _encode_started(self, tags: Mapping[str, str]) -> bytes:
        digest = sha256(ascii(sorted(tags.items())).encode()).hexdigest()
        return self._boot + f" started {digest}".encode()

    def set_tags(self, tags: Mapping[str, str]) -> None:
        """Apply a reload of the tags. A host whose start-up has ended stays in service with the new ones."""
        started = self._encode_started(tags)
        if started != self._started:
            self._started = started
            if self._has_set_started:
                self._save(started)

    def is_set(self) -> bool:
        """Return whether `set` was called since the host booted, by this process or an earlier one."""
        return self._has_text(self._boot)

    def has_started(self) -> bool:
        """Return whether `set`, or `set_started` with the same tags, was called since the host booted."""
        return self._has_text(self._boot, self._started)

    def _has_text(self, *texts: bytes) -> bool:
        if not self._boot:
            return False
        try:
            with self._path.open("rb") as file:
                return file.read(_MARKER_MAX_BYTES) in texts
        except OSError:
            return False

    def set(self) -> None:
        """Record that all checks have passed. The file is not synced, because a reboot voids it anyway."""
        self._save(self._boot)

    def set_started(self) -> None:
        """Record that each check, if there is any, has passed or counts as failing."""
        if not self._has_set_started:
            self._has_set_started = True
            self._save(self._started)

    def _save(self, text: bytes) -> None:
        if self._boot:
            with suppress(OSError):  # a slow write goes on in the background
                call_disk(self._path, lambda: self._write(text), may_yield=False)

    def _write(self, text: bytes) -> None:
        if self._has_text(self._boot, text):
            return
        if self._path.is_file() and self._path.stat().st_size > _MARKER_MAX_BYTES:
            quarantine_file(self._path)  # no node wrote this, so somebody may still need it
        self._path.touch(0o600)
        self._path.write_bytes(text)

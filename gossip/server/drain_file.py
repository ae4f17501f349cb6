"""Keep a drain across restarts of a node without `node.data_dir`.

A drained node has a small JSON file in its user's state directory. The file's name is a digest of what
identifies the node, so no other node finds it: the machine ID, the cluster, the node's name and its port. A
name outlasts a change of IP. For a node without a name, the hostname and `node.listen` stand in.

A node that starts with a data directory moves the drain of such a file into its snapshot.
"""

import errno
import fcntl
import os
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from hashlib import sha256
from pathlib import Path

import msgspec
from msgspec.structs import replace

from gossip.common.config.data_dir import make_private_directory
from gossip.common.config.loader import advertised_address
from gossip.common.util.atomic_file import replace_atomically, sync_directory
from gossip.common.util.disk import call_disk
from gossip.core.settings import Settings
from gossip.core.snapshot import Snapshot
from gossip.core.text import describe_error
from gossip.core.wire.health_tags import FailingCheck
from gossip.server.restore import read_origin


class _StoredDrain(msgspec.Struct, frozen=True):
    """The contents of the file. The field names are a stored format.

    Attributes:
        since: When the drain began, in Unix seconds.
        reason: The operator's reason. None, which only 0.17.0 wrote, ends the drain in the snapshot.
        secrets: The names of the node's secrets. A node that shares none of them is in another cluster.
        data_dir: The `Origin.directory` of a node of 0.17.0, which wrote this file beside its snapshot.
        is_copy: Whether that snapshot was up to date, and so outranks the file.
    """

    since: int = 0
    reason: str | None = ""
    secrets: tuple[str, ...] = ()
    data_dir: str = ""
    is_copy: bool = False


class DrainFile:
    """The drain file of the node with `settings`. Call `restore` first.

    A node without `has_fixed_port` is known by its name alone, because an unrelated program may get its port.
    It locks its file while it runs, so that a second worker of that name does not take it for its own.
    """

    def __init__(self, settings: Settings, *, has_fixed_port: bool = True) -> None:
        self._settings = settings
        self._has_fixed_port = has_fixed_port
        self._origin = read_origin(settings.node)
        self._data_dir = (self._origin.directory or "") if settings.node.data_dir else ""
        self._path: Path | None = None  # where `_stored` is
        self._stored: _StoredDrain | None = None
        self._lock = ExitStack()

    @property
    def exists(self) -> bool:
        return self._stored is not None

    def restore(
        self, name: str, secrets: Sequence[str], snapshot: Snapshot | None
    ) -> tuple[Snapshot | None, FailingCheck | None]:
        """Read the file of the node called `name`. Return the snapshot to start from, and a drain to add."""
        if not (self._has_fixed_port or name):
            return snapshot, None
        self._adopt(self._locate(name), secrets)
        stored = self._stored
        if stored is None:
            return snapshot, None
        if snapshot is not None and stored.data_dir:
            if stored.is_copy:
                return snapshot, None
            snapshot = replace(snapshot, identity=snapshot.identity.without_drain())
        return snapshot, None if stored.reason is None else FailingCheck("", stored.since, stored.reason)

    def release(self) -> None:
        """Unlock the file for the node's successor."""
        self._lock.close()

    def store(
        self, name: str, secrets: Sequence[str], drain: FailingCheck | None, *, is_name_shared: bool
    ) -> str:
        """Make the file agree with the node's drain. Return why it does not, or "". Calls must not overlap.

        `is_name_shared` says that another member on this host has the same name.
        """
        path = self._locate(name)
        if drain is None and name and not (self._has_fixed_port or self.exists):
            self._adopt(path, secrets)  # a namesake that has crashed may have left its drain behind
        has_own_name = bool(name) and (self.exists or not is_name_shared)
        if drain is not None and not (self._has_fixed_port or has_own_name):
            return "the program has no fixed port, so give it a `name` that no other node on this host has"
        wanted = None if drain is None else _StoredDrain(drain.since, drain.why, tuple(secrets))
        return self._update(path, wanted)

    def remove(self) -> str:
        """Delete the file, if this node has one. Return why that failed, or ""."""
        return "" if self._path is None else self._update(self._path, None)

    def _update(self, path: Path, wanted: _StoredDrain | None) -> str:
        if (path, wanted) == (self._path, self._stored):
            return ""
        try:
            call_disk(path, lambda: self._replace(path, wanted))
        except OSError as error:
            remedy = "" if wanted is None else "; set node.data_dir or XDG_STATE_HOME to a writable directory"
            return f"{path.parent}: {describe_error(error)}{remedy}"
        return ""

    def _replace(self, path: Path, wanted: _StoredDrain | None) -> None:
        """Write `wanted` to `path`, and remove a file that is outdated by that. Blocks; raises OSError."""
        if wanted is not None:
            _write(path, wanted)
            self._acquire(path)
        if self._path is not None and self.exists and (wanted is None or path != self._path):
            self._path.unlink(missing_ok=True)
            if self._path.parent.exists():
                sync_directory(self._path.parent)
        self._path = path
        self._stored = wanted

    def _adopt(self, path: Path, secrets: Sequence[str]) -> None:
        """Make `path` this node's file, and read it unless it belongs to another node."""
        self._path = path
        stored = _read(path)
        if stored is None or stored.data_dir not in ("", self._data_dir):
            return
        is_other_cluster = secrets and stored.secrets and {*secrets}.isdisjoint(stored.secrets)
        if not is_other_cluster and self._acquire(path):
            self._stored = stored

    def _acquire(self, path: Path) -> bool:
        """Lock the file of a node without a fixed port. Return False if a running namesake holds the lock."""
        self.release()
        if self._has_fixed_port:
            return True
        with suppress(OSError):  # a file that cannot be locked still means a drain
            file = self._lock.enter_context(path.open("rb"))
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                self.release()
                return False
        return True

    def _locate(self, name: str) -> Path:
        """Return the file's path, which is relative if the user has no home directory."""
        node = self._settings.node
        port = advertised_address(self._settings).port if self._has_fixed_port else 0
        own = [name, port] if name else [self._origin.hostname, node.listen]
        node_digest = sha256(msgspec.json.encode([self._origin.machine_id, *own])).hexdigest()
        cluster_digest = sha256(msgspec.json.encode(node.cluster)).hexdigest()
        state_home = os.environ.get("XDG_STATE_HOME", "")
        if not os.path.isabs(state_home):
            state_home = os.path.expanduser("~/.local/state")
        return Path(state_home, "gossipd", f"{port}-{node_digest[:16]}-{cluster_digest[:8]}.drain")


def _read(path: Path) -> _StoredDrain | None:
    """Return the contents of a drain file, or None if there is none. A damaged file still means a drain."""
    if not os.path.isfile(path):
        return None
    try:
        return msgspec.json.decode(path.read_bytes(), type=_StoredDrain)
    except OSError, ValueError:
        return _StoredDrain(since=int(os.path.getmtime(path)))


def _write(path: Path, stored: _StoredDrain) -> None:
    if not path.is_absolute():
        raise OSError(errno.ENOENT, "this user has no home directory")
    make_private_directory(path.parent)
    temporary = path.with_suffix(".tmp")
    temporary.unlink(missing_ok=True)
    with replace_atomically(path, temporary, 0o600) as file:
        file.write(msgspec.json.encode(stored) + b"\n")
    sync_directory(path.parent)

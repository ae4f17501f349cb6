"""Remember which fallback checks this node has given up, also across its restart.

A tombstone lasts for a day, and a cloud reuses an IP within minutes. If every restart checked such a host
again, a stranger that answers would get the service's traffic. The snapshot cannot tell this host from one
whose check has passed all along, so a file beside it lists the abandoned checks.

Like the boot marker, the file is disposable. Without it, each former member is checked for another minute.
The snapshot writer already reports an unusable directory.
"""

from __future__ import annotations

from collections.abc import Set
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final

import gevent
import msgspec
from gevent import Greenlet

from gossip.common.util.atomic_file import replace_atomically
from gossip.common.util.disk import call_disk
from gossip.common.util.exhaustion import run_in_thread
from gossip.core.views.fallback import Target
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address

_CLOSE_S: Final = 1.0


def identify_check(host: MemberView, target: Target, url: str) -> str:
    """Return a digest that changes when the host's node signs a new record, or the user corrects the URL."""
    return sha256(f"{host.timestamp} {target.address} {url}".encode()).hexdigest()[:16]


class AbandonedChecks:
    """The digests of the abandoned checks of the node at `address`, by host. `data_dir` may be empty."""

    def __init__(self, data_dir: str, address: Address) -> None:
        self._path = Path(data_dir).expanduser() / f"{address.file_name}.abandoned" if data_dir else None
        self._digests: dict[Address, set[str]] = {}
        self._is_saved = True
        self._saver: Greenlet | None = None
        if self._path is not None:
            with suppress(OSError, ValueError):
                data = call_disk(self._path, self._path.read_bytes, may_yield=False)
                stored = msgspec.json.decode(data, type=dict[str, set[str]])
                self._digests = {Address.parse(host): digests for host, digests in stored.items()}

    def list_hosts(self) -> list[Address]:
        """Return the hosts that have an abandoned check."""
        return [*self._digests]

    def find(self, host: Address) -> Set[str]:
        """Return the digests of a host's abandoned checks."""
        return self._digests.get(host, frozenset())

    def add(self, host: Address, digest: str) -> None:
        """Record that a check of a host was abandoned. Never blocks."""
        self._digests.setdefault(host, set()).add(digest)
        self._schedule_save()

    def forget(self, host: Address) -> None:
        """Drop a host that has returned or has no tombstone any more. Never blocks."""
        if self._digests.pop(host, None):
            self._schedule_save()

    def close(self) -> None:
        """Wait briefly for the last write."""
        if self._saver is not None:
            self._saver.join(_CLOSE_S)

    def _schedule_save(self) -> None:
        self._is_saved = False
        if self._path is not None and (self._saver is None or self._saver.ready()):
            self._saver = gevent.spawn(self._save, self._path)

    def _save(self, path: Path) -> None:
        while not self._is_saved:
            self._is_saved = True
            data = msgspec.json.encode({str(host): digests for host, digests in self._digests.items()})
            with suppress(OSError):
                run_in_thread(gevent.get_hub().threadpool, _write_file, path, data)


def _write_file(path: Path, data: bytes) -> None:
    temporary = path.with_name(f"{path.name}.tmp")
    temporary.unlink(missing_ok=True)
    with replace_atomically(path, temporary, 0o600) as file:
        file.write(data)

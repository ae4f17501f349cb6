"""Claim the data directory at start-up, and read the traits that tell this node from a copy of it.

The rules of a claim are in `claimant.py`, which a node without a data directory does not import.
"""

import hashlib
import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from gevent import socket

from gossip.core.origin import Origin
from gossip.core.settings import NodeSettings, Settings
from gossip.server.snapshot_file import Claim

if TYPE_CHECKING:
    from gossip.server.net.tls.policy import TlsPolicy


_MACHINE_ID = Path("/etc/machine-id")
_CONTAINER_FILES = ("/.dockerenv", "/run/.containerenv")  # of Docker and Podman


def claim_data_directory(settings: Settings, get_tls: Callable[[], TlsPolicy | None]) -> Claim:
    """Arrange `node.data_dir` so that the files named after this node's address are its own.

    Call this before the spool is opened. `get_tls` is called only if the data may be a copy, or the seeds are
    new. The snapshot is locked only during the call. Raise SnapshotStoreError.
    """
    if not settings.node.data_dir:
        return Claim(None, ())
    from gossip.server.claimant import claim_snapshot

    return claim_snapshot(settings, read_origin(settings.node), get_tls)


def read_origin(node: NodeSettings) -> Origin:
    """Return the traits of a node on this host.

    A container gets a new hostname whenever it is recreated, and its machine ID belongs to its image. So both
    count only on a host with an operating system of its own.
    """
    is_container = "KUBERNETES_SERVICE_HOST" in os.environ or any(map(os.path.exists, _CONTAINER_FILES))
    machine_id = None if is_container else _read_machine_id()
    hostname = socket.gethostname().partition(".")[0].lower()
    has_hostname = machine_id is not None and hostname != "localhost"
    directory = node.data_dir and os.path.realpath(os.path.expanduser(node.data_dir))
    return Origin(
        name=node.name,
        hostname=ascii(hostname) if has_hostname else None,
        machine_id=machine_id,
        directory=ascii(directory),  # a path need not be UTF-8
    )


def _read_machine_id() -> str | None:
    """Return a digest of the machine ID, which machine-id(5) calls confidential, or None if there is none."""
    try:
        text = _MACHINE_ID.read_bytes().strip()
    except OSError:
        return None
    # An image that is prepared for cloning has an empty file, or the word "uninitialized".
    return (
        hashlib.sha256(b"gossipd " + text).hexdigest()[:32] if re.fullmatch(rb"[0-9a-f]{32}", text) else None
    )

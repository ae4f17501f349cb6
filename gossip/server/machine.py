"""Read the traits of this host that a snapshot records, so that a copy of the snapshot can be recognised."""

from __future__ import annotations

import hashlib
import os
import re
import socket
from pathlib import Path

from gossip.core.origin import Origin
from gossip.core.settings import NodeSettings

_MACHINE_ID = Path("/etc/machine-id")
_CONTAINER_FILES = ("/.dockerenv", "/run/.containerenv")  # of Docker and Podman


def read_origin(node: NodeSettings) -> Origin:
    """Return the traits of a node on this host.

    A container gets a new hostname whenever it is recreated, so the hostname counts only on a host with an
    operating system of its own.
    """
    machine_id = _read_machine_id()
    is_container = "KUBERNETES_SERVICE_HOST" in os.environ or any(map(os.path.exists, _CONTAINER_FILES))
    hostname = socket.gethostname().partition(".")[0].lower()
    has_hostname = machine_id is not None and not is_container and hostname != "localhost"
    return Origin(
        name=node.name,
        hostname=ascii(hostname) if has_hostname else None,
        machine_id=machine_id,
        directory=ascii(os.path.realpath(os.path.expanduser(node.data_dir))),  # a path need not be UTF-8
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

"""Find the health checks that `install` has broken, by asking the service's node before and after a restart.

The result is only a warning, so a node that does not answer is no error here.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Set
from contextlib import closing
from typing import Final

from gossip.common.control.client import ControlClient, run_json_command
from gossip.common.control.rows import read_view
from gossip.common.control.sockets import SERVICE_SOCKET, SocketError, connect
from gossip.core.settings import Settings, resolve_checks
from gossip.core.text import printable
from gossip.core.wire.health_tags import OTHER_CHECKS

_REPLY_TIMEOUT_S: Final = 5.0
_RESULTS_S: Final = 1.5  # enough for the node to retry a check that has failed once
_POLL_INTERVAL_S: Final = 0.1


def list_checks_to_watch(settings: Settings) -> set[str]:
    """Return the checks in the new `settings` that pass on the running node.

    A `follow:` check is left out, because it fails until `follow` has connected again.
    """
    checks = resolve_checks(settings.checks, settings.health)
    names = {name for name, check in checks.items() if not check.run.lower().startswith("follow:")}
    if not names:
        return names
    try:
        with _connect() as node:
            own = read_view(node.request(do="look")).own
            status = run_json_command(node, "status --json")
    except SocketError:
        return set()
    not_passing = {check.name for check in (*own.failing, *own.starting)}
    names.intersection_update(status.get("checks", ()))
    if (results := status.get("check_results")) is not None:
        return names - not_passing - {name for name, why in results.items() if why is not None}
    # A node up to 0.14.0 has only its record, which may have no room for the names.
    has_unnamed = own.more_failing or not_passing & {"", OTHER_CHECKS}
    return set() if has_unnamed else names - not_passing


def describe_broken_checks(watched: Set[str], *, names_host: bool) -> list[str]:
    """Return a warning for each of the `watched` checks that fails now. A slow check is not awaited."""
    if not watched:
        return []
    deadline = time.monotonic() + _RESULTS_S
    try:
        with _connect() as node:
            while True:
                status = run_json_command(node, "status --brief --json")
                results: Mapping[str, str | None] = status.get("check_results", {})
                passing = {name for name, why in results.items() if why is None}
                if watched <= passing or time.monotonic() >= deadline:
                    break
                time.sleep(_POLL_INTERVAL_S)
    except SocketError:
        return []
    where = f" on {status['name'] or status['address']}" if names_host else ""
    return [
        printable(
            f"health check {name} fails{where} after the restart: {why}; "
            f"correct checks.{name}, or repair the service"
        )
        for name, why in sorted(results.items())
        if name in watched and why is not None
    ]


def _connect() -> closing[ControlClient]:
    return closing(ControlClient(connect(SERVICE_SOCKET), _REPLY_TIMEOUT_S))

"""Find the health checks that `install` has broken, by asking the service's node before and after a restart.

A failing check takes its host out of service discovery. A mistake in the settings, or a check that a new
version judges differently, would do that to every host in turn, so `install` must stop at the first.

On a second run, the broken check would count as one that failed before, and the next host would be broken
too. So the watched checks are recorded on the host until they pass, and such a host takes the first turn.
"""

import time
from collections.abc import Collection, Mapping
from contextlib import closing
from typing import Final

from gossip.common.control.client import ControlClient, run_json_command
from gossip.common.control.rows import read_view
from gossip.common.control.sockets import SERVICE_SOCKET, SocketError, connect
from gossip.core.settings import CheckSettings, Settings, list_declared_tags, resolve_health_checks
from gossip.core.views.selection import list_port_tags
from gossip.core.wire.scope import is_tag_in_scope, resolve_scope
from gossip.ops.deploy import DeployError, layout
from gossip.ops.deploy.target import InstallTarget

_REPLY_TIMEOUT_S: Final = 5.0
_RETRY_S: Final = 1.0  # between two runs of a starting check
_CONFIRM_S: Final = 3.0  # enough for the node to retry a check that has failed once
_POLL_INTERVAL_S: Final = 0.25


def record_checks(target: InstallTarget, names: Collection[str]) -> None:
    """Mark the host's restart as unfinished, and add to the checks that must pass. Raises DeployError."""
    text = "\n".join(sorted({*names, *_read_recorded_names(target)}))
    target.apply(layout.Resource("file", layout.WATCHED_CHECKS_FILE, text, 0o600, layout.USER))


def read_recorded_checks(target: InstallTarget, settings: Settings) -> dict[str, CheckSettings]:
    """Return the checks in `settings` that this or an earlier run has recorded. Raises DeployError."""
    names = _read_recorded_names(target)
    return {name: check for name, check in _list_watchable_checks(settings).items() if name in names}


def _read_recorded_names(target: InstallTarget) -> list[str]:
    return (target.read_file(layout.WATCHED_CHECKS_FILE) or "").splitlines()


def _list_watchable_checks(settings: Settings) -> dict[str, CheckSettings]:
    """Return all health checks but those of `follow:`, which fail until `follow` has connected again."""
    checks = resolve_health_checks(settings.checks, settings.health)
    return {name: check for name, check in checks.items() if not check.run.lower().startswith("follow:")}


def is_drained() -> bool:
    """Return whether the service's node is running and drained."""
    try:
        with _connect() as node:
            return read_view(node.request(do="look")).own.drained is not None
    except SocketError:
        return False


def list_checks_to_watch(settings: Settings) -> dict[str, CheckSettings]:
    """Return the checks in the new `settings` whose failure would be the restart's doing.

    Those are the checks that pass on the running node, new checks that could take the host out of a service,
    and failing checks that will affect the whole host instead of a part. Without a running node, nothing is
    watched.
    """
    checks = _list_watchable_checks(settings)
    if not checks:
        return checks
    try:
        with _connect() as node:
            own = read_view(node.request(do="look")).own
            status = run_json_command(node, "status --json")
    except SocketError:
        return {}
    not_passing = {check.name: check.affects for check in (*own.failing, *own.starting)}
    watched = {}
    for name, check in checks.items():
        scope = resolve_scope(check.affects, [*own.tags.items(), *list_declared_tags(settings)])
        if name not in status.get("checks", ()):
            # A host that gets its first tags with the check is new, and may lack its application yet.
            is_watched = bool(own.tags) and _affects_current_service(scope, own.tags, settings.tags)
        elif name in not_passing:
            is_watched = scope is None and not_passing[name] is not None
        else:
            is_watched = status.get("check_results", {}).get(name) is None
        if is_watched:
            watched[name] = check
    return watched


def _affects_current_service(
    scope: tuple[str, ...] | None, tags: Mapping[str, str], new_tags: Mapping[str, str]
) -> bool:
    """Return whether a failing check with `scope` would remove a host with `tags` from a query's answer.

    A check that comes together with its tag, such as a primary's with `writes`, must fail on the replicas.
    It costs them nothing, unless it covers all their ports, which queries by role count too.
    """
    if scope is None or any(is_tag_in_scope(name, value, scope) for name, value in tags.items()):
        return True
    ports = list_port_tags(new_tags)
    return bool(ports) and all(is_tag_in_scope(name, new_tags[name], scope) for name in ports)


def find_broken_checks(watched: Mapping[str, CheckSettings]) -> dict[str, str]:
    """Wait for a verdict on each of the `watched` checks, and return why those fail that do, by name.

    A check that passes is awaited until it has ended its start-up, so that the host is back in service
    before the next one restarts. Raises DeployError if the node does not answer.
    """
    if not watched:
        return {}
    limit_s = _CONFIRM_S + max(
        (each.successes + 1) * (each.timeout_s + _RETRY_S) for each in watched.values()
    )
    deadline = time.monotonic() + limit_s
    failing_since: dict[str, float] = {}
    try:
        with _connect() as node:
            while True:
                pending = _read_pending_checks(node, watched)
                now = time.monotonic()
                failing_since = {name: failing_since.get(name, now) for name, why in pending.items() if why}
                broken = {name: pending[name] for name, at in failing_since.items() if now >= at + _CONFIRM_S}
                if len(broken) == len(pending) or any(watched[name].affects != () for name in broken):
                    return broken
                if now >= deadline:
                    return {
                        name: why or f"still starting after {limit_s:g} s" for name, why in pending.items()
                    }
                time.sleep(_POLL_INTERVAL_S)
    except SocketError as error:
        raise DeployError(f"cannot read the health checks after the restart: {error}") from None


def _read_pending_checks(node: ControlClient, watched: Mapping[str, CheckSettings]) -> dict[str, str]:
    """Return the `watched` checks that do not pass yet, each with the reason if its latest run failed."""
    status = run_json_command(node, "status --brief --json")
    results: Mapping[str, str | None] = status["check_results"]
    starting = {check.name for check in read_view(node.request(do="look")).own.starting}
    return {
        name: results.get(name) or ""
        for name in sorted(watched)
        if name in status["checks"] and (name in starting or results.get(name, "") is not None)
    }


def _connect() -> closing[ControlClient]:
    return closing(ControlClient(connect(SERVICE_SOCKET), _REPLY_TIMEOUT_S))

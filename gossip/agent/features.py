"""The interface through which optional features plug into a daemon.

Hooks, health checks, alerts, HTTP, DNS, the control socket and systemd notification all work the same way: a
feature builds its own objects, reads the node through `gossip.api.RunningNode`, and passes its callbacks to
`Daemon.register`:

    daemon.register(Feature(on_event=hooks.handle_event, answer_query=hooks.answer_query, close=hooks.close))

`Feature` lists every point at which the daemon calls back. `gossip.agent.services` registers the built-in
features.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack
from typing import Any

from msgspec import Struct

from gossip.agent.reload import ReloadContext, ReloadHook, SettingsListener
from gossip.api import Problem
from gossip.core.events import Event
from gossip.core.wire.address import Address
from gossip.net.queries import QueryError


class Feature(Struct, frozen=True, kw_only=True):
    """The callbacks of one feature. All are optional.

    on_event: receives every event that the node publishes, in order of registration. Must not block.
    on_settings: receives the new settings after each change. Must not raise.
    on_reload: reads the feature's own files during a reload; see `ConfigReloader.add_reload_hook`.
    around_reload: returns a context manager that is held for the duration of each reload.
    answer_query: maps a query's sender, name and text to the answer. May block, and raises QueryError to
        refuse. Returning None passes the query to the feature that was registered before this one.
    run_health_checks: runs all checks now, and maps each name to its failure, or to None if it passes.
    redirected_checks: maps each health check whose latest response was a redirect to its description.
    failing_sinks: maps each log sink that is failing now to the reason.
    failing_receivers: maps each receiver to which the latest alert could not be delivered to the reason.
    problems: returns the feature's other current problems. Called every round, and must not block.
    alert_state: returns the state of alerting, which is saved in the snapshot.
    before_shutdown: finishes pending work within the given seconds, while the node is still connected.
    close: releases the feature's resources after the node has shut down, in reverse order of registration.

    If several features provide `run_health_checks`, `redirected_checks`, `failing_sinks`,
    `failing_receivers` or `alert_state`, the last one is used.
    """

    on_event: Callable[[Event], None] | None = None
    on_settings: SettingsListener | None = None
    on_reload: ReloadHook | None = None
    around_reload: ReloadContext | None = None
    answer_query: Callable[[Address, str, str], bytes | None] | None = None
    run_health_checks: Callable[[], Mapping[str, str | None]] | None = None
    redirected_checks: Callable[[], Mapping[str, str]] | None = None
    failing_sinks: Callable[[], Mapping[str, str]] | None = None
    failing_receivers: Callable[[], Mapping[str, str]] | None = None
    problems: Callable[[], Iterable[Problem]] | None = None
    alert_state: Callable[[], Mapping[str, Any]] | None = None
    before_shutdown: Callable[[float], None] | None = None
    close: Callable[[], object] | None = None


class FeatureSet:
    """The features of one daemon. Each method calls the `Feature` callback of the same name.

    `saved_alert_state` comes from the snapshot, and is carried forward until a feature provides its own.
    """

    def __init__(self, saved_alert_state: Mapping[str, Any]) -> None:
        self._features: list[Feature] = []
        self._saved_alert_state = saved_alert_state
        self._cleanup = ExitStack()

    def add(self, feature: Feature) -> None:
        """Store a feature. Use `Daemon.register`, which also subscribes it to events and settings."""
        self._features.append(feature)
        if feature.close is not None:
            self._cleanup.callback(feature.close)

    def answer_query(self, sender: Address, name: str, text: str) -> bytes:
        """Return the first answer, asking the newest feature first. Raise QueryError if there is none."""
        for feature in reversed(self._features):
            if feature.answer_query is not None:
                answer = feature.answer_query(sender, name, text)
                if answer is not None:
                    return answer
        raise QueryError(f"it has no hook for {name}")

    def run_health_checks(self) -> Mapping[str, str | None]:
        """Run the health checks and return their results, which are empty if none are configured."""
        for feature in reversed(self._features):
            if feature.run_health_checks is not None:
                return feature.run_health_checks()
        return {}

    def redirected_checks(self) -> Mapping[str, str]:
        """Map each health check that saw only a redirect to its description."""
        for feature in reversed(self._features):
            if feature.redirected_checks is not None:
                return feature.redirected_checks()
        return {}

    def failing_sinks(self) -> Mapping[str, str]:
        """Map each failing log sink to the reason."""
        for feature in reversed(self._features):
            if feature.failing_sinks is not None:
                return feature.failing_sinks()
        return {}

    def failing_receivers(self) -> Mapping[str, str]:
        """Map each receiver to which the latest alert could not be delivered to the reason."""
        for feature in reversed(self._features):
            if feature.failing_receivers is not None:
                return feature.failing_receivers()
        return {}

    def problems(self) -> Iterator[Problem]:
        """Yield the current problems of all features."""
        for feature in self._features:
            if feature.problems is not None:
                yield from feature.problems()

    def alert_state(self) -> Mapping[str, Any]:
        """Return the current state of alerting, or the saved one if alerting has not started."""
        for feature in reversed(self._features):
            if feature.alert_state is not None:
                return feature.alert_state()
        return self._saved_alert_state

    def before_shutdown(self, within_s: float) -> None:
        """Give each feature up to `within_s` to finish its pending work."""
        for feature in self._features:
            if feature.before_shutdown is not None:
                feature.before_shutdown(within_s)

    def close(self) -> None:
        """Close all features, newest first, even if one of them raises."""
        self._cleanup.close()

"""Change a running node's settings, one at a time (`set`) or by reading the configuration again (`reload`).

A change is validated first and then applied as a whole. Settings that need a restart keep their values and
are reported as pending.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING

from gevent.lock import BoundedSemaphore

from gossip.api import ConfigChange
from gossip.config import loader
from gossip.config.loader import (
    ConfigError,
    SettingsLoader,
    find_setting_type,
    get_setting_value,
    with_values,
)
from gossip.core.adversary.controller import find_unmet_requirement
from gossip.core.redaction import format_setting
from gossip.core.settings import LiveSettings, Restart, SettingDifference, Settings, diff_settings
from gossip.core.views.models import NodeStatus
from gossip.log.daemon_events import ReloadRefused, SettingsReloaded
from gossip.log.logger import NodeLog

if TYPE_CHECKING:
    pass


SettingsListener = Callable[[Settings], object]


class ConfigReloader:
    """The settings of one running node. A change applies completely or not at all.

    After a change, `on_change` and all subscribers receive the new settings; none of them may raise. `reread`
    loads the settings from their original sources. Without it, a reload restores the initial settings.
    """

    def __init__(
        self,
        settings: Settings,
        reread: SettingsLoader | None,
        on_change: SettingsListener,
        status: Callable[[], NodeStatus],
        log: NodeLog,
    ) -> None:
        self.live = LiveSettings(settings)  # for parts that only look at them
        self._reread = reread or (lambda: settings)
        self._subscribers = [on_change]
        self._status = status
        self._log = log
        self._lock = BoundedSemaphore()  # because a reload can block
        self.reloading: Callable[[], AbstractContextManager[None]] = nullcontext  # around each reload
        # Reads other files at each reload. It returns what has changed in them, None, or why the reload must
        # change nothing.
        self.read_along: Callable[[Settings], str | SettingDifference | None] = lambda _: None

    @property
    def current(self) -> Settings:
        """The settings in effect."""
        return self.live.current

    def subscribe(self, use: SettingsListener) -> None:
        """Call `listener` with the new settings after each change. It must not raise."""
        self._subscribers.append(use)

    def change(self, text: str) -> ConfigChange:
        """Apply one `section.key=value`, validated like the file. Errors are returned in the result, not
        raised.
        """
        key = text.partition("=")[0].strip()
        if restart := _restart_rule(key):
            how = f" ({restart.instead} does it at once)" if restart.instead else ""
            needs = (
                "needs a restart" if restart.instead else "needs a restart: write it to the settings first"
            )
            return ConfigChange(
                problem=f"{key} {needs}; it is {format_setting(get_setting_value(self.current, key))}{how}"
            )
        try:
            key, value = loader.parse_setting(text)
        except ConfigError as error:
            return ConfigChange(problem=str(error), is_misuse=True)
        with self._lock:
            wanted = with_values(self.current, [(key, value)])
            try:
                loader.check_relations(wanted, {key: f"set {key}={format_setting(value)}"})
            except ConfigError as error:
                return ConfigChange(problem=str(error))
            return self._apply(wanted)

    def reload(self) -> ConfigChange:
        """Read and apply the configuration again, undoing every `change`. Log and return the outcome."""
        with self._lock, self.reloading():
            try:
                tuned = self._apply(self._reread(), is_reload=True)
            except ConfigError as error:
                tuned = ConfigChange(problem=str(error))
        if tuned.problem:
            self._log.emit(ReloadRefused(tuned.problem))
        else:
            changed = tuple(each.setting for each in tuned.changed)
            waiting = tuple(each.setting for each in tuned.needs_restart)
            self._log.emit(SettingsReloaded(changed, waiting))
        return tuned

    def _apply(self, wanted: Settings, *, is_reload: bool = False) -> ConfigChange:
        """Switch to the `wanted` settings, except for those that need a restart, and notify subscribers."""
        changes = [each for each in diff_settings(self.current, wanted) if _restart_rule(each.setting)]
        waiting = tuple(each for each in changes if not self._is_live_secret_change(each))
        settings = with_values(wanted, [(each.setting, each.previous) for each in waiting])
        found = self._adversary_conflict(settings) or (self.read_along(settings) if is_reload else None)
        if isinstance(found, str):
            return ConfigChange(problem=found)
        changed = (*diff_settings(self.current, settings), *([found] if found else []))
        self.live.current = settings
        if changed:
            for use in self._subscribers:
                use(settings)
        return ConfigChange(changed, waiting)

    def _is_live_secret_change(self, change: SettingDifference) -> bool:
        """Return whether `change` alters `tls.secret` while TLS stays on, which needs no restart."""
        has_some = change.previous and change.value
        return change.setting == "tls.secret" and bool(has_some or self.current.tls.cert)

    def _adversary_conflict(self, settings: Settings) -> str | None:
        """Return why `settings` do not permit the running or configured adversarial strategy, or None."""
        attacks = [self._status().strategy, settings.adversary.strategy if settings.adversary.on else None]
        for strategy in filter(None, attacks):
            if refused := find_unmet_requirement(settings, strategy):
                return f"while this node lies ({strategy}): expected {refused}"
        return None


def _restart_rule(key: str) -> Restart | None:
    """Return the restart marker of the setting `key`, or None if it is unknown or can change at run time."""
    setting = find_setting_type(key)
    return setting.restart if setting is not None else None

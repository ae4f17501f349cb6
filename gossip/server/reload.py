"""Change a running node's settings, one at a time (`set`) or by reading the configuration again (`reload`).

A change is validated first and then applied as a whole. Settings that need a restart keep their values and
are reported as pending.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack

from gevent.lock import BoundedSemaphore
from msgspec.structs import replace

from gossip.common.config import loader
from gossip.common.config.lint import find_setting_warnings
from gossip.common.config.loader import (
    ConfigError,
    ConfigSource,
    SettingsLoader,
    find_setting_type,
    get_setting_value,
    with_values,
)
from gossip.core.adversary.controller import find_unmet_requirement
from gossip.core.redaction import format_setting
from gossip.core.settings import LiveSettings, SettingDifference, Settings, diff_settings
from gossip.core.text import printable
from gossip.core.views.models import NodeStatus
from gossip.server.api import ConfigChange
from gossip.server.log.catalogue import check_event_names, find_shadowed_fields
from gossip.server.log.daemon_events import ConfigWarning, ReloadRefused, SettingsReloaded
from gossip.server.log.logger import NodeLog
from gossip.server.requirements import find_runtime_faults
from gossip.server.restart_rules import find_applicable, is_applied_by_command

SettingsListener = Callable[[Settings], object]
ReloadHook = Callable[[Settings], str | SettingDifference | None]
ReloadContext = Callable[[], AbstractContextManager[None]]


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
        self.live = LiveSettings(settings)  # shared with components that only read the settings
        self.reload_error = ""
        self._waiting: Sequence[SettingDifference] = ()
        self._warnings: tuple[str, ...] | None = None  # None until they are asked for after a change
        self._reread = reread or (lambda: settings)
        self._subscribers = [on_change]
        self._status = status
        self._log = log
        self._lock = BoundedSemaphore()  # a reload can block, so changes could otherwise interleave
        self._reload_hooks: list[ReloadHook] = []
        self._reload_contexts: list[ReloadContext] = []
        self.check_change: Callable[[Settings], str | None] = lambda _: None  # returns why `change` must fail

    @property
    def current(self) -> Settings:
        """The settings in effect."""
        return self.live.current

    @property
    def warnings(self) -> Sequence[str]:
        """The likely mistakes in the settings in effect and in their files."""
        if self._warnings is None:
            self._warnings = (
                *(self._reread.loaded.warnings if isinstance(self._reread, ConfigSource) else ()),
                *find_setting_warnings(self.current),
                *find_shadowed_fields(self.current.log.fields),
            )
        return self._warnings

    def list_waiting(self) -> Sequence[SettingDifference]:
        """Return the changes of the latest successful reload that still need a restart."""
        self._waiting = [each for each in self._waiting if not is_applied_by_command(each, self._status())]
        return self._waiting

    def subscribe(self, listener: SettingsListener) -> None:
        """Call `listener` with the new settings after each change. It must not raise."""
        self._subscribers.append(listener)

    def add_reload_hook(self, hook: ReloadHook) -> None:
        """Call `hook` with the new settings during each reload, before they apply, to read further files.

        The hook returns None, a change that it found in its files, or an error message that cancels the
        reload. Hooks run newest first, until one returns something other than None.
        """
        self._reload_hooks.append(hook)

    def add_reload_context(self, context: ReloadContext) -> None:
        """Hold the context manager that `context` returns for the duration of each reload."""
        self._reload_contexts.append(context)

    def change(self, text: str) -> ConfigChange:
        """Apply one `section.key=value`, validated like the file. Errors are returned in the result, not
        raised.
        """
        key = loader.find_owning_key(text.partition("=")[0].strip())
        if refusal := self._explain_refusal(key):
            return ConfigChange(problem=refusal)
        try:
            key, value = loader.parse_setting(text)
        except ConfigError as error:
            return ConfigChange(problem=str(error), is_misuse=True)
        with self._lock:
            value = loader.merge_value(get_setting_value(self.current, key), value)
            wanted = with_values(self.current, [(key, value)])
            try:
                loader.check_relations(wanted, {key: f"set {key}={format_setting(value)}"})
            except ConfigError as error:
                return ConfigChange(problem=str(error))
            if problem := self.check_change(wanted):
                return ConfigChange(problem=problem)
            known = {*_list_warnings(self.current)}
            result = self._apply(wanted)
        return self._warn(result, [each for each in _list_warnings(wanted) if each not in known])

    def _explain_refusal(self, key: str) -> str:
        """Return why `change` cannot set `key`, or ""."""
        setting = find_setting_type(key)
        if setting is None or not setting.needs:
            return ""
        value = format_setting(get_setting_value(self.current, key))
        if setting.restart and (command := setting.restart.instead):
            return f"{key} needs a restart; it is {value} ({command} applies the change immediately)"
        return f"{key} needs a {setting.needs}: write it to the settings first; it is {value}"

    def reload(self) -> ConfigChange:
        """Read and apply the configuration again, undoing every `change`. Log and return the outcome."""
        with self._lock, ExitStack() as contexts:
            for context in self._reload_contexts:
                contexts.enter_context(context())
            try:
                wanted = self._reread()
                result = self._apply(wanted, is_reload=True)
            except ConfigError as error:
                result = ConfigChange(problem=str(error))
        self.reload_error = result.problem
        if result.problem:
            self._log.emit(ReloadRefused(result.problem))
            return result
        self._waiting = result.needs_restart
        changed = tuple(each.setting for each in result.changed)
        needs_restart = tuple(each.setting for each in result.needs_restart)
        self._log.emit(SettingsReloaded(changed, needs_restart))
        about_files = self._reread.loaded.warnings if isinstance(self._reread, ConfigSource) else ()
        return self._warn(result, [*about_files, *_list_warnings(wanted)])

    def _warn(self, result: ConfigChange, warnings: Sequence[str]) -> ConfigChange:
        """Log `warnings` and add them to `result`, unless the change was refused."""
        if result.problem:
            return result
        warnings = [*map(printable, warnings)]
        for warning in warnings:
            self._log.emit(ConfigWarning(warning))
        return replace(result, warnings=tuple(warnings))

    def _apply(self, wanted: Settings, *, is_reload: bool = False) -> ConfigChange:
        """Switch to the `wanted` settings, except for those that need a restart, and notify subscribers."""
        settings = find_applicable(self.current, wanted)
        needs_restart = tuple(diff_settings(settings, wanted))
        try:
            check_event_names(settings.log.leave_out)
        except ValueError as error:
            return ConfigChange(problem=str(error))
        if conflict := self._adversary_conflict(settings):
            return ConfigChange(problem=conflict)
        file_change = self._run_reload_hooks(settings) if is_reload else None
        if isinstance(file_change, str):
            return ConfigChange(problem=file_change)
        changed = tuple(diff_settings(self.current, settings))
        if file_change is not None:
            changed += (file_change,)
        self.live.current = settings
        self._warnings = None
        if changed:
            for listener in self._subscribers:
                listener(settings)
        return ConfigChange(changed, needs_restart)

    def _run_reload_hooks(self, settings: Settings) -> str | SettingDifference | None:
        """Run the reload hooks, newest first, and return the first result other than None."""
        for hook in reversed(self._reload_hooks):
            if (result := hook(settings)) is not None:
                return result
        return None

    def _adversary_conflict(self, settings: Settings) -> str | None:
        """Return why `settings` do not permit the running or configured adversarial strategy, or None."""
        strategies = [self._status().strategy, settings.adversary.strategy if settings.adversary.on else None]
        for strategy in filter(None, strategies):
            if requirement := find_unmet_requirement(settings, strategy):
                return f"while adversarial gossip is on ({strategy}): expected {requirement}"
        return None


def _list_warnings(settings: Settings) -> list[str]:
    """Return the warnings that a start with these settings would give about them."""
    return [
        *find_setting_warnings(settings),
        *find_shadowed_fields(settings.log.fields),
        *find_runtime_faults(settings),
    ]

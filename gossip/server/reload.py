"""Change a running node's settings, one at a time (`set`) or by reading the configuration again (`reload`).

A change is validated first and then applied as a whole, in the steps of `reload_steps.py`. Settings that need
a restart keep their values and are reported as pending.
"""

import os
from collections.abc import Callable, Mapping, Sequence

from gevent.lock import BoundedSemaphore
from msgspec.structs import replace

from gossip.common.config import loader
from gossip.common.config.files import is_special_file
from gossip.common.config.lint import find_command_hints, find_setting_warnings
from gossip.common.config.loader import (
    ConfigError,
    ConfigSource,
    LoadedConfig,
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
from gossip.server.api import ConfigChange, FilesVerdict, Override
from gossip.server.check_config import list_restart_faults
from gossip.server.log.catalogue import find_shadowed_fields, find_unknown_events
from gossip.server.log.daemon_events import ConfigWarning, ReloadRefused, SettingsReloaded
from gossip.server.log.logger import NodeLog
from gossip.server.reload_steps import Participant, SettingsUpdate, run_steps
from gossip.server.requirements import find_program_faults, find_runtime_faults
from gossip.server.restart_rules import find_applicable, is_applied_by_command

type SettingsListener = Callable[[Settings], object]
_SET_SOURCE = "`set`"


class ConfigReloader:
    """The settings of one running node. A change applies completely or not at all.

    `reread` loads the settings from their original sources. Without it, a reload restores the initial
    settings.
    """

    def __init__(
        self,
        settings: Settings,
        reread: SettingsLoader | None,
        status: Callable[[], NodeStatus],
        log: NodeLog,
        list_overrides: Callable[[], Mapping[str, Override]] = dict,
    ) -> None:
        self.list_overrides = list_overrides
        self.live = LiveSettings(settings)  # shared with components that only read the settings
        self.reload_error = ""
        self._configured = settings  # as last loaded, without the changes of `set`
        self._waiting: Sequence[SettingDifference] = ()
        self._warnings: tuple[str, ...] | None = None  # None until they are asked for after a change
        self._reread = reread or (lambda: settings)
        self._source = reread if isinstance(reread, ConfigSource) else None
        self.is_typed = self._source is None or self._source.is_typed
        self._sources = {} if self._source is None else _list_sources(self._source.loaded)
        self._status = status
        self._log = log
        self._lock = BoundedSemaphore()  # a reload can block, so changes could otherwise interleave
        self._reload_participants = [Participant(switch=self._switch)]
        self._set_participants = [Participant(switch=self._switch)]

    @property
    def current(self) -> Settings:
        """The settings in effect."""
        return self.live.current

    @property
    def warnings(self) -> Sequence[str]:
        """The likely mistakes in the settings in effect and in their files."""
        if self._warnings is None:
            self._warnings = (
                *(each for each in self._source_warnings if each not in self._source_hints),
                *find_setting_warnings(self.current, is_typed=self.is_typed),
                *find_shadowed_fields(self.current.log.fields),
            )
        return self._warnings

    @property
    def _source_warnings(self) -> Sequence[str]:
        return () if self._source is None else self._source.loaded.warnings

    @property
    def _source_hints(self) -> Sequence[str]:
        return () if self._source is None else sorted(self._source.loaded.hints)

    def list_waiting(self) -> Sequence[SettingDifference]:
        """Return the changes of the latest successful reload that still need a restart."""
        self._waiting = [each for each in self._waiting if not is_applied_by_command(each, self._status())]
        return self._waiting

    def describe_source(self, key: str) -> str:
        """Return where a setting's value in `current` came from, or "" if nothing gave it."""
        return self._sources.get(key, "")

    def join_reload(self, participant: Participant) -> None:
        """Let `participant` take part in each `reload`, after those that have joined before."""
        self._reload_participants.append(participant)

    def join_set(self, participant: Participant) -> None:
        """Let `participant` take part in each `change`, after those that have joined before."""
        self._set_participants.append(participant)

    def subscribe(self, listener: SettingsListener) -> None:
        """Join both with a switch that calls `listener` if anything has changed. It must not raise."""

        def switch(update: SettingsUpdate) -> None:
            if update.changes:
                listener(update.settings)

        self.join_reload(Participant(switch=switch))
        self.join_set(Participant(switch=switch))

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
            known = {*_list_warnings(self.current)}
            result = _apply(self._set_participants, lambda: self._plan(wanted))
        if result.changed:
            self._sources[key] = _SET_SOURCE
        is_temporary = get_setting_value(self.current, key) != get_setting_value(self._configured, key)
        result = replace(result, is_temporary=is_temporary)
        return self._warn(result, [each for each in _list_warnings(wanted) if each not in known])

    def _explain_refusal(self, key: str) -> str:
        """Return why `change` cannot set `key`, or ""."""
        setting = find_setting_type(key)
        if setting is None or not setting.needs:
            return ""
        override = self.list_overrides().get(key)
        value = format_setting(get_setting_value(self.current, key) if override is None else override.value)
        if setting.restart and (command := setting.restart.instead):
            return f"{key} needs a restart; it is {value} ({command} applies the change immediately)"
        return f"{key} needs a {setting.needs}: write it to the settings first; it is {value}"

    def reload(self) -> ConfigChange:
        """Read and apply the configuration again, undoing every `change`. Log and return the outcome."""
        wanted = self.current
        loaded: LoadedConfig | None = None

        def plan() -> SettingsUpdate:
            nonlocal wanted, loaded
            loaded = None if self._source is None else self._source.read()
            wanted = self._reread() if loaded is None else loaded.settings
            return self._plan(wanted)

        def keep_loaded(_: SettingsUpdate) -> None:
            if self._source is not None and loaded is not None:
                self._source.loaded = loaded

        with self._lock:
            result = _apply([Participant(switch=keep_loaded), *self._reload_participants], plan)
        self.reload_error = result.problem
        if result.problem:
            self._log.emit(ReloadRefused(result.problem))
            return result
        self._waiting = result.needs_restart
        self._configured = self.current
        undone = [
            f"the reload undid `set {key} {format_setting(previous)}`; to keep it, write it to the settings"
            for key, previous, _ in result.changed
            if self.describe_source(key) == _SET_SOURCE
        ]
        changed = tuple(each.setting for each in result.changed)
        needs_restart = tuple(each.setting for each in result.needs_restart)
        unchanged = {key: self.describe_source(key) for key in needs_restart}
        self._sources = {} if loaded is None else _list_sources(loaded) | unchanged
        self._log.emit(SettingsReloaded(changed, needs_restart))
        warnings = [*undone, *self._source_warnings, *_list_warnings(wanted, is_typed=self.is_typed)]
        return self._warn(result, warnings)

    def check_files(self, environment: Mapping[str, str] | None = None) -> FilesVerdict:
        """Judge the settings files as they are now, without applying or logging anything. May block.

        This uses the checks of a start, not the participants' `prepare`. That step would create log files,
        and it never sees the settings that wait for a restart. `environment` has the variables that a restart
        would get, if those are known.
        """
        return replace(
            self._judge_files(environment),
            program_faults=tuple(find_program_faults(self.current)),
            hints=tuple(map(printable, self._source_hints)),
        )

    def _judge_files(self, environment: Mapping[str, str] | None) -> FilesVerdict:
        source = self._source
        if source is None or not source.loaded.files:
            return FilesVerdict()
        if any(is_special_file(path) and not os.path.isdir(path) for path in source.paths):
            return FilesVerdict()  # a pipe cannot be read again
        with self._lock:  # one at a time, because reading a changed secret starts a process
            try:
                loaded = source.read(os.environ if environment is None else environment)
            except ConfigError as error:
                is_about_variables = isinstance(error, loader.PartialConfigError) and error.is_about_variables
                return FilesVerdict(
                    tuple(map(printable, source.paths)),
                    errors=tuple(error.problems),
                    is_uncertain=is_about_variables and environment is None,
                )
            errors = list_restart_faults(loaded, self.current)
        known = {*_list_warnings(self.current)}
        warnings = [each for each in _list_warnings(loaded.settings) if each not in known]
        is_edited = loaded.settings != source.loaded.settings
        # An old warning reads differently if its file had a relative path at the start, so count them first.
        if len(loaded.warnings) > len(source.loaded.warnings):
            warnings += [each for each in loaded.warnings if each not in source.loaded.warnings]
        files = tuple(map(printable, loaded.files))
        return FilesVerdict(files, tuple(map(printable, errors)), tuple(map(printable, warnings)), is_edited)

    def _warn(self, result: ConfigChange, warnings: Sequence[str]) -> ConfigChange:
        """Add `warnings` to those of `result` and log them all, unless the change was refused."""
        if result.problem:
            return result
        warnings = [*map(printable, (*result.warnings, *warnings))]
        for warning in warnings:
            self._log.emit(ConfigWarning(warning))
        return replace(result, warnings=tuple(warnings))

    def _plan(self, wanted: Settings) -> SettingsUpdate:
        """Return the update to the `wanted` settings, less those that need a restart. Raises ConfigError."""
        settings = find_applicable(self.current, wanted)
        if problem := next(find_unknown_events(settings.log.leave_out), ""):
            raise ConfigError(problem)
        if conflict := self._adversary_conflict(settings):
            raise ConfigError(conflict)
        return SettingsUpdate(
            settings,
            changes=[*diff_settings(self.current, settings)],
            needs_restart=tuple(diff_settings(settings, wanted)),
        )

    def _switch(self, update: SettingsUpdate) -> None:
        self.live.current = update.settings
        self._warnings = None

    def _adversary_conflict(self, settings: Settings) -> str | None:
        """Return why `settings` do not permit the running or configured adversarial strategy, or None."""
        strategies = [self._status().strategy, settings.adversary.strategy if settings.adversary.on else None]
        for strategy in filter(None, strategies):
            if requirement := find_unmet_requirement(settings, strategy):
                return f"while adversarial gossip is on ({strategy}): expected {requirement}"
        return None


def _apply(participants: Sequence[Participant], plan: Callable[[], SettingsUpdate]) -> ConfigChange:
    """Call `run_steps`, and return what has changed or why nothing has."""
    try:
        update = run_steps(participants, plan)
    except ConfigError as error:
        return ConfigChange(problem=str(error))
    return ConfigChange(tuple(update.changes), update.needs_restart, warnings=tuple(update.warnings))


def _list_sources(loaded: LoadedConfig) -> dict[str, str]:
    """Return the source that counts for each given setting. A table, such as `log.fields`, names all."""
    sources: dict[str, dict[str, None]] = {}
    for key, origin in loaded.origins.items():
        sources.setdefault(loader.find_owning_key(key), {})[origin.sources[-1]] = None
    return {key: " and ".join(names) for key, names in sources.items()}


def _list_warnings(settings: Settings, *, is_typed: bool = True) -> list[str]:
    """Return the warnings that a start with these settings would give about them."""
    return [
        *find_setting_warnings(settings, is_typed=is_typed),
        *find_command_hints(settings),
        *find_shadowed_fields(settings.log.fields),
        *find_runtime_faults(settings),
    ]

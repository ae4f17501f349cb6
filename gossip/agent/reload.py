"""The settings of a running node: how they change, and what the user sees of them."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING

from gevent.lock import BoundedSemaphore

from gossip.api import Tuned
from gossip.config import loader
from gossip.config.loader import ConfigError, Reread, setting_of, value_of, with_values
from gossip.core.adversary.controller import refusal
from gossip.core.redaction import setting_text
from gossip.core.settings import Difference, LiveSettings, Restart, Settings, differences
from gossip.core.views.models import Status
from gossip.log.daemon_events import ReloadRefused, SettingsReloaded
from gossip.log.logger import NodeLog

if TYPE_CHECKING:
    pass


Use = Callable[[Settings], object]


class Tuning:
    """The settings of one node while it runs. A change applies completely or not at all.

    `use` and all followers get the new settings after a change; none may fail. `reread` reads the settings
    from where the start read them; without it a reload returns to those of the start.
    """

    def __init__(
        self, settings: Settings, reread: Reread | None, use: Use, status: Callable[[], Status], log: NodeLog
    ) -> None:
        self.live = LiveSettings(settings)  # for parts that only look at them
        self._reread = reread or (lambda: settings)
        self._followers = [use]
        self._status = status
        self._log = log
        self._one_by_one = BoundedSemaphore()  # because a reload can block
        self.reloading: Callable[[], AbstractContextManager[None]] = nullcontext  # around each reload
        # Reads other files at each reload. It returns what has changed in them, None, or why the reload must
        # change nothing.
        self.read_along: Callable[[Settings], str | Difference | None] = lambda _: None

    @property
    def now(self) -> Settings:
        return self.live.now

    def follow(self, use: Use) -> None:
        """Call `use` with the new settings after each change."""
        self._followers.append(use)

    def change(self, text: str) -> Tuned:
        key = text.partition("=")[0].strip()
        if restart := _restart_for(key):
            how = f" ({restart.instead} does it at once)" if restart.instead else ""
            needs = (
                "needs a restart" if restart.instead else "needs a restart: write it to the settings first"
            )
            return Tuned(problem=f"{key} {needs}; it is {setting_text(value_of(self.now, key))}{how}")
        try:
            key, value = loader.read_setting(text)
        except ConfigError as error:
            return Tuned(problem=str(error), is_misuse=True)
        with self._one_by_one:
            wanted = with_values(self.now, [(key, value)])
            try:
                loader.check_relations(wanted, {key: f"set {key}={setting_text(value)}"})
            except ConfigError as error:
                return Tuned(problem=str(error))
            return self._become(wanted)

    def reload(self) -> Tuned:
        with self._one_by_one, self.reloading():
            try:
                tuned = self._become(self._reread(), is_reload=True)
            except ConfigError as error:
                tuned = Tuned(problem=str(error))
        if tuned.problem:
            self._log.emit(ReloadRefused(tuned.problem))
        else:
            changed = tuple(each.setting for each in tuned.changed)
            waiting = tuple(each.setting for each in tuned.waiting)
            self._log.emit(SettingsReloaded(changed, waiting))
        return tuned

    def _become(self, wanted: Settings, *, is_reload: bool = False) -> Tuned:
        """Use these settings, except for changes that need a restart."""
        changes = [each for each in differences(self.now, wanted) if _restart_for(each.setting)]
        waiting = tuple(each for each in changes if not self._is_other_secret(each))
        settings = with_values(wanted, [(each.setting, each.previous) for each in waiting])
        found = self._problem(settings) or (self.read_along(settings) if is_reload else None)
        if isinstance(found, str):
            return Tuned(problem=found)
        changed = (*differences(self.now, settings), *([found] if found else []))
        self.live.now = settings
        if changed:
            for use in self._followers:
                use(settings)
        return Tuned(changed, waiting)

    def _is_other_secret(self, change: Difference) -> bool:
        """Return whether a node that speaks TLS gets other secrets: it reads their files at each reload."""
        has_some = change.previous and change.value
        return change.setting == "tls.secret" and bool(has_some or self.now.tls.cert)

    def _problem(self, settings: Settings) -> str | None:
        """Return why this node can't use valid settings now, or None: its attack may not run with them."""
        attacks = [self._status().strategy, settings.adversary.strategy if settings.adversary.on else None]
        for strategy in filter(None, attacks):
            if refused := refusal(settings, strategy):
                return f"while this node lies ({strategy}): expected {refused}"
        return None


def _restart_for(key: str) -> Restart | None:
    setting = setting_of(key)
    return setting.restart if setting is not None else None

"""Keep a process's log in step with the settings of its first node."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from gossip.core.settings import Settings
from gossip.server.log.logger import EventLog
from gossip.server.log.router import LogRouter
from gossip.server.log.writer import LogOpenError
from gossip.server.reload import ConfigReloader
from gossip.server.requirements import create_own_directories


def follow_settings(
    config: ConfigReloader, log: EventLog, router: LogRouter, on_closed: Callable[[str], object]
) -> None:
    """Apply each change of the settings to the log. `on_closed` gets the name of a sink that was closed."""

    def prepare(wanted: Settings) -> str | None:
        if wanted.log.sinks == config.current.log.sinks:
            return None
        with suppress(OSError):  # whatever needs the directory reports that
            create_own_directories(wanted)
        try:
            router.prepare(wanted)
        except LogOpenError as error:
            return str(error)
        return None

    def switch(changed: Settings) -> None:
        router.switch()
        log.apply_settings(changed.log, has_destination=router.has_destination)

    @contextmanager
    def reloading() -> Iterator[None]:
        router.reopen()  # logrotate may have moved the files, even if the reload is refused
        try:
            yield
        finally:
            for name in router.settle():
                on_closed(name)

    config.add_reload_context(reloading)
    config.add_reload_hook(prepare)
    config.subscribe(switch)

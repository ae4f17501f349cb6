"""Keep a process's log in step with the settings of its first node."""

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from gossip.common.config.errors import ConfigError
from gossip.common.config.sinks import needs_spool
from gossip.common.util.disk import HUNG, DiskHungError, call_disk
from gossip.core.settings import Settings
from gossip.core.text import printable
from gossip.server.commands.audit import record_success_early
from gossip.server.log.logger import EventLog, list_audit_sinks
from gossip.server.log.router import LogRouter, spool_directory
from gossip.server.log.writer import LogOpenError
from gossip.server.reload import ConfigReloader
from gossip.server.reload_steps import Participant, SettingsUpdate
from gossip.server.requirements import create_own_directories


def follow_settings(
    config: ConfigReloader, log: EventLog, router: LogRouter, on_closed: Callable[[str], object]
) -> None:
    """Apply each change of the settings to the log. `on_closed` gets the name of a sink that was closed."""
    applied = config.current.log

    def prepare(wanted: Settings) -> None:
        if wanted.log.sinks == config.current.log.sinks:
            return
        with suppress(OSError):  # whatever needs the directory reports that
            create_own_directories(wanted)
        if needs_spool([each for each in wanted.log.sinks if each not in config.current.log.sinks]):
            _require_spool_disk(spool_directory(wanted))
        try:
            router.prepare(wanted)
        except LogOpenError as error:
            raise ConfigError(str(error)) from None

    def switch(update: SettingsUpdate) -> None:
        nonlocal applied
        if update.changes:
            if list_audit_sinks(update.settings.log) < list_audit_sinks(applied):
                # Otherwise `set log.leave_out user_command` would end the audit trail without a trace.
                record_success_early()
                log.close()  # only writes the suppressed repeats, which may include that command
            applied = update.settings.log
            router.switch()
            log.apply_settings(update.settings.log, has_destination=router.has_destination)

    def settle() -> None:
        for name in router.settle():
            on_closed(name)

    # logrotate may have moved the files, so they are reopened even if the reload is refused.
    config.join_reload(Participant(on_request=router.reopen, prepare=prepare, switch=switch, settle=settle))
    config.join_set(Participant(switch=switch))  # `set` cannot change the sinks


def _require_spool_disk(directory: Path) -> None:
    """Raise ConfigError if the spool's disk hangs, because a new collector opens its files in the hub."""

    def try_writing() -> None:
        with suppress(OSError, RuntimeError, ValueError):  # opening the spool reports these
            path = directory.expanduser()
            os.utime(path if path.exists() else path.parent)

    try:
        call_disk(directory, try_writing)
    except DiskHungError:
        raise ConfigError(
            f"log.sinks: the spool {printable(str(directory))} cannot be used ({HUNG})"
        ) from None

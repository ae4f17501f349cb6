"""Say which settings files a command has read, so that its "OK" is not taken to cover other files."""

import os
from collections.abc import Callable, Sequence
from typing import NamedTuple

from gossip.common.config.loader import is_default_file_edited
from gossip.common.util.program import program_command
from gossip.core.settings import Settings
from gossip.core.text import printable
from gossip.ops.deploy import layout


class SettingsSources(NamedTuple):
    """The `files` that a command has read. `is_default` means that the user named none."""

    files: Sequence[str] = ()
    is_default: bool = False

    def describe(self) -> str:
        """Return a phrase that names the files, or says that there were none."""
        listed = printable(", ".join(self.files))
        if not self.files:
            return "no settings file was read"
        if self.is_default and not is_default_file_edited():
            return f"no settings file was read, except the defaults in {listed}"
        return f"settings from {listed}"

    def format_lines(self, command: str) -> list[str]:
        """Return `describe()` and, if the user may have meant the service, how to run `command` for it."""
        lines = [self.describe()]
        if (self.is_default or not self.files) and has_service_file():
            full_command = f"{program_command()} {command} --config {layout.SETTINGS_FILE}"
            lines.append(f"for the installed service, run as root: {full_command}")
        return lines


# Turns a node's command-line options into its settings. Raises ConfigError.
type PlannedLoader = Callable[[Sequence[str]], tuple[Settings, SettingsSources]]


def has_service_file() -> bool:
    """Return whether the service's settings file exists, or its directory is closed to this user."""
    try:
        os.stat(layout.SETTINGS_FILE)
    except OSError as error:
        return isinstance(error, PermissionError)
    return True

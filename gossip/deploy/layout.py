"""What an installed service consists of, and where. Nothing here does anything."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, Literal, NamedTuple

USER: Final = "gossipd"
CONFIG_DIR: Final = "/etc/gossipd"
SETTINGS_FILE: Final = f"{CONFIG_DIR}/gossipd.toml"
SECRET_FILE: Final = f"{CONFIG_DIR}/cluster.secret"
DATA_DIR: Final = "/var/lib/gossipd"
LOG_DIR: Final = "/var/log/gossipd"
COPY_DIR: Final = "/opt/gossipd/lib"  # for a program that is where no service can read it
LAUNCHER_FILE: Final = "/usr/local/bin/gossipd"
UNIT_FILE: Final = "/etc/systemd/system/gossipd.service"
PENDING_CHANGES_FILE: Final = "/run/gossipd-install"  # lists what has changed since the service started
ENABLE_LINK: Final = "/etc/systemd/system/multi-user.target.wants/gossipd.service"
DROP_IN_DIR: Final = f"{UNIT_FILE}.d"  # what `systemctl edit` has changed
PACKAGE_DIR: Final = "/usr/lib/gossipd"  # the Debian package, which brings a command and a unit of its own
_PACKAGED_UNIT: Final = "/lib/systemd/system/gossipd.service"
SHADOWING_PATHS: Final = (
    UNIT_FILE,
    LAUNCHER_FILE,
    COPY_DIR,
)  # an installation without the package, which would go before it
# What an uninstall removes, in this order, and what more if it is asked to.
UNINSTALL_PATHS: Final = (ENABLE_LINK, *SHADOWING_PATHS)
PURGE_PATHS: Final = (DROP_IN_DIR, CONFIG_DIR, DATA_DIR, LOG_DIR, USER)
# Where people have copied the program by hand, as the first release's manual said, and what.
MANUAL_INSTALL_DIR: Final = "/opt/gossipd"
MANUAL_INSTALL_GLOBS: Final = ("gossip", "config", "docs", "gossipd.py", "requirements*.txt", ".venv")


class Resource(NamedTuple):
    """A thing on a machine. `content` is a file's text, a link's target, or the version of a program."""

    kind: Literal["user", "folder", "file", "link", "program"]
    path: str  # or a user's name
    content: str = ""
    mode: int | None = None  # None, and no owner: as it is
    owner: str = ""
    reader: str = ""  # a user that has to read it; a file with one is closed to all others


def base_resources(settings: str, secret: str | None) -> list[Resource]:
    """Return what any service needs, besides the program, and the unit that starts it."""
    items = [
        Resource("user", USER, DATA_DIR),
        Resource("folder", CONFIG_DIR, reader=USER),
        Resource("folder", DATA_DIR, mode=0o750, owner=USER),
        Resource("file", SETTINGS_FILE, settings, reader=USER),  # it may have keys, such as a chat's
    ]
    return items if secret is None else [*items, Resource("file", SECRET_FILE, secret, 0o600, USER)]


def program_resources(version: str, command: str, unit: str) -> list[Resource]:
    """Return what starts a program, and its files if there is a `version` to copy."""
    copied = [Resource("program", COPY_DIR, version)] if version else []
    units = [Resource("file", UNIT_FILE, unit), Resource("link", ENABLE_LINK, UNIT_FILE)]
    return [*copied, Resource("file", LAUNCHER_FILE, command, 0o755), *units]


def package_resources() -> list[Resource]:
    """Return the same for a machine that has the Debian package."""
    return [Resource("link", ENABLE_LINK, _PACKAGED_UNIT)]


def service_action(changed: Collection[str], is_running: bool) -> str:
    """Return what the service has to do after a change of these. It reads another secret while it runs."""
    if not is_running:
        return "start"
    return "reload" if {*changed} == {SECRET_FILE} else "restart" if changed else ""

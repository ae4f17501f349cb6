"""What an installed service consists of, and where. Nothing here does anything."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, Literal, NamedTuple

USER: Final = "gossipd"
CONFIG: Final = "/etc/gossipd"
SETTINGS: Final = f"{CONFIG}/gossipd.toml"
SECRET: Final = f"{CONFIG}/cluster.secret"
DATA: Final = "/var/lib/gossipd"
LOGS: Final = "/var/log/gossipd"
COPY: Final = "/opt/gossipd/lib"  # for a program that is where no service can read it
COMMAND: Final = "/usr/local/bin/gossipd"
UNIT: Final = "/etc/systemd/system/gossipd.service"
NOT_TAKEN: Final = "/run/gossipd-install"  # lists what has changed since the service started
ENABLED: Final = "/etc/systemd/system/multi-user.target.wants/gossipd.service"
EDITED: Final = f"{UNIT}.d"  # what `systemctl edit` has changed
PACKAGE: Final = "/usr/lib/gossipd"  # the Debian package, which brings a command and a unit of its own
_PACKAGED_UNIT: Final = "/lib/systemd/system/gossipd.service"
BEFORE_PACKAGE: Final = (UNIT, COMMAND, COPY)  # an installation without the package, which would go before it
# What an uninstall removes, in this order, and what more if it is asked to.
REMOVED: Final = (ENABLED, *BEFORE_PACKAGE)
PURGED: Final = (EDITED, CONFIG, DATA, LOGS, USER)
# Where people have copied the program by hand, as the first release's manual said, and what.
BY_HAND: Final = "/opt/gossipd"
COPIED: Final = ("gossip", "config", "docs", "gossipd.py", "requirements*.txt", ".venv")


class Item(NamedTuple):
    """A thing on a machine. `content` is a file's text, a link's target, or the version of a program."""

    kind: Literal["user", "folder", "file", "link", "program"]
    path: str  # or a user's name
    content: str = ""
    mode: int | None = None  # None, and no owner: as it is
    owner: str = ""
    reader: str = ""  # a user that has to read it; a file with one is closed to all others


def service(settings: str, secret: str | None) -> list[Item]:
    """Return what any service needs, besides the program, and the unit that starts it."""
    items = [
        Item("user", USER, DATA),
        Item("folder", CONFIG, reader=USER),
        Item("folder", DATA, mode=0o750, owner=USER),
        Item("file", SETTINGS, settings, reader=USER),  # it may have keys, such as a chat's
    ]
    return items if secret is None else [*items, Item("file", SECRET, secret, 0o600, USER)]


def program(version: str, command: str, unit: str) -> list[Item]:
    """Return what starts a program, and its files if there is a `version` to copy."""
    copied = [Item("program", COPY, version)] if version else []
    units = [Item("file", UNIT, unit), Item("link", ENABLED, UNIT)]
    return [*copied, Item("file", COMMAND, command, 0o755), *units]


def packaged() -> list[Item]:
    """Return the same for a machine that has the Debian package."""
    return [Item("link", ENABLED, _PACKAGED_UNIT)]


def act(changed: Collection[str], is_running: bool) -> str:
    """Return what the service has to do after a change of these. It reads another secret while it runs."""
    if not is_running:
        return "start"
    return "reload" if {*changed} == {SECRET} else "restart" if changed else ""

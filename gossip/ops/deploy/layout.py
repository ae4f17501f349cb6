"""The paths and resources that make up an installed service. This module does no I/O."""

from collections.abc import Collection
from typing import Final, Literal, NamedTuple

USER: Final = "gossipd"
CONFIG_DIR: Final = "/etc/gossipd"
SETTINGS_FILE: Final = f"{CONFIG_DIR}/gossipd.toml"
SECRET_FILE: Final = f"{CONFIG_DIR}/cluster.secret"
LISTED_FILE: Final = f"{CONFIG_DIR}/machines.json"  # which machines file has set each tag, check and service
DATA_DIR: Final = "/var/lib/gossipd"
LOG_DIR: Final = "/var/log/gossipd"
SERVICE_DIRS: Final = (LOG_DIR, "/run/gossipd")  # systemd creates them at the start
COPY_DIR: Final = "/opt/gossipd/lib"  # used if the service cannot read the program where it is
LAUNCHER_FILE: Final = "/usr/local/bin/gossipd"
UNIT_FILE: Final = "/etc/systemd/system/gossipd.service"
PENDING_CHANGES_FILE: Final = "/run/gossipd-install"  # paths changed since the service started
# Exists from the restart of a running node until the node is ready and its checks pass, or it is drained.
WATCHED_CHECKS_FILE: Final = f"{DATA_DIR}/install-checks"
ENABLE_LINK: Final = "/etc/systemd/system/multi-user.target.wants/gossipd.service"
DROP_IN_DIR: Final = f"{UNIT_FILE}.d"  # written by `systemctl edit`
PACKAGE_DIR: Final = "/usr/lib/gossipd"  # the Debian package, which has its own launcher and unit
_PACKAGED_UNIT: Final = "/lib/systemd/system/gossipd.service"
SHADOWING_PATHS: Final = (
    UNIT_FILE,
    LAUNCHER_FILE,
    COPY_DIR,
)  # would take precedence over the package
# What `uninstall` removes, in this order, and what `--purge` removes in addition.
UNINSTALL_PATHS: Final = (ENABLE_LINK, *SHADOWING_PATHS, WATCHED_CHECKS_FILE)
PURGE_PATHS: Final = (DROP_IN_DIR, CONFIG_DIR, DATA_DIR, LOG_DIR, USER)


class Resource(NamedTuple):
    """The desired state of one user, directory, file, symbolic link or copy of gossipd.

    `content` is a file's text, a link's target, a user's home directory or a program's fingerprint.
    """

    kind: Literal["user", "directory", "file", "link", "program"]
    path: str  # for a user, the name
    content: str = ""
    mode: int | None = None  # None keeps an existing mode
    owner: str = ""
    reader: str = ""  # a user who needs read access; such a file is not world-readable


def base_resources(settings: str, secret: str | None) -> list[Resource]:
    """Return what every installation needs: the user (first), directories, settings and any secret."""
    resources = [
        Resource("user", USER, DATA_DIR),
        Resource("directory", CONFIG_DIR, reader=USER),
        Resource("directory", DATA_DIR, mode=0o750, owner=USER),
        Resource("file", SETTINGS_FILE, settings, reader=USER),  # may contain tokens
    ]
    return resources if secret is None else [*resources, Resource("file", SECRET_FILE, secret, 0o600, USER)]


def program_resources(fingerprint: str, launcher: str, unit: str) -> list[Resource]:
    """Return the launcher, the unit and its link, after a copy of gossipd if `fingerprint` is given."""
    copied = [Resource("program", COPY_DIR, fingerprint)] if fingerprint else []
    units = [Resource("file", UNIT_FILE, unit), Resource("link", ENABLE_LINK, UNIT_FILE)]
    return [*copied, Resource("file", LAUNCHER_FILE, launcher, 0o755), *units]


def package_resources() -> list[Resource]:
    """Return the link that enables the Debian package's unit, which replaces `program_resources`."""
    return [Resource("link", ENABLE_LINK, _PACKAGED_UNIT)]


def choose_unit_action(changed: Collection[str], is_running: bool) -> str:
    """Return the systemctl verb that applies changes to the paths in `changed`, or "" if none is needed.

    A new secret alone needs only a reload.
    """
    if not is_running:
        return "start"
    return "reload" if {*changed} == {SECRET_FILE} else "restart" if changed else ""

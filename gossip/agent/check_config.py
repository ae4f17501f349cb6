"""`--check-config`: checks everything that a start would read or need; it starts nothing and writes nothing.

It doesn't check what may change before the start: free ports, locks, and the addresses of host names.
`gossipd doctor` looks at these, too, and says what would be better.
Keys that every user of this machine can read are found here.
"""

from __future__ import annotations

import os
import shlex
import shutil
import stat
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

from gossip.agent.tls_setup import load_tls
from gossip.config.checks import parse_check
from gossip.config.hooks import parse_hook
from gossip.config.loader import (
    DEFAULT_FILE,
    SETTINGS,
    ConfigError,
    advertised_address,
    get_setting_value,
    load_settings,
)
from gossip.config.receivers import parse_receiver
from gossip.config.sinks import needs_spool, parse_sink
from gossip.core.redaction import format_setting, redact_setting
from gossip.core.settings import Settings, diff_settings
from gossip.core.text import describe_error
from gossip.log.catalogue import check_event_names
from gossip.log.daemon_events import KeyExposed
from gossip.util.formatting import format_value
from gossip.util.paths import expand_path
from gossip.util.program import adapt_references

_CONTAINER_SECRETS_DIR = "/run/secrets"  # what Docker puts there only this container sees


def find_exposed_keys(settings: Settings, file: str | None = None) -> Iterator[KeyExposed]:
    """Yield the keys in files that others may read. Those in `node.data_dir` are always private.

    The settings' own `file` counts, too, if a URL or a command in it has a key.
    """
    for setting, name in (*_key_files(settings), *_settings_file_with_secret(file, settings)):
        with suppress(OSError, ValueError):  # what can't be read is told where it is needed
            path = Path(os.path.realpath(expand_path(name)))  # a link's own folder guards nothing
            # A certificate's key is copied to other places, with its mode: no private folder excuses that.
            is_open = path.stat().st_mode & stat.S_IROTH and not path.is_relative_to(_CONTAINER_SECRETS_DIR)
            if is_open and (setting == "tls.key" or all(map(_is_world_searchable, path.parents))):
                yield KeyExposed(setting, str(path), f"chmod o-rwx {shlex.quote(str(path))}")


def _key_files(settings: Settings) -> Iterator[tuple[str, str]]:
    for path in settings.tls.secret:
        yield "tls.secret", path
    if settings.tls.mode != "off" and settings.tls.key:
        yield "tls.key", settings.tls.key
    for sink in map(parse_sink, settings.log.sinks):
        # A certificate without a key has one in its own file.
        for option in ("key" if sink.option("key") else "cert", "authorization"):
            if file := sink.option(option):
                yield f"log.sinks, option {option}", file


def _is_world_searchable(folder: Path) -> bool:
    return bool(folder.stat().st_mode & stat.S_IXOTH)


def _settings_file_with_secret(file: str | None, settings: Settings) -> Iterator[tuple[str, str]]:
    """Yield the first setting in the settings' file that isn't shown to people as it is."""
    if _first_setting_with_secret(settings):  # or else the file needn't be read again
        with suppress(ConfigError):  # it has changed
            if setting := _first_setting_with_secret(load_settings(file)):
                yield setting, str(file or DEFAULT_FILE)


def _first_setting_with_secret(settings: Settings) -> str:
    changed = diff_settings(Settings(), settings)
    return next((each.setting for each in changed if redact_setting(each.value) != each.value), "")


SECURE_CLUSTER_HINT = (
    "close it with a secret: `gossipd.py secret > cluster.secret`, and --secret cluster.secret at every node"
)
_DISCOVERY_SETTINGS = ("http.listen", "dns.listen", "hooks.run")


def check_settings(settings: Settings, file: str | None = None) -> list[str]:
    """Return a report on the settings of a `file`; raise ConfigError if a start or a program would fail."""
    check_event_names(settings.log.leave_out, ConfigError)
    own = advertised_address(settings)
    load_tls(settings.tls, own, lambda _: None)
    for name, text, problem_of, what in _requirements(settings):
        try:
            why = problem_of(what)
        except (OSError, ValueError) as error:  # a folder that this user may not enter; a NUL
            why = f"cannot be used ({describe_error(error)})"
        except RuntimeError as error:  # ~user doesn't exist
            why = str(error)
        if why:
            raise ConfigError(f"{name} = {format_value(text)}: {why}")
    changed = [
        f"{each.setting} = {format_setting(each.value)}" for each in diff_settings(Settings(), settings)
    ]
    report = [f"OK: a node known as {own}", *changed]
    if is_open_to_all(settings):
        report.append(f"careful: {describe_open_cluster(settings)}; {adapt_references(SECURE_CLUSTER_HINT)}")
    return [*report, *(f"careful: {describe_exposed_key(key)}" for key in find_exposed_keys(settings, file))]


def describe_exposed_key(key: KeyExposed) -> str:
    return f"{key.setting}: the mode of {key.path} lets every user read it; {key.remedy}"


def enabled_discovery_settings(settings: Settings) -> list[str]:
    """Return the settings by which other programs follow the members."""
    return [key for key in _DISCOVERY_SETTINGS if key in SETTINGS and get_setting_value(settings, key)]


def is_open_to_all(settings: Settings) -> bool:
    """Return whether strangers elsewhere can join this node."""
    is_closed = settings.tls.mode == "require" or settings.gossip.allow
    return not (is_closed or advertised_address(settings).is_loopback)


def describe_open_cluster(settings: Settings) -> str:
    """Say what it means that the node is open."""
    found = "anybody who can reach this node can become a member"
    if followed := enabled_discovery_settings(settings):
        found += f", and other programs hear of it by {' and '.join(followed)}"
    return found


def _requirements(settings: Settings) -> Iterator[tuple[str, str, Callable[[str], str], str]]:
    """Yield what a start or a program needs.

    That is a setting, its text, and a function that returns why what it gets can't be used, or nothing.
    """
    if (file := settings.log.file) not in ("", "-"):
        yield "log.file", file, _file_problem, file
    for sink in map(parse_sink, settings.log.sinks):
        if sink.kind == "file":
            yield "log.sinks", sink.target, _file_problem, sink.target
        for option in ("ca", "cert", "key", "authorization"):
            if file := sink.option(option):
                yield f"log.sinks, option {option}", file, _key_problem, file
    if folder := settings.node.data_dir:
        yield "node.data_dir", folder, _directory_problem, folder
    if (folder := settings.log.spool_dir) and needs_spool(settings.log.sinks):
        yield "log.spool_dir", folder, _directory_problem, folder
    for text in settings.hooks.run:
        yield "hooks.run", text, _program_problem, parse_hook(text).program[0]
    for recipient in map(parse_receiver, settings.notify.urls):
        yield "notify.urls", recipient.name, _program_problem, next(iter(recipient.program), "")
    for name, text in settings.checks.items():
        program = parse_check(text).program if text else ()
        yield f"checks.{name}", text, _program_problem, next(iter(program), "")
    if (socket := settings.control.socket) not in ("", "auto"):  # the node can run without the default one
        yield "control.socket", socket, _socket_problem, socket


def _file_mode(path: Path) -> int:
    """Return the kind and rights of a file, or 0 if there is none; raise OSError if this user may not look.

    From Python 3.14, `Path.exists()` calls that missing, too.
    """
    try:
        return path.stat().st_mode
    except (FileNotFoundError, NotADirectoryError):
        return 0


def _why_unwritable(folder: Path) -> str:
    return "this user may not write in its folder" if folder.is_dir() else "its folder is missing"


def _file_problem(text: str) -> str:
    path = Path(text).expanduser()
    mode = _file_mode(path)
    if stat.S_ISDIR(mode):
        return "is a folder; expected a file"
    if os.access(path if mode else path.parent, os.W_OK):
        return ""
    return f"cannot be opened ({'this user may not write it' if mode else _why_unwritable(path.parent)})"


def _key_problem(text: str) -> str:
    path = Path(text).expanduser()
    is_usable = path.is_file() and os.access(path, os.R_OK)
    return "" if is_usable else "expected a file that this user may read"


def _directory_problem(text: str) -> str:
    """Return why a folder isn't there and can't be made, as a start would do, either."""
    path = Path(text).expanduser().absolute()
    there = next(folder for folder in (path, *path.parents) if _file_mode(folder))
    if there.is_dir() and os.access(there, os.W_OK | os.X_OK):
        return ""
    which = "it" if there == path else format_setting(str(there))
    why = f"this user may not write in {which}" if there.is_dir() else f"{which} is not a folder"
    return f"cannot be used ({why})"


def _program_problem(program: str) -> str:
    is_there = not program or shutil.which(program) is not None
    return "" if is_there else f"found no program {format_value(program)} that this user may run"


def _socket_problem(text: str) -> str:
    path = Path(text).expanduser()
    mode = _file_mode(path)
    if mode and not stat.S_ISSOCK(mode):
        return "is not a socket; choose another path"
    may_listen = os.access(path.parent, os.W_OK | os.X_OK)
    return "" if may_listen else f"cannot listen there ({_why_unwritable(path.parent)})"

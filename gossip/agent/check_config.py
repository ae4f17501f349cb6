"""`--check-config`: validate everything that a start would read or need, without starting or writing.

Conditions that may change before the start are not checked: free ports, locks and name resolution.
`gossipd doctor` covers ports and names. This module also finds the security problems that a node warns about
at startup: world-readable keys, and a cluster that anybody can join.
"""

from __future__ import annotations

import os
import shlex
import shutil
import stat
from collections.abc import Callable, Iterator
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from gossip.agent.tls_setup import AddressNotCoveredError, find_binding_conflict, load_tls
from gossip.config.checks import parse_check
from gossip.config.files import ConfigPaths, as_path_list, list_config_files
from gossip.config.hooks import parse_hook
from gossip.config.loader import (
    DEFAULT_FILE,
    SETTINGS,
    ConfigError,
    LoadedConfig,
    Origin,
    advertised_address,
    flatten_tables,
    get_setting_value,
    validate_setting,
)
from gossip.config.receivers import parse_receiver
from gossip.config.setting_types import CHECKS_PREFIX
from gossip.config.sinks import needs_spool, parse_sink
from gossip.config.variables import has_reference
from gossip.core.events import Event
from gossip.core.redaction import format_setting, redact_setting
from gossip.core.settings import Settings, diff_settings, resolve_checks
from gossip.core.text import describe_error
from gossip.log.catalogue import check_event_names
from gossip.log.daemon_events import KeyExposed
from gossip.net.tls.events import TlsCrlExpired
from gossip.util.formatting import format_value
from gossip.util.paths import expand_path
from gossip.util.program import adapt_references
from gossip.util.text_file import UnreadableError
from gossip.util.toml_file import read_toml

_CONTAINER_SECRETS_DIR = "/run/secrets"  # Docker's secrets are visible only inside the container


def find_exposed_keys(settings: Settings, file: ConfigPaths = None) -> Iterator[KeyExposed]:
    """Yield an event for each key or secret file that every local user can read.

    A settings file counts too if a URL or command in it contains a credential. Keys in `node.data_dir`
    are always private and are not checked.
    """
    for setting, name in (*_key_files(settings), *_settings_files_with_secrets(file)):
        with suppress(OSError, ValueError):  # unreadable files are reported where they are used
            path = Path(os.path.realpath(expand_path(name)))  # a symlink's own directory protects nothing
            # A certificate's key gets copied elsewhere with its mode, so a private directory is no excuse.
            is_world_readable = path.stat().st_mode & stat.S_IROTH and not path.is_relative_to(
                _CONTAINER_SECRETS_DIR
            )
            if is_world_readable and (setting == "tls.key" or all(map(_is_world_searchable, path.parents))):
                yield KeyExposed(setting, str(path), f"chmod o-rwx {shlex.quote(str(path))}")


def _key_files(settings: Settings) -> Iterator[tuple[str, str]]:
    """Yield `(setting, path)` for each configured file that holds a secret, private key or credential."""
    for path in settings.tls.secret:
        yield "tls.secret", path
    if settings.tls.mode != "off" and settings.tls.key:
        yield "tls.key", settings.tls.key
    for sink in map(parse_sink, settings.log.sinks):
        # Without a `key` option, the private key is in the certificate's file.
        for option in ("key" if sink.option("key") else "cert", "authorization"):
            if file := sink.option(option):
                yield f"log.sinks, option {option}", file


def _is_world_searchable(directory: Path) -> bool:
    return bool(directory.stat().st_mode & stat.S_IXOTH)


def _settings_files_with_secrets(paths: ConfigPaths) -> Iterator[tuple[str, str]]:
    """Yield `(setting, path)` once for each settings file that itself contains a credential."""
    with suppress(UnreadableError):  # a file has changed since it was loaded
        for file in list_config_files(as_path_list(paths) or [str(DEFAULT_FILE)], lambda _: None):
            if os.path.isfile(expand_path(file)):  # a pipe cannot be read twice
                values = flatten_tables(read_toml(file), file)
                if key := next((key for key, (_, value) in values.items() if _holds_secret(key, value)), ""):
                    yield key, file


def _holds_secret(key: str, value: object) -> bool:
    """Return whether a file's value for `key` would be redacted. Items that use variables do not count."""
    if isinstance(value, dict) and key.startswith(CHECKS_PREFIX):
        value = value.get("run")
    for item in value if isinstance(value, list) else [value]:
        with suppress(ConfigError):
            if isinstance(item, str) and not has_reference(item):
                parsed = validate_setting(key, item)
                if redact_setting(parsed) != parsed:
                    return True
    return False


SECURE_CLUSTER_HINT = (
    "run `gossipd.py secret > cluster.secret` and start every node with --secret cluster.secret"
)
_DISCOVERY_SETTINGS = ("http.listen", "dns.listen", "hooks.run")


def check_settings(
    settings: Settings, file: ConfigPaths = None, loaded: LoadedConfig | None = None
) -> list[str]:
    """Check that the files, directories and programs in `settings` are usable; return the report's lines.

    The report lists non-default settings, with their origins in `loaded`, and security warnings. `file` names
    the settings files, whose permissions are checked. Raises ConfigError if the start, a hook, a health check
    or an alert program would fail.
    """
    check_event_names(settings.log.leave_out, ConfigError)
    own = advertised_address(settings)
    tls_events: list[Event] = []
    is_waiting = loaded is not None and not loaded.has_address
    with suppress(AddressNotCoveredError) if is_waiting else nullcontext():  # `own` may be a placeholder
        load_tls(settings.tls, own, tls_events.append, check_binding=partial(find_binding_conflict, settings))
    for requirement in _requirements(settings):
        try:
            problem = requirement.find_problem(requirement.target)
        except (OSError, ValueError) as error:  # an inaccessible directory, or a NUL in the path
            problem = f"cannot be used ({describe_error(error)})"
        except RuntimeError as error:  # ~user doesn't exist
            problem = str(error)
        if problem:
            raise ConfigError(f"{requirement.setting} = {format_value(requirement.value)}: {problem}")
    headline = "OK: a node that has no address yet" if is_waiting else f"OK: a node known as {own}"
    report = [headline, *_describe_values(settings, loaded)]
    report += [
        f"warning: tls.crl: the CRL of {event.issuer} expired on {event.next_update}; issue a new one"
        for event in tls_events
        if isinstance(event, TlsCrlExpired)
    ]
    if is_open_to_all(settings):
        report.append(f"warning: {describe_open_cluster(settings)}; {adapt_references(SECURE_CLUSTER_HINT)}")
    return [*report, *(f"warning: {describe_exposed_key(key)}" for key in find_exposed_keys(settings, file))]


def _describe_values(settings: Settings, loaded: LoadedConfig | None) -> Iterator[str]:
    """Yield `key = value  # origin` for each value that is not the default or that overrides another."""
    origins = loaded.origins if loaded is not None else {}
    values = {each.setting: each.value for each in diff_settings(Settings(), settings)}
    if values.pop("log.fields", None):
        values |= {f"log.fields.{name}": value for name, value in settings.log.fields.items()}
    if loaded is not None and loaded.listen_rule is not None:
        rule = loaded.listen_rule
        values["node.listen"] = f"{rule} (now {settings.node.listen})" if loaded.has_address else str(rule)
    for key, origin in origins.items():
        if len(origin.sources) > 1 and key not in values:
            values[key] = "" if key.startswith("log.fields.") else get_setting_value(settings, key)
    for key, value in values.items():
        *overridden, source = (origin := origins.get(key, Origin(("",)))).sources
        if origin.template is not None and not key.startswith("notify."):
            value = tuple(origin.template) if isinstance(origin.template, list) else origin.template
        comment = f"{source}, overrides {' and '.join(overridden)}" if overridden else source
        yield f"{key} = {format_setting(value)}{comment and f'  # {comment}'}"


def describe_exposed_key(key: KeyExposed) -> str:
    """Return a one-line warning about an exposed key, with the command that fixes it."""
    return f"{key.setting}: the mode of {key.path} lets every user read it; {key.remedy}"


def enabled_discovery_settings(settings: Settings) -> list[str]:
    """Return the keys of the enabled settings that pass membership on to other programs: HTTP, DNS, hooks."""
    return [key for key in _DISCOVERY_SETTINGS if key in SETTINGS and get_setting_value(settings, key)]


def is_open_to_all(settings: Settings) -> bool:
    """Return whether any host that can reach this node can join: no required TLS, allow list or loopback."""
    is_restricted = settings.tls.mode == "require" or settings.gossip.allow
    return not (is_restricted or advertised_address(settings).is_loopback)


def describe_open_cluster(settings: Settings) -> str:
    """Return the warning for a node that anybody can join, naming the services that would be affected."""
    warning = "anyone who can reach this node can become a member"
    if discovery := enabled_discovery_settings(settings):
        warning += f", and be published to other programs through {' and '.join(discovery)}"
    return warning


class _Requirement(NamedTuple):
    """A path or program (`target`) that a setting needs. `setting` and `value` are for the error message."""

    setting: str
    value: str
    find_problem: Callable[[str], str]  # returns why the target cannot be used, or ""
    target: str


def _requirements(settings: Settings) -> Iterator[_Requirement]:
    """Yield each file, directory, program and socket that the settings need."""
    if (file := settings.log.file) not in ("", "-"):
        yield _Requirement("log.file", file, _file_problem, file)
    for sink in map(parse_sink, settings.log.sinks):
        if sink.kind == "file":
            yield _Requirement("log.sinks", sink.target, _file_problem, sink.target)
        for option in ("ca", "cert", "key", "authorization"):
            if file := sink.option(option):
                yield _Requirement(f"log.sinks, option {option}", file, _key_problem, file)
    if directory := settings.node.data_dir:
        yield _Requirement("node.data_dir", directory, _directory_problem, directory)
    if (directory := settings.log.spool_dir) and needs_spool(settings.log.sinks):
        yield _Requirement("log.spool_dir", directory, _directory_problem, directory)
    for text in settings.hooks.run:
        yield _Requirement("hooks.run", text, _program_problem, parse_hook(text).program[0])
    for receiver in map(parse_receiver, settings.notify.urls):
        yield _Requirement("notify.urls", receiver.name, _program_problem, next(iter(receiver.program), ""))
    for name, check in resolve_checks(settings.checks, settings.health).items():
        spec = parse_check(check.run)
        if spec.ca_file:
            yield _Requirement(f"checks.{name}, option ca", spec.ca_file, _key_problem, spec.ca_file)
        yield _Requirement(f"checks.{name}", check.run, _program_problem, next(iter(spec.program), ""))
    if (socket := settings.control.socket) not in ("", "auto"):  # the node can run without the default one
        yield _Requirement("control.socket", socket, _socket_problem, socket)


def _file_mode(path: Path) -> int:
    """Return a file's `st_mode`, or 0 if it does not exist; raise OSError if it cannot be examined.

    From Python 3.14, `Path.exists()` no longer distinguishes these two cases.
    """
    try:
        return path.stat().st_mode
    except (FileNotFoundError, NotADirectoryError):
        return 0


def _why_unwritable(directory: Path) -> str:
    """Return why no file can be created in a directory that is known to be missing or unwritable."""
    return "this user cannot write to its directory" if directory.is_dir() else "its directory does not exist"


def _file_problem(text: str) -> str:
    """Return why the log file at this path could not be opened for writing, or ""."""
    path = Path(text).expanduser()
    mode = _file_mode(path)
    if stat.S_ISDIR(mode):
        return "is a directory; expected a file"
    if os.access(path if mode else path.parent, os.W_OK):
        return ""
    return f"cannot be opened ({'this user cannot write to it' if mode else _why_unwritable(path.parent)})"


def _key_problem(text: str) -> str:
    """Return why the key or certificate at this path could not be read, or ""."""
    path = Path(text).expanduser()
    is_usable = path.is_file() and os.access(path, os.R_OK)
    return "" if is_usable else "expected a file that this user may read"


def _directory_problem(text: str) -> str:
    """Return why the directory at this path could be neither written to nor created, or ""."""
    path = Path(text).expanduser().absolute()
    existing = next(directory for directory in (path, *path.parents) if _file_mode(directory))
    if existing.is_dir() and os.access(existing, os.W_OK | os.X_OK):
        return ""
    which = "it" if existing == path else format_setting(str(existing))
    why = f"this user cannot write to {which}" if existing.is_dir() else f"{which} is not a directory"
    return f"cannot be used ({why})"


def _program_problem(program: str) -> str:
    """Return why `program` could not be run, or "". An empty name is not a problem."""
    is_found = not program or shutil.which(program) is not None
    return "" if is_found else f"found no program {format_value(program)} that this user may run"


def _socket_problem(text: str) -> str:
    """Return why the control socket could not be created at this path, or ""."""
    path = Path(text).expanduser()
    mode = _file_mode(path)
    if mode and not stat.S_ISSOCK(mode):
        return "is not a socket; choose another path"
    may_listen = os.access(path.parent, os.W_OK | os.X_OK)
    return "" if may_listen else f"cannot listen there ({_why_unwritable(path.parent)})"

"""Check loaded settings against this host, for `--check-config`, for a start and for `doctor`.

`requirements.py` finds the faults. `--check-config` fails on each of them. A start refuses those that the
node cannot run with, and warns about the others. This module also finds the security problems that a node
warns about at startup: world-readable keys, and a cluster that anybody can join.
"""

from __future__ import annotations

import os
import shlex
import stat
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from gossip.common.config.files import ConfigPaths, as_path_list, list_config_files
from gossip.common.config.loader import (
    DEFAULT_FILE,
    SETTINGS,
    ConfigError,
    LoadedConfig,
    Origin,
    PartialConfigError,
    advertised_address,
    flatten_tables,
    get_setting_value,
    validate_setting,
)
from gossip.common.config.setting_types import CHECKS_PREFIX
from gossip.common.config.sinks import parse_sink
from gossip.common.config.variables import has_reference
from gossip.common.util.paths import expand_path
from gossip.common.util.program import adapt_references
from gossip.common.util.text_file import UnreadableError
from gossip.common.util.toml_file import read_toml
from gossip.core.events import Event
from gossip.core.redaction import format_setting, redact_setting
from gossip.core.settings import Settings, as_check_table, diff_settings
from gossip.core.wire.address import DEFAULT_PORT, Address
from gossip.server.log.daemon_events import KeyExposed
from gossip.server.net.tls.events import TlsCrlExpired
from gossip.server.requirements import (
    create_own_directories,
    find_contradictions,
    find_runtime_faults,
    find_start_faults,
)
from gossip.server.tls_setup import AddressNotCoveredError, find_binding_conflict, load_tls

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
_CERTIFICATE_SETTINGS = ("tls.", "tags.", "node.name", "node.advertise")  # a certificate must match these
_ANY_ADDRESS = Address("127.0.0.1", DEFAULT_PORT)
_DISCOVERY_SETTINGS = ("http.listen", "dns.listen", "hooks.run")


def check_settings(
    settings: Settings, file: ConfigPaths = None, loaded: LoadedConfig | None = None
) -> list[str]:
    """Check that the files, directories and programs in `settings` are usable; return the report's lines.

    The report lists non-default settings, with their origins in `loaded`, and security warnings. `file` names
    the settings files, whose permissions are checked. Raises ConfigError, with all faults, if the start, a
    hook, a health check, a sink or an alert program would fail.
    """
    own = advertised_address(settings)
    tls_events: list[Event] = []
    is_waiting = loaded is not None and not loaded.has_address
    if faults := _list_faults(settings, ["node.listen"] if is_waiting else [], tls_events.append):
        raise ConfigError(*faults)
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


def prepare_start(settings: Settings) -> list[str]:
    """Check the settings as `check_settings` does, create the node's directories, and return warnings.

    If the node cannot start, the error lists all faults: ConfigError if it could on no host, or else
    StartFaultsError.
    """
    if any(find_contradictions(settings)):
        raise ConfigError(*_list_faults(settings))
    if any(find_start_faults(settings)):
        raise StartFaultsError(*_list_faults(settings))
    with suppress(OSError):  # whatever needs the directory reports that
        create_own_directories(settings)
    return [*find_runtime_faults(settings)]


class StartFaultsError(ConfigError):
    """A path on this host prevents the start. A later start may succeed, as after a mount."""

    exit_status = 1


def add_host_faults(error: PartialConfigError) -> ConfigError:
    """Return an error with the problems of `error`, and the faults of the settings that are valid."""
    checks = error.settings.checks
    runnable = {name: check for name, check in checks.items() if "run" in as_check_table(check)}
    # The address was chosen without the seeds, so it may not be the one that a certificate must cover.
    faults = _list_faults(replace(error.settings, checks=runnable), error.invalid_keys, has_own_ip=False)
    return ConfigError(*error.problems, *faults)


def _list_faults(
    settings: Settings,
    unknown_keys: Collection[str] = (),
    on_tls_event: Callable[[Event], None] = lambda event: None,
    *,
    has_own_ip: bool = True,
) -> list[str]:
    """Return a line for each fault. Skip the checks that depend on the placeholders in `unknown_keys`."""
    faults = [*find_contradictions(settings, unknown_keys)]
    if not any(key.startswith(_CERTIFICATE_SETTINGS) for key in unknown_keys):
        has_own_ip = has_own_ip and "node.listen" not in unknown_keys
        address = advertised_address(settings) if has_own_ip else _ANY_ADDRESS
        try:
            load_tls(
                settings.tls, address, on_tls_event, check_binding=partial(find_binding_conflict, settings)
            )
        except ConfigError as error:
            if has_own_ip or not isinstance(error, AddressNotCoveredError):
                faults += error.problems
    return [*faults, *find_start_faults(settings), *find_runtime_faults(settings)]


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
        line = f"{key} = {format_setting(value)}"
        yield f"{line}  # {comment}" if comment else line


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

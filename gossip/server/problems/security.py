"""Detect the security problems that settings and files reveal, for a running node or a planned one."""

import os
import shlex
import stat
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

from gossip.common.config.files import ConfigPaths, as_path_list, is_special_file, list_config_files
from gossip.common.config.loader import ConfigError, advertised_address, flatten_tables, validate_setting
from gossip.common.config.setting_types import CHECKS_PREFIX, SERVICES_PREFIX
from gossip.common.config.sinks import parse_sink
from gossip.common.config.variables import has_reference
from gossip.common.util.disk import DiskHungError, call_disk
from gossip.common.util.paths import expand_path
from gossip.common.util.text_file import UnreadableError
from gossip.common.util.toml_file import read_toml
from gossip.core.events import Event
from gossip.core.redaction import CommandOrUrl, redact_secrets, redact_setting
from gossip.core.settings import Settings
from gossip.server.api import Problem
from gossip.server.log.daemon_events import KeyExposed
from gossip.server.net.tls.events import TlsCertificate
from gossip.server.problems import own_problems

_CONTAINER_SECRETS_DIR = "/run/secrets"  # Docker's secrets are visible only inside the container


def find_security_problems(
    settings: Settings, exposed: Iterable[KeyExposed], tls_events: Iterable[Event] = ()
) -> Iterator[Problem]:
    """Yield the warnings in `tls_events`, an open cluster, and the `exposed` keys that are still readable."""
    own_subject = None
    for event in tls_events:
        if isinstance(event, TlsCertificate):
            own_subject = event.subject
        elif warning := own_problems.describe_tls_warning(event, own_subject):
            yield warning
    if is_open_to_all(settings):
        yield own_problems.describe_open_node(settings)
    for key in exposed:
        if _is_still_exposed(key.path):
            yield own_problems.describe_exposed_key(key)


def _is_still_exposed(path: str) -> bool:
    try:
        return bool(call_disk(path, partial(os.stat, path), may_yield=False).st_mode & stat.S_IROTH)
    except DiskHungError:
        return True
    except OSError:  # the file has been removed
        return False


def is_open_to_all(settings: Settings) -> bool:
    """Return whether any host that can reach this node can join: no required TLS, allow list or loopback."""
    is_restricted = settings.tls.mode == "require" or settings.gossip.allow
    return not (is_restricted or advertised_address(settings).is_loopback)


def find_exposed_keys(settings: Settings, paths: ConfigPaths = None) -> Iterator[KeyExposed]:
    """Yield an event for each key or secret file that every local user can read.

    A settings file counts too if a URL or command in it contains a credential. Keys in `node.data_dir`
    are always private and are not checked.
    """
    for setting, name in (*_key_files(settings), *_settings_files_with_secrets(paths)):
        with suppress(OSError, ValueError):  # unreadable files are reported where they are used
            # A symlink's own directory protects nothing.
            path = Path(call_disk(name, partial(os.path.realpath, expand_path(name))))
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
        for file in list_config_files(as_path_list(paths), lambda _: None):
            if not is_special_file(file):  # a pipe cannot be read twice
                values = flatten_tables(read_toml(file), file)
                if key := next((key for key, (_, value) in values.items() if _holds_secret(key, value)), ""):
                    yield key, file


def _holds_secret(key: str, value: object) -> bool:
    """Return whether the value for `key` evidently has a credential. Items with variables do not count."""
    if isinstance(value, dict) and key.startswith(CHECKS_PREFIX):
        value = value.get("run")
    if isinstance(value, dict) and key.startswith(SERVICES_PREFIX):
        url = str(value.get("fallback_check", ""))
        return not has_reference(url) and redact_secrets(url) != url
    for item in value if isinstance(value, list) else [value]:
        with suppress(ConfigError):
            if isinstance(item, str) and not has_reference(item):
                parsed = validate_setting(key, item)
                if any(map(_is_credential, parsed if isinstance(parsed, tuple) else [parsed])):
                    return True
    return False


def _is_credential(value: object) -> bool:
    # Arguments and paths are hidden whatever they hold, but most hold no credential.
    if isinstance(value, CommandOrUrl) or str(value).startswith("exec:"):
        return redact_secrets(str(value)) != value
    return redact_setting(value) != value

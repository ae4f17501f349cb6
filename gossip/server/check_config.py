"""Check loaded settings against this host, for `--check-config`, for a start and for `doctor`.

`requirements.py` finds the faults. `--check-config` fails on each of them. A start refuses those that the
node cannot run with, and warns about the others.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from urllib.parse import urlsplit

from msgspec.structs import replace

from gossip.common.config.checks import CheckSpec, parse_check, parse_fallback_check
from gossip.common.config.files import ConfigPaths, is_special_file
from gossip.common.config.loader import (
    ConfigError,
    LoadedConfig,
    Origin,
    PartialConfigError,
    advertised_address,
    get_setting_value,
    redact_given,
)
from gossip.core.events import Event
from gossip.core.redaction import format_setting
from gossip.core.settings import Settings, as_check_table, diff_settings, resolve_checks
from gossip.core.views.fallback import read_declared_checks
from gossip.core.wire.address import DEFAULT_PORT, Address
from gossip.core.wire.binding import Binding
from gossip.server.net.tls.errors import AddressNotCoveredError
from gossip.server.problems.security import find_exposed_keys, find_security_problems
from gossip.server.requirements import (
    create_own_directories,
    find_contradictions,
    find_listen_faults,
    find_runtime_faults,
    find_start_faults,
)
from gossip.server.tls_setup import find_binding_conflict, load_tls

_BOUND_SETTINGS = ("tags.", "node.name")  # a certificate may bind these
_ANY_ADDRESS = Address("127.0.0.1", DEFAULT_PORT)
_STATUS_1_FAILS = "exit status 1 is a failure, whatever the output; warn_exit = 1 makes it a warning"
_STATUS_1_WARNS = "in nagios/plugins, exit status 1 is only a warning; warn_exit = 0 makes it a failure"


def check_settings(
    settings: Settings, paths: ConfigPaths = None, loaded: LoadedConfig | None = None
) -> list[str]:
    """Check that the files, directories and programs in `settings` are usable; return the report's lines.

    The report lists non-default settings, with their origins in `loaded`, and security warnings. `paths` name
    the settings files, whose permissions are checked. Raises ConfigError, with all faults, if the start, a
    hook, a health check, a sink or an alert program would fail.
    """
    own = advertised_address(settings)
    tls_events: list[Event] = []
    awaited_keys = loaded.awaited_keys if loaded is not None else ()
    is_waiting = "node.listen" in awaited_keys
    if faults := _list_faults(settings, awaited_keys, tls_events.append):
        raise ConfigError(*faults)
    headline = "OK: a node that has no address yet" if is_waiting else f"OK: a node known as {own}"
    problems = find_security_problems(settings, find_exposed_keys(settings, paths), tls_events)
    warnings = [f"warning: {each}" for each in problems]
    return [headline, *_describe_values(settings, loaded), *describe_checks(settings), *warnings]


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


def list_restart_faults(loaded: LoadedConfig, running: Settings) -> list[str]:
    """Return the faults that would keep this running node from starting with `loaded`. Writes nothing."""
    settings = loaded.settings
    faults = [*find_contradictions(settings, loaded.awaited_keys), *find_start_faults(settings)]
    faults += find_listen_faults(settings, running, loaded.awaited_keys)
    tls = settings.tls
    # A pipe, as in `--secret <(...)`, is empty by now, but the next start gets a new one.
    if not any(map(is_special_file, (*tls.secret, tls.cert, tls.key, tls.ca, tls.crl))):
        faults += find_tls_faults(settings, loaded.awaited_keys)
    return faults


class StartFaultsError(ConfigError):
    """A path on this host prevents the start. A later start may succeed, as after a mount."""

    exit_status = 1


def add_host_faults(error: PartialConfigError) -> PartialConfigError:
    """Return an error with the problems of `error`, and the faults of the settings that are valid."""
    checks = error.settings.checks
    runnable = {name: check for name, check in checks.items() if "run" in as_check_table(check)}
    # The address was chosen without the seeds, so it may not be the one that a certificate must cover.
    faults = _list_faults(replace(error.settings, checks=runnable), error.invalid_keys, has_own_ip=False)
    return PartialConfigError(
        [*error.problems, *faults],
        error.settings,
        error.invalid_keys,
        error.files,
        is_about_variables=error.is_about_variables,
    )


def _list_faults(
    settings: Settings,
    unknown_keys: Collection[str] = (),
    on_tls_event: Callable[[Event], None] = lambda event: None,
    *,
    has_own_ip: bool = True,
) -> list[str]:
    """Return a line for each fault. Skip the checks that depend on the placeholders in `unknown_keys`."""
    return [
        *find_contradictions(settings, unknown_keys),
        *find_tls_faults(
            settings, unknown_keys if has_own_ip else [*unknown_keys, "node.listen"], on_tls_event
        ),
        *find_start_faults(settings),
        *find_runtime_faults(settings),
    ]


def find_tls_faults(
    settings: Settings, unknown_keys: Collection[str], on_event: Callable[[Event], None] = lambda event: None
) -> Sequence[str]:
    """Load the credentials as a start does, and return the faults that do not depend on `unknown_keys`."""
    if any(key.startswith("tls.") for key in unknown_keys):
        return ()

    def check_binding(binding: Binding) -> str | None:
        is_unknown = any(key.startswith(_BOUND_SETTINGS) for key in unknown_keys)
        return None if is_unknown else find_binding_conflict(settings, binding)

    has_own_ip = {"node.listen", "node.advertise"}.isdisjoint(unknown_keys)
    address = advertised_address(settings) if has_own_ip else _ANY_ADDRESS
    try:
        load_tls(settings.tls, address, on_event, check_binding=check_binding)
    except ConfigError as error:
        if has_own_ip or not isinstance(error, AddressNotCoveredError):
            return error.problems
    return ()


def describe_checks(settings: Settings) -> list[str]:
    """Return a note for each rule that may surprise, with the checks to which it applies."""
    keys: defaultdict[str, list[str]] = defaultdict(list)  # by note
    for name, check in resolve_checks(settings.checks, settings.health).items():
        spec = parse_check(check.run)
        for note in _list_network_notes(spec):
            keys[note].append(f"checks.{name}")
        if spec.program and not check.sets_tags and "warn_exit" not in as_check_table(settings.checks[name]):
            keys[_STATUS_1_WARNS if check.warn_exit else _STATUS_1_FAILS].append(f"checks.{name}")
    for name, url in read_declared_checks(settings).items():
        for note in _list_network_notes(parse_fallback_check(url, _ANY_ADDRESS)):
            keys[note].append(f"services.{name}.fallback_check")
    return [f"note: {', '.join(keys[note])}: {note}" for note in keys]


def _list_network_notes(spec: CheckSpec) -> Iterator[str]:
    name = spec.server_name
    if name and not urlsplit(f"//{name}").port and urlsplit(spec.target).port not in (None, 80, 443):
        yield f"the Host header is {name}; if the server expects a port, write #name={name}:PORT"
    if spec.declares_tls_proxy:
        yield "with X-Forwarded-Proto:https, a redirect to HTTPS passes even if this host does not answer it"
    if spec.kind == "tcp":
        yield "a frozen server still accepts connections, and passes; a check that awaits an answer fails"


def _describe_values(settings: Settings, loaded: LoadedConfig | None) -> Iterator[str]:
    """Yield `key = value  # origin` for each value that is not the default or that overrides another."""
    origins = loaded.origins if loaded is not None else {}
    values = {each.setting: each.value for each in diff_settings(Settings(), settings)}
    if values.pop("log.fields", None):
        values |= {f"log.fields.{name}": value for name, value in settings.log.fields.items()}
    if loaded is not None:
        for key, rule in loaded.listen_rules.items():
            now = "" if key in loaded.awaited_keys else f" (now {get_setting_value(settings, key)})"
            values[key] = f"{rule}{now}"
    for key, origin in origins.items():
        if len(origin.sources) > 1 and key not in values:
            values[key] = "" if key.startswith("log.fields.") else get_setting_value(settings, key)
    for key, value in values.items():
        *overridden, source = (origin := origins.get(key, Origin(("",)))).sources
        if origin.template is not None and not key.startswith("notify."):
            template = redact_given(key, origin.template)
            value = tuple(template) if isinstance(template, list) else template
        comment = f"{source}, overrides {' and '.join(overridden)}" if overridden else source
        line = f"{key} = {format_setting(value)}"
        yield f"{line}  # {comment}" if comment else line

"""Load the settings: first the TOML files, then each `--set`, then the dedicated command-line options.

`gossip/core/settings.py` declares types and bounds, and `setting_types.py` parses and validates each value.
A setting is identified by its key, `section.name`.

Every value is validated, even if a later source overrides it, so that a ConfigError names the right source in
that source's own syntax. Only an unset variable is excused by an override, because the file may be right
on other hosts. Rules that involve several settings are checked last. Loading continues after an error, so
that one run reports them all.

`paths` are what `--config` names, and may include directories. Each `file` is one of the files found there.
"""

import os
import tomllib
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from operator import attrgetter
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final, NamedTuple, get_origin, get_type_hints

from msgspec.structs import replace

from gossip.common.addressing.listen import Addresses, ListenRule, parse_listen_rule, parse_server_rule
from gossip.common.config.checks import find_misplaced_key
from gossip.common.config.errors import PROBLEMS_MAX, list_messages
from gossip.common.config.errors import ConfigError as ConfigError
from gossip.common.config.files import ConfigPaths, Warn, as_path_list, is_special_file, list_config_files
from gossip.common.config.hooks import split_hooks
from gossip.common.config.lists import split_at_commas
from gossip.common.config.setting_types import (
    CHECK_KEYS,
    CHECKS_PREFIX,
    RUN_EXPECTED,
    SERVICE_EXPECTED,
    SERVICE_KEYS,
    SERVICES_PREFIX,
    TAGS_PREFIX,
    WILDCARD,
    SettingType,
    VerbatimFloat,
    open_table_setting_type,
    setting_types_of,
)
from gossip.common.config.sinks import file_identity, needs_spool, sink_identity
from gossip.common.config.suggestions import SYNONYMS, suggest_keys
from gossip.common.config.variables import (
    ACCESS_LISTS,
    Expansion,
    find_syntax_errors,
    find_unexpanded_in_option,
    hide_secrets,
)
from gossip.common.util.disk import DiskHungError, call_disk
from gossip.common.util.formatting import abbreviate, format_value
from gossip.common.util.paths import expand_path
from gossip.common.util.program import FROM_PYTHON_OPTION, SHIPPED_DIR, format_python_argument
from gossip.common.util.text_file import SETTINGS_MAX, UnreadableError
from gossip.common.util.toml_file import has_overlong_name, read_toml
from gossip.common.util.typos import did_you_mean, find_similar
from gossip.core.adversary.controller import find_unmet_requirement
from gossip.core.redaction import SECRET_PREFIX, redact_command_or_url
from gossip.core.settings import OPEN_TABLES, AdversarySettings, Settings, as_check_table, list_declared_tags
from gossip.core.text import normalize_text, printable
from gossip.core.wire.address import DEFAULT_PORT, Address, Networks, try_parse_address
from gossip.core.wire.record import check_tags_size, merge_tags

DEFAULT_FILE: Final[Path] = SHIPPED_DIR / "gossipd.toml"
CERTIFICATE_KEYS: Final = ("tls.cert", "tls.key", "tls.ca")

_NO_OPTIONS: Final[Mapping[str, tuple[str, object]]] = MappingProxyType({})
_SECTIONS: dict[str, Any] = get_type_hints(Settings)
SETTINGS = {
    key: setting
    for name, kind in _SECTIONS.items()
    if name not in OPEN_TABLES
    for key, setting in setting_types_of(kind, f"{name}.").items()
}
_OPEN_TABLE_EXAMPLES = {"tags": "tags.role", "checks": "checks.web", "services": "services.shop"}
_KEYS_BY_PREFIX: Final = {CHECKS_PREFIX: CHECK_KEYS, SERVICES_PREFIX: SERVICE_KEYS}  # entries that are tables
_FILE_SETTINGS_MAX: Final = 20_000  # far more than all settings, and all tags that fit a record
_PRIVATE_PREFIX = "notify."
# These hold commands or URLs. Of their tables, only the following keys do not.
_COMMAND_PREFIXES: Final = ("checks", "services", "hooks", "log.sinks")
_PUBLIC_KEYS: Final = {*CHECK_KEYS, *SERVICE_KEYS} - {"run", "fallback_check"}
_SECRET = "tls.secret"
_SECRET_FILE = "GOSSIPD_SECRET_FILE"
_CREDENTIAL = "cluster.secret"
# A URL or a command may contain commas, so in their lists a comma separates only before the start of an item.
_URL_LISTS: Final = ("log.sinks", "notify.urls")
# Users expect these lists to add up over several files. To replace another list, such as seeds, is ordinary.
_CUMULATIVE_LISTS: Final = ("hooks.run", *_URL_LISTS)
# Validation does not split these settings at commas, so `_split_string` does when a file gives one string.
_SPLIT_IN_FILES: Final = (_SECRET, "log.sinks", "log.fields")
# In each pair, the first setting must not exceed the second.
_ORDERED_PAIRS: Final = (
    ("pull.quiet_s", "pull.pull_timeout_s"),
    ("tls.hello_wait_s", "tls.handshake_timeout_s"),
    ("blacklist.blacklist_base_s", "blacklist.blacklist_max_s"),
    ("attention.checks_per_round", "attention.checks_per_round_joining"),
    ("log.retry_base_s", "log.retry_max_s"),
    ("attention.queue_max_per_source", "attention.queue_max"),
)

type SettingsLoader = Callable[[], Settings]
# Given the rule, `node.join` and a `Warn`, returns the addresses, or None if there are none yet.
type AddressChooser = Callable[[ListenRule, Sequence[str], Warn], Addresses | None]


class _RawValue(NamedTuple):
    """An unvalidated value of a setting.

    where: the prefix for error messages: source, key and value.
    origin: the source alone, such as a file's name or `--set`.
    template: the value before expansion, if the expanded one must not be shown.
    secrets: the values of the variables in it that no error may quote.
    """

    setting: SettingType
    value: object
    where: str
    origin: str = ""
    template: object = None
    secrets: Sequence[str] = ()


class Origin(NamedTuple):
    """Where a value came from: all its `sources`, of which the last one counts.

    `template` is shown instead of the value if it is not None, because a variable in it holds a secret.
    """

    sources: tuple[str, ...]
    template: object = None


class LoadedConfig(NamedTuple):
    """Valid settings, and how they came about.

    origins: by key, for each setting that was given or derived; for a table, by `key.name`.
    listen_rules: by key, how the IP was chosen for each listen address that does not give one.
    awaited_keys: the keys whose rule matches no IP yet; their value is loopback, as a placeholder.
    files: the files that were read, in order, with each directory replaced by its files.
    blank_files: the absolute paths of the files that set nothing.
    hints: those of `warnings` that describe documented behaviour, and so are no problem of the node.
    """

    settings: Settings
    origins: Mapping[str, Origin]
    warnings: Sequence[str]
    listen_rules: Mapping[str, ListenRule]
    awaited_keys: Collection[str]
    files: Sequence[str]
    blank_files: frozenset[str]
    hints: Collection[str]


class PartialConfigError(ConfigError):
    """All files could be read, but some values are invalid.

    `settings` has the others, for further checks. `invalid_keys` are the settings that lack their value.
    `files` were read. `is_about_variables` means that the settings may be valid in another environment.
    """

    def __init__(
        self,
        problems: Sequence[str],
        settings: Settings,
        invalid_keys: Collection[str],
        files: Sequence[str],
        *,
        is_about_variables: bool,
    ) -> None:
        super().__init__(*problems)
        self.settings = settings
        self.invalid_keys = invalid_keys
        self.files = files
        self.is_about_variables = is_about_variables


def default_file_path() -> str:
    """Return the file that a daemon reads without `--config`, relative to the working directory if inside."""
    with suppress(ValueError, OSError):  # it is elsewhere, or the working directory was deleted
        return str(DEFAULT_FILE.relative_to(Path.cwd()))
    return str(DEFAULT_FILE)


def is_default_file_edited() -> bool:
    """Return whether the default file changes any setting, or is invalid."""
    merged = _MergedValues()
    with suppress(ConfigError):  # `merged` has the errors
        _add_files(merged, [str(DEFAULT_FILE)], None, os.environ)
    merged.reject_unset_variables()
    return bool(merged.errors) or with_values(Settings(), merged.values.items()) != Settings()


def list_invalid_values(paths: Sequence[str], environment: Mapping[str, str]) -> list[str]:
    """Return the errors that these files have whatever options a node adds to them."""
    merged = _MergedValues()
    with suppress(ConfigError):  # `merged` has the errors
        _add_files(merged, paths, None, environment)
    return merged.errors


def load_settings(
    paths: ConfigPaths = None,
    sets: Sequence[str] = (),
    options: Mapping[str, tuple[str, object]] = _NO_OPTIONS,
) -> Settings:
    """Return only the settings of `load_config`. Raises ConfigError."""
    return load_config(paths, sets, options).settings


def load_config(
    paths: ConfigPaths = None,
    sets: Sequence[str] = (),
    options: Mapping[str, tuple[str, object]] = _NO_OPTIONS,
    *,
    earlier: LoadedConfig | None = None,
    choose_addresses: AddressChooser | None = None,
    planned_file: Mapping[str, tuple[str, object]] = _NO_OPTIONS,
    environment: Mapping[str, str] = os.environ,
) -> LoadedConfig:
    """Load and validate all settings; later sources override earlier ones. Raises ConfigError.

    `paths` are files and directories; without any, no file is read. `sets` holds `section.name=value`
    strings. `options` maps keys to `(origin, value)`. If no source sets `tls.secret`, the environment may.
    For a reload, `earlier` is the previous result. `planned_file` has the values of a file that is not yet
    written, in the form of `options`. The variables of all files are taken from `environment`.

    With a secret, `tls.mode = "off"` becomes "require". With certificates, "require" is the default.
    `choose_addresses` replaces `ListenRule.find_addresses`, and makes `:5001` the default of `node.listen`
    for a node with a secret.
    """
    merged = _MergedValues()
    blank_files = _add_files(merged, as_path_list(paths), earlier, environment)
    _add_file_values(merged, planned_file, environment)
    for text in sets:
        with merged.collect_errors(text.partition("=")[0].strip()):
            merged.add_argument(_parse_assignment(text, "--set"))
    for key, (origin, value) in options.items():
        with merged.collect_errors(key):
            merged.add_argument(_read_option(key, origin, value))
    missing_variables = merged.reject_unset_variables()
    if not merged.values.get(_SECRET) and (secret := _find_secret_in_environment()):
        with merged.collect_errors(_SECRET):
            merged.add(_read_option(_SECRET, _SECRET_FILE, secret))
    if merged.has_unread_file:  # any conflict could be due to its missing settings
        raise ConfigError(*merged.errors)
    if merged.values.get(_SECRET):
        if merged.values.get("tls.mode", "off") == "off":
            merged.derive("tls.mode", "require", f"implied by {_SECRET}")
        if "node.listen" not in merged.values and choose_addresses is not None:
            merged.derive("node.listen", f":{DEFAULT_PORT}", f"implied by {_SECRET}")
    for key in CERTIFICATE_KEYS:
        if merged.values.get(key) and "tls.mode" not in {*merged.values, *merged.invalid_keys}:
            merged.derive("tls.mode", "require", f"implied by {key}")
    rules = _parse_listen_rules(merged.values)
    awaited_keys = _apply_listen_rules(merged, rules, choose_addresses or ListenRule.find_addresses)
    settings = with_values(Settings(), merged.values.items())
    if errors := [*merged.errors, *_describe_conflicts(settings, merged.where, merged.invalid_keys)]:
        raise PartialConfigError(
            errors,
            settings,
            {*merged.invalid_keys, *awaited_keys},
            merged.files,
            is_about_variables=len(errors) == missing_variables,
        )
    warnings = [*dict.fromkeys(merged.warnings)]
    return LoadedConfig(
        settings,
        merged.origins,
        warnings,
        rules,
        awaited_keys,
        merged.files,
        frozenset(blank_files),
        merged.hints,
    )


def _parse_listen_rules(values: Mapping[str, str]) -> dict[str, ListenRule]:
    """Return the rule of each listen address that leaves the choice of the IP to the node."""
    rules = {
        "node.listen": parse_listen_rule(values.get("node.listen", ""), values.get("node.advertise", "")),
        "http.listen": parse_server_rule(values.get("http.listen", "")),
        "dns.listen": parse_server_rule(values.get("dns.listen", "")),
    }
    return {key: rule for key, rule in rules.items() if rule is not None}


def _apply_listen_rules(
    merged: _MergedValues, rules: Mapping[str, ListenRule], choose: AddressChooser
) -> list[str]:
    """Replace each rule in `merged` with an `ip:port`. Return the keys of those that match no IP yet."""
    awaited_keys = []
    for key, rule in rules.items():
        if merged.errors:  # report them without waiting for the network or a name server
            addresses = rule.find_addresses(())
        else:
            addresses = choose(rule, merged.values.get("node.join", ()), merged.warnings.append)
        if addresses is None:
            addresses = Addresses(f"127.0.0.1:{rule.port}", rule.advertise)
            awaited_keys.append(key)
            merged.warnings.append(f"{key}: {rule.describe_wait()}; a node waits for it at the start")
        merged.values[key] = addresses.listen
        if key == "node.listen":
            merged.values["node.advertise"] = addresses.advertise
            merged.origins.setdefault("node.advertise", Origin(("detected",)))
    return awaited_keys


class _MergedValues:
    """The validated values of all sources so far, by key.

    `where` has each key's error prefix, in the order in which the settings were last given. `errors`
    has the problems so far, and `invalid_keys` their settings. `unset_variables` has the errors that an
    override may still cancel, by key and then as in `Expansion.errors_by_entry`.
    """

    def __init__(self) -> None:
        self.values: dict[str, Any] = {}
        self.where: dict[str, str] = {}
        self.origins: dict[str, Origin] = {}
        self.warnings: list[str] = []
        self.hints: set[str] = set()
        self.errors: list[str] = []
        self.invalid_keys: set[str] = set()
        self.unset_variables: defaultdict[str, dict[str, list[str]]] = defaultdict(dict)
        self.files: list[str] = []
        self.has_unread_file = False

    @contextmanager
    def collect_errors(self, key: str) -> Iterator[None]:
        """Record a ConfigError about the setting `key`. Raises ConfigError only if there are too many."""
        try:
            yield
        except ConfigError as error:
            self.reject(key, error.problems)
        if len(self.errors) > PROBLEMS_MAX:
            raise ConfigError(*self.errors)

    def reject(self, key: str, problems: Sequence[str]) -> None:
        self.errors += problems
        self.invalid_keys.add(find_owning_key(key))

    def reject_unset_variables(self) -> int:
        """Record the errors of the variables whose values were not overridden. Return their number."""
        earlier_errors = len(self.errors)
        for key, by_entry in self.unset_variables.items():
            if by_entry:
                self.reject(key, [*dict.fromkeys(each for errors in by_entry.values() for each in errors)])
        return len(self.errors) - earlier_errors

    def add_argument(self, given: _RawValue) -> None:
        """Add a value from the command line, where variables are not expanded. Raises ConfigError."""
        self.add(given)
        key = given.setting.key
        if given.origin == FROM_PYTHON_OPTION and key.startswith(TAGS_PREFIX):
            return  # a program's tag is data, such as /items?$TOP=5
        for warning in find_unexpanded_in_option(key, given.value):
            self.warnings.append(f"{given.origin}: {abbreviate(key)}: {warning}")

    def add(self, given: _RawValue, *, is_from_file: bool = False) -> None:
        """Validate a value, and let it override the earlier one. Raises ConfigError."""
        key = given.setting.key
        value = _validate(given)
        earlier = self.values.get(key)
        if key in self.origins and earlier == get_setting_value(Settings(), key):
            del self.origins[key]  # overriding a default is not worth a mention
        if key in self.origins and isinstance(value, tuple) and value and not {*(earlier or ())} <= {*value}:
            replaced = self.origins[key].sources[-1]
            if replaced == given.origin == "--set":
                self.warnings.append(
                    f"--set {key} is repeated, and only the last counts; give one list instead"
                )
            elif is_from_file and key in _CUMULATIVE_LISTS:
                hint = f"{given.origin}: {key} replaces the list of {replaced}; to use both, give one list"
                self.warnings.append(hint)
                self.hints.add(hint)
        unset = self.unset_variables[key]
        for entry in value if isinstance(value, Mapping) else [*unset]:
            unset.pop(entry, None)
        self.values[key] = merge_value(earlier, value)
        self.where.pop(key, None)
        self.where[key] = given.where
        if isinstance(value, Mapping) and key.startswith(tuple(_KEYS_BY_PREFIX)):
            hidden = self.origins[key].template if key in self.origins else None  # it may hide a secret
            template = merge_value(hidden or earlier, given.template or value)
            self._record(key, given.origin, template if hidden or given.template else None)
        elif isinstance(value, Mapping):
            templates = given.template if isinstance(given.template, Mapping) else {}
            for name in value:
                self._record(f"{key}.{name}", given.origin, templates.get(name))
        else:
            self._record(key, given.origin, given.template)

    def derive(self, key: str, value: object, reason: str) -> None:
        """Set a value that follows from other settings."""
        self.values[key] = value
        self._record(key, reason)

    def _record(self, key: str, source: str, template: object = None) -> None:
        earlier = self.origins[key].sources if key in self.origins else ()
        self.origins[key] = Origin((*earlier, source), template)


def merge_value(earlier: object, later: object) -> object:
    """Return a setting's value when `later` overrides `earlier`.

    A table such as `log.fields` is merged name by name, and an empty string removes a name. Any other value
    is replaced. A table that follows a health check in the short form keeps that string as its `run`.
    """
    if not isinstance(later, Mapping):
        return later
    if earlier and isinstance(earlier, str):
        earlier = as_check_table(earlier)
    merged = {**earlier, **later} if isinstance(earlier, Mapping) else later
    return {name: value for name, value in merged.items() if value != ""}


class ConfigSource:
    """The files and arguments of a node. Calling it loads them again, and returns the settings.

    `loaded` is the latest result, and `listen_rule` is the rule of `node.listen` in the first. A reload
    opens files by their absolute paths, so it follows a changed symlink and is not affected by a changed
    working directory. It keeps each address chosen at the start, unless its rule has changed. Loading
    raises ConfigError.
    """

    def __init__(
        self,
        paths: ConfigPaths,
        sets: Sequence[str],
        options: Mapping[str, tuple[str, object]],
        choose_addresses: AddressChooser | None = None,
    ) -> None:
        self.loaded = load_config(paths, sets, options, choose_addresses=choose_addresses)
        self.listen_rule = self.loaded.listen_rules.get("node.listen")
        settings = self.loaded.settings
        self._addresses = {
            rule: Addresses(get_setting_value(settings, key), settings.node.advertise)
            for key, rule in self.loaded.listen_rules.items()
        }
        self.paths = [_absolute_path(path) for path in as_path_list(paths)]
        self._sets = sets
        self._options = options
        self._chooser = None if choose_addresses is None and not self.listen_rule else self._keep_addresses

    @property
    def is_typed(self) -> bool:
        """Whether a person wrote the settings, as opposed to a Python program that passed them."""
        return all(origin != FROM_PYTHON_OPTION for origin, _ in self._options.values())

    def __call__(self) -> Settings:
        self.loaded = self.read()
        return self.loaded.settings

    def read(self, environment: Mapping[str, str] = os.environ) -> LoadedConfig:
        """Load the files and arguments again, but leave `loaded` as it is."""
        return load_config(
            self.paths,
            self._sets,
            self._options,
            earlier=self.loaded,
            choose_addresses=self._chooser,
            environment=environment,
        )

    def _keep_addresses(self, rule: ListenRule, seeds: Sequence[str], warn: Warn) -> Addresses | None:
        return self._addresses.get(rule) or rule.find_addresses(seeds, warn)


def parse_setting(text: str) -> tuple[str, object]:
    """Parse `section.name=value` into `(key, value)`. Raises ConfigError.

    Rules that involve other settings are not checked; see `check_relations`.
    """
    given = _parse_assignment(text, "set")
    return given.setting.key, _validate(given)


def validate_setting(key: str, value: object) -> Any:
    """Return `value` parsed and normalized for the setting `key`; raise ConfigError if either is invalid."""
    return _validate(_RawValue(_require_setting_type(key, key), value, format_assignment(key, value)))


def format_assignment(key: str, value: object) -> str:
    """Return `key = value` for an error message, or only the key for [notify], whose texts hold secrets."""
    is_private = key.startswith(_PRIVATE_PREFIX) and not isinstance(value, int | float)
    return abbreviate(key) if is_private else f"{abbreviate(key)} = {format_value(redact_given(key, value))}"


def redact_given(key: str, value: object) -> object:
    """Return an unvalidated value for `key` without the arguments of its commands and the paths of its URLs.

    Errors about a reload reach the log and `status`, and a faulty command still has its password.
    """
    if key.rpartition(".")[2] in _PUBLIC_KEYS | {"accept_from"}:
        return value
    if not key.startswith(_COMMAND_PREFIXES):
        if isinstance(value, Mapping) and key in SETTINGS:
            return {name: redact_given(f"{key}.{name}", item) for name, item in value.items()}
        if isinstance(value, list) and key not in SETTINGS:  # such as `urls`, appended after [tags]
            return [redact_command_or_url(item) if isinstance(item, str) else item for item in value]
        return value
    if isinstance(value, str):
        return redact_command_or_url(value)
    if isinstance(value, list | tuple):
        if key in SETTINGS:
            return [redact_given(f"{key}.item", item) for item in value]
        return ["…"]  # perhaps the words of one command
    if isinstance(value, Mapping):
        is_entry = key.count(".") == 1  # anything deeper is invalid
        return (
            {name: redact_given(f"{key}.{name}", item) for name, item in value.items()} if is_entry else "…"
        )
    return value


def find_setting_type(key: str) -> SettingType | None:
    """Return the type of the setting `key`, or None if unknown. Any name in `OPEN_TABLES` is valid."""
    table, _, name = key.partition(".")
    return open_table_setting_type(key) if table in OPEN_TABLES and name else SETTINGS.get(key)


def find_owning_key(key: str) -> str:
    """Return the table that `key` is part of, as `checks.web` for `checks.web.every_s`, or else `key`."""
    table = SETTINGS.get(".".join(key.split(".")[:2]))
    if table is not None and get_origin(table.base) is Mapping:
        return table.key
    parent, _, last = key.rpartition(".")
    is_part = any(parent.startswith(prefix) and last in keys for prefix, keys in _KEYS_BY_PREFIX.items())
    return parent if is_part else key


def get_setting_value(settings: Settings, key: str) -> Any:
    """Return the value of the setting `key`. A missing tag, health check or service is the empty string."""
    table, _, name = key.partition(".")
    return getattr(settings, table).get(name, "") if table in OPEN_TABLES else attrgetter(key)(settings)


class SettingRow(NamedTuple):
    """A setting's type, current value and default, for display."""

    type: SettingType
    value: object
    default: object


def list_settings(settings: Settings, name: str = "") -> list[SettingRow]:
    """Return a row for each setting in declaration order, followed by the tags, checks and services.

    A non-empty `name` selects one key or one section.
    """
    entries = [f"{table}.{entry}" for table in OPEN_TABLES for entry in getattr(settings, table)]
    types = [*SETTINGS.values(), *map(open_table_setting_type, entries)]
    defaults = Settings()
    wanted = [each for each in types if name in ("", each.key, each.key.partition(".")[0])]
    return [
        SettingRow(each, get_setting_value(settings, each.key), get_setting_value(defaults, each.key))
        for each in wanted
    ]


def with_values(settings: Settings, values: Iterable[tuple[str, Any]]) -> Settings:
    """Return a copy of `settings` with these `(key, value)` pairs applied, without validating them.

    An empty string removes a tag, health check or service.
    """
    sections: dict[str, dict[str, Any]] = {}
    for key, value in values:
        section, _, name = key.partition(".")
        sections.setdefault(section, {})[name] = value
    changed: dict[str, Any] = {}
    for section, part in sections.items():
        before = getattr(settings, section)
        changed[section] = merge_tags(before, part) if section in OPEN_TABLES else replace(before, **part)
    return replace(settings, **changed)


def advertised_address(settings: Settings) -> Address:
    """Return the address at which peers reach this node: `node.advertise`, or else `node.listen`."""
    return Address.parse(settings.node.advertise or settings.node.listen)


# Rules between settings.


def check_relations(settings: Settings, where: Mapping[str, str]) -> None:
    """Raise ConfigError if the settings break a rule that involves several of them.

    `where` maps each key that was given to its error prefix, in the order given. Each problem names the
    conflicting setting that was given last.
    """
    if problems := [*_describe_conflicts(settings, where)]:
        raise ConfigError(*problems)


def _describe_conflicts(
    settings: Settings, where: Mapping[str, str], invalid_keys: Collection[str] = ()
) -> Iterator[str]:
    """Yield the problems for `check_relations`, except those that involve one of the `invalid_keys`."""
    for problems in _conflicts(settings):
        if problems.keys().isdisjoint(invalid_keys):
            blamed = [key for key in where if problems.get(key)][-1]
            yield f"{where[blamed]}: {problems[blamed]}"


def _conflicts(settings: Settings) -> Iterator[Mapping[str, str]]:
    """Yield one mapping per broken rule: from each key involved to the message if that key is blamed.

    A key with an empty message is never blamed.
    """
    node = settings.node
    allow = settings.gossip.allow
    for low, high in _ORDERED_PAIRS:
        low_value, high_value = attrgetter(low, high)(settings)
        if low_value > high_value:
            yield {
                low: f"expected at most {high} = {high_value}",
                high: f"expected at least {low} = {low_value}",
            }
    if problem := check_tags_size(dict(list_declared_tags(settings)), node.name):
        roles = [
            CHECKS_PREFIX + name
            for name, each in settings.checks.items()
            if "sets_tags" in as_check_table(each)
        ]
        yield dict.fromkeys([*(TAGS_PREFIX + name for name in settings.tags), *roles, "node.name"], problem)
    yield from _find_misplaced_security(settings)
    for name, check in settings.checks.items():
        table = as_check_table(check)
        if "run" not in table:
            yield {CHECKS_PREFIX + name: RUN_EXPECTED}
        elif problem := find_misplaced_key(table):
            yield {CHECKS_PREFIX + name: problem}
        for tag in sorted(settings.tags.keys() & table.get("sets_tags", {})):
            problem = f"expected the tag {tag} in sets_tags alone; in [tags], it would outlast the check"
            yield dict.fromkeys([TAGS_PREFIX + tag, CHECKS_PREFIX + name], problem)
    for name, service in settings.services.items():
        if not (service.get("tags") or service.get("port_tag")):
            yield {SERVICES_PREFIX + name: SERVICE_EXPECTED}
        elif service.get("certified") and not service.get("tags"):
            yield {SERVICES_PREFIX + name: "expected tags too, because certified applies only to them"}
        elif service.get("fallback_check") and not service.get("port_tag"):
            problem = 'expected port_tag too, such as port_tag = "http", because fallback_check needs a port'
            yield {SERVICES_PREFIX + name: problem}
    if WILDCARD.match(node.listen) and not node.advertise:
        problem = "expected node.advertise too, the ip:port at which others reach this node"
        yield {"node.listen": problem, "node.advertise": ""}
    networks = Networks(allow)
    for item in node.join if allow else ():  # names are skipped: their IPs may change
        address = try_parse_address(item)
        if address and item != (node.advertise or node.listen) and address.host not in networks:
            problem = f"expected {item}, in node.join, to be in gossip.allow, too"
            yield {"node.join": problem, "gossip.allow": problem, "node.listen": "", "node.advertise": ""}
    if settings.adversary.on and (refused := find_unmet_requirement(settings, settings.adversary.strategy)):
        own = (f"adversary.{name}" for name in AdversarySettings.__struct_fields__)
        yield dict.fromkeys([*own, "node.listen", "node.advertise"], f"expected {refused}")
    yield from find_sink_conflicts(settings)


def _find_misplaced_security(settings: Settings) -> Iterator[Mapping[str, str]]:
    """Yield each tag or log field that was meant as `tls.secret` or `gossip.allow`, as `_conflicts` does.

    In TOML, a line appended after [tags] becomes a tag. The node would publish it, and admit anyone.
    """
    entries = [(TAGS_PREFIX + name, name, value) for name, value in settings.tags.items()]
    entries += [("log.fields", name, value) for name, value in settings.log.fields.items()]
    for key, name, value in entries:
        is_path = name == "secret" and not settings.tls.secret and ("/" in value or "." in value)
        if is_path or SECRET_PREFIX in value:
            yield {key: "this value would be published; name the secret's file in tls.secret, under [tls]"}
        elif name == "allow" and not settings.gossip.allow:
            with suppress(ConfigError):  # other values, such as "yes", are ordinary
                validate_setting("gossip.allow", value)
                yield {key: "this restricts nothing; list the networks in gossip.allow, under [gossip]"}


def find_sink_conflicts(settings: Settings) -> Iterator[Mapping[str, str]]:
    """Yield the broken rules that involve `log.sinks`, in the form of `_conflicts`."""
    log = settings.log
    if needs_spool(log.sinks) and not (log.spool_dir or settings.node.data_dir):
        problem = "expected log.spool_dir or node.data_dir too, to spool events until they are shipped"
        yield {"log.sinks": problem, "log.spool_dir": "", "node.data_dir": ""}
    # The file would receive every event twice.
    for sink in log.sinks if log.file not in ("", "-") else ():
        if sink_identity(sink) == file_identity(log.file):
            both = f"log.file = {format_value(log.file)} is also used by the sink {format_value(sink)}"
            yield dict.fromkeys(["log.file", "log.sinks"], f"expected two files, but {both}")


# Sources of settings, and validation of single values.


def _absolute_path(path: str) -> str:
    with suppress(OSError):  # the working directory was deleted
        return os.path.abspath(expand_path(path))
    return path


def _add_files(
    merged: _MergedValues, paths: Sequence[str], earlier: LoadedConfig | None, environment: Mapping[str, str]
) -> set[str]:
    """Add the files that `paths` name. Return those that set nothing. A reload has an `earlier` result.

    Raises ConfigError if the files cannot be listed; `merged` collects all other errors.
    """
    try:
        files = list_config_files(paths, merged.warnings.append) if paths else []
    except UnreadableError as error:
        raise ConfigError(str(error)) from None
    if earlier is not None and paths and not files:  # the defaults would replace every setting
        directories = " or ".join(map(printable, paths))
        raise ConfigError(f"found no *.toml file in {directories}; to use only the defaults, add a file")
    merged.files += files
    blank_files = set()
    for file in files:
        origin = printable(file) or '""'
        try:
            if earlier is not None and is_special_file(file):
                # A pipe is empty by now, and waiting for it would block the node.
                raise UnreadableError("cannot be read again; expected a regular file")
            # After a failed save, a reload would replace settings such as `gossip.allow` by their defaults.
            may_be_empty = earlier is None or _absolute_path(file) in earlier.blank_files
            options = flatten_tables(read_toml(file, VerbatimFloat, may_be_empty=may_be_empty), origin)
            if len(options) > _FILE_SETTINGS_MAX:
                expected = f"expected at most {_FILE_SETTINGS_MAX:,} settings, tags and checks"
                raise UnreadableError(f"{expected}, not {len(options):,}")
        except UnreadableError as error:
            merged.errors.append(f"{origin}: {error}")
            merged.has_unread_file = True
            continue
        if not options:
            blank_files.add(_absolute_path(file))
        _add_file_values(merged, options, environment)
    return blank_files


def _add_file_values(
    merged: _MergedValues, options: Mapping[str, tuple[str, object]], environment: Mapping[str, str]
) -> None:
    """Add the values of one file, with their variables expanded."""
    room = SETTINGS_MAX
    for key, (origin, value) in options.items():
        if room < 0:  # every further variable would repeat that error
            merged.has_unread_file = True
            return
        with merged.collect_errors(key):
            given = _read_option(key, origin, value)
            _check_length(given)
            expansion = Expansion(key, value, room, environment)
            room = expansion.room
            where = f"{origin}: {abbreviate(key)}"
            unset = {
                entry: [f"{where}: {each}" for each in errors]
                for entry, errors in expansion.errors_by_entry.items()
            }
            if expansion.errors and (room < 0 or find_syntax_errors(key, value)):
                merged.reject(key, [f"{where}: {each}" for each in dict.fromkeys(expansion.errors)])
                unset = {}
            # The rest of a list or table may have errors of its own, and the rest of a table may be used.
            if not expansion.errors or (isinstance(value, list | Mapping) and expansion.value):
                merged.warnings += [f"{where}: {each}" for each in (*expansion.problems, *expansion.warnings)]
                with merged.collect_errors(key):
                    given = _apply_expansion(given, expansion)
                    _check_length(given)
                    merged.add(_split_string(given), is_from_file=True)
            merged.unset_variables[key] |= unset


def _check_length(given: _RawValue) -> None:
    """Raise ConfigError if a string in the value is too long for patterns to be matched against it."""
    try:
        given.setting.check_length(given.value)
    except ValueError as error:
        raise ConfigError(f"{given.where}: {error}") from None


def _apply_expansion(given: _RawValue, expansion: Expansion) -> _RawValue:
    """Return a file's value as expanded, with `where` and `origin` naming its variables."""
    where = given.where
    if expansion.problems:
        where += f" ({expansion.problems[0]})"
    elif expansion.names and not (expansion.has_secret or given.setting.is_private):
        where += f" (expanded to {format_value(redact_given(given.setting.key, expansion.value))})"
    is_emptied = expansion.value == "" and expansion.names and not expansion.problems  # "${SEEDS:-}"
    is_emptied_list = is_emptied and get_origin(given.setting.base) is tuple
    variables = ", ".join(f"${name}" for name in dict.fromkeys(expansion.names))
    return given._replace(
        value=[] if is_emptied_list else expansion.value,
        where=where,
        origin=f"{given.origin} with {variables}" if variables else given.origin,
        template=given.value if expansion.has_secret else None,
        secrets=expansion.secrets,
    )


def _split_string(given: _RawValue) -> _RawValue:
    """Return a file's value as a list if it is one string that `--set` would read as a list."""
    setting = given.setting
    text = given.value
    if not isinstance(text, str) or get_origin(setting.base) not in (tuple, Mapping):
        return given
    if not text.strip():  # possibly a template's mistake, which must not open the cluster
        return given if setting.key in ACCESS_LISTS else given._replace(value=[])
    if setting.key not in _SPLIT_IN_FILES:
        return given
    with suppress(DiskHungError):  # using the file reports this
        if call_disk(text, lambda: os.path.exists(expand_path(text))):
            return given
    if setting.key in _URL_LISTS:  # any other comma is part of a URL or a file's name
        return given._replace(value=split_at_commas(text, has_urls=True))
    return given._replace(value=_split_list(setting.key, text) or text)


def flatten_tables(tables: Mapping[str, object], origin: str) -> dict[str, tuple[str, object]]:
    """Turn nested `{section: {name: value}}` into `{"section.name": (origin, value)}`.

    An entry that is not a known section with a table keeps its bare name, and is rejected when it is loaded.
    """
    found: dict[str, tuple[str, object]] = {}
    for section, table in tables.items():
        if section in _SECTIONS and isinstance(table, dict):
            found |= {f"{section}.{normalize_text(name)}": (origin, value) for name, value in table.items()}
        else:  # invalid; reported by `_read_option`
            found[section] = origin, table
    return found


def _read_option(key: str, origin: str, given: object) -> _RawValue:
    """Return the raw value that the source `origin` gives for `key`; raise ConfigError for an unknown key."""
    value = "null" if given is None else given  # only a Python program can pass None
    is_python = origin == FROM_PYTHON_OPTION
    where = f"{origin}: {format_assignment(key, value)}"
    if is_python:
        displayed = redact_given(key, value)
        text = format_value(displayed) if isinstance(displayed, str) else abbreviate(repr(displayed))
        where = format_python_argument(key, "" if key.startswith(_PRIVATE_PREFIX) else text)
    if key in _SECTIONS:
        raise ConfigError(f"{where}: expected {'a dict' if is_python else f'a section, as [{key}]'}")
    name = abbreviate(key) if "." in key or not isinstance(value, dict) else f"[{abbreviate(key)}]"
    setting = _require_setting_type(key, where if is_python else f"{origin}: {name}")
    return _RawValue(setting, value, where, origin)


def _find_secret_in_environment() -> str:
    """Return the path in GOSSIPD_SECRET_FILE, or else that of a systemd credential, or else ""."""
    path = os.environ.get(_SECRET_FILE, "")
    credentials = os.environ.get("CREDENTIALS_DIRECTORY", "")
    if not path and credentials and os.path.isfile(os.path.join(credentials, _CREDENTIAL)):
        return os.path.join(credentials, _CREDENTIAL)
    return path


def _parse_assignment(text: str, command: str) -> _RawValue:
    """Parse `section.name=value`; raise ConfigError, prefixed with `command`, for a bad or missing key."""
    key, equals, raw = text.partition("=")
    section, dot, name = map(normalize_text, key.partition("."))
    key = f"{section}{dot}{name}"
    raw = raw.strip()
    redacted = redact_given(key, raw)
    displayed = text if redacted == raw else f"{key}={redacted}"
    where = f"{command} {abbreviate(key if key.startswith(_PRIVATE_PREFIX) else displayed)}"
    if not equals or not dot:
        same = f"; {_suggestion(section)}" if equals and find_keys_named(section) else ""
        raise ConfigError(f"{where}: expected section.key=value, such as gossip.interval_s=1.5{same}")
    setting = _require_setting_type(find_owning_key(key), where)
    _check_length(_RawValue(setting, raw, where))
    if setting.key == key:
        return _RawValue(setting, _parse_assigned_value(setting, raw), where, command)
    entry = key.removeprefix(f"{setting.key}.")  # log.fields.env=prod, or checks.cache.every_s=2
    entry_type = _KEYS_BY_PREFIX.get(f"{section}.", {}).get(entry, SettingType(key, str))
    return _RawValue(setting, {entry: _parse_assigned_value(entry_type, raw)}, where, command)


def _parse_assigned_value(setting: SettingType, raw: str) -> object:
    """Parse a `--set` value as TOML, falling back to a comma-separated list or a plain string."""
    try:
        parsed = {} if has_overlong_name(raw) else tomllib.loads(f"value = {raw}")
    except ValueError, RecursionError:
        parsed = {}
    is_table = setting.key.startswith(tuple(_KEYS_BY_PREFIX)) and isinstance(parsed.get("value"), dict)
    is_text = setting.base is str and not is_table  # needs no quotes, even if it looks like a number
    if parsed.keys() == {"value"} and (not is_text or isinstance(parsed["value"], str)):
        return parsed["value"]  # more keys would come from a line break in the text
    return _split_list(setting.key, raw) if get_origin(setting.base) in (tuple, Mapping) else raw


def _split_list(key: str, text: str) -> list[str]:
    """Return the items of a comma-separated list for the setting `key`."""
    if key == "hooks.run":
        return split_hooks(text)
    return split_at_commas(text, has_urls=key in _URL_LISTS and ("://" in text or "exec:" in text))


def _validate(given: _RawValue) -> object:
    """Return the parsed value; raise ConfigError, prefixed with the value's source, if it is invalid."""
    setting = given.setting
    try:
        return setting.parse(given.value)
    except (TypeError, ValueError) as error:
        if given.secrets:
            # The error may quote them. Valid values are not hidden everywhere, because an option's value can
            # be an ordinary word, such as the cluster's name.
            hide_secrets(given.secrets)
            return _validate(given._replace(secrets=()))
        name = setting.key.removeprefix(TAGS_PREFIX)
        is_below_tags = isinstance(error, TypeError) and name != setting.key and find_keys_named(name)
        hint = f"; {_suggestion(name)}" if is_below_tags else ""
        raise ConfigError(*(f"{given.where}: {each}{hint}" for each in list_messages(error))) from None


def _require_setting_type(key: str, where: str) -> SettingType:
    """Return the type of the setting `key`; raise ConfigError, with a suggestion, if it is unknown."""
    setting = find_setting_type(key)
    if setting is not None:
        return setting
    section = key.partition(".")[0]
    unknown = "unknown setting" if section in _SECTIONS else "unknown section"
    raise ConfigError(f"{where}: {unknown}; {_suggestion(key)}")


def find_keys_named(name: str) -> list[str]:
    """Return the keys of all settings called `name` in any section, or only that in [node] if it exists."""
    keys = [key for key in SETTINGS if key.partition(".")[2] == name]
    return [key for key in keys if key.startswith("node.")] or keys


def _suggestion(key: str) -> str:
    """Return a hint for an unknown key: the most similar name, or else all choices.

    A key without a dot is treated as either a section or a setting whose section is missing.
    """
    section, _, name = key.partition(".") if "." in key else ("", "", key)
    if section in OPEN_TABLES:
        return f"expected the name of a {section[:-1]}, such as {_OPEN_TABLE_EXAMPLES[section]}"
    own = find_similar(name, _SECTIONS, cutoff=0.85 if section else 0.6)
    suggestion = suggest_keys(key, SETTINGS)
    is_typo = name != own and suggestion.startswith(f"{section}.")  # `node.listne` does not mean [listener]
    if own and not (is_typo or find_keys_named(name) or name in SYNONYMS):
        such = f", with names such as {_OPEN_TABLE_EXAMPLES[own]}" if own in OPEN_TABLES else ""
        return f"expected a section of its own, [{own}]{such}" if section else did_you_mean(f"[{own}]")
    if suggestion:
        return did_you_mean(suggestion)
    names = [known.partition(".")[2] for known in SETTINGS if known.startswith(f"{section}.")]
    return f"expected one of {', '.join(names or _SECTIONS)}"

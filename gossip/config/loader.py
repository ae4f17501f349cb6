"""Read the settings: first the TOML file, then each `--set`, then the options of the command line.

- `gossip/core/settings.py` declares types and bounds, and `setting_types.py` what these can't say.
- Every value is checked, even if a later one overrides it, so that a ConfigError names the right source, in
  the words that are used there. Rules between two settings are checked at the end.
"""

from __future__ import annotations

import difflib
import os
import tomllib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain
from operator import attrgetter
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final, NamedTuple, get_origin, get_type_hints

from msgspec.structs import replace

from gossip.config.setting_types import TAGS, WILDCARD, Number, SettingType, type_of_own, types_of
from gossip.config.sinks import file_identity, identity, needs_spool
from gossip.core.adversary.controller import refusal
from gossip.core.settings import OPEN_TABLES, AdversarySettings, Settings
from gossip.core.text import clean, printable
from gossip.core.wire.address import Address, Networks, parse_cached
from gossip.core.wire.record import tags_problem, with_tags
from gossip.util.formatting import cut, shown
from gossip.util.paths import place
from gossip.util.program import PYTHON, SHIPPED, in_python
from gossip.util.text_file import Unreadable
from gossip.util.toml_file import read_toml

DEFAULT_FILE: Final[Path] = SHIPPED / "gossipd.toml"

_NO_OPTIONS: Final[Mapping[str, tuple[str, object]]] = MappingProxyType({})
_SECTIONS: dict[str, Any] = get_type_hints(Settings)
SETTINGS = {
    key: setting
    for name, kind in _SECTIONS.items()
    if name not in OPEN_TABLES
    for key, setting in types_of(kind, f"{name}.").items()
}
_OF_USERS = {"tags": "tags.role", "checks": "checks.web"}
_PRIVATE = "notify."
_SECRET, _SECRET_FILE, _CREDENTIAL = "tls.secret", "GOSSIPD_SECRET_FILE", "cluster.secret"
# What earlier versions had, and what to do about it.
_GONE: Final[Mapping[str, str]] = {
    "reply": "gone; take it out",
    "gossip.pokes": "gone; take it out",
    "attention.suspicion_rounds": "gone; take it out: [suspicion] says when a silent member is dead",
    "listener.linger_s": "gone; take it out",
    "listener.linger_max_bytes": "gone; take it out",
    "streams.read_max_bytes_s": "called streams.read_bytes_a_second now",
}
# The first can't be larger than the second.
_AT_MOST: Final = (
    ("pull.quiet_s", "pull.pull_timeout_s"),
    ("tls.hello_wait_s", "tls.handshake_timeout_s"),
    ("blacklist.blacklist_base_s", "blacklist.blacklist_max_s"),
    ("attention.checks_per_round", "attention.checks_per_round_joining"),
    ("log.retry_base_s", "log.retry_max_s"),
    ("attention.queue_max_per_source", "attention.queue_max"),
)

Reread = Callable[[], Settings]
# From `node.join` to where to listen, and what to advertise.
Anywhere = Callable[[Sequence[str]], tuple[str, str]]


class ConfigError(Exception):
    """A setting is wrong; the text is one line for the user."""


class _Given(NamedTuple):
    """An unchecked value for a setting; `where` is how an error message begins: the source, key and value."""

    setting: SettingType
    value: object
    where: str


def load_settings(
    file: str | Path | None = None,
    sets: Sequence[str] = (),
    options: Mapping[str, tuple[str, object]] = _NO_OPTIONS,
    *,
    may_be_empty: bool = True,
    anywhere: Anywhere | None = None,
) -> Settings:
    """Read all settings. Later sources override earlier ones. Raise ConfigError at the first mistake.

    `options` has values by their keys, each with its origin for errors. If the file may not be empty, that is
    a mistake, too. With a secret, `anywhere` chooses the addresses of a node that was given none.
    """
    values: dict[str, Any] = {}
    where: dict[str, str] = {}
    in_file = _from_file(file, may_be_empty)
    for given in chain(in_file, (_assigned(text, "--set") for text in sets), _from_options(options)):
        key = given.setting.key
        values[key] = _checked(given)
        where.pop(key, None)  # keeps `where` in the order in which the settings were last given
        where[key] = given.where
    for given in [] if values.get(_SECRET) else _from_environment():
        values[_SECRET], where[_SECRET] = _checked(given), given.where
    settings = with_values(Settings(), values.items())
    if settings.tls.secret and "node.listen" not in values and anywhere is not None:
        listen, advertise = anywhere(settings.node.join)
        settings = with_values(
            settings, [("node.listen", listen), ("node.advertise", settings.node.advertise or advertise)]
        )
    if settings.tls.secret and settings.tls.mode == "off":
        settings = with_values(settings, [("tls.mode", "require")])
    check_relations(settings, where)
    return settings


def load_rereadable(
    file: str | None,
    sets: Sequence[str],
    options: Mapping[str, tuple[str, object]],
    anywhere: Anywhere | None = None,
) -> tuple[Settings, Reread]:
    """Read all settings; return them with a function that reads the same sources again. Raise ConfigError.

    The function finds the file by its path, even if a link changed or the working directory is another one.
    """
    settings = load_settings(file, sets, options, anywhere=anywhere)
    chosen = settings.node.listen, settings.node.advertise
    path = None if file is None else os.path.abspath(place(file))

    def reread() -> Settings:
        if path is not None and os.path.exists(path) and not os.path.isfile(path):
            # A pipe is empty by now, and waiting for it would block the node.
            raise ConfigError(f"{printable(path)}: cannot be read again; expected a regular file")
        return load_settings(path, sets, options, may_be_empty=False, anywhere=lambda _: chosen)

    return settings, reread


def read_setting(text: str) -> tuple[str, object]:
    """Read `section.key=value`, and check the value by itself; raise ConfigError."""
    given = _assigned(text, "set")
    return given.setting.key, _checked(given)


def checked(key: str, value: object) -> Any:
    """Return a setting's value as it would be read; raise ConfigError if it can't have this one."""
    return _checked(_Given(_lookup(key, key), value, shown_setting(key, value)))


def shown_setting(key: str, value: object) -> str:
    """Return a setting as an error names it: with its value, unless that may be a key."""
    return key if key.startswith(_PRIVATE) else f"{key} = {shown(value)}"


def setting_of(key: str) -> SettingType | None:
    """Return how to read a setting, or None if there is none. The user names tags and checks."""
    table, _, name = key.partition(".")
    return type_of_own(key) if table in OPEN_TABLES and name else SETTINGS.get(key)


def value_of(settings: Settings, key: str) -> Any:
    """Return the value of a setting; a tag or check that isn't there is an empty text."""
    table, _, name = key.partition(".")
    return getattr(settings, table).get(name, "") if table in OPEN_TABLES else attrgetter(key)(settings)


class Shown(NamedTuple):
    """A setting as people see it."""

    type: SettingType
    value: object
    default: object


def listed(settings: Settings, name: str = "") -> list[Shown]:
    """Return all settings, in the order of the file, and then the tags; or that one, or a section."""
    types, usual = [*SETTINGS.values(), *(type_of_own(TAGS + tag) for tag in settings.tags)], Settings()
    wanted = [each for each in types if name in ("", each.key, each.key.partition(".")[0])]
    return [Shown(each, value_of(settings, each.key), value_of(usual, each.key)) for each in wanted]


def with_values(settings: Settings, values: Iterable[tuple[str, Any]]) -> Settings:
    """Return a copy of the settings with some values replaced. An empty text takes a tag away."""
    sections: dict[str, dict[str, Any]] = {}
    for key, value in values:
        section, _, name = key.partition(".")
        sections.setdefault(section, {})[name] = value
    changed: dict[str, Any] = {}
    for section, part in sections.items():
        before = getattr(settings, section)
        changed[section] = with_tags(before, part) if section in OPEN_TABLES else replace(before, **part)
    return replace(settings, **changed)


def advertised(settings: Settings) -> Address:
    return Address.parse(settings.node.advertise or settings.node.listen)


# Rules between settings.


def check_relations(settings: Settings, where: Mapping[str, str]) -> None:
    """Check the rules between settings; raise ConfigError, which names the one that was given last.

    `where` has the start of an error message for each setting, in the order in which they were given.
    """
    for problems in _conflicts(settings):
        blamed = [key for key in where if key in problems][-1]
        raise ConfigError(f"{where[blamed]}: {problems[blamed]}")


def _conflicts(settings: Settings) -> Iterator[Mapping[str, str]]:
    """Yield each conflict: the settings that can end it, with what is wrong if that one is to blame."""
    node, log, allow = settings.node, settings.log, settings.gossip.allow
    for low, high in _AT_MOST:
        least, most = attrgetter(low, high)(settings)
        if least > most:
            yield {low: f"expected at most {high} = {most}", high: f"expected at least {low} = {least}"}
    if problem := tags_problem(settings.tags, node.name):
        yield dict.fromkeys([*(TAGS + name for name in settings.tags), "node.name"], problem)
    if WILDCARD.match(node.listen) and not node.advertise:
        yield {"node.listen": "expected node.advertise too, the ip:port at which others reach this node"}
    networks = Networks(allow)
    for item in node.join if allow else ():  # what a name stands for may change
        address = parse_cached(item)
        if address and item != (node.advertise or node.listen) and address.host not in networks:
            problem = f"expected {item}, in node.join, to be in gossip.allow, too"
            yield {"node.join": problem, "gossip.allow": problem}
    if needs_spool(log.sinks) and not (log.spool_dir or node.data_dir):
        folder = "for a folder that keeps events until shipped"
        yield {"log.sinks": f"expected log.spool_dir or node.data_dir too, {folder}"}
    if settings.adversary.on and (refused := refusal(settings, settings.adversary.strategy)):
        own = (f"adversary.{name}" for name in AdversarySettings.__struct_fields__)
        yield dict.fromkeys([*own, "node.listen", "node.advertise"], f"expected {refused}")
    # The sink moves its file away when it is full: what the log writes after that would be lost.
    for sink in log.sinks if log.file not in ("", "-") else ():
        if identity(sink) == file_identity(log.file):
            both = f"log.file = {shown(log.file)} is that of the sink {shown(sink)}"
            yield dict.fromkeys(["log.file", "log.sinks"], f"expected two files, but {both}")


# Where settings come from, and what is wrong with each by itself.


def _from_file(file: str | Path | None, may_be_empty: bool) -> Iterator[_Given]:
    path = name = DEFAULT_FILE if file is None else file
    if file is None:
        with suppress(ValueError, OSError):  # another folder, or the working directory is gone
            name = DEFAULT_FILE.relative_to(Path.cwd())
    origin = printable(str(name)) or '""'
    try:
        tables = read_toml(path, Number, may_be_empty=may_be_empty)
    except Unreadable as error:
        raise ConfigError(f"{origin}: {error}") from None
    return _from_options(flat(tables, origin))


def flat(tables: Mapping[str, object], origin: str) -> dict[str, tuple[str, object]]:
    found: dict[str, tuple[str, object]] = {}
    for section, table in tables.items():
        if section in _SECTIONS and isinstance(table, dict):
            found |= {f"{section}.{clean(name)}": (origin, value) for name, value in table.items()}
        else:  # whatever it is, it is wrong
            found[section] = origin, table
    return found


def _from_options(options: Mapping[str, tuple[str, object]]) -> Iterator[_Given]:
    for key, (origin, given) in options.items():
        value = "null" if given is None else given  # as Python has it, and nobody else
        is_python = origin == PYTHON
        where = f"{origin}: {shown_setting(key, value)}"
        if is_python:
            text = str(value) if isinstance(value, bool) else shown(value)
            where = in_python(key, "" if key.startswith(_PRIVATE) else text)
        if key in _SECTIONS:
            raise ConfigError(f"{where}: expected {'a dict' if is_python else f'a section, as [{key}]'}")
        name = cut(key) if "." in key or not isinstance(value, dict) else f"[{cut(key)}]"
        yield _Given(_lookup(key, where if is_python else f"{origin}: {name}"), value, where)


def _from_environment() -> Iterator[_Given]:
    """Yield the secret that the environment names, if it does: in our variable, or by systemd."""
    path, credentials = os.environ.get(_SECRET_FILE, ""), os.environ.get("CREDENTIALS_DIRECTORY", "")
    if not path and credentials and os.path.isfile(os.path.join(credentials, _CREDENTIAL)):
        path = os.path.join(credentials, _CREDENTIAL)
    if path:
        yield from _from_options({_SECRET: (_SECRET_FILE, path)})


def _assigned(text: str, command: str) -> _Given:
    key, equals, raw = text.partition("=")
    section, dot, name = map(clean, key.partition("."))
    key, raw = f"{section}{dot}{name}", raw.strip()
    where = f"{command} {cut(key if key.startswith(_PRIVATE) else text)}"
    if not equals or not dot:
        same = f"; {_suggestion(section)}" if equals and likely(section) else ""
        raise ConfigError(f"{where}: expected section.key=value, such as gossip.interval_s=1.5{same}")
    setting = _lookup(key, where)
    return _Given(setting, _set_value(setting, raw), where)


def _set_value(setting: SettingType, raw: str) -> object:
    """Read a `--set` value as TOML, or as plain text if it isn't valid TOML."""
    try:
        parsed = tomllib.loads(f"value = {raw}")
    except (ValueError, RecursionError):
        parsed = {}
    is_text = setting.base is str  # needs no quotes, even if it looks like a number
    if parsed.keys() == {"value"} and (not is_text or isinstance(parsed["value"], str)):
        return parsed["value"]  # more keys would come from a line break in the text
    if get_origin(setting.base) is tuple:
        return [item.strip() for item in raw.split(",") if item.strip()]
    return raw


def _checked(given: _Given) -> object:
    setting, value, where = given
    try:
        return setting.read(value)
    except (TypeError, ValueError) as error:
        name = setting.key.removeprefix(TAGS)
        is_below_tags = isinstance(error, TypeError) and name != setting.key and likely(name)
        hint = f"; {_suggestion(name)}" if is_below_tags else ""
        raise ConfigError(f"{where}: {error}{hint}") from None


def _lookup(key: str, where: str) -> SettingType:
    """Return a setting; if there is none, raise a ConfigError that suggests one."""
    setting = setting_of(key)
    if setting is not None:
        return setting
    section = key.partition(".")[0]
    if gone := _GONE.get(key) or _GONE.get(section):
        raise ConfigError(f"{where}: {gone}")
    unknown = "unknown setting" if section in _SECTIONS else "unknown section"
    raise ConfigError(f"{where}: {unknown}; {_suggestion(key)}")


def likely(name: str) -> list[str]:
    """Return the settings with this name, in whatever section; one of [node] goes before others."""
    keys = [key for key in SETTINGS if key.partition(".")[2] == name]
    return [key for key in keys if key.startswith("node.")] or keys


def _suggestion(key: str) -> str:
    """Suggest the most similar name, or list all choices. A key without a dot is a section, or lacks it."""
    section, _, name = key.partition(".") if "." in key else ("", "", key)
    if section in OPEN_TABLES:
        return f"expected the name of a {section[:-1]}, such as {_OF_USERS[section]}"
    close = likely(name)
    own = difflib.get_close_matches(name[:100], _SECTIONS, 1, cutoff=0.85 if section else 0.6)
    if own and not close:
        such = f", with names such as {_OF_USERS[own[0]]}" if own[0] in OPEN_TABLES else ""
        return f"expected a section of its own, [{own[0]}]{such}" if section else f"did you mean [{own[0]}]?"
    close = close or difflib.get_close_matches(key[:100], SETTINGS, n=1, cutoff=0.75)
    if close:
        return f"did you mean {' or '.join(close)}?"
    names = [known.partition(".")[2] for known in SETTINGS if known.startswith(f"{section}.")]
    return f"expected one of {', '.join(names or _SECTIONS)}"

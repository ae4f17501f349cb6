"""Parse, validate and describe the value of each setting.

`gossip/core/settings.py` declares a Python type and bounds for each setting. TEXT_RULES, at the end of this
module, adds what a type cannot express, such as "an ip:port" or "a path".

Input is accepted leniently: `"3s"`, `INFO`, `A,B` and `http://host:5001/` all work. Only unambiguous forms
are normalized. Anything else is left unchanged, and validation then reports the expected form.
"""

import ipaddress
import os
import re
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from contextlib import suppress
from importlib.util import find_spec
from typing import Annotated, Any, Final, Literal, NamedTuple, get_args, get_origin, get_type_hints

from msgspec import Struct

from gossip.common.addressing.listen import normalize_listen, parse_listen_rule, parse_server_rule
from gossip.common.config.checks import parse_check, parse_fallback_check
from gossip.common.config.errors import ItemErrors
from gossip.common.config.hooks import parse_hook
from gossip.common.config.hostnames import to_ascii_hostname
from gossip.common.config.lists import split_receivers, split_sinks, split_words
from gossip.common.config.receivers import parse_receiver, redact_receiver
from gossip.common.config.sinks import parse_sink, sink_identity
from gossip.common.util.formatting import format_choices, format_value
from gossip.common.util.paths import replace_home_variable
from gossip.common.util.program import install_extra_command
from gossip.common.util.typos import did_you_mean
from gossip.core.adversary.controller import load_attacks
from gossip.core.redaction import SECRET_PREFIX, CommandOrUrl, SecretUrls, redact_command_or_url
from gossip.core.settings import CheckSettings, FailOpen, Range, Reload, Restart, parse_module_level
from gossip.core.text import is_encodable, normalize_text
from gossip.core.wire.address import (
    Address,
    AddressError,
    MalformedAddressError,
    normalize_host_port,
    normalize_ip_port,
    split_host_port,
)
from gossip.core.wire.messages import is_cluster_name
from gossip.core.wire.record import MAX_NAME_CHARS

TAGS_PREFIX, CHECKS_PREFIX = "tags.", "checks."  # sections whose keys the user chooses
SERVICES_PREFIX: Final = "services."
SERVICE_EXPECTED: Final = (
    'expected a table with tags or port_tag, such as { tags = { role = "web" }, port_tag = "http" }'
)
WILDCARD: Final = re.compile(r"^(?:0\.0\.0\.0|\[::\]):")
RUN_EXPECTED: Final = 'expected the key run, such as run = "tcp://127.0.0.1:6379"'
_OFF: Final = ("off", "none", "no", "false", "disabled", "null")
_ON: Final = ("on", "yes", "true", "enabled")
_SWITCH: Final = dict.fromkeys(_ON, True) | dict.fromkeys(_OFF, False)
_ALIASES: Final = {"warn": "warning", "err": "error"}
_TEXT_MAX: Final = 16_384  # characters: the longest one is a script in a hook
_ADDRESS_LIST_MAX: Final = 20_000  # some clouds have 10,000 networks
# The fields that any log line may have; see docs/EVENTS.md.
COMMON_FIELDS: Final = ("ts", "level", "event", "node", "id", "node_name", "member_name", "repeated")
# structlog gives the other names a meaning of their own.
_RESERVED_FIELDS: Final = (*COMMON_FIELDS, "exc_info", "exception", "stack", "logger", "logger_name", "self")
_REDACT_BY_TYPE: Final[Mapping[type[str], Callable[[str], str]]] = {
    SecretUrls: redact_receiver,
    CommandOrUrl: redact_command_or_url,
}
_FIELD_NAME: Final = re.compile(r"[A-Za-z][A-Za-z0-9_.-]{0,63}")


class VerbatimFloat(float):
    """A TOML float that remembers its source text, so that the tag `version = 1.10` does not become `1.1`."""

    text: str

    def __new__(cls, text: str) -> VerbatimFloat:
        number = super().__new__(cls, text)
        number.text = text
        return number

    def __repr__(self) -> str:
        return self.text


class TextRule(Struct, frozen=True):
    """How to normalize and validate a string setting, each item of a list, or each name in a table.

    allowed: describes the valid values, for help.
    check: raises ValueError, stating the expected form, if a string is invalid.
    normalize: returns the canonical form of a string; runs before `check`.
    normalize_name: the same for the names in a table; runs after `check`.
    coerced_types: other TOML types that are converted to a string, such as `true` to "true".
    is_required: whether the empty string is checked, too, instead of meaning "not set".
    split: splits a string that holds several list items.
    items_max: the maximum length of a list.
    off_is_empty: whether `off` means the empty list. False where an empty list would allow everybody.
    unique_by: for lists without duplicates, a noun for the error and a function giving an item's identity.
    text_type: the class of a parsed string, which tells `redact_setting` what to hide.
    """

    allowed: str = ""
    check: Callable[[str], object] = lambda text: None
    normalize: Callable[[str], str] = normalize_text
    coerced_types: tuple[type, ...] = ()
    is_required: bool = False
    split: Callable[[str], Iterable[str]] = lambda text: [text]
    items_max: int = 100
    off_is_empty: bool = True
    unique_by: tuple[str, Callable[[str], object]] | None = None
    normalize_name: Callable[[str], str] = str
    text_type: type[str] = str


class SettingType(Struct, frozen=True):
    """The declaration of one setting: its key, Python type (`base`), bounds and rule for strings.

    `restart` is None if the setting can change while the node runs. With `needs_reload`, only a reload can
    change it.
    """

    key: str
    base: Any
    bounds: Range | None = None
    restart: Restart | None = None
    rule: TextRule = TextRule()
    needs_reload: bool = False

    @property
    def needs(self) -> str:
        """What a change needs: "restart", "reload", or "" if the command `set` can make it."""
        if self.restart is not None:
            return "restart"
        return "reload" if self.needs_reload else ""

    @property
    def is_private(self) -> bool:
        """Whether the value contains credentials and must never be displayed."""
        return self.key == "notify.urls"

    @property
    def allowed(self) -> str:
        """A description of the valid values, for help and error messages."""
        if self.bounds is not None:
            number = "a whole number" if self.base is int else "a number"
            return f"{number} from {self.bounds.low:.12g} to {self.bounds.high:.12g}"
        if self.base == FailOpen:
            return 'true, false or "unsure"'
        if get_origin(self.base) is Literal:
            return format_choices(self.choices)
        return self.rule.allowed or {bool: "true or false", str: "a string"}.get(
            self.base, "a list of strings"
        )

    @property
    def choices(self) -> tuple[str, ...]:
        """The valid values if they form a closed set; otherwise empty."""
        if self.key in ("adversary.strategy", "attack"):  # the second is a scenario's key
            return tuple(load_attacks())
        if get_origin(self.base) is Literal:
            return get_args(self.base)
        if self.base == FailOpen:
            return ("true", "false", "unsure")
        return ("true", "false") if self.base is bool else ()

    def parse(self, value: object) -> object:
        """Convert a value from TOML or the command line to the setting's type.

        Raises TypeError or ValueError, whose message states the expected form.
        """
        self.check_length(value)
        if self.key.startswith(TAGS_PREFIX):
            _reject_dotted_name(self.key.removeprefix(TAGS_PREFIX), value)
        if self.key.startswith(CHECKS_PREFIX) and isinstance(value, Mapping):
            return _parse_check(self.key.removeprefix(CHECKS_PREFIX), value)
        if self.key.startswith(SERVICES_PREFIX):
            return _parse_service(self.key.removeprefix(SERVICES_PREFIX), value)
        if self.base is str:
            return self.rule.text_type(self._parse_text(value))
        if get_origin(self.base) is Mapping:
            return self._parse_table(value)
        if get_origin(self.base) is tuple:
            return tuple(map(self.rule.text_type, self._parse_list(value)))
        token = normalize_text(value).lower() if isinstance(value, str) else value
        found = self._parse_choice(token) if self.bounds is None else self._parse_number(token, self.bounds)
        if found is None:
            is_quantity = isinstance(token, str) and _parse_quantity(self.key, token) is not None
            units = _units_of(self.key).hint if isinstance(token, str) and not is_quantity else ""
            raise TypeError(f"expected {self.allowed}{units}")
        return found

    def check_length(self, value: object) -> None:
        """Raise ValueError if a string in an unparsed value is too long. Call this before matching patterns.

        A list of addresses is exempt, because it may be one long string. Its items are checked when parsed.
        """
        pending = [] if self.rule.items_max == _ADDRESS_LIST_MAX else [value]
        while pending:
            item = pending.pop()
            if isinstance(item, str):
                _check_length(item)
            elif isinstance(item, Mapping):
                pending += [*item, *item.values()]
            elif isinstance(item, list | tuple):
                pending += item

    def _parse_number(self, token: object, bounds: Range) -> float | None:
        """Return the value as a number of the setting's type, or None if it is not one within `bounds`."""
        number = _parse_quantity(self.key, token) if isinstance(token, str) else token
        if isinstance(number, bool) or not isinstance(number, int if self.base is int else int | float):
            return None
        return self.base(number) if bounds.low <= number <= bounds.high else None

    def _parse_choice(self, token: object) -> str | bool | None:
        """Return the boolean or the choice that the value or its synonym names, or None."""
        if not isinstance(token, str | bool):
            return None
        if self.base in (bool, FailOpen) and str(token).lower() in _SWITCH:
            return _SWITCH[str(token).lower()]
        token = "off" if token is False or token == "false" else _ALIASES.get(str(token), token)
        return token if token in self.choices else None

    def _parse_text(self, value: object) -> str:
        """Return the normalized value of a string setting. Raises TypeError or ValueError."""
        if type(value) in self.rule.coerced_types:
            value = str(value).lower() if isinstance(value, bool) else str(value)
        if not isinstance(value, str):
            raise TypeError("expected a quoted string")
        if self.key.startswith((TAGS_PREFIX, "node.")) and not is_encodable(value):
            raise ValueError("isn't valid UTF-8")  # possible only in a command-line argument
        text = self.rule.normalize(value)
        if self.choices and text not in self.choices:
            raise ValueError(f"expected {format_choices(self.choices)}")
        if text or self.rule.is_required:
            self.rule.check(text)
        return text

    def _parse_table(self, value: object) -> dict[str, str]:
        """Return a table of strings, given a table of scalars or a list of `NAME=VALUE`.

        Raises TypeError or ValueError.
        """
        if isinstance(value, list | tuple) and all(isinstance(item, str) and "=" in item for item in value):
            value = dict(item.split("=", 1) for item in value)
        if not isinstance(value, Mapping):
            raise TypeError(f"expected {self.allowed}")
        if len(value) > self.rule.items_max:
            raise ValueError(f"expected at most {self.rule.items_max:,} names, not {len(value):,}")
        table = {}
        errors = ItemErrors()
        item_type = SettingType(self.key, str, rule=TextRule(coerced_types=_SCALAR_TYPES))
        for name, item in value.items():
            try:
                _reject_dotted_name(name, item)
                self.rule.check(name)
                table[self.rule.normalize_name(name)] = str(item_type.parse(item))
            except (TypeError, ValueError) as error:
                errors.add(format_value(name), error)
        errors.raise_any()
        return table

    def _parse_list(self, value: object) -> Sequence[str]:
        """Return the normalized items of a list setting, given a list or one string to split.

        Raises TypeError or ValueError.
        """
        if isinstance(value, list | tuple) and len(value) == 1:  # `--set` turns `off` into ["off"]
            value = value[0]
        if isinstance(value, str):
            value = [] if normalize_text(value).lower() in _OFF and self.rule.off_is_empty else [value]
        if not isinstance(value, list | tuple) or not all(isinstance(item, str) for item in value):
            raise TypeError("expected a list of strings")
        items = [item for text in value for item in self.rule.split(text)]
        _check_length(max(items, key=len, default=""))
        items = [*filter(None, map(self.rule.normalize, items))] or list(value)
        if len(items) > self.rule.items_max:
            raise ValueError(f"expected a list of at most {self.rule.items_max:,}, not {len(items):,}")
        what, identity = self.rule.unique_by or ("", lambda item: object())
        known: dict[object, str] = {}
        seen = _REDACT_BY_TYPE.get(self.rule.text_type, str)
        errors = ItemErrors()
        for index, item in enumerate(items):
            try:
                self.rule.check(item)
                if same := known.get(identity(item)):
                    raise ValueError(f"expected each {what} once; {format_value(seen(same))} is the same")
                known[identity(item)] = item
            except ValueError as error:
                alike = [at for at, other in enumerate(items) if seen(other) == seen(item)]  # once redacted
                place = f" ({alike.index(index) + 1} of {len(alike)} such items)" if len(alike) > 1 else ""
                errors.add(format_value(seen(item)) + place, error)
        errors.raise_any()
        return items


def check_field_name(name: str) -> None:
    """Raise ValueError, stating the expected form, unless `name` can name a field in `[log.fields]`."""
    if not _FIELD_NAME.fullmatch(name):
        raise ValueError("expected a letter, followed by at most 63 letters, digits, '.', '_' and '-'")
    if name in _RESERVED_FIELDS:
        raise ValueError("this name is reserved; choose another")


def _join_dotted_name(name: str, value: object, keys: Container[str] = ()) -> str:
    """Return the dotted name that may have produced `value`, or `name` if there is none.

    TOML reads `app.version = 1` as the table `app = { version = 1 }`. A table with one of `keys` is a value.
    """
    while isinstance(value, Mapping) and value and not any(key in keys for key in value):
        part, value = next(iter(value.items()))
        name = f"{name}.{part}"
    return name


def _reject_dotted_name(name: str, value: object) -> None:
    if (dotted := _join_dotted_name(name, value)) != name:
        raise TypeError(f"a name with a dot needs quotes, as in {format_value(dotted)}")


def _parse_check(name: str, table: Mapping[str, object]) -> dict[str, object]:
    """Validate the table of [checks.NAME]. Raises ValueError."""
    try:
        return _parse_keys(table, CHECK_KEYS, RUN_EXPECTED)
    except ValueError as error:
        dotted = _join_dotted_name(name, table, CHECK_KEYS)
        if len(table) > 1 or dotted == name:
            raise
        raise ValueError(f"{error}; if the check's name is {format_value(dotted)}, it needs quotes") from None


def _parse_service(name: str, value: object) -> object:
    """Validate the name and table of [services.NAME], or "", which removes the service. Raises ValueError."""
    if name.partition(".")[2].startswith("tags."):
        raise ValueError("expected all tags at once, such as services.shop.tags=role=web,zone=eu")
    if "." in name:
        raise ValueError(f"expected a name without dots, and then one of the keys {', '.join(SERVICE_KEYS)}")
    if not _SERVICE_NAME.fullmatch(name):
        raise ValueError('expected a name for DNS: at most 62 lower-case letters, digits, "-" and "_"')
    if value == "":
        return value
    if not isinstance(value, Mapping):
        raise ValueError(SERVICE_EXPECTED)
    if isinstance(port := value.get("port_tag"), int) and not isinstance(port, bool):
        value = {**value, "port_tag": str(port)}  # so that the error explains the mistake
    return _parse_keys(value, SERVICE_KEYS, SERVICE_EXPECTED)


def _parse_keys(
    table: Mapping[str, object], keys: Mapping[str, SettingType], if_empty: str
) -> dict[str, object]:
    """Validate the keys that the table of a check or service gives. Raises ValueError.

    A required key may be missing, because another source may give it.
    """
    parsed = {}
    errors = ItemErrors()
    for name, value in table.items():
        if name not in keys:
            errors.messages.append(f"unknown key {format_value(name)}; expected one of {', '.join(keys)}")
            continue
        try:
            parsed[name] = keys[name].parse(value)
        except (TypeError, ValueError) as error:
            errors.add(name, error)
    errors.raise_any()
    if not parsed:
        raise ValueError(if_empty)
    return parsed


def _check_length(text: str) -> None:
    if len(text) > _TEXT_MAX:
        raise ValueError(f"expected at most {_TEXT_MAX:,} characters, not {len(text):,}")


def setting_types_of(section: Any, prefix: str = "", exclude: Container[str] = ()) -> dict[str, SettingType]:
    """Return the type of each annotated field of the class `section`, keyed by `prefix` plus its name."""
    hints = get_type_hints(section, include_extras=True)
    return {
        prefix + name: _type_of(prefix + name, hint) for name, hint in hints.items() if name not in exclude
    }


def open_table_setting_type(key: str) -> SettingType:
    """Return the type of a key in [tags], [checks] or [services], whose names the user chooses."""
    if key.startswith(SERVICES_PREFIX):
        return SettingType(key, str, rule=TextRule(SERVICE_EXPECTED.removeprefix("expected ")))
    return SettingType(key, str, rule=_TAG if key.startswith(TAGS_PREFIX) else _CHECK)


def _type_of(key: str, hint: Any) -> SettingType:
    """Build the type of the setting `key` from its annotation and its entry in TEXT_RULES."""
    base, *extras = get_args(hint) if get_origin(hint) is Annotated else (hint,)
    bounds = next((extra for extra in extras if isinstance(extra, Range)), None)
    restart = next((extra for extra in extras if isinstance(extra, Restart)), None)
    return SettingType(key, base, bounds, restart, TEXT_RULES.get(key, TextRule()), Reload() in extras)


# Numbers.

_TIME_UNITS: Final = {
    **dict.fromkeys(("ms", "msec", "millisecond", "milliseconds"), 0.001),
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3600),
    **dict.fromkeys(("d", "day", "days"), 86_400),
}
_SIZE_UNITS: Final = {
    **dict.fromkeys(("b", "byte", "bytes"), 1),
    "kb": 10**3,
    "mb": 10**6,
    "gb": 10**9,
    **dict.fromkeys(("kib", "k"), 1 << 10),  # a single letter is binary, as in logrotate and systemd
    **dict.fromkeys(("mib", "m"), 1 << 20),
    **dict.fromkeys(("gib", "g"), 1 << 30),
}
_QUANTITY: Final = re.compile(r"(?<![0-9])([0-9]+(?:\.[0-9]+)?)\s*([a-z]+)\s*", re.ASCII)
_NUMBER: Final = re.compile(r"[+-]?[0-9]+(?:\.[0-9]+)?(?:e[+-]?[0-9]+)?", re.ASCII)


class _Units(NamedTuple):
    """The units that a number may have, and the end of an error message that names them."""

    factors: Mapping[str, float]
    hint: str = ""


def _units_of(key: str) -> _Units:
    if key.endswith("_s"):
        return _Units(_TIME_UNITS, "; the units are ms, s, min, h and d")
    if "bytes" in key:
        return _Units(_SIZE_UNITS, "; the units are B, kB, MB, GB, KiB, MiB and GiB")
    return _Units({})


def parse_seconds(text: str) -> float:
    """Parse a duration such as `3s` or `5 min` into seconds, or any plain number. Raises ValueError."""
    found = _parse_quantity("_s", normalize_text(text).lower())
    return float(text) if found is None else found


def _parse_quantity(key: str, token: str) -> float | None:
    """Parse a lower-case number with optional units, such as `1h 30m`; return None if it is invalid.

    The setting's `key` determines the units. Whole numbers become ints.
    """
    units = _units_of(key).factors
    if _NUMBER.fullmatch(token):
        number = float(token)
    else:
        parts = _QUANTITY.findall(token)
        if not parts or _QUANTITY.sub("", token) or any(unit not in units for _, unit in parts):
            return None
        number = sum(float(number) * units[unit] for number, unit in parts)
        if units is _SIZE_UNITS:
            number = round(number, 0)  # 1.1 MB is inexact as a float
    return int(number) if number.is_integer() else number


# Addresses and networks.

_STAR_HOST: Final = re.compile(r"^\*(?=:)")
_HOST: Final = re.compile(r"[A-Za-z0-9._-]{1,253}", re.ASCII)
_HOST_IS_IPV4: Final = re.compile(r"[0-9.]+", re.ASCII)
_MEMBER_EXPECTED: Final = "expected host:port, such as node7.example.org:5001, 10.0.0.7:5001 or [::1]:5001"
_SERVER_ALLOWED: Final = '"", :port for loopback, interface:port, network:port or ip:port'


def _check_address(text: str, allowed: str = "ip:port") -> None:
    """Raise ValueError, naming `allowed` as the expected form, unless `text` is a valid `ip:port`."""
    try:
        Address.parse(text)
    except MalformedAddressError as error:
        raise ValueError(f"expected {allowed}{error.advice}") from None
    except AddressError as error:
        raise ValueError(f"expected {allowed}; {error}") from None


def _check_listen(text: str) -> None:
    """Raise ValueError unless `text` is a valid `node.listen`."""
    if parse_listen_rule(text) is None:
        _check_address(WILDCARD.sub("127.0.0.1:", text))


def _normalize_server(text: str) -> str:
    """Normalize the listen address of the HTTP or DNS server: "off" becomes "", and `80` becomes `:80`.

    These servers have no default port.
    """
    text = normalize_ip_port(_STAR_HOST.sub("0.0.0.0", normalize_text(text)), None)
    return "" if text.lower() in _OFF else f":{text}" if text.isdigit() else text


def _check_server(text: str) -> None:
    """Raise ValueError unless `text` is a valid `http.listen` or `dns.listen`; an IP may be a wildcard."""
    if parse_server_rule(text) is None:
        full = f"127.0.0.1{text}" if text.startswith(":") else WILDCARD.sub("127.0.0.1:", text)
        _check_address(full, _SERVER_ALLOWED)


def _check_dns(text: str) -> None:
    """Raise ValueError unless dnspython is installed and `text` is a valid listen address."""
    if find_spec("dns") is None:
        raise ValueError(f"needs dnspython; {install_extra_command('dns')}")
    _check_server(text)


def _check_member(text: str) -> None:
    """Raise ValueError unless `text` is `host:port` with a valid IP or host name. Resolves nothing."""
    try:
        host, _ = split_host_port(text)
        if host.startswith("[") or _HOST_IS_IPV4.fullmatch(host):
            Address.parse(text)
    except AddressError as error:
        why = "" if isinstance(error, MalformedAddressError) else f" ({error})"
        raise ValueError(f"{_MEMBER_EXPECTED}{why}") from None
    if not host.startswith("["):
        to_ascii_hostname(host)


def _check_network(text: str) -> None:
    """Raise ValueError unless `text` is an IP or a network in CIDR notation."""
    with suppress(ValueError):
        ipaddress.ip_network(text)
        return
    hint = ""
    with suppress(ValueError):
        hint = f"; {did_you_mean(str(ipaddress.ip_network(text, strict=False)))}"
    raise ValueError(f"expected a network, such as 10.0.0.0/8 or fd00::/8, or an IP{hint}")


# Files.

_SOCKET_BYTES_MAX: Final = 100  # systems allow 104 to 108, with a final zero
_SOCKET_ALLOWED: Final = f'"auto", "" or a path of at most {_SOCKET_BYTES_MAX} bytes'
_RESERVED_WORDS: Final = (
    *_SWITCH,
    "auto",
    "default",
    "stdout",
    "stderr",
    "stdin",
    "syslog",
    "journal",
    "journald",
)


def _normalize_path(text: str) -> str:
    """Strip a path and replace a leading `$HOME` with `~`. "off" and its synonyms become ""."""
    text = replace_home_variable(text.strip())
    return "" if text.lower() in _OFF else text


def _check_path(text: str) -> None:
    """Raise ValueError for a keyword such as "auto" or "stdout", which is unlikely to mean a file name.

    A NUL character is reported later, when the path is used.
    """
    if text.strip().lower() in _RESERVED_WORDS:
        raise ValueError(f"expected a path; for a file with that name, write ./{text}")


def _normalize_log_file(text: str) -> str:
    token = text.strip().lower()
    return "-" if token == "stdout" else "/dev/null" if token in _OFF else _normalize_path(text)


def _check_log_file(text: str) -> None:
    if text.lower() == "stderr":
        raise ValueError('expected "", "-" or a path; for standard error, log.sinks = ["stderr"]')
    if "\0" in text:
        raise ValueError('expected "", "-" or a path')
    _check_path(text)


def _normalize_socket(text: str) -> str:
    return "auto" if text.strip().lower() in (*_ON, "auto") else _normalize_path(text)


def _check_secret(text: str) -> None:
    """Raise ValueError if `text` is a secret itself, or a keyword, instead of the path of a secret file."""
    if SECRET_PREFIX in text:
        raise ValueError(
            "expected the path of a file; a secret in an argument can be seen by all users, with `ps`"
        )
    _check_path(text)


# Other settings.

# Long enough for any domain, and short enough to leave room for the names in it.
_DOMAIN: Final = re.compile(
    r"(?=.{1,100}\Z)[a-z0-9_-]{1,63}(?:\.[a-z0-9_-]{1,63})*", re.ASCII | re.IGNORECASE
)
_SERVICE_NAME: Final = re.compile(r"[a-z0-9][a-z0-9_-]{0,61}")  # with `_` in front, it is still one DNS label


def _check_name(text: str) -> None:
    if len(text) > MAX_NAME_CHARS:
        raise ValueError(f"expected at most {MAX_NAME_CHARS} characters, not {len(text)}")


def _normalize_level(text: str) -> str:
    """Lower-case `MODULE=LEVEL` and expand abbreviations such as `warn`."""
    module, equals, level = normalize_text(text).lower().partition("=")
    return f"{module}{equals}{_ALIASES.get(level, level)}"


def _normalize_sink(text: str) -> str:
    """Normalize a log sink: `-` becomes `stdout`, and a path or a file URL becomes `file:PATH`."""
    path = replace_home_variable(re.sub(r"^file:(?://(?=/))?", "", text.strip()))
    is_path = text.startswith("file:") or path.startswith(("/", "~/", "./"))
    return "stdout" if text == "-" else f"file:{path}" if is_path else text


def _require(is_valid: Callable[[str], object], message: str) -> Callable[[str], None]:
    """Return a check that raises `ValueError(message)` for any string that `is_valid` rejects."""

    def check(text: str) -> None:
        if not is_valid(text):
            raise ValueError(message)

    return check


_SCALAR_TYPES: Final = (VerbatimFloat, bool, int, float)
_TAG: Final = TextRule(coerced_types=_SCALAR_TYPES)
_CHECK: Final = TextRule(
    "an http://, https:// or tcp:// URL, exec:PROGRAM, follow:FILE, or a table with run",
    parse_check,
    text_type=CommandOrUrl,
)
_PATH: Final = TextRule(check=_check_path, normalize=_normalize_path, coerced_types=(bool,))
_TLS_PATH: Final = TextRule(normalize=_normalize_path, coerced_types=(bool,))
_NETWORKS: Final = TextRule(
    "networks and IPs, comma-separated",
    _check_network,
    split=split_words,
    items_max=_ADDRESS_LIST_MAX,
    off_is_empty=False,
)
TEXT_RULES: Final[Mapping[str, TextRule]] = {
    "node.listen": TextRule(
        "ip:port, :port, an interface or a network", _check_listen, normalize_listen, is_required=True
    ),
    "node.advertise": TextRule('ip:port, or ""', _check_address, normalize_ip_port),
    "node.name": TextRule(
        f"a string of at most {MAX_NAME_CHARS} characters", _check_name, coerced_types=_SCALAR_TYPES
    ),
    "node.join": TextRule(
        "host:port, comma-separated",
        _check_member,
        normalize_host_port,
        split=split_words,
        items_max=_ADDRESS_LIST_MAX,
    ),
    "node.cluster": TextRule(
        'letters, digits, ".", "_" and "-", at most 64',
        _require(is_cluster_name, "expected at most 64 letters, digits, '.', '_' and '-', or nothing"),
        coerced_types=_SCALAR_TYPES,
    ),
    "node.data_dir": _PATH,
    "gossip.allow": _NETWORKS,
    "tls.secret": TextRule("paths of secrets or passes, comma-separated", _check_secret, _normalize_path),
    "tls.cert": _TLS_PATH,
    "tls.key": _TLS_PATH,
    "tls.ca": _TLS_PATH,
    "tls.crl": _TLS_PATH,
    "adversary.victim": TextRule("ip:port", _check_address, normalize_ip_port, is_required=True),
    "adversary.strategy": TextRule(
        "the name of an attack", normalize=lambda text: normalize_text(text).lower()
    ),
    "shell.history": _PATH,
    "control.socket": TextRule(
        _SOCKET_ALLOWED,
        _require(
            lambda text: "\0" not in text and len(os.fsencode(text)) <= _SOCKET_BYTES_MAX,
            f"expected {_SOCKET_ALLOWED}",
        ),
        _normalize_socket,
        (bool,),
    ),
    "http.listen": TextRule(_SERVER_ALLOWED, _check_server, _normalize_server, (bool, int)),
    "http.names": TextRule(
        "hostnames, comma-separated",
        _require(_HOST.fullmatch, "expected a name without scheme and port, such as members.example.org"),
        lambda text: normalize_host_port(text, None),
        split=split_words,
    ),
    "http.datacenter": TextRule(
        "a name, such as dc1",
        _require(re.compile(r"[a-z0-9_-]{1,64}").fullmatch, "expected up to 64 letters, digits, - and _"),
        str.lower,
        is_required=True,
    ),
    "dns.listen": TextRule(_SERVER_ALLOWED, _check_dns, _normalize_server, (bool, int)),
    "dns.domain": TextRule(
        "a domain, such as gossip or prod.example.org",
        _require(
            _DOMAIN.fullmatch,
            "expected a domain of at most 100 characters, such as gossip or prod.example.org",
        ),
        lambda text: normalize_text(text).strip("."),
        is_required=True,
    ),
    "hooks.run": TextRule(
        "[EVENT[:NAME][,EVENT]=]PROGRAM [ARGUMENTS]; use a TOML list for several",
        parse_hook,
        str,
        text_type=CommandOrUrl,
    ),
    "hooks.accept_from": _NETWORKS,
    "notify.urls": TextRule(
        "URLs and exec:PROGRAM; use a TOML list for several",
        parse_receiver,
        split=split_receivers,
        unique_by=("recipient", str),
        text_type=SecretUrls,
    ),
    "log.file": TextRule(check=_check_log_file, normalize=_normalize_log_file, coerced_types=(bool,)),
    "log.fields": TextRule('a table of strings, such as { env = "prod" }', check_field_name),
    "log.levels": TextRule(
        "MODULE=LEVEL, comma-separated",
        parse_module_level,
        _normalize_level,
        split=lambda text: split_words("=".join(map(str.strip, text.split("=")))),
        unique_by=("module", lambda text: text.partition("=")[0]),
    ),
    "log.leave_out": TextRule(normalize=lambda text: normalize_text(text).lower(), split=split_words),
    "log.sinks": TextRule(
        check=parse_sink,
        normalize=_normalize_sink,
        split=split_sinks,
        unique_by=("sink", sink_identity),
        text_type=CommandOrUrl,
    ),
    "log.spool_dir": _PATH,
}
_SCOPE: Final = TextRule(
    check=_require(
        re.compile(r"[^=]+(=.+)?").fullmatch, "expected a port tag such as redis, or a tag such as role=cache"
    ),
    normalize=lambda text: "=".join(map(normalize_text, text.split("=", 1))),
    off_is_empty=False,
)
_check_tag_name = _require(
    lambda text: text.strip() and "=" not in text, "expected the name of a tag, such as role or http"
)
CHECK_KEYS: Final[Mapping[str, SettingType]] = setting_types_of(CheckSettings) | {  # of a [checks.NAME] table
    "run": SettingType(
        "run", str, rule=TextRule(check=parse_check, is_required=True, text_type=CommandOrUrl)
    ),
    "affects": SettingType("affects", tuple[str, ...], rule=_SCOPE),
    "sets_tags": SettingType(
        "sets_tags",
        Mapping[str, str],
        rule=TextRule("a table such as { writes = 5432 }", _check_tag_name, normalize_name=normalize_text),
    ),
}


def _check_port_tag(text: str) -> None:
    """Raise ValueError unless `text` can be the name of a tag that holds a port."""
    if text.isdigit():
        raise ValueError(
            f"expected the name of a tag, not a port; give each member a tag such as http={text}"
        )
    _check_tag_name(text)


SERVICE_KEYS: Final[Mapping[str, SettingType]] = {  # of a [services.NAME] table
    "tags": SettingType(
        "tags",
        Mapping[str, str],
        rule=TextRule('a table such as { role = "web" }', _check_tag_name, normalize_name=normalize_text),
    ),
    "port_tag": SettingType(
        "port_tag",
        tuple[str, ...],
        rule=TextRule(
            check=_check_port_tag,
            split=lambda text: text.split(","),
            off_is_empty=False,
            unique_by=("tag", str),
        ),
    ),
    "fail_open": SettingType("fail_open", FailOpen),
    "certified": SettingType("certified", bool),
    "single": SettingType("single", bool),
    "consul_tags": SettingType(
        "consul_tags",
        tuple[str, ...],
        rule=TextRule(
            check=_require(bool, "expected a text, such as traefik.enable=true"),
            normalize=str.strip,
            off_is_empty=False,
        ),
    ),
    "fallback_check": SettingType(
        "fallback_check", str, rule=TextRule(check=parse_fallback_check, text_type=CommandOrUrl)
    ),
}

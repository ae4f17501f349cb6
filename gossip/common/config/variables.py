"""Expand environment variables in the string values of settings files.

`${NAME}` is the variable's value, and an error if the variable is unset. For an unset or empty variable,
`${NAME:-default}` has a default, and `${NAME:?message}` is an error. `$${` is a literal `${`. No other `$` is
special, but `$NAME` causes a warning, or an error if it is the whole value. A variable's value is not
expanded again.

Expansion follows TOML parsing, so a value cannot inject other settings. The variables in a command are left
to the program that it starts. The escape works there too, so `${NAME}` and `$${NAME}` both reach a shell.

Nor can a value change the structure of a URL. The URL is parsed first, with a placeholder for each variable.
A value in the credentials or in an option is then percent-encoded, so that the URL's consumer decodes it to
what the variable held. Any other value, such as a host, a path or a whole URL, is inserted as it is.
"""

import os
import re
import socket
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple
from urllib.parse import quote, unquote

from gossip.common.util.text_file import SETTINGS_MAX
from gossip.core.redaction import register_secret
from gossip.core.text import format_size, printable

_REFERENCE: Final = (
    r"(?a)\$\$\{|\$\{(?:(?P<literal>literal:)?(?P<name>[A-Za-z_]\w*)"
    r"(?::-(?P<default>(?:\$\{[^{}]*\}|[^{}])*)|:\?(?P<message>[^{}]*))?\})?"
)
_UNBRACED: Final = r"(?a)(?<!\$)\$(?P<name>[A-Za-z_]\w{0,99})"
# Traefik's tags hold the password hashes of htpasswd, and references to the groups of a regular expression.
_PASSWORD_HASH: Final = r"\$(?:apr1|[156]|2[abxy])\$[\w$./=]+"
_GROUP_REFERENCE: Final = re.compile(r"\$\{[0-9]+\}")
_HOME_IN_PATH: Final = r"(?<![^\s,;:=/])\$HOME(?![^/])"  # `util.paths` expands it
_PLAIN_TEXT_SETTINGS: Final = ("tags.", "services.", "node.name", "log.fields")
_SECRET_NAME: Final = (
    r"(?i)(?!.*_(?:FILE|PATH|DIR|DIRECTORY)$).*(?:TOKEN|SECRET|PASS|KEY|AUTH|CREDENTIAL|WEBHOOK)"
)
_SECRET_MIN_CHARS: Final = 6  # hiding every occurrence of a shorter text would garble messages
_MESSAGE_MAX_CHARS: Final = 200
_URL_SETTINGS: Final = ("log.sinks", "notify.urls", "checks.")
# An empty list would open the cluster, so an empty string must not produce one by accident.
ACCESS_LISTS: Final = ("gossip.allow", "tls.secret")
# With an empty value in these, the node would admit strangers, or lose data, alerts or a health check.
_NEVER_EMPTY_BY_ACCIDENT: Final = ("gossip.allow", "tls.", "node.cluster", "node.data_dir", *_URL_SETTINGS)
_ESCAPE_HINT: Final = "for a literal ${, write $${"
_COMMAND_SETTINGS: Final = ("notify.urls", "checks.")
_COMMAND: Final = r"(?i)(?:^\W*|[,;\s])exec:"  # a command runs to the string's end
_PLACEHOLDER: Final = "x"
_SEPARATORS: Final = ",; \t\n"  # one string may hold several URLs
_FILE: Final = r"file:|[~.]?/"
_ITEM_START: Final = rf"[\w+]{{1,20}}://|std(?:out|err)\b|exec:|{_FILE}"
# A space ends a URL, except at the start of a header's value, as in `header=Authorization:Bearer ${TOKEN}`.
_HEADER_START: Final = rf"(?<=[?&#]header=)[\w-]++: *+(?:[A-Za-z]++ ++)?(?!{_ITEM_START})"
_URL_PARTS: Final = (
    rf"(?<![^{_SEPARATORS}])(?:{_FILE})[^,;]*"  # matched only so that it is skipped
    r"|(?::/{1,2}|^)(?P<credentials>[^/?#\s]*)@"
    rf"|[?&#][^=?&#\s]*=(?P<option>(?:{_HEADER_START})?(?:(?![,;](?:{_ITEM_START}))[^&#\s])*)"
)
_DELIMITERS: Final = {"credentials": re.compile(r"[/?#\[\]\s]"), "option": re.compile(r"[&#\s]")}
# No encoder escapes a letter or a digit, so `%41` is no sign of encoding.
_NEEDED_ESCAPE: Final = r"(?i)%(?!3[0-9]|[46][1-9a-f]|[57][0-9a])[0-9a-f]{2}"


def has_reference(text: str) -> bool:
    """Return whether `text` refers to a variable."""
    return any(found["name"] for found in re.finditer(_REFERENCE, text))


def find_unexpanded_in_option(key: str, value: object) -> Iterator[str]:
    """Yield a warning for each apparent variable in the value of a command-line option."""
    items = value.values() if isinstance(value, Mapping) else value if isinstance(value, list) else [value]
    for item in items:
        text = item[: _find_command(key, item)].replace("${", "$") if isinstance(item, str) else ""
        for name in _find_unbraced(key, text.replace("$HOME}", "$HOME")):
            yield f"${name} is left as it is, because variables are expanded only in settings files"


def _find_unbraced(key: str, text: str) -> Iterator[str]:
    """Yield the name of each `$NAME` that is probably meant as a variable, unlike that in `pa$word`.

    In a URL, an unset name is replaced by `NAME`, because it may be part of a password.
    """
    text = re.sub(_PASSWORD_HASH, "", text)
    if not key.startswith(_PLAIN_TEXT_SETTINGS):
        text = re.sub(_HOME_IN_PATH, "~", text)
    for found in re.finditer(_UNBRACED, text):
        name = found["name"]
        if name in os.environ:
            yield name
        elif name.isupper() or not text[found.start() - 1 : found.start()].isalnum():
            yield "NAME" if _is_url(key) or "{address}" in text else name


def _is_url(key: str) -> bool:
    """Return whether a setting, or a key of its table, holds URLs."""
    return key.startswith(_URL_SETTINGS) or (key.startswith("services.") and key.endswith(".fallback_check"))


def _find_command(key: str, text: str) -> int:
    """Return where a command begins in a value of the setting `key`, or else the value's length."""
    if key == "hooks.run":
        return 0
    command = re.search(_COMMAND, text) if key.startswith(_COMMAND_SETTINGS) else None
    return command.start() if command else len(text)


def hide_secrets(secrets: Sequence[str]) -> None:
    """Redact these values from all later messages of this process, unless they are too short for that."""
    for secret in map(str.strip, secrets):
        if len(secret) >= _SECRET_MIN_CHARS:
            register_secret(secret)


class Expansion:
    """The result of expanding the TOML value of the setting `key`.

    value: the expanded value. A list loses the items that became empty, and a list or table those that have
    an error.
    names: the variables that were looked up.
    problems: a sentence for each reference that was left as it is, or that is empty without a default.
    errors: a sentence for each reference that makes the file invalid.
    errors_by_entry: those of the value again, by the entry of its table. Any other value is the entry "", or
    "run" if it is the short form of a health check.
    warnings: a sentence for each reference that was expanded, but possibly not as intended.
    secrets: the values that must not be shown, also in the form that they have in a URL.
    room: how many more characters the variables of this file may yield.
    """

    def __init__(
        self, key: str, value: object, room: int = SETTINGS_MAX, environment: Mapping[str, str] = os.environ
    ) -> None:
        self._key = key
        self._environment = environment
        self.names: list[str] = []
        self.problems: list[str] = []
        self.errors: list[str] = []
        self.errors_by_entry: dict[str, list[str]] = {}
        self.warnings: list[str] = []
        self.secrets: list[str] = []
        self.room = room
        if has_reference(key):
            self.errors.append("variables are expanded only in values, not in names")
        self.value = self._expand(value)
        if self.errors and not isinstance(value, Mapping):
            self.errors_by_entry["run" if key.startswith("checks.") else ""] = self.errors

    @property
    def has_secret(self) -> bool:
        """Whether a variable's name, such as API_TOKEN, or its place in a URL suggests a secret."""
        return bool(self.secrets) or any(re.match(_SECRET_NAME, name) for name in self.names)

    def _expand(self, value: object) -> object:
        is_url = _is_url(self._key)
        if isinstance(value, Mapping):
            table = {}
            for name, item in value.items():
                earlier_errors = len(self.errors)
                expanded = self._expand_entry(item, is_url=_is_url(f"{self._key}.{name}"))
                if errors := self.errors[earlier_errors:]:
                    self.errors_by_entry[name] = errors
                else:
                    table[name] = expanded
            return table
        if not isinstance(value, list):
            return self._expand_item(value, is_url=is_url)
        items = [self._expand_item(item, is_url=is_url) for item in value]
        return [item for item, original in zip(items, value, strict=True) if item != "" or original == ""]

    def _expand_entry(self, item: object, *, is_url: bool) -> object:
        """Expand one value of a table, which may itself be a list or a table of strings."""
        if isinstance(item, list):
            return [self._expand_item(each, is_url=False) for each in item]
        if isinstance(item, Mapping):
            return {name: self._expand_item(each, is_url=False) for name, each in item.items()}
        return self._expand_item(item, is_url=is_url)

    def _expand_item(self, item: object, *, is_url: bool) -> object:
        if not isinstance(item, str) or "$" not in item:
            return item
        end = _find_command(self._key, item)
        earlier_errors = len(self.errors)
        for name in _find_unbraced(self._key, item[:end]):
            if item == f"${name}" and name.isupper():
                self.errors.append(f"a variable needs braces: write ${{{name}}}")
            else:
                self.problems.append(f"${name} is left as it is; for a variable, write ${{{name}}}")
        pieces = list(self._resolve_references(item[:end]))
        if len(self.errors) > earlier_errors or self.room < 0:
            return ""
        texts = self._render_url(pieces) if is_url else self._render_text(pieces)
        return "".join(texts) + item[end:].replace("$${", "${")

    def _render_text(self, pieces: Sequence[str | Variable]) -> Iterator[str]:
        """Yield the text of each piece, and record the secrets among them."""
        for piece in pieces:
            if isinstance(piece, Variable) and re.match(_SECRET_NAME, piece.name):
                self.secrets.append(piece.value)
            yield piece if isinstance(piece, str) else piece.value

    def _render_url(self, pieces: Sequence[str | Variable]) -> Iterator[str]:
        """Yield the text of each piece as a URL needs it, and record the secrets among them."""
        for piece in insert_into_url(pieces):
            if isinstance(piece, str):
                yield piece
                continue
            name = piece.variable.name
            forms = [piece.variable.value, piece.text, *([unquote(piece.text)] if piece.was_encoded else [])]
            if piece.is_data:
                self.secrets += forms
            if re.match(_SECRET_NAME, name) and (piece.is_data or "://" not in piece.text):
                hide_secrets(forms)
            if piece.was_encoded:
                self.warnings.append(
                    f"the variable {name} looks percent-encoded, so it is decoded; "
                    f"store the plain value, or write ${{literal:{name}}} to keep each %"
                )
            yield piece.text

    def _resolve_references(self, text: str) -> Iterator[str | Variable]:
        """Split `text` into plain text and the values of its variables. Ends when `room` is used up."""
        position = 0
        for found in re.finditer(_REFERENCE, text):
            if self.room < 0:
                return
            yield text[position : found.start()]
            yield from self._resolve_reference(found)
            position = found.end()
        yield text[position:]

    def _resolve_reference(self, found: re.Match[str]) -> Iterator[str | Variable]:
        """Yield what replaces one match of `_REFERENCE`, and record any problem with it."""
        name = found["name"]
        if name is None:
            if found[0] == "${" and not _GROUP_REFERENCE.match(found.string, found.start()):
                self.errors.append(
                    f"expected ${{NAME}} or ${{NAME:-default}} or ${{NAME:?message}}; {_ESCAPE_HINT}"
                )
            yield "${"
            return
        self.names.append(name)
        value = self._environment.get(name)
        if not value and name == "HOSTNAME":  # shells set it, but do not export it
            value = socket.gethostname()
        if value:
            self.room -= len(value)
            if self.room < 0:
                self.errors.append(
                    f"the variables of this file expand to more than {format_size(SETTINGS_MAX)}"
                )
            yield Variable(name, value, is_literal=bool(found["literal"]))
        elif found["default"] is not None:
            yield from self._resolve_references(found["default"])
        elif found["message"] is not None:
            message = printable(found["message"].strip(), _MESSAGE_MAX_CHARS) or "it is required"
            self.errors.append(f"the variable {name} is {'not set' if value is None else 'empty'}: {message}")
        elif value is None:
            default = f"for a default, write ${{{name}:-VALUE}}"
            self.errors.append(f"the variable {name} is not set; {default}, and {_ESCAPE_HINT}")
        else:
            report = (
                self.errors.append if self._key.startswith(_NEVER_EMPTY_BY_ACCIDENT) else self.problems.append
            )
            report(f"the variable {name} is empty; if that is intended, write ${{{name}:-}}")


def find_syntax_errors(key: str, value: object) -> list[str]:
    """Return the `Expansion.errors` that a setting has even if all its variables are set."""
    names = re.findall(r"\w+", str(value))
    return Expansion(key, value, environment=dict.fromkeys(names, _PLACEHOLDER)).errors


class Variable(NamedTuple):
    """The value of a variable. `is_literal` is set by `${literal:NAME}`: a `%` never begins an escape."""

    name: str
    value: str
    is_literal: bool = False


class Insertion(NamedTuple):
    """The `text` that stands for a variable in a URL.

    is_data: whether the variable is in the credentials or in an option's value.
    was_encoded: whether it is data that was taken to be percent-encoded already.
    """

    variable: Variable
    text: str
    is_data: bool = False
    was_encoded: bool = False


def insert_into_url(pieces: Sequence[str | Variable]) -> Iterator[str | Insertion]:
    """Yield the pieces of a string of URLs, each variable as an `Insertion`. Does not validate the URLs."""
    outline = ""
    offsets = []
    for piece in pieces:
        offsets.append(len(outline))
        if isinstance(piece, str):
            outline += piece
        else:
            outline += piece.value if _begins_item(piece, outline[-1:]) else _PLACEHOLDER
    part_by_offset = {
        offset: found.lastgroup
        for found in re.finditer(_URL_PARTS, outline)
        if found.lastgroup
        for offset in range(*found.span(found.lastgroup))
    }
    for piece, offset in zip(pieces, offsets, strict=True):
        if isinstance(piece, str):
            yield piece
        elif _begins_item(piece, outline[offset - 1 : offset]):
            yield _encode_value(piece, "")
        else:
            yield _encode_value(piece, part_by_offset.get(offset, ""))


def _begins_item(variable: Variable, previous_character: str) -> bool:
    """Return whether a variable holds the start of a URL, or of another item in a list of URLs."""
    return previous_character in _SEPARATORS and re.match(_ITEM_START, variable.value) is not None


def _encode_value(variable: Variable, part: str) -> Insertion:
    """Encode a value for a `part` in `_DELIMITERS`, or "" for any other. A final newline is dropped."""
    value = variable.value.rstrip("\r\n")
    if not part:
        return Insertion(variable, value)
    if not variable.is_literal and re.search(_NEEDED_ESCAPE, value) and not _DELIMITERS[part].search(value):
        return Insertion(variable, value, is_data=True, was_encoded=True)
    # The colon stays, because one variable may hold `user:password`.
    text = quote(value, safe=":/" if part == "option" else ":", errors="surrogateescape")
    return Insertion(variable, text, is_data=True)

"""Expand environment variables in the string values of settings files.

`${NAME}` is the variable's value, `${NAME:-default}` has a default for an unset or empty variable, and `$${`
is a literal `${`. No other `$` is special, and a variable's value is not expanded again. Expansion follows
TOML parsing, so a value cannot inject other settings. Commands are left to the programs that they start.
"""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Mapping
from typing import Final

from gossip.core.redaction import register_secret

_REFERENCE: Final = re.compile(
    r"\$\$\{|\$\{(?:(?P<name>[A-Za-z_]\w*)(?::-(?P<default>(?:\$\{[^{}]*\}|[^{}])*))?\})?", re.ASCII
)
_SECRET_NAME: Final = re.compile(
    r"(?!.*_(?:FILE|PATH|DIR|DIRECTORY)$).*(?:TOKEN|SECRET|PASS|KEY|AUTH|CREDENTIAL|WEBHOOK)", re.IGNORECASE
)
_SECRET_MIN_CHARS: Final = 6  # hiding every occurrence of a shorter text would garble messages
_URL_SETTINGS: Final = ("log.sinks", "notify.urls", "checks.")
# An empty list would open the cluster, so an empty variable must not produce one by accident.
ACCESS_LISTS: Final = ("gossip.allow", "tls.secret")
_COMMAND_SETTINGS: Final = ("notify.urls", "checks.")
_COMMAND: Final = re.compile(r"(?:^\W*|[,;\s])exec:", re.IGNORECASE)  # a command runs to the string's end


def has_reference(text: str) -> bool:
    """Return whether `text` refers to a variable."""
    return any(found["name"] for found in _REFERENCE.finditer(text))


class Expansion:
    """The result of expanding the TOML value of the setting `key`.

    value: the expanded value. A list loses the items that became empty.
    names: the variables that were looked up.
    problems: a sentence for each reference that was left as it is, or that is empty without a default.
    """

    def __init__(self, key: str, value: object) -> None:
        self._key = key
        self.names: list[str] = []
        self.problems: list[str] = []
        if has_reference(key):
            self.problems.append("variables are expanded only in values, not in names")
        self.value = value if key == "hooks.run" else self._expand(value)

    @property
    def has_secret(self) -> bool:
        """Whether the name of a variable, such as API_TOKEN, suggests that the value must not be shown."""
        return any(map(_SECRET_NAME.match, self.names))

    def _expand(self, value: object) -> object:
        if isinstance(value, Mapping):
            return {
                name: [*map(self._expand_item, item)] if isinstance(item, list) else self._expand_item(item)
                for name, item in value.items()
            }
        if not isinstance(value, list):
            return self._expand_item(value)
        items = [self._expand_item(item) for item in value]
        if self.problems and self._key in ACCESS_LISTS:
            return items
        return [item for item, original in zip(items, value, strict=True) if item != "" or original == ""]

    def _expand_item(self, item: object) -> object:
        if not isinstance(item, str):
            return item
        command = _COMMAND.search(item) if self._key.startswith(_COMMAND_SETTINGS) else None
        end = command.start() if command else len(item)
        return _REFERENCE.sub(self._substitute, item[:end]) + item[end:]

    def _substitute(self, found: re.Match[str]) -> str:
        name = found["name"]
        if name is None:
            if found[0] == "${":
                self.problems.append("expected ${NAME} or ${NAME:-default}; for a literal ${, write $${")
            return "${"
        self.names.append(name)
        value = os.environ.get(name)
        if not value and name == "HOSTNAME":  # shells set it, but do not export it
            value = socket.gethostname()
        if value:
            is_token = _SECRET_NAME.match(name) and len(value) >= _SECRET_MIN_CHARS and "://" not in value
            if is_token and self._key.startswith(_URL_SETTINGS):
                register_secret(value.strip())
            return value
        if found["default"] is not None:
            return _REFERENCE.sub(self._substitute, found["default"])
        if value is None:
            self.problems.append(f"the variable {name} is not set, so {found[0]} is left as it is")
            return found[0]
        self.problems.append(f"the variable {name} is empty; if that is intended, write ${{{name}:-}}")
        return ""

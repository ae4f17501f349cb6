"""The names that the static fields in `[log.fields]` may have."""

from __future__ import annotations

import re
from typing import Final

# The fields that any log line may have; see docs/EVENTS.md.
COMMON_FIELDS: Final = ("ts", "level", "event", "node", "id", "node_name", "member_name", "repeated")
# structlog gives the other names a meaning of their own.
_RESERVED: Final = (*COMMON_FIELDS, "exc_info", "exception", "stack", "logger", "logger_name", "self")
_NAME: Final = re.compile(r"[A-Za-z][A-Za-z0-9_.-]{0,63}")


def check_field_name(name: str) -> None:
    """Raise ValueError, stating the expected form, unless `name` can name a static field."""
    if not _NAME.fullmatch(name):
        raise ValueError("expected a letter, followed by at most 63 letters, digits, '.', '_' and '-'")
    if name in _RESERVED:
        raise ValueError("this name is reserved; choose another")

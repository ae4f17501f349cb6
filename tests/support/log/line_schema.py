"""Validate every log line that tests produce against `config/events.schema.json`.

`jsonschema` supports draft 2020-12, which faster validators do not. It takes 130 us per line, so lines that
differ only in digits are checked once.
"""

import json
from functools import cache
from typing import Any

from jsonschema import Draft202012Validator

from gossip.server.log import logger
from tools.reference.event_schema import SCHEMA_FILE

_ONE_DIGIT = bytes.maketrans(b"023456789", b"111111111")
_problems: list[str] = []
_checked: set[bytes] = set()


@cache
def _definitions() -> dict[str, Any]:
    definitions: dict[str, Any] = json.loads(SCHEMA_FILE.read_text())["$defs"]
    return definitions


@cache
def _validator(name: str) -> Draft202012Validator:
    """The schema admits any static field. Tests use only `env`, so any other unknown key is a fault."""
    event = _definitions()[name]
    properties = event["properties"] | {"env": event["additionalProperties"]}
    return Draft202012Validator(
        event | {"$defs": _definitions(), "properties": properties, "additionalProperties": False}
    )


def schema_violation(line: bytes) -> str | None:
    """Return how a line violates the schema, or None."""
    shape = line.translate(_ONE_DIGIT)
    if shape in _checked:
        return None
    event = json.loads(line)
    if event.get("event") not in _definitions():
        return f"no such event: {line.decode()}"
    error = next(_validator(event["event"]).iter_errors(event), None)
    if error is not None:
        return f"{error.message}: {line.decode()}"
    _checked.add(shape)
    return None


def check_all_rendered() -> None:
    """Validate every line rendered in this process from now on; `take_problems` returns violations."""
    encode_line = logger.encode_line

    def encode_and_check(event_dict: Any, **options: object) -> bytes:
        line = encode_line(event_dict, **options)
        problem = schema_violation(line)
        if problem is not None:
            _problems.append(problem)
        return line

    logger.encode_line = encode_and_check


def take_problems() -> list[str]:
    """Return the violations found since the last call."""
    found = list(_problems)
    _problems.clear()
    return found

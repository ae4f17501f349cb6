"""Generate config/events.schema.json, a JSON Schema of the log with one definition per event.

A field of an unsupported type is an error, because its form in the log would be unspecified.
"""

import inspect
import json
from collections.abc import Mapping
from typing import Any, Final, get_args, get_origin

from gossip.core.settings import LEVELS
from gossip.core.wire.address import Address
from gossip.server.log.catalogue import CATALOGUE, EventSpec
from gossip.server.log.daemon_events import EventsDropped
from gossip.server.log.event_docs import choices_of, describe_field, fields_of, unit_of
from tools.reference.markdown import DOCS_DIR

type Schema = dict[str, Any]

SCHEMA_FILE = DOCS_DIR.parent / "config" / "events.schema.json"
COMMON_FIELD_DOCS: Final[Mapping[str, str]] = {
    "ts": "when the line was written: UTC, with six decimals",
    "level": "the severity of the event",
    "event": "the name of the event",
    "node": "the advertised address of the node that wrote the line",
    "id": "NODE/BOOT/NUMBER: the node, its process start, and the line's sequence number, from 1; a line "
    "that was sent twice has the same id, and a missing number means a dropped line",
    "node_name": "the name of the node that wrote the line",
    "member_name": "the name of the `member`, `peer` or `sender` in this line",
    "repeated": "how many events this line represents, if some were suppressed",
}
_JSON_TYPES: Mapping[Any, str] = {str: "string", int: "integer", float: "number", bool: "boolean"}
_SHARED_DEFINITIONS: Mapping[str, Schema] = {
    "address": {"type": "string", "pattern": r"^([0-9.]+|\[[0-9a-f:]+\]):[1-9][0-9]{0,4}$"},
    "ts": {
        "type": "string",
        "format": "date-time",
        "pattern": r"^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z$",
    },
    "level": {"enum": list(LEVELS)},
    "node": {"type": "string"},
    "id": {"type": "string", "pattern": "/[0-9a-f]+/[1-9][0-9]*$"},
    "node_name": {"type": "string"},
    "member_name": {"type": "string"},
    "repeated": {"type": "integer", "minimum": 1},
}


def build_schema() -> Schema:
    """Return the JSON Schema of a log line, with one definition per event."""
    meanings = {name: {"description": meaning} for name, meaning in COMMON_FIELD_DOCS.items()}
    shared = {name: shape | meanings.get(name, {}) for name, shape in _SHARED_DEFINITIONS.items()}
    return {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "A line of gossipd's log",
        "oneOf": [_ref(name) for name in CATALOGUE],
        "$defs": shared | {name: build_event_schema(spec) for name, spec in CATALOGUE.items()},
    }


def build_event_schema(spec: EventSpec) -> Schema:
    """Return the JSON Schema of one event's log lines; raise TypeError for an unsupported field type."""
    required = ["ts", "level", "event", "node", "id"]
    lower = spec.event.lower.values()
    if spec.event is EventsDropped:
        required.remove("node")
    properties: Schema = {
        "ts": _ref("ts"),
        "level": {"enum": [spec.level, *lower]} if lower else {"const": spec.level},
        "event": {"const": spec.name},
        "node": _ref("node"),
        "id": _ref("id"),
        "node_name": _ref("node_name"),
    }
    if spec.member_field:
        properties["member_name"] = _ref("member_name")
    for name, hint, is_optional in fields_of(spec.event):
        unit = f" ({unit_of(name)})" if unit_of(name) else ""
        described = {"description": f"{describe_field(spec.name, name)}{unit}"}
        properties[name] = _field_schema(hint, f"{spec.event.__name__}.{name}") | described
        required += [] if is_optional else [name]
    if spec.repeat_key is not None:
        properties["repeated"] = _ref("repeated")
    return {
        "description": inspect.cleandoc(spec.event.__doc__ or ""),
        "type": "object",
        "properties": properties,
        "required": required,
        "additionalProperties": {"type": "string", "description": "a static field from `log.fields`"},
    }


def _field_schema(hint: Any, where: str) -> Schema:
    """Return the JSON Schema for a field's type; raise TypeError, naming `where`, if it is unsupported."""
    if hint in _JSON_TYPES:
        return {"type": _JSON_TYPES[hint]}
    if hint is Address:
        return _ref("address")
    if hint is object:  # a setting's value
        return {"type": [*_JSON_TYPES.values(), "array"]}
    if get_origin(hint) is tuple:
        return {"type": "array", "items": _field_schema(get_args(hint)[0], where)}
    choices = choices_of(hint)
    if choices:
        return {"enum": choices}
    if get_origin(hint) is dict:
        names, values = get_args(hint)
        return {
            "type": "object",
            "propertyNames": _field_schema(names, where),
            "additionalProperties": _field_schema(values, where),
        }
    raise TypeError(f"{where}: a field can't have the type {hint}; use a scalar, a closed set, or an Address")


def _ref(name: str) -> Schema:
    return {"$ref": f"#/$defs/{name}"}


def render_schema() -> str:
    """Return the text of config/events.schema.json."""
    return json.dumps(build_schema(), indent=2) + "\n"

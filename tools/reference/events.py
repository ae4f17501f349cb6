"""Generate docs/EVENTS.md from the catalogue of events."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from typing import Final

from gossip.server.log.catalogue import CATALOGUE, EventSpec
from gossip.server.log.event_docs import (
    COMMON_FIELD_DOCS,
    MODULE_DOCS,
    describe_field,
    describe_logging,
    describe_type,
    fields_of,
)
from tools.reference.markdown import (
    DOCS_DIR,
    code,
    escape,
    join_page,
    link,
    render_table,
    render_text,
    render_title,
)

PAGE_FILE: Final = DOCS_DIR / "EVENTS.md"

_INTRODUCTION: Final = """\
A node logs one JSON object per line, and one line per event. This page lists every event with its fields.
[events.schema.json](../config/events.schema.json) has the same information as a JSON Schema.

## Common fields

These fields come first, in this order; `repeated` comes last. The event's own fields are in between. A field
without a value is left out. Static fields from [`log.fields`](SETTINGS.md#logfields) follow `id`.

{common}
## Membership changes

| A member | Event |
| --- | --- |
| joined | [`member_added`](#member_added) |
| is dead | [`member_blacklisted`](#member_blacklisted) with `"status":"dead"` |
| left gracefully | [`member_blacklisted`](#member_blacklisted) with `"status":"left"` |
| was banned | [`member_blacklisted`](#member_blacklisted) with `"status":"misbehaving"` |
| rejoined | [`member_forgiven`](#member_forgiven) |
| is flapping | [`member_unsteady`](#member_unsteady) |
| became unhealthy, or healthy again | [`member_ill`](#member_ill), [`member_well`](#member_well) |

## Levels and modules

`log.level` is the lowest level that is written. `log.levels` overrides it for individual modules:

    gossipd --set log.level=warning --set log.levels=membership=info,hints=debug

{modules}
## Repeated events

Repeats are rate-limited so that a recurring fault cannot fill the disk. The node writes the first five
repeats within ten seconds, and then one summary line with the number of remaining events in `repeated`.
To count events, add up `repeated`, using 1 for a line without it.
[`log.repeat_window_s`](SETTINGS.md#logrepeat_window_s) and the two settings after it change the limits.
"""


def render_page() -> str:
    """Return the text of docs/EVENTS.md."""
    by_module = {name: [spec for spec in CATALOGUE.values() if spec.module == name] for name in MODULE_DOCS}
    common = [(code(name), escape(meaning)) for name, meaning in COMMON_FIELD_DOCS.items()]
    modules = [
        (code(name), escape(about), ", ".join(link(code(spec.name), spec.name) for spec in by_module[name]))
        for name, about in MODULE_DOCS.items()
    ]
    introduction = _INTRODUCTION.format(
        common="\n".join(render_table(("Field", "Description"), common)),
        modules="\n".join(render_table(("Module", "Subject", "Events"), modules)),
    )
    lines = [*render_title("Events"), introduction]
    for name, specs in by_module.items():
        lines += [f"## Module {name}", ""]
        for spec in specs:
            lines += _render_event(spec)
    return join_page(lines)


def _render_event(spec: EventSpec) -> Iterator[str]:
    """Yield an event's heading, description and table of fields."""
    yield from (f"### {spec.name}", "")
    yield from render_text(f"{inspect.getdoc(spec.event)}\n\n{describe_logging(spec)}")
    rows = [
        (
            code(name),
            describe_type(name, hint) + ("; optional" if is_optional else ""),
            escape(describe_field(spec.name, name)),
        )
        for name, hint, is_optional in fields_of(spec.event)
    ]
    yield from render_table(("Field", "Type", "Description"), rows)

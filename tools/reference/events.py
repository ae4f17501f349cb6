"""Generate docs/EVENTS.md from the catalogue of events."""

from __future__ import annotations

import inspect
from collections import Counter
from collections.abc import Collection, Iterator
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
_FIELD_HEADER: Final = ("Field", "Type", "Description")
_RECURRING_MIN: Final = 8  # a field that so many events describe alike is described once
_FieldRow = tuple[str, str, str]

_INTRODUCTION: Final = """\
A node logs one JSON object per line, and one line per event. This page lists every event with its fields.
[events.schema.json](../config/events.schema.json) has the same information as a JSON Schema.

## Common fields

These fields come first, in this order; `repeated` comes last. The event's own fields are in between. A field
without a value is left out. Static fields from [`log.fields`](SETTINGS.md#logfields) follow `id`.

{common}
## Recurring fields

These fields mean the same in many events. An event names those that it has, and describes its other fields in
a table.

{recurring}
## Membership changes

| A member | Event |
| --- | --- |
| joined | [`member_added`](#member_added) |
| is dead | [`member_blacklisted`](#member_blacklisted) with `"status":"dead"` |
| left gracefully | [`member_blacklisted`](#member_blacklisted) with `"status":"left"` |
| misbehaved | [`member_blacklisted`](#member_blacklisted) with `"status":"misbehaving"` |
| rejoined | [`member_forgiven`](#member_forgiven) |
| is flapping | [`member_unsteady`](#member_unsteady) |
| became unhealthy, or healthy again | [`member_ill`](#member_ill), [`member_well`](#member_well) |

## Levels and modules

`log.level` is the lowest level that is written. `log.levels` overrides it for individual modules:

    gossipd --set log.level=warning --set log.levels=membership=info,hints=debug

{modules}
## Repeated events

Some events are rate-limited, so that neither a recurring fault nor a hostile member can fill the disk. The
limits apply separately to each subject, such as a member or a client's IP:

- A repeat is identical to the subject's previous event, apart from durations. The node writes the first five
  identical events within ten seconds.
- Events that differ are all written, up to 100 at once and one per second in the long run.

A summary line then has the latest suppressed event, and their number in `repeated`. To count events, add up
`repeated`, using 1 for a line without it.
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
    counts = Counter(row for spec in CATALOGUE.values() for row in _list_fields(spec))
    recurring = sorted(row for row, count in counts.items() if count >= _RECURRING_MIN)
    introduction = _INTRODUCTION.format(
        common="\n".join(render_table(("Field", "Description"), common)),
        recurring="\n".join(render_table(_FIELD_HEADER, recurring)),
        modules="\n".join(render_table(("Module", "Subject", "Events"), modules)),
    )
    lines = [*render_title("Events"), introduction]
    for name, specs in by_module.items():
        lines += [f"## Module {name}", ""]
        for spec in specs:
            lines += _render_event(spec, recurring)
    return join_page(lines)


def _render_event(spec: EventSpec, recurring: Collection[_FieldRow]) -> Iterator[str]:
    """Yield an event's heading, description and fields. The fields in `recurring` are only named."""
    yield from (f"### {spec.name}", "")
    yield from render_text(f"{inspect.getdoc(spec.event)}\n\n{describe_logging(spec, is_brief=True)}")
    rows = _list_fields(spec)
    if names := [row[0] for row in rows if row in recurring]:
        yield from (f"{link('Recurring fields', 'recurring-fields')}: {', '.join(names)}", "")
    yield from render_table(_FIELD_HEADER, [row for row in rows if row not in recurring])


def _list_fields(spec: EventSpec) -> list[_FieldRow]:
    """Return the name, type and description of each of an event's own fields, in Markdown."""
    return [
        (
            code(name),
            describe_type(name, hint) + ("; optional" if is_optional else ""),
            escape(describe_field(spec.name, name)),
        )
        for name, hint, is_optional in fields_of(spec.event)
    ]

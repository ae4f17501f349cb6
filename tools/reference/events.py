"""Generate docs/EVENTS.md from the catalogue of events.

The page names every field, but describes only those with a set of values, a format or a limit. The others
are left to `gossipd events` and the schema, as are the details of a description.
"""

import inspect
import re
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Final

from gossip.server.log.catalogue import CATALOGUE, EventSpec
from gossip.server.log.event_docs import (
    FIELD_DOCS,
    MODULE_DOCS,
    describe_field,
    describe_level,
    describe_type,
    fields_of,
)
from gossip.server.log.event_topics import TOPICS, Topic
from tools.reference.event_schema import COMMON_FIELD_DOCS
from tools.reference.markdown import (
    DOCS_DIR,
    abridge,
    code,
    escape,
    join_page,
    link,
    render_table,
    render_terms,
    render_title,
    states_fact,
)

PAGE_FILE: Final = DOCS_DIR / "EVENTS.md"
_EXACT: Final = re.compile(r"`|\d|UTC|Unix|negative")  # a description that has values, a format or a limit
_IN_FULL: Final = ("member_blacklisted",)  # troubleshooting sends readers to these fields
_VALUE: Final = re.compile(r"`\w+`")

_INTRODUCTION: Final = """\
A node logs each event as one line of JSON. `gossipd events NAME` prints its full description, with the type
and meaning of every field; so does [events.schema.json](../config/events.schema.json). NAME may also be an
ordinary word, such as `death`, `alert` or `liar`.

## Finding an event

{topics}
## Common fields

A line begins with these fields and [`log.fields`](SETTINGS.md#logfields); `repeated` comes last.

{common}
In the events' own fields, `member`, `peer` and `sender` are addresses (`ip:port`), `timestamp` is in Unix
seconds, `_s` means seconds and `_ms` milliseconds. These mean the same in several events:

{shared}
## Repeated events

Events that can recur are rate-limited for each subject, such as a member or a client's IP, so that no fault
or hostile member can fill the disk. By default, a node writes five identical events (durations aside) in
[ten seconds](SETTINGS.md#logrepeat_window_s). Of differing events, it writes 100 at once, and one per second
in the long run. A summary line has the latest suppressed event, and their number in `repeated`. To count
events, add up `repeated`, using 1 for a line without it.

## Levels and modules

Each entry below gives an event's level and fields; `?` marks a field that may be absent.
[`log.levels`](SETTINGS.md#loglevels) sets the lowest level that each module writes.
"""


def render_page() -> str:
    """Return the text of docs/EVENTS.md."""
    counts = Counter(field for spec in CATALOGUE.values() for field in _describe_fields(spec).items())
    shared = {
        name: text
        for (name, text), count in sorted(counts.items())
        if count > 1 and _EXACT.search(text) and text.startswith(FIELD_DOCS[name])
    }
    introduction = _INTRODUCTION.format(
        topics="\n".join(render_table(("Question", "Events"), [_render_topic(topic) for topic in TOPICS])),
        common="\n".join(_render_fields(COMMON_FIELD_DOCS)),
        shared="\n".join(_render_fields(shared)),
    )
    lines = [*render_title("Events"), introduction]
    for module in MODULE_DOCS:
        lines += [f"## Module {module}", ""]
        for spec in CATALOGUE.values():
            if spec.module == module:
                lines += _render_event(spec, shared)
    return join_page(lines)


def _render_topic(topic: Topic) -> tuple[str, str]:
    links = [link(code(event), event) for event in topic.events.split()]
    if topic.status:
        links[0] += f' with `"status":"{topic.status}"`'
    return topic.question, ", ".join(links)


def _render_event(spec: EventSpec, shared: Mapping[str, str]) -> Iterator[str]:
    """Yield an event's heading and paragraph, and what `shared` does not say about its fields."""
    level = describe_level(spec)
    names = [code(name) + "?" * is_optional for name, _, is_optional in fields_of(spec.event)]
    fields = f" ({', '.join(names)})" if names else ""
    summary, *details = (inspect.getdoc(spec.event) or "").split("\n\n")
    description = " ".join([summary, *map(abridge, filter(states_fact, details))])
    yield from (f"### {spec.name}", "", f"*{level}*{fields}: {escape(description)}", "")
    yield from _render_fields(
        {
            name: text
            for name, text in _describe_fields(spec).items()
            if text != shared.get(name) and (name in shared or _EXACT.search(text) or spec.name in _IN_FULL)
        }
    )


def _describe_fields(spec: EventSpec) -> dict[str, str]:
    """Return the description of each of an event's own fields, with the values that its type allows."""
    fields = {}
    for name, hint, _ in fields_of(spec.event):
        text = describe_field(spec.name, name)
        values = [value for value in _VALUE.findall(describe_type(name, hint)) if value not in text]
        fields[name] = f"{text}: {', '.join(values)}" if values else text
    return fields


def _render_fields(descriptions: Mapping[str, str]) -> list[str]:
    return render_terms((code(name), escape(text)) for name, text in descriptions.items())

"""`gossipd events`: describe the events in the log, for a terminal."""

from __future__ import annotations

import inspect
import textwrap
from collections.abc import Iterator

from gossip.common.util.formatting import abbreviate
from gossip.common.util.program import program_command
from gossip.common.util.typos import did_you_mean, find_similar
from gossip.server.log.catalogue import CATALOGUE, EventSpec, find_synonym
from gossip.server.log.event_docs import (
    MODULE_DOCS,
    describe_field,
    describe_logging,
    describe_type,
    fields_of,
)

_WIDTH = 100


def list_events() -> Iterator[str]:
    """Yield lines that list all events by module, each with the first sentence of its description."""
    width = max(map(len, CATALOGUE))
    for module, about in MODULE_DOCS.items():
        yield f"{module}: {about}"
        for spec in CATALOGUE.values():
            if spec.module == module:
                yield from _wrap(
                    f"  {spec.name:{width}}  ", _description(spec).partition(". ")[0].rstrip(".")
                )
        yield ""
    yield f"Run `{program_command()} events NAME` for the fields of an event, or of all events in a module."


def explain_events(name: str) -> list[str]:
    """Return the full description of the event `name`, or of all events in the module `name`.

    A familiar name such as `member_dead` leads to the event that is logged instead. Raises ValueError, with a
    suggestion, for any other name.
    """
    specs = [spec for spec in CATALOGUE.values() if name in (spec.name, spec.module)]
    if not specs and (synonym := find_synonym(name)):
        return [f"{name} is logged as {synonym.describe()}.", "", *explain_events(synonym.event)]
    if not specs:
        close = find_similar(name, [*CATALOGUE, *MODULE_DOCS])
        hint = did_you_mean(close, f"`{program_command()} events` lists them")
        raise ValueError(f"no such event or module: {abbreviate(name)}; {hint}")
    lines: list[str] = []
    for spec in specs:
        lines += ["", spec.name, *_wrap("  ", _description(spec))]
        lines += _wrap("  ", describe_logging(spec))
        for field, hint, is_optional in fields_of(spec.event):
            meaning = describe_field(spec.name, field) + ("; optional" if is_optional else "")
            lines += _wrap(f"  {field:12}  ", f"{meaning} ({describe_type(field, hint)})")
    return lines[1:]


def _description(spec: EventSpec) -> str:
    """Return the docstring of an event class as one line."""
    return " ".join(inspect.cleandoc(spec.event.__doc__ or "").split())


def _wrap(start: str, text: str) -> list[str]:
    """Wrap `text` after the prefix `start`, with a hanging indent."""
    return textwrap.wrap(text, _WIDTH, initial_indent=start, subsequent_indent=" " * len(start))

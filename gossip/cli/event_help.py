"""`gossipd events`: describe the events in the log, for a terminal."""

import re
import textwrap
from collections.abc import Iterable, Iterator

from gossip.common.util.formatting import abbreviate
from gossip.common.util.program import program_command
from gossip.common.util.typos import did_you_mean, find_similar
from gossip.server.log.catalogue import CATALOGUE, EventSpec
from gossip.server.log.event_docs import (
    MODULE_DOCS,
    describe_field,
    describe_logging,
    describe_type,
    fields_of,
)
from gossip.server.log.event_topics import find_topic

_WIDTH = 100


def list_events() -> Iterator[str]:
    """Yield lines that list all events by module, each with the first sentence of its description."""
    for module, about in MODULE_DOCS.items():
        yield f"{module}: {about}"
        yield from _summarize(spec for spec in CATALOGUE.values() if spec.module == module)
        yield ""
    yield f"`{program_command()} events NAME` explains an event, a module, or a word such as death or alert."


def explain_events(name: str) -> list[str]:
    """Return the full description of the event `name`, or of the events of that module or topic.

    For any other word, list the events that mention it. Raises ValueError, with a suggestion, if none does.
    """
    if specs := [spec for spec in CATALOGUE.values() if name in (spec.name, spec.module)]:
        return [*_explain(specs)][1:]
    if topic := find_topic(name):
        specs = [CATALOGUE[event] for event in topic.events.split()]
        return [*_wrap("", f"{name} is logged as {topic.describe()}."), *_explain(specs)]
    forms = {name.lower(), name.lower().removesuffix("s"), f"{name.lower()}s"}
    if specs := [spec for spec in CATALOGUE.values() if forms & _words(spec)]:
        return [f"Events that mention {name}:", *_summarize(specs)]
    close = find_similar(name, [*CATALOGUE, *MODULE_DOCS])
    hint = did_you_mean(close, f"`{program_command()} events` lists them")
    raise ValueError(f"no such event or module: {abbreviate(name)}; {hint}")


def _summarize(specs: Iterable[EventSpec]) -> Iterator[str]:
    """Yield each event's name with the first sentence of its description."""
    width = max(map(len, CATALOGUE))
    for spec in specs:
        yield from _wrap(f"  {spec.name:{width}}  ", _description(spec).partition(". ")[0].rstrip("."))


def _explain(specs: Iterable[EventSpec]) -> Iterator[str]:
    """Yield for each event an empty line, and then its name, description, level and fields."""
    for spec in specs:
        yield from ("", spec.name, *_wrap("  ", _description(spec)), *_wrap("  ", describe_logging(spec)))
        for field, hint, is_optional in fields_of(spec.event):
            meaning = describe_field(spec.name, field) + ("; optional" if is_optional else "")
            yield from _wrap(f"  {field:12}  ", f"{meaning} ({describe_type(field, hint)})")


def _description(spec: EventSpec) -> str:
    """Return the docstring of an event class as one line."""
    return " ".join((spec.event.__doc__ or "").split())


def _words(spec: EventSpec) -> set[str]:
    return set(re.findall(r"[a-z]{2,}", f"{spec.name} {_description(spec)}".lower()))


def _wrap(start: str, text: str) -> list[str]:
    """Wrap `text` after the prefix `start`, with a hanging indent."""
    return textwrap.wrap(text, _WIDTH, initial_indent=start, subsequent_indent=" " * len(start))

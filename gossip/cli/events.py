"""`gossipd events`: describe the events in the log, for a terminal."""

from __future__ import annotations

import inspect
import textwrap
from collections.abc import Iterator
from difflib import get_close_matches

from gossip.log.catalogue import CATALOGUE, EventSpec
from gossip.log.event_docs import MODULE_DOCS, describe_field, describe_type, fields_of
from gossip.util.formatting import abbreviate
from gossip.util.program import program_command

_WIDTH = 100


def list_events() -> Iterator[str]:
    """Yield lines that list all events by module, each with the first sentence of its description."""
    width = max(map(len, CATALOGUE))
    for module, about in MODULE_DOCS.items():
        yield f"{module}: {about}"
        for kind in CATALOGUE.values():
            if kind.module == module:
                yield from _wrap(
                    f"  {kind.name:{width}}  ", _description(kind).partition(". ")[0].rstrip(".")
                )
        yield ""
    yield f"`{program_command()} events NAME` has the fields of an event, or of all in a module."


def explain_events(name: str) -> list[str]:
    """Return the full description of the event `name`, or of all events in the module `name`.

    Raises ValueError, with a suggestion, if there is neither.
    """
    kinds = [kind for kind in CATALOGUE.values() if name in (kind.name, kind.module)]
    if not kinds:
        close = get_close_matches(name[:100], [*CATALOGUE, *MODULE_DOCS], 1)
        hint = f"did you mean {close[0]}?" if close else f"`{program_command()} events` lists them"
        raise ValueError(f"no such event or module: {abbreviate(name)}; {hint}")
    lines: list[str] = []
    for kind in kinds:
        lines += ["", kind.name, *_wrap("  ", _description(kind))]
        level = kind.level + "".join(
            f", or {one} if `reason` is `{why}`" for why, one in kind.event.lower.items()
        )
        same = " and ".join(f"`{name}`" for name in kind.repeats)
        repeats = f"repeats have the same {same}" if same else "every one is written"
        lines += _wrap("  ", f"Module {kind.module}, level {level}; {repeats}.")
        for field, hint, is_optional in fields_of(kind.event):
            meaning = describe_field(kind.name, field) + ("; can be missing" if is_optional else "")
            lines += _wrap(f"  {field:12}  ", f"{meaning} ({describe_type(field, hint)})")
    return lines[1:]


def _description(kind: EventSpec) -> str:
    """Return the docstring of an event class as one line."""
    return " ".join(inspect.cleandoc(kind.event.__doc__ or "").split())


def _wrap(start: str, text: str) -> list[str]:
    """Wrap `text` after the prefix `start`, with a hanging indent."""
    return textwrap.wrap(text, _WIDTH, initial_indent=start, subsequent_indent=" " * len(start))

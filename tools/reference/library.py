"""Generate docs/API.md from the signatures and docstrings of the library's public classes."""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Callable, Iterator
from typing import Any, Final, get_overloads

import gossip
from gossip import aio, testing
from gossip.client.event_queue import BlockingIterator, Events
from gossip.client.moves import Moves
from tools.reference.markdown import (
    DOCS_DIR,
    code,
    join_page,
    link,
    render_code,
    render_table,
    render_text,
    render_title,
)

PAGE_FILE: Final = DOCS_DIR / "API.md"

# Attributes that have no underscore because other modules use them, but that are not a stable interface.
INTERNAL: Final = {
    "Cluster": ("session", "from_session"),
    "Events": ("put", "end", "handle_join_change"),
    "World": ("instant", "carry_out", "leave", "ask"),
}
_ITERATORS: Final = (Events, Moves, BlockingIterator)  # returned by `Cluster`, and never created by programs
_WIDTH: Final = 100
_INTRODUCTION: Final = """\
This page lists the public classes of the `gossip` package. The [library's guide](LIBRARY.md) shows how to use
them. Programs receive the iterators from `Cluster.events` and `Cluster.moves`, and never create them.
"""


def render_page() -> str:
    """Return the text of docs/API.md."""
    groups = {module.__name__: _exported_objects(module) for module in (gossip, aio, testing)}
    groups["Iterators"] = {each.__name__: each for each in _ITERATORS}
    index = [
        (link(group, group), ", ".join(link(code(each.__name__), name) for name, each in objects.items()))
        for group, objects in groups.items()
    ]
    lines = [*render_title("Python API"), _INTRODUCTION, *render_table(("Section", "Contents"), index)]
    documented: dict[object, str] = {}
    for group, objects in groups.items():
        lines += [f"## {group}", ""]
        for name, each in objects.items():
            lines += [f"### {name}", ""]
            lines += (
                _render_class(name, each, documented) if inspect.isclass(each) else _render_function(each)
            )
    return join_page(lines)


def _exported_objects(module: Any) -> dict[str, Any]:
    """Return the classes and functions in a module's `__all__` by full name, in the order of their source."""
    found = [each for name in module.__all__ if not inspect.ismodule(each := getattr(module, name))]
    source_order = {each: [*vars(inspect.getmodule(each))].index(each.__name__) for each in found}
    found.sort(key=lambda each: (each.__module__, source_order[each]))
    return {f"{module.__name__}.{each.__name__}": each for each in found}


def _render_class(name: str, cls: type, documented: dict[object, str]) -> Iterator[str]:
    """Yield a class with its methods. `documented` has the headings of earlier methods, and is updated."""
    yield from render_code(_format_class(cls), "python")
    yield from render_text(inspect.getdoc(cls) or "")
    if _has_public_constructor(cls) and (constructor := vars(cls)["__init__"].__doc__):
        yield from render_text(f"Constructor: {inspect.cleandoc(constructor)}")
    attributes = _public_attributes(cls)
    shared = [link(code(key), documented[value]) for key, value in attributes.items() if value in documented]
    if shared:
        yield from (f"Shared with the blocking class: {', '.join(shared)}.", "")
    for key, value in attributes.items():
        if value not in documented:
            documented[value] = f"{name}.{key}"
            yield from (f"#### {name}.{key}", "", *_render_function(value))


def _has_public_constructor(cls: type) -> bool:
    return "__init__" in vars(cls) and cls not in _ITERATORS and not dataclasses.is_dataclass(cls)


def _public_attributes(cls: type) -> dict[str, Any]:
    """Return the public methods and properties that a class defines or inherits from this package."""
    own_classes = [each for each in reversed(cls.__mro__) if each.__module__.startswith("gossip.")]
    return {
        name: value
        for each in own_classes
        for name, value in vars(each).items()
        if not name.startswith("_") and name not in INTERNAL.get(cls.__name__, ())
        if inspect.isfunction(value) or isinstance(value, property | classmethod | staticmethod)
    }


def _format_class(cls: type) -> list[str]:
    """Return a class's declaration: with the constructor's parameters, or with its bases and fields."""
    if _has_public_constructor(cls):
        return _format_call(f"class {cls.__name__}", _format_parameters(vars(cls)["__init__"]))
    bases = [each.__name__ for each in cls.__bases__ if each is not object and each.__name__[0] != "_"]
    head = f"class {cls.__name__}({', '.join(bases)})" if bases else f"class {cls.__name__}"
    if not dataclasses.is_dataclass(cls):
        return [head]
    return [f"{head}:", *(f"    {field.name}: {field.type}" for field in dataclasses.fields(cls))]


def _render_function(value: Any) -> list[str]:
    """Return the signatures and the docstring of a function, method or property."""
    function: Any = value.fget if isinstance(value, property) else inspect.unwrap(value)
    lines = [] if inspect.isfunction(value) else [f"@{type(value).__name__}"]
    keyword = "async def" if inspect.iscoroutinefunction(function) else "def"
    for variant in get_overloads(function) or [function]:
        result = f" -> {variant.__annotations__['return']}"
        lines += _format_call(f"{keyword} {function.__name__}", _format_parameters(variant), result)
    return [*render_code(lines, "python"), *render_text(inspect.getdoc(function) or "")]


def _format_parameters(function: Callable[..., object]) -> list[str]:
    """Return a function's parameters as in its source, with `/` and `*`, but without `self` or `cls`."""
    parts: list[str] = []
    previous = None
    for each in inspect.signature(function).parameters.values():
        if each.name in ("self", "cls"):
            continue
        if each.kind is each.KEYWORD_ONLY and previous not in (each.KEYWORD_ONLY, each.VAR_POSITIONAL):
            parts.append("*")
        text = f"{each.replace(default=each.empty, annotation=each.empty)}: {each.annotation}"
        if each.default is not each.empty:
            text += " = ..." if callable(each.default) else f" = {each.default!r}"
        if each.kind is each.POSITIONAL_ONLY:
            parts = [*parts[:-1], text, "/"]  # moves the slash
        else:
            parts.append(text)
        previous = each.kind
    return parts


def _format_call(head: str, parameters: list[str], tail: str = "") -> list[str]:
    """Return a signature as one line if it fits, and otherwise with one parameter per line."""
    line = f"{head}({', '.join(parameters)}){tail}"
    return (
        [line] if len(line) <= _WIDTH else [f"{head}(", *(f"    {each}," for each in parameters), f"){tail}"]
    )

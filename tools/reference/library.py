"""Generate docs/API.md from the signatures and docstrings of the library's public classes.

Each class, method and property has one entry. Parameter types and examples are left to Python's `help`.
"""

import dataclasses
import inspect
import re
from annotationlib import Format, get_annotations
from collections.abc import Callable, Iterator
from typing import Any, Final, Generic, get_overloads

import gossip
from gossip import aio, testing
from gossip.client.event_queue import BlockingIterator, Events
from gossip.client.moves import Moves
from tools.reference.markdown import DOCS_DIR, code, join_code, join_page, render_text, render_title

PAGE_FILE: Final = DOCS_DIR / "API.md"

# Attributes that have no underscore because other modules use them, but that are not a stable interface.
INTERNAL: Final = {
    "Cluster": ("session", "from_session"),
    "Events": ("put", "end", "handle_join_change"),
    "World": ("instant", "carry_out", "leave", "ask"),
}
_ITERATORS: Final = (Events, Moves, BlockingIterator)  # returned by `Cluster`, and never created by programs
_EXAMPLE: Final = re.compile(r"^(?:>>>|The examples ).*(?:\n.+)*", re.MULTILINE)
_ASYNCIO_DIFFERENCES: Final = """

These methods work as in `gossip.Cluster`, but with `await`: {awaited}. Use `attach` with `async with`, and
the results of `events` and `moves` with `async for`. Call `events` inside the running event loop; it has no
`wake`. `address` is the same.
"""
_INTRODUCTION: Final = """\
The [library's guide](LIBRARY.md) shows how to use these classes. A method shows its signature, and a
property its type. Python's `help()` adds the types of parameters and fields, and examples.
"""


def render_page() -> str:
    """Return the text of docs/API.md."""
    groups = {module.__name__: _exported_objects(module) for module in (gossip, aio, testing)}
    groups["Iterators"] = {each.__name__: each for each in _ITERATORS}
    lines = [*render_title("Python API"), _INTRODUCTION]
    for group, classes in groups.items():
        lines += [f"## {group}", ""]
        for name, cls in classes.items():
            lines += _render_class(name, cls)
    return join_page(lines)


def _exported_objects(module: Any) -> dict[str, Any]:
    """Return the classes in a module's `__all__` by full name, in the order of their source."""
    found = [each for name in module.__all__ if not inspect.ismodule(each := getattr(module, name))]
    source_order = {each: [*vars(inspect.getmodule(each))].index(each.__name__) for each in found}
    found.sort(key=lambda each: (each.__module__, source_order[each]))
    return {f"{module.__name__}.{each.__name__}": each for each in found}


def _render_class(name: str, cls: type) -> Iterator[str]:
    """Yield a class with its methods and properties. Of `aio.Cluster`, yield only what differs."""
    text = inspect.getdoc(cls) or ""
    attributes = _public_attributes(cls)
    if cls is aio.Cluster:
        same = [key for key in attributes if hasattr(gossip.Cluster, key) and key != "answers"]
        awaited = [key for key in same if inspect.iscoroutinefunction(attributes[key])]
        text += _ASYNCIO_DIFFERENCES.format(awaited=join_code(awaited))
        attributes = {key: value for key, value in attributes.items() if key not in same}
    elif _has_public_constructor(cls):
        text += f"\n\nConstructor: {inspect.getdoc(vars(cls)['__init__'])}"
    if cls in (Events, Moves):
        attributes = {}  # they only implement those of `BlockingIterator`
    yield from (f"### {name}", "", *_render_entry(_format_class(cls), text))
    for key, value in attributes.items():
        yield from (f"#### {name}.{key}", "", *_render_attribute(value))


def _render_entry(signatures: list[str], docstring: str) -> list[str]:
    """Return the signatures and then a docstring, without its examples."""
    first, *rest = render_text(_EXAMPLE.sub("", docstring))
    return [f"{' or '.join(map(code, signatures))}: {first}" if signatures else first, *rest]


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
    """Return a class's constructor or fields as a call, or else its bases, or else nothing."""
    if cls is aio.Cluster:
        return []  # its docstring refers to `gossip.Cluster`
    if _has_public_constructor(cls):
        return [f"{cls.__name__}({_format_parameters(vars(cls)['__init__'])})"]
    if dataclasses.is_dataclass(cls) and (fields := dataclasses.fields(cls)):
        return [f"{cls.__name__}({', '.join(field.name for field in fields)})"]
    bases = [
        each.__name__ for each in cls.__bases__ if each not in (object, Generic) and each.__name__[0] != "_"
    ]
    return [f"class {cls.__name__}({', '.join(bases)})"] if bases else []


def _render_attribute(value: Any) -> list[str]:
    """Return the signatures and the docstring of a method, or the type and the docstring of a property."""
    function: Any = value.fget if isinstance(value, property) else inspect.unwrap(value)
    docstring = inspect.getdoc(function) or ""
    if isinstance(value, property):
        return _render_entry([_format_result(function)], docstring)
    name = function.__name__
    if isinstance(value, classmethod):
        name = function.__qualname__
    elif inspect.iscoroutinefunction(function):
        name = f"await {name}"
    signatures = []
    for variant in get_overloads(function) or [function]:
        call = f"{name}({_format_parameters(variant)})"
        result = _format_result(variant)
        signatures.append(call if result == "None" else f"{call} -> {result}")
    return _render_entry(signatures, docstring)


def _format_result(function: Callable[..., object]) -> str:
    """Return a function's return type as the source spells it."""
    return get_annotations(function, format=Format.STRING)["return"]


def _format_parameters(function: Callable[..., object]) -> str:
    """Return a function's parameters with their defaults, `/` and `*`, but without `self` or `cls`."""
    parts: list[str] = []
    previous = None
    for each in inspect.signature(function, annotation_format=Format.STRING).parameters.values():
        if each.name in ("self", "cls"):
            continue
        if each.kind is each.KEYWORD_ONLY and previous not in (each.KEYWORD_ONLY, each.VAR_POSITIONAL):
            parts.append("*")
        text = str(each.replace(default=each.empty, annotation=each.empty))
        if each.default is not each.empty:
            text += "=..." if callable(each.default) else f"={each.default!r}"
        if each.kind is each.POSITIONAL_ONLY:
            parts = [*parts[:-1], text, "/"]  # moves the slash
        else:
            parts.append(text)
        previous = each.kind
    return ", ".join(parts)

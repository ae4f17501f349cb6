"""Generate docs/SETTINGS.md from gossip/common/config/reference.toml.

In that file's comments, a full stop at the end of a line ends a paragraph, and `## Title` is a heading.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from gossip.common.config.loader import SETTINGS
from gossip.common.config.reference import ReferenceSection, parse_sections, read_reference
from gossip.core.settings import OPEN_TABLES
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

PAGE_FILE: Final = DOCS_DIR / "SETTINGS.md"

_HEADING: Final = re.compile(r"^## (.*)\n", re.MULTILINE)
_PARAGRAPH_END: Final = re.compile(r"(?<=\.)\n(?=[^\s-])")


def render_page() -> str:
    """Return the text of docs/SETTINGS.md."""
    sections = parse_sections()
    lines = render_title("Settings")
    lines += _render_comment(read_reference().partition("\n\n")[0])
    lines += render_table(("Section", "Contents"), [_render_index_row(section) for section in sections])
    for section in sections:
        lines += _render_section(section)
    return join_page(lines)


def _render_index_row(section: ReferenceSection) -> tuple[str, str]:
    """Return links to a section, and to its settings and headings."""
    contents = [link(code(name), f"{section.name}.{name}") for name, _, _ in section.settings()]
    contents += [link(title, title) for title in _HEADING.findall(section.text)]
    return link(section.name, section.name), ", ".join(contents) or "keys of your choice"


def _render_section(section: ReferenceSection) -> Iterator[str]:
    """Yield a section's description, and then its settings or, if the user chooses its keys, its example."""
    yield from (f"## {section.name}", "")
    yield from _render_comment(section.comment, level=3)
    settings = list(section.settings())
    if not settings:
        example = _uncomment(section.text.removeprefix(section.comment))
        yield from render_code(filter(None, example.splitlines()), "toml")
    for name, comment, text in settings:
        default = text.removeprefix(comment).partition(" = ")[2].strip()
        yield from (f"### {section.name}.{name}", "", f"Default: {code(default)}", "")
        yield from _render_comment(comment)


def _render_comment(comment: str, level: int = 4) -> Iterator[str]:
    """Yield a TOML comment as Markdown, with its headings at this level."""
    for index, part in enumerate(_HEADING.split(comment)):
        if index % 2:
            yield from (f"{'#' * level} {part}", "")
        else:
            yield from map(_link_settings, render_text(_PARAGRAPH_END.sub("\n\n", _uncomment(part))))


def _uncomment(text: str) -> str:
    return re.sub(r"^# ?", "", text, flags=re.MULTILINE)


def _link_settings(line: str) -> str:
    """Turn each `section.key` and `[section]` into a link, unless it is part of a longer code span."""
    sections = {key.partition(".")[0] for key in SETTINGS} | {*OPEN_TABLES}

    def convert(found: re.Match[str]) -> str:
        name = found[0].strip("`")
        is_known = name in SETTINGS or (name.startswith("[") and name[1:-1] in sections)
        return link(code(name), name) if is_known else found[0]

    return re.sub(r"`[^`]+`|\b\w+\.\w+|\[\w+\]", convert, line)

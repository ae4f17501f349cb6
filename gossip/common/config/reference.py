"""Read `reference.toml`, which documents every setting and its default.

`gossipd settings` prints all or part of that file. `make docs` converts it to docs/SETTINGS.md.
"""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from gossip.common.config.suggestions import suggest_keys
from gossip.common.util.formatting import abbreviate
from gossip.common.util.typos import did_you_mean, find_similar

REFERENCE_FILE: Final = Path(__file__).with_name("reference.toml")

_SECTION_BOUNDARY = re.compile(r"\n\n(?=(?:#.*\n)*\[\w+\]\n)")
_SECTION = re.compile(r"((?:#.*\n)*)\[(\w+)\]\n[\s\S]*")
# A key is written as `#key = value` if a copy of the reference must not set it, not even to its default.
_SETTING = re.compile(r"((?:^#.*\n)+?)^#?(\w+) = .*\n", re.MULTILINE)


class ReferenceSection(NamedTuple):
    """One section of reference.toml. `text` is all of it, including the `comment` above its header."""

    name: str
    comment: str
    text: str

    def settings(self) -> Iterator[tuple[str, str, str]]:
        """Yield `(name, comment, text)` per setting; `text` is the comment plus the line with the default."""
        return ((found[2], found[1], found[0]) for found in _SETTING.finditer(self.text))


def read_reference() -> str:
    return REFERENCE_FILE.read_text("utf-8")


def parse_sections() -> list[ReferenceSection]:
    """Return all sections of reference.toml, without the file's introductory comment."""
    found = (_SECTION.fullmatch(f"{text.strip()}\n") for text in _SECTION_BOUNDARY.split(read_reference()))
    return [ReferenceSection(each[2], each[1], each[0]) for each in found if each is not None]


def find_excerpt(wanted: str) -> str:
    """Return the TOML that documents a section, a `section.name`, or all settings with a bare name.

    Raises ValueError, with a suggestion, if nothing matches.
    """
    parts = {section.name: section.text for section in parse_sections()}
    for section in parse_sections():
        for name, _, text in section.settings():
            one = f"[{section.name}]\n\n{text}"
            parts[f"{section.name}.{name}"] = one
            parts[name] = f"{parts[name]}\n{one}" if name in parts else one  # as `listen`
    if wanted in parts:
        return parts[wanted]
    sections = [section.name for section in parse_sections()]
    close = suggest_keys(wanted, [key for key in parts if "." in key]) or find_similar(wanted, sections)
    hint = did_you_mean(close, f"expected one of {', '.join(sections)}")
    raise ValueError(f"no such section or setting: {abbreviate(wanted)}; {hint}")

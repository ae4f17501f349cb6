"""Templates for the files that `gossipd.py follow` writes, and what they get to see.

Members choose their names and tags, so what an expression writes is checked: a text may only have characters
that end no word, line or string in any usual format. Anything else makes rendering fail, unless the template
says `tojson` or `safe`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from traceback import extract_tb
from typing import Any

import jinja2
from jinja2.loaders import split_template_path

from gossip.core.text import printable
from gossip.discovery import FollowError
from gossip.discovery.members import at_port, labels, members_from_view, tagged
from gossip.util.paths import expand_path
from gossip.util.program import list_shipped_directory
from gossip.util.text_file import TEMPLATE_MAX, UnreadableError, read_text
from gossip.util.typos import find_tag_typo

_SAFE_PUNCTUATION = frozenset("_.:/+,=-[]")  # besides letters and digits; [] are for IPv6 addresses
_BEGIN = re.compile(r"^# gossipd: begin\r?\n", re.MULTILINE)
_END = re.compile(r"^# gossipd: end(?:\r?\n|\Z)", re.MULTILINE)
_TAGS_MAX = 2000  # with more, Jinja can need minutes
# What code in a template can raise; the rest would be a bug of ours.
_TEMPLATE_ERRORS = (
    jinja2.TemplateError,
    ArithmeticError,
    AttributeError,
    LookupError,
    OSError,
    RecursionError,
    SyntaxError,  # of Python: blocks in blocks in blocks
    TypeError,
    ValueError,
)


class TemplateError(FollowError):
    """A template has a mistake; the text names the file and the line."""


class SafeText(str):
    """A text that may be written as it is. What is made of it, such as a part, is checked again."""

    __slots__ = ()


class _Loader(jinja2.FileSystemLoader):
    """Finds templates beside each other, and reads them as all text from people is read."""

    def get_source(
        self, environment: jinja2.Environment, template: str
    ) -> tuple[str, str, Callable[[], bool]]:
        """Return a template's text and path, and a function that tells whether the file is still the same."""
        path, problem = Path(self.searchpath[0], *split_template_path(template)), ""
        if not path.is_file():
            raise jinja2.TemplateNotFound(template)
        changed_at = path.stat().st_mtime_ns
        try:
            text = read_text(path, TEMPLATE_MAX)
        except UnreadableError as error:
            text, problem = "", str(error)
        if not text.strip():
            problem = problem or "is empty, as after a failed save"
        elif (tags := text.count("{%") + text.count("{{")) > _TAGS_MAX:
            problem = f"{tags} tags; expected at most {_TAGS_MAX}"
        if problem:
            raise TemplateError(f"{printable(str(path))}: {problem}")
        return text, str(path), lambda: path.is_file() and path.stat().st_mtime_ns == changed_at


class Template:
    """A template file, which is read again whenever it has changed."""

    def __init__(self, name: str, variables: Mapping[str, str]) -> None:
        """Take a path, or the name of a template that comes with gossipd; raise TemplateProblem."""
        self._path = list_shipped_directory("templates").get(name) or Path(expand_path(name))
        self._variables = variables
        self._environment = jinja2.Environment(
            loader=_Loader(self._path.parent),
            undefined=jinja2.StrictUndefined,
            finalize=_require_safe,
            trim_blocks=True,
            lstrip_blocks=True,
            keep_trailing_newline=True,
        )
        self._environment.filters |= {
            "at_port": at_port,
            "labels": labels,
            "safe": SafeText,
            "tagged": tagged,
            "tojson": _to_json,
        }
        try:
            self._environment.get_template(self._path.name)
        except _TEMPLATE_ERRORS as error:
            raise self._locate_error(error) from None

    def render(self, view: Mapping[str, Any], tags: Sequence[str], previous: str) -> str:
        """Return the text for what a node knows; raise TemplateProblem.

        `tags` limit `members` to those that have them. `previous` is what the file has now.
        """
        live, dead = members_from_view(view)
        members = tagged(live, *tags)
        if not members and (slip := next(filter(None, map(find_tag_typo, tags)), "")):
            raise TemplateError(f"no member has {printable(' and '.join(tags), 200)}: {slip}")
        others = strip_managed_blocks(previous)
        context = {
            **self._variables,
            "members": members,
            "node": next(member for member in live if member.address == view["address"]),
            "dead": dead,
            "other_lines": SafeText(f"{others}\n" if others and not others.endswith("\n") else others),
        }
        try:
            text = self._environment.get_template(self._path.name).render(context)
            text.encode("utf-8", "surrogateescape")
        except _TEMPLATE_ERRORS as error:
            raise self._locate_error(error) from None
        return text

    def _locate_error(self, error: BaseException) -> TemplateError:
        """Name the line of a template that an error came from; Jinja puts it into the traceback."""
        where, what = str(self._path), str(error) or type(error).__name__
        if isinstance(error, jinja2.TemplateNotFound):
            what = f"there is no {error.name} beside it"
            if error.name == self._path.name:
                what = f"there is no such file; these come with gossipd: {', '.join(list_shipped_directory('templates'))}"
        if isinstance(error, jinja2.TemplateSyntaxError):
            where = f"{error.filename or where}:{error.lineno}"
        else:
            frames = extract_tb(error.__traceback__)
            lines = [f"{each.filename}:{each.lineno}" for each in frames if not each.filename.endswith(".py")]
            where = lines[-1] if lines else where
        return TemplateError(f"{printable(where)}: {printable(what, 300)}")


def strip_managed_blocks(text: str) -> str:
    """Return the lines of a file that aren't between our two marks."""
    kept, at = [], 0
    for begin in _BEGIN.finditer(text):
        if begin.start() < at:
            continue
        end = _END.search(text, begin.end())
        if end is None:
            break
        kept.append(text[at : begin.start()])
        at = end.end()
    return "".join(kept) + text[at:]


def _to_json(value: object) -> SafeText:
    """Write a value as JSON, which is YAML too, on one line of printable ASCII."""
    return SafeText(json.dumps(value).replace("\x7f", "\\u007f"))


def _require_safe(value: object) -> object:
    """Return what an expression writes; raise ValueError if it could mean more than a word."""
    if isinstance(value, SafeText | int | float | jinja2.Undefined):  # an Undefined says itself what is wrong
        return value
    if not isinstance(value, str):
        raise ValueError(f"found {type(value).__name__} where a text or a number is expected; try `| tojson`")
    if not all(character.isalnum() or character in _SAFE_PUNCTUATION for character in value):
        raise ValueError(
            f"{printable(value, 100)!r} could mean more than a word there; write it with `| tojson`, or with "
            "`| safe` if no member chose any of it"
        )
    return value

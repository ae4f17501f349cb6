"""Jinja templates for the files that `gossipd follow` writes.

Members choose their own names and tags, so templates must be protected against injection. The output of every
expression is checked against an allowlist of characters that end no token, line or string in common
configuration formats. Anything else fails the rendering, unless the template applies `tojson` or `safe`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from traceback import extract_tb
from typing import Any

import jinja2
from jinja2.loaders import split_template_path

from gossip.common.control.members import TemplateMember, find_view_policy, list_departed, members_from_view
from gossip.common.util.paths import expand_path
from gossip.common.util.program import list_shipped_directory
from gossip.common.util.text_file import TEMPLATE_MAX, UnreadableError, read_text
from gossip.common.util.typos import find_tag_typo
from gossip.core.text import printable
from gossip.core.views.selection import Policy
from gossip.ops.follow import FollowError
from gossip.ops.follow.filters import at_port, labels, list_service, tagged

_SAFE_PUNCTUATION = frozenset("_.:/+,=-[]")  # besides letters and digits; [] are for IPv6 addresses
_BEGIN = re.compile(r"^# gossipd: begin\r?\n", re.MULTILINE)
_END = re.compile(r"^# gossipd: end(?:\r?\n|\Z)", re.MULTILINE)
_TAGS_MAX = 2000  # with more, Jinja can need minutes
# The exceptions that a faulty template can cause. Any other is a bug in gossipd.
_TEMPLATE_ERRORS = (
    jinja2.TemplateError,
    ArithmeticError,
    AttributeError,
    LookupError,
    OSError,
    RecursionError,
    SyntaxError,  # Python's limit on nested blocks
    TypeError,
    ValueError,
)


class TemplateError(FollowError):
    """A template cannot be loaded or rendered. The message names the file and line, where they apply."""


class SafeText(str):
    """A string that is exempt from the output check. Strings derived from it, such as slices, are not."""

    __slots__ = ()


class _Loader(jinja2.FileSystemLoader):
    """Loads templates from one directory with `read_text`, rejecting empty and oversized ones."""

    def get_source(
        self, environment: jinja2.Environment, template: str
    ) -> tuple[str, str, Callable[[], bool]]:
        """Return a template's text, its path, and a function that returns whether the file is unchanged."""
        path = Path(self.searchpath[0], *split_template_path(template))
        problem = ""
        if not path.is_file():
            raise jinja2.TemplateNotFound(template)
        changed_at = path.stat().st_mtime_ns
        try:
            text = read_text(path, TEMPLATE_MAX)
        except UnreadableError as error:
            text = ""
            problem = str(error)
        if not text.strip():
            problem = problem or "is empty, as after a failed save"
        elif (tags := text.count("{%") + text.count("{{")) > _TAGS_MAX:
            problem = f"{tags} tags; expected at most {_TAGS_MAX}"
        if problem:
            raise TemplateError(f"{printable(str(path))}: {problem}")
        return text, str(path), lambda: path.is_file() and path.stat().st_mtime_ns == changed_at


class Template:
    """A template file, reloaded whenever it changes."""

    def __init__(self, name: str, variables: Mapping[str, str], service: str | None = None) -> None:
        """Load the bundled template `name`, or else the file at that path. Raises TemplateError.

        With `service`, the template's `members` are the instances of that service.
        """
        self._service = service
        self._policy = Policy()  # of the view that is being rendered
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
            "service": self._list_service,
            "tagged": tagged,
            "tojson": _to_json,
        }
        try:
            self._environment.get_template(self._path.name)
        except _TEMPLATE_ERRORS as error:
            raise self._locate_error(error) from None

    def render(self, view: Mapping[str, Any], tags: Sequence[str], previous: str) -> str:
        """Render the template for a node's cluster view (its `look` picture). Raises TemplateError.

        `tags` restricts `members`. `previous` is the output file's current text, which supplies
        `other_lines`.
        """
        live, dead = members_from_view(view)
        members = tagged([*live, *list_departed(view)], *tags)
        if not members.everyone and (typo := next(filter(None, map(find_tag_typo, tags)), "")):
            raise TemplateError(f"no member has {printable(' and '.join(tags), 200)}: {typo}")
        self._policy = find_view_policy(view)
        defaults: dict[str, object] = {}
        if self._service is not None:
            service = self._policy.find_service(self._service)
            if service is None:
                raise TemplateError(f"--service: {self._policy.describe_unknown_service(self._service)}")
            members = list_service(members, service.name, self._policy)
            if service.port_tags:
                defaults["port_tag"] = None  # so that `at_port` in a template keeps each instance's port
        others = strip_managed_blocks(previous)
        context = {
            **defaults,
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

    def _list_service(self, members: Iterable[TemplateMember], name: object) -> list[TemplateMember]:
        """Template filter `service`; see `list_service`."""
        return list_service(members, str(name), self._policy)

    def _locate_error(self, error: BaseException) -> TemplateError:
        """Convert an exception to a TemplateError with the template's file and line, taken from the
        traceback.
        """
        location = str(self._path)
        message = str(error) or type(error).__name__
        if isinstance(error, jinja2.TemplateNotFound):
            message = f"{error.name} was not found in the template's directory"
            if error.name == self._path.name:
                bundled = ", ".join(list_shipped_directory("templates"))
                message = f"no such file; the bundled templates are: {bundled}"
        if isinstance(error, jinja2.TemplateSyntaxError):
            location = f"{error.filename or location}:{error.lineno}"
        else:
            frames = extract_tb(error.__traceback__)
            lines = [f"{each.filename}:{each.lineno}" for each in frames if not each.filename.endswith(".py")]
            location = lines[-1] if lines else location
        return TemplateError(f"{printable(location)}: {printable(message, 300)}")


def strip_managed_blocks(text: str) -> str:
    """Remove each block from `# gossipd: begin` to `# gossipd: end`, inclusive. An unclosed block stays."""
    parts = []
    position = 0
    for begin in _BEGIN.finditer(text):
        if begin.start() < position:
            continue
        end = _END.search(text, begin.end())
        if end is None:
            break
        parts.append(text[position : begin.start()])
        position = end.end()
    return "".join(parts) + text[position:]


def _to_json(value: object) -> SafeText:
    """Template filter `tojson`: encode a value as one line of printable ASCII, valid as JSON and YAML."""
    return SafeText(json.dumps(value).replace("\x7f", "\\u007f"))


def _require_safe(value: object) -> object:
    """Return an expression's value unchanged, or raise ValueError if writing it could inject syntax."""
    if isinstance(value, SafeText | int | float | jinja2.Undefined):  # Undefined raises its own error
        return value
    if not isinstance(value, str):
        raise ValueError(f"expected a string or a number, found {type(value).__name__}; try `| tojson`")
    if not all(character.isalnum() or character in _SAFE_PUNCTUATION for character in value):
        raise ValueError(
            f"{printable(value, 100)!r} could inject syntax into the output; use `| tojson`, or "
            "`| safe` if no part of the value comes from a member"
        )
    return value

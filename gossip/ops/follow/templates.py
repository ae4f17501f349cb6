"""Jinja templates for the files that `gossipd follow` writes.

Members choose their own names and tags, so templates must be protected against injection. The output of every
expression is checked against an allowlist of characters that end no token, line or string in common
configuration formats, unless the template applies `tojson` or `safe`. Where a member's name or tag is at
fault, the other characters become `_`, because one host must not freeze the file for all. Otherwise the
template is at fault, and the rendering fails.

The filters' parameters and the attributes of `UsableMembers` are visible to users' templates and must not be
renamed.
"""

import json
import os
import re
import stat
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from traceback import extract_tb

import jinja2
from jinja2.loaders import split_template_path

from gossip.common.control.members import TemplateMember, list_former, members_from_view
from gossip.common.control.rows import ClusterView
from gossip.common.usage.selector import Selector, SelectorError, parse_selector
from gossip.common.util.paths import expand_path, read_file_mode
from gossip.common.util.program import list_shipped_directory
from gossip.common.util.terminal import print_note
from gossip.common.util.text_file import TEMPLATE_MAX, UnreadableError, read_text
from gossip.common.util.typos import find_filter_typo
from gossip.core.text import normalize_text, printable
from gossip.core.views.selection import LIVE_STATUSES, Availability, Policy, Query, Tier, select
from gossip.core.wire.address import Address, parse_port
from gossip.ops.follow import OUTPUT_MAX, FollowError

_UNSAFE = re.compile(r"[^\w.:/+,=\-\[\]]")  # [] are for IPv6 addresses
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
        if not stat.S_ISREG(read_file_mode(path)):
            raise jinja2.TemplateNotFound(template)
        version = _identify_version(path)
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
            raise TemplateError(problem, location=printable(str(path)))
        return text, str(path), lambda: path.is_file() and _identify_version(path) == version


def _identify_version(path: Path) -> tuple[int, int]:
    """Return what changes with a file. Reproducible builds give the files of all releases the same time."""
    status = path.stat()
    return status.st_ino, status.st_mtime_ns


class Template:
    """A template file, reloaded whenever it changes."""

    def __init__(self, name: str, variables: Mapping[str, str], service: str | None = None) -> None:
        """Use the bundled template `name`, or else the file at that path. It is loaded when it is needed.

        With `service`, the template's `members` are the instances of that service.
        """
        self._service = service
        self._policy = Policy()  # of the view that is being rendered
        self._hosts: Sequence[TemplateMember] = ()  # likewise, before any filter
        self._unsafe_texts: set[str] = set()  # the names and tags in that view that are not safe to write
        self._reported: set[str] = set()  # those of them that have had their warning
        self._path = list_shipped_directory("templates").get(name) or Path(expand_path(name))
        self._variables = variables
        self._environment = jinja2.Environment(
            loader=_Loader(self._path.parent),
            undefined=jinja2.StrictUndefined,
            finalize=self._make_safe,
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

    @property
    def exists(self) -> bool:
        return os.path.isfile(self._path)

    def check(self) -> None:
        """Load the template now. Raises TemplateError."""
        try:
            self._environment.get_template(self._path.name)
        except _TEMPLATE_ERRORS as error:
            raise self._locate_error(error) from None

    def render(self, view: ClusterView, tags: Sequence[str], previous: str) -> str:
        """Render the template for a node's cluster view. Raises TemplateError.

        `tags` restricts `members`. `previous` is the output file's current text, which supplies
        `other_lines`.
        """
        live, dead = members_from_view(view)
        pool = live
        if former := list_former(view):  # a host keeps its place when its node goes, which saves a reload
            pool = sorted([*live, *former], key=lambda member: Address.parse(member.id).sort_key)
        members = _select_by_options(pool, tags, view)
        if not members.everyone and (typo := next(filter(None, map(find_filter_typo, tags)), "")):
            raise TemplateError(f"no member has {printable(' and '.join(tags), 200)}: {typo}")
        self._policy = view.policy
        self._hosts = pool
        texts = (text for row in view.rows for text in (row.name, *row.tags.values()))
        self._unsafe_texts = {*filter(_UNSAFE.search, texts)}
        self._reported &= self._unsafe_texts
        defaults: dict[str, object] = {}
        if self._service is not None:
            service = self._policy.find_service(self._service)
            if service is None:
                raise TemplateError(f"--service: {self._policy.describe_unknown_service(self._service)}")
            members = list_service(members, service.name, self._policy, pool)
            if service.port_tags:
                defaults["port_tag"] = None  # so that `at_port` in a template keeps each instance's port
        others = strip_managed_blocks(previous)
        context = {
            **defaults,
            **self._variables,
            "members": members,
            "node": next(member for member in live if member.address == view.own.address),
            "dead": dead,
            "other_lines": SafeText(f"{others}\n" if others and not others.endswith("\n") else others),
        }
        output = bytearray()
        try:
            for part in self._environment.get_template(self._path.name).generate(context):
                output += part.encode("utf-8", "surrogateescape")
                if len(output) > OUTPUT_MAX:
                    raise ValueError(f"the output exceeds {OUTPUT_MAX >> 20} MiB")
        except _TEMPLATE_ERRORS as error:
            raise self._locate_error(error) from None
        return output.decode("utf-8", "surrogateescape")

    def _list_service(self, members: Iterable[TemplateMember], name: object) -> list[TemplateMember]:
        """Template filter `service`; see `list_service`."""
        return list_service(members, str(name), self._policy, self._hosts)

    def _make_safe(self, value: object) -> object:
        """Return an expression's value so that it cannot inject syntax, or raise ValueError."""
        if isinstance(value, SafeText | int | float | jinja2.Undefined):  # Undefined raises its own error
            return value
        if not isinstance(value, str):
            raise ValueError(f"expected a string or a number, found {type(value).__name__}; try `| tojson`")
        if not _UNSAFE.search(value):
            return value
        problem = f"{printable(value, 100)!r} could inject syntax into the output"
        culprits = {text for text in self._unsafe_texts if text.lower() in value.lower()}
        if not culprits:
            raise ValueError(f"{problem}; use `| tojson`, or `| safe` if no part of it comes from a member")
        if culprits - self._reported:
            self._reported |= culprits
            print_note(f"warning: {problem}, so it is written with _; correct that name or tag", "warning")
        return _UNSAFE.sub("_", value)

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
        location = printable(location)
        message = printable(message, 300)
        # Without the directory, because a health check's reason has little room.
        return TemplateError(f"{location}: {message}", summary=f"{Path(location).name}: {message}")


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


class UsableMembers(list[TemplateMember]):
    """The members that the selection rule returns for `query`, out of `pool`.

    The pool is kept, so that a further filter selects afresh. `everyone` holds its members that match the
    query, whatever their health, except for former members that are neither presumed nor listed by a fallback
    check. `monitored` also has those that are dead or expected back.
    """

    def __init__(self, pool: Sequence[TemplateMember], query: Query) -> None:
        self.query = query
        self.pool = [member for member in pool if query.matches(member.tags)]
        self.everyone = _dedupe(filter(_seems_running, self.pool))
        self.monitored = _dedupe(each for each in self.pool if each.is_monitored or _seems_running(each))
        chosen = select(self.pool, query, pool[0].policy) if pool else []
        super().__init__(replace(member, selected_by=query) for member in _dedupe(chosen))


def _seems_running(member: TemplateMember) -> bool:
    return member.health in LIVE_STATUSES or bool(member.presumed) or member.availability.base is Tier.HEALTHY


def _dedupe(members: Iterable[TemplateMember]) -> list[TemplateMember]:
    """Keep one of the instances that a member has at the same port, as after `at_port`."""
    return [*{(member.id, member.port): member for member in members}.values()]


def _select_by_options(
    pool: Sequence[TemplateMember], tags: Sequence[str], view: ClusterView
) -> UsableMembers:
    """Apply the values of `--tag`, among which a bare KEY accepts any value. Raises TemplateError."""
    try:
        selector = parse_selector(tags).prepare_for_acting(view.rows)
    except SelectorError as error:
        raise TemplateError(f"--tag: {error}") from None
    # The query must name each key, or a check that affects only `role=web` would not count for `role=w*`.
    required = list(selector.names)
    for first, *others in selector.group_tags():
        if first.is_exact and not others:
            required.append(f"{first.key}={first.value}")
        elif all(bool(term.value) != term.is_negated for term in (first, *others)):
            required.append(first.key)
    return tagged(Selector(tags=selector.tags).select(pool), *required)


def tagged(members: Iterable[TemplateMember], *tags: str, **values: object) -> UsableMembers:
    """Template filter: select the members that have all these tags, as `UsableMembers`.

    `"canary"` matches any value, `"role=web"` or `role="web"` one value, and `"zone="` the tag's absence.
    """
    parts = [[normalize_text(part) for part in tag.partition("=")] for tag in tags]
    wanted = [(tag, value if sign else None) for tag, sign, value in parts]
    wanted += [(tag, str(value)) for tag, value in values.items()]
    pool, query = _resume_selection(members)
    query = query or Query()
    return UsableMembers(pool, query._replace(tags=(*query.tags, *wanted)))


def list_service(
    members: Iterable[TemplateMember], name: str, policy: Policy, hosts: Sequence[TemplateMember]
) -> UsableMembers:
    """Template filter `service`: select the instances of a named service, each as a member at its port.

    `policy` is the node's, and `hosts` are all that it knows, before any filter. Raises ValueError if the
    node defines no such service.
    """
    service = policy.find_service(name)
    if service is None:
        raise ValueError(policy.describe_unknown_service(name))
    from gossip.core.views.services import list_eligible, list_instances

    pool, query = _resume_selection(members)
    instances = [
        replace(
            _move_to_port(each.member, each.port or each.member.port),
            service=service.name,
            is_usable=each.member.is_usable or each.is_fallback,
            availability=each.availability,
            policy=policy.for_service(service),
        )
        for each in list_instances(service, pool)
    ]
    if service.single:  # the other hosts stay in the pool, for `everyone` and `monitored`
        eligible = {each.member.id for each in list_eligible(service, list_instances(service, hosts), policy)}
        excluded = Availability(Tier.EXCLUDED)
        instances = [
            each if each.id in eligible else replace(each, availability=excluded) for each in instances
        ]
    return UsableMembers(instances, query or Query())


def _move_to_port(member: TemplateMember, port: int) -> TemplateMember:
    return replace(member, port=port, address=str(Address(member.host, port)))


def at_port(members: Iterable[TemplateMember], tag: str | None) -> list[TemplateMember]:
    """Template filter: return the members with `port` and `address` changed to the port in their tag `tag`.

    Members without a valid port in that tag are omitted. A selection is made again, now for that port. A list
    that is no selection, such as `members.everyone`, keeps its unhealthy members. None keeps each port.
    """
    if tag is None:
        return members if isinstance(members, list) else [*members]
    pool, query = _resume_selection(members)
    ports = ((member, parse_port(member.tags.get(tag, ""))) for member in pool)
    moved = [_move_to_port(member, port) for member, port in ports if port is not None]
    if query is None:
        return _dedupe(moved)
    return UsableMembers(moved, query._replace(port_tags=(*query.port_tags, tag)))


def _resume_selection(members: Iterable[TemplateMember]) -> tuple[Sequence[TemplateMember], Query | None]:
    """Return the members among which a filter chooses, and the query that has selected them, if just one."""
    if isinstance(members, UsableMembers):
        return members.pool, members.query
    pool = list(members)
    queries = {member.selected_by for member in pool}
    return pool, queries.pop() if len(queries) == 1 else None


def labels(member: TemplateMember, with_health: bool = False) -> dict[str, str]:
    """Template filter: return a member's Prometheus meta labels. `with_health` gives the same as in /sd.

    The health label is optional, so that existing templates render as before.
    """
    from gossip.core.views.models import build_prometheus_labels, classify_health  # slow; rarely needed

    name = "" if member.name == member.id else member.name
    is_starting = member.is_starting and not member.is_overdue
    health = classify_health(member.ill or None, member.drained, is_starting=is_starting)
    found = build_prometheus_labels(member.id, name, member.state, member.health, member.tags, health)
    if member.service:
        found["__meta_gossipd_service"] = member.service
    return {label: value for label, value in found.items() if with_health or label != "__meta_gossipd_health"}

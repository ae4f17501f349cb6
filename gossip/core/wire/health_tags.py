"""A host's health, as a value and as two tags in the node's record (PROTOCOL.md, section 2).

`gossipd.ill` holds the start time and a summary, which is all that a nearly full record has room for.
`gossipd.failing` holds a row per failing health check: `name,seconds after the start,reason`, separated by
`;`. A row without a name gives the drain reason, and a bare number counts checks that did not fit.

A row with the fourth field `starting` names a check that has not passed since the node started; without a
name, it stands for such checks that did not fit. The summary of a host that is only starting begins with
`drained`, so that a peer that gets no rows omits the host and sends no alert. The row `,restarted` says that
only gossipd has restarted, and not the host.

The row `,affects,redis,role=cache` limits the check in the preceding row to those services. A check that
affects nothing has the fourth field `advisory`. If only such checks fail, `gossipd.ill` is absent.

If the names of limited checks do not fit, one ordinary row called `(other)` stands for them, with the union
of their scopes. The same goes for the nameless row of starting checks.

The tag also carries the node's announced problems, which are not part of its health; see `problem_rows.py`.
"""

import re
from bisect import bisect_left
from collections.abc import Callable, Mapping, Sequence
from itertools import product
from typing import Final, NamedTuple
from urllib.parse import quote, unquote_plus

from msgspec import Struct
from msgspec.structs import replace

from gossip.core.text import normalize_text, printable, shorten_reason
from gossip.core.wire.problem_names import parse_problem_name

UNHEALTHY_TAG: Final = "gossipd.ill"
FAILING_TAG: Final = "gossipd.failing"
MAX_REASON_CHARS: Final = 80  # characters
OTHER_CHECKS: Final = "(other)"
FINAL_LEAVE: Final = "final leave"  # the drain reason in the leave record of a node that will not return
_MIN_REASON_CHARS: Final = 12  # keeps the drain reasons whole that programs compare, such as FINAL_LEAVE
_REASON_SIZES: Final = range(MAX_REASON_CHARS, _MIN_REASON_CHARS - 1, -4)
_NAME_MAX: Final = 64
_DRAINED: Final = "drained"
_STARTING: Final = "starting"
ADVISORY: Final = "advisory"
_SCOPE_ROW: Final = ("", "affects")  # the first two fields of such a row
_RESTART_ROW: Final = ",restarted"
_DRAIN_ROW_NAME: Final = ""  # takes the place of a check's name in the row of a drained host
_SECONDS = re.compile(r"[0-9]{1,12}", re.ASCII)
_ESCAPES: Final = {ord(" "): "+"} | {ord(mark): quote(mark) for mark in "+%,;"}
type _Fits = Callable[[Mapping[str, str]], bool]


class FailingCheck(Struct, frozen=True):
    """A failing health check: its name, when it began to fail (Unix seconds), and the reason.

    `affects` is its scope: the tags (`redis`, `role=cache`) whose queries omit the host. None means the whole
    host. An empty scope makes the check *advisory*: it only causes alerts and shows in metrics.
    """

    name: str
    since: int
    why: str = ""
    affects: tuple[str, ...] | None = None

    @property
    def is_advisory(self) -> bool:
        """Whether the check has no effect on service discovery, start-up and rolling deploys."""
        return self.affects == ()


class HealthFailure(Struct, frozen=True, array_like=True):
    """A host's health problems: health checks fail or have not passed yet, or it was drained.

    Snapshots store this as a list that always has the first two fields.
    """

    since: int  # when the earliest problem began, in Unix seconds
    why: str  # a summary of all problems
    failing: tuple[FailingCheck, ...] = ()
    more_failing: int = 0  # how many more checks fail than `failing` lists
    drained: str | None = None  # the operator's reason, possibly ""; None if the host is not drained
    # The checks that have not passed since the node started, each with its latest failure reason, if any.
    # After `health.startup_s`, such a check is also in `failing`. The name "" stands for omitted checks.
    starting: tuple[FailingCheck, ...] = ()
    is_restart: bool = False  # checks are starting, but the services have been running since before the node

    @property
    def excused(self) -> tuple[FailingCheck, ...]:
        """The starting checks that have failed, but are still within `health.startup_s`."""
        overdue = {check.name for check in self.failing}
        return tuple(check for check in self.starting if check.why and check.name not in overdue)

    @property
    def is_only_starting(self) -> bool:
        """Whether the host is starting, and is neither drained nor failing any but advisory checks."""
        is_failing = self.more_failing or not all(check.is_advisory for check in self.failing)
        return bool(self.starting) and not is_failing and self.drained is None

    @property
    def is_advisory(self) -> bool:
        """Whether only advisory checks fail, so that the host is fully in service."""
        has_others = self.starting or self.more_failing or self.drained is not None
        return bool(self.failing) and not has_others and all(check.is_advisory for check in self.failing)

    @property
    def scopes(self) -> dict[str, tuple[str, ...]]:
        """The scope of each failing or starting check that does not affect the whole host, by name."""
        checks = (*self.failing, *self.starting)
        return {check.name: check.affects for check in checks if check.affects is not None}

    def with_scopes(self, scopes: Mapping[str, tuple[str, ...] | None]) -> HealthFailure:
        """Return a copy whose checks have these scopes, by name. The other checks affect the whole host."""
        return replace(
            self,
            failing=tuple(replace(check, affects=scopes.get(check.name)) for check in self.failing),
            starting=tuple(replace(check, affects=scopes.get(check.name)) for check in self.starting),
        )


class _Row(NamedTuple):
    """A row of `gossipd.failing`, and its check's scope, as in `FailingCheck.affects`."""

    fields: list[str]
    scope: tuple[str, ...] | None = None


def describe_starting(starting: Mapping[str, str]) -> str:
    """Describe starting checks, given by name with any failure reason: "starting: web fails: HTTP 503"."""
    parts = [
        f"{name} fails: {why}" if why else f"waiting for {name or 'health checks'}"
        for name, why in starting.items()
    ]
    return f"{_STARTING}: {'; '.join(parts)}"


def build_health_failure(
    failing: Sequence[FailingCheck],
    drained: FailingCheck | None = None,
    starting: Sequence[FailingCheck] = (),
    *,
    is_restart: bool = False,
) -> HealthFailure | None:
    """Combine failing checks, a drain and starting checks into one value. Return None if there are none."""
    parts = [f"{check.name} fails: {check.why}" for check in failing]
    if drained is not None:
        parts.insert(0, f"{_DRAINED}: {drained.why}" if drained.why else _DRAINED)
    failing_names = {check.name for check in failing}
    if waiting := {check.name: check.why for check in starting if check.name not in failing_names}:
        parts.append(describe_starting(waiting))
    since = min((check.since for check in (*failing, *starting, *filter(None, [drained]))), default=None)
    if since is None:
        return None
    return HealthFailure(
        since=since,
        why="; ".join(parts),
        failing=tuple(failing),
        drained=None if drained is None else drained.why,
        starting=tuple(starting),
        is_restart=is_restart and bool(waiting),
    )


def mark_final_leave(failure: HealthFailure | None, now: int) -> HealthFailure | None:
    """Return the health for a final leave record. It is a drain, because no peer awaits a drained host."""
    mark = FailingCheck("", now, FINAL_LEAVE)
    if failure is None:
        return build_health_failure((), mark)
    if failure.drained is not None:
        return failure
    return build_health_failure(failure.failing, mark, failure.starting, is_restart=failure.is_restart)


def minimal_health_tags(failure: HealthFailure) -> dict[str, str]:
    """Return the shortest tag that still marks the host as unhealthy or drained, if it needs one."""
    if failure.is_advisory:
        return {}
    is_drained = failure.drained is not None or failure.is_only_starting
    return {UNHEALTHY_TAG: f"{failure.since} {_DRAINED}" if is_drained else str(failure.since)}


def encode_health_tags(failure: HealthFailure, fits: _Fits) -> dict[str, str]:
    """Encode as much of `failure` as `fits` accepts: shorten reasons, then omit them, names, and scopes.

    Without its scope, a check affects the whole host. The mark of a restart goes after the names, but before
    the scopes and a drain's reason. Return no tags if even the minimal tag does not fit.
    """
    unmarked = replace(failure, is_restart=False)
    count = _count_nameable(failure, fits)
    bare = ({FAILING_TAG: _encode_failing_tag(unmarked, named, {})} for named in range(count + 1))
    if not any(fits(minimal_health_tags(failure) | table) for table in bare):
        failure = failure.with_scopes({})
        count = _count_nameable(failure, fits)
    tags = minimal_health_tags(failure)
    if not fits(tags):
        return {}
    drain_sizes = [{_DRAIN_ROW_NAME: MAX_REASON_CHARS}, {_DRAIN_ROW_NAME: _MIN_REASON_CHARS}, {}]
    variants = [failure, replace(failure, is_restart=False)] if failure.is_restart else [failure]
    for sizes, variant, named in product(drain_sizes, variants, range(count, -1, -1)):
        table = {FAILING_TAG: _encode_failing_tag(variant, named, sizes)}
        if fits(tags | table):
            tags = _add_reasons(variant, tags | table, named, sizes, fits)
            break
    return _add_summary(failure, tags, MAX_REASON_CHARS, fits)


def _count_nameable(failure: HealthFailure, fits: _Fits) -> int:
    """Return the most checks that a record could name, if it needed no other rows.

    A record has room for a few dozen names, and a host may have hundreds of checks, each of which causes a
    new record when it fails. The exact number cannot be bisected, because naming one more check can shorten
    the tag: the row `(other)` may go. This bound can, and leaves few numbers to try.
    """
    tags = minimal_health_tags(failure)
    start = 0 if failure.is_advisory else failure.since
    rows = [_encode_row(check, start, "") for check in failure.failing]
    rows += [_encode_row(check, start, "", _STARTING) for check in failure.starting]
    return bisect_left(
        range(len(rows)), True, key=lambda last: not fits(tags | {FAILING_TAG: ";".join(rows[: last + 1])})
    )


def _add_reasons(
    failure: HealthFailure, tags: dict[str, str], named: int, sizes: dict[str, int], fits: _Fits
) -> dict[str, str]:
    """Return `tags`, whose rows were encoded with `named` and `sizes`, with the longest reasons that fit.

    The reasons and the summary share one limit, so the longest text is shortened first. A Japanese character
    takes nine bytes, so a summary that took its room first would leave none for any reason. But no reason
    gets less than it has in `sizes`: an operator's note on a drain stays whole if it fits.
    """
    checks = (*failure.failing, *failure.starting)[:named]
    names = [check.name for check in checks]

    def encode_all(size: int) -> dict[str, str]:
        wanted = {name: max(size, sizes.get(name, 0)) for name in (*sizes, *names)}
        return _encode_summary(failure, size) | {FAILING_TAG: _encode_failing_tag(failure, named, wanted)}

    if complete := _encode_longest(_REASON_SIZES, encode_all, fits):
        return complete
    tags = _add_summary(failure, tags, _MIN_REASON_CHARS, fits)
    too_long = set()  # checks that fail together mostly share their reason
    for check in checks:
        if check.why in too_long:
            continue
        wanted = sizes | {check.name: _MIN_REASON_CHARS}
        table = {FAILING_TAG: _encode_failing_tag(failure, named, wanted)}
        if fits(tags | table):
            tags = tags | table
            sizes = wanted
        else:
            too_long.add(check.why)
    return tags


def _add_summary(failure: HealthFailure, tags: dict[str, str], limit: int, fits: _Fits) -> dict[str, str]:
    """Return `tags` with the longest summary of up to `limit` characters that fits, if any does."""
    if failure.drained is not None and FAILING_TAG not in tags:
        # Peers then take all that follows for the drain's reason.
        limit = min(limit, len(f"{_DRAINED}: {failure.drained}"))
    sizes = range(limit, len(_DRAINED) - 1, -4)
    return _encode_longest(sizes, lambda size: tags | _encode_summary(failure, size), fits) or tags


def _encode_longest(sizes: range, encode: Callable[[int], dict[str, str]], fits: _Fits) -> dict[str, str]:
    """Return the encoding for the first of the descending `sizes` that fits, or no tags."""
    index = bisect_left(sizes, True, key=lambda size: fits(encode(size)))
    return encode(sizes[index]) if index < len(sizes) else {}


def _encode_summary(failure: HealthFailure, size: int) -> dict[str, str]:
    """Return the tag `gossipd.ill` with a summary of at most `size` characters, if the host needs the tag.

    Only the last reason loses its middle. A cut across several checks would give one the cause of another.
    """
    if failure.is_advisory:
        return {}
    summary = f"{_DRAINED}: {failure.why}" if failure.is_only_starting else failure.why
    summary = printable(normalize_text(summary))
    # Each check takes several characters, so the reason of a later one would begin beyond `size`.
    checks = (*failure.failing[:size], *failure.starting[:size])
    for why in dict.fromkeys([*(check.why for check in checks), failure.drained or ""]):
        reason = printable(normalize_text(why))
        head = summary.removesuffix(reason)
        if head != summary and size - len(head) >= _MIN_REASON_CHARS:
            summary = head + shorten_reason(reason, size - len(head))
            break
    return {UNHEALTHY_TAG: f"{failure.since} {printable(summary, MAX_REASON_CHARS)[:size].rstrip(':; ')}"}


def _encode_failing_tag(failure: HealthFailure, named: int, sizes: Mapping[str, int]) -> str:
    """Encode the drain and the first `named` checks, failing before starting ones.

    Only the names in `sizes` get a reason, of at most that many characters.
    """
    start = 0 if failure.is_advisory else failure.since

    def encode_row(check: FailingCheck, *flags: str) -> str:
        reason = shorten_reason(normalize_text(check.why), sizes[check.name]) if check.name in sizes else ""
        return _encode_row(check, start, reason, *flags)

    drained = (
        [] if failure.drained is None else [FailingCheck(_DRAIN_ROW_NAME, failure.since, failure.drained)]
    )
    failing = failure.failing[:named]
    starting = failure.starting[: named - len(failing)]
    overdue = {check.name for check in failure.failing}  # these must not count as starting without a name
    if waiting := [check for check in failure.starting[len(starting) :] if check.name not in overdue]:
        starting += (FailingCheck("", failure.since, affects=_merge_scopes(waiting)),)
    unnamed = failure.failing[named:]
    more = failure.more_failing
    if unnamed and (scope := _merge_scopes(unnamed)) is not None:
        failing += (FailingCheck(OTHER_CHECKS, min(check.since for check in unnamed), affects=scope),)
    else:
        more += len(unnamed)
    rows = [encode_row(check) for check in (*drained, *failing)]
    rows += [encode_row(check, _STARTING) for check in starting]
    if failure.is_restart:
        rows.append(_RESTART_ROW)
    return ";".join([*rows, *([str(more)] if more else [])])


def _encode_row(check: FailingCheck, start: int, reason: str, *flags: str) -> str:
    """Encode a check's row and, if it is limited to some services, the row of its scope."""
    row = ",".join([escape_field(check.name), str(check.since - start), escape_field(reason), *flags])
    if check.affects is None:
        return row
    if check.is_advisory:
        return row if flags else f"{row},{ADVISORY}"
    return f"{row};{','.join([*_SCOPE_ROW, *map(escape_field, check.affects)])}"


def _merge_scopes(checks: Sequence[FailingCheck]) -> tuple[str, ...] | None:
    """Return the union of the checks' scopes, or None if one of them affects the whole host."""
    if any(check.affects is None for check in checks):
        return None
    return tuple(dict.fromkeys(item for check in checks for item in check.affects or ()))


def escape_field(text: str) -> str:
    """Escape the separators of the `gossipd.failing` tag."""
    return text.translate(_ESCAPES)


def parse_health_tags(tags: Mapping[str, str]) -> HealthFailure | None:
    """Parse a record's untrusted health tags, skipping malformed rows. Return None if healthy."""
    timestamp, _, text = tags.get(UNHEALTHY_TAG, "").partition(" ")
    if not _SECONDS.fullmatch(timestamp):
        return build_health_failure(
            [row for row in read_advisory_rows(tags) if not parse_problem_name(row.name)]
        )
    since = int(timestamp)
    reason = printable(normalize_text(text), MAX_REASON_CHARS)
    failing = list[FailingCheck]()
    starting = list[FailingCheck]()
    more = 0
    drained = None
    for (name, *rest), scope in _split_rows(tags.get(FAILING_TAG, "")):
        if scope == () and parse_problem_name(name):
            continue
        offset = rest[0] if rest else name
        if not _SECONDS.fullmatch(offset) or rest[2:] not in ([], [_STARTING]):
            continue
        if rest[2:]:
            starting.append(FailingCheck(name[:_NAME_MAX], since + int(offset), rest[1], scope))
        elif not rest:
            more = int(offset)
        elif name:
            failing.append(FailingCheck(name[:_NAME_MAX], since + int(offset), "".join(rest[1:]), scope))
        else:
            drained = rest[-1] if rest[1:] else ""
    if not (failing or more or starting or drained is not None):
        return parse_health_summary(since, reason)
    is_restart = bool(starting) and _RESTART_ROW in tags[FAILING_TAG].split(";")
    failure = HealthFailure(since, reason, tuple(failing), more, drained, tuple(starting), is_restart)
    if failure.is_only_starting:  # the prefix is for a record without room for rows
        return replace(failure, why=reason.removeprefix(_DRAINED).lstrip(": ") or _STARTING)
    return failure


def _split_rows(text: str) -> list[_Row]:
    """Split and unescape the `gossipd.failing` tag, attaching each scope to its check's row."""
    rows: list[_Row] = []
    for row in text.split(";"):
        fields = [normalize_text(unquote_plus(part)) for part in row.split(",")]
        texts = [printable(field, MAX_REASON_CHARS) for field in fields]
        if rows and tuple(fields[:2]) == _SCOPE_ROW and fields[2:]:
            rows[-1] = rows[-1]._replace(scope=tuple(map(printable, fields[2:])))
        else:
            rows.append(_Row(texts[:3], ()) if fields[3:] == [ADVISORY] else _Row(texts))
    return rows


def read_health_start(tags: Mapping[str, str]) -> int:
    """Return the Unix time from which the rows count. Without `gossipd.ill`, they hold Unix times."""
    timestamp = tags.get(UNHEALTHY_TAG, "").partition(" ")[0]
    return int(timestamp) if _SECONDS.fullmatch(timestamp) else 0


def read_advisory_rows(tags: Mapping[str, str]) -> list[FailingCheck]:
    """Return the advisory checks and the announced problems in a record's untrusted tags."""
    start = read_health_start(tags)
    return [
        FailingCheck(fields[0][:_NAME_MAX], start + int(fields[1]), fields[2], scope)
        for fields, scope in _split_rows(tags.get(FAILING_TAG, ""))
        if scope == () and len(fields) == 3 and fields[0] and _SECONDS.fullmatch(fields[1])
    ]


def parse_health_summary(since: int, why: str) -> HealthFailure:
    """Parse the summary of a record that has no room for `gossipd.failing`.

    Only the first problem is recognised, because its reason may contain any text.
    """
    if why == _DRAINED or why.startswith((f"{_DRAINED}: ", f"{_DRAINED}; ")):
        return HealthFailure(since, why, drained=why[len(_DRAINED) + 2 :])
    subject, _, reason = why.partition(": ")
    name, fails, _ = subject.partition(" fails")
    failing = (FailingCheck(name, since, reason),) if name and fails else ()
    return HealthFailure(since, why, failing, more_failing=0 if failing else 1)

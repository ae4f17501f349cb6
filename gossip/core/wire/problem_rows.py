"""A node's announced problems, as rows in the tag `gossipd.failing` of its record (PROTOCOL.md, section 2).

The rows have the form of advisory checks. But they are no part of the host's `HealthFailure`, which decides
discovery, hooks and rolling deploys. They are added last, in whatever room the rest of the record has left.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from gossip.core.text import normalize_text, shorten_reason
from gossip.core.wire.health_tags import (
    ADVISORY,
    FAILING_TAG,
    MAX_REASON_CHARS,
    UNHEALTHY_TAG,
    FailingCheck,
    escape_field,
    read_advisory_rows,
    read_health_start,
)
from gossip.core.wire.problem_names import UNCONFIRMED, parse_problem_name

_REASON_SIZES: Final = (MAX_REASON_CHARS, 60, 40, 20)
_UNCONFIRMED_MARK: Final = "?"  # stands for that reason if no reasons fit
type _Fits = Callable[[Mapping[str, str]], bool]


def add_problem_rows(
    tags: Mapping[str, str], problems: Sequence[FailingCheck], fits: _Fits
) -> Mapping[str, str]:
    """Return a record's `tags` with the `problems` that fit, the newest first, and then their reasons.

    The older problems have had their alerts, so a record that is full of them must not hide a new one.
    """
    if UNHEALTHY_TAG in tags and FAILING_TAG not in tags:
        return tags  # a reader would take these rows for the host's only failures
    chosen: list[FailingCheck] = []
    for problem in sorted(problems, key=lambda each: -each.since):
        if _has_room(tags, [*chosen, problem], fits):
            chosen.append(problem)
    if not chosen:
        return tags
    return next(filter(fits, (_append_rows(tags, chosen, size) for size in (*_REASON_SIZES, 0))))


def has_room_for_problem(tags: Mapping[str, str], problem: FailingCheck, fits: _Fits) -> bool:
    """Return whether a record's `tags` could have had one more problem, if only without any reasons."""
    rows = tags.get(FAILING_TAG, "").split(";")
    bare = {name: value for name, value in tags.items() if name != FAILING_TAG}
    if checks := ";".join(row for row in rows if not parse_problem_name(row.partition(",")[0])):
        bare[FAILING_TAG] = checks
    return _has_room(bare, [*parse_problem_rows(tags), problem], fits)


def _has_room(tags: Mapping[str, str], problems: Sequence[FailingCheck], fits: _Fits) -> bool:
    """Return whether the problems fit without reasons, also when a restart has made them unconfirmed."""
    return fits(_append_rows(tags, [replace(each, why=UNCONFIRMED) for each in problems], 0))


def _append_rows(tags: Mapping[str, str], problems: Sequence[FailingCheck], size: int) -> dict[str, str]:
    """Return `tags` with a row for each problem, whose reason has at most `size` characters."""
    start = read_health_start(tags)
    rows = [tags[FAILING_TAG]] if FAILING_TAG in tags else []
    for problem in problems:
        if size:
            reason = shorten_reason(normalize_text(problem.why), size)
        else:
            reason = _UNCONFIRMED_MARK if problem.why == UNCONFIRMED else ""
        offset = max(0, problem.since - start)
        rows.append(f"{escape_field(problem.name)},{offset},{escape_field(reason)},{ADVISORY}")
    return {**tags, FAILING_TAG: ";".join(rows)}


def parse_problem_rows(tags: Mapping[str, str]) -> tuple[FailingCheck, ...]:
    """Return the problems in a record's untrusted tags."""
    by_name = {row.name: row for row in read_advisory_rows(tags) if parse_problem_name(row.name)}
    return tuple(
        replace(row, why=UNCONFIRMED) if row.why == _UNCONFIRMED_MARK else row for row in by_name.values()
    )

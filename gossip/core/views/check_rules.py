"""Which of a member's failing health checks count, for a node's `MemberView` and a client's `MemberRow`.

A row's `failing` also lists two kinds of checks that do not make the host unhealthy. An *excused* check has
not passed yet, but the host is still within `health.startup_s`. An *advisory* check causes alerts, but has
no effect on service discovery.
"""

from collections.abc import Sequence
from typing import Protocol


class Check(Protocol):
    """A failing or starting check. `affects` is as in `FailingCheck`."""

    @property
    def name(self) -> str: ...
    @property
    def affects(self) -> tuple[str, ...] | None: ...


class CheckReport[CheckT: Check](Protocol):
    """The fields of a `MemberView` that describe its health checks."""

    @property
    def failing(self) -> Sequence[CheckT]: ...
    @property
    def starting(self) -> Sequence[CheckT]: ...
    @property
    def excused(self) -> Sequence[str]: ...
    @property
    def more_failing(self) -> int: ...


def list_unexcused_checks[CheckT: Check](member: CheckReport[CheckT]) -> tuple[CheckT, ...]:
    """Return the failing checks that alerts and metrics report, including the advisory ones."""
    return tuple(check for check in member.failing if check.name not in member.excused)


def is_failing(member: CheckReport[Check]) -> bool:
    """Return whether a check fails that is neither excused nor advisory. A check without details counts."""
    if not member.failing or member.more_failing:
        return bool(member.more_failing)
    return any(check.affects != () for check in list_unexcused_checks(member))

"""Events for changes in how a node describes itself: its name, its tags and its health."""

from gossip.core import events as ev
from gossip.core.bounded_dict import put_bounded
from gossip.core.membership.table import MemberTable
from gossip.core.problem_events import ProblemAnnounced, ProblemWithdrawn
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.core.wire.problem_names import UNCONFIRMED
from gossip.core.wire.record import Record


class DescriptionEvents:
    """Compare a node's records, and remember which name conflicts were reported."""

    def __init__(self, settings: LiveSettings, table: MemberTable) -> None:
        self._settings = settings
        self._table = table
        self._reported_conflicts: dict[frozenset[Address], bool] = {}

    def compare(self, before: Record | None, record: Record | None, source: str) -> list[ev.Event]:
        """Return events for a changed name, tags or health between two records, and for a name conflict."""
        if record is None:
            return []
        events: list[ev.Event] = []
        known = (before.name, before.tags) if before is not None else ("", {})
        if (record.name, record.tags) != known:
            events.append(
                ev.MemberDescribed(
                    member=record.address,
                    name=record.name,
                    tags=dict(record.tags),
                    source=source,
                    previous_name=None if before is None else before.name,
                    previous_tags=None if before is None else dict(before.tags),
                )
            )
        return [*events, *self.report_name_conflict(record), *health_events(before, record)]

    def report_name_conflict(self, record: Record) -> list[ev.Event]:
        """Return NameConflict if another node has the record's name, once for each pair of nodes."""
        if not record.name:
            return []
        other = next((node for node in self._table.find_by_name(record.name) if node != record.address), None)
        if other is None:
            return []
        pair = frozenset((record.address, other))
        is_new = put_bounded(self._reported_conflicts, pair, True, self._settings.current.gossip.max_members)
        return [ev.NameConflict(record.address, record.name, other)] if is_new else []


def record_name(record: Record | None) -> str | None:
    """Return the name in a record, or None if there is no record or no name."""
    return record.name or None if record is not None else None


def health_events(before: Record | None, record: Record) -> list[ev.Event]:
    """Return the events for what differs between two records in a node's health and announced problems."""
    return [*_compare_health(before, record), *_compare_problems(before, record)]


def _compare_problems(before: Record | None, record: Record) -> list[ev.Event]:
    previous = {each.name: each.why for each in before.problems} if before is not None else {}
    current = {each.name: each for each in record.problems}
    name = record_name(record)
    return [
        *(ProblemWithdrawn(record.address, problem, name) for problem in previous if problem not in current),
        *(
            ProblemAnnounced(record.address, each.name, each.why, each.since, name)
            for each in current.values()
            if each.name not in previous or previous[each.name] == UNCONFIRMED != each.why
        ),
    ]


def _compare_health(before: Record | None, record: Record) -> list[ev.Event]:
    previous = before.actual_health if before is not None else None
    failure = record.actual_health
    if previous == failure:
        return []
    name = record_name(record)
    was_drained = previous is not None and previous.drained is not None
    if failure is not None:
        reasons = {check.name: check.why for check in failure.failing}
        return [
            ev.MemberUnhealthy(
                record.address,
                why=failure.why,
                since=failure.since,
                name=name,
                failing=reasons,
                more_failing=failure.more_failing,
                drained=failure.drained,
                starting={check.name: check.why for check in failure.starting},
                affects=failure.scopes,
                undrained=was_drained and failure.drained is None,
            )
        ]
    assert previous is not None
    unhealthy_s = max(0, record.incarnation_ms // 1000 - previous.since)
    return [ev.MemberHealthy(record.address, unhealthy_s, name, undrained=was_drained)]

"""The problems that members announce (`notify.problems`), as items of this node's list of problems."""

from collections.abc import Iterator, Sequence
from typing import Final

from gossip.common.presentation.outage import find_announced_problems, group_outages
from gossip.common.presentation.outage_text import format_announced_problem
from gossip.common.presentation.problem_text import describe_problem
from gossip.core.wire.problem_names import name_problem, parse_problem_name
from gossip.server.api import Problem, ProblemSeverity
from gossip.server.problems.cluster_state import ClusterState

ANNOUNCED: Final = "member_problem"
OWN_ANNOUNCED: Final = "announced"  # this node no longer finds the problem, but has not withdrawn it yet
_EXPIRING: Final = "certificate_expiring"


def describe_announcements(state: ClusterState) -> Iterator[Problem]:
    """Yield an item for each problem that this node announces, and for each that other members do."""
    announced = find_announced_problems(state.members, state.wall)
    for kind, is_own in ((OWN_ANNOUNCED, True), (ANNOUNCED, False)):
        selected = (each for each in announced if each.host.is_own == is_own)
        for outage in group_outages(selected, state.members, state.tombstones, state.wall):
            name = parse_problem_name(outage.check)
            assert name is not None
            summary = format_announced_problem(outage, name)
            remedy = describe_problem(name).remedy
            severity: ProblemSeverity = "warning" if is_own else "error"
            yield Problem(kind, severity, outage.check, summary, "", remedy, int(outage.since))


def drop_repeated_announcements(problems: Sequence[Problem]) -> list[Problem]:
    """Return `problems` without the announcements of what this node has found itself, with more details.

    Another member's problem is the same only if it is about the same service, log destination or CA.
    """
    found = {name_problem(each.kind, each.subject) for each in problems}
    shared = {name for name in found if (parsed := parse_problem_name(name)) and parsed.subject}
    if any(each.kind in ("certificate", _EXPIRING) for each in problems):  # expired, or about to
        found |= {each.subject for each in problems if each.subject.startswith(name_problem(_EXPIRING))}
    repeated = {OWN_ANNOUNCED: found, ANNOUNCED: shared}
    return [each for each in problems if each.subject not in repeated.get(each.kind, ())]

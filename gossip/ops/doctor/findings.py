"""The results that `doctor` reports."""

from collections.abc import Sequence
from typing import Final, Literal, NamedTuple

from gossip.server.api import Problem
from gossip.server.problems.listing import TOPICS
from gossip.server.problems.own_problems import OTHER_HOSTS
from gossip.server.problems.shortlist import describe_omitted, split_older_losses

type Severity = Literal["ok", "note", "fail"]
_FIX_EVEN_AS_WARNING: Final = ("check_failing", "certificate_expiring", "adversary")
_TOPICS_BY_REASON: Final = {"cluster_mismatch": "cluster", "not_allowed": "allow"}


class Finding(NamedTuple):
    """One result of a check: "ok", a "note", or something to fix ("fail").

    Only a fault has a remedy. A note on a valid configuration has none, and names the setting instead.
    """

    severity: Severity
    topic: str
    message: str
    remedy: str = ""

    def to_json(self) -> dict[str, str]:
        """Return the finding with the keys that `doctor --json` prints."""
        verdict = "mend" if self.severity == "fail" else self.severity
        return {"verdict": verdict, "about": self.topic, "found": self.message, "do": self.remedy}


def report_problem(problem: Problem) -> Finding:
    """Turn one of a node's problems into a finding. Warnings and problems on other hosts become notes.

    There are exceptions: a failing check of this host needs fixing even during a drain or the start-up.
    """
    topic = TOPICS.get(problem.kind, OTHER_HOSTS)
    if problem.kind in ("peer_refused", "seed_failing"):
        topic = _TOPICS_BY_REASON.get(problem.reason, topic)
    is_error_here = problem.severity == "critical" or (problem.severity == "error" and topic != OTHER_HOSTS)
    is_foreign_seed = problem.kind == "seed_failing" and topic == "cluster"
    is_published = problem.kind == "open_to_all" and problem.detail  # an intruder would get traffic
    needs_fixing = is_error_here or is_foreign_seed or is_published or problem.kind in _FIX_EVEN_AS_WARNING
    return Finding("fail" if needs_fixing else "note", topic, problem.message, problem.remedy)


def omit_older_losses(findings: Sequence[Finding], problems: Sequence[Problem]) -> list[Finding]:
    """Return the findings for the text report, in which one note replaces the older of the node's outages."""
    _, older = split_older_losses(problems)
    omitted = {*map(report_problem, older)}
    listed = [each for each in findings if each not in omitted]
    if older:
        listed.append(Finding("note", OTHER_HOSTS, describe_omitted(older, "doctor")))
    return listed

"""The results that `doctor` reports."""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

from gossip.api import Problem

Severity = Literal["ok", "note", "mend"]
_ELSEWHERE: Final = "members"  # the topic of problems on other hosts
_TOPICS: Final = {
    "stopping": "process",
    "internal_error": "process",
    "clock_skew": "clock",
    "certificate": "tls",
    "peer_refused": "tls",
    "seed_failing": "seeds",
    "no_peers": "seeds",
    "no_inbound": "address",
    "source_ip_hidden": "address",
    "unsaved": "disk",
    "log_sink": "log",
    "receiver": "notify",
    "exhaustion": "limits",
    "check_failing": "health",
    "starting": "health",
    "drained": "drain",
    "name_conflict": "names",
}


class Finding(NamedTuple):
    """One result of a check: "ok", a "note", or something to fix ("mend"), with an optional remedy."""

    severity: Severity
    topic: str
    message: str
    remedy: str = ""

    def to_json(self) -> dict[str, str]:
        """Return the finding with the keys that `doctor --json` prints."""
        return {"verdict": self.severity, "about": self.topic, "found": self.message, "do": self.remedy}


def report_problem(problem: Problem) -> Finding:
    """Turn one of a node's problems into a finding. Warnings and problems on other hosts become notes.

    The exception is a failing check of this host: it needs fixing even during a drain or the start-up.
    """
    topic = _TOPICS.get(problem.kind, _ELSEWHERE)
    needs_fixing = (problem.severity != "warning" and topic != _ELSEWHERE) or problem.kind == "check_failing"
    return Finding("mend" if needs_fixing else "note", topic, problem.message, problem.remedy)

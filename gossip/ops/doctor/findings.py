"""The results that `doctor` reports."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, Literal, NamedTuple

from gossip.server.api import Problem

Severity = Literal["ok", "note", "fail"]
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
    "reload_refused": "settings",
    "setting": "settings",
    "hook": "hooks",
    "log_loss": "log",
    "control_socket": "control",
    "service_manager": "systemd",
    "certificate_expiring": "tls",
    "crl_expired": "tls",
    "key_exposed": "keys",
    "open_to_all": "allow",
    "adversary": "adversary",
}
_FIX_EVEN_AS_WARNING: Final = ("check_failing", "certificate_expiring", "adversary")
_TOPICS_BY_REASON: Final = {"cluster_mismatch": "cluster", "not_allowed": "allow"}


class Finding(NamedTuple):
    """One result of a check: "ok", a "note", or something to fix ("fail"), with an optional remedy."""

    severity: Severity
    topic: str
    message: str
    remedy: str = ""

    def to_json(self) -> dict[str, str]:
        """Return the finding with the keys that `doctor --json` prints."""
        verdict = "mend" if self.severity == "fail" else self.severity
        return {"verdict": verdict, "about": self.topic, "found": self.message, "do": self.remedy}


def read_problem(fields: Mapping[str, Any]) -> Problem:
    """Decode an item of `problems` in `status --json`. A newer node may have kinds that are unknown here."""
    return Problem(**{name: value for name, value in fields.items() if name in Problem.__struct_fields__})


def report_problem(problem: Problem) -> Finding:
    """Turn one of a node's problems into a finding. Warnings and problems on other hosts become notes.

    There are exceptions: a failing check of this host needs fixing even during a drain or the start-up.
    """
    topic = _TOPICS.get(problem.kind, _ELSEWHERE)
    if problem.kind in ("peer_refused", "seed_failing"):
        topic = _TOPICS_BY_REASON.get(problem.reason, topic)
    is_error_here = problem.severity == "critical" or (problem.severity == "error" and topic != _ELSEWHERE)
    is_foreign_seed = problem.kind == "seed_failing" and topic == "cluster"
    needs_fixing = is_error_here or is_foreign_seed or problem.kind in _FIX_EVEN_AS_WARNING
    return Finding("fail" if needs_fixing else "note", topic, problem.message, problem.remedy)

"""The names under which a node announces its problems: `gossipd:KIND`, or `gossipd:KIND:SUBJECT`.

A name takes the place of a health check's name, in the record and in alerts. The kinds are those of `status`.
A kind that only a later version knows counts as an advisory check.
"""

import re
from typing import Final, Literal, NamedTuple, cast, get_args

from gossip.core.text import normalize_text, shorten_middle

PROBLEM_PREFIX: Final = "gossipd:"
# The reason of a problem from before a restart that has not lasted again yet. It causes no new alert.
UNCONFIRMED: Final = "not confirmed yet"
_NAME_CHARS_MAX: Final = 64  # as for a check
_COMMON_NAME: Final = r"(?:^|[,+])CN=((?:\\.|[^,+])+)"  # in a distinguished name (RFC 4514)

AnnouncedKind = Literal[
    "service_unhealthy",
    "service_fallback",
    "fallback_broken",
    "unsaved",
    "internal_error",
    "certificate_expiring",
    "log_sink",
    "log_loss",
    "receiver",
    "reload_refused",
]
_KINDS_WITH_SUBJECT: Final = (
    "service_unhealthy",
    "service_fallback",
    "fallback_broken",
    "certificate_expiring",
    "log_sink",
    "log_loss",
    "receiver",
)


class ProblemName(NamedTuple):
    """A parsed name. `subject` is a service, a destination, a CA or "", and is untrusted."""

    kind: AnnouncedKind
    subject: str

    @property
    def is_about_ca(self) -> bool:
        """Whether a CA's certificate is about to expire. That of the node itself has no subject."""
        return self.kind == "certificate_expiring" and bool(self.subject)


def name_problem(kind: str, subject: str = "") -> str:
    """Return the name for a problem. Nodes that have the same problem give it the same name."""
    name = PROBLEM_PREFIX + kind
    if kind not in _KINDS_WITH_SUBJECT or not subject:
        return name
    if kind == "certificate_expiring" and (found := re.search(_COMMON_NAME, subject)):
        subject = found[1]  # the rest is long, and the same for all CAs of an organisation
    return f"{name}:{shorten_middle(normalize_text(subject), _NAME_CHARS_MAX - len(name) - 1)}"


def parse_problem_name(name: str) -> ProblemName | None:
    """Return the kind and subject in a problem's name, or None if `name` is that of a health check."""
    if not name.startswith(PROBLEM_PREFIX):
        return None
    kind, _, subject = name.removeprefix(PROBLEM_PREFIX).partition(":")
    return ProblemName(cast(AnnouncedKind, kind), subject) if kind in get_args(AnnouncedKind) else None

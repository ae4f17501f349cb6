"""The words for each kind of announced problem. A record has only the kind, a subject and a reason."""

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from gossip.core.text import printable
from gossip.core.wire.problem_names import AnnouncedKind, ProblemName

_SUBJECT_CHARS_MAX: Final = 64


class ProblemText(NamedTuple):
    """What is wrong, what to do, and what is true once the problem has ended. Each follows a host's name."""

    trouble: str
    remedy: str
    recovery: str


_TEMPLATES: Final[Mapping[AnnouncedKind, ProblemText]] = {
    "service_unhealthy": ProblemText(
        "service {} has no healthy instance",
        "repair the instances or the connection to them, or demote all but one if they compete; "
        "`gossipd services --on HOST` shows which",
        "service {} no longer lacks a healthy instance",
    ),
    "service_fallback": ProblemText(
        "service {} depends on its fallback check for hosts that left, or has lost them",
        "start gossipd on the hosts that left, or run `gossipd retire NAME` for each that will not return",
        "service {} no longer depends on its fallback check for hosts that left",
    ),
    "fallback_broken": ProblemText(
        "the fallback check of service {} fails on healthy instances",
        "correct the service's fallback_check, as with #name=HOST for a virtual host, or open the port",
        "the fallback check of service {} no longer fails",
    ),
    "unsaved": ProblemText(
        "gossipd cannot save its state",
        "free disk space, or repair the disk or the permissions",
        "gossipd can save its state again",
    ),
    "internal_error": ProblemText(
        "gossipd is malfunctioning",
        "keep the log for a bug report, and restart the node",
        "gossipd is working again",
    ),
    "certificate_expiring": ProblemText(
        "the node's certificate is about to expire",
        "replace the certificate, and run `gossipd reload` on that host",
        "the node's certificate is no longer about to expire",
    ),
    "log_sink": ProblemText(
        "{} is not accepting log events",
        "repair that destination, or correct log.sinks",
        "{} no longer refuses log events",
    ),
    "log_loss": ProblemText(
        "log events for {} were lost",
        "repair that destination; the node's log has the details",
        "log events for {} are no longer being lost",
    ),
    "receiver": ProblemText(
        "the receiver {} is not getting alerts",
        "repair that receiver or correct notify.urls, then run `gossipd reload`",
        "the receiver {} no longer fails",
    ),
    "reload_refused": ProblemText(
        "the latest reload was refused, so a restart may fail",
        "correct the error that `gossipd status --on HOST` shows, and reload that host",
        "the settings load again",
    ),
}
_EXPIRING_CA: Final = ProblemText(
    "the certificate of the CA {} is about to expire",
    "renew that CA's certificate in tls.ca or tls.cert, and run `gossipd reload`, on every host that has it",
    "the certificate of the CA {} is no longer about to expire",
)


def describe_problem(name: ProblemName, escape: Callable[[str, int], str] = printable) -> ProblemText:
    """Return the words for a problem. `escape` makes its subject safe to show."""
    subject = escape(name.subject, _SUBJECT_CHARS_MAX)
    templates = _EXPIRING_CA if name.is_about_ca else _TEMPLATES[name.kind]
    return ProblemText(*(template.format(subject) for template in templates))

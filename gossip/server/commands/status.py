"""The output of `status`: what an operator asks first about a node, and then the node's problems."""

from collections import Counter
from collections.abc import Callable, Sequence

import msgspec

from gossip.common.config.lint import find_setting_warnings
from gossip.common.presentation import member_text
from gossip.common.presentation.member_text import Label
from gossip.common.presentation.outage import Outage, OutageKind
from gossip.common.presentation.outage_text import format_outage
from gossip.common.presentation.phrases import escape_text, format_duration
from gossip.common.util.slices import in_slices
from gossip.common.util.tables import align_columns
from gossip.core.settings import resolve_health_checks
from gossip.core.text import format_count
from gossip.core.views.models import MemberView, round_seconds
from gossip.server.api import NodeApi, Problem
from gossip.server.commands import as_json, as_text
from gossip.server.commands.as_text import StyledLine
from gossip.server.commands.overview import local_name
from gossip.server.problems.cluster_state import ClusterState, read_cluster_state
from gossip.server.problems.listing import find_host_problems, list_problems
from gossip.server.problems.shortlist import describe_omitted, split_older_losses
from gossip.version import __version__


def is_ready(node: NodeApi) -> bool:
    """Return whether the node is ready, as /readyz would answer. Never blocks."""
    return all(each.severity != "critical" for each in node.own_problems())


_NOTABLE_ALLOWANCE_S = 1.0


def format_status(node: NodeApi, state: ClusterState) -> list[str]:
    """Format `status`: labelled lines about the node, the number of problems, and a line for each."""
    status = node.status()
    problems = list_problems(node, find_host_problems(state))
    name = escape_text(local_name(node))
    identity = [name, str(status.own.address), f"state {status.own.state}", f"round {status.round}"]
    identity += as_text.format_lab_modes(status.strategy, status.trust)
    members = f"{format_count(len(state.members), 'member', 'members')} ({_format_counts(state.members)})"
    rows = [
        ("node", ", ".join(filter(None, identity))),
        ("version", __version__),
        ("ready", "yes" if is_ready(node) else "no"),
        ("encryption", _describe_encryption(node)),
        ("cluster", ", ".join(filter(None, [members, _format_counts(state.tombstones)]))),
    ]
    rows += [("role", escape_text(f"check {name} {role}")) for name, role in node.checks.roles.items()]
    if status.allowance_s > _NOTABLE_ALLOWANCE_S:
        extra = f"{status.allowance_s:.1f} s"
        rows.append(
            ("overload", f"short of CPU: waits an extra {extra} before declaring a silent member dead")
        )
    rows.append(("problems", str(len(problems) or "none")))
    first, *others = align_columns(rows)
    heading = StyledLine(first, "" if status.strategy is None else as_text.BAD)
    listed, omitted = split_older_losses(problems)
    lines = [heading, *others, *(_format_problem(each, state.wall) for each in listed)]
    if omitted:
        lines.append(f"  {describe_omitted(omitted, 'status')}")
    return lines


def _format_counts(views: Sequence[MemberView]) -> str:
    """Format the number of hosts in each condition: `3 healthy, 1 drained`."""
    counts = _count_by_health(views, member_text.format_label)
    return ", ".join(f"{number} {health}" for health, number in counts.items())


def _count_by_health(views: Sequence[MemberView], word_of: Callable[[Label], str]) -> dict[str, int]:
    """Count current or former members by the word for their condition, the healthy ones first."""
    words = Counter(word_of(member_text.describe_condition(view).label) for view in in_slices(views))
    order = map(word_of, (Label.HEALTHY, *Label))
    return {word: words[word] for word in order if word in words}


def _describe_encryption(node: NodeApi) -> str:
    """Say whether gossip is encrypted, and with which kind of credential."""
    tls = node.config.current.tls
    if tls.mode == "off":
        return "off"
    credential = "certificates" if tls.cert else "a cluster secret"
    if tls.mode == "require":
        return f"on, with {credential}"
    plaintext = format_count(len(node.plaintext_members() or ()), "member uses", "members use")
    return f"optional, with {credential}; {plaintext} plain text"


def _format_problem(problem: Problem, wall: float) -> StyledLine:
    """Format a problem as one line: its severity, its age, what is wrong, and the remedy."""
    age = "" if problem.since is None else f" ({format_duration(max(0.0, wall - problem.since))})"
    text = f"  {problem.severity}{age}: {member_text.end_sentence(problem.message)} Fix: {problem.remedy}"
    return StyledLine(text, as_text.SUSPECT if problem.severity == "warning" else as_text.BAD)


def status_fields(node: NodeApi, state: ClusterState | None) -> as_json.JsonObject:
    """Return the object of `status --json`. Without `state`, leave out what depends on the members."""
    status = node.status()
    settings = node.config.current
    plaintext = node.plaintext_members()
    checks = resolve_health_checks(settings.checks, settings.health)
    problems = list_problems(node, [] if state is None else find_host_problems(state))
    outages: Sequence[Outage] = ()
    health = None
    if state is not None:
        outages = [each for each in state.outages if each.kind != OutageKind.ABSENT]
        if any(view.starting for view in state.members):
            outages = read_cluster_state(node, state.wall).outages  # with the checks that are starting
        health = _count_by_health([*state.members, *state.tombstones], member_text.format_label_key)
    return {
        **as_json.entry_fields(status.own),
        "members": status.members,
        "blacklisted": status.blacklisted,
        "strategy": status.strategy,
        "round": status.round,
        "trust": status.trust,
        "name": local_name(node) or None,
        "version": __version__,
        "is_ready": is_ready(node),
        "tls_mode": settings.tls.mode,
        "health": health,
        "problems": msgspec.to_builtins(problems),
        "setting_warnings": [*find_setting_warnings(settings, is_typed=node.config.is_typed)],
        "is_called": status.is_reachable,
        "is_cut_off": status.is_partitioned,
        "clock_ahead_s": round_seconds(status.clock_ahead_s),
        "allowance_s": round(status.allowance_s, 3),
        "failing_sinks": node.failing_sinks,
        "failing_receivers": node.failing_receivers,
        "checks": [*checks],
        "advisory_checks": [name for name, check in checks.items() if check.affects == ()],
        "check_results": {**node.checks.results},
        "roles": msgspec.to_builtins(node.checks.roles),
        "redirected_checks": {
            name: each.text for name, each in node.checks.remarks.items() if each.kind == "redirect"
        },
        "unsaved": node.save_error or None,
        "secrets": node.secrets,
        "refused": node.certificate_problem(),
        "refused_by": {str(peer): reason for peer, reason in node.refused_by.items()},
        "in_plain_text": None if plaintext is None else [*map(str, plaintext)],
        "outages": [
            {
                "is": each.kind,
                "service": each.check or None,
                "place": each.failure_domain or None,
                "since": int(each.since),
                "why": each.reason,
                "machines": [view.address for view in each.hosts],
                "sentence": format_outage(each),
            }
            for each in in_slices(outages)
        ],
    }

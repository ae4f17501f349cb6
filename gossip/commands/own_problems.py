"""The wording and the remedy of each problem that a node can have itself.

`gossip.monitoring.problem_tracker` detects these problems. `doctor` also calls `describe_faults` with the
status of a node of an older version, which has no list of problems.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from gossip.api import Problem
from gossip.commands.as_text import REJECTION_REASONS, escape_text, format_clock_skew
from gossip.config.sinks import is_local_sink
from gossip.core.wire.address import Address
from gossip.presentation.member_text import format_failure_cause
from gossip.util.program import default_program_command, manual_page_reference

SET_CLOCK: Final = "with NTP; check `chronyc tracking` or `timedatectl`"
HIDDEN_SOURCE_REMEDY: Final = "if NAT, a proxy or a sidecar hides source IPs, set gossip.trust_advertised"
_SAME_SECRET: Final = "start both nodes with the same secret file (--secret FILE)"
_COPY_SECRET: Final = "copy the cluster's secret to this host, then `reload` or start with --secret"
# By the reason of a failed request.
_JOIN_REMEDIES: Final = {
    "refused": "start gossipd on that host, or correct the address and port in node.join",
    "timeout": "check that the host is up, and that no firewall blocks the port",
    "unreachable": "check that the host is up, the route to it, and that no firewall rejects the port",
    "reset": "check that the port belongs to gossipd, and not to another program",
    "cluster_mismatch": "set the same node.cluster on both nodes",
    "tls_other_secret": _COPY_SECRET,
    "tls_required": _COPY_SECRET,
    "tls_plain_peer": _SAME_SECRET,
}


def quote_command(arguments: str) -> str:
    """Return a subcommand of this program in backquotes, for a remedy."""
    return f"`{default_program_command()} {arguments}`"


def find_join_remedy(reason: str) -> str:
    """Return what to do about a seed that failed for `reason`, a code as in `pull_failed`."""
    if reason in _JOIN_REMEDIES:
        return _JOIN_REMEDIES[reason]
    if reason.startswith("tls_"):
        return f"check the certificates and clocks of both hosts: {manual_page_reference('SECURITY.md')}"
    return f"check the entry in node.join: {manual_page_reference('TROUBLESHOOTING.md')}"


def _describe_cause(reason: str, detail: str | None) -> str:
    """Say why a connection or a request failed, given the `reason` and `detail` of an event."""
    if reason == "tls_other_secret":  # the detail names a secret only by its fingerprint
        return "that node has a different secret"
    return escape_text(detail or REJECTION_REASONS.get(reason) or format_failure_cause(reason))


def describe_failed_seed(name: str, reason: str, detail: str | None) -> Problem:
    """Describe an entry of `node.join` that leads to no member. The arguments are those of `JoinFailed`."""
    why = _describe_cause(reason, detail)
    summary = f"This node cannot join its seed {escape_text(name)}"
    return Problem("seed_failing", "warning", name, summary, why, find_join_remedy(reason))


def describe_no_peers(own: Address, tls_error: str, *, had_peers: bool) -> Problem:
    """Describe a node that has seeds but no member that replies, while none of the seeds has failed."""
    summary = "This node has lost all its peers" if had_peers else "This node has not joined yet"
    remedy = f"if this lasts, run {quote_command('doctor')}, which tests the seeds"
    return Problem("no_peers", "critical", str(own), summary, escape_text(tls_error), remedy)


def describe_no_inbound(own: Address, tls_error: str = "") -> Problem:
    """Describe a node that can connect to its peers, but to which none connects."""
    remedy = (
        f"open TCP port {own.port} in this host's firewall, and check that {own} is the right address; "
        f"{HIDDEN_SOURCE_REMEDY} on the peers"
    )
    if tls_error:
        remedy = f"check the secrets and certificates: {manual_page_reference('SECURITY.md')}"
    summary = "No member connects to this node"
    detail = escape_text(tls_error) or f"its port {own.port} seems closed to them"
    return Problem("no_inbound", "critical", str(own), summary, detail, remedy)


def describe_skewed_clock(own: Address, ahead_s: float) -> Problem:
    """Describe a clock that is so far off that peers reject the node."""
    remedy = f"set the clock {SET_CLOCK}"
    summary = "This host's clock is wrong"
    detail = format_clock_skew(ahead_s, subject="it")
    return Problem("clock_skew", "critical", str(own), summary, detail, remedy)


def describe_invalid_certificate(own: Address, why: str) -> Problem:
    """Describe a certificate that has expired or is not valid yet."""
    remedy = f"run `reload` if the certificate files have changed: {manual_page_reference('SECURITY.md')}"
    return Problem("certificate", "critical", str(own), "Peers reject this node's certificate", why, remedy)


def describe_stopping(own: Address) -> Problem:
    """Describe a node that has been asked to stop."""
    remedy = "start it again when it has exited"
    return Problem("stopping", "critical", str(own), "This node is stopping", "", remedy)


def describe_internal_error(own: Address, why: str) -> Problem:
    """Describe a node that fails its liveness check."""
    remedy = "keep the log for a bug report, and restart the node"
    return Problem("internal_error", "error", str(own), "This node is malfunctioning", why, remedy)


def describe_exhaustion(resource: str) -> Problem:
    """Describe a resource that has run out, named as in `shortage_began`."""
    lacking, remedy = {
        "disk": ("disk space", "free disk space"),
        "descriptors": ("file descriptors", "raise the service's LimitNOFILE, or `ulimit -n`"),
        "control_clients": ("slots on its control socket", "close clients, or raise control.max_clients"),
    }.get(resource, (resource, f"free {resource} on this host, or raise the service's limit"))
    return Problem("exhaustion", "error", resource, f"This node has run out of {lacking}", "", remedy)


def describe_tls_refusal(client_ip: str, reason: str, detail: str) -> Problem:
    """Describe a client whose TLS handshake this node refuses. The arguments are those of `TlsRefused`."""
    is_about_secret = reason in ("tls_other_secret", "tls_plain_caller")
    remedy = _SAME_SECRET if is_about_secret else find_join_remedy(reason)
    summary = f"This node refuses connections from {client_ip}"
    remedy = f"if that is a node of this cluster, {remedy}"
    return Problem("peer_refused", "warning", client_ip, summary, _describe_cause(reason, detail), remedy)


def describe_hidden_source(peer: Address, client_ip: str) -> Problem:
    """Describe a peer that this node refuses, because it connects from an IP other than its own."""
    summary = f"This node refuses connections from {peer}"
    detail = f"they arrive from another IP, {client_ip}"
    remedy = f"{HIDDEN_SOURCE_REMEDY} on this node; otherwise correct node.advertise on that peer"
    return Problem("source_ip_hidden", "warning", str(peer), summary, detail, remedy)


def describe_faults(
    save_error: str, failing_sinks: Mapping[str, str], failing_receivers: Mapping[str, str]
) -> Iterator[Problem]:
    """Describe the destinations that the node cannot write to. The arguments are as in `NodeApi`."""
    if save_error:
        summary = "This node cannot save its state, so a restart would undo changes"
        remedy = "free disk space or fix the permissions; the node retries automatically"
        yield Problem("unsaved", "error", "node.data_dir", summary, escape_text(save_error), remedy)
    for sink, why in failing_sinks.items():
        page = manual_page_reference("LOGGING.md")
        remedy = f"fix the collector or log.sinks; until then events wait in the spool: {page}"
        if is_local_sink(sink):
            remedy = "free disk space or log elsewhere; until then events are lost"
        yield Problem("log_sink", "error", sink, f"{sink} is not accepting events", why, remedy)
    for name, why in failing_receivers.items():
        test = quote_command("notify --test")
        remedy = f"fix the receiver or notify.urls, confirm with {test}, then run `reload` to clear this"
        summary = f"The latest alert to {name} was not delivered"
        yield Problem("receiver", "error", name, summary, escape_text(why), remedy)

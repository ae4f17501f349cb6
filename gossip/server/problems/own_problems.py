"""The kind, the wording and the remedy of each problem that a node can have itself.

`status`, `doctor`, `--check-config` and the warnings at a start all take them from here. A new problem needs
a row in `OWN_TOPICS`, a function, and a caller that detects it: `tracker.py`, `security.py` or a feature.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from gossip.common.config.checks import parse_fallback_check
from gossip.common.config.loader import advertised_address, get_setting_value
from gossip.common.config.sinks import is_local_sink
from gossip.common.presentation.member_text import format_failure_cause
from gossip.common.presentation.phrases import REJECTION_REASONS, escape_cause, escape_text, format_clock_skew
from gossip.common.presentation.problem_text import describe_problem
from gossip.common.util.program import adapt_references, manual_page_reference
from gossip.core.events import CLOCK_AHEAD, Event, PullFailed
from gossip.core.redaction import format_setting
from gossip.core.settings import SettingDifference, Settings
from gossip.core.text import printable
from gossip.core.user_messages import describe_rejection
from gossip.core.wire.address import Address, is_loopback
from gossip.core.wire.problem_names import ProblemName
from gossip.server.api import Problem
from gossip.server.log.daemon_events import KeyExposed
from gossip.server.net.tls.events import TlsCertificateExpiring, TlsCrlExpired
from gossip.server.problems import remedies
from gossip.server.problems.remedies import HIDDEN_SOURCE_REMEDY, LISTEN_REMEDY, SET_CLOCK, quote_command

OTHER_HOSTS: Final = "members"
# Each kind, with the topic under which `doctor` lists it. Both are released strings.
OWN_TOPICS: Final = {
    "stopping": "process",
    "internal_error": "process",
    "clock_skew": "clock",
    "certificate": "tls",
    "peer_refused": "tls",
    "credential_refused": "tls",
    "seed_failing": "seeds",
    "no_peers": "seeds",
    "discovery_waiting": "seeds",
    "no_inbound": "address",
    "source_ip_hidden": "address",
    "unsaved": "disk",
    "log_sink": "log",
    "receiver": "notify",
    "exhaustion": "limits",
    "reload_refused": "settings",
    "restart_needed": "settings",
    "setting": "settings",
    "fallback_broken": "fallback",
    "hook": "hooks",
    "log_loss": "log",
    "control_socket": "control",
    "service_manager": "systemd",
    "certificate_expiring": "tls",
    "crl_expired": "tls",
    "key_exposed": "keys",
    "open_to_all": "allow",
    "adversary": "adversary",
    "record_rejected": OTHER_HOSTS,
}
_NO_INBOUND = "No member connects to this node"
_DISCOVERY_SETTINGS = ("http.listen", "dns.listen", "hooks.run")
_SETTINGS_TEXT_MAX = 1000  # a message about a setting has its file, its value and what was expected


def _describe_cause(reason: str, detail: str | None) -> str:
    """Say why a connection or a request failed, given the `reason` and `detail` of an event."""
    if reason == "tls_other_secret":  # the detail names a secret only by its fingerprint
        return "that node has a different secret"
    return escape_cause(detail or REJECTION_REASONS.get(reason) or format_failure_cause(reason))


def describe_failed_seed(name: str, reason: str, detail: str | None) -> Problem:
    """Describe an entry of `node.join` that leads to no member. The arguments are those of `JoinFailed`."""
    why = _describe_cause(reason, detail)
    summary = f"This node cannot join its seed {escape_text(name)}"
    remedy = remedies.find_join_remedy(reason, name)
    if detail == CLOCK_AHEAD:
        remedy = f"set the clocks of both hosts {remedies.SET_CLOCK}"
    return Problem("seed_failing", "warning", name, summary, why, remedy, reason=reason)


def describe_no_peers(own: Address, tls_failure: PullFailed | None, *, had_peers: bool) -> Problem:
    """Describe a node that has seeds but no member that replies, while none of the seeds has failed."""
    summary = "This node has lost all its peers" if had_peers else "This node has not joined yet"
    detail = ""
    remedy = f"if this lasts, run {quote_command('doctor')}, which tests the seeds"
    if tls_failure is not None:
        detail = escape_cause(tls_failure.detail or tls_failure.reason)
        remedy = remedies.find_peer_remedy(tls_failure.reason)
    return Problem("no_peers", "critical", str(own), summary, detail, remedy)


def describe_waiting_discovery(why: str, *, is_blocked: bool) -> Problem:
    """Describe a node that declines discovery queries, because its member list is incomplete.

    `is_blocked` means that the node cannot join, and that another problem gives the cause.
    """
    action = "wait"
    if is_blocked:
        why = "this node cannot join its cluster"
        action = "correct the cause of the failed join"
    remedy = f"{action}; meanwhile, clients get 503 or SERVFAIL and keep their lists"
    return Problem(
        "discovery_waiting", "warning", "discovery", "Discovery is waiting", escape_cause(why), remedy
    )


def describe_loopback_listener(own: Address) -> Problem:
    """Describe a node on loopback whose peers are on other hosts."""
    detail = "it listens on a loopback address, and its peers are on other hosts"
    return Problem("no_inbound", "critical", str(own), _NO_INBOUND, detail, LISTEN_REMEDY, reason="loopback")


def describe_refusal_by_peer(own: Address, peer: Address, reason: str) -> Problem:
    """Describe a node whose stream `peer` has refused, for a reason that `find_refusal_remedy` knows."""
    detail = f"{peer} refuses it, because {describe_rejection(reason)}"
    remedy = remedies.find_refusal_remedy(reason)
    return Problem("no_inbound", "critical", str(own), _NO_INBOUND, detail, remedy, reason=reason)


def describe_refused_credential(peer: Address, reason: str, detail: str | None) -> Problem:
    """Describe a peer that refuses this node's certificate. The arguments are those of `PullFailed`."""
    summary = f"{peer} refuses this node's credential"
    why = _describe_cause(reason, detail)
    remedy = remedies.find_remedy(reason)
    return Problem("credential_refused", "warning", str(peer), summary, why, remedy, reason=reason)


def describe_no_inbound(own: Address, tls_error: str = "") -> Problem:
    """Describe a node that can connect to its peers, but to which none connects for no known cause."""
    remedy = (
        f"open TCP port {own.port} in this host's firewall, and check that {own} is the right address; "
        f"{HIDDEN_SOURCE_REMEDY} on the peers"
    )
    if tls_error:
        remedy = f"check the secrets and certificates: {manual_page_reference('SECURITY.md')}"
    detail = escape_cause(tls_error) or f"its port {own.port} seems closed to them"
    return Problem("no_inbound", "critical", str(own), _NO_INBOUND, detail, remedy)


def describe_skewed_clock(own: Address, ahead_s: float) -> Problem:
    """Describe a clock that is so far off that peers reject the node."""
    remedy = f"set the clock {SET_CLOCK}"
    summary = "This host's clock is wrong"
    detail = format_clock_skew(ahead_s, subject="it")
    return Problem("clock_skew", "critical", str(own), summary, detail, remedy)


def describe_invalid_certificate(own: Address, why: str) -> Problem:
    """Describe a certificate that has expired or is not valid yet."""
    page = manual_page_reference("SECURITY.md")
    remedy = f"run {quote_command('reload')} if the certificate files have changed: {page}"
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


def describe_refused_peer(who: str, reason: str, detail: str | None = None) -> Problem:
    """Describe an IP or a node that this node refuses. `reason` and `detail` are those of the event."""
    summary = f"This node refuses connections from {who}"
    remedy = f"if that is a node of this cluster, {remedies.find_peer_remedy(reason)}"
    return Problem(
        "peer_refused", "warning", who, summary, _describe_cause(reason, detail), remedy, reason=reason
    )


def describe_hidden_source(peer: Address, client_ip: str) -> Problem:
    """Describe a peer that this node refuses, because it connects from an IP other than its own."""
    summary = f"This node refuses connections from {peer}"
    detail = f"they arrive from another IP, {client_ip}"
    remedy = f"{HIDDEN_SOURCE_REMEDY} on this node; otherwise correct node.advertise on that peer"
    if peer.is_loopback and not is_loopback(client_ip):
        summary = f"This node refuses connections from {client_ip}"
        detail = f"the node there advertises the loopback address {peer}"
        remedy = f"on that host, {LISTEN_REMEDY}"
    return Problem("source_ip_hidden", "warning", str(peer), summary, detail, remedy, reason="forged_address")


def describe_rejected_record(peer: Address, why: str) -> Problem:
    """Describe a member whose own record is invalid."""
    summary = f"The name, tags and health of {peer} are ignored"
    remedy = "find out which program runs at that address, and upgrade or restart it"
    return Problem("record_rejected", "warning", str(peer), summary, escape_cause(why), remedy)


def describe_refused_reload(why: str) -> Problem:
    """Describe settings or TLS files that the node could not load again."""
    summary = "The latest reload was refused, so a restart may fail"
    remedy = f"correct the error, then run {quote_command('reload')}"
    return Problem("reload_refused", "error", "settings", summary, printable(why, _SETTINGS_TEXT_MAX), remedy)


def describe_waiting_change(change: SettingDifference) -> Problem:
    """Describe a setting that a reload has read, but could not apply."""
    key, running, wanted = change
    detail = f"it was changed from {format_setting(running)} to {format_setting(wanted)}"
    remedy = f"restart the node, or undo the change and run {quote_command('reload')}"
    summary = f"{key} needs a restart"
    return Problem("restart_needed", "warning", key, summary, printable(detail, _SETTINGS_TEXT_MAX), remedy)


def describe_setting_warning(number: int, warning: str) -> Problem:
    """Describe the warning with this position in `ConfigApi.warnings`."""
    detail = printable(warning, _SETTINGS_TEXT_MAX)
    remedy = f"unless this is intended, correct the setting; {quote_command('reload')} applies the change"
    return Problem("setting", "warning", f"warning {number}", "A setting looks wrong", detail, remedy)


def describe_broken_fallback(service: str, url: str, why: str) -> Problem:
    """Describe the fallback check `url`, which fails on healthy instances."""
    summary = f"The fallback check of service {service} fails on healthy instances"
    remedy = "let this host reach the instances' port"
    has_own_port = "{address}" not in url
    if has_own_port:
        remedy = "let this host reach the check's port on the instances' hosts"
    check = parse_fallback_check(url)
    if check.kind != "tcp" or has_own_port:
        remedy = f"correct services.{service}.fallback_check, or {remedy}"
        if check.kind != "tcp" and not check.server_name:
            remedy = (
                f"if the application expects its public name, add #name=HOST to the URL; otherwise {remedy}"
            )
    return Problem("fallback_broken", "error", service, summary, escape_cause(why), remedy)


def describe_failing_hook(hook: str, on: str, why: str) -> Problem:
    """Describe a hook whose latest run, for the event `on`, failed."""
    summary = f"Hook {escape_text(hook)} failed on {escape_text(on)}"
    remedy = f"fix the program; its next successful run or {quote_command('reload')} clears this"
    return Problem("hook", "warning", hook, summary, escape_cause(why), remedy)


def describe_overloaded_hook(hook: str) -> Problem:
    """Describe a hook that has missed events because its queue was full."""
    summary = f"Hook {escape_text(hook)} is missing events"
    remedy = "make the program faster, or raise hooks.queue_max"
    return Problem("hook", "warning", hook, summary, "its queue is full", remedy)


def describe_log_loss(destination: str, why: str, remedy: str) -> Problem:
    """Describe a log destination that has recently missed events."""
    return Problem("log_loss", "error", destination, f"Events for {destination} are being lost", why, remedy)


def describe_unsaved_offset(sink: str, why: str) -> Problem:
    """Describe a collector whose position in the spool cannot be saved."""
    summary = f"This node cannot save its position in the spool, so a restart would send {sink} duplicates"
    reason = remedies.find_disk_reason(why)
    remedy = remedies.DISK_REMEDIES.get(reason, "free disk space or fix the spool's permissions")
    return Problem("unsaved", "error", sink, summary, escape_cause(why), remedy, reason=reason)


def describe_missing_control_socket(why: str) -> Problem:
    """Describe a node that could not open its control socket at the default path."""
    summary = "This node has no control socket, so commands cannot reach it"
    remedy = 'set control.socket to a usable path, or to "" for none, and restart the node'
    return Problem("control_socket", "warning", "control.socket", summary, escape_cause(why), remedy)


def describe_unreachable_manager(path: str, why: str) -> Problem:
    """Describe a service manager that does not accept the node's messages."""
    summary = "The service manager does not accept this node's status and watchdog messages"
    remedy = "make the socket in NOTIFY_SOCKET available to the node, or unset the variable"
    return Problem("service_manager", "warning", path, summary, escape_cause(why), remedy)


def describe_tls_warning(event: Event, own_subject: str | None) -> Problem | None:
    """Describe the problem with the node's TLS files that `event` warns about, if it does.

    `own_subject` is that of the node's certificate, if known. Any other certificate is a CA's.
    """
    match event:
        case TlsCertificateExpiring(subject, not_after):
            summary = f"The certificate of {escape_text(subject)} expires on {not_after}"
            action = "replace the certificate"
            if own_subject not in (None, subject):
                action = describe_problem(ProblemName("certificate_expiring", subject)).remedy
            remedy = f"{action}: {manual_page_reference('SECURITY.md')}"
            return Problem("certificate_expiring", "warning", subject, summary, "", remedy)
        case TlsCrlExpired(issuer, next_update):
            summary = f"The CRL of {escape_text(issuer)} expired on {next_update}"
            remedy = f"issue a new CRL for tls.crl: {manual_page_reference('SECURITY.md')}"
            return Problem("crl_expired", "error", issuer, summary, "", remedy)
    return None


def describe_exposed_key(key: KeyExposed) -> Problem:
    """Describe a key file that is not private."""
    summary = f"Every user on this host can read {printable(key.path)}"
    detail = f"it has the credential for {key.setting}"
    return Problem("key_exposed", "error", key.path, summary, detail, key.remedy)


def describe_open_node(
    settings: Settings, without_secret: Sequence[str] = (), *, is_program: bool = False
) -> Problem:
    """Describe a node that admits any host. `without_secret` are members known to lack the node's secret."""
    summary = "Anyone who can reach this node can become a member"
    outputs = " and ".join(key for key in _DISCOVERY_SETTINGS if get_setting_value(settings, key))
    detail = outputs and f"an intruder would be published to other programs through {outputs}"
    if settings.tls.cert and settings.tls.mode == "off":
        remedy = 'remove tls.mode = "off", which disables the certificates'
    elif not settings.tls.secret:
        remedy = adapt_references(
            remedies.SECURE_PROGRAM_REMEDY if is_program else remedies.SECURE_CLUSTER_REMEDY
        )
    elif without_secret:
        remedy = f"install the secret on {', '.join(without_secret)}"
    else:
        remedy = 'once all nodes have the secret, change tls.mode from "prefer" to "require" on every node'
    return Problem("open_to_all", "warning", str(advertised_address(settings)), summary, detail, remedy)


def describe_adversary(strategy: str) -> Problem:
    """Describe a node that attacks its peers."""
    summary = f"Adversarial gossip is on, with the attack {strategy}"
    remedy = "set adversary.on = false unless this is a test"
    return Problem("adversary", "warning", strategy, summary, "", remedy)


def describe_faults(
    save_error: str, failing_sinks: Mapping[str, str], failing_receivers: Mapping[str, str]
) -> Iterator[Problem]:
    """Describe the destinations that the node cannot write to. The arguments are as in `NodeApi`."""
    if save_error:
        summary = "This node cannot save its state, so a restart would undo changes"
        reason = remedies.find_disk_reason(save_error)
        action = remedies.DISK_REMEDIES.get(reason, "free disk space or fix the permissions")
        remedy = f"{action}; the node retries automatically"
        yield Problem(
            "unsaved", "error", "node.data_dir", summary, escape_cause(save_error), remedy, reason=reason
        )
    for sink, why in failing_sinks.items():
        page = manual_page_reference("LOGGING.md")
        remedy = f"fix the collector or log.sinks; until then events wait in the spool: {page}"
        reason = remedies.find_disk_reason(why)
        if is_local_sink(sink):
            action = remedies.DISK_REMEDIES.get(reason, "free disk space or log elsewhere")
            remedy = f"{action}; until then events wait in memory, up to log.buffer_max_events"
        yield Problem(
            "log_sink", "error", sink, f"{sink} is not accepting events", why, remedy, reason=reason
        )
    for name, why in failing_receivers.items():
        test = quote_command("notify --test --config FILE")
        reload = quote_command("reload")
        remedy = f"fix the receiver or notify.urls, confirm with {test}, then run {reload} to clear this"
        summary = f"The latest alert to {name} was not delivered"
        yield Problem("receiver", "error", name, summary, escape_cause(why), remedy)

"""Which warnings and errors are lasting problems, and which are momentary.

Every event of level warning or above is in exactly one of these tables, so that "no problems" in `status`
means that no logged failure is still going on.
"""

from collections.abc import Mapping
from typing import Final

# The kinds of problem (keys of `listing.TOPICS`) that are listed for as long as the event's cause lasts.
PROBLEM_EVENTS: Final[Mapping[str, tuple[str, ...]]] = {
    "adversary_set": ("adversary",),
    "alias_skipped": ("adversary",),
    "address_reused": ("member_dead",),
    "batch_partly_refused": ("log_loss",),
    "caller_refused": ("peer_refused", "source_ip_hidden"),
    "clock_wrong": ("clock_skew",),
    "cluster_mismatch": ("peer_refused", "seed_failing"),
    "config_warning": ("setting",),
    "control_unavailable": ("control_socket",),
    "cut_off": ("partitioned",),
    "event_refused": ("log_loss",),
    "events_dropped": ("log_loss",),
    "fallback_listed": ("service_fallback",),
    "greenlet_crashed": ("internal_error",),
    "hook_failed": ("hook",),
    "hook_skipped": ("hook",),
    "hub_error": ("internal_error",),
    "join_failed": ("seed_failing",),
    "join_unresolved": ("seed_failing",),
    "key_exposed": ("key_exposed",),
    "listener_exhausted": ("exhaustion",),
    "manager_unreachable": ("service_manager",),
    "member_blacklisted": ("member_dead", "member_banned", "member_absent"),
    "member_ill": ("member_unhealthy", "check_failing"),
    "member_unreachable": ("member_unreachable",),
    "member_unsteady": ("member_flapping",),
    "name_shared": ("name_conflict",),
    "not_called": ("no_inbound",),
    "offset_unsaved": ("unsaved",),
    "open_to_all": ("open_to_all",),
    "peer_distrusted": ("member_distrusted",),
    "people_not_told": ("receiver",),
    "problem_announced": ("member_problem", "announced"),
    "record_rejected": ("record_rejected",),
    "reload_refused": ("reload_refused",),
    "shipping_failed": ("log_sink",),
    "shortage_began": ("exhaustion",),
    "snapshot_failed": ("unsaved",),
    "spool_dropped": ("log_loss",),
    "strike_given": ("member_distrusted",),
    "tls_certificate_expiring": ("certificate_expiring",),
    "tls_certificate_out_of_date": ("certificate",),
    "tls_crl_expired": ("crl_expired",),
    "tls_refused": ("peer_refused",),
    "tls_reload_failed": ("reload_refused",),
}

# Why nothing is left to repair after the event.
MOMENTARY_EVENTS: Final[Mapping[str, str]] = {
    "address_outdated": "the node restarts at the new address",
    "clock_jumped": "the node has announced a new record; a clock that stays wrong is `clock_skew`",
    "collector_warned": "the collector has accepted the batch",
    "hint_disproved": "one hint was wrong; a peer that keeps sending such hints is `member_distrusted`",
    "offset_damaged": "the node sends the spool again",
    "own_entry_refuted": "the node has corrected the entry",
    "read_refused": "the sender was told why, and this node's settings are as its operator wants them",
    "cluster_changed": "the node continues in its new cluster",
    "drain_resumed": "the drain itself is the problem `drained`",
    "own_key_made": "the node continues with its new key",
    "process_paused": "the process runs again",
    "program_gone": "the node exits",
    "pull_failed": "one request failed; a peer that keeps failing is `member_dead` or `seed_failing`",
    "role_changed": "a replica is healthy; a role that no host holds is `service_unhealthy`",
    "hook_state_damaged": "the next snapshot replaces it",
    "snapshot_damaged": "the node writes a new snapshot, and `doctor` lists the damaged file",
    "spool_damaged": "the node ships the other files, and `doctor` lists the damaged file",
    "start_failed": "the process exits",
    "tls_names_unanswered": "only this host's own lookup failed; each peer resolves the names itself",
}

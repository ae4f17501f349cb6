"""Describe the modules, fields and types of the log's events, for `gossipd events` and `make docs`.

Modules and fields are described here, by their log names: a field name has the same meaning in every event
unless `_EVENT_FIELD_DOCS` overrides it. An event's own description is the docstring of its class.
"""

from collections.abc import Mapping
from enum import StrEnum
from types import NoneType
from typing import Any, Final, Literal, Union, get_args, get_origin, get_type_hints

from gossip.core.events import Event
from gossip.core.settings import Module
from gossip.core.wire.address import Address
from gossip.server.log.catalogue import EventSpec

MODULE_DOCS: Final[Mapping[Module, str]] = {
    "pull": "reading other nodes' tables",
    "streams": "the long-lived connections that carry updates",
    "membership": "the members and their states",
    "hints": "unverified reports about members, and their verification",
    "blacklist": "tombstones: members that are dead, have left or are misbehaving",
    "own": "this node's own record",
    "messages": "user events and queries",
    "listener": "inbound connections",
    "tls": "certificates and refused TLS connections",
    "store": "state that persists across restarts",
    "control": "the control socket, and the audit trail of commands",
    "http": "metrics, health and members over HTTP",
    "dns": "service discovery over DNS",
    "hooks": "programs that the node runs on events and queries",
    "notify": "alerts",
    "log": "the log itself",
    "process": "the process: crashes, the service manager, and shutdown",
}
FIELD_DOCS: Final[Mapping[str, str]] = {
    "after_s": "how long the node was not a member",
    "allowance_s": "how much of `suspected_s` was the extra time that this node allowed "
    "because it was short of CPU",
    "against": "why the peer is not a member, or why its table was ignored: `cluster_mismatch`, "
    "`address_reused`, `contradicts_certificate`, `no_own_entry`, `rejected_lines`, "
    "`forged_word`, `table_full`, `too_many_on_ip` or `not_allowed` (`gossip.allow`)",
    "ahead_s": "how far the last timestamp was ahead of the clock",
    "address": "this node's advertised address",
    "alias": "the extra address",
    "bytes": "how much was read",
    "caller": "the client's IP",
    "candidate": "the address of a node that is not a member yet",
    "change": "whether the node has `gained` or `lost` the role",
    "check": "the name of the check",
    "command": "the name of the command",
    "arguments": "the command's arguments, with `…` in place of secrets and of the text of an event",
    "interface": "the control `socket`, the node's own `shell` or `stdin`, or a `signal`",
    "user": "whom the kernel names for the connection, or for the node's own process",
    "sudo_user": "the client's `SUDO_USER`, which is not verified",
    "context": "what the event loop was doing",
    "changes": "how often the member died or rejoined within five minutes",
    "count": "how many lines",
    "dropped_total": "the sum of `count` in all reports about this collector so far, even across restarts",
    "duration_ms": "the time from the decision to pull until the end of the pull",
    "end": "why reading stopped",
    "entries": "how many of the lines are entries",
    "exit_status": "0, or 1 after a crash",
    "failures": "how many pulls from that node have failed in a row",
    "for_s": "the duration",
    "forgotten": "the number of saved members that this node has forgotten",
    "former": "the address of the node that previously used the data directory",
    "gossipd_version": "the version of gossipd",
    "greenlet": "the name of the greenlet",
    "lacking": (
        "the exhausted resource: `descriptors`, `threads`, `processes`, `memory`, `disk`, or "
        "`control_clients` if the control socket refuses clients"
    ),
    "lines": "how many lines were read",
    "listen": "the listen address",
    "member": "the member that the event is about",
    "name": "the member's name",
    "named": "the address that the client claimed as its own",
    "novelty": "`new`: a member, seed or target of `join` has begun to fail, or fails differently; `known`: "
    "it failed like this before, or the node is not a member; `routine`: a retry of a former member "
    "failed like the previous retry",
    "other": "the other node with that name",
    "ours": "the name of this node's cluster",
    "path": "the file",
    "moved_to": "the directory that now holds the other node's files; empty if none were moved",
    "former_host": "the name of another host that had this address, and was retired or has expired",
    "by": "the name of the host that has the address now",
    "unconfirmed": "whether only this node's snapshot knew of the former member",
    "outcome": "what became of the host",
    "mend": "the command that fixes the problem",
    "peer": "the remote node",
    "phone": "the alert receiver: a URL or program in `notify.urls`, with credentials removed",
    "previous": "the previous state",
    "previous_name": "the previous name, if known",
    "previous_tags": "the previous tags, if known",
    "needs_restart": "the settings that differ but need a restart",
    "changed": "the settings that changed",
    "setting": "the section and name of the setting",
    "value": "the new value, as in the file",
    "purpose": "why the node pulled",
    "reason": "the cause",
    "named_service": "the name of the service",  # many users have `service` and `instance` in `log.fields`
    "endpoint": "the IP and port of the service's instance",
    "rejected": "how many lines were rejected, by reason",
    "retry_in_s": "the time until the next attempt",
    "round": "how many rounds the node had started",
    "sender": "the node that sent the message",
    "suspected_s": "for a death by this node's own probes, how long the suspicion lasted",
    "text": "the payload that the user supplied",
    "sample": "the first rejected line, escaped and shortened",
    "seen_state": "the state that the peer had for this node",
    "seen_timestamp": "the timestamp that the peer had for this node",
    "set_aside": "the path of the quarantined file",
    "sink": "the sink, without its options and secrets",
    "socket": "the path of the socket",
    "source": "where the update came from: an address; `first-hand`, from the member itself; or `signed, "
    "through` the peer that relayed the member's signed record",
    "state": "the user-defined state, a digit from 0 to 9",
    "status": "`dead`: the member stopped answering; `left`: the member left gracefully; `misbehaving`: the "
    "member was blacklisted for sending invalid data",
    "strategy": "the name of the attack, if there is one",
    "seed": "a seed in the new cluster",
    "strikes": "how many strikes the peer has now",
    "tags": "the member's tags, by name",
    "taken": "how many entries changed this node's table",
    "theirs": "the name of the peer's cluster; empty if it has none",
    "timestamp": "when the node set this state",
    "ca": "the names of the CAs that this node trusts",
    "days_left": "how many days until the certificate expires",
    "detail": "a human-readable explanation",
    "domain": "the DNS domain that the node serves",
    "dialled": "whether the stream is outbound",
    "hook": "the line of `hooks.run`",
    "on": "the event in the form of `hooks.run`, such as `user:deploy`",
    "output": "the beginning of what the program printed",
    "issuer": "the name of the CA that signed the certificate or CRL",
    "next_update": "when the CRL expires, in UTC; empty if it never does",
    "revoked": "how many certificates the CRL revokes",
    "mode": "`tls.mode`",
    "names": "the IPs and DNS names that the certificate is for",
    "host": "this node's advertised IP",
    "not_after": "when the certificate expires, in UTC",
    "subject": "the certificate's subject",
    "ts_of_refused": "the `ts` of the rejected event",
    "event_of_refused": "the `event` of the rejected event",
    "traceback": "the full Python traceback",
    "lost": "how many members are dead or unreachable",
    "trust": "`gossip.trust`",
    "why": "why the host is unhealthy, in at most 80 characters",
    "failing": "the failing health checks by name, each with its reason",
    "more_failing": "how many more health checks are failing",
    "starting": "the health checks that have not passed since the node started, each with any failure reason",
    "affects": "the tags that each check affects, possibly none; a check not listed affects the whole host",
    "undrained": "whether a drain of the host has just ended",
    "drained": "the reason for draining, if the host is drained; may be empty",
    "presumed": "how service discovery treats the dead member: `healthy`, `unsure` or `dead`",
    "problem": "`gossipd:KIND` or `gossipd:KIND:SUBJECT`, with a kind of problem as in `status --json`",
    "since": "when the problem began, in Unix seconds",
}
# Descriptions for one event's field, where the general description is not specific enough.
_EVENT_FIELD_DOCS: Final[Mapping[str, str]] = {
    "setting_changed.previous": "the previous value, as in the file",
    "user_command.outcome": "`ok`, `failed`, `interrupted` if the user did not wait, or `denied`",
    "role_changed.tags": "the check's `sets_tags`",
    "role_changed.reason": "why the check failed; or that it passed, or that a reload ended the role",
    "clock_wrong.ahead_s": "how far this node's clock is ahead; negative if it is behind",
    "back_in_touch.after_s": "how long the node was partitioned",
    "member_steady.after_s": "how long the member was flapping",
    "problem_announced.why": "the reason, in at most 80 characters; may be empty",
    "member_well.after_s": "how long the member was unhealthy or drained",
    "join_failed.reason": "why the pull failed, why the responding node was not admitted, or why the name "
    "could not be resolved",
    "pull_failed.reason": "`refused`, `timeout`, `reset` or `unreachable`; `no_descriptors`, `no_local_port` "
    "or `no_memory` if this host was the cause; a reason of `tls_refused`; or the system's name for the "
    "error",
    "tls_refused.reason": "`tls_other_secret`: the two nodes have different secrets; `tls_required`: the "
    "peer requires a secret or certificate, and this node has none; `tls_plain_peer` or `tls_plain_caller`: "
    "the peer has none; `tls_wrong_name`: the peer's certificate or pass is for another IP; "
    "`tls_name_unanswered`: the DNS lookup of the certificate's name got no response, which never marks a "
    "member dead; `tls_wrong_ca`: the peer's CA is not in `tls.ca`; `tls_expired` or `tls_not_yet_valid`, by "
    "this node's clock; `tls_wrong_purpose`: `extendedKeyUsage` does not allow this side of a connection; "
    "`tls_revoked`: `tls.crl` revokes the peer's certificate; "
    "`tls_rejected_as_revoked`: the peer's `tls.crl` revokes this node's certificate; "
    "`tls_bad_certificate`: any other certificate error; `tls_no_certificate`: the client presented none; "
    "`tls_rejected`: the peer refused this node, and the peer's log has the reason; `tls_no_answer`: the "
    "peer closed the connection immediately, because it is stopping or does not support TLS; or "
    "`tls_handshake`: any other error",
    "candidate_refused.reason": "`no_own_entry`, `rejected_lines`, `cluster_mismatch`, `table_full`, "
    "`too_many_on_ip`, `not_allowed` (`gossip.allow`), or why the pull failed",
    "member_blacklisted.reason": "`misbehaving`, `left`, `address_taken`, or why the pull failed",
    "member_missing.reason": "why the last probe failed",
    "caller_refused.reason": "`bad_hello`: the first line is malformed or names this node as the client; "
    "`not_allowed`: the client's address is not in `gossip.allow`; "
    "`blacklisted`: the client is misbehaving or blocked; "
    "`forged_address`: the client claims an IP other than its own; "
    "`not_in_certificate`: the client's certificate does not cover that IP; "
    "`bad_signature`; `not_for_this_node`: the request is stale or addressed to another node. For a query, "
    "also `bad_line`; `unknown_key`: the sender is not a member; `too_old` or `too_new`: the sender's clock "
    "is off by a minute or more; `repeated`; `too_many` in the last minute; or `forged`",
    "notifier_heard.name": "the kind of alert that was sent: `gossipd:lost`, `gossipd:again` or "
    "`gossipd:back`",
    "notifier_heard.text": "the affected hosts, in machine-readable form",
    "people_told.text": "the text of the alert",
    "message_text.name": "the name of the event or query",
    "question_heard.bytes": "the size of the text",
    "question_heard.name": "the name of the query",
    "user_event_heard.bytes": "the size of the text",
    "user_event_heard.name": "the name of the event",
    "member_certified.name": "the certified name; empty if the name is not bound",
    "member_certified.tags": "the certified tags; an empty value means that the member cannot have the tag",
    "member_described.name": "the member's name; empty if it has none",
    "name_shared.name": "the conflicting name",
    **dict.fromkeys(
        ("join_failed.name", "join_answered.name", "join_unresolved.name"), "the seed, as host and port"
    ),
    **dict.fromkeys(
        ("hint_heard.source", "hint_ignored.source", "hint_disproved.source", "suspicion_heard.source"),
        "the peer that sent the report",
    ),
    "member_unreachable.source": "the peer that relayed the member's ack",
    "address_outdated.address": "the new address",
    "hook_finished.duration_ms": "how long the program ran",
    "hook_failed.duration_ms": "how long the program ran",
    "hook_failed.reason": "the exit status, the signal that ended the program, or why it did not start",
    "read_refused.reason": "`not_accepted`: the sender does not hold the cluster secret, and is not in "
    "`hooks.accept_from`; `bad_command`: the command is not one of those that take `--on`.",
    "hook_skipped.reason": "`not_accepted`: the sender is not in `hooks.accept_from`; `queue_full`: "
    "`hooks.queue_max` events were already queued; `stopping`: the node stopped first; "
    "`removed`: a reload removed or changed the hook; `not_saved`: the "
    "event dates from before the node's start, and the snapshot cannot be saved",
    "hook_state_damaged.reason": "what is wrong with the record",
    "strike_given.reason": "`rejected_lines`, `false_hints`, or `forged_word` for a record with an invalid "
    "signature",
    "retry_failed.reason": "why the pull failed, or why the node was refused as a candidate",
}
_UNITS: Final = {"_s": "seconds", "_ms": "milliseconds", "bytes": "bytes", "timestamp": "Unix seconds"}


def describe_field(event: str, field: str) -> str:
    """Return the description of an event's field, both given by log name; raise KeyError if it has none."""
    return _EVENT_FIELD_DOCS.get(f"{event}.{field}") or FIELD_DOCS[field]


def unit_of(field: str) -> str:
    """Return the unit implied by the suffix of a field's name, or ""."""
    return next((unit for suffix, unit in _UNITS.items() if field.endswith(suffix)), "")


def fields_of(event: type[Event]) -> list[tuple[str, Any, bool]]:
    """Return `(log name, type, is_optional)` for each field in order. The type does not include None."""
    hints = get_type_hints(event)
    fields = []
    for attribute, name in zip(event.__struct_fields__, event.__struct_encode_fields__, strict=True):
        hint = hints[attribute]
        is_optional = False
        if get_origin(hint) is Union and NoneType in get_args(hint):
            (hint,) = [part for part in get_args(hint) if part is not NoneType]
            is_optional = True
        fields.append((name, hint, is_optional))
    return fields


def choices_of(hint: Any) -> list[str]:
    """Return the values of a Literal or StrEnum type, or an empty list for any other type."""
    if get_origin(hint) is Literal:
        return list(get_args(hint))
    return [str(one) for one in hint] if isinstance(hint, type) and issubclass(hint, StrEnum) else []


_TYPES = {str: "text", int: "whole number", float: "number", bool: "true or false", Address: "`ip:port`"}


def describe_type(name: str, hint: Any) -> str:
    """Return a field's type in words, with the unit that its `name` implies."""
    choices = choices_of(hint)
    if choices:
        return ", ".join(f"`{choice}`" for choice in choices)
    if hint is object:
        return "any"
    if get_origin(hint) is tuple:
        return f"list of {describe_type('', get_args(hint)[0])}s"
    if get_origin(hint) is dict:
        names, values = get_args(hint)
        return f"object: {describe_type('', values)} by {describe_type('', names)}"
    return f"{_TYPES[hint]}, {unit_of(name)}" if unit_of(name) else _TYPES[hint]


def describe_level(spec: EventSpec) -> str:
    """Return an event's level, with the cases in which it is lower."""
    event = spec.event
    case = f"`{event.lower_by}` is `{{}}`" if event.lower_by in event.__struct_fields__ else "{}"
    return spec.level + "".join(f", or {level} if {case.format(why)}" for why, level in event.lower.items())


def describe_logging(spec: EventSpec) -> str:
    """Return a sentence with an event's module and level, and the fields that it is rate-limited by."""
    same = " and ".join(f"`{name}`" for name in spec.repeats)
    repeats = f"rate-limited for each {same}" if same else "never rate-limited"
    return f"Module {spec.module}, level {describe_level(spec)}; {repeats}."

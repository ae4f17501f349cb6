"""What to do about a failed or refused connection, by its cause.

Every view takes the remedy from here, so that a known cause is never answered with a guess.
"""

import errno
import os
from typing import Final

from gossip.common.util.disk import HUNG
from gossip.common.util.program import manual_page_reference, operator_command
from gossip.core.wire.address import DEFAULT_PORT

SET_CLOCK: Final = "with NTP; check `chronyc tracking` or `timedatectl`"
HIDDEN_SOURCE_REMEDY: Final = "if NAT, a proxy or a sidecar hides source IPs, set gossip.trust_advertised"
SAME_SECRET_REMEDY: Final = "start both nodes with the same secret file (--secret FILE)"
LISTEN_REMEDY: Final = "set --listen or node.listen to an IP that the other hosts can reach"
SECURE_CLUSTER_REMEDY: Final = (
    "run `gossipd.py secret > cluster.secret` and start every node with --secret cluster.secret"
)
SECURE_PROGRAM_REMEDY: Final = (
    'run `gossipd.py secret > cluster.secret` and pass secret="cluster.secret" to every Cluster'
)
HUNG_DISK_REMEDY: Final = "check the disk or its file server, and look for errors in `dmesg`"
DISK_HUNG: Final = "disk_hung"
_DISK_READ_ONLY: Final = "disk_read_only"
DISK_REMEDIES: Final = {
    DISK_HUNG: HUNG_DISK_REMEDY,
    _DISK_READ_ONLY: "look for disk errors in `dmesg`, then remount the file system read-write",
}
NETWORK_REASONS: Final = ("refused", "timeout", "unreachable", "reset")  # no gossipd has replied


def find_disk_reason(error: str) -> str:
    """Return the `Problem.reason` of a failed write, or "". `error` ends with the `strerror`."""
    if error.endswith(HUNG):
        return DISK_HUNG
    return _DISK_READ_ONLY if error.endswith(os.strerror(errno.EROFS)) else ""


def quote_command(arguments: str) -> str:
    """Return a subcommand of this program in backquotes, for a remedy."""
    return f"`{operator_command()} {arguments}`"


def find_remedy(reason: str) -> str:
    """Return what to do about a request that failed for `reason`, a code as in `pull_failed`, or ""."""
    copy_secret = (
        f"copy the cluster's secret to this host, then {quote_command('reload')} or start with --secret"
    )
    remedies = {
        "refused": "start gossipd on that host, or correct the address and port in node.join",
        "timeout": "check that the host is up, and that no firewall blocks the port",
        "unreachable": "check that the host is up, the route to it, and that no firewall rejects the port",
        "reset": "check that the port belongs to gossipd, and not to another program",
        "cluster_mismatch": "set the same node.cluster on both nodes",
        "address_reused": f"if that node belongs to this cluster, run {quote_command('join ADDRESS')}",
        "not_allowed": "add that node's network to gossip.allow on this node",
        "no_own_entry": (
            "check that gossip.allow on that node includes this host, and that the port belongs to gossipd"
        ),
        "table_full": "raise gossip.max_members",
        "too_many_on_ip": "raise gossip.max_members_per_ip",
        "not_in_certificate": "give that node a certificate or a pass for its advertised IP",
        "tls_other_secret": copy_secret,
        "tls_required": copy_secret,
        "tls_rejected_as_revoked": f"give this node a new certificate, then {quote_command('reload')}",
        "tls_plain_peer": SAME_SECRET_REMEDY,
    }
    if reason.startswith("tls_") and reason not in remedies:
        return f"check the certificates and clocks of both hosts: {manual_page_reference('SECURITY.md')}"
    return remedies.get(reason, "")


def find_join_remedy(reason: str, seed: str = "") -> str:
    """Return what to do about the entry `seed` of `node.join`, which failed for `reason`."""
    if reason in NETWORK_REASONS and seed.endswith(f":{DEFAULT_PORT}"):  # loading may have added that port
        return (
            f"if gossipd has another port there, add it in node.join (a seed without a port is tried at "
            f"{DEFAULT_PORT}, whatever this node's port); otherwise {find_remedy(reason)}"
        )
    return (
        find_remedy(reason) or f"check the entry in node.join: {manual_page_reference('TROUBLESHOOTING.md')}"
    )


def find_peer_remedy(reason: str) -> str:
    """Return what to do about another node that this node refuses or has lost for `reason`, or ""."""
    is_about_secret = reason in ("tls_other_secret", "tls_plain_caller", "tls_required")
    return SAME_SECRET_REMEDY if is_about_secret else find_remedy(reason)


def find_refusal_remedy(reason: str) -> str:
    """Return what to do about peers that refuse this node for `reason`, as in `caller_refused`, or ""."""
    return {
        "not_allowed": "add this host's network to gossip.allow on the peers",
        "blacklisted": f"run {quote_command('unblock ADDRESS')} on the peers, with this node's address",
        "forged_address": f"{HIDDEN_SOURCE_REMEDY} on the peers; otherwise correct node.advertise",
        "not_in_certificate": "give this node a certificate or a pass for its advertised IP",
    }.get(reason, "")

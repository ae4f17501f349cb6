"""Short phrases for a terminal or a status line: untrusted text, durations, counts and reasons."""

import math
from collections.abc import Mapping

from gossip.core.membership.tombstones import TOMBSTONE_STATUSES, TombstoneStatus
from gossip.core.text import MAX_CAUSE_CHARS, escape_invisible, printable, shorten_middle

_TEXT_MAX = 200  # characters of untrusted text to display
REJECTION_REASONS = {  # why a peer that responded was not admitted
    "cluster_mismatch": "it belongs to another cluster",
    "address_reused": "it has a new key and knows no member of this cluster",
    "no_own_entry": "its table has no entry for itself",
    "rejected_lines": "most of its lines are invalid; pull --raw shows them",
    "forged_word": "it still relays forged records",
    "table_full": "this node already has gossip.max_members members",
    "too_many_on_ip": "its IP, or its /64, already has gossip.max_members_per_ip members",
    "not_allowed": "its IP is not in gossip.allow",
    "not_in_certificate": "its certificate does not list its advertised IP",
}


def escape_text(text: str) -> str:
    """Escape untrusted text, such as a name or a reason, for a terminal, and cut it to 200 characters."""
    return printable(escape_invisible(text), _TEXT_MAX)


def escape_cause(text: str) -> str:
    """Escape the cause of a local problem for a terminal. A very long one keeps its beginning and its end."""
    return shorten_middle(escape_invisible(text), MAX_CAUSE_CHARS)


def format_duration(seconds: float | None) -> str:
    """Format seconds in at most two units: `3s`, `2m05s`, `1h02m`, `4d03h`. None or infinity is `never`."""
    if seconds is None or not math.isfinite(seconds):
        return "never"
    sign = "-" if seconds <= -1 else ""  # a member's clock may be ahead of ours
    whole = int(abs(seconds))
    for size_s, unit, part_s, part in ((86_400, "d", 3600, "h"), (3600, "h", 60, "m"), (60, "m", 1, "s")):
        if whole >= size_s:
            return f"{sign}{whole // size_s}{unit}{whole % size_s // part_s:02}{part}"
    return f"{sign}{whole}s"


def format_clock_skew(ahead_s: float, subject: str = "this host's clock") -> str:
    """Warn that the local clock is `ahead_s` seconds ahead of the peers' clocks, or behind if negative."""
    where = "ahead of" if ahead_s > 0 else "behind"
    return f"{subject} is {format_duration(abs(ahead_s))} {where} its peers' clocks, so they reject this node"


def format_tombstone_counts(counts: Mapping[TombstoneStatus, int]) -> str:
    """Format the number of tombstones per status, omitting zeros: `2 dead, 1 left`."""
    words = {"misbehaving": "blacklisted"}  # `status` counts current members as misbehaving
    present = [status for status in TOMBSTONE_STATUSES if counts.get(status)]
    return ", ".join(f"{counts[status]} {words.get(status, status)}" for status in present)


def describe_import_error(error: ImportError) -> str:
    """Return the message for a module that a running node cannot load on first use, as after an upgrade."""
    why = f"can't load part of the program: {escape_text(str(error))}"
    return f"{why}; if its files were replaced, restart this node"

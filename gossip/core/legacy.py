"""The rules for legacy peers: Pygossip, and the other programs that know only its table of unsigned entries.

A legacy peer differs from a native one in four ways (PROTOCOL.md, section 1):

- It can crash if a client sends first. So a request carries a line only if it cannot reach a legacy peer.
- It can crash if many clients connect at once. So probes that may reach one are spread out and rationed.
- It has no key and cannot ack. So it is dead after a number of failed probes, not after a timeout.
- It reads only the start of a table, and believes any newer entry. So the table rotates, and this node
  refutes false entries about itself.

`Member.protocol` and `Tombstone.protocol` say which kind a peer is. `wire/legacy_table.py` parses the table.
"""

import re
from collections import deque
from collections.abc import Mapping
from math import inf
from random import Random

from gossip.core.effects import Instant
from gossip.core.peers import Member, Tombstone
from gossip.core.settings import LiveSettings, Settings
from gossip.core.states import PeerProtocol
from gossip.core.wire.address import Address, is_loopback
from gossip.core.wire.legacy_table import EntryRules
from gossip.core.wire.record import Record

_PARTITION_REASONS = ("timeout", "unreachable")  # these suggest a partition rather than a stopped process
_REFUTATIONS_PER_PEER = 3  # until none was needed for `attention.distrust_s`
_PREFIX_BYTES = 1448  # what every legacy peer is certain to read
_USUAL_LINE_BYTES = 32
_RECENT = 8
_LOOPBACK_LINE = re.compile(rb"^(?:127\.|\[::1\]:).*\n", re.MULTILINE)
_LARGE = 100  # from this many members on, rendering is slow enough to be rate-limited

# Who may be sent a line.


def may_send_first(settings: Settings, known: Member | Tombstone | None) -> bool:
    """Return whether a request may carry a line: the peer is native, or TLS keeps legacy peers out."""
    return settings.tls.mode == "require" or (known is not None and known.protocol is PeerProtocol.NATIVE)


def protocol_after_failure(protocol: PeerProtocol, reason: str) -> PeerProtocol:
    """Return a member's protocol after a failed probe. Unless that timed out, the process may be gone."""
    is_doubtful = protocol is PeerProtocol.NATIVE and reason != "timeout"
    return PeerProtocol.UNCONFIRMED if is_doubtful else protocol


def protocol_after_removal(record: Record | None, reason: str) -> PeerProtocol:
    """Return a tombstone's protocol. Only behind a partition is the same process likely to be running."""
    if record is None:
        return PeerProtocol.LEGACY
    return PeerProtocol.NATIVE if reason in _PARTITION_REASONS else PeerProtocol.UNCONFIRMED


# Probes.


def draw_probe_delay_s(settings: Settings, rng: Random) -> float:
    """Return how long to delay the probe after a report, so that the nodes do not all connect at once."""
    return rng.uniform(0, settings.attention.jitter_rounds * settings.gossip.interval_s)


def draw_reprobe_delay_s(settings: Settings, rng: Random) -> float:
    """Return how long to wait after a legacy member's failed probe."""
    return settings.attention.recheck_rounds * settings.gossip.interval_s * rng.uniform(0.75, 1.25)


def is_dead(settings: Settings, member: Member) -> bool:
    """Return whether a legacy member has failed enough probes in a row."""
    return member.suspicion.failed_probes >= settings.blacklist.failures_to_blacklist


class ProbeBudget:
    """The queued probes that may still reach a legacy peer in this round. A joining node gets more."""

    def __init__(self, settings: LiveSettings) -> None:
        self._settings = settings
        self._rounds_with_members = 0  # since the last round that began without any
        self.left = settings.current.attention.checks_per_round_joining

    def begin_round(self, *, has_members: bool, has_waiting_probes: bool) -> None:
        """Renew the budget."""
        attention = self._settings.current.attention
        self._rounds_with_members = self._rounds_with_members + 1 if has_members else 0
        is_joining = self._rounds_with_members <= attention.joining_rounds and has_waiting_probes
        self.left = attention.checks_per_round_joining if is_joining else attention.checks_per_round


# Unsigned entries.


def build_entry_rules(settings: Settings, peer: Address, now: Instant) -> EntryRules:
    """Return the rules for validating the entries that `peer` sends."""
    latest = now.wall + settings.gossip.max_clock_skew_s
    return EntryRules(settings.pull.max_line_bytes, latest, peer.is_loopback)


class RefutationLimit:
    """Limit how often this node refutes a false entry about itself: once per round, a few times per peer.

    Each refutation raises the incarnation, and an attacker must not push that so far that peers reject it.
    """

    def __init__(self, settings: LiveSettings) -> None:
        self._settings = settings
        self._is_round_used = False
        self._times: dict[Address, list[float]] = {}  # by the peer that served the false entry

    def try_refute(self, source: Address, mono: float) -> bool:
        """Return whether an entry from `source` may be refuted now, and count the refutation if so."""
        times = self._times.get(source, [])
        if self._is_round_used or len(times) >= _REFUTATIONS_PER_PEER:
            return False
        self._times[source] = [*times, mono]
        self._is_round_used = True
        return True

    def begin_round(self, mono: float) -> None:
        """Allow one more refutation, and forget the peers that caused none for `attention.distrust_s`."""
        self._is_round_used = False
        since = mono - self._settings.current.attention.distrust_s
        self._times = {peer: times for peer, times in self._times.items() if times[-1] > since}


class LegacyTable:
    """The cached reply to a client that sends no request: one entry per node, this node's first.

    Some legacy peers read only the first 1,448 bytes, so recent changes come next and the other members
    rotate. In a large cluster, the table may show other members as they were up to `render_min_s` ago.
    `MemberTable` reports each change of `members`.
    """

    def __init__(
        self, members: Mapping[Address, Member], local_record: Record, header: bytes, render_min_s: float
    ) -> None:
        self._members = members
        self._local_record = local_record
        self._header = header
        self._render_min_s = render_min_s
        self._on_loopback = 0  # the number of members with a loopback address
        self._recent: deque[Address] = deque(maxlen=_RECENT)
        self._offset = 0
        self._rendered: bytes | None = None
        self._for_outside: bytes | None = None  # the table without loopback members, if that differs
        self._others = b""
        self._others_changed = True
        self._others_from = -inf

    @property
    def size(self) -> int:
        """The number of bytes, with other members as they were last rendered."""
        return len(self._head()) + len(self._others)

    def serve(self, client_host: str, mono: float) -> bytes:
        """Return the table for a client. Loopback members are hidden from remote clients."""
        table = self.render(mono)
        if self._for_outside is None or is_loopback(client_host):
            return table
        return self._for_outside

    def render(self, mono: float = inf) -> bytes:
        """Return the whole table. Given the time `mono`, a large table may be slightly stale."""
        if self._others_changed and (len(self._members) < _LARGE or mono >= self._others_from):
            self._others = self._render_others()
            self._others_changed = False
            if mono < inf:
                self._others_from = mono + self._render_min_s
            self._rendered = None
        if self._rendered is None:
            self._rendered = self._head() + self._others
            hides = self._on_loopback > 0 and not self._local_record.address.is_loopback
            self._for_outside = _LOOPBACK_LINE.sub(b"", self._rendered) if hides else None
        return self._rendered

    def rotate(self) -> None:
        """Make the next rendering start at other members, if legacy peers may not read the whole table."""
        if len(self._members) >= self._prefix_lines():
            self._others_changed = True

    def set_render_interval(self, render_min_s: float) -> None:
        """Set the minimum time between renderings of a large table."""
        self._render_min_s = render_min_s
        self._others_from = -inf

    def set_local_record(self, record: Record) -> None:
        """Show this node's new record from the next rendering on."""
        self._local_record = record
        self._rendered = None

    def observe_update(self, member: Address, *, is_new: bool) -> None:
        """Move a new or changed member to the top."""
        self._on_loopback += is_new and member.is_loopback
        if member in self._recent:
            self._recent.remove(member)
        self._recent.appendleft(member)
        self._others_changed = True

    def observe_removal(self, member: Address) -> None:
        """Stop serving a removed member immediately."""
        self._on_loopback -= member.is_loopback
        if member in self._recent:
            self._recent.remove(member)
        self._others_changed = True
        self._others_from = -inf

    def _head(self) -> bytes:
        """Return the start of the table: the cluster header, and this node's entry and record."""
        return b"%s%s\n%s\n" % (self._header, self._local_record.entry.line, self._local_record.line)

    def _prefix_lines(self) -> int:
        """Estimate how many members fit into the part of the table that every legacy peer reads."""
        return max(_RECENT + 2, (_PREFIX_BYTES - len(self._head())) // _USUAL_LINE_BYTES)

    def _render_others(self) -> bytes:
        """Render the members' entries, recent changes first.

        In a long table the other entries rotate with each rendering, so that a peer that reads only the
        beginning eventually sees every member.
        """
        recent = dict.fromkeys(self._recent)
        rest = [member.line for address, member in self._members.items() if address not in recent]
        prefix = self._prefix_lines()
        if rest and len(self._members) >= prefix:
            start = self._offset % len(rest)
            rest = rest[start:] + rest[:start]
            self._offset = start + prefix - len(recent)
        return b"\n".join([*(self._members[address].line for address in recent), *rest, b""])

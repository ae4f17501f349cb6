"""The failure detector: schedules probes of members, and turns their results into `Evidence` (`states.py`).

As in SWIM, a member goes through a period of suspicion before it is declared dead. Unlike in SWIM, only this
node's own probes and the member's signed proofs of life count. A peer's suspicion merely triggers a
probe.

A missed heartbeat, a broken stream or a peer's suspicion opens a `Suspicion` and schedules a direct probe.
Each failed probe requests an indirect probe (`indirect_probe.py`). Probes can take long, so near the verdict
a timer repeats it too. Then:

- An ack arrives for a nonce drawn since the failure: the member is alive, but this node cannot connect to it.
  It stays a member and is probed with exponential back-off, up to a minute. After the second such ack it is
  *unreachable*.
- A recent refutation arrives (`refutation.py`): the member was only slow, and the suspicion ends.
- Connections are refused: the process has stopped. The member is dead if they are still refused after
  `suspicion.refused_s`, so a quick restart is not a death. But if it has signed a refutation since the first
  failure, a firewall is refusing, which says no more than silence does.
- Probes time out: the host may be busy. The member is dead once it has been silent for `suspicion.silent_s`,
  towards this node and towards its relays. The timeout grows when this host is overloaded (`congestion.py`),
  and triples if the member was recently unreachable, because a lossy link drops acks too.
- Connections are reset: something is listening, so the silence timer restarts. The member is still dead after
  twice the timeout.
- The listener sheds the connection: the first few such probes are repeated, and do not count as failures.
  Later ones count as resets.
- The member seems overloaded, because it has just replied late, shed a request or refuted a suspicion. Or it
  cannot refute, and must answer every node itself: it has a new key, or it may have no streams, because it
  has just started or has a wrong clock. That does not prove that it is still alive, and only adds a grace
  period (`congestion.py`) with fewer probes. A new key also adds a second timeout.
- A legacy peer cannot ack, and has its own rule (`legacy.py`).

Both periods grow with distance, and the second also while replies are slow (`timeouts.py`).

To a node that was paused, every peer looks silent. Like Lifeguard, the detector blames itself first: after a
local stall, all suspicions restart.
"""

from __future__ import annotations

from math import inf
from random import Random
from typing import NamedTuple

from gossip.core import legacy
from gossip.core.backoff import backoff_s, jitter, next_backoff_s
from gossip.core.detection.congestion import CongestionControl
from gossip.core.detection.timeouts import AdaptiveTimeouts
from gossip.core.peers import NO_SUSPICION, Member, NewKeyReport, PeerProtocol, Suspicion, Unreachability
from gossip.core.settings import LiveSettings
from gossip.core.states import Evidence, MemberState
from gossip.core.wire.address import Address

_REFUSED, _TIMEOUT, _RESET = "refused", "timeout", "reset"
_REFUSALS_UNTIL_DEAD = 2
_RETRY_S, _RETRY_MAX_S = 1.0, 60.0  # exponential back-off for probing an unreachable member
_ACK_GRACE_S = 20.0  # for this long after an ack, peers' suspicions do not shorten that back-off
_MAX_REPORTS_PER_PEER = 8  # unconfirmed suspicions accepted from one peer
_REPORT_BACKOFF_S, _REPORT_BACKOFF_MAX_S = 10.0, 600.0  # exponential back-off for a repeated suspicion
_ACK_WAIT_S = 1.0  # how long to wait for an ack before probing an unreachable member that a peer suspects
_REFUTATION_SPREAD_S = 1.25  # a trip to the farthest neighbour and back
_SLOW_MEMORY_S = 10.0  # for this long after its start or a refutation, a member is expected to reply late
_CLOCK_MEMORY_S = 120.0  # a member is probed again while it refuses streams
_RELAY_SHARE = 0.4  # of `suspicion.silent_s`: the least time that relays get
_REPEAT_SHARE = 0.5  # of `suspicion.silent_s`: the interval at which an indirect probe is repeated
_WEAK_LINK_FACTOR = 3  # multiplies the suspicion timeout of a member that was recently unreachable
_WEAK_LINK_MEMORY_S = 100.0


class _PeerReport(NamedTuple):
    """When a peer's suspicion of a member was last accepted, and how long repeats are ignored."""

    at: float
    wait_s: float


class FailureDetector:
    """Keep each member's `suspicion`, schedule probes and judge their results. Times are monotonic seconds.

    The caller applies the evidence that a method returns. `address in detector` is true for any open
    suspicion, even before a probe has failed. `len(detector)` counts only members whose last probe failed.
    """

    def __init__(self, settings: LiveSettings, rng: Random) -> None:
        self.timeouts = AdaptiveTimeouts(settings)
        self.congestion = CongestionControl(settings, rng)
        self._settings = settings
        self._rng = rng
        self._suspected: dict[Address, Member] = {}  # the members that have a suspicion
        # Unconfirmed suspicions, by reporting peer and member.
        self._peer_reports: dict[Address, dict[Address, _PeerReport]] = {}
        self._weak_links: dict[Address, float] = {}  # when each member was last alive but unreachable
        self._indirect_probe_targets: list[Address] = []
        self.next_repeat_at = inf  # when to call `repeat_indirect_probes`
        self.version = 0  # changes when a member becomes unreachable or reachable

    def __contains__(self, address: object) -> bool:
        return address in self._suspected

    def __len__(self) -> int:
        return len(self.suspects())

    @property
    def unreachable_count(self) -> int:
        return sum(member.state is MemberState.UNREACHABLE for member in self._suspected.values())

    @property
    def in_doubt_count(self) -> int:
        return sum(map(self.is_in_doubt, self._suspected))

    def failed_probes(self, member: Address) -> int:
        """Return the number of consecutive failed probes since the last reply or ack."""
        return self._suspicion_of(member).failed_probes

    def suspects(self) -> list[Address]:
        """Return the members whose last probe failed and that have not acked since."""
        return [address for address, member in self._suspected.items() if member.suspicion.failed_probes]

    def is_in_doubt(self, member: Address) -> bool:
        """Return whether a member is under suspicion and has not acked, even if no probe has ended yet."""
        return member in self and (self.is_reachable(member) or self.failed_probes(member) > 0)

    def is_reachable(self, member: Address) -> bool:
        """Return False if the member is known to be alive only by an ack, even if just once."""
        return self._suspicion_of(member).unreachability is None

    def is_available(self, member: Address) -> bool:
        """Return whether to choose a member for a stream or a pull: it is reachable and not overloaded."""
        return self.is_reachable(member) and not self.congestion.is_shedding(member)

    # Scheduling probes.

    def suspect(self, member: Member, now: float, within_s: float = 0.0) -> None:
        """Open a suspicion, and schedule a probe at a random time within `within_s` seconds.

        If probes are already failing or being shed, their schedule is not brought forward.
        """
        at = now + (self._rng.uniform(0, within_s) if within_s else 0.0)
        if member.suspicion is NO_SUSPICION:
            self._set_suspicion(member, Suspicion(next_probe_at=at, raised_at=now))
        suspicion = member.suspicion
        is_backing_off = suspicion.failed_probes > 0 or self.congestion.is_shedding(member.address)
        # With no probe scheduled, the last one was inconclusive.
        if not is_backing_off or suspicion.next_probe_at == inf:
            suspicion.next_probe_at = min(suspicion.next_probe_at, at)

    def handle_peer_suspicion(self, member: Member, source: Address, now: float) -> bool:
        """Schedule a probe of a member that `source` suspects. Return False if the report is ignored.

        Honest peers raise false suspicions too, so these earn no strike. Instead, each peer may have only a
        few unconfirmed reports, and repeats are subject to exponential back-off. For an unreachable member,
        an indirect probe goes first.
        """
        suspicion = member.suspicion
        reports = self._peer_reports.setdefault(source, {})
        has_recent_ack = suspicion.unreachability is not None and now - suspicion.last_ack_at < _ACK_GRACE_S
        if suspicion.failed_probes or has_recent_ack or now < self.refutation_spread_at(member):
            return False
        previous = reports.get(member.address)
        if previous is None:
            if len(reports) >= _MAX_REPORTS_PER_PEER:
                return False
            wait_s = _REPORT_BACKOFF_S
        else:
            if now < previous.at + previous.wait_s:
                return False
            wait_s = next_backoff_s(previous.wait_s, _REPORT_BACKOFF_S, _REPORT_BACKOFF_MAX_S)
        reports[member.address] = _PeerReport(now, wait_s)
        if suspicion.unreachability is None:
            spread_s = max(self.timeouts.probe_jitter_s(now), self.congestion.allowance_s / 2)
            self.suspect(member, now, within_s=spread_s)
            member.suspicion.accused_at = min(member.suspicion.accused_at, now)
        elif suspicion.next_probe_at > now + _ACK_WAIT_S:
            suspicion.next_probe_at = now + _ACK_WAIT_S
            self.request_indirect_probe(member.address)
        return True

    def refutation_spread_at(self, member: Member) -> float:
        """Return until when peers' suspicions of a member may be older than its last refutation."""
        return member.refuted_at + _REFUTATION_SPREAD_S + self.congestion.allowance_s / 2

    def due_probes(self, now: float) -> list[Address]:
        """Return the members whose next probe is due."""
        return [address for address, each in self._suspected.items() if each.suspicion.next_probe_at <= now]

    def next_due(self, after: float = -inf) -> float:
        """Return the earliest probe time later than `after`, or infinity."""
        if not self._suspected:  # the usual case; this method runs after every handler
            return inf
        times = (member.suspicion.next_probe_at for member in self._suspected.values())
        return min((at for at in times if at > after), default=inf)

    def admit_probe(self, member: Address, now: float) -> bool:
        """Return whether a due probe may start. Otherwise postpone it, because this host is overloaded."""
        suspicion = self._suspected[member].suspicion
        if suspicion.failing_since is not None or self.congestion.try_first_probe(now):
            return True
        suspicion.next_probe_at = now + jitter(self.congestion.allowance_s / 2, 0.5, self._rng)
        return False

    def mark_probe_started(self, member: Address) -> None:
        """Schedule no further probe of a suspected member until the one in flight has a result."""
        self._suspected[member].suspicion.next_probe_at = inf

    def probe_timeout_s(self, member: Address, now: float) -> float:
        """Return the timeout for a member's next probe.

        The first probe is short, so that the indirect probe follows soon. Later probes wait longer. So does
        the first if the member seems overloaded, or a new suspicion would keep it busy forever.
        """
        settings = self._settings.current
        least_s = self.congestion.min_probe_timeout_s
        usual_s = max(self.timeouts.probe_timeout_s(member, now), least_s)
        longest_s = self._longest_probe_s(member, usual_s, now)
        if self._suspicion_of(member).failing_since is not None:
            left_s = self._silence_deadline(member, now) - now  # the last probe ends with the suspicion
            return min(longest_s, max(settings.suspicion.first_answer_s, left_s, least_s))
        if self.is_reachable(member) and not self._seems_overloaded(member):
            return usual_s
        return max(usual_s, min(longest_s, settings.pull.pull_timeout_s))

    def _longest_probe_s(self, member: Address, usual_s: float, now: float) -> float:
        """Return the upper limit of a probe's timeout. It is higher if the member may have become slower."""
        settings = self._settings.current
        longest_s = self.timeouts.allow_for_distance(
            member, 4 * max(settings.suspicion.first_answer_s, usual_s)
        )
        unreachability = self._suspicion_of(member).unreachability
        if self._seems_overloaded(member):  # a probe that waits in its backlog costs less than a new one
            return max(longest_s, settings.pull.pull_timeout_s, self._longest_wait_s(member, now))
        if unreachability is not None and unreachability.is_confirmed:
            return max(longest_s, settings.pull.pull_timeout_s)
        return longest_s

    # Probe results.

    def observe_rtt(self, member: Address, began: float, now: float) -> None:
        """Record how long a native member took to reply."""
        self.timeouts.observe_rtt(member, began, now, is_overloaded=self.congestion.allowance_s > 0)

    def clear_suspicion(self, member: Member) -> None:
        """Drop any suspicion of a member that has replied or is being removed."""
        if member.suspicion.unreachability is not None:
            self.version += 1
        member.suspicion = NO_SUSPICION
        self._suspected.pop(member.address, None)

    def suspected_since(self, member: Address) -> float:
        """Return when the first failed probe began, or else when the suspicion arose.

        An ack counts only if its nonce was drawn at or after this time. Without a suspicion, return -inf.
        """
        suspicion = self._suspicion_of(member)
        return suspicion.raised_at if suspicion.failing_since is None else suspicion.failing_since

    def handle_ack(self, member: Member, nonce_drawn_at: float, now: float) -> Evidence | None:
        """Judge a verified ack. It counts only if its nonce is no older than the suspicion.

        Before any probe has failed, the ack cancels the scheduled probe. After a failure, it shows that the
        member is alive but cannot be reached directly.
        """
        suspicion = member.suspicion
        if suspicion is NO_SUSPICION or nonce_drawn_at < self.suspected_since(member.address):
            return None
        suspicion.last_ack_at = now
        if suspicion.failing_since is not None:
            return self._count_ack_after_failure(member, now)
        if suspicion.next_probe_at == inf:  # the probe in flight will decide
            return None
        if suspicion.unreachability is not None:
            suspicion.next_probe_at = suspicion.unreachability.retry_at
            return None
        self.clear_suspicion(member)
        return Evidence.ACK

    def handle_refutation(self, member: Member, now: float) -> Evidence | None:
        """Judge a recent refutation. Return None if it explains nothing: a slow member refuses no connection.

        The refutation says nothing about this node's own link, so a member that has needed acks before is
        probed again, as after another ack, once it has had time to recover.
        """
        suspicion = member.suspicion
        if suspicion.refusals:
            return None
        member.refuted_at = now
        if suspicion.unreachability is None:
            self.clear_suspicion(member)
            return Evidence.REFUTATION
        evidence = self._count_ack_after_failure(member, now) if suspicion.failed_probes else None
        rested_at = now + _SLOW_MEMORY_S + self._rng.uniform(0, _SLOW_MEMORY_S + self.congestion.allowance_s)
        suspicion.unreachability.retry_at = max(suspicion.unreachability.retry_at, rested_at)
        member.suspicion.next_probe_at = suspicion.unreachability.retry_at
        return evidence or Evidence.REFUTATION

    def handle_undated_refutation(self, member: Member, now: float) -> None:
        """Give a member more time in its present or next suspicion."""
        member.undated_refutation_at = now
        if member.suspicion is not NO_SUSPICION:
            member.suspicion.is_disputed = True

    def handle_new_key_report(self, member: Member, source: Address, now: float) -> None:
        """Note that `source` relayed a record of `member` with another key, as after a restart without data.

        Such a member is busy with everybody's handshakes, and its acks and refutations count for nothing. The
        report is not verified, so it takes two peers: one alone could delay every verdict.
        """
        previous = member.new_key_report
        if previous is not None and previous.source != source and now - previous.at < _SLOW_MEMORY_S:
            member.new_key_corroborated_at = now
        member.new_key_report = NewKeyReport(source, now)

    def observe_clock_offset(self, member: Member, offset_s: float, now: float) -> None:
        """Note how far the clock in a member's own reply was from this node's.

        If the two disagree, one of the nodes has no streams, so no refutation can get from one to the other.
        """
        if abs(offset_s) > self._settings.current.gossip.max_clock_skew_s:
            member.clock_disagreed_at = now

    def handle_rejoin_by_ack(self, member: Member, now: float) -> None:
        """Probe a member that an ack revived. One more failure and ack will make it unreachable."""
        self._mark_weak_link(member.address, now)
        suspicion = Suspicion(
            next_probe_at=now, raised_at=now, last_ack_at=now, unreachability=Unreachability(now, acks=1)
        )
        self._set_suspicion(member, suspicion)

    def handle_probe_failure(self, member: Member, reason: str, began: float, now: float) -> Evidence | None:
        """Judge a failed probe that started at `began`.

        Unless the suspicion has timed out, schedule the next probe and request an indirect probe. A failure
        does not count if an ack or a refutation arrived after the probe began.
        """
        if began < member.refuted_at and member.suspicion is NO_SUSPICION:
            return None
        for reports in self._peer_reports.values():  # every peer that suspected the member was right
            reports.pop(member.address, None)
        if member.suspicion is NO_SUSPICION:
            self._set_suspicion(member, Suspicion(next_probe_at=inf, raised_at=began))
        suspicion = member.suspicion
        if began < max(suspicion.last_ack_at, member.refuted_at):
            if suspicion.next_probe_at == inf:
                return self._count_ack_after_failure(member, now)
            return Evidence.PROBE_FAILURE if suspicion.failed_probes else None
        _count_failure(suspicion, reason, began, now)
        if member.protocol is PeerProtocol.LEGACY:
            suspicion.next_probe_at = now + legacy.draw_reprobe_delay_s(self._settings.current, self._rng)
            is_dead = legacy.is_dead(self._settings.current, member)
        else:
            suspicion.next_probe_at = now + self._reprobe_delay_s(member.address, reason, now)
            is_dead = self._has_timed_out(member, now)
            if not is_dead:
                self._ask_relays(member, now, can_wait=suspicion.is_disputed and reason != _REFUSED)
        return Evidence.SUSPICION_TIMEOUT if is_dead else Evidence.PROBE_FAILURE

    def repeat_indirect_probes(self, now: float) -> None:
        """Request the unanswered indirect probes that are due again: a relay may reach the suspect by now."""
        if now < self.next_repeat_at:
            return
        suspects = self._suspected.values()
        for member in suspects:
            if member.suspicion.next_indirect_probe_at <= now:
                self._ask_relays(member, now, can_wait=True)
        self.next_repeat_at = min((each.suspicion.next_indirect_probe_at for each in suspects), default=inf)

    def _ask_relays(self, member: Member, now: float, *, can_wait: bool) -> None:
        """Request an indirect probe of a suspect, and schedule the next.

        Each relay may open a connection, which burdens a suspect that is only overloaded. So a probe that
        `can_wait` is sent only near the verdict.
        """
        suspicion = member.suspicion
        if can_wait and self._longest_wait_s(member.address, now) > 0:
            suspicion.relays_spared_at = now
        else:
            self.request_indirect_probe(member.address)
        interval_s = _REPEAT_SHARE * self._settings.current.suspicion.silent_s + self.congestion.allowance_s
        suspicion.next_indirect_probe_at = now + interval_s
        self.next_repeat_at = min(self.next_repeat_at, suspicion.next_indirect_probe_at)

    @property
    def _reserved_s(self) -> float:
        """The time at the end of a long suspicion that is reserved for one more probe and its relays."""
        return 2 * self._settings.current.suspicion.silent_s

    def _longest_wait_s(self, member: Address, now: float) -> float:
        """Return how long a pause or a probe may take early in the grace period, and 0 near its end."""
        spare_s = max(0.0, self._silence_deadline(member, now) - now - self._reserved_s)
        return min(spare_s, self.congestion.grace_s / 2)

    def _has_timed_out(self, member: Member, now: float) -> bool:
        """Return whether a member's probes have been refused, unanswered or reset for long enough."""
        suspicion = member.suspicion
        failing_s = now - self.suspected_since(member.address)
        if suspicion.refusals >= _REFUSALS_UNTIL_DEAD and failing_s >= self._refusal_timeout_s(member, now):
            return True
        return suspicion.failed_probes >= 2 and now >= self._silence_deadline(member.address, now)

    def _silence_deadline(self, member: Address, now: float) -> float:
        """Return when a member whose probes fail is dead, unless a reply or a proof of life arrives."""
        suspicion = self._suspicion_of(member)
        timeout_s = self._suspicion_timeout_s(member, now)
        failing_since = self.suspected_since(member)
        silent_since = now if suspicion.silent_since is None else suspicion.silent_since
        deadline = min(silent_since + timeout_s, failing_since + 2 * timeout_s)
        if self._seems_overloaded(member):
            processes = 2 if self._seems_restarted(member) else 1  # the first failures may be the old one's
            deadline = max(deadline, failing_since + processes * timeout_s + self.congestion.grace_s)
        return max(deadline, self._relays_deadline(member, now))

    def _relays_deadline(self, member: Address, now: float) -> float:
        """Return when a member has been silent towards other nodes for `suspicion.silent_s` too.

        This node's own probes may have failed earlier, on a broken link. A peer's suspicion starts the period
        too, but can be a lie, so the relays always get a share of it. Relays that were spared keep their
        reserved time, even if the timeouts have shrunk since.
        """
        suspicion = self._suspicion_of(member)
        silent_s = self._settings.current.suspicion.silent_s
        since = min(suspicion.relays_asked_at, suspicion.accused_at)
        deadline = max(since + silent_s, suspicion.relays_asked_at + _RELAY_SHARE * silent_s)
        deadline += self.timeouts.extension_s(member, now)
        return max(deadline, suspicion.relays_spared_at + self._reserved_s)

    def _seems_overloaded(self, address: Address) -> bool:
        """Return whether a suspected member has just shown signs of load, or cannot refute to avoid it."""
        member = self._suspected.get(address)
        since = self.suspected_since(address)
        return member is not None and (
            member.suspicion.is_disputed
            or max(member.refutation_signed_at, member.undated_refutation_at) > since - _SLOW_MEMORY_S
            or self._seems_restarted(address)
            or _may_lack_streams(member, since)
            or self.congestion.is_shedding(address)
            or self.timeouts.replied_late(address, before=since)
        )

    def _seems_restarted(self, address: Address) -> bool:
        """Return whether peers have reported a suspected member's new key recently."""
        member = self._suspected.get(address)
        recently = self.suspected_since(address) - _SLOW_MEMORY_S
        return member is not None and member.new_key_corroborated_at > recently

    def _reprobe_delay_s(self, member: Address, reason: str, now: float) -> float:
        """Return how long to wait before the next probe, after one that failed for `reason`."""
        settings = self._settings.current
        under_load_s = self.congestion.allowance_s / 2
        if reason != _REFUSED and self._seems_overloaded(member):  # all nodes may be probing it
            under_load_s = max(under_load_s, self._rng.uniform(0, self._longest_wait_s(member, now)))
        if reason == _TIMEOUT:  # leave time for an ack to arrive first
            return max(self.timeouts.probe_jitter_s(now), under_load_s)
        if reason == _REFUSED:
            pause_s = self._pause_after_refusal_s(member, now)
        else:
            pause_s = max(settings.suspicion.first_answer_s, under_load_s)
        return pause_s * self._rng.uniform(1.0, 1.15)

    def _pause_after_refusal_s(self, member: Address, now: float) -> float:
        """Return the rest of the `suspicion.refused_s` that the first failure began, or else a new period.

        So another failure within the period, such as that of a routine pull, does not delay the verdict. A
        firewall lengthens the timeout but not this pause, because each failure asks the relays again.
        """
        settings = self._settings.current.suspicion
        period_s = settings.refused_s + self.timeouts.distance_extension_s(member, now)
        if not self.is_reachable(member):  # `refused_s` may be 0
            period_s = max(period_s, settings.first_answer_s)
        left_s = self._suspicion_of(member).relays_asked_at + period_s - now
        return left_s if left_s > 0 else period_s

    def request_indirect_probe(self, node: Address) -> None:
        """Queue an indirect probe of `node`, which is sent when the current handler finishes."""
        self._indirect_probe_targets.append(node)

    def take_indirect_probe_targets(self) -> list[Address]:
        """Return and clear the queue of nodes that need an indirect probe."""
        targets = self._indirect_probe_targets
        self._indirect_probe_targets = []
        return targets

    def observe_timer_lag(self, late_s: float, now: float) -> bool:
        """Record how late a timer fired, and return whether this process had stalled.

        After a stall all suspicions restart, because the silence was local. A suspect stays suspect until it
        replies.
        """
        self.congestion.observe_timer_lag(late_s, now)
        if not self.timeouts.observe_timer_lag(late_s, now):
            return False
        spread_s = max(self._settings.current.suspicion.first_answer_s, self.congestion.allowance_s / 2)
        for member in self._suspected:
            self.restart_suspicion(member, now, probe_at=now + self._rng.uniform(0, spread_s))
        return True

    def restart_suspicion(self, address: Address, now: float, probe_at: float) -> None:
        """Discard the time for which a member's probes have failed, if it is under suspicion."""
        member = self._suspected.get(address)
        if member is not None:
            member.suspicion = Suspicion(
                next_probe_at=probe_at,
                raised_at=now,
                failed_probes=min(member.suspicion.failed_probes, 1),
                unreachability=member.suspicion.unreachability,
            )

    def expire(self, now: float) -> None:
        """Forget peers' suspicion reports that are older than `attention.distrust_s`."""
        since = now - self._settings.current.attention.distrust_s
        for source, reports in list(self._peer_reports.items()):
            self._peer_reports[source] = {
                suspect: report for suspect, report in reports.items() if report.at > since
            }
            if not self._peer_reports[source]:
                del self._peer_reports[source]

    # Helpers.

    def _suspicion_of(self, address: Address) -> Suspicion:
        member = self._suspected.get(address)
        return NO_SUSPICION if member is None else member.suspicion

    def _set_suspicion(self, member: Member, suspicion: Suspicion) -> None:
        member.suspicion = suspicion
        self._suspected[member.address] = member

    def _count_ack_after_failure(self, member: Member, now: float) -> Evidence:
        """Count an ack that followed a failed probe, and restart the suspicion with a longer back-off."""
        unreachability = member.suspicion.unreachability or Unreachability(now, acks=0)
        unreachability.acks += 1
        if unreachability.is_confirmed:
            self._mark_weak_link(member.address, now)
            self.version += member.state is not MemberState.UNREACHABLE
        wait_s = backoff_s(_RETRY_S, unreachability.acks, _RETRY_MAX_S) + self.congestion.allowance_s
        unreachability.retry_at = now + jitter(wait_s, 0.2, self._rng)
        member.suspicion = Suspicion(
            next_probe_at=unreachability.retry_at,
            raised_at=now,
            last_ack_at=member.suspicion.last_ack_at,
            unreachability=unreachability,
        )
        return Evidence.REPEATED_ACK if unreachability.is_confirmed else Evidence.ACK

    def _mark_weak_link(self, member: Address, now: float) -> None:
        """Remember that the link to `member` is unreliable. One successful probe does not clear this."""
        self._weak_links = {
            peer: at for peer, at in self._weak_links.items() if now - at < _WEAK_LINK_MEMORY_S
        } | {member: now}

    def _refusal_timeout_s(self, member: Member, now: float) -> float:
        """Return how long `member` may refuse connections before it is dead.

        A firewall's refusals say no more than silence does. They probably come from one if the member has
        needed acks before. If it has signed a refutation since the first failure, only the deadline for
        silence applies.
        """
        if member.refutation_signed_at > member.suspicion.relays_asked_at:
            return inf
        refused_s = self._settings.current.suspicion.refused_s
        if not self.is_reachable(member.address):
            return max(refused_s, self._suspicion_timeout_s(member.address, now))
        return refused_s + self.timeouts.distance_extension_s(member.address, now)

    def _suspicion_timeout_s(self, member: Address, now: float) -> float:
        """Return how long `member` may be silent before it is dead: longer under load or over a weak link."""
        extra_s = self.timeouts.extension_s(member, now) + self.congestion.allowance_s
        limit_s = self._settings.current.suspicion.silent_s + extra_s
        return (
            _WEAK_LINK_FACTOR * limit_s
            if now - self._weak_links.get(member, -inf) < _WEAK_LINK_MEMORY_S
            else limit_s
        )


def _may_lack_streams(member: Member, at: float) -> bool:
    """Return whether a member's own replies show that it had just started at `at`, or had a wrong clock."""
    has_just_started = member.uptime is not None and member.uptime.started_at > at - _SLOW_MEMORY_S
    return has_just_started or member.clock_disagreed_at > at - _CLOCK_MEMORY_S


def _count_failure(suspicion: Suspicion, reason: str, began: float, now: float) -> None:
    """Add a failed probe to a suspicion, and note since when the member has been failing and silent."""
    if suspicion.failing_since is None:
        suspicion.failing_since = began
        suspicion.relays_asked_at = now
    if reason == _RESET:
        suspicion.silent_since = None
    elif suspicion.silent_since is None:
        suspicion.silent_since = began
    suspicion.failed_probes += 1
    suspicion.refusals = suspicion.refusals + 1 if reason == _REFUSED else 0

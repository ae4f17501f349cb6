"""The probe queue: which node to contact next, with fair queuing between the sources of reports.

An unverified report about a node never changes the member table. It becomes a `PendingProbe` here, and the
node's own reply decides. Probes of suspects do not pass through this queue; the failure detector schedules
those.

Probes are grouped into flows: one per reason and reporting peer, or per reason and target network if this
node is the source. Flows are served round-robin, new flows first, so a flood from one source does not delay
the others. An attacker can create many flows, so only flows with waiting probes are scanned.

Candidates are taken from their flow in random order. All nodes receive much the same reports, and would
otherwise probe the same newcomer at once.

Each flow has a limit on its probes in flight, which follows the quality of its reports. A successful probe
allows one more. A failed probe halves the limit and pauses the flow, with exponential back-off. The limit for
all flows together follows the load (`detection/congestion.py`).
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from enum import StrEnum
from itertools import chain, islice
from math import inf
from random import Random

from msgspec import Struct, field

from gossip.core.backoff import next_backoff_s
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import Record


class ProbeReason(StrEnum):
    """Why a node should be probed. The queue serves the reasons round-robin, in this order."""

    RETRY = "retry"  # it has a tombstone, and its retry is due or there is a sign that it is back
    HINT = "hint"  # a peer reports newer data or another key for a member
    INBOUND = "caller"  # an unverified node connected to this node
    CANDIDATE = "stranger"  # a peer reports an unknown node


class PendingProbe(Struct):
    """A queued reason to probe `subject`, not before the monotonic time `due`.

    `source` is the reporting peer, or None for this node. `entry` or `record` is the unverified report.
    """

    subject: Address
    source: Address | None
    reason: ProbeReason
    due: float
    entry: Entry | None = None
    record: Record | None = None
    is_known_legacy: bool = False  # the subject presented no record, so `record` proves nothing
    is_listed: bool = False  # `record` is from a round's pull, which may end a back-off (`candidates.py`)
    is_disproved: bool = False  # the subject replied, and did not confirm the reported key or binding
    binding_digest: bytes = b""  # from a `#binding` line (`bindings.py`)

    @property
    def may_be_legacy(self) -> bool:
        """Whether the subject may be a legacy peer. Such probes have a budget per round."""
        return (self.record is None or self.is_known_legacy) and self.reason is not ProbeReason.INBOUND

    @property
    def learned_from(self) -> str:
        """The source to report if the subject becomes a member: a peer's address, "caller", or ""."""
        return "caller" if self.reason is ProbeReason.INBOUND else str(self.source or "")

    @property
    def flow(self) -> FlowKey:
        """The probe's flow. Inbound nodes share a flow per network, because one host can pose as many."""
        return self.reason, self.subject.network if self.source is None else self.source


_INITIAL_LIMIT, _MAX_LIMIT = 16, 64  # probes in flight per flow
_PAUSE_S, _PAUSE_MAX_S = 0.1, 3.0
type FlowKey = tuple[ProbeReason, Address | str | None]


class _Flow(Struct):
    """The waiting probes of one flow, and its limits."""

    waiting: OrderedDict[Address, PendingProbe] = field(default_factory=OrderedDict)
    in_flight: int = 0
    limit: float = _INITIAL_LIMIT
    pause_s: float = 0.0
    paused_until: float = -inf


class ProbeQueue:
    """Pending probes. An address is `in` the queue while one waits or is taken. Times are monotonic."""

    def __init__(self, settings: LiveSettings, rng: Random) -> None:
        self._settings = settings
        self._rng = rng
        self._flows: dict[FlowKey, _Flow] = {}
        self._service_order: dict[ProbeReason, OrderedDict[FlowKey, None]] = {
            reason: OrderedDict() for reason in ProbeReason
        }
        self._flows_of: dict[Address, list[FlowKey]] = {}
        self._long_flows: dict[FlowKey, None] = {}  # those in which more than one probe waits
        self._taken: set[Address] = set()
        self._size = 0
        self._turn = 0
        self._idle_until = inf  # no probe can be taken before this time
        self._cooldowns: dict[Address, float] = {}

    def __len__(self) -> int:
        return self._size

    def __contains__(self, subject: object) -> bool:
        return subject in self._flows_of or subject in self._taken

    def __iter__(self) -> Iterator[PendingProbe]:
        """Yield the waiting probes, candidates first."""
        for reason in reversed(ProbeReason):
            for key in self._service_order[reason]:
                yield from self._flows[key].waiting.values()

    def iter_credible(self, now: float) -> Iterator[PendingProbe]:
        """Yield the probes that are due, except in flows that are paused or keep failing.

        Failed retries never pause their flow, so the scheduled retry of a host that left for good would
        always look credible. A retry therefore counts only with a record, which scheduled ones lack.
        """
        for reason in reversed(ProbeReason):
            for key in self._service_order[reason]:
                flow = self._flows[key]
                if flow.limit > 1 and flow.paused_until <= now:
                    due = (probe for probe in flow.waiting.values() if probe.due <= now)
                    yield from (probe for probe in due if probe.record or reason is not ProbeReason.RETRY)

    @property
    def credible_subject_count(self) -> int:
        """The number of different nodes for which probes are waiting, except in flows that keep failing.

        Congestion control takes this for the nodes still to join, so invented addresses must not count.
        """
        flows = self._flows
        return sum(any(flows[key].limit > 1 for key in keys) for keys in self._flows_of.values())

    def add(self, probe: PendingProbe) -> bool:
        """Queue a probe, or merge it with the flow's probe of the same subject. Return whether it was added.

        A peer's report about a recently probed subject waits for the cooldown. A full flow drops the probe,
        except that an inbound flow evicts its oldest.
        """
        if probe.source is not None:
            probe.due = max(probe.due, self._cooldowns.get(probe.subject, -inf))
        key = probe.flow
        flow = self._flows.get(key) or _Flow()
        self._idle_until = min(self._idle_until, max(probe.due, flow.paused_until))
        waiting = flow.waiting.get(probe.subject)
        if waiting is not None:
            _merge_probes(waiting, probe)
            if probe.reason is ProbeReason.INBOUND:
                flow.waiting.move_to_end(probe.subject, last=False)
            return False
        if len(flow.waiting) >= self._settings.current.attention.queue_max_per_source:
            if probe.reason is not ProbeReason.INBOUND:
                return False
            self._remove(next(reversed(flow.waiting)), key)
        if self._size >= self._settings.current.attention.queue_max and not self._make_room(key):
            return False
        if key not in self._service_order[probe.reason]:
            self._service_order[probe.reason][key] = None
            if key not in self._flows:
                # A new flow goes first, so that a peer's first report does not wait behind a backlog.
                self._flows[key] = flow
                self._service_order[probe.reason].move_to_end(key, last=False)
        if flow.waiting:
            self._long_flows[key] = None
        flow.waiting[probe.subject] = probe
        if probe.reason is ProbeReason.INBOUND:
            # Newest first, so that earlier fake addresses cannot delay a node that connects now.
            flow.waiting.move_to_end(probe.subject, last=False)
        self._flows_of.setdefault(probe.subject, []).append(key)
        self._size += 1
        return True

    def take_next(
        self, now: float, is_free: Callable[[Address], bool], *, allow_legacy: bool
    ) -> list[PendingProbe]:
        """Take all probes of the next due subject for which `is_free` is true, or return an empty list.

        Without `allow_legacy`, probes that may reach a legacy peer are passed over. The caller must pass the
        result to `complete`.
        """
        if now < self._idle_until:
            return []
        idle_until = inf
        for key in self._flows_in_order():
            flow = self._flows[key]
            if flow.in_flight >= flow.limit:
                continue
            if flow.paused_until > now:
                idle_until = min(idle_until, flow.paused_until)
                continue
            for probe in self._probes_in_order(key):
                if probe.due > now:
                    idle_until = min(idle_until, probe.due)
                elif is_free(probe.subject) and (allow_legacy or not probe.may_be_legacy):
                    self._turn += 1
                    self._service_order[probe.reason].move_to_end(key)
                    return self.take_for(probe.subject)
        self._idle_until = idle_until
        return []

    def take_for(self, subject: Address) -> list[PendingProbe]:
        """Take all probes of `subject`, due or not. Each counts as in flight until `complete`."""
        probes = self.discard(subject)
        for probe in probes:
            self._flows[probe.flow].in_flight += 1
            self._taken.add(subject)
        return probes

    def discard(self, subject: Address) -> list[PendingProbe]:
        """Remove and return all probes of `subject`, without counting them as in flight."""
        return [self._remove(subject, key) for key in self._flows_of.get(subject, [])[:]]

    def complete(self, probes: Iterable[PendingProbe], now: float, *, answered: bool | None) -> None:
        """Adjust the flows' limits after a request. `answered` is None for an inconclusive result."""
        self._idle_until = -inf
        for probe in probes:
            self._taken.discard(probe.subject)
            flow = self._flows.get(probe.flow)
            if flow is None:
                continue
            flow.in_flight -= 1
            if answered and not probe.is_disproved:
                flow.limit = min(_MAX_LIMIT, flow.limit + 1)
                flow.pause_s = 0.0
            elif answered is not None and probe.reason is not ProbeReason.RETRY:
                flow.limit = max(1.0, flow.limit / 2)
                flow.pause_s = next_backoff_s(flow.pause_s, _PAUSE_S, _PAUSE_MAX_S)
                flow.paused_until = now + flow.pause_s

    def wake(self) -> None:
        """Make the next `take_next` scan the queue, because a budget or slot may have become available."""
        self._idle_until = -inf

    def next_due(self) -> float:
        """Return when to call `take_next` again, or infinity if no probe is waiting for a time."""
        return self._idle_until if self._size else inf

    def drop_flow(self, source: Address, reason: ProbeReason = ProbeReason.HINT) -> None:
        """Discard all probes that `source` caused for `reason`."""
        flow = self._flows.get((reason, source))
        for subject in list(flow.waiting) if flow else ():
            self._remove(subject, (reason, source))

    def reset(self, subject: Address) -> list[PendingProbe]:
        """End the cooldown of `subject`. Remove and return its waiting probes."""
        self._cooldowns.pop(subject, None)
        return self.discard(subject)

    def start_cooldown(self, subject: Address, until: float) -> None:
        """Delay probes of `subject` that peers report from now on until `until`."""
        self._cooldowns[subject] = max(until, self._cooldowns.get(subject, until))

    def expire(self, now: float) -> None:
        """Drop expired cooldowns and idle flows."""
        self._cooldowns = {subject: until for subject, until in self._cooldowns.items() if until > now}
        self._flows = {
            key: flow
            for key, flow in self._flows.items()
            if flow.waiting or flow.in_flight or flow.paused_until + _PAUSE_MAX_S > now
        }

    # Helpers.

    def _flows_in_order(self) -> Iterator[FlowKey]:
        """Yield the flows with waiting probes in service order, starting with the reason whose turn it is."""
        reasons = list(ProbeReason)
        for step in range(len(reasons)):
            yield from self._service_order[reasons[(self._turn + step) % len(reasons)]]

    def _probes_in_order(self, key: FlowKey) -> Iterable[PendingProbe]:
        """Return a flow's waiting probes in service order, which for candidates starts at a random one."""
        probes = self._flows[key].waiting.values()
        if key[0] is not ProbeReason.CANDIDATE:
            return probes
        first = self._rng.randrange(len(probes))
        return chain(islice(probes, first, None), islice(probes, first))

    def _make_room(self, key: FlowKey) -> bool:
        """Evict the last probe of the longest flow. Return False, evicting nothing, if that flow is `key`.

        An inbound probe instead evicts from the inbound flow that is last in the service order.
        """
        inbound_flows = self._service_order[ProbeReason.INBOUND]
        if key[0] is ProbeReason.INBOUND and inbound_flows:
            fullest = next(reversed(inbound_flows))
        else:
            # Each retry has a flow of its own. Comparing thousands of those would make a tick take seconds.
            first = next(chain.from_iterable(self._service_order.values()))
            fullest = max(self._long_flows, key=lambda each: len(self._flows[each].waiting), default=first)
            if fullest == key:
                return False
        self._remove(next(reversed(self._flows[fullest].waiting)), fullest)
        return True

    def _remove(self, subject: Address, key: FlowKey) -> PendingProbe:
        flow = self._flows[key]
        probe = flow.waiting.pop(subject)
        if len(flow.waiting) == 1:
            del self._long_flows[key]
        elif not flow.waiting:
            del self._service_order[key[0]][key]
        self._flows_of[subject].remove(key)
        if not self._flows_of[subject]:
            del self._flows_of[subject]
        self._size -= 1
        return probe


def _merge_probes(waiting: PendingProbe, probe: PendingProbe) -> None:
    """Update `waiting` with the earlier due time, and the newer record and entry, of the two probes."""
    waiting.due = min(waiting.due, probe.due)
    waiting.is_listed |= probe.is_listed
    waiting.binding_digest = probe.binding_digest or waiting.binding_digest
    if probe.record is not None and (
        waiting.record is None or probe.record.incarnation_ms > waiting.record.incarnation_ms
    ):
        waiting.record = probe.record
    if probe.entry is not None and (waiting.entry is None or probe.entry.supersedes(waiting.entry)):
        waiting.entry = probe.entry

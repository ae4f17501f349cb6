"""Joining: when to resolve the seed names in `node.join`, and which of their addresses to pull from.

The node tries the seeds every tick until one replies. After that it keeps trying those that are not members,
every `blacklist_base_s`: the first to reply may be malicious or in a small partition, and a load balancer may
lead to a new node. While all are members, it only resolves their names, because a seed may get a new IP.

In a mass start every node calls the same seed. So a seed that times out or sheds the request is left alone
for a while, with exponential back-off and jitter. A refused connection costs the seed nothing.

With more seeds than request slots, the seeds take turns: those that got no slot go first at the next attempt.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from math import inf
from random import Random
from typing import NamedTuple

from gossip.core import events as ev
from gossip.core.backoff import jitter, next_backoff_s
from gossip.core.detection.congestion import BUSY_REASONS
from gossip.core.effects import Instant
from gossip.core.events import RequestPurpose
from gossip.core.membership.lifecycle import Membership
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address

_BUSY_SEED_TICKS, _BUSY_SEED_MAX_TICKS = 0.25, 4
_MAX_LOOKUP_WAIT_S = 30.0


class _Backoff(NamedTuple):
    wait_s: float  # without jitter
    until: float


_NO_BACKOFF = _Backoff(0.0, -inf)


class JoinSchedule:
    """Track whether this node has joined, when to try the seeds again, and which failures to report."""

    def __init__(self, settings: LiveSettings, membership: Membership, rng: Random, now: Instant) -> None:
        self._rng = rng
        self._busy_seeds: dict[Address, _Backoff] = {}
        self._postponed: list[Address] = []  # got no request slot at the last attempt; longest wait first
        self._names: tuple[str, ...] = ()
        self._addresses: dict[str, set[Address]] = {}  # by name, without this node's own
        self._failed: set[Address] = set()  # addresses whose last pull yielded no member
        self._tried: set[Address] = set()  # addresses with a request that has ended
        self.senders: dict[Address, Address] = {}  # by seed, the other address that it advertises
        self._reported: dict[str, set[str]] = {}  # by name, the reasons logged since it last led to a member
        self.failures: dict[str, ev.JoinFailed] = {}  # by name, the latest since then, logged or not
        self._settings = settings
        self.apply_settings()
        self._membership = membership
        self._started_at = now.mono
        self._answered = len(membership.table) > 0
        self._schedule_lookup(self._tick_s, now.mono)

    def apply_settings(self) -> None:
        """Apply a change to `node.join`. New names are resolved at the next tick."""
        names = self._settings.current.node.join
        if names != self._names:
            self._names = names
            self._reported = {name: each for name, each in self._reported.items() if name in self._names}
            self.failures = {name: self.failures[name] for name in self._reported}
            self._schedule_lookup(self._tick_s / 2, -inf)

    def tick(self, mono: float) -> bool:
        """Return whether to resolve the seeds at this tick, and if so schedule the next lookup."""
        if not self._names:
            return False
        if not self._has_joined():
            self._schedule_lookup(self._tick_s, mono)
            return True
        blacklist = self._settings.current.blacklist
        limit_s = blacklist.blacklist_max_s if self._are_all_seeds_members() else blacklist.blacklist_base_s
        longest_s = max(self._tick_s, min(limit_s, _MAX_LOOKUP_WAIT_S))
        waited_s = mono - self._looked_up_at
        is_due = waited_s >= self._wait_s or waited_s + self._tick_s > longest_s  # the next tick is too late
        if is_due:
            self._schedule_lookup(next_backoff_s(self._wait_s, self._tick_s, longest_s), mono)
        return is_due

    def _are_all_seeds_members(self) -> bool:
        seeds = (seed for addresses in self._addresses.values() for seed in addresses)
        return all(seed in self._membership.table for seed in seeds)

    @property
    def leads_to_itself(self) -> bool:
        """Whether all seeds resolve only to this node, as for the first node of a cluster."""
        return 0 < len(self._names) == len(self._addresses) and not any(self._addresses.values())

    @property
    def may_start_alone(self) -> bool:
        """Whether this node has no seeds or is one of them, so that the other nodes will find it."""
        return not self._names or self.is_seed(self._membership.table.local_record.address)

    def is_seed(self, address: Address) -> bool:
        """Return whether an entry of `node.join` leads to the node that advertises `address`."""
        return address in self._membership.tombstones.seeds or address in self.senders.values()

    def observe_sender(self, seed: Address, sender: Address) -> None:
        """Note who has replied at a seed's address. Behind NAT or a floating IP, the two addresses differ."""
        self.senders.pop(seed, None)
        if sender != seed:
            self.senders[seed] = sender

    @property
    def has_tried_all(self) -> bool:
        """Whether the seeds were looked up, and each is a member or has had a request that has ended."""
        if not all(name in self._addresses or name in self.failures for name in self._names):
            return False
        seeds = (seed for name in self._names for seed in self._addresses.get(name, ()))
        return all(seed in self._tried or seed in self._membership.table for seed in seeds)

    @property
    def awaits_seed(self) -> bool:
        """Whether the node has seeds, is not one of them, and has never met one."""
        if self._answered or not self._names:
            return False
        own = self._membership.table.local_record.address
        return not any(
            seed == own or self._membership.lookup(seed) for seed in self._membership.tombstones.seeds
        )

    def addresses_to_pull(self, addresses: Sequence[Address], mono: float) -> list[Address]:
        """Return the seed addresses to pull from: all before joining, and then unknown or failing ones.

        Seeds with a tombstone then follow the tombstone's retry schedule, unless another node has taken over
        the address: a retry would ignore that node's table. Seeds in back-off are left out.
        """
        table = self._membership.table
        tombstones = self._membership.tombstones
        self._busy_seeds = {each: self._busy_seeds[each] for each in addresses if each in self._busy_seeds}
        due = [
            each for each in dict.fromkeys(addresses) if self._busy_seeds.get(each, _NO_BACKOFF).until <= mono
        ]
        if not self._has_joined():
            # A node whose only seed is itself needs no reply.
            self._answered = set(addresses) == {table.local_record.address}
            return due
        failing = {seed for name in self.failures for seed in self._addresses.get(name, ())}
        doubtful = (each for each in due if each not in table or each in failing)
        return [each for each in doubtful if each not in tombstones or each in self.senders]

    def order_by_turn(self, seeds: Sequence[Address]) -> list[Address]:
        """Begin an attempt: return `seeds`, starting with those that the previous attempt postponed."""
        turns = {seed: turn for turn, seed in enumerate(self._postponed)}
        self._postponed = []
        return sorted(dict.fromkeys(seeds), key=lambda seed: turns.get(seed, inf))

    def postpone(self, seed: Address) -> None:
        """Note that the current attempt has no request slot left for `seed`."""
        self._postponed.append(seed)

    def handle_lookup(self, found: Mapping[str, Sequence[Address] | str]) -> list[ev.Event]:
        """Store each name's addresses or lookup error. Return events for names that fail or recover."""
        own = self._membership.table.local_record.address
        self._addresses = {name: {*each} - {own} for name, each in found.items() if not isinstance(each, str)}
        seeds = set[Address]().union(*self._addresses.values())
        self._failed &= seeds
        self._tried &= seeds
        self.senders = {seed: sender for seed, sender in self.senders.items() if seed in seeds}
        unknown = ((name, reason) for name, reason in found.items() if isinstance(reason, str))
        failed = [event for name, reason in unknown for event in self._report(name, reason, None)]
        return failed + self._recover(name for name, others in self._addresses.items() if not others)

    def handle_pull_result(self, finished: ev.Event, mono: float) -> list[ev.Event]:
        """Apply the outcome of any request. Return events for seed names that fail or recover.

        A name with several addresses fails only when all of them do.
        """
        if isinstance(finished, ev.PullFinished) and finished.purpose is RequestPurpose.JOIN:
            self._answered = True
            self._busy_seeds.pop(finished.peer, None)
        if isinstance(finished, ev.PullFinished | ev.PullFailed) and self._names:
            # A saved seed gets probes and retries instead of joins, perhaps before its name is looked up.
            is_unresolved = not self._addresses and not self.failures
            if is_unresolved or finished.peer in self._membership.tombstones.seeds:
                self._tried.add(finished.peer)
        if isinstance(finished, ev.PullFailed):
            self._update_failures(finished)
        match finished:
            case ev.PullFailed(peer=peer, purpose=RequestPurpose.JOIN, reason=reason, detail=detail):
                self._failed.add(peer)
                if reason in BUSY_REASONS:
                    self._back_off(peer, mono)
                if self._has_left_since_start(peer):
                    return []
            case ev.PullFinished(peer=peer, against="no_own_entry", detail=None, entries=entries) if (
                entries or peer in self.senders
            ):
                return self._handle_answer(peer)  # the seed advertises another address, as its reply shows
            case ev.PullFinished(peer=peer, purpose=RequestPurpose.JOIN, against=str(reason), detail=detail):
                self._failed.add(peer)
            case ev.PullFinished(peer=peer, against=None) if peer in self._membership.table:
                self.observe_sender(peer, peer)
                return self._handle_answer(peer)
            case _:
                return []
        names = [
            name
            for name, addresses in self._addresses.items()
            if peer in addresses and addresses <= self._failed
        ]
        return [event for name in names for event in self._report(name, reason, detail)]

    def _handle_answer(self, seed: Address) -> list[ev.Event]:
        self._failed.discard(seed)
        return self._recover(name for name, addresses in self._addresses.items() if seed in addresses)

    def _recover(self, working: Iterable[str]) -> list[ev.Event]:
        names = [name for name in working if name in self._reported]
        for name in names:
            del self._reported[name]
            del self.failures[name]
        return [ev.JoinRecovered(name) for name in names]

    def _update_failures(self, failed: ev.PullFailed) -> None:
        """Replace the cause for the failing names of a peer. A dead seed gets retries instead of joins."""
        for name in self.failures:
            if failed.peer in self._addresses.get(name, ()):
                self.failures[name] = ev.JoinFailed(name, failed.reason, failed.detail)

    def _has_left_since_start(self, seed: Address) -> bool:
        """Return whether the seed has left since this node started, so that its silence is expected."""
        tombstone = self._membership.tombstones.get(seed)
        return (
            tombstone is not None
            and tombstone.leave_record is not None
            and tombstone.since >= self._started_at
        )

    def _back_off(self, seed: Address, mono: float) -> None:
        """Double the time for which a seed that seems busy is left alone."""
        wait_s = next_backoff_s(
            self._busy_seeds.get(seed, _NO_BACKOFF).wait_s,
            _BUSY_SEED_TICKS * self._tick_s,
            _BUSY_SEED_MAX_TICKS * self._tick_s,
        )
        self._busy_seeds[seed] = _Backoff(wait_s, mono + jitter(wait_s, 0.5, self._rng))

    def _report(self, name: str, reason: str, detail: str | None) -> Iterator[ev.Event]:
        """Yield JoinFailed, unless this reason was already reported for the name."""
        self.failures[name] = ev.JoinFailed(name, reason, detail)
        reported = self._reported.setdefault(name, set())
        if reason not in reported:
            reported.add(reason)
            yield self.failures[name]

    @property
    def _tick_s(self) -> float:
        return self._settings.current.gossip.tick_s

    def _has_joined(self) -> bool:
        """Return whether a seed has replied and there are members.

        Members that connected by themselves are not enough, or two halves of a cluster might never meet.
        """
        return self._answered and len(self._membership.table) > 0

    def _schedule_lookup(self, wait_s: float, mono: float) -> None:
        self._wait_s = wait_s
        self._looked_up_at = mono

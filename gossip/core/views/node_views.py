"""TODO: split from gossip/core/views/models.py."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import islice
from typing import TYPE_CHECKING, Any

from msgspec import Struct

from gossip.core.effects import Instant
from gossip.core.views.models import ConvergenceView, Figures, MemberView, Status, Story, seconds
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import BETWEEN, Word

if TYPE_CHECKING:  # programs that only read what nodes show do without the rest
    from gossip.core.adversary.controller import Adversary
    from gossip.core.detection.self_check import Standing
    from gossip.core.dissemination.join import JoinSchedule
    from gossip.core.dissemination.requests import Calls
    from gossip.core.dissemination.streams import Streams
    from gossip.core.membership.lifecycle import Membership
    from gossip.core.membership.reputation import Reputation
    from gossip.core.settings import LiveSettings
    from gossip.core.views.convergence import Convergence
    from gossip.core.views.provenance import Provenance


DEAD_NAMED = 100  # dead members that the metrics name: each is a series


class Shown(Struct, eq=False):
    """What a node shows about itself and others. It may go on before all of an iterator is read."""

    _settings: LiveSettings
    _membership: Membership
    _reputation: Reputation
    _calls: Calls
    _streams: Streams
    _standing: Standing
    _joining: JoinSchedule
    _adversary: Adversary
    _convergence: Convergence
    _provenance: Provenance

    def status(self) -> Status:
        membership, standing, own = self._membership, self._standing, self._membership.table.own
        listed = [record for record in membership.gone if record.entry is not None or record.is_barred]
        return Status(
            own=own.entry,
            round=self._calls.rounds,
            members=len(membership.table) + 1,
            gone=Counter(record.fate for record in listed),
            strategy=self._adversary.strategy,
            trust=self._settings.now.gossip.trust,
            version=membership.table.version + membership.detector.version + membership.steadiness.version,
            is_called=standing.is_called,
            is_cut_off=standing.is_cut_off,
            clock_ahead_s=standing.clock_ahead_s,
            is_first=self._joining.leads_to_itself,
            ill=None if own.ill is None else own.ill.why,
            strangers=len(membership.gone) - len(listed),
        )

    def figures(self, callers: int, accepted: int) -> Figures:
        """Return how much there is of what `status` does not count; of callers, what is given."""
        membership = self._membership
        return Figures(
            len(membership.detector),
            len(self._calls),
            len(self._streams),
            len(membership.queue),
            membership.table.rendered_bytes,
            callers,
            accepted,
            membership.detector.unreachable,
            membership.steadiness.unsteady,
        )

    def members(self, now: Instant) -> list[MemberView]:
        """Return all members: the node itself first, then by address."""
        return list(self.each_member(now))

    def each_member(self, now: Instant) -> Iterator[MemberView]:
        """Yield the same. A member that has gone by its turn is left out."""
        table = self._membership.table
        for address in (table.own.address, *sorted(table, key=lambda a: a.sort_key)):
            view = self.member(address, now)
            if view is not None:
                yield view

    def member(self, address: Address, now: Instant) -> MemberView | None:
        """Return a member, the node itself included, or None."""
        membership = self._membership
        own, member = membership.table.own, membership.table.get(address)
        keeps_ill = self._settings.now.health.keep_ill
        if address == own.address:
            usable = own.ill is None or keeps_ill
            said = {"learned_from": "self", "is_own": True, "usable": usable, **_said_in(own)}
            return _row(own.entry, now, own.time_ms / 1000, **said)
        if member is None:
            return None
        strikes, distrusted_s = self._reputation.standing(address, now.mono)
        unreachable_since = membership.detector.unreachable_since(address)
        unsteady_since = membership.steadiness.unsteady_since(address)
        failures = 0 if unreachable_since is not None else membership.detector.tries(address)
        is_fit = member.word is None or member.word.ill is None or keeps_ill
        return _row(
            member.entry,
            now,
            member.entry.timestamp,
            contact_s=_since(member.contacted, now),
            round_trip_s=seconds(member.took_s),
            learned_from=member.source or None,
            failures=failures,
            strikes=strikes,
            distrusted_s=seconds(distrusted_s),
            status="suspect" if failures else "ok",
            told_by=member.told_by,
            contradicts=self._reputation.contradicts(address, now.mono),
            unreachable_s=_since(unreachable_since, now),
            unsteady_s=_since(unsteady_since, now),
            usable=unreachable_since is None and unsteady_since is None and is_fit,
            **_said_in(member.word),
        )

    def senders(self, mark: str) -> list[Address]:
        """Return this node, then the others that send messages to the recipient with this mark."""
        table = self._membership.table
        words = (member.word for member in table.members.values())
        marked = [word.address for word in words if word and mark in word.notifies.split(BETWEEN)]
        return [table.own.address, *sorted(marked, key=lambda address: address.sort_key)]

    def blacklist(self, now: Instant) -> list[MemberView]:
        return list(self.each_blacklisted(now))

    def each_blacklisted(self, now: Instant) -> Iterator[MemberView]:
        for address in sorted((record.address for record in self._membership.gone), key=lambda a: a.sort_key):
            view = self.blacklisted(address, now)
            if view is not None:
                yield view

    def blacklisted(self, address: Address, now: Instant) -> MemberView | None:
        record = self._membership.gone.get(address)
        if record is None:
            return None
        reason = record.failure or record.reason
        fields: dict[str, Any] = {
            "blacklisted": reason if record.successor is None else f"replaced by {record.successor}",
            "retry_in_s": None if record.retry_at is None else seconds(max(0.0, record.retry_at - now.mono)),
            "retries": record.retries,
            "status": record.fate,
            "gone_s": _since(record.since, now),
        }
        if record.entry is None:
            return MemberView(str(address), **fields)
        ill = record.word.ill if record.word else None
        return _row(
            record.entry,
            now,
            record.entry.timestamp,
            name=record.word.name or None if record.word else None,
            tags=record.word.tags if record.word else {},
            unsteady_s=_since(self._membership.steadiness.unsteady_since(address), now),
            drained=None if ill is None else ill.drained,  # then nobody misses it
            ill_since=None if ill is None or ill.drained is None else ill.since,
            **fields,
        )

    def dead(self, now: Instant) -> list[MemberView]:
        """Return the members that were found dead last, the latest first, up to `DEAD_NAMED`."""
        listed = reversed(list(self._membership.gone))
        dead = (each.address for each in listed if each.entry is not None and each.fate == "dead")
        views = (self.blacklisted(address, now) for address in islice(dead, DEAD_NAMED))
        return [view for view in views if view is not None]

    def convergence(self, now: Instant) -> ConvergenceView | None:
        return self._convergence.view(now)

    def explain(self, address: Address, now: Instant) -> Story:
        row = self.member(address, now) or self.blacklisted(address, now)
        return Story(address, row, tuple(self._provenance.of(address)), now.wall)


def _row(entry: Entry, now: Instant, since: float, **fields: Any) -> MemberView:
    """Return the row of a node that said this, `since` in Unix seconds."""
    address, timestamp, state = entry
    age_s = seconds(max(0.0, now.wall - since))
    view = MemberView(str(address), state, timestamp, age_s, **fields)
    view.__dict__["entry"] = entry  # or each reader would parse the address again
    return view


def _said_in(word: Word | None) -> dict[str, Any]:
    if word is None:
        return {}
    said = {"name": word.name or None, "tags": word.tags, "started": word.since}
    said["notifies"] = bool(word.notifies)
    if word.ill is None:
        return said
    return said | {
        "ill": word.ill.why,
        "ill_since": word.ill.since,
        "failing": word.ill.failing,
        "more_failing": word.ill.more_failing,
        "drained": word.ill.drained,
    }


def _since(at: float | None, now: Instant) -> float | None:
    return None if at is None else seconds(max(0.0, now.mono - at))

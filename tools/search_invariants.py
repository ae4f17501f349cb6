"""TODO: split from gossip/sim/invariants.py."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Mapping
from typing import Any

from gossip.core import events as ev
from gossip.core.wire.address import Address
from gossip.core.wire.record import RECORD_PREFIX
from gossip.sim.invariants import InvariantViolation, SafetyChecker
from gossip.sim.node import SimNode
from gossip.sim.world import World

DETECTION_DEADLINE_S = 60.0  # a death, by then
_SETTLED_S = 30.0  # so long after a start nobody is judged
_MINUTE_S = 60.0
REQUESTS_MAX, EVENTS_MAX = 1500, 6000  # of one node in a minute
OBJECTS_MAX = 60_000  # things in the memory of one node
MessageReceived = ev.UserEventReceived | ev.AlertNoticeReceived | ev.QueryReceived


class SearchInvariants:
    """Judges a world in which nodes stop and links break. `down` has those that stopped, and since when."""

    def __init__(self, world: World, liars: set[Address]) -> None:
        self._world = world
        self._liars = liars
        self._safety = SafetyChecker(world, liars, strict=True)
        self.down: dict[Address, float] = {}
        self.left: set[Address] = set()
        self.sent: set[tuple[Address, str, str]] = set()
        self._delivered: set[tuple[Address, int, Address, str, str]] = set()
        self._requests: Counter[Address] = Counter()
        self._events: Counter[Address] = Counter()
        self._counted_until = _MINUTE_S
        world.observe(self._on_blacklisted, ev.MemberBlacklisted)
        world.observe(self._on_strike, ev.StrikeGiven)
        world.observe(self._on_message, ev.UserEventReceived, ev.AlertNoticeReceived, ev.QueryReceived)
        world.observe(lambda actor, _, __: self._events.update([actor.address]))
        world.on_request.append(lambda actor, _: self._requests.update([actor.address]))

    @property
    def honest(self) -> list[SimNode]:
        return self._world.live_nodes(exclude=self._liars)

    def check_periodically(self) -> None:
        """Judge what no event tells. Call it again and again."""
        now = self._world.now
        dead = [address for address, since in self.down.items() if now - since > DETECTION_DEADLINE_S]
        for actor in self.honest if dead else ():
            for address in dead if now - actor.up_since > DETECTION_DEADLINE_S else ():
                if actor.node.table.entry_of(address) is not None:
                    lasts_s = now - self.down[address]
                    raise InvariantViolation(
                        f"{actor.address} lists {address} {lasts_s:.0f} s after its death"
                    )
        if now >= self._counted_until:
            self._counted_until = now + _MINUTE_S
            for counted, most, what in (
                (self._requests, REQUESTS_MAX, "made {} calls"),
                (self._events, EVENTS_MAX, "told of {} events"),
            ):
                for address, times in counted.items():
                    if times > most and address not in self._liars:
                        raise InvariantViolation(f"{address} {what.format(times)} in a minute")
                counted.clear()

    def check_final_state(self) -> None:
        """Judge all tables and words, and what each node holds."""
        liars, said = {str(liar).encode("ascii") for liar in self._liars}, self._safety.truth.lines
        for actor in self.honest:
            self._safety.audit_table(actor)
            words = [
                line for line in actor.node.table.lines if line.startswith(RECORD_PREFIX) and line not in said
            ]
            if false := [line for line in words if line.split(b" ")[1] not in liars]:
                raise InvariantViolation(f"{actor.address} believes {min(false).decode()}, which nobody said")
            held = count_objects(actor.node)
            if held > OBJECTS_MAX:
                raise InvariantViolation(f"{actor.address} holds {held:,} things in its memory")

    def _on_blacklisted(self, actor: SimNode, event: ev.Event, now: float) -> None:
        assert isinstance(event, ev.MemberBlacklisted)
        subject = self._world.nodes.get(event.member)
        if {actor.address, event.member} & self._liars or event.member in self.left | self.down.keys():
            return
        if subject is not None and subject.alive and now - max(subject.up_since, actor.up_since) > _SETTLED_S:
            raise InvariantViolation(f"{actor.address} calls {event.member} {event.reason}, which lives")

    def _on_strike(self, actor: SimNode, event: ev.Event, _: float) -> None:
        assert isinstance(event, ev.StrikeGiven)
        if event.peer in self._world.nodes and not {actor.address, event.peer} & self._liars:
            raise InvariantViolation(f"{actor.address} punishes {event.peer} for {event.reason}")

    def _on_message(self, actor: SimNode, event: ev.Event, _: float) -> None:
        assert isinstance(event, MessageReceived)
        if {actor.address, event.sender} & self._liars:
            return
        said = (event.sender, event.name, event.text)
        if said not in self.sent:
            raise InvariantViolation(
                f"{actor.address} heard {event.name!r} of {event.sender}, which never sent that"
            )
        if (actor.address, actor.generation, *said) in self._delivered:
            raise InvariantViolation(f"{actor.address} heard {event.name!r} of {event.sender} twice")
        self._delivered.add((actor.address, actor.generation, *said))


def count_objects(thing: object) -> int:
    """Count the things that hang together in memory, but not the programs among them."""
    seen, waiting = {id(thing)}, deque([thing])
    while waiting:
        for part in _get_referents(waiting.popleft()):
            if id(part) not in seen:
                seen.add(id(part))
                waiting.append(part)
    return len(seen)


def _get_referents(thing: Any) -> Iterable[object]:
    if isinstance(thing, Mapping):
        return [*thing.keys(), *thing.values()]
    if isinstance(thing, list | tuple | set | frozenset | deque):
        return thing
    if not type(thing).__module__.startswith("gossip."):
        return ()
    slots = [getattr(thing, name, None) for name in getattr(thing, "__struct_fields__", ())]
    return [*slots, *getattr(thing, "__dict__", {}).values()]

"""The invariants that the attack search checks, in addition to those of `gossip/lab/sim/invariants.py`:

- Every death is detected in time, and no live member is declared dead.
- A node that lags still admits a newcomer in time.
- No honest node is penalised for what a liar did.
- No event or query is delivered unless its sender sent it, and none is delivered twice.
- Each node's requests, refutations, log volume and memory stay bounded.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from math import inf
from typing import Any

from gossip.core import events as ev
from gossip.core.detection.local_lag import MAX_ALLOWANCE_S
from gossip.core.effects import Output, SendLines, SendRequest
from gossip.core.wire.address import Address
from gossip.core.wire.messages import REFUTE
from gossip.core.wire.record import RECORD_PREFIX
from gossip.lab.sim.invariants import InvariantViolation, SafetyChecker
from gossip.lab.sim.node import SimNode
from tools.scripted_world import ScriptedWorld

DETECTION_DEADLINE_S = 60.0  # every node must detect a death within this time
_SETTLED_S = 30.0  # the grace period after a node starts
_MINUTE_S = 60.0
# Per node and minute.
REQUESTS_MAX = 1500
EVENTS_MAX = 6000
REQUESTS_TO_MEMBER_MAX = 60  # to one honest node that is running
REFUTATIONS_MAX = 15  # of one honest member, on one stream
LIAR_REFUTATIONS_MAX = 135  # a liar signs as many as it likes, and two per second are forwarded
_REFUTATION_FRESH_S = 5.0  # the age up to which a node without lag accepts a refutation
OBJECTS_MAX = 60_000  # per node
MessageReceived = ev.UserEventReceived | ev.AlertNoticeReceived | ev.QueryReceived


class ObservedWorld(ScriptedWorld):
    """A world that also passes each handler's output to the `on_output` listeners.

    A node in `lag_s` handles each timer and each input that much later, as on an overloaded host.
    """

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.on_output: list[Callable[[SimNode, Output], None]] = []
        self.lag_s: dict[Address, float] = {}

    def when_awake(
        self, sim_node: SimNode, generation: int, callback: Callable[[], None], lines: int = 0
    ) -> None:
        run = partial(super().when_awake, sim_node, generation, callback, lines)
        if sim_node.address in self.lag_s:
            self.call_at(self.now + self.lag_s[sim_node.address], run)
        else:
            run()

    def apply_output(self, sim_node: SimNode, out: Output) -> None:
        for listener in self.on_output:
            listener(sim_node, out)
        super().apply_output(sim_node, out)


class SearchInvariants:
    """Observes a world with crashes, broken links and liars, and raises InvariantViolation.

    The driver maintains the ground truth: `down` maps stopped nodes to their time of death, `left` holds
    those that left gracefully, and `sent` holds (sender, name, text) of each genuine message.
    `scripted_refutations` maps each line that the driver signed with an honest key to its signing time.
    """

    def __init__(self, world: ObservedWorld, liars: set[Address]) -> None:
        self._world = world
        self._liars = liars
        self._safety = SafetyChecker(world, liars, strict=True)
        self.down: dict[Address, float] = {}
        self.left: set[Address] = set()
        self.sent: set[tuple[Address, str, str]] = set()
        self.scripted_refutations: dict[bytes, float] = {}
        self._delivered: set[tuple[Address, int, Address, str, str]] = set()
        self._requests: Counter[Address] = Counter()
        self._events: Counter[Address] = Counter()
        self._requests_by_link: Counter[tuple[Address, Address]] = Counter()
        self._refutations: Counter[tuple[Address, int, Address]] = Counter()  # by sender, stream and subject
        self._scripted_forwards: defaultdict[tuple[Address, int, Address], set[bytes]] = defaultdict(set)
        self._counted_until = _MINUTE_S
        world.observe(self._on_blacklisted, ev.MemberBlacklisted)
        world.observe(self._on_strike, ev.StrikeGiven)
        world.observe(self._on_message, ev.UserEventReceived, ev.AlertNoticeReceived, ev.QueryReceived)
        world.observe(lambda sim_node, _, __: self._events.update([sim_node.address]))
        world.on_request.append(lambda sim_node, _: self._requests.update([sim_node.address]))
        world.on_output.append(self._on_output)

    @property
    def honest(self) -> list[SimNode]:
        """The honest nodes that are alive."""
        return self._world.live_nodes(exclude=self._liars)

    def check_periodically(self) -> None:
        """Check for undetected deaths and excessive rates. Call about once a second."""
        now = self._world.now
        dead = [address for address, since in self.down.items() if now - since > DETECTION_DEADLINE_S]
        for sim_node in self.honest:
            if now - sim_node.up_since <= DETECTION_DEADLINE_S:
                continue
            for address in dead:
                if sim_node.node.table.entry_of(address) is not None:
                    lasts_s = now - self.down[address]
                    raise InvariantViolation(
                        f"{sim_node.address} lists {address} {lasts_s:.0f} s after its death"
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
            self._requests_by_link.clear()
            self._refutations.clear()
            self._scripted_forwards.clear()

    def expect_admission(self, observer: SimNode, newcomer: SimNode) -> None:
        """Require `observer` to list a new node in time, if both keep running and others list it."""
        generations = (observer.generation, newcomer.generation)

        def check() -> None:
            is_running = observer.alive and generations == (observer.generation, newcomer.generation)
            missing_at = [each for each in self.honest if newcomer.address not in each.node.table]
            if is_running and {*missing_at} == {observer, newcomer} and not self._world.network.filters:
                raise InvariantViolation(f"only {observer.address} does not list {newcomer.address}")

        self._world.call_at(self._world.now + DETECTION_DEADLINE_S, check)

    def check_final_state(self) -> None:
        """Check that all honest tables are genuine, and that memory use is bounded."""
        liars = {str(liar).encode("ascii") for liar in self._liars}
        genuine = self._safety.truth.lines
        for sim_node in self.honest:
            self._safety.audit_table(sim_node)
            records = [
                line
                for line in sim_node.node.table.lines
                if line.startswith(RECORD_PREFIX) and line not in genuine
            ]
            if false := [line for line in records if line.split(b" ")[1] not in liars]:
                raise InvariantViolation(
                    f"{sim_node.address} believes {min(false).decode()}, which nobody said"
                )
            objects = sum(1 for _ in reachable_objects(sim_node.node))
            if objects > OBJECTS_MAX:
                raise InvariantViolation(f"{sim_node.address} holds {objects:,} things in its memory")

    def _on_output(self, sim_node: SimNode, out: Output) -> None:
        """Raise if an honest node floods a member with requests, or a stream with refutations."""
        sender = sim_node.address
        if sender in self._liars or sender not in self._world.nodes:
            return
        for effect in out.effects:
            if isinstance(effect, SendRequest):
                self._count_request(sender, effect.peer)
            elif isinstance(effect, SendLines) and effect.data.startswith(REFUTE):
                self._count_refutation(sender, effect)

    def _count_request(self, sender: Address, peer: Address) -> None:
        if peer not in self._liars and peer not in self.down:
            self._requests_by_link[sender, peer] += 1
            if self._requests_by_link[sender, peer] > REQUESTS_TO_MEMBER_MAX:
                raise InvariantViolation(f"{sender} floods {peer} with requests")

    def _count_refutation(self, sender: Address, effect: SendLines) -> None:
        subject = Address.parse(effect.data.split(b" ")[1].decode("ascii"))
        key = (sender, effect.stream_id, subject)
        self._refutations[key] += 1
        # REFUTATIONS_MAX follows from the signer's budget, which the `withhold` step bypasses. If a liar
        # leaks those lines early, the member looks like a slow one, and observers must forward each line.
        # So each raises the limit by one. A repeated or expired line does not.
        if self._is_scripted_and_fresh(sender, effect.data):
            self._scripted_forwards[key].add(effect.data)
        is_slow = subject in self._world.lag_s  # it refutes every accusation
        most = LIAR_REFUTATIONS_MAX
        if subject not in self._liars and not is_slow:
            most = min(most, REFUTATIONS_MAX + len(self._scripted_forwards[key]))
        if self._refutations[key] > most:
            raise InvariantViolation(f"{sender} floods a stream with refutations of {subject}")

    def _is_scripted_and_fresh(self, observer: Address, line: bytes) -> bool:
        """Return whether the driver signed this refutation so recently that `observer` may accept it."""
        max_age_s = _REFUTATION_FRESH_S
        if observer in self._world.lag_s:
            max_age_s += MAX_ALLOWANCE_S
        return self._world.now - self.scripted_refutations.get(line, -inf) < max_age_s

    def _on_blacklisted(self, sim_node: SimNode, event: ev.Event, now: float) -> None:
        """Raise if a live honest member is blacklisted, unless either node just started."""
        assert isinstance(event, ev.MemberBlacklisted)
        subject = self._world.nodes.get(event.member)
        if {sim_node.address, event.member} & self._liars or event.member in self.left | self.down.keys():
            return
        if (
            subject is not None
            and subject.alive
            and now - max(subject.up_since, sim_node.up_since) > _SETTLED_S
        ):
            raise InvariantViolation(f"{sim_node.address} calls {event.member} {event.reason}, which lives")

    def _on_strike(self, sim_node: SimNode, event: ev.Event, _: float) -> None:
        """Raise if one honest node gives another a strike."""
        assert isinstance(event, ev.StrikeGiven)
        if event.peer in self._world.nodes and not {sim_node.address, event.peer} & self._liars:
            raise InvariantViolation(f"{sim_node.address} punishes {event.peer} for {event.reason}")

    def _on_message(self, sim_node: SimNode, event: ev.Event, _: float) -> None:
        """Raise if an honest node receives a forged or duplicate message of an honest sender."""
        assert isinstance(event, MessageReceived)
        if {sim_node.address, event.sender} & self._liars:
            return
        message = (event.sender, event.name, event.text)
        if message not in self.sent:
            raise InvariantViolation(
                f"{sim_node.address} heard {event.name!r} of {event.sender}, which never sent that"
            )
        if (sim_node.address, sim_node.generation, *message) in self._delivered:
            raise InvariantViolation(f"{sim_node.address} heard {event.name!r} of {event.sender} twice")
        self._delivered.add((sim_node.address, sim_node.generation, *message))


def reachable_objects(thing: object) -> Iterator[object]:
    """Yield the objects reachable from `thing` through containers and gossipd's own classes."""
    seen = {id(thing)}
    waiting = deque([thing])
    while waiting:
        current = waiting.popleft()
        yield current
        for part in _get_referents(current):
            if id(part) not in seen:
                seen.add(id(part))
                waiting.append(part)


def _get_referents(thing: Any) -> Iterable[object]:
    """Return the items of a container or the attributes of a gossipd object; otherwise nothing."""
    if isinstance(thing, Mapping):
        return [*thing.keys(), *thing.values()]
    if isinstance(thing, list | tuple | set | frozenset | deque):
        return thing
    if not type(thing).__module__.startswith("gossip."):
        return ()
    slots = [getattr(thing, name, None) for name in getattr(thing, "__struct_fields__", ())]
    return [*slots, *getattr(thing, "__dict__", {}).values()]

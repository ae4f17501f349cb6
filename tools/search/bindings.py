"""The attack search's steps about bindings: liars claim what their passes forbid, and honest roles change.

Every liar has a pass that binds its name and `role=web`. No honest node may ever hold, announce in an event
or forward a liar's record that contradicts it, and no honest node may be banned by a replay of its old role.
"""

from collections.abc import Callable, Set
from random import Random

from gossip.core import events as ev
from gossip.core.effects import Output, SendLines
from gossip.core.wire.address import Address
from gossip.core.wire.binding import Binding
from gossip.core.wire.record import Record, parse_record
from gossip.lab.sim.invariants import InvariantViolation
from gossip.lab.sim.network import block_between
from gossip.lab.sim.node import SimNode
from tools.search.invariants import ObservedWorld

_CLAIM_S = 20.0  # by then, every node that was running must have banned the liar
_ISOLATION_S = 20.0  # long enough to be declared dead


class BindingAttacks:
    """Gives the liars of a newly started cluster their passes, and checks all output of honest nodes.

    `relay` makes the attackers keep sending a line, also to one given node, for some seconds.
    """

    def __init__(
        self, world: ObservedWorld, liars: Set[Address], relay: Callable[[bytes, SimNode, float], None]
    ) -> None:
        self._relay = relay
        self._world = world
        self._passes = {liar: Binding(f"web-{liar.host}", {"role": "web"}) for liar in sorted(liars)}
        self._busy: set[Address] = set()  # liars in the middle of a claim
        for address, binding in self._passes.items():
            liar = world.nodes[address]
            self.issue_pass(liar, binding)
            record = liar.node.local_record
            for table in (each.node.table for each in world.nodes.values() if each is not liar):
                table.update(table.members[address], record.entry, record)
                table.set_binding(table.members[address], binding)
        world.on_output.append(self._check_output)

    def issue_pass(self, sim_node: SimNode, binding: Binding) -> None:
        """Give a node a new certificate, as a reload does."""
        sim_node.binding = binding
        self._announce(sim_node, binding)

    def claim(self, rng: Random) -> None:
        """Let a liar claim a role or a name for a while, possibly after a restart or after its death."""
        world = self._world
        liar = world.nodes[rng.choice([*self._passes])]
        if liar.address in self._busy:
            return
        self._busy.add(liar.address)
        honest = world.live_nodes(exclude=self._passes)
        name = rng.choice(honest).node.local_record.name or "db-1"
        own = liar.binding.name
        false = rng.choice([Binding(name, {"role": "web"}), Binding(own, {"role": "db"}), Binding(name)])
        observer = rng.choice(honest)
        variant = rng.choice(["plain", "new key", "observer restarts", "returns by ack"])
        if variant == "returns by ack":
            self._cut(liar, {each.address for each in honest}, _ISOLATION_S)
            self._cut(liar, {observer.address}, 2 * _ISOLATION_S + _CLAIM_S)
            delay_s = _ISOLATION_S * rng.uniform(1, 2)
            world.call_at(world.now + delay_s, lambda: self._begin_claim(liar, false, observer))
            return
        if variant == "observer restarts":  # only its snapshot can tell it what the liar's pass binds
            self._cut(liar, {observer.address}, _CLAIM_S)
        if variant != "plain":
            restarted = liar if variant == "new key" else observer
            world.kill(restarted.address)
            world.restart(restarted.address, keep_snapshot=restarted is observer)
        self._begin_claim(liar, false, observer)

    def _begin_claim(self, liar: SimNode, false: Binding, observer: SimNode) -> None:
        """Announce the claim, and retract it once all nodes but `observer` must have banned the liar."""
        world = self._world
        witnesses = [(each, each.generation) for each in world.live_nodes(exclude=self._passes)]
        self._announce(liar, false)
        self._relay(liar.node.local_record.line + b"\n", observer, _CLAIM_S)

        def end() -> None:
            for witness, generation in witnesses:
                is_same_run = witness.alive and witness.generation == generation and witness is not observer
                # A node that has just probed the liar waits a round before it probes again (LIMITS.md).
                had_time = witness.settings.gossip.interval_s < _CLAIM_S
                if is_same_run and had_time and liar.address in witness.node.table:
                    raise InvariantViolation(f"{witness.address} has not banned {liar.address}")
            self._announce(liar, liar.binding)
            self._busy.remove(liar.address)

        world.call_at(world.now + _CLAIM_S, end)

    def _announce(self, sim_node: SimNode, binding: Binding) -> None:
        """Make a node's record follow `binding`, whichever certificate the node presents."""
        self._world.apply_output(
            sim_node, sim_node.node.set_binding(binding, self._world.read_clock(sim_node))
        )

    def _cut(self, liar: SimNode, others: set[Address], for_s: float) -> None:
        world = self._world
        link = block_between({liar.address}, others)
        world.network.filters.append(link)
        world.streams.watch_for_silence()
        world.call_at(world.now + for_s, lambda: world.network.filters.remove(link))

    def _check_output(self, sim_node: SimNode, out: Output) -> None:
        """Raise if an honest node holds, reports or forwards a false claim, or bans an honest node."""
        if sim_node.address in self._passes or sim_node.address not in self._world.nodes:
            return
        for liar in self._passes:
            self._check_record(sim_node, sim_node.node.membership.last_record_of(liar), "holds")
        for effect in out.effects:
            for line in effect.data.splitlines() if isinstance(effect, SendLines) else ():
                self._check_record(sim_node, parse_record(line), "forwards")
        for event in out.events:
            match event:
                case ev.MemberDescribed(member, name, tags) if self._is_false(member, name, tags):
                    raise InvariantViolation(f"{sim_node.address} reports a false claim of {member}")
                case ev.MemberBlacklisted(member, "misbehaving") if member not in self._passes:
                    raise InvariantViolation(f"{sim_node.address} bans {member}, which is honest")

    def _check_record(self, sim_node: SimNode, record: Record | None, verb: str) -> None:
        if record is not None and self._is_false(record.address, record.name, dict(record.tags)):
            raise InvariantViolation(f"{sim_node.address} {verb} a false claim: {record.line.decode()}")

    def _is_false(self, member: Address, name: str, tags: dict[str, str]) -> bool:
        """Compare with the pass directly, so that a fault in `Binding.permits` cannot hide itself."""
        return member in self._passes and (name, tags.get("role")) != (self._passes[member].name, "web")

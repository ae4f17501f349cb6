"""A simulated cluster under a mutation fuzzer, for `tools/search/command.py`.

Honest nodes stop, restart and change, while malicious members and outsiders send lines derived from a corpus
of all traffic so far: replayed, truncated, spliced or signed again. So the fuzzer can find attacks that
nobody thought of. Only the steps about refutations, bindings, audits and lag are scripted, because random
lines rarely provoke those.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from random import Random
from typing import Any, NamedTuple

from msgspec.structs import replace

from gossip.core.effects import CloseStream, OpenStream, Output, ReplyStep, SendLines
from gossip.core.settings import GossipSettings, Settings
from gossip.core.user_messages import INTERNAL_NAME_PREFIX, QUERY_PREFIX
from gossip.core.wire.address import Address
from gossip.core.wire.binding import Binding
from gossip.core.wire.messages import (
    ASK,
    SUSPECT,
    encode_ask,
    encode_audit,
    encode_hello,
    encode_refutation,
    encode_suspect,
    find_uptime,
)
from gossip.core.wire.signing import SignatureScheme, encode_base64, sign_line
from gossip.lab.sim.clock import NodeClock
from gossip.lab.sim.network import block_between
from gossip.lab.sim.node import SimNode
from gossip.lab.sim.roster import Roster
from gossip.lab.sim.scenario import Clocks, Scenario, Stop
from tools.scripted_world import ScriptedNode
from tools.search.bindings import BindingAttacks
from tools.search.invariants import DETECTION_DEADLINE_S, ObservedWorld, SearchInvariants
from tools.search.open_attacks import run_open_attack
from tools.search.rounds import draw_interval_s
from tools.search.setups import apply_setup, draw_setup

_MAX_LINES_PER_SUBJECT = 1000  # per message type
_KEY_CHARACTERS = 43


class LineCorpus:
    """The distinct lines seen on the network, indexed by message type and subject.

    Sampling picks the type first, so that rare messages are replayed as often as records.
    """

    def __init__(self) -> None:
        self._known: set[bytes] = set()
        self._lines: dict[bytes, dict[bytes, list[bytes]]] = {}

    def add(self, data: bytes) -> None:
        """Add the new lines in `data`, up to a limit per message type and subject."""
        for line in data.split(b"\n"):
            if line and line not in self._known:
                self._known.add(line)
                kind, subject = _parse_kind_and_subject(line)
                lines = self._lines.setdefault(kind, {}).setdefault(subject, [])
                if len(lines) < _MAX_LINES_PER_SUBJECT:
                    lines.append(line)

    def pick_line(self, rng: Random) -> bytes:
        """Return a random line, preferring recent ones, or b"" if the corpus is empty."""
        if not self._lines:
            return b""
        lines = rng.choice([*rng.choice([*self._lines.values()]).values()])
        return lines[-1 - int(len(lines) * rng.random() ** 2)]

    def pick_lines_about(self, subject: Address, rng: Random) -> Sequence[bytes]:
        """Return all lines of one random type about `subject`, oldest first."""
        name = str(subject).encode("ascii")
        found = [kind[name] for kind in self._lines.values() if name in kind]
        return [*rng.choice(found)] if found else []


class Liar:
    """Generates lies by mutating the corpus. It can sign with a key of its own, but with no honest node's."""

    def __init__(
        self, corpus: LineCorpus, own: Address, secret: bytes, signatures: SignatureScheme, cluster: str = ""
    ) -> None:
        self._cluster = cluster
        self._corpus = corpus
        self._own = own
        self._secret = secret
        self._signatures = signatures

    @property
    def _mutations(self) -> Sequence[Callable[[Random], Sequence[bytes]]]:
        """The methods that generate lies."""
        return self._replay, self._splice, self._splice_and_sign, self._truncate, self._suspect

    def generate_lies(self, about: Address, rng: Random) -> Iterator[bytes]:
        """Yield chunks of lines without end. Half the time, begin by replaying lines about `about`."""
        if rng.random() < 0.5:
            lines = self._corpus.pick_lines_about(about, rng)
            size = rng.choice([1, 1, 3, 10])
            for at in range(rng.randrange(len(lines) + 1), len(lines), size):
                yield _join_lines(lines[at : at + size])
        mutate = rng.choice(self._mutations)
        repeated = mutate(rng) if rng.random() < 0.3 else None
        while True:
            yield _join_lines(repeated or mutate(rng))

    def make_lie(self, rng: Random) -> bytes:
        """Return the lines from one random mutation, each with its newline."""
        return _join_lines(rng.choice(self._mutations)(rng))

    def _replay(self, rng: Random) -> Sequence[bytes]:
        """Return one to six lines of the corpus, unchanged."""
        return [self._corpus.pick_line(rng) for _ in range(rng.randint(1, 6))]

    def _splice(self, rng: Random) -> Sequence[bytes]:
        """Return a line in which some fields are replaced by those of other lines."""
        fields = self._corpus.pick_line(rng).split(b" ")
        for _ in range(rng.randint(1, 3)):
            other = self._corpus.pick_line(rng).split(b" ")
            at = rng.randrange(min(len(fields), len(other)))
            fields[at] = other[at]
        return [b" ".join(fields)]

    def _splice_and_sign(self, rng: Random) -> Sequence[bytes]:
        """Return a spliced line signed with the liar's key, half the time under its own address."""
        fields = self._splice(rng)[0].split(b" ")[:-1]
        if len(fields) < 2:
            return []
        if len(fields[-1]) == _KEY_CHARACTERS:
            fields[-1] = encode_base64(self._signatures.public_key(self._secret)).encode("ascii")
        if rng.random() < 0.5:
            fields[1] = str(self._own).encode("ascii")
        return [sign_line(b" ".join(fields), self._cluster, self._secret, self._signatures)]

    def _truncate(self, rng: Random) -> Sequence[bytes]:
        """Return a line cut off at a random point, followed by a complete line."""
        line = self._corpus.pick_line(rng)
        return [line[: rng.randrange(len(line) + 1)], self._corpus.pick_line(rng)]

    def _suspect(self, rng: Random) -> Sequence[bytes]:
        """Return a `#suspect` line about a random node, with a number from the corpus as its nonce."""
        known = [field for field in self._corpus.pick_line(rng).split(b" ")[2:4] if field.isdigit()]
        return [
            SUSPECT + _parse_kind_and_subject(self._corpus.pick_line(rng))[1] + b" " + (known or [b"7"])[0]
        ]


def _join_lines(lines: Sequence[bytes]) -> bytes:
    return b"".join(line + b"\n" for line in lines if line)


def _parse_kind_and_subject(line: bytes) -> tuple[bytes, bytes]:
    """Return a line's message type (b"" for a legacy entry) and the address that it is about."""
    if not line.startswith(b"#"):
        return b"", line.split(b",", 1)[0]
    kind, _, rest = line.partition(b" ")
    return kind, rest.split(b" ", 1)[0]


_CHECK_EVERY_S = 1.0
_NODES_MAX = 14
_MIN_HONEST = 3  # at least this many honest nodes stay up
_LEAVING_S = 1.0
_DISTRACTION_S = 90.0  # from before a death until after DETECTION_DEADLINE_S
_WITHHELD = 40  # refutations; released one by one, they outlast DETECTION_DEADLINE_S


class SearchStep(NamedTuple):
    """One step of a run: a key of `STEP_HANDLERS`, its virtual time, and the seed for its random choices."""

    number: int
    at: float
    kind: str
    seed: int


class _InertNode:
    """Stands in for the core of an outsider, which only sends. Every handler returns an empty `Output`."""

    local_record = None

    def __getattr__(self, name: str) -> Callable[..., Output]:
        return lambda *_: Output()


class SearchCluster:
    """A cluster generated from a seed, and the steps to apply to it.

    Each kind of step is a method. Its docstring is printed in counterexamples, after the name of the step.
    """

    def __init__(self, seed: int, steps: Sequence[SearchStep]) -> None:
        rng = Random(f"{seed} cast")
        self.world = world = ObservedWorld(seed)
        self._steps = steps
        self._corpus = LineCorpus()
        clocks = Clocks(offset_s=rng.choice([0.0, 0.0, 20.0]))
        usual = Settings(gossip=GossipSettings(interval_s=draw_interval_s(seed)))
        # A receiver makes the nodes handle alert notices. The simulator never contacts it.
        settings = replace(usual, notify=replace(usual.notify, urls=("http://10.66.0.9/",)))
        scenario = Scenario(
            nodes=rng.randint(5, 10), seed=seed, clocks=clocks, faults=(Stop(keep=True),), settings=settings
        )
        scenario = apply_setup(scenario, draw_setup(seed))
        self._cluster = scenario.settings.node.cluster
        self._roster = roster = Roster(world, scenario, Random(seed))
        roster.liars = set(roster.addresses[: rng.randint(1, 2)])
        self._invariants = SearchInvariants(world, roster.liars)
        self._lies_until: dict[Address, float] = {}  # until when each liar corrupts its replies
        self._mute_until = 0.0  # until when the liars accept requests without answering
        self._false_reports = b""  # the `#audit` lines that the liars add to their replies
        self._open_attack_until = 0.0
        self._reply_rng = Random(f"{seed} answers")
        self._last_affected = roster.addresses[-1]  # liars prefer this node as their subject
        world.on_send.append(self._corpus.add)
        world.on_start.append(self._intercept_replies)
        roster.start()
        if any(step.kind in BINDING_STEPS for step in steps):
            self._bindings = BindingAttacks(world, roster.liars, self._relay)
        inert: Any = _InertNode()
        outsiders = [Address(f"10.66.0.{number}", 5001) for number in (1, 2)]
        attackers = [world.nodes[each] for each in sorted(roster.liars)]
        attackers += [SimNode(outsider, scenario.settings, NodeClock(), node=inert) for outsider in outsiders]
        self._liars = [
            (each, Liar(self._corpus, each.address, rng.randbytes(32), world.signatures, self._cluster))
            for each in attackers
        ]

    def run(self) -> None:
        """Apply all steps and let the cluster settle. Raise InvariantViolation if an invariant breaks."""
        for step in self._steps:
            self._advance_to(step.at)
            STEP_HANDLERS[step.kind](self, Random(step.seed))
        self._advance_to(max(self.world.now + DETECTION_DEADLINE_S + _CHECK_EVERY_S, self._open_attack_until))
        self._invariants.check_final_state()

    def _advance_to(self, until: float) -> None:
        """Run until a virtual time, checking the invariants and collecting replies each second."""
        while self.world.now < until:
            self.world.run_until(min(until, self.world.now + _CHECK_EVERY_S))
            self._invariants.check_periodically()
            # Request a reply as an outsider, only to add it to the corpus.
            peer = self._reply_rng.choice(self._invariants.honest)
            peer.build_reply("10.66.0.1", encode_ask(), self.world.read_clock(peer))

    def _intercept_replies(self, sim_node: SimNode) -> None:
        """Add a node's replies to the corpus, and corrupt them while that node is lying."""
        is_liar = sim_node.address in self._roster.liars

        def filter_reply(reply: bytes) -> bytes | Iterator[ReplyStep]:
            self._corpus.add(reply)
            if is_liar and self.world.now < self._mute_until:
                return iter([_DISTRACTION_S])
            if is_liar:
                reply += self._false_reports
            if not is_liar or self._lies_until.get(sim_node.address, 0.0) < self.world.now:
                return reply
            liar = next(each for other, each in self._liars if other is sim_node)
            cut = self._reply_rng.choice([len(reply), len(reply), self._reply_rng.randrange(len(reply) + 1)])
            return reply[:cut] + liar.make_lie(self._reply_rng)

        assert isinstance(sim_node, ScriptedNode)
        sim_node.reply_filter = filter_reply

    # Steps that affect honest nodes.

    def crash(self, rng: Random, *, silent: bool = False) -> None:
        """a node is killed"""
        honest = self._invariants.honest
        if len(honest) > _MIN_HONEST:
            self._kill(rng.choice(honest), silent=silent)

    def vanish(self, rng: Random) -> None:
        """a host stops responding"""
        self.crash(rng, silent=True)

    def restart(self, rng: Random) -> None:
        """a dead node restarts, from its snapshot or with a new key"""
        if self._invariants.down:
            self._last_affected = address = rng.choice(sorted(self._invariants.down))
            del self._invariants.down[address]
            self._invariants.left.discard(address)
            self.world.restart(address, keep_snapshot=rng.random() < 0.5)

    def leave(self, rng: Random) -> None:
        """a node leaves"""
        honest = self._invariants.honest
        if len(honest) > _MIN_HONEST:
            sim_node = rng.choice(honest)
            self._invariants.left.add(sim_node.address)
            self.world.apply_output(sim_node, sim_node.node.handle_stop(self.world.read_clock(sim_node)))
            self.world.run_until(self.world.now + _LEAVING_S)
            self._kill(sim_node)

    def _kill(self, sim_node: SimNode, *, silent: bool = False) -> None:
        """Kill a node and record it as down."""
        self.world.kill(sim_node.address, silent=silent)
        self._last_affected = sim_node.address
        self._invariants.down[sim_node.address] = self.world.now

    def join(self, _: Random) -> None:
        """a new node joins"""
        if len(self.world.nodes) < _NODES_MAX:
            self._roster.add_newcomer()

    def change_record(self, rng: Random) -> None:
        """a node sets its state or a tag"""
        sim_node = rng.choice(self._invariants.honest)
        now = self.world.read_clock(sim_node)
        self._last_affected = sim_node.address
        if rng.random() < 0.5:
            out = sim_node.node.set_state(rng.randint(0, 9), now)
        else:
            tag = "tier" if sim_node.binding else "role"
            out = sim_node.node.set_tags({tag: rng.choice(["db", "web", ""])}, now)
        self.world.apply_output(sim_node, out)

    def change_pass(self, rng: Random) -> None:
        """a node gets a new pass with another role, and an attacker replays its earlier records"""
        sim_node = rng.choice(self._invariants.honest)
        self._last_affected = sim_node.address
        earlier = sim_node.node.local_record.line + b"\n"
        role = rng.choice(["db", "web", ""])
        self._bindings.issue_pass(sim_node, Binding(f"host-{sim_node.address.host}", {"role": role}))
        self._relay(earlier, rng.choice(self._invariants.honest), rng.choice([5.0, 60.0]))

    def break_link(self, rng: Random) -> None:
        """the link between two nodes breaks for a while"""
        cuts = self.world.network.filters
        honest = self._invariants.honest
        if not cuts and len(honest) > _MIN_HONEST:
            link = block_between(*({sim_node.address} for sim_node in rng.sample(honest, 2)))
            cuts.append(link)
            self.world.streams.watch_for_silence()
            self.world.call_at(self.world.now + rng.choice([20.0, 60.0, 120.0]), lambda: cuts.remove(link))

    def freeze(self, rng: Random) -> None:
        """a node pauses for a moment"""
        self.world.freeze(rng.choice(self._invariants.honest).address, rng.uniform(0.1, 2.0))

    def send_user_event(self, rng: Random) -> None:
        """a user sends an event, or a node announces that it has sent an alert"""
        sim_node = rng.choice(self._invariants.honest)
        name = f"e{rng.randrange(10**6)}"
        now = self.world.read_clock(sim_node)
        self._invariants.sent |= {
            (sim_node.address, name, "x"),
            (sim_node.address, INTERNAL_NAME_PREFIX + name, "x"),
        }
        send = sim_node.node.send_event(name, "x", {}, now) if rng.random() < 0.5 else None
        self.world.apply_output(sim_node, send or sim_node.node.send_notifier_event(name, "x", now))

    def send_query(self, rng: Random) -> None:
        """a user sends a query to a node"""
        one, other = rng.sample(self._invariants.honest, 2)
        name = f"q{rng.randrange(10**6)}"
        self._invariants.sent.add((one.address, name, "x"))
        line = one.node.messages.create_query(other.address, name, "x", self.world.read_clock(one))
        self._corpus.add(line)
        self._deliver_query(one, other, line)

    def _deliver_query(self, client: SimNode, callee: SimNode, line: bytes) -> None:
        """Hand a query line directly to `callee`, as if `client` had sent it."""
        out = callee.node.handle_query(client.address.host, line, self.world.read_clock(callee))
        self.world.apply_output(callee, out)

    # Steps that liars take.

    def lie_on_streams(self, rng: Random) -> None:
        """an attacker sends captured lines on its streams: whole, truncated, spliced or re-signed"""
        sim_node, liar = rng.choice(self._liars)
        for_s = rng.choice([0.0, 5.0, 30.0, 90.0])
        every_s = rng.choice([0.3, 0.5, 2.0])
        lies = liar.generate_lies(
            self._last_affected if rng.random() < 0.6 else rng.choice(self._roster.addresses), rng
        )
        self._repeat(lambda: self._send_on_streams(sim_node, next(lies)), every_s, for_s)

    def claim_role(self, rng: Random) -> None:
        """a member claims a name or role that its pass forbids, also around a restart or its own death"""
        self._bindings.claim(rng)

    def _relay(self, data: bytes, target: SimNode, for_s: float) -> None:
        """Let an outsider dial `target`, and all attackers send `data` on their streams for a while."""
        outsider, _ = self._liars[-1]
        time_ms = int(1000 * self.world.read_clock(outsider).wall)
        hello = encode_hello(
            outsider.address, target.address, time_ms, self._cluster, bytes(32), self.world.signatures
        )
        self.world.apply_output(outsider, Output([OpenStream(target.address, hello)]))
        for attacker, _ in self._liars:
            self._repeat(partial(self._send_on_streams, attacker, data), 2.0, for_s)

    def accuse(self, rng: Random) -> None:
        """all attackers keep accusing one node or all, and asking for relays, with new nonces"""
        honest = [sim_node.address for sim_node in self._invariants.honest]
        self._last_affected = rng.choice(honest)
        every_s = rng.choice([0.3, 1.1])
        for_s = rng.choice([5.0, 60.0])
        victims = rng.choice([honest, [self._last_affected]])  # few pairs of nodes lack a stream
        self._repeat(partial(self._send_accusations, victims, rng), every_s, for_s)

    def _send_accusations(self, victims: Sequence[Address], rng: Random) -> None:
        for sim_node, _ in self._liars:
            nonce = b"%d" % rng.getrandbits(60)
            self._send_on_streams(sim_node, _join_lines([encode_suspect(each, [nonce]) for each in victims]))

    def report_falsely(self, rng: Random) -> None:
        """from now on the liars ask for audits of one node or all, in replies and for a while on streams"""
        honest = [sim_node.address for sim_node in self._invariants.honest]
        victims = rng.choice([honest, [rng.choice(honest)]])
        self._false_reports = _join_lines([encode_audit(each) for each in victims])
        for sim_node, _ in self._liars:
            self._repeat(partial(self._send_on_streams, sim_node, self._false_reports), 0.3, _DISTRACTION_S)

    def attack_openly(self, rng: Random) -> None:
        """a member replies with garbage, counterfeits records or falls silent, for more than a minute"""
        liars = self._roster.liars
        liar = self.world.nodes[rng.choice(sorted(liars))]
        self._open_attack_until = run_open_attack(self.world, liar, liars, rng)

    def distract_lagging_node(self, rng: Random) -> None:
        """a node lags from now on; members accuse, close streams and stall; a host fails and another joins"""
        world = self.world
        observer = rng.choice(self._invariants.honest)
        world.lag_s[observer.address] = rng.choice([0.1, 0.2, 0.5])
        self._mute_until = world.now + _DISTRACTION_S
        self._repeat(partial(self._send_accusations, self._roster.addresses, rng), 1.1, _DISTRACTION_S)
        self._repeat(partial(self._close_liars_streams, observer), rng.choice([1.5, 6.0]), _DISTRACTION_S)

        def replace_host() -> None:
            others = [each for each in self._invariants.honest if each is not observer]
            if len(others) >= _MIN_HONEST:
                self._kill(rng.choice(others), silent=rng.random() < 0.5)
            self._invariants.expect_admission(observer, self._roster.add_newcomer())

        world.call_at(world.now + rng.uniform(10, 25), replace_host)

    def _close_liars_streams(self, observer: SimNode) -> None:
        """Let the malicious members close their streams with `observer`, without `#end`."""
        world = self.world
        for end in world.streams.list_far_ends(observer):
            if end.owner.address in self._roster.liars:
                out = end.owner.node.handle_stream_end(end.stream_id, world.read_clock(end.owner))
                out.effects.append(CloseStream(end.stream_id))
                world.apply_output(end.owner, out)

    def withhold_refutations(self, rng: Random) -> None:
        """a member withholds a node's refutations, and releases them one by one after its host has failed"""
        victim = rng.choice(self._invariants.honest)
        sim_node = self.world.nodes[rng.choice(sorted(self._roster.liars))]
        withheld: list[bytes] = []

        def capture() -> None:
            if victim.alive:
                line = self._sign_refutation(victim)
                self._invariants.scripted_refutations[line] = self.world.now
                withheld.append(line)

        def release() -> None:
            if victim.alive and len(self._invariants.honest) > _MIN_HONEST:
                self._kill(victim, silent=True)
            lines = iter(withheld)
            self._repeat(lambda: self._send_on_streams(sim_node, next(lines, b"")), 2.0, 2.0 * _WITHHELD)

        self._repeat(capture, 0.6, 0.6 * _WITHHELD)
        self.world.call_at(self.world.now + 0.6 * _WITHHELD, release)

    def flood_refutations(self, rng: Random) -> None:
        """a member keeps refuting, although nobody suspects it"""
        sim_node = self.world.nodes[rng.choice(sorted(self._roster.liars))]
        for_s = rng.choice([2.0, 30.0])

        def refute() -> None:
            if sim_node.node.adversary.has_streams:
                self._send_on_streams(sim_node, self._sign_refutation(sim_node))

        self._repeat(refute, 0.15, for_s)

    def _sign_refutation(self, sim_node: SimNode) -> bytes:
        """Return the refutation that a node would sign now, with its newline, and add it to the corpus."""
        now = self.world.read_clock(sim_node)
        reply = sim_node.node.reply_to("10.66.0.1", encode_ask(), now)
        uptime = find_uptime(reply) if isinstance(reply, bytes) else None
        assert uptime is not None
        secret = sim_node.node.snapshot(now).identity.secret
        unsigned = encode_refutation(sim_node.address, uptime, sim_node.node.local_record.key)
        line = sign_line(unsigned, self._cluster, secret, self.world.signatures)
        self._corpus.add(line)
        return line + b"\n"

    def _send_on_streams(self, sim_node: SimNode, data: bytes) -> None:
        streams = self.world.streams.list_ids(sim_node) if data else ()
        self.world.apply_output(sim_node, Output([SendLines(stream, data) for stream in streams]))

    def _repeat(self, action: Callable[[], None], every_s: float, for_s: float) -> None:
        """Call `action` now, and then at intervals until `for_s` seconds have passed."""
        action()
        if for_s > 0:
            self.world.call_at(
                self.world.now + every_s, lambda: self._repeat(action, every_s, for_s - every_s)
            )

    def lie_in_replies(self, rng: Random) -> None:
        """a member appends lies to its replies for a while, and truncates some"""
        self._lies_until[rng.choice(sorted(self._roster.liars))] = self.world.now + rng.choice([5.0, 60.0])

    def dial(self, rng: Random) -> None:
        """an attacker opens streams to some nodes, with its own hello or a captured line"""
        sim_node, _ = rng.choice(self._liars)
        now = self.world.read_clock(sim_node)
        for peer in rng.sample(self._invariants.honest, rng.randint(1, 3)):
            secret = rng.randbytes(32)
            time_ms = int(1000 * now.wall)
            first = encode_hello(
                sim_node.address, peer.address, time_ms, self._cluster, secret, self.world.signatures
            )
            known = self._corpus.pick_lines_about(self._last_affected, rng)
            line = rng.choice(known) if known and rng.random() < 0.3 else first
            self.world.apply_output(sim_node, Output([OpenStream(peer.address, line)]))

    def send_request(self, rng: Random) -> None:
        """an attacker sends a request to capture the reply, or replays a query"""
        sim_node, _ = rng.choice(self._liars)
        peer = rng.choice(self._invariants.honest)
        line = self._corpus.pick_line(rng)
        if line.startswith(QUERY_PREFIX):
            self._deliver_query(sim_node, peer, line)
        elif not line.startswith(b"#stream "):
            request = rng.choice([b"", ASK, ASK + b" %d" % rng.randrange(100), line])
            peer.build_reply(sim_node.address.host, request, self.world.read_clock(peer))


ATTACK_STEPS = ("say", "say", "say", "answer", "dial", "call")  # repeated for weight
BINDING_STEPS = ("pass", "claim")
# The order matters: `generate_steps` draws from it.
STEP_HANDLERS: dict[str, Callable[[SearchCluster, Random], None]] = {
    "crash": SearchCluster.crash,
    "vanish": SearchCluster.vanish,
    "back": SearchCluster.restart,
    "leave": SearchCluster.leave,
    "join": SearchCluster.join,
    "change": SearchCluster.change_record,
    "cut": SearchCluster.break_link,
    "freeze": SearchCluster.freeze,
    "tell": SearchCluster.send_user_event,
    "ask": SearchCluster.send_query,
    "say": SearchCluster.lie_on_streams,
    "answer": SearchCluster.lie_in_replies,
    "dial": SearchCluster.dial,
    "call": SearchCluster.send_request,
    "accuse": SearchCluster.accuse,
    "withhold": SearchCluster.withhold_refutations,
    "refute": SearchCluster.flood_refutations,
    "pass": SearchCluster.change_pass,
    "claim": SearchCluster.claim_role,
    "lag": SearchCluster.distract_lagging_node,
    "report": SearchCluster.report_falsely,
    "attack": SearchCluster.attack_openly,
}

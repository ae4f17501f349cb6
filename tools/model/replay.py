"""Perform a model's steps on real `Node` objects, with real signatures.

A world has one method for each action of its model, and reports the observer's `view` in the model's terms.
It judges `is_violated` from the nodes, independently of the model's assertions. `weakening` names a safeguard
to disable in the core, by a setting or by patching it while a step runs.
"""

from collections import deque
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from hashlib import blake2b, sha256
from itertools import count
from math import inf
from random import Random
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from gossip.core.detection import failure_detector, indirect_probe
from gossip.core.detection import refutation as refutation_rules
from gossip.core.detection.failure_detector import FailureDetector
from gossip.core.detection.indirect_probe import IndirectProbes, _Challenge
from gossip.core.detection.refutation import Refutations, Verdict
from gossip.core.effects import Instant, Output, Schedule, SendLines, SendRequest, Timer
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.local_node import LocalNode
from gossip.core.merge import Merged, RecordMerger
from gossip.core.node import Node
from gossip.core.peers import Details, Member
from gossip.core.settings import Settings, SuspicionSettings, TrustMode
from gossip.core.states import Evidence
from gossip.core.uptime import UptimeBound, tighten_bound
from gossip.core.wire import messages
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.messages import Refutation, Uptime
from gossip.core.wire.record import Record, sign_record
from gossip.core.wire.reply import RawReply, ReplyEnd, RequestFailure
from gossip.core.wire.signing import sign_line
from gossip.server.net.signatures import Ed25519
from tools.model.spin import ModelError, Step

_WALL = 1_700_000_000
_ED = Ed25519()
_OBSERVER, _SUBJECT, _RELAY = (Address(f"10.0.0.{host}", 5001) for host in (1, 2, 3))
_ATTACKER_KEY = 0
_FALSE_STATE = 9  # a genuine record's state is its incarnation, which is smaller
_TICK_S = 0.25
_INSTANT_S = 1e-6  # between two steps, so that the observer can order them
_MAX_WAKES = 100
_FIREWALL_TIMEOUT_S = 15.0
_LONG_TICK_S = 2.0  # of refutations.pml
_UNDATED_INTERVAL_S = 3 * _LONG_TICK_S
_REFUTATION_CHECKS = (
    "NO_REPEAT_CHECK",
    "NO_UNDATED_INTERVAL",
    "NO_CONNECT_RULE",
    "NO_READING",
    "NO_RUN_CHECK",
    "NO_AGE_CHECK",
)
_DEFAULT_SUSPICION = SuspicionSettings()
# Adaptive timeouts scale with `first_answer_s`. With these values, no deadline comes close to a long tick.
_STEADY_SUSPICION = SuspicionSettings(first_answer_s=0.01, refused_s=_LONG_TICK_S / 2)


def _secret(key: int) -> bytes:
    return sha256(b"%d" % key).digest()


def _attacker(number: int) -> Address:
    return Address(f"10.1.{number // 200}.{number % 200 + 1}", 5001)


def _record(address: Address, time: int, state: int, key: int, *, is_leaving: bool = False) -> Record:
    incarnation_ms = 1000 * (_WALL - 100 + time)
    return sign_record(address, incarnation_ms, state, "", {}, "", _secret(key), _ED, is_leaving=is_leaving)


class _Host:
    """A real node with a clock of its own. Its requests stay open until the world ends them."""

    def __init__(
        self, address: Address, trust: TrustMode = "verify", suspicion: SuspicionSettings = _DEFAULT_SUSPICION
    ) -> None:
        settings = Settings()
        settings = replace(
            settings,
            gossip=replace(settings.gossip, trust=trust),
            suspicion=suspicion,
            streams=replace(settings.streams, dialled=0),  # the world opens all streams
        )
        self.address = address
        self.wall: float = _WALL
        self.mono = 0.0
        self.node = Node(settings, address, Random(0), _ED, self.now)
        self.requests: set[Address] = set()
        self.outbox: deque[SendLines] = deque()
        self.wake_at: float | None = None
        self._stream_ids = count(1)

    @property
    def now(self) -> Instant:
        return Instant(self.wall, self.mono)

    def run(self, handler: Callable[..., Output], *arguments: object) -> None:
        """Call one of the node's handlers, and note its effects."""
        for effect in handler(*arguments, self.now).effects:
            if isinstance(effect, SendRequest):
                self.requests.add(effect.peer)
            elif isinstance(effect, SendLines):
                self.outbox.append(effect)
            elif isinstance(effect, Schedule) and effect.timer is Timer.WAKE:
                self.wake_at = effect.at

    def wake(self) -> None:
        """Fire the wake-up timer, advancing the clock to it if necessary."""
        if self.wake_at is not None:
            self.mono = max(self.mono, self.wake_at)
            self.wake_at = None
            self.run(self.node.handle_timer, Timer.WAKE)

    def reply(self, peer: Address, *lines: bytes) -> None:
        """Answer the open request to `peer`, or a new one, and any pull that follows from it."""
        if peer not in self.requests:
            self.run(self.node.connect, peer)
        while peer in self.requests:
            self.reply_once(peer, *lines)

    def reply_once(self, peer: Address, *lines: bytes) -> None:
        """Answer only the open request to `peer`."""
        self.requests.remove(peer)
        self.run(self.node.handle_reply, peer, RawReply(b"\n".join([*lines, b""]), ReplyEnd.CLOSED))

    def dial(self, record: Record) -> int:
        """Admit the node with this record, and return the id of a new outbound stream to it."""
        self.reply(record.address, record.line)
        stream_id = next(self._stream_ids)
        self.run(self.node.handle_outbound_stream, stream_id, record.address)
        self.reply(record.address, record.line)
        return stream_id

    def accept(self, client: Address, secret: bytes) -> int:
        """Return the id of a new inbound stream from `client`."""
        stream_id = next(self._stream_ids)
        hello = messages.encode_hello(client, self.address, 1000 * _WALL, "", secret, _ED)
        self.run(self.node.handle_inbound_stream, stream_id, client.host, hello)
        return stream_id

    def receive(self, stream_id: int, line: bytes) -> None:
        self.run(self.node.handle_stream_lines, stream_id, [line])


class RecordsWorld:
    """records.pml: a real observer, a scripted subject, and a new malicious member for every attack."""

    def __init__(self, weakening: str = "") -> None:
        self._weakening = weakening
        self._observer = _Host(
            _OBSERVER, "hearsay" if weakening in ("NO_KEY_CHECK", "NO_ENTRY_RULE") else "verify"
        )
        self._attackers = map(_attacker, count())
        self._key = 1
        self._is_up = True
        self._signed: list[Record] = []
        self.change()
        self.probe()
        self.is_violated = False

    def perform(self, step: Step) -> None:
        was_listed = _SUBJECT in self._observer.node.table
        before = self._observer.node.membership.last_record_of(_SUBJECT)
        getattr(self, step.action)(*map(int, step.arguments))
        after = self._observer.node.membership.last_record_of(_SUBJECT)
        is_removed = was_listed and _SUBJECT not in self._observer.node.table
        is_rolled_back = bool(before and after and before.key == after.key and before.supersedes(after))
        self.is_violated |= after not in self._signed or is_rolled_back or (self._is_up and is_removed)

    @property
    def view(self) -> str:
        known = self._observer.node.membership.lookup(_SUBJECT)
        assert known is not None and known.entry is not None
        has_left = _SUBJECT not in self._observer.node.table
        return f"{known.entry.timestamp - _WALL + 100} {has_left:d} {known.record in self._signed:d}"

    def change(self, *, is_leaving: bool = False) -> None:
        time = len(self._signed) + 1
        self._signed.append(_record(_SUBJECT, time, time, self._key, is_leaving=is_leaving))

    def leave(self) -> None:
        self.change(is_leaving=True)
        self.crash()

    def crash(self) -> None:
        self._is_up = False

    def restart(self, key: int) -> None:
        self._key = key
        self._is_up = True
        self.change()

    def probe(self) -> None:
        """Get a first-hand reply. `connect` makes it count even if an earlier request is still open."""
        self._observer.run(self._observer.node.connect, _SUBJECT)
        self._observer.reply(_SUBJECT, self._signed[-1].line)

    def relay(self, time: int) -> None:
        self._deliver(self._signed[time - 1].line)

    def forge(self, time: int, key: int, is_leaving: int) -> None:
        unsigned = _record(_SUBJECT, time, _FALSE_STATE, key, is_leaving=bool(is_leaving)).line.rpartition(
            b" "
        )[0]
        self._deliver(sign_line(unsigned, "", _secret(_ATTACKER_KEY), _ED))

    def impersonate(self, time: int, is_leaving: int) -> None:
        self._deliver(_record(_SUBJECT, time, _FALSE_STATE, _ATTACKER_KEY, is_leaving=bool(is_leaving)).line)

    def entry(self, time: int) -> None:
        own = _record(next(self._attackers), 1, 0, _ATTACKER_KEY)
        self._observer.reply(own.address, own.line, Entry(_SUBJECT, _WALL - 100 + time, _FALSE_STATE).line)

    def _deliver(self, line: bytes) -> None:
        stream_id = self._observer.dial(_record(next(self._attackers), 1, 0, _ATTACKER_KEY))
        with _weaken(self._weakening):
            self._observer.receive(stream_id, line)


class LivenessWorld:
    """liveness.pml: a real observer, relay and target, and a scripted attacker."""

    def __init__(self, weakening: str = "") -> None:
        self._weakening = weakening
        self._observer, self._relay, self._target = map(_Host, (_OBSERVER, _RELAY, _SUBJECT))
        self._links: dict[tuple[_Host, int], tuple[_Host, int]] = {}
        self._observer.reply(_SUBJECT, self._target.node.local_record.line)
        for client, listener in ((self._observer, self._relay), (self._relay, self._target)):
            listener.reply(client.address, client.node.local_record.line)
            near = (client, client.dial(listener.node.local_record))
            far = (listener, listener.accept(client.address, self._secret_of(client)))
            self._links |= {near: far, far: near}
        self._from_attacker = self._observer.dial(_record(_attacker(0), 1, 0, _ATTACKER_KEY))
        self._crowd: list[int] = []
        self._attacker_nonces = (b"%d" % number for number in count())
        self._nonces: tuple[bytes, ...] = ()  # in the observer's latest indirect probe
        self._kept = b""
        self._is_up = True
        self._refused_since_crash = 0
        self.is_violated = False
        self._deliver_lines()

    @staticmethod
    def _secret_of(host: _Host) -> bytes:
        return host.node.snapshot(host.now).identity.secret

    def perform(self, step: Step) -> None:
        was_dead = self.view == "dead"
        self._observer.mono += _INSTANT_S
        with _weaken(self._weakening):
            getattr(self, step.action)(*step.arguments)
            self._deliver_lines(is_relayed="unrelayed" not in step.arguments)
        if self.view == "dead":
            self.is_violated |= self._is_up
        else:
            self.is_violated |= was_dead or self._refused_since_crash > 2

    @property
    def view(self) -> str:
        return _status_of_subject(self._observer.node)

    def crash(self) -> None:
        self._is_up = False

    def tick(self) -> None:
        self._relay.mono += _TICK_S
        self._target.mono += _TICK_S
        if self._relay.wake_at is not None and self._relay.wake_at <= self._relay.mono:
            self._relay.wake()

    def probe(self) -> None:
        """Advance the observer's clock until it has a request to the target open."""
        observer = self._observer
        if _SUBJECT not in observer.requests:
            observer.run(observer.node.handle_dial_failure, _SUBJECT)
        for _ in range(_MAX_WAKES):
            if _SUBJECT in observer.requests:
                return
            observer.wake()
        raise ModelError("the observer no longer probes the target")

    def accuse(self) -> None:
        self._observer.receive(self._from_attacker, messages.encode_suspect(_SUBJECT))
        self.probe()

    def record(self) -> None:
        """Deliver a newer record. After a crash, it stands for one that the attacker has withheld."""
        self._target.node.set_state(0, self._target.now)
        self._observer.receive(self._from_attacker, self._target.node.local_record.line)
        self.probe()

    def answer(self) -> None:
        self.probe()
        self._observer.reply(_SUBJECT, self._target.node.local_record.line)

    def refuse(self, *_: str) -> None:
        """Refuse a probe. The second stands for all that a member behind a firewall gets until it dies."""
        is_second = self.view == "suspect"
        self._refused_since_crash += not self._is_up
        self._refuse_probe()
        detector = self._observer.node.membership.detector
        ends_at = self._observer.mono + _FIREWALL_TIMEOUT_S
        while is_second and not detector.is_reachable(_SUBJECT) and self._observer.mono < ends_at:
            self._refuse_probe()

    def _refuse_probe(self) -> None:
        self.probe()
        self._observer.requests.remove(_SUBJECT)
        self._observer.run(self._observer.node.handle_request_failure, _SUBJECT, RequestFailure("refused"))

    def crowd(self, size: str) -> None:
        while len(self._crowd) < int(size):
            self._crowd.append(self._relay.accept(_attacker(len(self._crowd)), _secret(_ATTACKER_KEY)))
        for stream_id in self._crowd:
            self._relay.receive(stream_id, messages.encode_suspect(_SUBJECT, [next(self._attacker_nonces)]))

    def fetch(self) -> None:
        reply = self._target.node.reply_to(
            _attacker(0).host, messages.encode_ask(self._nonces), self._target.now
        )
        assert isinstance(reply, bytes)
        self._kept = next(line for line in reply.splitlines() if line.startswith(messages.ALIVE))

    def replay(self) -> None:
        self._observer.receive(self._from_attacker, self._kept)

    def forge(self) -> None:
        ack = messages.encode_ack(_SUBJECT, 1000 * _WALL, "", _secret(_ATTACKER_KEY), _ED, self._nonces)
        self._observer.receive(self._from_attacker, ack)

    def _deliver_lines(self, *, is_relayed: bool = True) -> None:
        """Carry lines between the honest nodes until none is left. The attacker sees the nonces."""
        hosts = (self._observer, self._relay, self._target)
        while sender := next((host for host in hosts if host.outbox), None):
            effect = sender.outbox.popleft()
            receiver, stream_id = self._links.get((sender, effect.stream_id), (None, 0))
            for line in effect.data.splitlines():
                if sender is self._observer and line.startswith(messages.SUSPECT):
                    self._nonces = messages.parse_nonces(line)
                if receiver is not None and is_relayed and (self._is_up or receiver is not self._target):
                    receiver.receive(stream_id, line)


class RefutationsWorld:
    """refutations.pml: a real observer, and a scripted target and attacker."""

    def __init__(self, weakening: str = "") -> None:
        self._weakening = weakening
        self._observer = _Host(_OBSERVER, suspicion=_STEADY_SUSPICION)
        self._observer.reply(_SUBJECT, _record(_SUBJECT, 1, 0, 1).line)
        self._attackers = map(_attacker, count())
        self._from_attacker = self._dial_attacker()
        self._now_s = 0.0
        self._started_at = [0.0]  # of each process; its run is its position, counted from 1
        self._answered_run = 0
        self._forwarded: set[Uptime] = set()  # since the last answer
        self._has_forwarded = False
        self._failing_since = inf  # when the first probe of the present suspicion failed
        self._has_connected = True  # the last probe
        self._undated_at = -inf  # when the observer last forwarded an undated refutation
        self.is_violated = False

    def perform(self, step: Step) -> None:
        self._has_forwarded = False
        with _weaken(self._weakening), patch.multiple(failure_detector, _RECHECK_S=1e6, _RECHECK_MAX_S=1e6):
            getattr(self, step.action)(*map(int, step.arguments))
        if _status_of_subject(self._observer.node) != "suspect":
            self._failing_since = inf
            self._has_connected = True

    @property
    def view(self) -> str:
        return f"{_status_of_subject(self._observer.node)} {self._has_forwarded:d}"

    def tick(self, ticks: int = 1) -> None:
        self._now_s += ticks * _LONG_TICK_S
        self._observer.mono += ticks * _LONG_TICK_S
        self._observer.wall += ticks * _LONG_TICK_S

    def suspend(self) -> None:
        self.stop_clocks()
        self._observer.wall += _LONG_TICK_S

    def stop_clocks(self) -> None:
        self._now_s += _LONG_TICK_S

    def crash(self) -> None:
        """Do nothing: the model takes no more replies or refutations from this process."""

    def restart(self) -> None:
        self._started_at.append(self._now_s)

    def time_out(self) -> None:
        self._fail(RequestFailure("timeout"))

    def lose(self) -> None:
        self._fail(RequestFailure("timeout", is_connect_timeout=True))

    def refuse(self) -> None:
        self._fail(RequestFailure("refused"))

    def answer(self, there: int, back: int) -> None:
        """Get a first-hand uptime. The request takes `there` ticks, and the reply `back`."""
        run = len(self._started_at)
        record = _record(_SUBJECT, run, 0, 1)
        self._start_probe()
        self.tick(there)
        reading = messages.encode_uptime(Uptime(run, int(1000 * (self._now_s - self._started_at[-1]))))
        self.tick(back)
        self._observer.reply_once(_SUBJECT, record.line, reading)
        self._start_probe()  # a prompt reply follows, because the model has no adaptive timeouts
        self._observer.reply(_SUBJECT, record.line)
        self._answered_run = run
        self._forwarded.clear()

    def replay(self, run: int, ticks: int) -> None:
        uptime = Uptime(run, int(1000 * ticks * _LONG_TICK_S))
        signed_at = self._started_at[run - 1] + ticks * _LONG_TICK_S
        may_count = (
            self._now_s - signed_at < _STEADY_SUSPICION.silent_s
            and self._answered_run in (0, run)
            and uptime not in self._forwarded
            and (self._has_connected or signed_at > self._failing_since)
            and _SUBJECT in self._observer.node.table
        )
        membership = self._observer.node.membership
        was_dead = _SUBJECT not in membership.table
        with patch.object(membership, "handle_proof_of_life", wraps=membership.handle_proof_of_life) as proof:
            if not self._deliver(uptime, 1):
                return
        if proof.called or was_dead:
            self._forwarded.add(uptime)
            self.is_violated |= not may_count
        else:  # it was forwarded as undated
            self.is_violated |= self._now_s - self._undated_at < _UNDATED_INTERVAL_S
            self._undated_at = self._now_s

    def forge(self, run: int, ticks: int) -> None:
        self.is_violated |= self._deliver(Uptime(run, int(1000 * ticks * _LONG_TICK_S)), _ATTACKER_KEY)
        self._from_attacker = self._dial_attacker()  # an invalid signature closes the stream

    def report_key(self) -> None:
        self._observer.receive(self._from_attacker, _record(_SUBJECT, 1, 0, _ATTACKER_KEY).line)
        self._from_attacker = self._dial_attacker()  # a peer whose report proves false is ignored

    def _dial_attacker(self) -> int:
        return self._observer.dial(_record(next(self._attackers), 1, 0, _ATTACKER_KEY))

    def _start_probe(self) -> None:
        """Open a request now, in place of any that the observer has opened by itself."""
        observer = self._observer
        if _SUBJECT in observer.requests:
            observer.node.abandon_request(_SUBJECT, observer.now)
        observer.run(observer.node.connect, _SUBJECT)

    def _fail(self, failure: RequestFailure) -> None:
        self._start_probe()
        self._observer.requests.remove(_SUBJECT)
        self._observer.run(self._observer.node.handle_request_failure, _SUBJECT, failure)
        self._failing_since = min(self._failing_since, self._now_s)
        self._has_connected = failure.has_connected

    def _deliver(self, uptime: Uptime, key: int) -> bool:
        """Deliver a refutation, and return whether the observer forwarded it or changed its view."""
        observer = self._observer
        trusted = observer.node.membership.last_record_of(_SUBJECT)
        assert trusted is not None
        line = sign_line(messages.encode_refutation(_SUBJECT, uptime, trusted.key), "", _secret(key), _ED)
        before = _status_of_subject(observer.node)
        observer.outbox.clear()
        observer.receive(self._from_attacker, line)
        self._has_forwarded = any(line in effect.data for effect in observer.outbox)
        return self._has_forwarded or _status_of_subject(observer.node) != before


def _status_of_subject(node: Node) -> str:
    if _SUBJECT not in node.table:
        return "dead"
    return "suspect" if node.membership.detector.failed_probes(_SUBJECT) else "member"


def _believe_suspicion(membership: Membership, member: Address, _: Address, now: Instant) -> object:
    return membership.change_state(member, Evidence.SUSPICION_TIMEOUT, now, Details(reason="refused"))


def _revive_by_record() -> AbstractContextManager[Any]:
    merge = RecordMerger.merge_relayed_record

    def merge_and_revive(
        merger: RecordMerger, record: Record, source: Address, merged: Merged, now: Instant
    ) -> None:
        merge(merger, record, source, merged, now)
        membership = merger._membership  # noqa: SLF001
        if membership.has_tombstone(record.address) and membership.ack_key(record.address) == record.key:
            merged.events += membership.revive(record, Evidence.HELLO, now)

    return patch.object(RecordMerger, "merge_relayed_record", merge_and_revive)


def _skip_refutation_check(safeguard: str) -> AbstractContextManager[Any]:
    """Return a context in which every refutation passes one of the observer's checks."""
    judge = Refutations.judge

    def accept(refutations: Refutations, member: Member, refutation: Refutation, now: Instant) -> Verdict:
        bound = member.uptime
        if safeguard == "NO_REPEAT_CHECK":
            member.refutation_signed_at = -inf
        elif safeguard == "NO_UNDATED_INTERVAL":
            member.undated_refutation_at = -inf
        elif safeguard == "NO_CONNECT_RULE" and not member.suspicion.has_connected:
            member.suspicion.since = -inf
        elif safeguard == "NO_READING" and bound is None:
            member.uptime = UptimeBound(refutation.uptime, now.mono)
        elif safeguard == "NO_RUN_CHECK" and bound is not None:
            refutation = refutation._replace(uptime=Uptime(bound.reading.run, refutation.uptime.ms))
        elif safeguard == "NO_AGE_CHECK" and bound is not None:
            age_s = now.mono - (bound.earliest_time(refutation.uptime) or 0.0)
            now = Instant(now.wall - age_s, now.mono - age_s)
        return judge(refutations, member, refutation, now)

    return patch.object(Refutations, "judge", accept)


def _date_uptime_on_arrival() -> AbstractContextManager[Any]:
    return patch.object(
        refutation_rules,
        "tighten_bound",
        lambda bound, reading, _, now: tighten_bound(bound, reading, now, now),
    )


def _revive_by_refutation() -> AbstractContextManager[Any]:
    handle = Node.handle_stream_lines

    def handle_and_revive(node: Node, stream_id: int, lines: list[bytes], now: Instant) -> Output:
        out = handle(node, stream_id, lines, now)
        if node.membership.has_tombstone(_SUBJECT):
            out.events += node.membership.handle_ack(_SUBJECT, now.mono, _attacker(0), now)
        return out

    return patch.object(Node, "handle_stream_lines", handle_and_revive)


def _weaken(safeguard: str) -> AbstractContextManager[Any]:
    """Return a context in which the core lacks `safeguard`, unless a setting disables that one."""
    patches: dict[str, Callable[[], AbstractContextManager[Any]]] = {
        "NO_SIGNATURE": lambda: patch.object(LocalNode, "verify", return_value=True),
        "NO_ORDER": lambda: patch.object(Record, "supersedes", lambda one, other: one.line != other.line),
        "NO_OWN_VERDICT": lambda: patch.object(Membership, "handle_peer_suspicion", _believe_suspicion),
        "NO_SECOND_PROBE": lambda: patch.object(
            FailureDetector, "handle_probe_failure", return_value=Evidence.SUSPICION_TIMEOUT
        ),
        "NO_ACK_SIGNATURE": lambda: patch.object(indirect_probe, "verify_line", return_value=True),
        "NO_NONCE_CHECK": lambda: patch.object(_Challenge, "is_met_by", return_value=True),
        "NO_FRESH_NONCE": lambda: patch.object(
            indirect_probe, "blake2b", return_value=blake2b(digest_size=8)
        ),
        "NO_FAIR_SLOTS": lambda: patch.object(
            indirect_probe, "MAX_NONCES", 1000
        ),  # the encoder keeps the last
        "NO_DEFERRAL": lambda: patch.object(IndirectProbes, "_defer"),
        "NO_PROOF_TO_REVIVE": _revive_by_record,
        "NO_SUSPEND_CHECK": lambda: patch.object(Refutations, "_drop_bounds_after_suspend"),
        "NO_EARLY_BOUND": _date_uptime_on_arrival,
        "NO_FINAL_VERDICT": _revive_by_refutation,
    }
    if safeguard in _REFUTATION_CHECKS:
        return _skip_refutation_check(safeguard)
    return patches.get(safeguard, nullcontext)()


type World = RecordsWorld | LivenessWorld | RefutationsWorld
WORLDS: dict[str, Callable[[str], World]] = {
    "records": RecordsWorld,
    "liveness": LivenessWorld,
    "refutations": RefutationsWorld,
}


def replay(model: str, steps: list[Step], weakening: str = "", *, must_match: bool = True) -> bool:
    """Perform the steps on real nodes, and return whether a guarantee was violated.

    With `must_match`, raise ModelError at the first step after which the core's view is not the model's.
    """
    world = WORLDS[model](weakening)
    for number, step in enumerate(steps, 1):
        world.perform(step)
        if must_match and world.view != step.view:
            run = "".join(f"\n    {each}" for each in steps[:number])
            raise ModelError(f"the core's view is {world.view!r}, unlike the model's, after:{run}")
    return world.is_violated

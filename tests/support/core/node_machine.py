"""A Hypothesis state machine that drives a node with random replies, streams, failures and restarts."""

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from gossip.core import events as ev
from gossip.core.effects import (
    CancelRequest,
    CloseStream,
    OpenStream,
    Output,
    ResolveJoinNames,
    SaveSnapshot,
    Schedule,
    SendLines,
    SendRequest,
    Timer,
)
from gossip.core.events import RequestPurpose
from gossip.core.membership.local_node import Identity
from gossip.core.membership.table import MemberTable, bucket_of
from gossip.core.snapshot import Snapshot
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.messages import (
    END,
    SAME,
    parse_ack,
    parse_audit,
    parse_pull,
    parse_refutation,
    parse_suspect,
)
from gossip.core.wire.record import Record, parse_record
from gossip.core.wire.reply import RawReply, ReplyEnd, RequestFailure
from gossip.core.wire.signing import verify_line
from tests.support.core.harness import (
    ED,
    OWN,
    PERMISSIVE_RULES,
    SKEW_S,
    A,
    B,
    C,
    D,
    NodeHarness,
    Payload,
    decode_all,
    line_of,
    nth_address,
    secret_of,
)

KEYED = (A, B, C, Address("2001:db8::7", 5001))
CLASSIC = (D, nth_address(1), Address("127.0.0.1", 5009))
PEERS = (*KEYED, *CLASSIC)
LIVES = 2
peers = st.sampled_from(PEERS)
ages = st.sampled_from([-SKEW_S - 9, -SKEW_S, -5, 0, 1, 10, 500])
kinds = st.sampled_from(["word", "word", "forged", "entry", "suspect", "alive", "refute", "leaving"])
claims = st.lists(st.tuples(kinds, st.sampled_from([*PEERS, OWN]), ages, st.integers(0, 2)), max_size=5)
junk = st.lists(
    st.sampled_from([b"x", b"\xff", b"10.0.1.1:5001,1", b"#word", b"#suspect x", SAME, b"", b"1" * 200]),
    max_size=3,
)
type Claim = tuple[str, Address, int, int]


class NodeMachine(RuleBasedStateMachine):
    """Check the node's invariants after every step. Limits are small, so that histories reach them."""

    MAX_OPEN, MAX_MEMBERS, STREAMS, ACCEPTED = 4, 5, 2, 3

    @initialize(trust=st.sampled_from(["verify", "verify", "hearsay"]), seed=st.integers(0, 99))
    def start(self, trust: str, seed: int) -> None:
        self.trust = trust
        self.world = NodeHarness(
            seed,
            node={"join": ("seed",), "data_dir": "somewhere"},
            gossip={"trust": trust, "max_members": self.MAX_MEMBERS},
            attention={
                "checks_per_round": 2,
                "checks_per_round_joining": 3,
                "joining_rounds": 0,
                "jitter_rounds": 0.25,
                "candidate_retry_s": 10.0,
                "distrust_s": 20.0,
                "queue_max": 8,
                "queue_max_per_source": 3,
                "max_open_pulls": self.MAX_OPEN,
            },
            blacklist={
                "failures_to_blacklist": 3,
                "strikes_to_blacklist": 2,
                "blacklist_base_s": 2.0,
                "blacklist_max_s": 8.0,
                "forget_after_s": 60.0,
            },
            streams={"dialled": self.STREAMS, "accepted_max": self.ACCEPTED, "renew_s": 20.0},
        )
        self.in_person: set[Record | Entry] = set()  # what peers sent first-hand
        self.shown: dict[Address, set[bytes]] = {}  # the keys that they presented first-hand
        self.heard: set[Entry] = set()
        self.kept: Snapshot | None = None
        self.begin()
        for peer in (A, B, D):
            self.connect(peer)
            while peer in self.open:
                self.reply_with(peer, self.first_hand_lines(peer, 10, 0, 0, False))
        while self.dialling:
            self.dialled(is_open=True)

    def begin(self) -> None:
        """Start the node, for the first time or again."""
        self.node = self.world.node
        self.open: dict[Address, RequestPurpose] = {}
        self.were_open = 0  # before the answer that the node handles
        self.dialling: list[Address] = []
        self.streams: dict[int, tuple[Address, bool]] = {}
        self.timers: dict[Timer, float] = {}
        self.latest: dict[bytes, int] = {}
        self.told = dict.fromkeys(
            (view.entry.address for view in self.node.views.members(self.world.now)), "ok"
        )
        self.carry_out(self.node.handle_start(self.world.now))

    def carry_out(self, out: Output) -> None:
        for event in out.events:
            match event:
                case ev.MemberAdded() | ev.MemberRejoined() | ev.SuspicionCleared() | ev.MemberConfirmed():
                    self.told[event.member] = "ok"
                case ev.MemberSuspected():
                    self.told[event.member] = "suspect"
                case ev.MemberUnreachable():
                    self.told[event.member] = "unreachable"
                case (
                    ev.MemberBlacklisted()
                    | ev.MemberBlocked()
                    | ev.MemberExcluded()
                    | ev.MemberMissing()
                    | ev.MemberDisplaced()
                ):
                    self.told.pop(event.member, None)
        for effect in out.effects:
            match effect:
                case SendRequest():
                    self.check_request(effect)
                case CancelRequest(peer):
                    assert self.open.pop(peer) is RequestPurpose.PROBE
                    self.node.abandon_request(peer, self.world.now)
                case OpenStream(peer, _):
                    assert peer in self.shown, "spoke first to a node that never showed a word"
                    assert peer not in self.dialling
                    self.dialling.append(peer)
                case SendLines(stream, data):
                    assert stream in self.streams
                    assert data.endswith(b"\n")
                    for line in data.splitlines():
                        self.check_sent_line(line)
                case CloseStream(stream):
                    del self.streams[stream]
                case Schedule(timer, when):
                    assert when >= self.world.mono
                    self.timers[timer] = when
                case SaveSnapshot():
                    self.kept = self.node.snapshot(self.world.now)
                case ResolveJoinNames():
                    pass
        assert sum(not is_dialled for _, is_dialled in self.streams.values()) <= self.ACCEPTED

    def check_request(self, request: SendRequest) -> None:
        peer, purpose = request.peer, request.purpose
        assert peer not in self.open, "two calls to one peer"
        assert peer != OWN
        assert self.world.blacklisted().get(peer) != "blocked"
        assert not request.payload or peer in self.shown, "spoke first to a node that never showed a word"
        if purpose is not RequestPurpose.USER:
            # The pull after a first contact takes its place, and a user may have opened more.
            assert len(self.open) < max(self.MAX_OPEN, self.were_open)
        self.open[peer] = purpose

    def check_sent_line(self, line: bytes) -> None:
        """Check that the node forwards only accepted or signed data, and suspects only known nodes."""
        record, sign = parse_record(line), parse_ack(line) or parse_refutation(line)
        if sign is not None:
            keys = {self.world.node.local_record.key} if sign.address == OWN else self.shown[sign.address]
            assert any(verify_line(line, key, "", ED) for key in keys)
        elif record is None:
            suspect = parse_suspect(line) or parse_audit(line)
            known = {*self.world.accepted_records(), *self.world.blacklisted()}
            assert suspect in known or line.startswith(b"#cluster") or line == END
        elif record.address != OWN:
            assert record.verify("", ED)
            assert record.key in self.shown[record.address] or self.trust == "hearsay"

    def lines(self, payloads: list[Claim], source: Address | None = None) -> list[Payload]:
        return [self.claimed(*each) for each in payloads if each[1] != source]

    def claimed(self, kind: str, subject: Address, age_s: int, state: int) -> Payload:
        """Return a relayed line about `subject`. A genuine record may have any of the subject's keys."""
        match kind:
            case "forged":
                return self.world.forged_record(subject, state, age_s)
            case "entry":
                entry = self.world.entry(subject, state, age_s)
                self.heard.add(entry)
                return entry
            case "alive":
                return self.world.ack(subject, age_s, life=state % LIVES)
            case "refute":
                return self.world.refutation(subject, age_s, life=state % LIVES)
            case "suspect":
                return b"#suspect " + str(subject).encode("ascii")
        return self.world.record(subject, state, age_s, life=state % LIVES, leaving=kind == "leaving")

    def first_hand_lines(
        self, peer: Address, age_s: int, state: int, life: int, leaving: bool
    ) -> list[Payload]:
        """Return a peer's description of itself: native or legacy, depending on the peer."""
        if peer in CLASSIC:
            entry = self.world.entry(peer, state, age_s)
            self.in_person.add(entry)
            self.heard.add(entry)
            return [entry]
        record = self.world.record(peer, state, age_s, life=life, leaving=leaving)
        self.shown.setdefault(peer, set()).add(record.key)
        return [record.entry, record]

    # Time.

    @rule(late_s=st.sampled_from([0.0, 0.05, 4.0, 100.0]))
    def begin_round(self, late_s: float) -> None:
        self.world.mono = max(self.world.mono, self.timers.pop(Timer.ROUND)) + late_s
        self.carry_out(self.node.handle_timer(Timer.ROUND, self.world.now))
        assert Timer.ROUND in self.timers

    @precondition(lambda self: Timer.WAKE in self.timers)
    @rule()
    def wake(self) -> None:
        self.world.mono = max(self.world.mono, self.timers.pop(Timer.WAKE))
        self.carry_out(self.node.handle_timer(Timer.WAKE, self.world.now))
        assert self.timers.get(Timer.WAKE, self.world.mono + 1) > self.world.mono, "it wakes itself for ever"

    # Requests.

    @precondition(lambda self: self.open)
    @rule(
        which=st.integers(0, 9),
        own=st.sampled_from([(0, 0), (0, 1), (10, 2), (500, 1), (-SKEW_S - 9, 1), None]),
        life=st.integers(0, LIVES - 1),
        leaving=st.sampled_from([False, False, False, False, True]),
        claims=claims,
        junk=junk,
        end=st.sampled_from([ReplyEnd.CLOSED, ReplyEnd.CLOSED, ReplyEnd.MAX_BYTES]),
    )
    def answer(
        self,
        which: int,
        own: tuple[int, int] | None,
        life: int,
        leaving: bool,
        claims: list[Claim],
        junk: list[bytes],
        end: ReplyEnd,
    ) -> None:
        peer = list(self.open)[which % len(self.open)]
        payloads = [] if own is None else self.first_hand_lines(peer, *own, life, leaving)
        self.reply_with(peer, [*payloads, *self.lines(claims, peer), *junk], end)

    def reply_with(self, peer: Address, payloads: list[Payload], end: ReplyEnd = ReplyEnd.CLOSED) -> None:
        self.were_open = len(self.open)
        del self.open[peer]
        uptime = [self.world.uptime()] if peer in KEYED else []
        data = b"".join(line_of(each) + b"\n" for each in [*payloads, *uptime])
        self.carry_out(self.node.handle_reply(peer, RawReply(data, end), self.world.now))
        self.were_open = 0

    @precondition(lambda self: self.open)
    @rule(
        which=st.integers(0, 9),
        reason=st.sampled_from(["refused", "refused", "timeout", "reset"]),
        ours=st.sampled_from([False, False, True]),
    )
    def fail(self, which: int, reason: str, ours: bool) -> None:
        peer = list(self.open)[which % len(self.open)]
        del self.open[peer]
        self.carry_out(
            self.node.handle_request_failure(peer, RequestFailure(reason, is_local=ours), self.world.now)
        )

    # Streams.

    @precondition(lambda self: self.dialling)
    @rule(is_open=st.booleans())
    def dialled(self, is_open: bool) -> None:
        peer = self.dialling.pop(0)
        if is_open:
            stream_id = self.world.next_stream()
            self.streams[stream_id] = peer, True
            self.carry_out(self.node.handle_outbound_stream(stream_id, peer, self.world.now))
        else:
            self.carry_out(self.node.handle_dial_failure(peer, self.world.now))

    @rule(
        caller=st.sampled_from([*PEERS, OWN]),
        life=st.integers(0, LIVES),
        host=st.sampled_from(["", "", "198.51.100.77"]),
    )
    def called(self, caller: Address, life: int, host: str) -> None:
        stream_id = self.world.next_stream()
        self.streams[stream_id] = caller, False
        first, before = self.world.hello(caller, life), self.world.accepted_records()
        lost = set(self.world.blacklisted())
        out = self.node.handle_inbound_stream(stream_id, host or caller.host, first, self.world.now)
        assert not host or stream_id in [
            each.stream_id for each in out.effects if isinstance(each, CloseStream)
        ]
        # The new one may be one too many until the output is carried out.
        self.carry_out(out)
        if caller in lost and ED.public_key(secret_of(caller, life)) in self.shown.get(caller, ()):
            # It was lost, and is a member again, unless there is no room for it.
            assert {**self.world.accepted_records(), caller: None} == {**before, caller: None}
        else:
            assert self.world.accepted_records() == before

    @precondition(lambda self: self.streams)
    @rule(which=st.integers(0, 9), claims=claims, junk=junk)
    def news(self, which: int, claims: list[Claim], junk: list[bytes]) -> None:
        stream_id = list(self.streams)[which % len(self.streams)]
        lines = [line_of(each) for each in [*self.lines(claims), *junk]]
        members, lost = set(self.world.accepted_records()), set(self.world.blacklisted()) & self.shown.keys()
        self.carry_out(self.node.handle_stream_lines(stream_id, lines, self.world.now))
        assert set(self.world.accepted_records()) <= members | lost  # nobody becomes one without an answer

    @precondition(lambda self: self.streams)
    @rule(which=st.integers(0, 9))
    def stream_ends(self, which: int) -> None:
        stream_id = list(self.streams)[which % len(self.streams)]
        del self.streams[stream_id]
        self.carry_out(self.node.handle_stream_end(stream_id, self.world.now))

    # Operator commands and restarts.

    @rule(addresses=st.lists(st.sampled_from([*PEERS, OWN]), max_size=8))
    def join(self, addresses: list[Address]) -> None:
        self.carry_out(self.node.handle_join(addresses, self.world.now))

    @rule(peer=peers)
    def connect(self, peer: Address) -> None:
        if self.world.blacklisted().get(peer) != "blocked":
            self.carry_out(self.node.connect(peer, self.world.now))

    @rule(peer=st.sampled_from([C, nth_address(1)]), for_good=st.booleans())
    def block_or_unblock(self, peer: Address, for_good: bool) -> None:
        change = self.node.block if for_good else self.node.unblock
        self.carry_out(change(peer, self.world.now))

    @rule(state=st.integers(0, 9), clock_s=st.sampled_from([0, 0, -1000, -20, 40, 1000]))
    def set_state(self, state: int, clock_s: int) -> None:
        self.world.wall_ahead += clock_s
        out = self.node.set_state(state, self.world.now)
        assert self.node.local_record.state == state
        assert any(isinstance(event, ev.OwnStateSet) for event in out.events)
        self.carry_out(out)

    @rule(orderly=st.booleans(), down_s=st.sampled_from([0.0, 0.5, 30.0]))
    def restart(self, orderly: bool, down_s: float) -> None:
        """Stop or crash, and start again with the last snapshot, if there is one."""
        if orderly:
            self.carry_out(self.node.handle_stop(self.world.now))
            assert self.node.local_record.is_leaving
            self.kept = self.node.snapshot(self.world.now)
        self.world.mono += down_s
        last = self.node.local_record
        self.world.node = self.world.new_node(saved=self.kept)
        assert not self.world.node.local_record.is_leaving
        if orderly and self.world.node.local_record.key == last.key:
            assert self.world.node.local_record.supersedes(last)
        assert isinstance(self.world.node.snapshot(self.world.now).identity, Identity)
        self.begin()

    # Invariants.

    @invariant()
    def the_served_table_is_whole_and_holds_nobody_blacklisted(self) -> None:
        served = decode_all(self.node.table.legacy.render(), rules=PERMISSIVE_RULES)
        assert served.rejected == {}
        assert served.entries[0] == self.node.local_record.entry
        assert served.messages == [self.node.local_record.line]
        listed = [entry.address for entry in served.entries]
        assert len(listed) == len(set(listed)) == self.node.views.status().members <= self.MAX_MEMBERS + 1
        assert not set(listed) & set(self.world.blacklisted())

    @invariant()
    def events_match_member_liveness(self) -> None:
        shown = {}
        for view in self.node.views.members(self.world.now):
            is_well = view.unreachable_s is None
            shown[view.entry.address] = "unreachable" if not is_well else "suspect" if view.failures else "ok"
        assert shown == self.told

    @invariant()
    def members_were_verified_first_hand(self) -> None:
        for address, payloads in self.world.accepted_records().items():
            if isinstance(payloads, Record):
                assert payloads.key in self.shown[address] or self.trust == "hearsay"
                assert payloads.verify("", ED)
                assert payloads.key in {ED.public_key(secret_of(address, life)) for life in range(LIVES)}
            else:
                assert payloads in (self.in_person if self.trust == "verify" else self.heard) or (
                    address in self.shown
                )

    @invariant()
    def digests_match_the_table(self) -> None:
        fresh = MemberTable(self.node.local_record)
        for payloads in self.world.accepted_records().values():
            record = payloads if isinstance(payloads, Record) else None
            fresh.add(record.entry if record else payloads, record, "")
        digests = list(fresh.digests)
        digests[bucket_of(self.node.local_record.address)] ^= self.node.views.status().is_unreached
        assert parse_pull(self.node.anti_entropy.build_pull(self.world.now)) == (digests, [])
        assert self.node.table.lines == fresh.lines

    @invariant()
    def incarnation_only_grows_under_one_key(self) -> None:
        own = self.node.local_record
        assert own.incarnation_ms >= self.latest.get(own.key, 0)
        self.latest[own.key] = own.incarnation_ms

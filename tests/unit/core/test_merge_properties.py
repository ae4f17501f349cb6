"""Properties of merging: order is irrelevant, lies change nothing, and memory stays bounded."""

from random import Random

from hypothesis import given
from hypothesis import strategies as st

from gossip.core.effects import Output
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.messages import SAME, parse_pull
from gossip.core.wire.record import Record
from gossip.core.wire.reply import RawReply, ReplyEnd
from tests.support.core.harness import (
    OWN,
    A,
    B,
    C,
    D,
    NodeHarness,
    close_entries,
    nth_address,
    requested_peers,
    requests_by_peer,
)

PEERS = (A, B, C, D)
TELLERS = (nth_address(8), nth_address(9))
# No strikes: whether a liar gets one does depend on the order.
LENIENT = {"strikes_to_blacklist": 100}

peers = st.sampled_from(PEERS)
tellers = st.sampled_from(TELLERS)
# The subject, its age in tenths of a second, and its state. Ties and repetitions are common.
words = st.lists(st.tuples(peers, st.integers(0, 30), st.integers(0, 2)), max_size=4)
tellings = st.lists(st.tuples(st.sampled_from(["stream", "answer"]), tellers, words), max_size=6)
type Told = list[tuple[str, Address, list[tuple[Address, int, int]]]]


def merged(told: Told, trust: str = "verify") -> dict[Address, Record | Entry]:
    """Return the node's view of the peers after relays delivered these records."""
    world = NodeHarness(gossip={"trust": trust})
    own = {record.address: record for record in world.admit(*PEERS, *TELLERS)}
    streams = {teller: world.open_outbound(teller) for teller in TELLERS}
    for how, teller, said in told:
        heard = [world.record(peer, state, age_s=tenths / 10) for peer, tenths, state in said]
        if how == "stream":
            world.receive(streams[teller], *heard)
        else:  # an honest peer holds one record per member
            held = {
                record.address: record
                for record in sorted(heard, key=lambda record: (record.incarnation_ms, record.line))
            }
            world.connect_and_reply(teller, own[teller], *held.values())
    return {peer: record for peer, record in world.accepted_records().items() if peer in PEERS}


@given(tellings, st.randoms(use_true_random=False), st.sampled_from(["verify", "hearsay"]))
def test_merging_records_is_commutative_associative_and_idempotent(
    told: Told, random: Random, trust: str
) -> None:
    world = NodeHarness()
    expected = {record.address: record for record in world.admit(*PEERS)}
    for peer, tenths, state in (each for _, _, said in told for each in said):
        record = world.record(peer, state, age_s=tenths / 10)
        if record.supersedes(expected[peer]):
            expected[peer] = record
    shuffled = told[:]
    random.shuffle(shuffled)
    all_at_once: Told = [("stream", TELLERS[0], [each for _, _, said in told for each in said])]
    one_by_one: Told = [("answer", teller, [each]) for _, teller, said in told for each in reversed(said)]
    for telling in (told, shuffled, all_at_once, one_by_one, told + shuffled):
        assert merged(telling, trust) == expected


lies = st.lists(
    st.tuples(
        st.sampled_from(["forged", "other key", "classic", "suspect", "old"]),
        st.sampled_from([*PEERS, nth_address(1), OWN]),
        st.integers(-50, 90),
    ),
    max_size=5,
)


@given(
    st.lists(
        st.one_of(
            st.tuples(st.sampled_from(["dialled", "called", "answer"]), peers, lies),
            st.tuples(st.just("time"), st.sampled_from([0.1, 3.0, 40.0]), st.just([])),
        ),
        max_size=12,
    )
)
def test_no_lie_changes_the_table(steps: list[tuple[str, object, list]]) -> None:
    """All peers reply to every request with their own record. Their claims about others change nothing."""
    world = NodeHarness(blacklist=LENIENT, streams={"dialled": 0})
    truth = {record.address: record for record in world.admit(*PEERS)}

    def lie(kind: str, subject: Address, age_s: int) -> Record | Entry | bytes:
        match kind:
            case "forged":
                return world.forged_record(subject, age_s=age_s)
            case "other key":
                return world.record(subject, 9, age_s, secret=b"l" * 32)
            case "classic":
                return world.entry(subject, 9, age_s)
            case "suspect":
                return b"#suspect " + str(subject).encode()
        return world.record(subject, 9, age_s=2000) if subject != OWN else world.entry(OWN, 9, 2000)

    def carry_out(out: Output) -> None:
        for peer, call in requests_by_peer(out).items():
            if peer not in truth:
                assert call.payload == b""
                carry_out(world.fail(peer))  # made up
            else:
                carry_out(world.reply(peer, truth[peer]))
        assert world.accepted_records() == truth
        assert world.blacklisted() == {}
        assert world.node.local_record.state == 0

    for how, subject, said in steps:
        told = [lie(*each) for each in said]
        if how == "time":
            carry_out(world.tick(subject))
            carry_out(world.wake_after(0.01))
            continue
        assert isinstance(subject, Address)
        if how == "answer":
            carry_out(world.connect_and_reply(subject, truth[subject], *told))
        else:
            stream = world.open_outbound(subject) if how == "dialled" else world.open_inbound(subject)[0]
            carry_out(world.receive(stream, *told))


@given(st.lists(close_entries, min_size=1, max_size=6))
def test_the_latest_first_hand_entry_of_a_legacy_peer_is_accepted(claims: list[Entry]) -> None:
    for trust in ("verify", "hearsay"):
        world = NodeHarness(gossip={"trust": trust})
        world.admit_legacy(*PEERS)
        for claim in claims:
            world.connect_and_reply(claim.address, claim)
        last = {claim.address: claim for claim in claims}
        assert {address: world.accepted_records()[address] for address in last} == last


# Digests.

held = st.dictionaries(
    st.sampled_from([*PEERS, nth_address(1), nth_address(2)]), st.integers(0, 3), max_size=6
)


def holding(own: Address, states: dict[Address, int], *, in_turn: bool = False) -> NodeHarness:
    """Return a node that holds these members, native and legacy."""
    world = NodeHarness(own=own, streams={"dialled": 0})
    for peer in sorted(states, reverse=in_turn):
        if in_turn:
            world.connect_and_reply(peer, world.entry(peer, 9))  # something else before
        is_classic = peer in (C, nth_address(2))
        said = world.entry(peer, states[peer]) if is_classic else world.record(peer, states[peer])
        world.connect_and_reply(peer, said)
    return world


@given(held, held)
def test_equal_tables_reply_same_and_others_reply_with_the_difference(
    ours: dict[Address, int], theirs: dict[Address, int]
) -> None:
    one, other = nth_address(100), nth_address(101)
    asking, asked = holding(one, ours), holding(other, theirs, in_turn=True)
    asking.connect_and_reply(other, asked.node.local_record)
    asked.connect_and_reply(one, asking.node.local_record)
    asking.node.connect(other, asking.now)
    asking.reply(other, asked.node.local_record)
    request = asking.node.anti_entropy.build_pull(asking.now)
    assert parse_pull(request) is not None
    answer = asked.node.reply_to(one.host, request, asked.now)
    assert isinstance(answer, bytes)
    assert (answer.splitlines()[:-1] == [SAME]) is (ours == theirs)
    if ours != theirs:
        differing = {peer for peer in ours.keys() | theirs.keys() if ours.get(peer) != theirs.get(peer)}
        lines = set(answer.split(b"\n"))
        for peer in differing & theirs.keys():
            assert asked.accepted_records()[peer].line in lines


# Memory.


def test_a_flood_of_candidates_liars_and_failures_leaves_nothing_behind() -> None:
    world = NodeHarness(
        attention={"candidate_retry_s": 60.0, "distrust_s": 60.0, "queue_max": 200},
        blacklist={"forget_after_s": 60.0, "strike_decay_s": 60.0, "strikes_to_blacklist": 100},
        gossip={"max_members": 50},
        streams={"accepted_max": 8},
    )
    truth = {record.address: record for record in world.admit(*PEERS)}

    def carry_out(out: Output) -> None:
        for peer in requested_peers(out.effects):
            carry_out(world.reply(peer, truth[peer]) if peer in truth else world.fail(peer))

    def sizes() -> int:
        guard, replies, streams = world.node._hearsay, world.node._replies, world.node._streams
        queue, membership = guard.queue, world.node.membership
        kept = [queue, queue._taken, queue._cooldowns, queue._flows, queue._flows_of]
        kept += [membership.candidates, membership.candidates.network_misses, guard._probing]
        kept += [membership.detector._suspected, guard.reputation._conduct, membership.tombstones]
        kept += [replies._mismatch_muted_until, world.node._merger.refutations._times, world.node._requests]
        kept += [
            world.node._broadcaster.limiter._sent_times,
            world.node._broadcaster.limiter._deferred,
            streams._open,
            world.node._provenance,
        ]
        return sum(map(len, kept))

    for number in range(60):
        carry_out(world.tick())
        stream = world.open_outbound(A)
        lies = [world.record(peer, 9, age_s=0, secret=b"l" * 32) for peer in PEERS]
        strangers = [world.record(nth_address(400 + 20 * number + at)) for at in range(20)]
        carry_out(world.receive(stream, *lies, *strangers))
        carry_out(world.node.handle_stream_end(stream, world.now))
        for at in range(10):  # an IPv6 host has many networks
            caller = Address(f"2001:db8:{number:x}:{at}::1", 5001)
            carry_out(world.open_inbound(caller)[1])
        carry_out(
            world.connect_and_reply(
                B, truth[B], *(world.entry(nth_address(20_000 + 20 * number + at)) for at in range(20))
            )
        )
    assert sizes() < 1500
    while len(world.node._hearsay.queue):  # until it has been worked off
        carry_out(world.tick())
    for _ in range(40):
        carry_out(world.tick())
    assert world.accepted_records() == truth
    assert sizes() <= 8 + 100  # streams, and the histories that `explain` shows


def test_no_input_makes_a_handler_raise() -> None:
    """A member may send any reply, and a client any request."""
    random = Random(1)
    world = NodeHarness(blacklist=LENIENT)
    (a, b) = world.admit(A, B)
    lines = [a.line, b.line, a.entry.line, SAME, b"#suspect " + str(B).encode(), b"#cluster x", b"#word", b""]
    lines += [
        world.node.local_record.line,
        world.forged_record(B).line,
        world.record(A, leaving=True).line[:-1],
        b"\xff" * 9,
    ]
    for _ in range(300):
        data = b"\n".join(random.choices(lines, k=random.randrange(6)))
        world.node.connect(A, world.now)
        world.node.handle_reply(A, RawReply(data, random.choice(list(ReplyEnd))), world.now)
        world.reply_to_all()
        world.receive(world.open_outbound(B), *data.split(b"\n"))
        for request in (data[:1024], b"#pull " + data, b"#ask " + data):
            assert world.node.reply_to("6.6.6.6", request, world.now)
    assert set(world.accepted_records()) == {A, B}

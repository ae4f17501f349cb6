"""Laws of belief: order doesn't matter, a lie changes nothing, and no crowd fills the memory."""

from __future__ import annotations

from random import Random

from hypothesis import given
from hypothesis import strategies as st

from gossip.core.effects import Output
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.messages import SAME, read_pull
from gossip.core.wire.record import Word
from gossip.core.wire.reply import End, Pulled
from tests.support.core.harness import OWN, A, B, C, D, World, calls, close_entries, nth, pulls

PEERS = (A, B, C, D)
TELLERS = (nth(8), nth(9))
# No strikes: whether a liar gets one does depend on the order.
LENIENT = {"strikes_to_blacklist": 100}

peers = st.sampled_from(PEERS)
tellers = st.sampled_from(TELLERS)
# The subject, its age in tenths of a second, and its state. Ties and repetitions are common.
words = st.lists(st.tuples(peers, st.integers(0, 30), st.integers(0, 2)), max_size=4)
tellings = st.lists(st.tuples(st.sampled_from(["stream", "answer"]), tellers, words), max_size=6)
Told = list[tuple[str, Address, list[tuple[Address, int, int]]]]


def merged(told: Told, trust: str = "verify") -> dict[Address, Word | Entry]:
    """Return what a node believes of the peers after others delivered these words."""
    world = World(gossip={"trust": trust})
    own = {word.address: word for word in world.admit(*PEERS, *TELLERS)}
    streams = {teller: world.dialled(teller) for teller in TELLERS}
    for how, teller, said in told:
        heard = [world.word(peer, state, age_s=tenths / 10) for peer, tenths, state in said]
        if how == "stream":
            world.news(streams[teller], *heard)
        else:  # an honest peer holds one word of each member
            held = {word.address: word for word in sorted(heard, key=lambda word: (word.time_ms, word.line))}
            world.say(teller, own[teller], *held.values())
    return {peer: word for peer, word in world.believed().items() if peer in PEERS}


@given(tellings, st.randoms(use_true_random=False), st.sampled_from(["verify", "hearsay"]))
def test_merging_words_is_commutative_associative_and_idempotent(
    told: Told, random: Random, trust: str
) -> None:
    world = World()
    expected = {word.address: word for word in world.admit(*PEERS)}
    for peer, tenths, state in (each for _, _, said in told for each in said):
        word = world.word(peer, state, age_s=tenths / 10)
        if word.beats(expected[peer]):
            expected[peer] = word
    shuffled = told[:]
    random.shuffle(shuffled)
    all_at_once: Told = [("stream", TELLERS[0], [each for _, _, said in told for each in said])]
    one_by_one: Told = [("answer", teller, [each]) for _, teller, said in told for each in reversed(said)]
    for telling in (told, shuffled, all_at_once, one_by_one, told + shuffled):
        assert merged(telling, trust) == expected


lies = st.lists(
    st.tuples(
        st.sampled_from(["forged", "other key", "classic", "suspect", "old"]),
        st.sampled_from([*PEERS, nth(1), OWN]),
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
def test_no_lie_changes_what_a_node_believes(steps: list[tuple[str, object, list]]) -> None:
    """All peers answer every call with their word. What they say about others changes nothing."""
    world = World(blacklist=LENIENT, streams={"dialled": 0})
    truth = {word.address: word for word in world.admit(*PEERS)}

    def lie(kind: str, subject: Address, age_s: int) -> Word | Entry | bytes:
        match kind:
            case "forged":
                return world.forged(subject, age_s=age_s)
            case "other key":
                return world.word(subject, 9, age_s, secret=b"l" * 32)
            case "classic":
                return world.entry(subject, 9, age_s)
            case "suspect":
                return b"#suspect " + str(subject).encode()
        return world.word(subject, 9, age_s=2000) if subject != OWN else world.entry(OWN, 9, 2000)

    def carry_out(out: Output) -> None:
        for peer, call in calls(out).items():
            if peer not in truth:
                assert call.request == b""
                carry_out(world.fail(peer))  # made up
            else:
                carry_out(world.answer(peer, truth[peer]))
        assert world.believed() == truth
        assert world.blacklisted() == {}
        assert world.node.own.state == 0

    for how, subject, said in steps:
        told = [lie(*each) for each in said]
        if how == "time":
            carry_out(world.tick(subject))  # type: ignore[arg-type]
            carry_out(world.wake_after(0.01))
            continue
        assert isinstance(subject, Address)
        if how == "answer":
            carry_out(world.say(subject, truth[subject], *told))
        else:
            stream = world.dialled(subject) if how == "dialled" else world.called(subject)[0]
            carry_out(world.news(stream, *told))


@given(st.lists(close_entries, min_size=1, max_size=6))
def test_what_a_classic_node_said_last_in_person_is_believed(claims: list[Entry]) -> None:
    for trust in ("verify", "hearsay"):
        world = World(gossip={"trust": trust})
        world.admit_classic(*PEERS)
        for claim in claims:
            world.say(claim.address, claim)
        last = {claim.address: claim for claim in claims}
        assert {address: world.believed()[address] for address in last} == last


# Digests.

held = st.dictionaries(st.sampled_from([*PEERS, nth(1), nth(2)]), st.integers(0, 3), max_size=6)


def holding(own: Address, states: dict[Address, int], *, in_turn: bool = False) -> World:
    """Return a node that holds these members, keyed ones and classic ones."""
    world = World(own=own, streams={"dialled": 0})
    for peer in sorted(states, reverse=in_turn):
        if in_turn:
            world.say(peer, world.entry(peer, 9))  # something else before
        is_classic = peer in (C, nth(2))
        said = world.entry(peer, states[peer]) if is_classic else world.word(peer, states[peer])
        world.say(peer, said)
    return world


@given(held, held)
def test_nodes_that_hold_the_same_say_so_and_others_tell_the_difference(
    ours: dict[Address, int], theirs: dict[Address, int]
) -> None:
    one, other = nth(100), nth(101)
    asking, asked = holding(one, ours), holding(other, theirs, in_turn=True)
    asking.say(other, asked.node.own)
    asked.say(one, asking.node.own)
    asking.node.connect(other, asking.now)
    asking.answer(other, asked.node.own)
    request = asking.node.merge.pull_line(asking.now)
    assert read_pull(request) is not None
    answer = asked.node.answer(one.host, request, asked.now)
    assert isinstance(answer, bytes)
    assert (answer == SAME + b"\n") is (ours == theirs)
    if ours != theirs:
        differing = {peer for peer in ours.keys() | theirs.keys() if ours.get(peer) != theirs.get(peer)}
        lines = set(answer.split(b"\n"))
        for peer in differing & theirs.keys():
            assert asked.believed()[peer].line in lines


# Memory.


def test_a_flood_of_strangers_liars_and_failures_leaves_nothing_behind() -> None:
    world = World(
        attention={"candidate_retry_s": 60.0, "distrust_s": 60.0, "queue_max": 200},
        blacklist={"forget_after_s": 60.0, "strike_decay_s": 60.0, "strikes_to_blacklist": 100},
        gossip={"max_members": 50},
        streams={"accepted_max": 8},
    )
    truth = {word.address: word for word in world.admit(*PEERS)}

    def carry_out(out: Output) -> None:
        for peer in pulls(out.effects):
            carry_out(world.answer(peer, truth[peer]) if peer in truth else world.fail(peer))

    def sizes() -> int:
        guard, merge, streams = world.node._hearsay, world.node.merge, world.node._streams
        queue, membership = guard.queue, world.node.membership
        kept = [queue, queue._refused, queue._cooling, queue._lanes, queue._lanes_of]
        kept += [queue.misled, guard._asked]
        kept += [membership.detector._doubts, guard.reputation._records, membership.gone]
        kept += [merge._mismatch_told, merge._refuted_of, world.node._calls._open]
        kept += [streams._passed, streams._waiting, streams._open, world.node._provenance]
        return sum(map(len, kept))  # type: ignore[arg-type]

    for number in range(60):
        carry_out(world.tick())
        stream = world.dialled(A)
        lies = [world.word(peer, 9, age_s=0, secret=b"l" * 32) for peer in PEERS]
        strangers = [world.word(nth(400 + 20 * number + at)) for at in range(20)]
        carry_out(world.news(stream, *lies, *strangers))
        carry_out(world.node.handle_stream_end(stream, world.now))
        for at in range(10):  # an IPv6 host has many networks
            caller = Address(f"2001:db8:{number:x}:{at}::1", 5001)
            carry_out(world.called(caller)[1])
        carry_out(world.say(B, truth[B], *(world.entry(nth(20_000 + 20 * number + at)) for at in range(20))))
    assert sizes() < 1500
    while len(world.node._hearsay.queue):  # until it has been worked off
        carry_out(world.tick())
    for _ in range(40):
        carry_out(world.tick())
    assert world.believed() == truth
    assert sizes() <= 8 + 100  # streams, and the histories that `explain` shows


def test_no_answer_whatever_makes_a_handler_raise() -> None:
    """A member may answer a question with anything, and a stranger may ask anything."""
    random = Random(1)
    world = World(blacklist=LENIENT)
    (a, b) = world.admit(A, B)
    lines = [a.line, b.line, a.entry.line, SAME, b"#suspect " + str(B).encode(), b"#cluster x", b"#word", b""]
    lines += [world.node.own.line, world.forged(B).line, world.word(A, leaving=True).line[:-1], b"\xff" * 9]
    for _ in range(300):
        data = b"\n".join(random.choices(lines, k=random.randrange(6)))
        world.node.connect(A, world.now)
        world.node.handle_answer(A, Pulled(data, random.choice(list(End))), world.now)
        world.answer_all()
        world.news(world.dialled(B), *data.split(b"\n"))
        for request in (data[:1024], b"#pull " + data, b"#ask " + data):
            assert world.node.answer("6.6.6.6", request, world.now)
    assert set(world.believed()) == {A, B}

"""The history of an address: limited in size, made from the node's events, and shown by `explain`."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from gossip.core import events as ev
from gossip.core.views.provenance import Provenance, ProvenanceEntry
from gossip.core.wire.address import Address
from tests.support.core.harness import OUTSIDER, OWN, WALL, A, B, C, NodeHarness, nth_address, requested_peers

HISTORY = 3


def stories(size_max: int = 100) -> Provenance:
    return Provenance(HISTORY, size_max)


def hint(number: int, member: Address = A) -> ev.Event:
    return ev.HintReceived(member, str(B), WALL + number, number % 10)


def details(provenance: Provenance, address: Address = A) -> list[str]:
    return [record.detail for record in provenance.entries_for(address)]


def test_the_first_record_is_kept_and_of_the_others_the_last_few() -> None:
    told = stories()
    told.observe_events([ev.CandidateDiscovered(A, str(C))], WALL)
    for number in range(20):
        told.observe_events([hint(number)], WALL + number)
    first, *last = told.entries_for(A)
    assert first == ProvenanceEntry(WALL, WALL, 1, "mentioned", str(C), "")
    assert [record.first for record in last] == [WALL + 17, WALL + 18, WALL + 19]


def test_the_same_again_is_counted_and_comes_last() -> None:
    told = stories()
    for wall, number in enumerate([0, 1, 2, 1, 1, 0]):
        told.observe_events([hint(number)], WALL + wall + 0.9)
    assert [(record.first - WALL, record.last - WALL, record.count) for record in told.entries_for(A)] == [
        (0, 5, 2),  # the first record keeps its place
        (2, 2, 1),
        (1, 4, 3),
    ]


def test_a_liar_does_not_bury_its_lies_under_changes_of_its_own_state() -> None:
    told = Provenance(6, 100)
    told.observe_events([ev.CandidateDiscovered(A, str(C))], WALL)
    told.observe_events([ev.HintDisproved(B, A, WALL, 3), ev.StrikeGiven(A, "false_hints", 1)], WALL)
    for number in range(20):
        told.observe_events([hint(number)], WALL + number)
    assert [record.what for record in told.entries_for(A)] == [
        "mentioned",
        "told a false or stale hint",
        "strike given",
        *["hint heard"] * 4,
    ]
    assert details(told)[-1] == f"state 9 of {WALL + 19}"


def test_what_is_held_against_an_address_leaves_half_of_its_history_to_the_rest() -> None:
    told = Provenance(6, 100)
    told.observe_events([ev.CandidateDiscovered(A, str(C)), *(hint(number) for number in range(3))], WALL)
    for number in range(20):
        told.observe_events([ev.StrikeGiven(A, "false_hints", number)], WALL)
    assert [record.what for record in told.entries_for(A)] == ["mentioned", *["strike given"] * 6]
    for number in range(20):
        told.observe_events([hint(number)], WALL + number)
        whats = [record.what for record in told.entries_for(A)]
        assert len(whats) == 7
    assert whats == ["mentioned", *["strike given"] * 3, *["hint heard"] * 3]
    assert details(told)[1:4] == [f"false_hints, strike {number}" for number in (17, 18, 19)]


def test_there_are_stories_of_a_bounded_number_of_addresses_and_the_oldest_go_first() -> None:
    told = stories(size_max=10)
    for number in range(50):
        told.observe_events([ev.CandidateDiscovered(nth_address(number), str(A))], WALL)
        assert len(told) <= 10
    assert [bool(told.entries_for(nth_address(number))) for number in range(50)] == [False] * 40 + [True] * 10


def test_made_up_addresses_do_not_wipe_out_the_stories_of_members() -> None:
    told, members = stories(size_max=10), {nth_address(number) for number in range(5)}
    for number in range(500):
        told.observe_events([ev.CandidateDiscovered(nth_address(number), str(A))], WALL, members)
        assert len(told) <= 10
    assert all(told.entries_for(member) for member in members)
    full = stories(size_max=3)
    for number in range(5):
        full.observe_events([ev.CandidateDiscovered(nth_address(number), str(A))], WALL, members)
    assert len(full) == 3
    assert full.entries_for(nth_address(4))


@given(st.lists(st.tuples(st.integers(0, 6), st.integers(0, 6)), max_size=60))
def test_no_history_exceeds_the_bounds_and_every_happening_is_counted_while_kept(
    happened: list[tuple[int, int]],
) -> None:
    told = stories(size_max=4)
    for moment, (who, what) in enumerate(happened):
        told.observe_events([hint(what, nth_address(who))], WALL + moment)
        assert len(told) <= 4
        story = told.entries_for(nth_address(who))
        assert len(story) <= HISTORY + 1
        assert story[-1].last == WALL + moment or story[0].last == WALL + moment
        assert all(record.count >= 1 and record.first <= record.last for record in story)
        keys = [(record.what, record.source, record.detail) for record in story]
        assert len(keys) == len(set(keys))


def test_one_event_tells_of_all_whom_it_concerns() -> None:
    told = stories()
    told.observe_events([ev.HintDisproved(A, B, WALL, 3)], WALL)
    assert [record.what for record in told.entries_for(A)] == ["hint disproved"]
    assert [(record.what, record.detail) for record in told.entries_for(B)] == [
        ("told a false or stale hint", f"about {A}")
    ]


def test_what_concerns_no_address_or_is_routine_is_not_recorded() -> None:
    told = stories()
    routine = ev.PullFinished(A, "round", 1.0, 30, 1, 0, {}, "closed")
    told.observe_events([ev.OwnStateSet(0, 1, WALL), ev.AdversarySet(None), routine], WALL)
    assert len(told) == 0


def test_a_strangers_cluster_name_takes_bounded_room() -> None:
    world = NodeHarness(node={"cluster": "prod"})
    for number in range(30):
        world.tick(61.0)
        world.connect_and_reply(OUTSIDER, b"#cluster %d" % number + b"x" * 50_000)
    story = world.node.views.explain(OUTSIDER, world.now).provenance
    assert len(story) == 13
    assert max(len(record.detail) for record in story) <= 70


def whats(world: NodeHarness, address: Address) -> list[tuple[str, str, str]]:
    return [
        (record.what, record.source, record.detail)
        for record in world.node.views.explain(address, world.now).provenance
    ]


def test_explain_tells_the_story_of_a_member_from_its_first_mention_to_its_blacklisting() -> None:
    world = NodeHarness(streams={"dialled": 0})
    (b,) = world.admit(B)
    c = world.record(C)
    world.connect_and_reply(B, b, c)
    world.reply(C, c)
    newer = world.record(C, state=4, age_s=0, name="web-1", tags={"role": "db"})
    stream = world.open_outbound(B)
    world.receive(stream, newer)
    world.receive(stream, b"#suspect " + str(C).encode())
    while C not in world.blacklisted():
        for peer in requested_peers(world.wake_after(2.3).effects):
            world.fail(peer)
    assert whats(world, C) == [
        ("mentioned", str(B), ""),
        ("answered", "", "check"),
        ("admitted", str(B), f"state 0 of {c.entry.timestamp}"),
        ("entry taken", f"signed, through {B}", f"state 4 of {newer.entry.timestamp}"),
        ("described", f"signed, through {B}", "web-1 role=db"),
        ("suspected by", str(B), ""),
        ("pull failed", "", "refused (check)"),
        ("blacklisted", "", "refused"),
    ]
    story = world.node.views.explain(C, world.now)
    assert story.row is not None
    assert (story.row.tombstone_status, story.row.blacklisted) == ("dead", "refused")
    assert (story.address, story.wall) == (C, world.now.wall)
    assert [record.count for record in story.provenance] == [1, 1, 1, 1, 1, 1, 2, 1]


def test_a_members_name_cannot_break_its_history() -> None:
    """A history is one text, with a line and tabs for each record."""
    world = NodeHarness()
    for name in ("a\tb\tc\td", "a\nb", "\nb", "\tc"):
        world.mono += 1.0
        world.connect_and_reply(A, world.record(A, age_s=0, name=name, tags={"x\t": "\n"}))
    assert len([what for what, *_ in whats(world, A) if what == "described"]) == 4


def test_explain_knows_the_node_itself_and_whom_nobody_ever_mentioned() -> None:
    world = NodeHarness()
    own = world.node.views.explain(OWN, world.now)
    assert own.row is not None
    assert own.row.is_own
    unknown = world.node.views.explain(A, world.now)
    assert (unknown.row, unknown.provenance) == (None, ())


def test_explain_tells_how_a_caller_was_learned_and_why_it_was_refused() -> None:
    world = NodeHarness()
    assert requested_peers(world.open_inbound(OUTSIDER)[1].effects) == [OUTSIDER]
    world.fail(OUTSIDER)
    assert whats(world, OUTSIDER) == [
        ("mentioned", "caller", ""),
        ("pull failed", "", "refused (check)"),
        ("not admitted", "", "refused"),
    ]


def test_without_a_history_nothing_is_kept() -> None:
    told = Provenance(0, 100)
    told.observe_events([hint(1), ev.CandidateDiscovered(A, str(C))], WALL)
    assert (len(told), told.entries_for(A)) == (0, [])

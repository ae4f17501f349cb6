"""The audit trail of an address: bounded in size, derived from events, and shown by `explain`."""

from hypothesis import given
from hypothesis import strategies as st

from gossip.core import events as ev
from gossip.core.views.provenance import Provenance, ProvenanceEntry
from gossip.core.wire.address import Address
from tests.support.core.harness import OUTSIDER, OWN, WALL, A, B, C, NodeHarness, nth_address, requested_peers

HISTORY = 3


def make_provenance(size_max: int = 100) -> Provenance:
    return Provenance(HISTORY, size_max)


def hint(number: int, member: Address = A) -> ev.Event:
    return ev.HintReceived(member, str(B), WALL + number, number % 10)


def details(provenance: Provenance, address: Address = A) -> list[str]:
    return [record.detail for record in provenance.entries_for(address)]


def test_the_first_entry_and_the_latest_entries_are_kept() -> None:
    provenance = make_provenance()
    provenance.observe_events([ev.CandidateDiscovered(A, str(C))], WALL)
    for number in range(20):
        provenance.observe_events([hint(number)], WALL + number)
    first, *last = provenance.entries_for(A)
    assert first == ProvenanceEntry(WALL, WALL, 1, "mentioned", str(C), "")
    assert [record.first for record in last] == [WALL + 17, WALL + 18, WALL + 19]


def test_a_repeated_entry_is_counted_and_moves_to_the_end() -> None:
    provenance = make_provenance()
    for wall, number in enumerate([0, 1, 2, 1, 1, 0]):
        provenance.observe_events([hint(number)], WALL + wall + 0.9)
    assert [
        (record.first - WALL, record.last - WALL, record.count) for record in provenance.entries_for(A)
    ] == [
        (0, 5, 2),  # the first entry keeps its place
        (2, 2, 1),
        (1, 4, 3),
    ]


def test_a_liar_does_not_bury_its_lies_under_changes_of_its_own_state() -> None:
    provenance = Provenance(6, 100)
    provenance.observe_events([ev.CandidateDiscovered(A, str(C))], WALL)
    provenance.observe_events([ev.HintDisproved(B, A, WALL, 3), ev.StrikeGiven(A, "false_hints", 1)], WALL)
    for number in range(20):
        provenance.observe_events([hint(number)], WALL + number)
    assert [record.what for record in provenance.entries_for(A)] == [
        "mentioned",
        "told a false or stale hint",
        "strike given",
        *["hint heard"] * 4,
    ]
    assert details(provenance)[-1] == f"state 9 of {WALL + 19}"


def test_conduct_entries_take_at_most_half_of_a_trail() -> None:
    provenance = Provenance(6, 100)
    provenance.observe_events(
        [ev.CandidateDiscovered(A, str(C)), *(hint(number) for number in range(3))], WALL
    )
    for number in range(20):
        provenance.observe_events([ev.StrikeGiven(A, "false_hints", number)], WALL)
    assert [record.what for record in provenance.entries_for(A)] == ["mentioned", *["strike given"] * 6]
    for number in range(20):
        provenance.observe_events([hint(number)], WALL + number)
        entry_labels = [record.what for record in provenance.entries_for(A)]
        assert len(entry_labels) == 7
    assert entry_labels == ["mentioned", *["strike given"] * 3, *["hint heard"] * 3]
    assert details(provenance)[1:4] == [f"false_hints, strike {number}" for number in (17, 18, 19)]


def test_the_number_of_addresses_is_bounded_and_the_oldest_go_first() -> None:
    provenance = make_provenance(size_max=10)
    for number in range(50):
        provenance.observe_events([ev.CandidateDiscovered(nth_address(number), str(A))], WALL)
        assert len(provenance) <= 10
    assert [bool(provenance.entries_for(nth_address(number))) for number in range(50)] == [False] * 40 + [
        True
    ] * 10


def test_invented_addresses_do_not_evict_members() -> None:
    provenance, members = make_provenance(size_max=10), {nth_address(number) for number in range(5)}
    for number in range(500):
        provenance.observe_events([ev.CandidateDiscovered(nth_address(number), str(A))], WALL, members)
        assert len(provenance) <= 10
    assert all(provenance.entries_for(member) for member in members)
    full = make_provenance(size_max=3)
    for number in range(5):
        full.observe_events([ev.CandidateDiscovered(nth_address(number), str(A))], WALL, members)
    assert len(full) == 3
    assert full.entries_for(nth_address(4))


@given(st.lists(st.tuples(st.integers(0, 6), st.integers(0, 6)), max_size=60))
def test_trails_stay_bounded_and_count_every_retained_event(
    happened: list[tuple[int, int]],
) -> None:
    provenance = make_provenance(size_max=4)
    for moment, (who, what) in enumerate(happened):
        provenance.observe_events([hint(what, nth_address(who))], WALL + moment)
        assert len(provenance) <= 4
        trail = provenance.entries_for(nth_address(who))
        assert len(trail) <= HISTORY + 1
        assert trail[-1].last == WALL + moment or trail[0].last == WALL + moment
        assert all(record.count >= 1 and record.first <= record.last for record in trail)
        keys = [(record.what, record.source, record.detail) for record in trail]
        assert len(keys) == len(set(keys))


def test_one_event_is_recorded_for_every_address_it_concerns() -> None:
    provenance = make_provenance()
    provenance.observe_events([ev.HintDisproved(A, B, WALL, 3)], WALL)
    assert [record.what for record in provenance.entries_for(A)] == ["hint disproved"]
    assert [(record.what, record.detail) for record in provenance.entries_for(B)] == [
        ("told a false or stale hint", f"about {A}")
    ]


def test_routine_events_and_events_without_an_address_are_not_recorded() -> None:
    provenance = make_provenance()
    routine = ev.PullFinished(A, "round", 1.0, 30, 1, 0, {}, "closed")
    provenance.observe_events([ev.OwnStateSet(0, 1, WALL), ev.AdversarySet(None), routine], WALL)
    assert len(provenance) == 0


def test_a_foreign_cluster_name_takes_bounded_space() -> None:
    world = NodeHarness(node={"cluster": "prod"})
    for number in range(30):
        world.tick(61.0)
        world.connect_and_reply(OUTSIDER, b"#cluster %d" % number + b"x" * 50_000)
    trail = world.node.views.explain(OUTSIDER, world.now).provenance
    assert len(trail) == 13
    assert max(len(record.detail) for record in trail) <= 70


def entry_labels(world: NodeHarness, address: Address) -> list[tuple[str, str, str]]:
    return [
        (record.what, record.source, record.detail)
        for record in world.node.views.explain(address, world.now).provenance
    ]


def test_explain_covers_a_member_from_discovery_to_blacklisting() -> None:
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
    assert entry_labels(world, C) == [
        ("mentioned", str(B), ""),
        ("answered", "", "check"),
        ("admitted", str(B), f"state 0 of {c.entry.timestamp}"),
        ("entry taken", f"signed, through {B}", f"state 4 of {newer.entry.timestamp}"),
        ("described", f"signed, through {B}", "web-1 role=db"),
        ("suspected by", str(B), ""),
        ("pull failed", "", "refused (check)"),
        ("blacklisted", "", "refused"),
    ]
    trail = world.node.views.explain(C, world.now)
    assert trail.row is not None
    assert (trail.row.tombstone_status, trail.row.blacklisted) == ("dead", "refused")
    assert (trail.address, trail.wall) == (C, world.now.wall)
    assert [record.count for record in trail.provenance] == [1, 1, 1, 1, 1, 1, 2, 1]


def test_a_members_name_cannot_corrupt_its_trail() -> None:
    """A trail is one string, with a line of tab-separated fields per entry."""
    world = NodeHarness()
    for name in ("a\tb\tc\td", "a\nb", "\nb", "\tc"):
        world.mono += 1.0
        world.connect_and_reply(A, world.record(A, age_s=0, name=name, tags={"x\t": "\n"}))
    assert len([what for what, *_ in entry_labels(world, A) if what == "described"]) == 4


def test_explain_handles_this_node_and_unknown_addresses() -> None:
    world = NodeHarness()
    own = world.node.views.explain(OWN, world.now)
    assert own.row is not None
    assert own.row.is_own
    unknown = world.node.views.explain(A, world.now)
    assert (unknown.row, unknown.provenance) == (None, ())


def test_explain_shows_how_a_client_was_discovered_and_why_it_was_refused() -> None:
    world = NodeHarness()
    assert requested_peers(world.open_inbound(OUTSIDER)[1].effects) == [OUTSIDER]
    world.fail(OUTSIDER)
    assert entry_labels(world, OUTSIDER) == [
        ("mentioned", "caller", ""),
        ("pull failed", "", "refused (check)"),
        ("not admitted", "", "refused"),
    ]


def test_without_a_history_nothing_is_kept() -> None:
    provenance = Provenance(0, 100)
    provenance.observe_events([hint(1), ev.CandidateDiscovered(A, str(C))], WALL)
    assert (len(provenance), provenance.entries_for(A)) == (0, [])

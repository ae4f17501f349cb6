"""Another node answers at a member's address: a node of another cluster, or another member."""

import pytest

from gossip.core import events as ev
from gossip.core.effects import Output, ResolveJoinNames
from gossip.core.wire.messages import ASK
from gossip.lab.sim.world import SimulatedWorld
from tests.support.core.harness import (
    OUTSIDER,
    OWN,
    REFUSED,
    TIMED_OUT,
    A,
    B,
    C,
    NodeHarness,
    Payload,
    dialled_peers,
    events_of_type,
    make_settings,
    reply_of,
    requested_peers,
    requests_by_peer,
)


def without_a(how: str, **sections: dict) -> NodeHarness:
    """Return a node with the member B, and a tombstone of A."""
    world = NodeHarness(streams={"dialled": 0}, **sections)
    world.admit(A, B)
    if how == "left":
        world.connect_and_reply(A, world.record(A, age_s=10, leaving=True))
    else:
        world.lose(A, TIMED_OUT if how == "timed out" else REFUSED)
    return world


def table_of_new_a(world: NodeHarness, *others) -> list[Payload]:
    """Return the legacy table of a node with a new key at the address A."""
    record = world.record(A, age_s=0, life=1)
    return [record.entry, record, *(world.entry(other, age_s=1) for other in others)]


def retry(world: NodeHarness, table: list[Payload]) -> Output:
    """Let the next retry of A start, and answer it and any follow-up as a node with `table` would."""
    out = world.wake_after(world.node.membership.tombstones.get(A).retry_at - world.mono + 0.01)
    if requests_by_peer(out)[A].payload.startswith(ASK):
        out = world.reply(A, table[1])
        assert requests_by_peer(out)[A].payload == b""
        assert A not in world.accepted_records()
    return world.reply(A, *table)


@pytest.mark.parametrize("tls", ["off", "require"])
@pytest.mark.parametrize("how", ["left", "refused", "timed out"])
def test_a_node_of_another_cluster_is_refused_and_reported_once(how: str, tls: str) -> None:
    world = without_a(how, tls={"mode": tls})
    table = table_of_new_a(world, OUTSIDER)
    outs = [retry(world, table) for _ in range(3)]
    assert [events_of_type(out, ev.AddressReused) for out in outs] == [[ev.AddressReused(A)], [], []]
    assert outs[0].finished.against == "address_reused"
    assert set(world.accepted_records()) == {B}
    assert not any(events_of_type(out, ev.CandidateDiscovered) for out in outs)


@pytest.mark.parametrize(
    ("sections", "rejoins"),
    [
        ({"node": {"cluster": "prod"}}, True),
        ({"tls": {"mode": "require", "secret": "secret.txt"}}, True),
        ({"tls": {"mode": "prefer", "secret": "secret.txt"}}, False),
    ],
    ids=["name", "required secret", "optional secret"],
)
def test_a_site_that_restarted_without_data_rejoins_if_it_proves_its_cluster(sections, rejoins) -> None:
    world = NodeHarness(streams={"dialled": 0}, **sections)
    header = world.in_sync_reply[:-1]
    for member in (A, B):
        world.connect_and_reply(member, *header, world.record(member))
    world.lose(A)
    assert A in requested_peers(world.wake_after(10.0).effects)
    world.reply(A, *header, *table_of_new_a(world, OUTSIDER))
    assert (A in world.accepted_records()) is rejoins


def test_a_legacy_peer_of_another_cluster_is_refused() -> None:
    world = without_a("left")
    retry(world, [world.entry(A, age_s=0), world.entry(OUTSIDER)])
    assert set(world.accepted_records()) == {B}


def test_a_second_reused_address_does_not_vouch_for_the_first() -> None:
    world = without_a("left")
    world.admit(C)
    world.connect_and_reply(C, world.record(C, age_s=10, leaving=True))
    retry(world, table_of_new_a(world, C, OUTSIDER))
    assert set(world.accepted_records()) == {B}


@pytest.mark.parametrize("how", ["left", "timed out"])
@pytest.mark.parametrize("knows", [(), (B,), (OWN,), (OUTSIDER, B)], ids=str)
def test_a_restarted_member_rejoins_if_it_knows_this_cluster_or_nobody(how: str, knows: tuple) -> None:
    world = without_a(how)
    assert events_of_type(retry(world, table_of_new_a(world, *knows)), ev.MemberRejoined)


def test_a_member_with_its_old_key_rejoins_whomever_it_knows() -> None:
    world = without_a("refused")
    record = world.record(A, age_s=0)
    assert events_of_type(retry(world, [record.entry, record, world.entry(OUTSIDER)]), ev.MemberRejoined)


def test_a_new_key_that_a_member_reported_needs_no_table() -> None:
    world = without_a("timed out")
    record = world.record(A, age_s=0, life=1)
    assert requests_by_peer(world.receive(world.open_outbound(B), record))[A].payload.startswith(ASK)
    assert events_of_type(world.reply(A, record), ev.MemberRejoined)


@pytest.mark.parametrize(("knows", "members"), [(OUTSIDER, {B}), (B, {A, B})], ids=["stranger", "member"])
def test_a_stale_report_does_not_vouch_for_a_new_key(knows, members: set) -> None:
    """This node never knew A, and B still lists the former owner of the address."""
    world = NodeHarness(streams={"dialled": 0})
    world.admit(B)
    world.receive(world.open_outbound(B), world.record(A))
    world.reply(A, *table_of_new_a(world, knows))
    assert set(world.accepted_records()) == members


def test_join_admits_the_node() -> None:
    world = without_a("left")
    table = table_of_new_a(world, OUTSIDER)
    retry(world, table)
    world.connect_and_reply(A, *table)
    assert A in world.accepted_records()


def test_a_seed_is_admitted_by_its_retry() -> None:
    world = without_a("left", node={"join": (str(A),)})
    assert events_of_type(retry(world, table_of_new_a(world, OUTSIDER)), ev.MemberRejoined)


@pytest.mark.parametrize("resolves_to", [A, B], ids=str)
def test_a_seed_name_admits_the_node_only_if_it_still_resolves_to_it(resolves_to) -> None:
    world = without_a("left", node={"join": ("seed:5001",)})
    world.node.handle_join([B], world.now)
    world.reply(B, *world.in_sync_reply)
    world.reply_to_all()
    table = table_of_new_a(world, OUTSIDER)
    assert ResolveJoinNames() in retry(world, table).effects
    if A in requested_peers(world.node.handle_join([resolves_to], world.now).effects):
        world.reply(A, *table)
    assert (A in world.accepted_records()) is (resolves_to == A)


@pytest.mark.parametrize("how", ["left", "timed out"])
def test_a_retry_that_is_open_during_retire_does_not_admit_the_node(how: str) -> None:
    world = without_a(how)
    table = table_of_new_a(world, OUTSIDER)
    out = world.wake_after(world.node.membership.tombstones.get(A).retry_at - world.mono + 0.01)
    world.node.retire(A, world.now)
    if requests_by_peer(out)[A].payload.startswith(ASK):
        world.reply(A, table[1])
        assert A not in world.accepted_records()
    world.reply(A, *table)
    assert set(world.accepted_records()) == {B}


def test_neither_unblock_nor_retire_admits_the_node() -> None:
    world = without_a("left")
    assert requested_peers(world.node.unblock(A, world.now).effects) == [A]
    world.reply(A, *table_of_new_a(world, OUTSIDER))
    assert set(world.accepted_records()) == {B}

    world = without_a("left")
    assert requested_peers(world.node.retire(A, world.now).effects) == []
    assert world.blacklisted() == {}


@pytest.mark.parametrize("sender", ["another cluster", "another member", "a legacy peer"])
def test_a_member_dies_if_another_node_answers_before_its_death_is_detected(sender: str) -> None:
    world = NodeHarness(streams={"dialled": 0})
    own, heir = world.admit(A, B)
    world.replaced[A] = {
        "another cluster": table_of_new_a(world, OUTSIDER),
        "another member": [heir.entry, heir, own.entry, own],
        "a legacy peer": [world.entry(OUTSIDER), own.entry],
    }[sender]
    world.apply_output(world.node.handle_stream_end(world.open_outbound(A), world.now))
    world.run(30.0)
    assert world.blacklisted() == {A: "address_reused" if sender == "another cluster" else "no_own_entry"}
    assert {request.peer for _, request in world.requests} == {A}
    assert not [event for _, event in world.events if isinstance(event, ev.MemberRejoined)]


@pytest.mark.parametrize("how", ["left", "refused"])
def test_an_outdated_entry_in_a_legacy_members_table_does_not_revive_a_member(how: str) -> None:
    world = without_a(how)
    retry(world, [world.entry(C), world.entry(A, age_s=100), world.entry(B)])
    assert set(world.accepted_records()) == {B}


def test_an_address_that_leads_to_another_member_is_not_admitted() -> None:
    world = NodeHarness()
    (heir,) = world.admit(B)
    table = [heir.entry, heir, world.entry(A)]
    assert world.node.inspect(A, reply_of(*table), world.now).rejection == "no_own_entry"
    assert ev.CandidateRefused(A, "no_own_entry") in world.connect_and_reply(A, *table).events


@pytest.mark.parametrize(("life", "dialled"), [(0, [A]), (1, [])], ids=["the member", "a stranger"])
def test_a_member_from_the_snapshot_is_dialled_only_after_it_has_answered(life: int, dialled: list) -> None:
    before = NodeHarness()
    before.admit(A)
    world = NodeHarness(saved=before.node.snapshot(before.now))
    out = world.node.handle_start(world.now)
    assert (requested_peers(out.effects), dialled_peers(out)) == ([A], [])
    record = world.record(A, age_s=0, life=life)
    out = world.reply(A, record)
    if life:
        assert dialled_peers(out) == []
        out = world.reply(A, *table_of_new_a(world, OUTSIDER))
    assert dialled_peers(out) == dialled


@pytest.mark.parametrize(
    ("how", "after_s"), [("left", 20.0), ("crashed", 20.0), ("vanished", 20.0), ("vanished", 2.5)]
)
def test_two_simulated_clusters_stay_apart(how: str, after_s: float) -> None:
    world = SimulatedWorld(seed=1)
    for address, seeds in ((OWN, ()), (A, (str(OWN),)), (B, (str(OWN),)), (OUTSIDER, ())):
        world.add_node(make_settings(node={"join": seeds}), address)
    world.run_until(10.0)
    reused = world.nodes[A]
    if how == "left":
        world.apply_output(reused, reused.node.handle_stop(world.read_clock(reused)))
    world.kill(A, silent=how == "vanished")
    world.run_until(10.0 + after_s)
    reused.settings = make_settings(node={"join": (str(OUTSIDER),)})
    world.restart(A, keep_snapshot=False)
    world.run_until(200.0)
    tables = {address: set(each.node.table) for address, each in world.nodes.items()}
    assert tables == {OWN: {B}, B: {OWN}, A: {OUTSIDER}, OUTSIDER: {A}}


def test_a_new_key_in_an_anti_entropy_pull_is_checked_by_a_probe_of_the_whole_table() -> None:
    world = NodeHarness(streams={"dialled": 0})
    world.admit(A)
    assert requested_peers(world.tick().effects) == [A]
    table = table_of_new_a(world)
    request = requests_by_peer(world.reply(A, table[1]))[A]
    assert (request.purpose, request.payload, request.stop_prefix) == (ev.RequestPurpose.PROBE, b"", b"")
    assert events_of_type(world.reply(A, *table), ev.KeyChanged)

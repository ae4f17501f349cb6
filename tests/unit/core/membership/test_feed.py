"""The changes that a node publishes, in whatever order records, hellos, acks and replies arrive."""

import pytest

from gossip.core.effects import SaveSnapshot
from gossip.core.host import DisplacedHost
from gossip.core.membership.feed import HostChange
from gossip.core.membership.table import bucket_of
from gossip.core.wire.messages import encode_suspect, parse_nonces, parse_pull
from tests.support.core.harness import A, B, C, NodeHarness, events_of_type, secret_of, sent_lines


@pytest.fixture
def world():
    """Return a node with a consumer, a stream `relay` to B, and A's first process as a member."""
    world = NodeHarness(streams={"dialled": 0})
    world.node.follow_hosts(world.now)
    world.admit(B)
    world.relay = world.open_outbound(B)
    world.connect_and_reply(A, announce(world, 1))
    return world


def announce(world, run, address=A, name="web", **fields):
    """Return a new record of the process `run`."""
    world.mono += 0.01
    return world.record(address, age_s=0, name=name, tags={"run": str(run)}, started_at=run, **fields)


def changes(out):
    """Return each change's cause, and the process that its view afterwards is about."""
    return [f"{each.cause} {each.after.tags['run']}" for each in events_of_type(out, HostChange)]


def restart(world):
    world.node = world.new_node(saved=world.node.snapshot(world.now))
    world.node.follow_hosts(world.now)


def fail_probe(world):
    world.node.connect(A, world.now)
    return world.fail(A)


def ack_for(world, failure):
    return world.ack(A, nonces=parse_nonces(sent_lines(failure)[world.relay][0]))


def test_a_node_without_a_consumer_builds_no_view():
    world = NodeHarness()
    world.node.views = None
    assert changes(world.connect_and_reply(A, announce(world, 1))) == changes(world.lose(A)) == []


def test_a_change_has_the_views_before_and_after_it(world):
    (death,) = events_of_type(world.lose(A), HostChange)
    assert (death.host, death.cause, death.reason) == (A, "died", "refused")
    assert (death.before.status, death.after.status) == ("suspect", "dead")
    (end,) = events_of_type(world.node.retire(A, world.now), HostChange)
    assert (end.cause, end.before, end.after) == ("retired", death.after, None)


def test_an_address_that_never_was_a_member_does_not_die(world):
    world.node.connect(C, world.now)
    assert changes(world.fail(C)) == [] and C in world.blacklisted()


def test_a_displaced_member_dies_under_its_new_key_before_the_newcomer_joins(world):
    out = world.connect_and_reply(A, announce(world, 2, name="db", life=1))
    assert changes(out) == ["displaced 1", "died 1", "joined 2"]
    assert [each.host for each in events_of_type(out, HostChange)] == [DisplacedHost(A, "web")] * 2 + [A]


def test_a_forgotten_host_is_displaced_too(world):
    world.lose(A)
    world.node.retire(A, world.now)
    first, _ = events_of_type(world.connect_and_reply(A, announce(world, 2, name="db", life=1)), HostChange)
    assert first.displaced_host == DisplacedHost(A, "web")


@pytest.mark.parametrize("likeness", [{"name": "web"}, {"name": "renamed", "secret": secret_of(A, 0)}])
def test_a_death_after_the_successors_join_is_one_change(world, likeness):
    world.connect_and_reply(C, announce(world, 2, C, **likeness))
    (death,) = events_of_type(world.lose(A), HostChange)
    assert (death.cause, death.after.status, death.after.successor) == ("died", "left", str(C))


def test_a_later_successor_replaces_a_dead_host(world):
    world.lose(A)
    assert changes(world.connect_and_reply(C, announce(world, 2, C))) == ["joined 2", "replaced 1"]


def test_an_ack_shows_that_namesakes_ran_at_the_same_time(world):
    world.connect_and_reply(C, announce(world, 2, C))
    world.receive(world.relay, ack_for(world, fail_probe(world)))
    (death,) = events_of_type(world.lose(A), HostChange)
    assert death.after.status == "dead"


# Nothing goes back.


def test_a_hello_revives_a_host_with_the_record_that_follows_it(world):
    world.lose(A)
    stream, out = world.open_inbound(A)
    assert changes(out) == []
    assert changes(world.receive(stream, announce(world, 2))) == ["returned 2"]


@pytest.mark.parametrize("hello", ["before the death", "long ago", "with another key"])
def test_a_record_revives_nobody_without_a_fresh_hello(world, hello):
    stream, _ = world.open_inbound(A)
    world.lose(A)
    if hello != "before the death":
        stream, _ = world.open_inbound(A, life=int(hello == "with another key"))
    world.mono += 6.0 if hello == "long ago" else 0.0
    assert changes(world.receive(stream, announce(world, 2))) == []


def test_an_ack_revives_a_host_with_the_record_that_precedes_it(world):
    world.lose(A)
    ack = ack_for(world, fail_probe(world))
    assert changes(world.receive(world.relay, announce(world, 2), ack)) == ["returned 2"]


def test_a_new_process_does_not_confirm_the_saved_one(world):
    restart(world)
    assert changes(world.connect_and_reply(A, announce(world, 2))) == ["restarted 2", "answered 2"]


@pytest.mark.parametrize(("run", "outcome"), [(1, "died 1"), (2, "suspected 2")])
def test_a_new_process_does_not_die_of_its_predecessors_silence(world, run, outcome):
    fail_probe(world)
    world.mono += 2.5
    world.node.connect(A, world.now)
    world.receive(world.relay, announce(world, run))
    assert changes(world.fail(A)) == [outcome]
    assert run == 1 or changes(world.lose(A)) == ["died 2"]


def test_withheld_records_of_many_processes_delay_a_verdict_only_once(world):
    for run in 2, 3:
        fail_probe(world)
        world.mono += 2.5
        world.receive(world.relay, announce(world, run))
    assert changes(fail_probe(world)) == ["died 3"]


def test_an_ack_counts_although_a_new_process_has_signed_it(world):
    ack = ack_for(world, fail_probe(world))
    assert changes(world.receive(world.relay, announce(world, 2), ack)) == ["restarted 2", "answered 2"]


# A leave is not a death.


@pytest.mark.parametrize(("life", "expected"), [(0, ["joined 5", "left 5"]), (1, ["joined 5"])])
def test_a_leave_that_overtakes_the_first_reply_counts_with_that_replys_key(world, life, expected):
    stream, _ = world.open_inbound(C)
    reply = announce(world, 5, C, name="job")
    world.receive(stream, announce(world, 5, C, name="job", leaving=True, life=life))
    world.receive(stream, announce(world, 4, C, leaving=True, life=9))  # of a predecessor
    assert changes(world.reply(C, reply)) == expected


def test_a_reply_that_a_leave_has_overtaken_does_not_readmit(world):
    world.node.connect(A, world.now)
    reply = announce(world, 1)
    assert changes(world.receive(world.relay, announce(world, 1, leaving=True))) == ["left 1"]
    assert changes(world.reply(A, reply)) == []


def test_a_leave_counts_if_the_next_process_follows_in_the_same_read(world):
    lines = announce(world, 1), announce(world, 1, leaving=True), announce(world, 2)
    assert changes(world.receive(world.relay, *lines, lines[1])) == ["left 1"]
    assert changes(world.connect_and_reply(A, lines[-1])) == ["returned 2"]


def test_a_leave_in_the_reply_to_a_retry_corrects_a_death(world):
    world.lose(A)
    assert changes(world.connect_and_reply(A, announce(world, 1, leaving=True))) == ["left 1"]


@pytest.mark.parametrize("since", ["nothing", "a restart", "another host", "a second leave"])
def test_a_peer_that_suspects_a_leaver_gets_the_leave_record(world, since):
    leave = announce(world, 1, leaving=True)
    world.receive(world.relay, leave)
    if since == "a restart":
        restart(world)
    elif since == "another host":
        world.connect_and_reply(A, announce(world, 2, name="db", life=1))
    elif since == "a second leave":
        world.receive(world.relay, announce(world, 2), leave := announce(world, 2, leaving=True))
    for peer, answer in (B, [leave.line]), (C, None):  # C is no member
        stream, _ = world.open_inbound(peer)
        assert sent_lines(world.receive(stream, encode_suspect(A, [b"1"]))).get(stream) == answer


def test_pulls_briefly_ask_for_the_bucket_of_a_displaced_member(world):
    world.connect_and_reply(A, announce(world, 2, name="db", life=1))
    for expected in [bucket_of(A)], []:
        digests = parse_pull(world.node.anti_entropy.build_pull(world.now)).members
        assert [at for at, own in enumerate(world.node.table.digests) if own != digests[at]] == expected
        world.mono += 11


def test_a_leave_record_for_a_former_cluster_name_is_not_passed_on(world):
    world.receive(world.relay, announce(world, 1, leaving=True))
    renamed = NodeHarness(node={"cluster": "other"}).new_node(saved=world.node.snapshot(world.now))
    assert A in renamed.membership.tombstones
    assert renamed.membership.hosts.find_leave_records(A) == []


def test_a_failed_retry_reaches_the_directory_but_is_not_saved():
    world = NodeHarness(node={"data_dir": "data"})
    world.admit(A)
    world.lose(A)
    world.node.snapshot(world.now)
    changed = world.node.views.follow_changes()
    changed.clear()
    assert SaveSnapshot() not in fail_probe(world).effects and changed == {A}
    assert SaveSnapshot() in world.node.retire(A, world.now).effects


def test_a_host_that_has_got_its_address_back_can_leave(world):
    world.connect_and_reply(A, announce(world, 2, name="db", life=1))
    world.connect_and_reply(A, announce(world, 3))
    (leave,) = events_of_type(world.receive(world.relay, announce(world, 3, leaving=True)), HostChange)
    assert (leave.host, leave.cause) == (A, "left")


def test_a_node_is_unverified_for_as_long_as_a_peer_lists_it(world):
    membership = world.node.membership
    record = announce(world, 2, C, name="db")
    world.receive(world.relay, record)
    world.fail(C)
    for expected in [C], [C], [C], []:
        if expected:
            world.receive(world.relay, record)
        world.mono += 10
        membership.expire(world.now)
        assert membership.candidates.list_unverified() == expected

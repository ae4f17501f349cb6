"""The exact limits on the age and the number of user messages, which bound replays and memory."""

import pytest

from gossip.core import events as ev
from gossip.core import user_messages
from gossip.core.effects import SaveSnapshot
from gossip.core.wire.address import Address
from gossip.core.wire.signing import encode_base64, sign_line
from tests.support.core.harness import ED, OWN, SKEW_S, A, B, C, NodeHarness, secret_of


def deliver_query(world, sender, age_ms, name):
    key = encode_base64(ED.public_key(secret_of(sender)))
    unsigned = f"#question {sender} {int(1000 * world.now.wall) - age_ms} {name} {OWN} - {key}"
    line = sign_line(unsigned.encode(), "", secret_of(sender), ED)
    return world.node.handle_query(sender.host, line, world.now)


def ask(world, sender=A, age_ms=0, name="uptime"):
    """Deliver a member's query. Return why it was refused, or None."""
    (event,) = deliver_query(world, sender, age_ms, name).events
    return event.reason if isinstance(event, ev.ClientRefused) else None


def count_accepted(world, sender):
    """Send queries until one is refused, and return how many were accepted."""
    reasons = (ask(world, sender, name=f"q{number}") for number in range(200))
    return next(number for number, reason in enumerate(reasons) if reason == "too_many")


def node_with(*members):
    world = NodeHarness(streams={"dialled": 0})
    world.admit(*members)
    return world


@pytest.mark.parametrize(
    ("age_ms", "reason"), [(60_000, None), (60_001, "too_old"), (-60_000, None), (-60_001, "too_new")]
)
def test_a_message_is_valid_for_a_minute_and_may_be_ahead_by_the_clock_skew(age_ms, reason):
    world = node_with(A)
    world.mono += 100
    assert ask(world, age_ms=age_ms) == reason


@pytest.mark.parametrize(("age_ms", "reason"), [(10_000, None), (10_001, "too_old")])
def test_a_query_from_before_the_start_is_refused(age_ms, reason):
    world = node_with(A)
    world.mono += 10
    assert ask(world, age_ms=age_ms) == reason


def test_a_replay_is_refused_for_as_long_as_the_message_is_valid():
    world = node_with(A)
    assert ask(world, age_ms=-1000 * SKEW_S) is None
    world.tick(SKEW_S + 60)
    assert ask(world, age_ms=60_000) == "repeated"


def test_a_sender_has_a_quota_of_100_that_returns_when_its_messages_expire():
    world = node_with(A, B)
    assert count_accepted(world, A) == 100
    assert ask(world, B) is None
    world.tick(SKEW_S + 59)
    assert ask(world, A) == "too_many"
    world.tick(1)
    assert ask(world, A) is None


def test_many_senders_share_a_quota(monkeypatch):
    monkeypatch.setattr(user_messages, "_SHARED_QUOTA", 13)
    world = node_with(A, B, C)
    assert [count_accepted(world, sender) for sender in (A, B, C)] == [13, 6, 4]


def test_every_sender_may_send_one_message_however_many_there_are(monkeypatch):
    monkeypatch.setattr(user_messages, "_SHARED_QUOTA", 1)
    world = node_with(A, B, C)
    assert [count_accepted(world, sender) for sender in (A, B, C)] == [1, 1, 1]


def test_the_members_of_one_host_reduce_only_their_own_share(monkeypatch):
    monkeypatch.setattr(user_messages, "_SHARED_QUOTA", 13)
    crowd = [Address(A.host, port) for port in (1, 2, 3)]
    world = node_with(*crowd, B)
    for _ in range(2):
        assert [count_accepted(world, sender) for sender in (*crowd, B)] == [13, 6, 4, 6]
        world.tick(1)
        assert ask(world, crowd[-1]) == "too_many"
        world.tick(SKEW_S + 60)


def test_the_members_on_one_ip_do_not_reduce_the_share_of_another_ip_in_their_64(monkeypatch):
    monkeypatch.setattr(user_messages, "_SHARED_QUOTA", 13)
    crowd = [Address("2001:db8::bad", port) for port in (1, 2, 3)]
    neighbour = Address("2001:db8::1", 5001)
    world = node_with(*crowd, neighbour)
    for _ in range(2):
        assert [count_accepted(world, sender) for sender in (*crowd, neighbour)] == [13, 6, 4, 6]
        world.tick(SKEW_S + 61)


def test_a_host_with_many_ips_in_one_64_reduces_only_the_share_of_that_64(monkeypatch):
    monkeypatch.setattr(user_messages, "_SHARED_QUOTA", 13)
    crowd = [Address(f"2001:db8::{number}", 5001) for number in (1, 2, 3)]
    world = node_with(*crowd, B)
    assert [count_accepted(world, sender) for sender in (*crowd, B)] == [13, 6, 4, 6]


def test_every_accepted_message_is_saved_so_that_a_restart_permits_no_replay():
    world = NodeHarness(node={"data_dir": "data"})
    world.admit(A)
    for name in ("first", "second"):
        world.node.snapshot(world.now)
        assert SaveSnapshot() in deliver_query(world, A, 0, name).effects


def test_a_restart_keeps_the_replay_cache():
    here, there = NodeHarness(), NodeHarness(5, own=A)
    here.connect_and_reply(A, there.node.local_record)
    there.wall_ahead = 30  # so the query still looks newer than the restart
    query = there.node.messages.create_query(OWN, "uptime", "", there.now)
    assert here.node.handle_query(A.host, query, here.now).events == [ev.QueryReceived(A, "uptime", "")]
    restarted = here.new_node(saved=here.node.snapshot(here.now))
    assert restarted.handle_query(A.host, query, here.now).events == [ev.ClientRefused(A.host, "repeated")]

"""User events and queries: delivery, quotas, and protection against forgery and replay."""

from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.core import events as ev
from gossip.core import user_messages
from gossip.core.effects import Output
from gossip.core.user_messages import MAX_MESSAGE_BYTES, MAX_TEXT_BYTES, parse_user_message
from gossip.core.wire.address import Address
from tests.support.core.harness import OWN, A, B, C, NodeHarness, events_of_type, sent_lines

names = st.from_regex(r"[A-Za-z0-9._:-]{1,64}", fullmatch=True)
texts = st.text(max_size=MAX_TEXT_BYTES).filter(
    lambda text: len(text.encode("utf-8", "replace")) <= MAX_TEXT_BYTES
)


def make_pair(**sections: dict[str, object]) -> tuple[NodeHarness, NodeHarness, int]:
    """Return a node, and a member of its cluster at A that has a stream to it."""
    here, there = NodeHarness(**sections), NodeHarness(5, own=A)
    here.connect_and_reply(A, there.node.local_record)
    return here, there, here.open_outbound(A)


def event_of(world: NodeHarness, name: str = "deploy", text: str = "v42", **tags: str) -> bytes:
    """Return the line of an event that this node's user sends."""
    number = world.open_outbound(C) if C in world.accepted_records() else None
    if number is None:
        world.admit(C)
        number = world.open_outbound(C)
    (line,) = sent_lines(world.node.send_event(name, text, tags, world.now))[number]
    return line


def received(out: Output) -> list[ev.Event]:
    return events_of_type(out, ev.UserEventReceived)


@given(names, texts)
def test_an_event_arrives_as_it_was_sent(name: str, text: str) -> None:
    here, there, stream = make_pair()
    assert received(here.receive(stream, event_of(there, name, text))) == [
        ev.UserEventReceived(A, name, text.encode("utf-8", "replace").decode())
    ]


@given(st.binary(max_size=300))
@pytest.mark.parametrize("begin", [b"#event ", b"#question ", b"#event 10.0.0.1:5001 5 a - - "])
def test_malformed_lines_are_not_messages(begin: bytes, data: bytes) -> None:
    assert parse_user_message(begin + data) is None


def test_an_event_is_delivered_once_and_forwarded_at_once() -> None:
    here, there, stream = make_pair()
    here.admit(B)
    other = here.open_outbound(B)
    line = event_of(there)
    assert sent_lines(here.receive(stream, line)) == {other: [line]}
    again = here.receive(other, line)
    assert (received(again), sent_lines(again)) == ([], {})


def test_a_tagged_event_is_forwarded_by_all_and_delivered_only_on_a_match() -> None:
    here, there, stream = make_pair(tags={"role": "web", "zone": "eu"})
    here.admit(B)
    other = here.open_outbound(B)
    for tags, reaches in (
        ({"role": "web"}, True),
        ({"role": "web", "zone": "eu"}, True),
        ({"role": "db"}, False),
        ({"role": "web", "rack": "1"}, False),
    ):
        out = here.receive(stream, event_of(there, **tags))
        assert (bool(received(out)), len(sent_lines(out)[other])) == (reaches, 1)
        assert bool(received(here.node.send_event("mine", "", tags, here.now))) is reaches


def test_a_partitioned_node_gets_missed_events_with_its_next_pull() -> None:
    here, there, _ = make_pair()
    event_of(there)
    there.connect_and_reply(OWN, here.node.local_record)
    request = here.node.anti_entropy.build_pull(here.now)
    answer = there.node.reply_to(OWN.host, request, there.now)
    assert isinstance(answer, bytes)
    here.node.connect(A, here.now)
    assert received(here.reply(A, *answer.splitlines())) == [ev.UserEventReceived(A, "deploy", "v42")]
    assert there.node.messages.bucket_digests(there.now) == here.node.messages.bucket_digests(here.now) != []


def test_pulls_cost_nothing_more_once_events_are_old() -> None:
    world = NodeHarness()
    before = world.node.anti_entropy.build_pull(world.now)
    event_of(world)
    assert len(world.node.anti_entropy.build_pull(world.now)) > 2 * len(before) - 10
    world.mono += 61
    assert len(world.node.anti_entropy.build_pull(world.now)) == len(before)


# Forgery and replay.


def test_nobody_can_forge_an_event() -> None:
    here, there, stream = make_pair()
    line = event_of(there)
    for forged in (line.replace(b" deploy ", b" delete "), line.replace(b" djQy ", b" djQz ")):
        assert forged != line
        out = here.receive(stream, forged)
        assert not received(out)
        assert events_of_type(out, ev.StrikeGiven, ev.StreamEnded)
        stream = here.open_outbound(A)


def test_events_from_non_members_or_unknown_keys_are_rejected() -> None:
    here, there, stream = make_pair()
    outsider, restarted = NodeHarness(7, own=B), NodeHarness(8, own=A)
    for world in (outsider, restarted):
        out = here.receive(stream, event_of(world))
        assert (received(out), sent_lines(out), events_of_type(out, ev.StrikeGiven)) == ([], {}, [])
    assert received(here.receive(stream, event_of(there)))


def test_a_member_that_misbehaved_or_is_blocked_sends_no_events() -> None:
    here, there, _ = make_pair()
    here.admit(B)
    stream = here.open_outbound(B)
    here.node.block(A, here.now)
    assert not received(here.receive(stream, event_of(there)))


@pytest.mark.parametrize("kept", [True, False], ids=["with data", "without data"])
def test_a_replayed_event_is_not_delivered_after_a_restart(kept: bool) -> None:
    here, there, stream = make_pair()
    there.wall_ahead = 30  # so that the event seems younger than the restart
    lines = [event_of(there)]
    here.receive(stream, *lines)
    there.wall_ahead = 0
    lines.append(event_of(there, "later"))
    here.receive(stream, *lines)
    snapshot = here.node.snapshot(here.now) if kept else None
    here.mono += 1
    here.node = here.new_node(saved=snapshot)
    here.connect_and_reply(A, there.node.local_record)
    out = here.receive(here.open_outbound(A), *lines)
    assert [event.name for event in received(out)] == ([] if kept else ["deploy"])


@pytest.mark.parametrize(("ahead_s", "is_heard"), [(-61, False), (-59, True), (59, True), (61, False)])
def test_an_event_is_valid_for_a_minute(ahead_s: int, is_heard: bool) -> None:
    here, there, stream = make_pair()
    here.mono += 100  # a node delivers no event from before its start
    there.mono += 100
    there.wall_ahead = ahead_s
    assert bool(received(here.receive(stream, event_of(there)))) is is_heard


def test_a_clock_jump_permits_no_replay() -> None:
    here, there, stream = make_pair()
    line = event_of(there)
    here.receive(stream, line)
    for ahead_s in (3600, 0, -30, 0):
        here.wall_ahead = ahead_s
        here.reply_to_all()
        here.tick(1)
        assert not received(here.receive(here.open_outbound(A), line))


@pytest.mark.parametrize("wrong_s", [3600, -3600])
def test_a_wrong_clock_at_startup_blocks_no_event(wrong_s: int) -> None:
    here, there, _ = make_pair()
    here.wall_ahead = wrong_s
    here.node = here.new_node()
    here.wall_ahead = 0
    here.connect_and_reply(A, there.node.local_record)
    assert received(here.receive(here.open_outbound(A), event_of(there)))


def test_an_event_sent_by_a_clock_that_is_ahead_does_not_arrive_when_its_time_comes() -> None:
    here, there, _ = make_pair()
    there.wall_ahead = 3600
    event_of(there, "reboot")
    there.wall_ahead = 0
    for world in (here, there):
        world.reply_to_all()
        world.tick(3600 - 30)
    here.reply_to_all()
    answer = there.node.reply_to(OWN.host, here.node.anti_entropy.build_pull(here.now), there.now)
    assert isinstance(answer, bytes)
    here.node.connect(A, here.now)
    assert not received(here.reply(A, *answer.splitlines()))


def test_events_from_before_a_change_of_the_clusters_name_make_nobody_a_liar() -> None:
    before = NodeHarness(5, own=A)
    event_of(before)
    red = {"cluster": "red"}
    here, there = (
        NodeHarness(node=red),
        NodeHarness(6, own=A, saved=before.node.snapshot(before.now), node=red),
    )
    here.connect_and_reply(A, there.node.local_record)
    answer = there.node.reply_to(OWN.host, here.node.anti_entropy.build_pull(here.now), there.now)
    assert isinstance(answer, bytes)
    here.node.connect(A, here.now)
    assert not events_of_type(here.reply(A, *answer.splitlines()), ev.StrikeGiven)


def test_one_forged_event_is_enough_to_reject_the_rest() -> None:
    here, there, stream = make_pair()
    line = event_of(there)
    forged = [line.replace(b" deploy ", b" delete%d " % number) for number in range(3)]
    here.node._local._signatures.verify = verify = Mock(return_value=False)
    here.receive(stream, *forged)
    assert verify.call_count == 1


def test_replies_share_the_encoded_events() -> None:
    world = NodeHarness()
    for _ in range(99):
        world.node.send_event("a", "x" * MAX_TEXT_BYTES, {}, world.now)
    request = world.node.anti_entropy.build_pull(world.now).rpartition(b" ")[0]
    first, second = (list(world.node.reply_to(A.host, request, world.now) or ()) for _ in range(2))
    of_its_own = [piece for piece in second if not any(piece is other for other in first)]
    assert sum(map(len, of_its_own)) < MAX_MESSAGE_BYTES


def test_a_flooding_member_uses_bounded_memory_and_starves_nobody() -> None:
    here, there, stream = make_pair()
    other = NodeHarness(9, own=B)
    here.connect_and_reply(B, other.node.local_record)
    delivered = 0
    for number in range(150):
        there.node.messages._by_sender.clear()  # a liar has no limit for itself
        delivered += len(received(here.receive(stream, event_of(there, f"n{number}"))))
    assert delivered == 100
    assert received(here.receive(stream, event_of(other)))
    here.mono += 200
    here.node.messages.expire(here.now)
    assert here.node.messages.lines == []


def test_a_host_with_many_members_starves_nobody(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(user_messages, "_SHARED_QUOTA", 40)
    here, there, stream = make_pair()
    for port in range(20):
        sybil = NodeHarness(port, own=Address(B.host, 6000 + port))
        here.connect_and_reply(sybil.node.local_record.address, sybil.node.local_record)
        delivered = [
            bool(received(here.receive(stream, event_of(sybil, f"n{number}")))) for number in range(20)
        ]
        assert delivered[0]
    assert len(here.node.messages.lines) < 4 * 40
    assert all(received(here.receive(stream, event_of(there, f"n{number}"))) for number in range(20))


# Errors for the user.


@pytest.mark.parametrize(
    ("name", "text", "problem"),
    [
        ("", "", "a name has 1 to 64 letters, digits, or . _ : -"),
        ("two words", "", "two words: a name has"),
        ("a", "é" * 257, "the text is 514 bytes; the limit is 512"),
    ],
)
def test_invalid_messages_raise_a_clear_error(name: str, text: str, problem: str) -> None:
    with pytest.raises(ValueError, match=problem.replace(".", r"\.")):
        NodeHarness().node.send_event(name, text, {}, NodeHarness().now)


def test_a_long_text_leaves_less_room_for_tags() -> None:
    world = NodeHarness()
    with pytest.raises(ValueError, match=r"together are [0-9]+ bytes too long"):
        world.node.send_event("a", "x" * 512, {"role": "x" * 200}, world.now)
    with pytest.raises(ValueError, match="at most 512 bytes for all tags, not 605"):
        world.node.send_event("a", "", {"role": "x" * 600}, world.now)
    assert len(event_of(world, "a" * 64, "x" * 512, role="web")) <= MAX_MESSAGE_BYTES


def test_too_many_events_are_refused_where_they_are_sent() -> None:
    world = NodeHarness()
    for _ in range(100):
        world.node.send_event("a", "", {}, world.now)
    with pytest.raises(ValueError, match="members accept at most 100 events in 120 s"):
        world.node.send_event("a", "", {}, world.now)
    world.mono += 200
    world.node.messages.expire(world.now)
    world.node.send_event("a", "", {}, world.now)


# Queries.


def make_query(there: NodeHarness, peer: Address = OWN) -> bytes:
    return there.node.messages.create_query(peer, "uptime", "now", there.now)


def test_a_query_is_accepted_once_and_only_from_the_senders_ip() -> None:
    here, there, _ = make_pair()
    line = make_query(there)
    assert here.node.reply_to(A.host, line, here.now) is None
    for host, found in (
        (B.host, ev.ClientRefused(B.host, "forged_address")),
        (A.host, ev.QueryReceived(A, "uptime", "now")),
        (A.host, ev.ClientRefused(A.host, "repeated")),
    ):
        assert here.node.handle_query(host, line, here.now).events == [found]


def test_queries_from_non_members_are_refused() -> None:
    here, there, _ = make_pair()
    for line, problem in (
        (make_query(there, C), "not_for_this_node"),
        (make_query(there).replace(b" uptime ", b" reboot "), "forged"),
        (make_query(NodeHarness(8, own=A)), "unknown_key"),
        (event_of(there), "bad_line"),
        (b"#question ", "bad_line"),
    ):
        assert here.node.handle_query(A.host, line, here.now).events == [ev.ClientRefused(A.host, problem)]


def test_a_replayed_query_is_refused_after_a_restart_without_data() -> None:
    here, there, _ = make_pair()
    line = make_query(there)
    here.mono += 1
    here.node = here.new_node()
    here.connect_and_reply(A, there.node.local_record)
    assert here.node.handle_query(A.host, line, here.now).events == [ev.ClientRefused(A.host, "too_old")]


def test_queries_do_not_use_the_event_quota() -> None:
    here, there, stream = make_pair()
    refused = [
        events_of_type(here.node.handle_query(A.host, make_query(there), here.now), ev.ClientRefused)
        for _ in range(101)
    ]
    assert refused == [*([[]] * 100), [ev.ClientRefused(A.host, "too_many")]]
    assert received(here.receive(stream, event_of(there)))


def test_a_query_is_not_forwarded() -> None:
    here, there, _ = make_pair()
    assert here.node.handle_query(A.host, make_query(there), here.now).effects == []
    there.connect_and_reply(OWN, here.node.local_record)
    answer = here.node.reply_to(A.host, there.node.anti_entropy.build_pull(there.now), here.now)
    assert isinstance(answer, bytes) and b"#question" not in answer


# Internal events.


def alert_notice_line(world: NodeHarness) -> bytes:
    """Return the line with which a node announces that it has sent an alert."""
    world.admit(C)
    number = world.open_outbound(C)
    (line,) = sent_lines(world.node.send_notifier_event("lost", "x", world.now))[number]
    return line


def test_internal_events_reach_only_alert_senders_and_no_user() -> None:
    for urls in ((), ("exec:true",)):
        here, there, stream = make_pair(notify={"urls": urls})
        out = here.receive(stream, alert_notice_line(there))
        assert received(out) == []
        assert events_of_type(out, ev.AlertNoticeReceived) == [
            ev.AlertNoticeReceived(A, "gossipd:lost", "x")
        ] * len(urls)
    with pytest.raises(ValueError, match="reserved for gossipd"):
        there.node.send_event("gossipd:lost", "x", {}, there.now)


def test_user_events_do_not_use_the_internal_quota() -> None:
    here, there, stream = make_pair(notify={"urls": ("exec:true",)})
    for nth in range(user_messages._MAX_PER_SENDER):
        here.receive(stream, event_of(there, "x", str(nth)))
    with pytest.raises(ValueError, match="rate limit reached"):
        there.node.send_event("x", "", {}, there.now)
    assert events_of_type(here.receive(stream, alert_notice_line(there)), ev.AlertNoticeReceived)


def test_members_see_who_sends_alerts_but_not_as_a_tag() -> None:
    here = NodeHarness()
    other = NodeHarness(own=A, notify={"urls": ("https://ntfy.sh/x",)}, tags={"role": "db"})
    here.connect_and_reply(A, other.node.local_record)
    view = here.node.views.members(here.now)[1]
    assert view.notifies and view.tags == {"role": "db"}
    mark = other.node.local_record.receivers
    assert (here.node.views.alert_senders(mark), here.node.views.alert_senders(mark[1:])) == ([OWN, A], [OWN])

"""This node as the suspect: when it reports its uptime, and when it refutes."""

import pytest

from gossip.core.effects import Timer
from gossip.core.wire.messages import (
    BUCKETS,
    REFUTE,
    encode_ask,
    encode_pull,
    encode_relayed_probe,
    encode_suspect,
    find_uptime,
    parse_refutation,
)
from tests.support.core.harness import OWN, A, B, C, NodeHarness, sent_lines

ACCUSATION = encode_suspect(OWN, [b"17"])


class Accused(NodeHarness):
    """A node with streams to its members A and B."""

    def __init__(self):
        super().__init__(streams={"dialled": 0})
        self.admit(A, B)
        self.to_a = self.open_outbound(A)
        self.to_b = self.open_outbound(B)

    def refutes(self, stream, line=ACCUSATION):
        return any(each.startswith(REFUTE) for each in sent_lines(self.receive(stream, line)).get(stream, []))

    def refutes_both_after(self, after_s):
        self.mono += after_s
        return [self.refutes(self.to_a), self.refutes(self.to_b)].count(True)


def test_two_accusers_get_one_refutation_that_another_node_accepts():
    world = Accused()
    observer = NodeHarness(own=C, mono=7.0)
    observer.wall_ahead = 90.0
    observer.admit(A)
    observer.connect_and_reply(OWN, world.node.local_record)
    observer.connect_and_reply(OWN, *world.node.reply_to(C.host, encode_ask(), world.now).splitlines())
    world.mono += 20.0
    observer.mono += 20.0
    observer.node.handle_dial_failure(OWN, observer.now)
    assert observer.node.membership.detector.has_open_suspicion(OWN)

    assert not world.refutes(world.to_a)
    sent = sent_lines(world.receive(world.to_b, ACCUSATION))
    (line,) = sent[world.to_a]
    assert sent[world.to_b][0] == line  # before the ack
    assert parse_refutation(line).uptime.ms == 20_000
    observer.receive(observer.open_outbound(A), line)
    assert not observer.node.membership.detector.has_open_suspicion(OWN)


@pytest.mark.parametrize(("late_s", "refutes"), [(2.5, False), (2.75, True)])
def test_after_a_long_pause_a_node_refutes_before_it_reads_any_accusation(late_s, refutes):
    world = Accused()
    world.mono += late_s
    sent = sent_lines(world.node.handle_timer(Timer.ROUND, world.now)).get(world.to_a, [])
    assert any(line.startswith(REFUTE) for line in sent) is refutes


@pytest.mark.parametrize(
    ("usual_lag_s", "late_s", "announces"), [(0.0, 2.75, True), (0.5, 4.25, False), (0.5, 4.75, True)]
)
def test_only_a_pause_that_is_unusual_for_the_host_causes_a_new_record(usual_lag_s, late_s, announces):
    world = Accused()
    for ago_s in (1, 0):
        world.node.membership.detector.observe_timer_lag(usual_lag_s, world.mono - ago_s)
    before = world.node.local_record
    world.mono += late_s
    sent = sent_lines(world.node.handle_timer(Timer.ROUND, world.now))[world.to_a]
    assert sent[0].startswith(REFUTE)
    assert world.node.local_record.supersedes(before) is announces


def test_a_busy_seed_counts_the_accusation_of_a_client_that_it_has_not_verified():
    world = Accused()
    assert not world.refutes(world.to_a)
    assert world.refutes(world.open_inbound(C)[0], ACCUSATION)


@pytest.mark.parametrize("second", ["same neighbour", "relay", "about another member"])
def test_only_a_second_members_own_accusation_counts(second):
    world = Accused()
    stream, line = {
        "same neighbour": lambda: (world.open_inbound(A)[0], ACCUSATION),
        "relay": lambda: (world.to_b, encode_relayed_probe(OWN, [b"17"])),
        "about another member": lambda: (world.to_b, encode_suspect(A, [b"17"])),
    }[second]()
    assert not world.refutes(world.to_a)
    assert not world.refutes(stream, line)
    assert world.refutes(world.to_b)


@pytest.mark.parametrize(("nonces", "refutes"), [([b"1", b"2"], False), ([b"1", b"2", b"3"], True)])
def test_relayed_lines_count_if_they_stand_for_three_probers(nonces, refutes):
    world = Accused()
    relayed = encode_relayed_probe(OWN, nonces)
    assert [world.refutes(world.to_a, relayed), world.refutes(world.to_b, relayed)] == [False, refutes]


@pytest.mark.parametrize("line", [ACCUSATION, encode_relayed_probe(OWN, [b"17"])], ids=["own", "relayed"])
def test_a_slow_node_refutes_the_first_suspicion_that_it_hears_but_only_once(line):
    world = Accused()
    world.mono += 0.25
    world.node.handle_timer(Timer.ROUND, world.now)
    assert world.refutes(world.to_a, line)
    world.mono += 2.0
    assert not world.refutes(world.to_b, line)


@pytest.mark.parametrize(("apart_s", "refutes"), [(2.875, True), (3.0, False)])
def test_an_accusation_counts_for_three_seconds(apart_s, refutes):
    world = Accused()
    world.refutes(world.to_a)
    world.mono += apart_s
    assert world.refutes(world.to_b) is refutes


def test_the_next_refutation_needs_a_second_and_two_new_accusations():
    world = Accused()
    assert [world.refutes_both_after(after_s) for after_s in (0, 0.875)] == [1, 0]
    world.mono += 0.125
    assert [world.refutes(world.to_a), world.refutes(world.to_b)] == [False, True]


def test_malicious_neighbours_get_five_refutations_and_then_one_per_minute():
    world = Accused()
    assert [second for second in range(150) if world.refutes_both_after(1)] == [0, 1, 2, 3, 4, 60, 120]


@pytest.mark.parametrize(("late_s", "free"), [(0.125, 0), (0.25, 1)])
def test_a_late_timer_earns_one_refutation_beyond_the_budget(late_s, free):
    world = Accused()
    assert sum(world.refutes_both_after(1) for _ in range(6)) == 5
    world.node._wake_at = world.mono - late_s
    world.node.handle_timer(Timer.WAKE, world.now)
    world.wake_after(0)  # a punctual timer does not take it back
    assert sum(world.refutes_both_after(1) for _ in range(3)) == free


@pytest.mark.parametrize("kind", ["ask", "ask without the field", "pull in sync", "pull that differs"])
def test_the_reply_to_a_pull_ends_with_the_uptime_and_that_to_a_probe_on_request(kind):
    world = Accused()
    world.mono += 1.5
    request = {
        "ask": encode_ask(),
        "ask without the field": b"#ask",
        "pull in sync": encode_pull(world.node.table.digests),
        "pull that differs": encode_pull([1] * BUCKETS),
    }[kind]
    uptime = find_uptime(world.node.reply_to(A.host, request, world.now))
    assert (uptime and uptime.ms) == (None if request == b"#ask" else 1500)


def test_the_run_changes_with_a_restart_and_not_with_a_new_record():
    world = Accused()

    def read_run():
        return find_uptime(world.node.reply_to(A.host, encode_ask(), world.now)).run

    first = read_run()
    world.node.set_state(1, world.now)
    assert read_run() == first
    world.node = world.new_node(saved=world.node.snapshot(world.now))
    assert read_run() != first

"""Which refutations an observer accepts as proof of life, and what follows from one."""

import pytest

from gossip.core import events as ev
from gossip.core.effects import CancelRequest, Output
from gossip.core.membership.probe_queue import PendingProbe, ProbeReason
from gossip.core.wire.messages import (
    SAME,
    Uptime,
    encode_pull,
    encode_suspect,
    encode_uptime,
    parse_nonces,
)
from tests.support.core.harness import (
    NO_CONNECTION,
    OWN,
    REFUSED,
    TIMED_OUT,
    A,
    B,
    C,
    D,
    NodeHarness,
    closed_streams,
    requested_peers,
    requests_by_peer,
    sent_lines,
)


class Observer(NodeHarness):
    """A node with streams to B and C. It has none to its member A, whose uptime it knows."""

    def __init__(self, knows_uptime=True, wall_ahead=0):
        super().__init__(streams={"dialled": 0})
        self.wall_ahead = wall_ahead
        self.admit(A, B, C)
        if knows_uptime:
            self.connect_and_reply(A, self.record(A), self.uptime())
        self.to_b = self.open_outbound(B)
        self.to_c = self.open_outbound(C)
        self.mono += 10.0

    def start_probe(self):
        assert requested_peers(self.node.handle_dial_failure(A, self.now).effects) == [A]
        self.mono += 0.125

    def suspect(self, failure=TIMED_OUT):
        self.start_probe()
        self.fail(A, failure)

    def time_until_death(self, failure, within_s):
        """Let all probes of A fail from now on. Return how long its verdict takes."""
        began = self.mono
        self.failing[A] = failure
        self.apply_output(self.node.handle_dial_failure(A, self.now))
        self.run(within_s)
        return self.death_time(A) - began

    def accepts(self, line):
        """Deliver a line from B. Return whether it counted as proof of life, which must be flooded."""
        was_suspect = self.status == "suspect"
        out = self.receive(self.to_b, line)
        is_flooded = line in sent_lines(out).get(self.to_c, [])
        if not was_suspect:
            return is_flooded and self.node.table.get(A).proved_at == self.mono
        is_cleared = ev.SuspicionCleared(A) in out.events
        assert is_flooded or not is_cleared
        return is_cleared

    @property
    def status(self):
        return (self.node.views.member(A, self.now) or self.node.views.tombstone(A, self.now)).status


def cancelled_peers(out):
    return [effect.peer for effect in out.effects if isinstance(effect, CancelRequest)]


# Acceptance.


def test_a_refutation_ends_the_suspicion_and_goes_out_on_all_streams():
    world = Observer()
    world.suspect()
    line = world.refutation(A)
    out = world.receive(world.to_b, line)
    assert out.events == [ev.SuspicionCleared(A)]
    assert sent_lines(out) == {world.to_b: [line], world.to_c: [line]}
    assert requested_peers(world.wake_after(1.5).effects) == []


@pytest.mark.parametrize(("age_s", "is_accepted"), [(4.9, True), (5.0, False), (900, False)])
@pytest.mark.parametrize("wall_ahead", [0, -3600, 3600])
def test_a_withheld_refutation_expires_after_silent_s_whatever_the_wall_clock_says(
    age_s, is_accepted, wall_ahead
):
    world = Observer(wall_ahead=wall_ahead)
    world.suspect()
    assert world.accepts(world.refutation(A, age_s)) is is_accepted


@pytest.mark.parametrize(("later_s", "is_accepted"), [(-1, False), (0, False), (0.4, False), (0.6, True)])
def test_a_further_refutation_must_be_half_a_second_newer_than_the_last(later_s, is_accepted):
    world = Observer()
    first, further = world.refutation(A, age_s=1), world.refutation(A, age_s=1 - later_s)
    assert world.accepts(first)
    world.suspect()
    assert world.accepts(further) is is_accepted


@pytest.mark.parametrize("fault", ["another key", "an earlier process", "changed uptime", "far future"])
def test_an_invalid_refutation_is_ignored_and_does_not_block_the_genuine_one(fault):
    world = Observer()
    world.suspect()
    genuine = world.refutation(A)
    invalid = {
        "another key": world.refutation(A, life=1),
        "an earlier process": world.refutation(A, run=0),
        "changed uptime": genuine.rpartition(b" ")[0] + b" " + world.refutation(A, 9).rpartition(b" ")[2],
        "far future": world.refutation(A, -100).rpartition(b" ")[0] + b" " + genuine.rpartition(b" ")[2],
    }[fault]
    out = world.receive(world.open_inbound(B)[0], invalid)
    assert (sent_lines(out), world.status) == ({}, "suspect")
    assert bool(closed_streams(out)) is (fault in ("changed uptime", "far future"))
    assert world.accepts(genuine)


def test_a_refutation_that_is_malformed_or_not_about_a_member_has_no_effect():
    world = Observer()
    assert world.receive(world.to_b, b"#refute x", world.refutation(D), world.refutation(OWN)) == Output()


@pytest.mark.parametrize("source", ["nobody", "a stream", "another member's reply"])
def test_a_refutation_needs_an_uptime_from_the_members_own_reply(source):
    world = Observer(knows_uptime=False)
    if source == "a stream":
        world.receive(world.to_b, world.uptime())
    elif source == "another member's reply":
        world.connect_and_reply(B, world.record(B), world.record(A), world.uptime())
    world.suspect()
    assert not world.accepts(world.refutation(A))


@pytest.mark.parametrize(("age_s", "is_accepted"), [(0.9, True), (1.1, False)])
def test_a_delayed_reply_does_not_make_a_refutation_look_younger(age_s, is_accepted):
    world = Observer(knows_uptime=False)
    world.start_probe()
    world.mono += 3.875
    world.reply(A, world.record(A), world.uptime())
    assert world.accepts(world.refutation(A, age_s)) is is_accepted


def test_after_a_restart_only_the_new_process_can_refute():
    world = Observer()
    world.connect_and_reply(A, world.record(A, age_s=0), world.uptime(run=2))
    assert not world.accepts(world.refutation(A, run=1))
    assert world.accepts(world.refutation(A, run=2))


def test_withheld_refutations_that_are_released_one_by_one_gain_silent_s_a_recheck_and_a_grace_period():
    """A signs one per second and dies. B releases each as late as it can, and then repeats them all."""
    world = Observer()
    withheld = [world.refutation(A, age_s) for age_s in (4, 3, 2, 1, 0)]
    died_at = world.mono
    world.failing[A] = TIMED_OUT
    accepted = []
    for line in withheld * 3:
        world.apply_output(world.node.handle_dial_failure(A, world.now))
        world.run(0.99)
        out = world.receive(world.to_b, line)
        world.apply_output(out)
        accepted.append(line in sent_lines(out).get(world.to_c, []))
    world.run(10.0)
    assert accepted == [True] * 5 + [False] * 10
    assert world.death_time(A) - died_at < 5 + 5 + 2 * 5 + 0.5


@pytest.mark.parametrize(("after_s", "silent_s"), [(9, 10.0), (11, 5.0)])
def test_a_member_that_has_just_refuted_may_be_silent_twice_as_long(after_s, silent_s):
    world = Observer()
    assert world.accepts(world.refutation(A))
    world.mono += after_s
    assert silent_s <= world.time_until_death(TIMED_OUT, 12.0) < silent_s + 0.6


@pytest.mark.parametrize("restarted", ["this node", "the member"])
def test_undated_refutations_double_the_timeout_once_and_are_flooded_once_in_five_seconds(restarted):
    world = Observer(knows_uptime=restarted == "the member")
    began = world.mono
    world.failing[A] = TIMED_OUT
    world.apply_output(world.node.handle_dial_failure(A, world.now))
    flooded = []
    for _ in range(12):
        world.run(1.0)
        line = world.refutation(A, run=2)
        out = world.receive(world.to_b, line)
        world.apply_output(out)
        flooded.append(line in sent_lines(out).get(world.to_c, []))
    assert [second for second, is_flooded in enumerate(flooded) if is_flooded] == [0, 5]
    assert 10.0 <= world.death_time(A) - began < 10.6


@pytest.mark.parametrize("restarted", ["this node", "the member"])
@pytest.mark.parametrize(("before_s", "silent_s"), [(0.0, 10.0), (9.5, 10.0), (10.5, 5.0)])
def test_an_undated_refutation_shortly_before_a_suspicion_doubles_the_timeout(restarted, before_s, silent_s):
    world = Observer(knows_uptime=restarted == "the member")
    world.receive(world.to_b, world.refutation(A, run=2))
    world.mono += before_s
    assert silent_s <= world.time_until_death(TIMED_OUT, 12.0) < silent_s + 0.6


@pytest.mark.parametrize("restarted", ["this node", "the member"])
def test_without_a_suspicion_one_undated_refutation_in_five_seconds_is_flooded(restarted):
    """The nodes that suspect the member may have no streams to each other."""
    world = Observer(knows_uptime=restarted == "the member")
    flooded_at = []
    for second in range(12):
        line = world.refutation(A, run=2)
        if line in sent_lines(world.receive(world.to_b, line)).get(world.to_c, []):
            flooded_at.append(second)
        world.mono += 1
    assert flooded_at == [0, 5, 10]


@pytest.mark.parametrize(("after_s", "is_verified"), [(4.875, False), (5.0, True)])
def test_without_a_suspicion_one_undated_refutation_in_five_seconds_is_verified(after_s, is_verified):
    world = Observer(knows_uptime=False)
    line = world.refutation(A)
    world.receive(world.to_b, line)
    world.mono += after_s
    forged = line.rpartition(b" ")[0] + b" " + world.refutation(A, 9).rpartition(b" ")[2]
    assert bool(closed_streams(world.receive(world.to_b, forged))) is is_verified


@pytest.mark.parametrize(("before_s", "silent_s"), [(9, 10.0), (10, 5.0)])
def test_a_recent_report_of_a_new_key_gives_a_silent_member_more_time(before_s, silent_s):
    world = Observer()
    world.apply_output(world.receive(world.to_b, world.record(A, life=1).line))
    world.run(before_s)
    assert silent_s <= world.time_until_death(TIMED_OUT, 17.0) < silent_s + 0.6


@pytest.mark.parametrize(("failure", "dead_after_s"), [(TIMED_OUT, 10), (NO_CONNECTION, 5), (REFUSED, 2)])
def test_repeated_reports_of_a_new_key_gain_time_once_and_only_if_probes_connect(failure, dead_after_s):
    world = Observer()
    began = world.mono
    world.failing[A] = failure
    world.apply_output(world.node.handle_dial_failure(A, world.now))
    for life in range(1, 18):
        world.run(1.0)
        for stream in (world.to_b, world.to_c):
            world.apply_output(world.receive(stream, world.record(A, life=life).line))
    assert dead_after_s <= world.death_time(A) - began < dead_after_s + 0.6


@pytest.mark.parametrize(
    ("offset_s", "before_s", "silent_s"),
    [(61, 1, 10.0), (-61, 119, 10.0), (59, 1, 5.0), (61, 121, 5.0)],
    ids=["ahead", "behind", "tolerated", "long ago"],
)
def test_a_member_whose_clock_rules_out_streams_may_be_silent_twice_as_long(offset_s, before_s, silent_s):
    world = Observer()
    world.node.handle_dial_failure(A, world.now)
    world.reply(A, world.record(A), world.ack(A, age_s=-offset_s))
    world.apply_output(world.wake_after(before_s))
    assert silent_s <= world.time_until_death(TIMED_OUT, 12.0) < silent_s + 0.6


@pytest.mark.parametrize(
    ("before_s", "failure", "dead_after_s"), [(7, TIMED_OUT, 10.0), (9, TIMED_OUT, 5.0), (1, REFUSED, 2.0)]
)
def test_a_member_that_has_just_started_may_be_silent_twice_as_long(before_s, failure, dead_after_s):
    world = Observer(knows_uptime=False)
    world.connect_and_reply(A, world.record(A), encode_uptime(Uptime(run=1, ms=2000)))
    world.apply_output(world.wake_after(before_s))
    assert dead_after_s <= world.time_until_death(failure, 12.0) < dead_after_s + 0.6


@pytest.mark.parametrize("situation", ["suspects the member", "relays a probe", "is not involved"])
@pytest.mark.parametrize("is_dated", [True, False])
def test_an_overloaded_node_forwards_a_refutation_only_along_the_suspicion(situation, is_dated):
    world = Observer(knows_uptime=is_dated)
    for _ in range(2):
        world.mono += 1
        world.node.membership.detector.observe_timer_lag(0.3, world.mono)
    if situation == "suspects the member":
        world.node.handle_missed_heartbeat(world.open_inbound(A)[0], world.now)
    elif situation == "relays a probe":
        world.receive(world.open_inbound(C)[0], encode_suspect(A, [b"17"]))
    out = world.receive(world.to_b, world.refutation(A))
    assert bool(sent_lines(out)) is (situation != "is not involved")
    member = world.node.table.get(A)
    assert (member.proved_at if is_dated else member.undated_refutation_at) == world.mono


@pytest.mark.parametrize(("nodes", "silent_s"), [(20, 10.0), (60, 20.0), (150, 30.0)])
def test_the_grace_period_grows_with_the_cluster(nodes, silent_s):
    world = Observer(knows_uptime=False)
    world.node.membership.detector.lag.cluster_size = nodes
    world.receive(world.to_b, world.refutation(A))
    assert silent_s <= world.time_until_death(TIMED_OUT, 32.0) < silent_s + 0.7


@pytest.mark.parametrize("run", [1, 2], ids=["dated", "undated"])
def test_a_lost_host_gets_no_grace_period(run):
    world = Observer()
    world.receive(world.to_b, world.refutation(A, run=run))
    assert 5.0 <= world.time_until_death(NO_CONNECTION, 12.0) < 5.6


@pytest.mark.parametrize("situation", ["a refused probe", "a forged line"])
def test_an_undated_refutation_must_be_genuine_and_explain_a_silence(situation):
    world = Observer(knows_uptime=False)
    line = world.refutation(A)
    world.suspect(REFUSED if situation == "a refused probe" else TIMED_OUT)
    if situation == "a forged line":
        line = line.rpartition(b" ")[0] + b" " + world.refutation(A, 9).rpartition(b" ")[2]
    out = world.receive(world.to_b, line)
    assert sent_lines(out) == {}
    assert world.node.table.get(A).busy_until < world.mono
    assert bool(closed_streams(out)) is (situation == "a forged line")


@pytest.mark.parametrize(("ahead_s", "is_accepted"), [(0.9, True), (1.1, False)])
def test_a_clock_may_run_ahead_by_a_second(ahead_s, is_accepted):
    world = Observer()
    assert world.accepts(world.refutation(A, age_s=-ahead_s)) is is_accepted


def test_after_this_nodes_suspend_no_refutation_counts_until_the_member_has_replied_again():
    """The local clock paused for a minute, so a line from the start of that minute would look fresh."""
    world = Observer()
    assert not world.accepts(world.refutation(A, age_s=-60))
    assert not world.accepts(world.refutation(A))
    world.connect_and_reply(A, world.record(A), world.uptime(age_s=-60))
    assert not world.accepts(world.refutation(A))
    assert world.accepts(world.refutation(A, age_s=-60))


@pytest.mark.parametrize(("jump_s", "is_accepted"), [(-3600, True), (1, True), (1.125, False)])
def test_a_forward_jump_of_the_wall_clock_may_be_a_suspend_and_voids_the_uptime(jump_s, is_accepted):
    world = Observer()
    world.wall_ahead = jump_s
    assert world.accepts(world.refutation(A)) is is_accepted
    world.connect_and_reply(A, world.record(A), world.uptime())
    world.mono += 1
    assert world.accepts(world.refutation(A))


def test_an_uptime_from_a_request_that_was_open_during_a_suspend_is_ignored():
    world = Observer()
    world.start_probe()
    world.wall_ahead = 3600
    world.reply(A, world.record(A), world.uptime())
    assert not world.accepts(world.refutation(A))


def test_a_neighbour_that_is_dialled_during_a_suspicion_is_asked_to_relay():
    world = Observer()
    world.admit(D)
    world.suspect()
    stream = world.next_stream()
    sent = sent_lines(world.node.handle_outbound_stream(stream, D, world.now))[stream]
    assert sent[-1] == encode_suspect(A, parse_nonces(sent[-1]))
    world.receive(stream, world.ack(A, nonces=parse_nonces(sent[-1])))
    assert world.status == "ok"


def test_a_refutation_on_an_unauthenticated_stream_is_ignored():
    world = Observer()
    assert world.receive(world.open_inbound(D)[0], world.refutation(A)) == Output()


def test_a_refutation_after_a_local_stall_leaves_no_failed_probe_behind():
    world = Observer()
    world.suspect()
    world.receive(world.to_b, world.ack(A))
    world.wake_after(3.0)
    world.fail(A, TIMED_OUT)
    world.node.membership.detector.observe_timer_lag(1.5, world.mono)
    world.receive(world.to_b, world.refutation(A))
    assert world.node.membership.detector.suspects() == []


@pytest.mark.parametrize("failure", [REFUSED, NO_CONNECTION])
@pytest.mark.parametrize(("age_s", "is_accepted"), [(0.0625, True), (0.1875, False)], ids=["after", "before"])
def test_after_a_failure_to_connect_a_refutation_must_be_newer_than_the_probe(failure, age_s, is_accepted):
    world = Observer()
    world.suspect(failure)
    assert world.accepts(world.refutation(A, age_s)) is is_accepted


@pytest.mark.parametrize(("age_s", "is_accepted"), [(6.9, True), (7.1, False)])
def test_a_refutation_lasts_longer_on_an_overloaded_host(age_s, is_accepted):
    world = Observer()
    world.suspect()
    lag = world.node.membership.detector.lag
    lag.peak_delay_s, lag.cluster_size = 1.1, 4
    assert world.accepts(world.refutation(A, age_s)) is is_accepted


def test_a_refutation_of_an_earlier_process_is_not_even_undated():
    world = Observer()
    world.connect_and_reply(A, world.record(A, age_s=0), world.uptime(run=2))
    assert sent_lines(world.receive(world.to_b, world.refutation(A, run=1))) == {}


def test_a_refutation_revives_no_tombstone():
    world = Observer()
    world.lose(A, TIMED_OUT)
    assert not world.accepts(world.refutation(A))
    assert world.status == "dead"


# Probes.


def test_a_refutation_cancels_the_probe_in_flight_and_leaves_only_the_recheck():
    world = Observer()
    world.start_probe()
    assert cancelled_peers(world.receive(world.to_b, world.refutation(A))) == [A]
    world.node.abandon_request(A, world.now)
    assert requested_peers(world.wake_after(1.5).effects) == []
    assert requested_peers(world.wake_after(11.0).effects) == [A]


def test_a_probe_that_could_not_be_cancelled_fails_without_consequence():
    world = Observer()
    world.start_probe()
    world.receive(world.to_b, world.refutation(A))
    assert sent_lines(world.fail(A, TIMED_OUT)) == {}
    assert world.status == "ok"
    world.suspect()
    assert world.status == "suspect"


def test_a_probe_from_before_a_refutation_does_not_count_towards_a_new_suspicion():
    world = Observer()
    world.start_probe()
    world.receive(world.to_b, world.refutation(A))
    world.node.handle_dial_failure(A, world.now)
    world.fail(A, TIMED_OUT)
    assert world.status == "ok"
    assert requested_peers(world.wake_after(3.0).effects) == [A]


@pytest.mark.parametrize("kind", ["taken over by the operator", "verifies a report", "pull"])
def test_a_request_that_has_another_purpose_is_not_cancelled(kind):
    world = Observer()
    if kind == "taken over by the operator":
        world.start_probe()
        world.node.connect(A, world.now)
    elif kind == "verifies a report":
        world.node.membership.queue_probe(PendingProbe(A, B, ProbeReason.HINT, world.mono + 1))
        world.start_probe()
    else:
        world.node.handle_outbound_stream(world.next_stream(), A, world.now)
    assert A in world.node._requests
    out = world.receive(world.to_b, world.refutation(A))
    assert sent_lines(out) and cancelled_peers(out) == []


@pytest.mark.parametrize(("after_s", "counts"), [(1.125, False), (1.25, True)])
def test_suspicions_that_may_predate_a_refutation_cause_no_probe(after_s, counts):
    world = Observer()
    world.receive(world.to_b, world.refutation(A))
    world.mono += after_s
    world.receive(world.to_c, encode_suspect(A, [b"17"]))
    assert (A in world.node.membership.detector) is counts


@pytest.mark.parametrize(("echoes", "nonces"), [("", (b"1", b"2")), ("b", (b"2",)), ("bc", None)])
def test_an_echo_withdraws_only_its_senders_nonce_and_the_rest_are_relayed_later(echoes, nonces):
    world = Observer()
    streams = {"b": world.to_b, "c": world.to_c}
    world.receive(world.to_b, encode_suspect(A, [b"1"]))
    world.receive(world.to_c, encode_suspect(A, [b"2"]))
    line = world.refutation(A)
    for stream in (world.open_inbound(B)[0], *map(streams.get, echoes)):
        world.receive(stream, line)
    assert requested_peers(world.wake_after(1.0).effects) == []
    probe = requests_by_peer(world.wake_after(0.25)).get(A)
    assert (probe and parse_nonces(probe.payload)) == nonces


def test_a_pull_yields_the_uptime_without_asking_for_it():
    world = NodeHarness(streams={"dialled": 0})
    world.admit(A)
    (request,) = requests_by_peer(world.tick()).values()
    assert request.payload == encode_pull(world.node.table.digests)
    world.reply(A, SAME, world.uptime())
    assert world.node.table.get(A).uptime is not None

"""The bounds of ATTACKS.md and of "Old leave records" in GUARANTEES.md, each in the unit that they state.

Most tests run whole simulated clusters, and observe only the requests, stream lines, events and tables of the
honest nodes. Each also checks that its attack had an effect, so that a bound cannot hold by accident.
"""

from collections import Counter, defaultdict
from functools import partial
from itertools import count, pairwise
from typing import NamedTuple

import pytest

from gossip.core import events as ev
from gossip.core.effects import Output, SendLines, SendRequest
from gossip.core.wire.address import Address
from gossip.core.wire.messages import ASK, PULL, SAME, encode_suspect
from gossip.core.wire.record import parse_record, sign_record
from gossip.core.wire.reply import ReplyEnd
from tests.support.core.harness import OUTSIDER, A, NodeHarness, events_of_type, make_settings, nth_address
from tests.support.simulated_nodes import start_cluster
from tools.scripted_world import ScriptedWorld

HOUR_S = 3600
ROUND_S = 3.0
SETTLED_S = 10.0


class Request(NamedTuple):
    at: float
    client: Address
    peer: Address
    purpose: ev.RequestPurpose
    payload: bytes


class ObservedWorld(ScriptedWorld):
    """A settled cluster whose last nodes are the `liars`. It records what the `honest` nodes do."""

    def __init__(self, honest, liars, seed=1, **sections):
        super().__init__(seed)
        self.liars = []
        self.requests = []
        self.events = []
        self.sent_lines = []
        settings = make_settings(**sections)
        nodes = start_cluster(self, settings, honest + liars)
        self.honest = nodes[:honest]
        self.liars = nodes[honest:]
        self.run_until(SETTLED_S)
        self.requests.clear()
        self.sent_lines.clear()

    def apply_output(self, sim_node, out):
        if sim_node not in self.liars:
            self.events += [(self.now, sim_node.address, event) for event in out.events]
            for effect in out.effects:
                if isinstance(effect, SendRequest):
                    self.requests.append(
                        Request(self.now, sim_node.address, effect.peer, effect.purpose, effect.payload)
                    )
                elif isinstance(effect, SendLines):
                    self.sent_lines += [
                        (self.now, effect.stream_id, line) for line in effect.data.splitlines()
                    ]
        super().apply_output(sim_node, out)

    def run_for(self, seconds):
        self.run_until(self.now + seconds)

    def attack(self, strategy):
        for liar in self.liars:
            self.apply_output(liar, liar.node.adversary.set_strategy(strategy))

    def open_streams(self, liar, nodes):
        """Have a liar dial each of `nodes` with which it has no stream."""
        out = Output()
        for each in nodes:
            if not liar.node._streams.has_peer(each.address):
                liar.node._broadcaster.dial(each.address, out, self.read_clock(liar))
        self.apply_output(liar, out)

    def send_on_all_streams(self, liar, line):
        self.apply_output(liar, Output([SendLines(each, line + b"\n") for each in liar.node._streams]))

    def forge_record(self, address):
        time_ms = int(1000 * self.read_clock(self.liars[0]).wall)
        return sign_record(address, time_ms, 0, "", {}, "", b"x" * 32, self.signatures).line

    def list_probes(self, prefix=b""):
        probes = (each for each in self.requests if each.purpose is ev.RequestPurpose.PROBE)
        return [each for each in probes if each.payload.startswith(prefix)]

    def list_events(self, *kinds):
        return [(at, observer, event) for at, observer, event in self.events if isinstance(event, kinds)]


def times_by_client(requests):
    times = defaultdict(list)
    for each in requests:
        times[each.client].append(each.at)
    return times


def gaps(times):
    return [later - earlier for earlier, later in pairwise(times)]


# The column "what stops it".


def test_every_node_bans_a_liar_at_its_own_third_strike():
    world = ObservedWorld(honest=4, liars=2)
    world.attack("garbage")
    world.run_for(60)
    strikes = Counter()
    strikes_at_ban = defaultdict(set)
    for _, observer, event in world.list_events(ev.StrikeGiven, ev.MemberBlacklisted):
        if isinstance(event, ev.StrikeGiven):
            strikes[observer, event.peer] += 1
        else:
            strikes_at_ban[observer, event.member].add(strikes.pop((observer, event.member), 0))
    assert strikes_at_ban == {
        (node.address, liar.address): {3} for node in world.honest for liar in world.liars
    }


def test_half_a_second_of_silence_ends_each_pull_from_a_dripping_liar():
    world = ObservedWorld(honest=3, liars=1)
    world.attack("drip")
    world.run_for(20)
    pulls = [event for _, _, event in world.list_events(ev.PullFinished) if event.end is ReplyEnd.QUIET]
    assert {event.peer for event in pulls} == {world.liars[0].address}
    assert all(event.duration_ms == pytest.approx(500, abs=20) for event in pulls)


@pytest.mark.parametrize("strategy", ["future", "freeze", "forge"])
@pytest.mark.parametrize("liars", [1, 3])
def test_forged_records_cost_one_probe_per_node_subject_and_liar_until_the_distrust_ends(strategy, liars):
    world = ObservedWorld(honest=4, liars=liars, attention={"distrust_s": 30.0})
    world.attack(strategy)
    subjects = {node.address for node in world.honest}

    def count_most_probes():
        probes = Counter((each.client, each.peer) for each in world.list_probes() if each.peer in subjects)
        return max(probes.values())

    world.run_for(30)
    first = count_most_probes()
    assert 1 <= first <= liars
    world.run_for(30)
    assert first < count_most_probes() <= 2 * liars


@pytest.mark.parametrize("hosts", [["10.9.0.1"] * 8, [f"2001:db8::{number}" for number in range(1, 9)]])
def test_every_node_lists_max_members_per_ip_of_one_ipv4_address_or_ipv6_64(hosts):
    world = ObservedWorld(honest=3, liars=0, gossip={"max_members_per_ip": 5})
    settings = make_settings(node={"join": (str(world.honest[0].address),)})
    sybils = {Address(host, port) for port, host in enumerate(hosts, 6000)}
    for address in sorted(sybils):
        world.add_node(settings, address)
    world.run_for(20)
    assert [len(sybils & {*node.node.table.members}) for node in world.honest] == [5, 5, 5]


def test_a_repeated_slander_costs_each_receiver_one_probe_per_doubling_delay():
    world = ObservedWorld(honest=4, liars=1)
    victim = world.honest[0].address
    for _ in range(100):
        world.send_on_all_streams(world.liars[0], encode_suspect(victim))
        world.run_for(1)
    probes = times_by_client(each for each in world.list_probes(ASK) if each.peer == victim)
    assert probes
    for times in probes.values():
        # After an ack on a stream, the probe is the recheck, up to 2.4 s later.
        assert all(gap >= 10 * 2**number - 2.5 for number, gap in enumerate(gaps(times)))
    assert not world.list_events(ev.MemberBlacklisted)


def test_new_keys_cost_each_node_ever_fewer_probes_and_at_most_one_request_per_reply():
    world = ObservedWorld(honest=4, liars=1)
    liar = world.liars[0].address
    world.attack("new_keys")
    world.run_for(63 * ROUND_S)  # six doubling delays
    asked = Counter(each.client for each in world.list_probes(ASK) if each.peer == liar)
    assert 2 <= max(asked.values()) <= 2 + 6
    for node in world.honest:
        payloads = [
            each.payload for each in world.requests if (each.client, each.peer) == (node.address, liar)
        ]
        # A reply with an unreported key is followed by a request for the whole table.
        assert payloads.count(b"") <= sum(payload.startswith((ASK, PULL)) for payload in payloads)


def test_each_stream_carries_at_most_five_records_per_member_and_second():
    world = ObservedWorld(honest=3, liars=2)
    for number in range(100):
        for liar in world.liars:
            out = liar.node.set_state(number % 10, world.read_clock(liar))
            world.apply_output(liar, out)
            world.send_on_all_streams(liar, liar.node.local_record.line)  # past its own limit
        world.run_for(0.03)
    forwarded = defaultdict(list)
    for at, stream_id, line in world.sent_lines:
        if (record := parse_record(line)) is not None:
            forwarded[stream_id, record.address].append(at)
    peaks = Counter()
    for (_, member), times in forwarded.items():
        peaks[member] = max(
            peaks[member], *(sum(start <= at < start + 0.999 for at in times) for start in times)
        )
    assert peaks == {liar.address: 5 for liar in world.liars}


def test_a_surrounded_node_opens_four_streams_of_its_own():
    world = ObservedWorld(honest=10, liars=10)
    victim = world.honest[0].address  # the lowest address
    world.attack("surround")
    world.run_for(100)  # all its streams have been renewed
    streams = Counter()
    for _, observer, event in world.list_events(ev.StreamOpened, ev.StreamEnded):
        if observer == victim:
            streams[event.peer, event.dialled] += 1 if isinstance(event, ev.StreamOpened) else -1
    assert {peer for peer, _ in +streams} >= {liar.address for liar in world.liars}
    assert sum(is_dialled for _, is_dialled in +streams) == 4


@pytest.mark.parametrize("liars", [1, 5])
def test_resurrection_adds_one_retry_per_node_and_member_in_ten_seconds_however_many_lie(liars):
    world = ObservedWorld(honest=5, liars=liars)
    dead = [node.address for node in world.honest[:2]]
    for address in dead:
        world.kill(address)
    world.run_for(70)  # until the seed is no longer retried every second
    world.requests.clear()
    world.attack("resurrect")
    world.run_for(45)
    scheduled = defaultdict(list)
    for at, observer, event in world.list_events(ev.MemberBlacklisted, ev.RetryFailed):
        scheduled[observer, event.member].append(at + event.retry_in_s)
    early = defaultdict(list)
    for each in world.requests:
        is_scheduled = any(abs(each.at - at) < 0.05 for at in scheduled[each.client, each.peer])
        if each.purpose is ev.RequestPurpose.RETRY and not is_scheduled:
            early[each.client, each.peer].append(each.at)
    assert {peer for _, peer in early} == set(dead)
    assert min(gap for times in early.values() for gap in gaps(times)) >= 10 - 0.01


def test_each_node_connects_to_a_reflected_host_six_times_in_the_first_hour_and_then_hourly():
    """Long rounds keep three hours cheap. They delay each connection by at most a round."""
    world = ObservedWorld(honest=2, liars=3, gossip={"interval_s": 60.0}, streams={"renew_s": 3600.0})
    victim = Address.parse(world.liars[0].settings.adversary.victim)
    world.attack("reflect")
    world.run_for(3 * HOUR_S)
    connections = times_by_client(each for each in world.requests if each.peer.host == victim.host)
    assert len(connections) == len(world.honest)
    for times in connections.values():
        assert sum(at < times[0] + HOUR_S for at in times) == 6
        assert [gap // HOUR_S for gap in gaps(times[5:])] == [1, 1]


# "Remaining risks".


def test_a_framed_member_is_ignored_for_ten_minutes():
    """One node suffices here, because each node keeps its own distrust."""
    world = NodeHarness(streams={"dialled": 0})
    framed, *aliases = world.admit_legacy(A, *map(nth_address, range(4)))

    def forward_newer_entry(entry):
        return world.connect_and_reply(A, framed, world.entry(entry.address, age_s=0))

    for entry in aliases[:3]:
        forward_newer_entry(entry)
        world.connect_and_reply(entry.address, entry)  # the liar denies it
    world.mono += 599
    assert not events_of_type(forward_newer_entry(aliases[3]), ev.HintReceived)
    world.mono += 1
    assert events_of_type(forward_newer_entry(aliases[3]), ev.HintReceived)


@pytest.mark.parametrize(("nodes", "liars"), [(12, 2), (45, 1)])
def test_each_malicious_ip_reflects_six_probes_per_node_and_then_one_per_second_in_all(nodes, liars):
    """Each liar has streams with all nodes but the target, and sends a new nonce every second."""
    world = ObservedWorld(honest=nodes - liars, liars=liars)
    target, *relays = world.honest
    duration_s = 100
    nonces = count(1)
    for _ in range(duration_s):
        for liar in world.liars:
            world.open_streams(liar, relays)
            world.send_on_all_streams(liar, encode_suspect(target.address, [b"%d" % next(nonces)]))
            world.run_for(1 / liars)
    probes = times_by_client(each for each in world.list_probes(ASK) if each.peer == target.address)
    # For the nodes that have dialled a liar, its lines are also accusations, which have their own limit.
    addresses = {liar.address for liar in world.liars}
    accusers = {
        observer
        for _, observer, event in world.list_events(ev.StreamOpened)
        if event.dialled and event.peer in addresses
    }
    refill_s = max(30, nodes - 1)
    for client, times in probes.items():
        for number, at in enumerate(times, 1):
            accusations = 4 * (client in accusers)  # after 0, 10, 30 and 70 seconds
            assert number <= liars * (6 + (at - SETTLED_S) / refill_s + accusations)
    assert max(map(len, probes.values())) > 6 * liars
    beyond_bursts = sum(len(times[6 * liars :]) for client, times in probes.items() if client not in accusers)
    assert beyond_bursts <= liars * duration_s


@pytest.mark.parametrize(("honest", "liars"), [(7, 1), (23, 1), (14, 2)])
def test_a_listed_address_gets_about_one_request_per_round_and_liar_from_the_whole_cluster(honest, liars):
    world = ObservedWorld(honest, liars)

    def list_outsider(liar, reply):
        return reply.replace(SAME, liar.node.local_record.line + b"\n" + world.forge_record(OUTSIDER))

    for liar in world.liars:
        liar.reply_filter = partial(list_outsider, liar)
    rounds = 30
    world.run_for(rounds * ROUND_S)
    assert 0.5 <= world.pulls_outside[OUTSIDER] / (rounds * liars) <= 1.25


# "Old leave records".


@pytest.mark.parametrize("keeps_key", [True, False])
@pytest.mark.parametrize(("honest", "seed"), [(5, 0), *((2, seed) for seed in range(4))])
def test_an_old_leave_record_removes_a_member_once_per_node_for_at_most_12_5_seconds(honest, seed, keeps_key):
    """The honest nodes missed the leave and the restart, and the liars repeat the record every second."""
    world = ObservedWorld(honest, liars=4, seed=seed)
    world.attack("mute")  # so a lone observer gets no report of the new process
    observers = world.honest
    member = observers.pop(1)  # not a seed, which would be retried sooner
    member.node.handle_stop(world.read_clock(member))  # only the liars get its output
    leave = member.node.local_record
    member.snapshot = member.node.snapshot(world.read_clock(member))
    # The new process contacts nobody, and the old streams stay silent, so only a retry can find the member.
    world.kill(member.address, silent=True)
    world.network.filters.append(lambda client, peer: client == member.address)
    world.run_for(0.1)
    world.restart(member.address, keep_snapshot=keeps_key)
    for _ in range(30):
        for liar in world.liars:
            world.send_on_all_streams(liar, leave.line)
        world.run_for(1)
    for node in observers:
        changes = [
            (at, event)
            for at, observer, event in world.list_events(ev.MemberBlacklisted, ev.MemberRejoined)
            if observer == node.address and event.member == member.address
        ]
        (removed_at, removal), (readmitted_at, _) = changes
        assert removal.status == "left"
        assert readmitted_at - removed_at <= 12.5 + 0.05  # and the retry's round trip

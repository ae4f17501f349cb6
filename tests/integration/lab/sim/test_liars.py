"""Every node blacklists a liar in every setup, keeps it out while it lies, and readmits it afterwards."""

from itertools import pairwise
from random import Random

import pytest

from gossip.core import events as ev
from gossip.core.adversary.attacks import STRATEGIES
from gossip.core.effects import Output, SendLines
from gossip.core.membership.audits import Audits
from gossip.core.states import MemberState
from gossip.core.wire.messages import encode_audit
from gossip.lab.sim.roster import Roster
from gossip.lab.sim.scenario import Scenario, Stop
from tools.scripted_world import ScriptedWorld
from tools.search.setups import SETUPS, apply_setup

CAUGHT = [name for name, attack in STRATEGIES.items() if attack.is_caught]
GARBAGE = b"Gossiping something adversarial:)\n"


class Cluster(ScriptedWorld):
    """Nodes with data directories. The liar joins last, so it has few streams but those that it dialled."""

    def __init__(self, nodes, setup):
        super().__init__(1)
        scenario = Scenario(nodes=nodes - 1, faults=(Stop(keep=True),))
        self.roster = Roster(self, apply_setup(scenario, setup), Random(1))
        self.honest = self.roster.start()
        self.run_for(5)
        self.liar = self.roster.add_newcomer()
        self.run_for(12)
        assert len(self.listing_liar()) == nodes - 1
        self.events = []
        self.observe(self.record_event)

    def record_event(self, observer, event, at):
        if observer is not self.liar:
            self.events.append((at, observer, event))

    def run_for(self, seconds):
        self.run_until(self.now + seconds)

    def attack(self, strategy):
        self.apply_output(self.liar, self.liar.node.set_strategy(strategy, self.read_clock(self.liar)))

    def listing_liar(self):
        return [each for each in self.honest if self.liar.address in each.node.table]

    def find(self, *kinds):
        return [event for _, _, event in self.events if isinstance(event, kinds)]

    def assert_only_the_liar_is_blamed(self):
        assert {event.peer for event in self.find(ev.StrikeGiven)} <= {self.liar.address}
        assert {event.member for event in self.find(ev.MemberBlacklisted)} == {self.liar.address}
        assert not self.find(ev.ClusterMismatch)


def test_the_attacks_that_the_manual_calls_caught_are_checked():
    assert CAUGHT == ["garbage", "silent", "counterfeit"]


@pytest.mark.parametrize("strategy", CAUGHT)
@pytest.mark.parametrize(("nodes", "setup"), [(2, "plain"), *((8, each) for each in SETUPS)])
def test_a_liar_is_out_within_seconds_and_for_as_long_as_it_lies(nodes, setup, strategy):
    cluster = Cluster(nodes, setup)
    cluster.attack(strategy)
    cluster.run_for(15)
    assert not cluster.listing_liar()
    cluster.run_for(100)  # the scheduled retries are now more than a minute apart
    assert not cluster.find(ev.MemberRejoined)
    cluster.attack(None)
    cluster.run_for(20)
    assert cluster.listing_liar() == cluster.honest
    cluster.assert_only_the_liar_is_blamed()


@pytest.mark.parametrize("strategy", ["garbage", "counterfeit"])
@pytest.mark.parametrize("setup", ["plain", "production"])
def test_nodes_that_restart_or_join_later_blacklist_the_liar_too(setup, strategy):
    cluster = Cluster(8, setup)
    _, with_data, without_data, absent, *_ = cluster.honest
    cluster.stop(absent.address)
    cluster.attack(strategy)
    cluster.run_for(15)
    for each in (with_data, without_data):
        cluster.kill(each.address)
        cluster.restart(each.address, keep_snapshot=each is with_data)
    cluster.restart(absent.address, keep_snapshot=True)  # its snapshot has the liar as a member
    cluster.honest.append(cluster.roster.add_newcomer())
    cluster.run_for(30)
    states = {each.node.membership.state_of(cluster.liar.address) for each in cluster.honest}
    assert states == {MemberState.BANNED}
    assert cluster.liar.address not in {event.member for event in cluster.find(ev.MemberRejoined)}
    cluster.attack(None)
    cluster.run_for(30)
    assert cluster.listing_liar() == cluster.honest


@pytest.mark.parametrize("setup", ["plain", "production"])
def test_one_strike_anywhere_is_enough_for_a_liar_that_garbles_only_pulls(setup):
    cluster = Cluster(30, setup)
    cluster.liar.reply_filter = lambda reply: reply if b"\n#alive " in reply else GARBAGE
    cluster.run_for(60)
    first_strike_at = min(at for at, _, event in cluster.events if isinstance(event, ev.StrikeGiven))
    bans = [at for at, _, event in cluster.events if isinstance(event, ev.MemberBlacklisted)]
    assert len(bans) == 29 and not cluster.listing_liar()
    assert max(bans) - first_strike_at < 6
    cluster.assert_only_the_liar_is_blamed()


def test_a_node_that_has_missed_the_reports_learns_of_the_liar_in_a_pull(monkeypatch):
    monkeypatch.setattr(Audits, "take_unreported", lambda _: [])
    cluster = Cluster(30, "production")
    cluster.attack("garbage")
    cluster.run_for(30)
    assert not cluster.listing_liar()


def test_a_liar_that_behaves_only_while_it_is_banned_stays_out_ever_longer():
    cluster = Cluster(2, "plain")
    (observer,) = cluster.honest
    cluster.observe(lambda *_: cluster.attack(None), ev.MemberBlacklisted)
    cluster.observe(lambda *_: cluster.attack("garbage"), ev.MemberRejoined)
    cluster.attack("garbage")
    cluster.run_for(220)
    absences = [event.after_s for event in cluster.find(ev.MemberRejoined)]
    assert len(absences) == 4 and not observer.node.table
    assert all(later > 1.15 * earlier for earlier, later in pairwise(absences))


@pytest.mark.parametrize("setup", ["plain", "production"])
def test_false_reports_cost_a_few_pulls_and_earn_the_victim_no_strike(setup):
    def count_requests(report):
        cluster = Cluster(8, setup)
        line = encode_audit(cluster.honest[1].address) + b"\n" if report else b""
        cluster.liar.reply_filter = lambda reply: reply + line
        before = cluster.connections
        for _ in range(120):
            streams = cluster.streams.list_ids(cluster.liar) if report else ()
            cluster.apply_output(cluster.liar, Output([SendLines(each, line) for each in streams]))
            cluster.run_for(0.5)
        assert not cluster.find(ev.StrikeGiven, ev.MemberSuspected)
        return cluster.connections - before

    assert 0 < count_requests(report=True) - count_requests(report=False) <= 6 * 3


def test_a_member_that_is_frozen_or_restarts_during_its_audit_gets_no_strike():
    cluster = Cluster(8, "production")
    _, frozen, restarted, *_ = cluster.honest
    cluster.freeze(frozen.address, 4.0)
    cluster.kill(restarted.address)
    for each in (frozen, restarted):
        line = encode_audit(each.address) + b"\n"
        streams = cluster.streams.list_ids(cluster.liar)
        cluster.apply_output(cluster.liar, Output([SendLines(stream, line) for stream in streams]))
    cluster.run_for(1)
    cluster.restart(restarted.address, keep_snapshot=True)
    cluster.run_for(30)
    assert not cluster.find(ev.StrikeGiven, ev.MemberBlacklisted)

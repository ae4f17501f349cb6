"""What an observer reports about members that leave on purpose, in simulated clusters."""

from random import Random

import pytest

from gossip.core import events as ev
from gossip.core.settings import NodeSettings, Settings
from gossip.lab.sim.roster import Roster, make_node_address
from gossip.lab.sim.scenario import Links, Scenario
from tools.scripted_world import ScriptedWorld

SEED, OBSERVER, *OTHERS = map(make_node_address, range(1, 15))


class Site(ScriptedWorld):
    def __init__(self, seed=1):
        super().__init__(seed)
        self.launch(SEED, "seed")
        self.launch(OBSERVER, "observer")

    def launch(self, address, name):
        node = NodeSettings(
            listen=str(address), name=name, join=(str(SEED),), cluster="shop", data_dir="data"
        )
        self.add_node(Settings(node=node), address)
        self.run_until(self.now + 1)

    def leave(self, address, *, is_final=False):
        leaver = self.nodes[address]
        self.apply_output(leaver, leaver.node.handle_stop(self.read_clock(leaver), is_final=is_final))
        leaver.snapshot = leaver.node.snapshot(self.read_clock(leaver))
        self.kill(address)
        self.run_until(self.now + 1)

    def list_dead_and_absent(self):
        views = self.nodes[OBSERVER].node.views
        now = self.read_clock(self.nodes[OBSERVER])
        return [[row.host_id for row in rows] for rows in (views.recently_dead(now), views.iter_absent(now))]


@pytest.mark.parametrize("seed", [1, 2, 3])
@pytest.mark.parametrize("reused", [0, 10])
def test_an_orderly_restart_of_a_site_causes_no_death(seed, reused):
    site = Site(seed)
    statuses = []
    site.observe(lambda _, event, __: statuses.append(event.status), ev.MemberBlacklisted)
    for address in OTHERS:
        site.launch(address, f"old-{address.host}")
    for address in OBSERVER, *OTHERS, SEED:
        site.leave(address)
    site.restart(SEED, keep_snapshot=True)
    for address in OTHERS[:reused]:
        site.launch(address, f"new-{address.host}")
    site.restart(OBSERVER, keep_snapshot=True)
    site.run_until(site.now + 20)
    assert set(statuses) == {"left"}
    assert len(site.list_dead_and_absent()[1]) == len(OTHERS)


@pytest.mark.parametrize("seed", [1, 2, 3])
@pytest.mark.parametrize("delay_s", [0.001, 0.05])
def test_hosts_that_stop_together_have_all_left(seed, delay_s):
    world = ScriptedWorld(seed, Links(delay_low_s=delay_s / 2, delay_high_s=delay_s))
    roster = Roster(world, Scenario(nodes=20), Random(seed))
    roster.start()
    world.run_until(4)
    statuses = []
    world.observe(lambda _, event, __: statuses.append(event.status), ev.MemberBlacklisted)
    for address in Random(seed).sample(roster.addresses, 17):
        world.stop(address)
    world.run_until(14)
    assert statuses == ["left"] * 17 * 3


@pytest.mark.parametrize("new_address", OTHERS[2:4])
def test_a_replica_that_restarts_after_a_final_leave_does_not_replace_one_that_crashed(new_address):
    site = Site()
    crashed, _, restarted = OTHERS[:3]
    for address in OTHERS[:3]:
        site.launch(address, "api")
    site.kill(crashed)
    site.run_until(site.now + 10)
    site.leave(restarted, is_final=True)
    assert site.list_dead_and_absent() == [[crashed], []]
    site.launch(new_address, "api")
    assert site.list_dead_and_absent() == [[crashed], []]


@pytest.mark.parametrize("new_address", OTHERS[:3])
def test_a_service_that_stops_after_a_handover_is_awaited_until_it_starts_anywhere(new_address):
    site = Site()
    old, new = OTHERS[:2]
    site.launch(old, "api")
    site.launch(new, "api")
    site.leave(old, is_final=True)
    assert site.list_dead_and_absent() == [[], []]
    site.leave(new)
    assert site.list_dead_and_absent() == [[], [new]]
    site.launch(new_address, "api")
    assert site.list_dead_and_absent() == [[], []]

"""A service without a `fallback_check` lists an unreachable member while its port accepts connections."""

from collections import Counter

import pytest

from gossip.core.fallback_events import FallbackEnded, FallbackListed
from gossip.core.snapshot import CheckState
from gossip.features.checks import fallback, runner
from gossip.features.checks.fallback import FallbackChecker
from gossip.lab.sim.network import block_between
from gossip.process.wiring import open_checks
from gossip.server.problems.listing import read_problems
from gossip.server.reload_losses import describe_losses
from tests.integration.features.test_fallback_answers import ONE, TWO, Site
from tests.integration.server.test_directory import OWN, act
from tests.support.peers import ON_LOOPBACK, free_addresses
from tests.support.polling import wait_until
from tests.support.services import configure

pytestmark = ON_LOOPBACK


class CheckedSite(Site):
    """A simulated site with a real checker, whose connections succeed unless their target is `broken`."""

    check_state = CheckState()

    def __init__(self):
        super().__init__("services.shop.fallback_check=", "services.other=", "services.all.tags=role=web")
        self.events = []
        self.emit = self.events.append
        self.connections = Counter()
        self.fallback_results = self.results
        self.fallbacks = FallbackChecker(self)
        self.fallbacks.start(self.config.current)

    def list_hosts(self):
        return [*self.members(), *self.blacklist()]

    def find_host(self, host):
        return next((view for view in self.list_hosts() if view.host_id == host), None)

    def store_fallback_results(self, host, passing, failed):
        self.results.store(host, passing)
        self.results.store_failed(host, failed)

    def connect(self, check, timeout_s, is_half_open):
        self.connections[check.kind, check.target, is_half_open] += 1
        return "connection refused" if check.target in self.broken else None

    def advance(self, for_s):
        """Run the cluster, and then let the checker see all hosts."""
        self.world.run_until(self.world.now + for_s)
        self.fallbacks.configure(self.config.current)

    def cut_path(self):
        self.world.network.filters.append(block_between({OWN}, {ONE}))
        self.advance(25)

    def wait_for_connections(self):
        wanted = self.connections.total() + 3
        wait_until(lambda: self.connections.total() >= wanted)


@pytest.fixture
def site(monkeypatch):
    site = CheckedSite()
    monkeypatch.setattr(fallback, "_INTERVAL_S", 0.02)
    monkeypatch.setattr(runner, "run_check", site.connect)
    yield site
    site.fallbacks.close()


def test_an_unreachable_member_is_listed_while_its_port_accepts(site):
    site.cut_path()
    wait_until(lambda: site.events)
    assert site.read_listed() == "12"
    assert [*describe_losses(site.list_hosts(), site.config.current)] == []
    assert "the instance can" in str(site.show())
    assert "fallback" not in str([site.show(), read_problems(site)])
    site.broken.add("10.1.0.1:80")
    wait_until(lambda: len(site.events) > 1)
    assert site.read_listed() == "2"
    assert [*map(type, site.events)] == [FallbackListed, FallbackEnded]
    assert [*site.connections] == [("tcp", "10.1.0.1:80", True)], "half-open, so that MySQL bans no host"


def test_a_port_that_accepts_nothing_does_not_count_against_its_host(site):
    site.broken.add("10.1.0.1:80")
    site.cut_path()
    site.wait_for_connections()
    assert (site.events, site.fallbacks.rehearse(), [*site.fallbacks.list_problems()]) == ([], {}, [])
    assert not site.find_host(ONE).fallback_failed
    assert "fallback" not in str([site.show(), read_problems(site)])
    act(site.world, TWO, "drain", "")
    site.advance(2)
    assert site.read_listed() == "1"


@pytest.mark.parametrize("report", [("drain", ""), ("set_health_check_result", "app", "down")])
def test_an_open_port_does_not_overrule_the_member(site, report):
    site.cut_path()
    wait_until(lambda: site.events)
    act(site.world, ONE, *report)
    site.advance(2)
    assert (site.read_listed(), site.results.list_targets(ONE)) == ("2", [])


@pytest.mark.parametrize("end", ["kill", "stop"])
def test_an_open_port_lists_no_host_that_has_died_or_left(site, end):
    site.cut_path()
    wait_until(lambda: site.events)
    getattr(site.world, end)(ONE)
    site.advance(60)
    assert (site.read_listed(), site.results.list_targets(ONE)) == ("2", [])
    assert site.fallbacks.find_passing([("shop", "10.1.0.1:80")]) == []


def test_an_open_port_does_not_list_a_member_that_only_flaps(site):
    for _ in range(4):
        site.world.freeze(ONE, 9.0)
        site.world.run_until(site.world.now + 15)
    actor = site.world.nodes[OWN]
    actor.node.membership.detector.handle_rejoin_by_ack(actor.node.table.get(ONE), site.world.now)
    site.advance(0)
    site.wait_for_connections()
    assert site.find_host(ONE).flapping_s is not None
    assert site.read_listed() == "2"


def test_a_reload_starts_the_checker_only_for_a_service_with_a_port(start):
    node = start(*free_addresses(1))
    open_checks(node.daemon, node.daemon.config.current)
    try:
        configure(node, "services.all.tags=role=web")
        assert not isinstance(node.daemon.fallbacks, FallbackChecker)
        configure(node, "services.shop.port_tag=http")
        assert [each.name for each in node.daemon.fallback_results.services] == ["shop"]
    finally:
        node.daemon.features.close()

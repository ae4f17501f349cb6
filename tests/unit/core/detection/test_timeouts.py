"""Adaptive timeouts follow current round-trip times."""

from dataclasses import replace

import pytest

from gossip.core.detection.local_lag import LocalLag
from gossip.core.detection.timeouts import AdaptiveTimeouts
from gossip.core.settings import LiveSettings, Settings
from tests.support.core.harness import A, NodeHarness, nth_address, reply_of

SETTINGS = LiveSettings(Settings())


def observe_replies(timeouts: AdaptiveTimeouts, took_s: float, ended: float, peers: range) -> None:
    for number in peers:
        timeouts.observe_rtt(nth_address(number), ended - took_s, ended)


def test_a_slow_start_is_forgotten_within_seconds() -> None:
    timeouts = AdaptiveTimeouts(SETTINGS, LocalLag())
    observe_replies(timeouts, 0.8, 10.0, range(20))
    assert timeouts.extension_s(A, 10.0) == pytest.approx(2 * (3.2 - 0.5))
    assert timeouts.probe_timeout_s(nth_address(0), 10.0) == pytest.approx(3.2)
    assert timeouts.pull_timeout_s(nth_address(0), 10.0) == 5.0  # a longer one would delay a verdict
    observe_replies(timeouts, 0.001, 12.0, range(1))  # two rounds
    observe_replies(timeouts, 0.001, 15.0, range(2, 3))
    assert timeouts.extension_s(A, 15.1) == 0
    assert timeouts.probe_jitter_s(15.1) == 0.05
    assert timeouts.probe_timeout_s(nth_address(1), 45.0) == pytest.approx(1.6)  # it may be far away
    assert timeouts.pull_timeout_s(nth_address(1), 45.0) == 2.0


def test_a_distant_peer_is_given_its_time_whenever_it_was_asked_last() -> None:
    timeouts = AdaptiveTimeouts(SETTINGS, LocalLag())
    observe_replies(timeouts, 0.7, 1.0, range(1))
    observe_replies(timeouts, 0.6, 2.0, range(1))
    observe_replies(timeouts, 0.001, 3.0, range(1, 16))
    assert timeouts.probe_timeout_s(nth_address(0), 3600.0) == pytest.approx(1.2)
    assert timeouts.probe_timeout_s(nth_address(1), 3600.0) == 0.15


def test_a_reply_under_local_overload_can_lower_a_known_distance_but_not_set_one() -> None:
    lag = LocalLag()
    timeouts = AdaptiveTimeouts(SETTINGS, lag)
    lag.peak_delay_s = 1.0
    timeouts.observe_rtt(A, 0.0, 2.0)
    assert timeouts.allow_for_distance(A, 0.5) == SETTINGS.current.pull.pull_timeout_s
    lag.peak_delay_s = 0.0
    timeouts.observe_rtt(A, 2.0, 3.0)
    lag.peak_delay_s = 1.0
    timeouts.observe_rtt(A, 3.0, 3.5)
    observe_replies(timeouts, 0.001, 10.0, range(10))
    assert timeouts.extension_s(A, 10.0) == 1.0


def test_a_few_slow_peers_do_not_raise_the_timeouts_of_the_rest() -> None:
    timeouts = AdaptiveTimeouts(SETTINGS, LocalLag())
    observe_replies(timeouts, 0.001, 10.0, range(5))
    observe_replies(timeouts, 2.0, 10.0, range(5, 9))
    assert timeouts.probe_timeout_s(nth_address(0), 10.0) == 0.15
    assert timeouts.probe_timeout_s(nth_address(5), 10.0) == 4.0  # it may be far away
    assert timeouts.extension_s(nth_address(0), 10.0) == 0


def test_a_near_member_gets_more_time_if_most_relays_are_distant():
    timeouts = AdaptiveTimeouts(SETTINGS, LocalLag())
    timeouts.observe_rtt(nth_address(0), 1.0, 1.01)
    for number in range(1, 5):
        timeouts.observe_rtt(nth_address(number), 1.0, 1.2)
    assert timeouts.extension_s(nth_address(0), 3.0) == pytest.approx(2 * (4 * 0.2 - 0.5))


def test_a_reply_that_was_read_after_a_stall_is_no_sample():
    lag = LocalLag()
    timeouts = AdaptiveTimeouts(SETTINGS, lag)
    lag.observe(3.0, 3.0)
    timeouts.observe_rtt(A, 0.0, 3.0)
    assert timeouts.probe_timeout_s(A, 3.0) == 0.15


@pytest.mark.parametrize(("nodes", "timeout_s"), [(2, 1.0), (100, 3.0)])
def test_an_overloaded_node_waits_longer_for_a_probe_up_to_the_handshake_timeout(nodes, timeout_s):
    lag = LocalLag()
    lag.peak_delay_s, lag.cluster_size = 1.1, nodes
    assert AdaptiveTimeouts(SETTINGS, lag).probe_timeout_s(A, 0.0) == pytest.approx(timeout_s)


@pytest.mark.parametrize(("connect_s", "extension_s"), [(0.001, 0), (0.25, 2.0), (float("inf"), 3.0)])
def test_a_slow_first_reply_counts_as_distance_only_if_the_tcp_handshake_was_slow_too(connect_s, extension_s):
    world = NodeHarness(streams={"dialled": 0})
    world.node.connect(A, world.now)
    world.mono += 1.0
    world.node.handle_reply(A, replace(reply_of(world.record(A)), connect_s=connect_s), world.now)
    world.admit(*map(nth_address, range(3)))
    assert world.node.membership.detector.timeouts.extension_s(A, world.mono) == pytest.approx(extension_s)

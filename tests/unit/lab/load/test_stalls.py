"""A silence counts against the node only if the worker was waiting, and a new connection hung too."""

import time
from collections.abc import Callable, Iterator
from random import Random

import gevent
import pytest
from gevent.event import Event

from gossip.core.wire.address import Address
from gossip.lab.load import stalls
from gossip.lab.load.clients import LoadContext
from gossip.lab.load.stalls import StallMonitor
from gossip.lab.load.usage import ProcessUsage
from tests.support.polling import wait_until

block = time.sleep  # stops the whole event loop


@pytest.fixture
def monitor(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., LoadContext]]:
    """Return a function that monitors one pending pull. `canary` stands for a pull from the node."""
    running = []

    def start(canary: Callable[[], object]) -> LoadContext:
        monkeypatch.setattr(LoadContext, "exchange", lambda *_: canary())
        monkeypatch.setattr(stalls, "read_usage", lambda _: ProcessUsage(1.0, 1, 1.0))
        load = LoadContext(Address("127.0.0.1", 1), 60.0, Random())
        load.tally.count_start("honest")
        running.append(gevent.spawn(StallMonitor(load, 1, "honest", 0.5).run))
        gevent.sleep(0)
        return load

    yield start
    gevent.killall(running)


def test_a_node_that_answers_nobody_has_stalled(monitor):
    tally = monitor(Event().wait).tally
    wait_until(lambda: tally.longest_stall_s, "the stall")
    assert tally.stall_activity == "asleep"
    assert tally.connections.total() == 1
    assert tally.is_stalled
    tally.count_answer("honest", 1.0)
    wait_until(lambda: not tally.is_stalled, "the end of the stall")


def test_a_node_that_answers_a_new_connection_has_not_stalled(monitor):
    canaries = []
    tally = monitor(lambda: canaries.append(1)).tally
    wait_until(lambda: len(canaries) >= 3, "three canaries")
    assert tally.longest_stall_s == 0


@pytest.mark.parametrize("kind", ["ask", "pull"])
def test_a_node_that_hangs_only_for_the_monitored_kind_has_stalled(kind, monkeypatch):
    monkeypatch.setattr(LoadContext, "exchange", lambda _, request: request and Event().wait())
    load = LoadContext(Address("127.0.0.1", 1), 60.0, Random())
    load.tally.count_start(kind)
    running = gevent.spawn(StallMonitor(load, None, kind, 0.5).run)
    try:
        wait_until(lambda: load.tally.longest_stall_s, "the stall")
    finally:
        running.kill()
    assert load.tally.is_stalled


def test_a_stopped_worker_does_not_blame_the_node(monitor):
    tally = monitor(Event().wait).tally
    block(0.6)
    wait_until(lambda: tally.longest_pause_s > 0.5, "the pause")
    assert tally.longest_stall_s == 0


def test_a_long_queue_of_clients_does_not_blame_the_node(monitor):
    """Timers stay punctual meanwhile, because gevent polls for events between the clients."""
    tally = monitor(Event().wait).tally
    gevent.joinall([gevent.spawn(block, 0.0002) for _ in range(4000)])
    wait_until(lambda: tally.longest_pause_s > 0.5 or tally.longest_stall_s, "the verdict")
    assert tally.longest_stall_s == 0

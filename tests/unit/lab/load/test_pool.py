"""A pool that grows while it runs loses neither a client nor an exception."""

import gevent
from gevent.event import Event

from gossip.lab.load.pool import ClientPool


def test_a_spare_is_added_only_if_none_is_about_to_run_and_there_is_room():
    pool = ClientPool(2, Event().wait)
    sizes = []
    for _ in range(3):
        pool.add_spare()
        pool.add_spare()
        sizes.append(len(pool.clients))
        gevent.sleep(0)
    pool.kill(pool.clients)
    assert sizes == [1, 2, 2]


def test_no_client_survives_a_kill_by_adding_another():
    started = []

    def run_client():
        started.append(gevent.getcurrent())
        pool.add_spare()
        Event().wait()

    pool = ClientPool(100, run_client)
    pool.fill(1)
    pool.kill(pool.clients)
    gevent.sleep(0)
    assert not pool.clients and all(each.dead for each in started)


def test_killed_clients_can_be_replaced_at_once():
    pool = ClientPool(3, Event().wait)
    pool.fill(3)
    gevent.sleep(0)
    pool.kill(pool.clients)
    pool.fill(3)
    gevent.idle()
    assert len(pool.clients) == 3 and not pool.finished.is_set()
    pool.kill(pool.clients)


def test_the_exception_of_a_later_client_ends_the_wait(monkeypatch):
    monkeypatch.setattr(gevent.get_hub(), "handle_error", lambda *_: None)
    bug = KeyError()

    def run_client():
        if pool.is_full:
            raise bug
        pool.add_spare()
        Event().wait()

    pool = ClientPool(3, run_client)
    pool.fill(1)
    pool.finished.wait()
    assert (pool.error, len(pool.clients)) == (bug, 2)
    pool.kill(pool.clients)

"""Daemons on loopback, in one process: gossip, user commands, start and stop, and crashing greenlets."""

import threading
import time
from contextlib import ExitStack
from typing import Any

import gevent
import pytest

from gossip.core import events as ev
from gossip.core.wire.address import Address
from gossip.server.net import resolver
from tests.support.daemons import RunningDaemon, StartDaemon
from tests.support.peers import (
    ON_LOOPBACK,
    WAIT_TIMEOUT_S,
    FakePeer,
    connect_client,
    free_addresses,
    in_thread,
    read_to_end,
    sends,
)
from tests.support.polling import wait_until

pytestmark = ON_LOOPBACK


# Gossip.


def test_ipv6_nodes_gossip(start: StartDaemon) -> None:
    one, other = free_addresses(2, "::1")
    pair = [start(one, other, state=1), start(other, f"localhost:{one.port}", one, state=2)]
    wait_until(lambda: all(node.states() == {one: 1, other: 2} for node in pair))


def test_hints_about_other_nodes_are_verified_before_they_are_accepted(start: StartDaemon) -> None:
    one, liar, honest, nobody = free_addresses(4)
    now = int(time.time())
    table = f"{liar},{now},1\n{honest},{now + 30},9\n{nobody},{now},5\n{one},{now + 20},7\n".encode()
    with FakePeer(sends(table), port=liar.port):
        truthful = start(honest, state=2)
        node = start(one, liar, state=4)
        wait_until(
            lambda: node.log.of_type(ev.HintDisproved) or honest in node.states(),
            "the check of the honest one",
        )
        wait_until(
            lambda: any(e.peer == nobody for e in node.log.of_type(ev.PullFailed)), "the check of nobody"
        )
        assert node.states() == {one: 4, liar: 1, honest: 2}
        assert node.log.of_type(ev.OwnEntryRefuted)
        wait_until(lambda: truthful.states() == {honest: 2, one: 4, liar: 1}, "who called, and who answered")


def test_an_adversarial_node_is_blacklisted_and_goes_on_pulling(start: StartDaemon) -> None:
    addresses = free_addresses(3)
    nodes = [start(address, *(a for a in addresses if a != address)) for address in addresses]
    wait_until(lambda: all(len(node.states()) == 3 for node in nodes), "three members")
    bad, *good = nodes
    bad.daemon.set_adversary("garbage")
    wait_until(
        lambda: all(node.blacklisted() == {bad.address: "misbehaving"} for node in good), "the blacklisting"
    )
    assert all(node.log.of_type(ev.StrikeGiven) for node in good)
    before = [bad.pull_count(node.address) for node in good]
    wait_until(
        lambda: all(bad.pull_count(n.address) > b for n, b in zip(good, before, strict=True)), "its own pulls"
    )
    bad.daemon.set_adversary(None)
    wait_until(
        lambda: all(not node.blacklisted() and len(node.states()) == 3 for node in good), "the forgiveness"
    )


# User commands.


def test_node_with_a_wrong_advertised_address_reports_no_inbound_connections(start: StartDaemon) -> None:
    one, other, wrong = free_addresses(3)
    known = start(one)
    lost = start(other, one, advertise=str(wrong))
    wait_until(lambda: lost.log.of_type(ev.NoInboundConnections), "the warning")
    assert lost.log.of_type(ev.NoInboundConnections) == [ev.NoInboundConnections(wrong)]
    assert (set(lost.states()), set(known.states())) == ({wrong, one}, {one})
    assert (lost.daemon.status().is_reachable, known.daemon.status().is_reachable) == (False, True)


def test_join_reports_what_it_found(start: StartDaemon) -> None:
    one, other, alone, refused = free_addresses(4)
    start(other, state=6)
    node = start(alone)
    report = node.daemon.join(other)
    assert (report.failure, report.entries) == (None, 1)
    assert report.state == 6

    report = node.daemon.join(refused)
    assert (report.failure, report.state) == ("refused", None)
    assert node.blacklisted()[refused] == "refused"
    status = node.daemon.status()  # a mistyped address is no dead member
    assert (status.tombstones, status.blacklisted) == ({}, 1)
    assert refused not in {each.member for each in node.daemon.history}

    with FakePeer(sends(b"HTTP/1.1 400 Bad Request\r\nServer: x\r\n")) as server:
        report = node.daemon.join(server.address)
        assert (report.failure, report.state, report.entries) == (None, None, 0)

    start(one, listen=f"0.0.0.0:{one.port}", advertise=str(one))
    report = node.daemon.join(Address("127.0.0.9", one.port))  # replies, but advertises 127.0.0.1
    assert (report.failure, report.state, report.entries) == (None, None, 1)
    wait_until(lambda: one in node.states(), "the node under the address that it gave")
    with pytest.raises(ValueError, match="this node itself"):
        node.daemon.join(alone)


def test_nodes_that_start_together_meet_before_the_next_round(start: StartDaemon) -> None:
    one, two = free_addresses(2)
    early = start(one, two, interval_s=600.0)
    wait_until(lambda: bool(early.log.of_type(ev.PullFailed)), "a join of a node that isn't there yet")
    start(two, interval_s=600.0)
    wait_until(lambda: two in early.states(), "another join")


def test_two_joins_of_one_address_share_one_pull(start: StartDaemon) -> None:
    (one,) = free_addresses(1)
    node = start(one)
    with FakePeer(sends(0.2, b"")) as server:
        joins = [gevent.spawn(node.daemon.join, server.address) for _ in range(3)]
        gevent.joinall(joins, raise_error=True)
        assert len(server.client_ips) == 1
        assert [join.value.failure for join in joins] == [None] * 3


def test_blocked_member_is_excluded_until_unblocked(start: StartDaemon) -> None:
    one, other = free_addresses(2)
    node, _ = start(one, other), start(other, one)
    wait_until(lambda: other in node.states())
    assert node.daemon.block(other)
    assert not node.daemon.block(other)
    assert node.blacklisted() == {other: "blocked"}
    with connect_client(one) as sock:
        assert str(other).encode() not in in_thread(read_to_end, sock)
    assert node.daemon.join(other).failure == "blocked by hand"
    assert node.daemon.unblock(other)
    assert not node.daemon.unblock(other)
    wait_until(lambda: other in node.states(), "the return of the unblocked one")


def test_join_names_are_resolved_and_failures_are_logged_and_retried(
    start: StartDaemon,
) -> None:
    one, other = free_addresses(2)
    bad = ["no-such-name.invalid:5001", "a..b:5001", f"{'x' * 70}.org:5001", "0.0.0.0:5001"]
    node = start(one, *bad, f"localhost:{other.port}")
    wait_until(lambda: len(node.log.named("join_unresolved")) >= len(bad), "the first try")
    start(other)
    wait_until(lambda: other in node.states(), "the join by name")
    logged = [fields["name"] for fields in node.log.named("join_unresolved")]
    assert set(logged) == set(bad)
    assert logged.count("0.0.0.0:5001") == 1  # this error needs no name server


def test_hanging_lookup_runs_once_and_delays_neither_rounds_nor_shutdown(
    start: StartDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    (one,) = free_addresses(1)
    lookups = []

    def resolve(name: str) -> list[Address]:
        lookups.append(name)
        gevent.sleep(60)
        return []

    monkeypatch.setattr(resolver, "resolve", resolve)
    node = start(one, "slow.example:5001")
    wait_until(lambda: node.daemon.status().round > 10, "ten rounds")
    node.daemon.shut_down()
    assert lookups == ["slow.example:5001"]


# Start, stop and crashes.


def test_restart_reuses_its_port_and_a_port_in_use_is_an_error(start: StartDaemon) -> None:
    (one,) = free_addresses(1)
    for _ in range(3):
        node = start(one)
        with connect_client(one) as sock:
            assert in_thread(read_to_end, sock).startswith(str(one).encode())
        with pytest.raises(OSError, match="in use"):
            RunningDaemon(one)
        node.daemon.shut_down()
        assert node.log.rendered[-1] == (
            "node_stopped",
            {"round": node.daemon.status().round, "exit_status": 0},
        )


def test_shutting_down_lets_an_open_pull_finish_and_begins_no_other(
    start: StartDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gossip.server.driver.driver._REQUEST_GRACE_S", WAIT_TIMEOUT_S)
    one, slow, newcomer = free_addresses(3)
    asked, go_on = threading.Event(), threading.Event()

    def behave(conn: Any, peer: FakePeer) -> None:
        conn.sendall(f"{slow},1630281124,1\n{newcomer},1630281124,1\n".encode()[:-1])
        asked.set()
        go_on.wait(WAIT_TIMEOUT_S)
        conn.sendall(b"\n")

    with FakePeer(behave, port=slow.port) as peer, FakePeer(sends(), port=newcomer.port) as other:
        patient = {"shutdown_s": WAIT_TIMEOUT_S, "quiet_s": WAIT_TIMEOUT_S, "pull_timeout_s": WAIT_TIMEOUT_S}
        node = start(one, slow, **patient, jitter=0)
        wait_until(asked.is_set, "the pull")
        stopping = gevent.spawn(node.daemon.shut_down)
        wait_until(node.daemon.stopping.is_set)
        go_on.set()
        stopping.get(timeout=WAIT_TIMEOUT_S)
        assert node.pull_count(slow) == 1
        assert peer.errors == []
        with connect_client(other.address) as sock:
            in_thread(read_to_end, sock)  # by then every earlier client has been accepted
        assert len(other.client_ips) == 1
    with pytest.raises(ConnectionRefusedError):
        connect_client(one)


def test_shutting_down_takes_shutdown_s_at_most_and_ends_a_join_that_waits(start: StartDaemon) -> None:
    (one,) = free_addresses(1)
    with FakePeer(sends(keep_open=True)) as silent:
        node = start(one, shutdown_s=0.2, pull_timeout_s=600)
        join = gevent.spawn(node.daemon.join, silent.address)
        wait_until(lambda: silent.client_ips, "the join's pull")
        began = time.monotonic()
        node.daemon.shut_down()
        assert time.monotonic() - began > 0.15
        assert join.get(timeout=WAIT_TIMEOUT_S).failure == "the node is stopping"
        assert node.daemon.join(silent.address).failure == "the node is stopping"
        assert len(silent.client_ips) == 1


def test_shutting_down_disconnects_waiting_clients(start: StartDaemon) -> None:
    (one,) = free_addresses(1)
    node = start(one)
    node.daemon.set_adversary("silent")
    with connect_client(one) as sock:
        wait_until(lambda: node.daemon.stats().clients == 1, "the caller")
        node.daemon.shut_down()
        in_thread(read_to_end, sock)


def test_a_stream_that_opens_while_the_node_stops_is_closed(start: StartDaemon) -> None:
    (one,) = free_addresses(1)
    asked, go_on, ended = threading.Event(), threading.Event(), threading.Event()

    def behave(conn: Any, peer: FakePeer) -> None:
        conn.recv(100)
        asked.set()
        go_on.wait(WAIT_TIMEOUT_S)
        conn.sendall(b"#word\n")
        conn.settimeout(0.1)
        while not peer.finished.is_set():
            try:
                if not conn.recv(100):
                    ended.set()
                    return
            except TimeoutError:
                conn.sendall(b"\n")  # a heartbeat

    with FakePeer(behave) as peer:
        node = start(one)
        dialling = gevent.spawn(node.daemon.driver.streams.dial, peer.address, b"#stream")
        wait_until(asked.is_set, "the call")
        node.daemon.shut_down()
        go_on.set()
        wait_until(ended.is_set, "its end")
        dialling.get(timeout=WAIT_TIMEOUT_S)


@pytest.fixture
def report_crashes():
    """Provide a function that lets a node report crashes, as in a real process, until the test ends."""
    with ExitStack() as stack:
        yield lambda node: stack.enter_context(node.daemon.supervisor.reporting_crashes())


def test_crash_in_a_round_is_logged_and_stops_the_node(
    start: StartDaemon, report_crashes, monkeypatch: pytest.MonkeyPatch
) -> None:
    (one,) = free_addresses(1)
    node = start(one)
    report_crashes(node)
    monkeypatch.setattr(node.daemon.driver.node, "handle_timer", lambda timer, now: 1 / 0)
    assert node.daemon.stopping.wait(WAIT_TIMEOUT_S)
    assert node.daemon.exit_status == 1
    (crash,) = node.log.named("greenlet_crashed")
    assert "ZeroDivisionError" in str(crash["traceback"])


def test_crash_in_one_pull_is_logged_and_the_node_continues(
    start: StartDaemon, report_crashes, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, other = free_addresses(2)
    node, peer = start(one, other), start(other, one)
    wait_until(lambda: other in node.states() and one in peer.states())
    report_crashes(node)
    monkeypatch.setattr(node.daemon.driver.node, "handle_reply", lambda *_: 1 / 0)
    wait_until(lambda: node.log.named("greenlet_crashed"), "the report")
    monkeypatch.undo()
    assert (node.daemon.exit_status, node.daemon.stopping.is_set()) == (1, False)
    traces = [str(crash["traceback"]).splitlines()[-1] for crash in node.log.named("greenlet_crashed")]
    assert set(traces) == {"ZeroDivisionError: division by zero"}
    peer.daemon.set_state(5)
    wait_until(lambda: node.states()[other] == 5, "news after the crash")


def test_crash_while_replying_is_logged_and_the_node_continues(
    start: StartDaemon, report_crashes, monkeypatch: pytest.MonkeyPatch
) -> None:
    (one,) = free_addresses(1)
    node = start(one)
    report_crashes(node)
    with monkeypatch.context() as broken:
        broken.setattr(node.daemon.driver.node, "reply_to", lambda *args: 1 / 0)
        with connect_client(one) as sock:
            assert in_thread(read_to_end, sock) == b""
    wait_until(lambda: node.daemon.exit_status, "the report")
    (error,) = node.log.named("greenlet_crashed")
    assert "ZeroDivisionError" in str(error["traceback"])
    assert (node.daemon.exit_status, node.daemon.stopping.is_set()) == (1, False)
    with connect_client(one) as sock:
        assert in_thread(read_to_end, sock).startswith(f"{one},".encode())


def test_crash_in_an_event_loop_callback_is_logged(
    start: StartDaemon, report_crashes, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = start(free_addresses(1)[0])
    report_crashes(node)
    gevent.get_hub().loop.run_callback(lambda: 1 / 0)
    wait_until(lambda: node.daemon.exit_status == 1, "the report")
    (error,) = node.log.named("hub_error")
    assert "ZeroDivisionError" in str(error["traceback"])

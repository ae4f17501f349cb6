"""Leaving and rejoining: the leave record, a shutdown within its deadline, and what a snapshot preserves."""

import os
import shutil
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import Mock

import gevent
import pytest

from gossip.core.dissemination import early_leave, leave_offers
from gossip.core.snapshot import PersistedTombstone, Snapshot
from gossip.core.wire.address import Address
from gossip.server import snapshot_store
from gossip.server.driver import driver
from gossip.server.driver.streams import Streams
from gossip.server.snapshot_file import SnapshotStoreError
from gossip.server.snapshot_store import SnapshotStore
from tests.support.daemons import RunningDaemon, StartDaemon
from tests.support.peers import ON_LOOPBACK, FakePeer, free_addresses
from tests.support.polling import wait_until

pytestmark = ON_LOOPBACK


@pytest.fixture(autouse=True)
def saves_soon(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_store, "_SAVE_DELAY_S", 0.05)


@pytest.fixture
def directory(tmp_path: Path) -> str:
    return str(tmp_path / "data")


def on_disk(directory: str, address: Address) -> Snapshot | None:
    """Return what a crash would leave now."""
    copy = f"{directory}-copy"
    store = SnapshotStore(copy, address)
    if (path := Path(directory, store.path.name)).exists():
        shutil.copy(path, copy)
    try:
        return store.load()
    finally:
        store.close()
        shutil.rmtree(copy)


def served_timestamp_ms(node: RunningDaemon) -> int:
    """Return the timestamp of the record that clients see, in milliseconds."""
    return int(node.daemon.driver.node.table.legacy.render().split(b"\n")[1].split()[2])


def members_on_disk(directory: str, address: Address) -> set[Address]:
    saved = on_disk(directory, address)
    return {member.entry.address for member in saved.members} if saved is not None else set()


def blacklist_on_disk(directory: str, address: Address) -> tuple[PersistedTombstone, ...]:
    saved = on_disk(directory, address)
    return saved.tombstones if saved is not None else ()


# Leaving.


@pytest.mark.parametrize("knows_peer", [True, False])
def test_a_node_without_a_stream_delivers_its_leave(start, monkeypatch, knows_peer):
    """The peer has admitted the node. If the node does not know it, the peer's dial is still under way."""
    monkeypatch.setattr(early_leave, "_SILENT_DIAL_S", 60.0)
    monkeypatch.setattr(driver, "_REQUEST_GRACE_S", 60.0)
    monkeypatch.setattr(leave_offers, "_OFFERING_S", 60.0)
    dials = []
    dial = Streams.dial
    monkeypatch.setattr(Streams, "dial", lambda *arguments: dials.append(arguments))
    peer, leaver = (start(address, pull_timeout_s=60.0).daemon for address in free_addresses(2))
    peer.join(leaver.address)
    wait_until(lambda: dials, "the peer's dial")
    if knows_peer:
        leaver.join(peer.address)
    else:
        gevent.spawn(dial, *dials[0])
    leaver.shut_down()
    wait_until(peer.blacklist, "the verdict")
    assert [row.status for row in peer.blacklist()] == ["left"]


@pytest.mark.parametrize("obstacle", ["stopped", "stopping", "silent"])
def test_a_leave_passes_members_that_do_not_accept_it(start, monkeypatch, obstacle):
    """No streams are open, so a survivor learns of the leave only if it gets an offer of its own."""
    monkeypatch.setattr(leave_offers, "_OFFERING_S", 600.0)
    monkeypatch.setattr(Streams, "dial", lambda *_: None)
    leaver, *others = (
        start(each, pull_timeout_s=600.0, shutdown_s=60.0).daemon for each in free_addresses(7)
    )
    obstacles, survivors = others[:3], others[3:]
    for other in others:
        leaver.join(other.address)
        other.join(leaver.address)
    wait_until(lambda: len(leaver.members()) == 7, "the leaver's members")
    wait_until(lambda: all(leaver.address in each.driver.node.table for each in survivors), "its admission")
    offers = leaver.driver.node.leave_offers
    order = [each.address for each in others]
    monkeypatch.setattr(offers, "_rng", Mock(shuffle=lambda peers: peers.sort(key=order.index)))
    leaver.driver.node.early_leave.observe_inbound_stream()
    held = []
    for each in obstacles:
        if obstacle == "stopped":
            each.driver.listeners.stop()
        elif obstacle == "stopping":
            each.stopping.set()
        else:
            monkeypatch.setattr(each.driver.streams, "accept", lambda connection, *_: held.append(connection))
    leaver.shut_down()
    assert not offers.is_pending(time.monotonic())
    for connection in held:
        connection.close()
    for survivor in survivors:
        assert {row.entry.address: row.status for row in survivor.blacklist()}[leaver.address] == "left"


def test_member_announces_its_leave_and_can_rejoin(start: StartDaemon) -> None:
    addresses = free_addresses(4)
    nodes = [start(address, *addresses) for address in addresses]
    wait_until(lambda: all(len(node.states()) == 4 for node in nodes), "four members at all four")
    leaver, *rest = nodes
    wait_until(lambda: all(node.daemon.stats().streams > 2 for node in nodes), "streams to say it on")
    leaver.daemon.shut_down()
    wait_until(
        lambda: all(node.blacklisted() == {leaver.address: "left"} for node in rest), "the news at all"
    )
    # A new node at that address becomes a member again.
    start(leaver.address, state=4)
    wait_until(lambda: all(node.states().get(leaver.address) == 4 for node in rest), "the return")


def test_silent_members_delay_a_stop_by_shutdown_s_at_most_and_all_is_saved(
    start: StartDaemon, directory: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    close = snapshot_store.SnapshotWriter.close

    def close_patiently(writer: snapshot_store.SnapshotWriter, within_s: float) -> None:
        assert 0.2 <= within_s <= 0.8  # the last save keeps its share, but a busy disk may need longer
        close(writer, 60.0)

    monkeypatch.setattr(snapshot_store.SnapshotWriter, "close", close_patiently)
    (one,) = free_addresses(1)
    is_silent: list[bool] = []
    held: list[FakePeer] = []

    def behave(conn: socket.socket, peer: FakePeer) -> None:
        if is_silent:
            held.append(peer)
            peer.hold()
        conn.sendall(f"{peer.address},1630281124,1\n".encode())

    with FakePeer(behave) as first, FakePeer(behave) as second, FakePeer(behave) as third:
        peers = {peer.address for peer in (first, second, third)}
        node = start(one, *peers, pull_timeout_s=600.0, shutdown_s=0.8, data_dir=directory)
        wait_until(lambda: {*node.states()} == {one, *peers}, "three members")
        is_silent.append(True)
        wait_until(lambda: held, "a call that hangs")
        node.daemon.shut_down()
        assert members_on_disk(directory, one) == peers
        assert node.log.rendered[-1][0] == "node_stopped"
        node.daemon.shut_down()
        assert len(node.log.named("node_stopped")) == 1


# Rejoining.


def test_a_restarted_node_rejoins_without_a_join(start: StartDaemon, directory: str) -> None:
    one, other, third = free_addresses(3)
    for end in (RunningDaemon.vanish, RunningDaemon.shut_down):
        own = f"{directory}-{end.__name__}"  # a vanished node may be in the middle of a save
        rest = [start(other, state=2), start(third, other, state=3)]
        node = start(one, other, state=1, data_dir=own)
        wait_until(lambda: members_on_disk(own, one) == {other, third}, "both members on disk")  # noqa: B023
        end(node)
        again = start(one, state=5, data_dir=own)
        assert again.states() == {one: 5, other: 2, third: 3}
        rest[0].daemon.set_state(8)
        wait_until(lambda: again.states().get(other) == 8, "news after the restart")  # noqa: B023
        wait_until(
            lambda: all(one_of.states().get(one) == 5 for one_of in rest),  # noqa: B023
            "the new state at the others",
        )
        for stopped in (*rest, again):
            stopped.vanish()


def test_overrides_persist_until_the_settings_change_them(start: StartDaemon, directory: str) -> None:
    (one,) = free_addresses(1)
    node = start(one, state=1, data_dir=directory)
    node.daemon.set_state(7)
    node.daemon.set_tags({"role": "db"})
    node.daemon.shut_down()
    again = start(one, state=1, data_dir=directory)
    assert (again.states(), again.daemon.members()[0].tags) == ({one: 7}, {"role": "db"})
    again.daemon.shut_down()
    again = start(one, state=2, data_dir=directory)
    assert (again.states(), again.daemon.members()[0].tags) == ({one: 2}, {"role": "db"})


def test_blocks_tombstones_and_history_persist(start: StartDaemon, directory: str) -> None:
    one, blocked, refused, alive = free_addresses(4)
    peer = start(alive)
    start(blocked)
    node = start(one, alive, data_dir=directory)
    wait_until(lambda: alive in node.states())
    assert node.daemon.block(blocked)
    node.daemon.join(refused)
    before = node.blacklisted()
    assert before == {blocked: "blocked", refused: "refused"}
    wait_until(lambda: len(blacklist_on_disk(directory, one)) == 2, "both on disk")
    node.vanish()
    node = start(one, data_dir=directory)
    assert node.blacklisted() == before
    assert node.daemon.join(blocked).failure == "blocked by hand"
    start(refused)
    wait_until(lambda: refused in node.states(), "the retry, and its success")
    assert node.blacklisted() == {blocked: "blocked"}
    assert node.daemon.unblock(blocked)
    node.daemon.shut_down()
    node = start(one, data_dir=directory)
    wait_until(lambda: {blocked, refused, alive} <= {*node.states()}, "the unblocked one among the members")
    assert peer.states()
    assert [each.kind for each in node.daemon.history.entries_for(refused)][:1] == ["joined"]
    assert [each.kind for each in node.daemon.history.entries_for(one)] == [
        "started",
        "restarted",
        "restarted",
    ]


def test_peers_accept_a_node_that_crashed_during_a_burst_of_changes(
    start: StartDaemon, directory: str
) -> None:
    one, other = free_addresses(2)
    peer = start(other)
    for state in (1, 2, 3):
        node = start(one, other, state=state, data_dir=directory)
        wait_until(lambda: peer.states().get(one) == state, "the new life")  # noqa: B023
        for further in range(10):
            node.daemon.set_state(further)
        node.vanish()


def test_own_timestamp_is_monotonic_across_bursts_and_crashes(start: StartDaemon, directory: str) -> None:
    (one,) = free_addresses(1)
    times = []
    for _ in range(3):
        node = start(one, data_dir=directory)
        wait_until(lambda: on_disk(directory, one), "the first save")
        times.append(served_timestamp_ms(node))
        for state in range(1, 10):
            node.daemon.set_state(state)
            times.append(served_timestamp_ms(node))
        node.vanish()
        wait_until(lambda: 1000 * time.time() >= times[-1] + 1, "a moment, which a process needs to start")
    assert times == sorted(set(times))


@contextmanager
def hanging_disk() -> Iterator[None]:
    """Make each save block until the end of the test."""
    sync, is_well = os.fsync, threading.Event()

    def hang(descriptor: int) -> None:
        is_well.wait()
        sync(descriptor)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "fsync", hang)
        try:
            yield
        finally:
            is_well.set()


def test_hanging_disk_delays_no_client_state_change_or_stop(start: StartDaemon, directory: str) -> None:
    one, other = free_addresses(2)
    node, peer = start(one, data_dir=directory, shutdown_s=1.0), start(other, one)
    wait_until(lambda: members_on_disk(directory, one) == {other}, "the first saves")
    with hanging_disk():
        last = [node.daemon.set_state(state) for state in (1, 2, 3)][-1]
        wait_until(lambda: peer.states().get(one) == 3, "the last state, once the clock has caught up")
        assert time.time() >= last.timestamp
        node.daemon.shut_down()
        assert [str(failed["reason"])[:10] for failed in node.log.named("snapshot_failed")] == ["timed out "]
    assert node.daemon._snapshot_writer is not None
    node.daemon._snapshot_writer.abandon()  # it holds the lock until the process ends


def test_restarts_in_quick_succession_do_not_drive_the_own_timestamp_ahead(
    start: StartDaemon, directory: str
) -> None:
    (one,) = free_addresses(1)
    for _ in range(10):
        node = start(one, data_dir=directory)
        own = node.daemon.members()[0].entry
        wait_until(lambda: on_disk(directory, one), "a save")
        node.vanish()
    assert own.timestamp <= time.time() + 1


@pytest.mark.parametrize(
    "damage", [b"", b"\0" * 99, b'{"format":"gossipd snapshot","version":2,"sha256":""}\n']
)
def test_damaged_snapshot_is_logged_and_set_aside_and_the_node_starts(
    start: StartDaemon, directory: str, damage: bytes
) -> None:
    one, other = free_addresses(2)
    start(other)
    node = start(one, other, data_dir=directory)
    wait_until(lambda: members_on_disk(directory, one) == {other}, "the member on disk")
    node.daemon.shut_down()
    (path,) = Path(directory).glob("*.json")
    for number in (1, 2):
        path.write_bytes(damage)
        node = start(one, other, data_dir=directory)
        (served_timestamp_ms,) = node.log.named("snapshot_damaged")
        assert served_timestamp_ms["path"] == str(path)
        assert served_timestamp_ms["set_aside"] == str(path.with_suffix(f".damaged-{number}"))
        wait_until(lambda: members_on_disk(directory, one) == {other}, "the member on disk again")
        node.daemon.shut_down()
    assert [aside.read_bytes() for aside in Path(directory).glob("*.damaged-*")] == [damage, damage]


# The data directory's lock.


def test_second_node_on_the_same_directory_and_address_is_refused(start: StartDaemon, directory: str) -> None:
    one, other = free_addresses(2)
    node = start(one, data_dir=directory)
    with pytest.raises(SnapshotStoreError, match="in use by another process"):
        RunningDaemon(one, data_dir=directory)
    start(other, data_dir=directory)
    node.daemon.shut_down()
    node = start(one, data_dir=directory)
    assert other not in node.states()


def test_failed_start_releases_the_directory_unchanged(start: StartDaemon, directory: str) -> None:
    one, other = free_addresses(2)
    start(other)
    node = start(one, other, data_dir=directory)
    wait_until(lambda: members_on_disk(directory, one) == {other}, "the member on disk")
    node.vanish()
    saved = on_disk(directory, one)
    holder = start(one)
    with pytest.raises(OSError, match="in use"):
        RunningDaemon(one, data_dir=directory)
    assert on_disk(directory, one) == saved
    holder.daemon.shut_down()

    (path,) = Path(directory).glob("*.json")
    path.unlink()
    path.mkdir()
    with pytest.raises(SnapshotStoreError, match="cannot be read"):
        RunningDaemon(one, data_dir=directory)
    path.rmdir()
    start(one, data_dir=directory)

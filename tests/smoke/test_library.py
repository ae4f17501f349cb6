"""A program's own node: its address, its log and its lifetime."""

import asyncio
import gc
import json
import math
import socket
import subprocess
import sys
import threading
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import gossip.aio
from gossip import Cluster, MemberJoined, MemberLeft, MemberUpdated, NodeFailed, Refused, TooFew
from gossip.client.addresses import reserve_address
from gossip.client.process import NodeProcess, start_log_forwarding
from gossip.common.addressing import own_address
from gossip.testing import World
from tests.support.library import next_event_about, patient_joins, run_async_in_thread
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S, HOST, ROOT, free_ports


@pytest.fixture(scope="module", autouse=True)
def patient() -> Iterator[None]:
    with patient_joins():
        yield


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(name="web-1", tags={"role": "cache"}) as made:
        yield made


# Parsing the address.


def test_the_listen_address_is_normalized_as_in_the_node() -> None:
    (port,) = free_ports(1)
    assert NodeProcess({"node": {"listen": f"localhost:{port}"}}).address == f"127.0.0.1:{port}"


# Lifetime.


def test_a_garbage_collected_cluster_leaves(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    events = cluster.events()
    for _ in range(2):  # like re-running a notebook cell
        guest = Cluster(cluster.address)
    guest_events = guest.events()  # holds its Cluster
    address = guest.address
    del guest
    gc.collect()
    first = next(event for event in events if isinstance(event, MemberLeft))
    assert first.member.address != address
    wait_until(lambda: len(caplog.messages) > 0, "the warning")
    assert f"{first.member.address} is leaving because its Cluster was garbage-collected" in caplog.messages
    assert address in {member.address for member in cluster.members()}
    del guest_events
    gc.collect()
    assert next_event_about(events, address, MemberLeft)


def test_asyncio_does_not_use_the_default_executor(cluster: Cluster) -> None:
    is_over = threading.Event()

    async def main() -> None:
        loop = asyncio.get_running_loop()
        loop.set_default_executor(ThreadPoolExecutor(1))
        busy = asyncio.create_task(asyncio.to_thread(is_over.wait))
        async with gossip.aio.Cluster.attach(cluster.address) as guest:
            await guest.set_state(3)
            assert guest.me.state == 3
        is_over.set()
        await busy

    run_async_in_thread(main())


def test_close_does_not_mask_a_failed_start(cluster: Cluster) -> None:
    async def main() -> None:
        guest = gossip.aio.Cluster(listen=cluster.address)
        try:
            await guest.start()
        finally:
            await guest.close()

    with pytest.raises(NodeFailed, match=r"the port is in use; .* choose another with listen=$"):
        run_async_in_thread(main())


# Choosing the address, and starting.


def test_several_workers_share_a_range_of_ports_and_one_join(caplog: pytest.LogCaptureFixture) -> None:
    first = free_ports(4)[0]
    listen, join = f"{HOST}:{first}-{first + 2}", f"{HOST}:{first}"
    taken = reserve_address(f"{HOST}:{first + 1}")  # as if another program's node were just starting there
    assert taken is not None
    with taken, Cluster(join, listen=listen) as one, Cluster(join, listen=listen) as other:
        assert not [text for text in caplog.messages if "alone" in text]  # the first one waits for nobody
        assert [one.address, other.address] == [f"{HOST}:{first}", f"{HOST}:{first + 2}"]
        taken.close()
        assert len(one.wait_for(2)) == 2
        with Cluster(f"{HOST}:{first}-{first + 1}", listen=listen) as third:
            assert third.address == f"{HOST}:{first + 1}"
            with pytest.raises(NodeFailed, match="all of these ports are in use"):
                Cluster(listen=listen)
    with pytest.raises(NodeFailed, match="expected the first and the last port, such as 127"):
        Cluster(listen=f"{HOST}:{first}-1")


def test_wait_false_starts_the_node_in_the_background(cluster: Cluster) -> None:
    with Cluster(cluster.address, name="slow", tags={"role": "db"}, wait=False) as guest:
        events = guest.events()
        assert guest.members(role="db") == [guest.me]
        assert (guest.me.name, guest.me.health) == ("slow", "suspect")
        expected = {(MemberUpdated, guest.address), (MemberJoined, cluster.address)}  # in any order
        while expected:
            event = events.take(DEADLINE_S)
            assert isinstance(event, MemberUpdated | MemberJoined), expected
            expected.discard((type(event), event.member.address))
        assert guest.me.health == "ok"
        guest.set_state(4)
        assert guest.me.state == 4
    failing = Cluster(listen=cluster.address, wait=False)
    with pytest.raises(NodeFailed, match="the port is in use"):
        failing.set_state(4)
    with pytest.raises(NodeFailed, match="the port is in use"):
        failing.members()
    assert "the port is in use" in repr(failing)
    Cluster(wait=False).close()


def test_a_hanging_resolver_does_not_block_the_start(monkeypatch: pytest.MonkeyPatch) -> None:
    may_answer, answered = threading.Event(), list[bool]()

    def own_ip(peers: Iterable[str]) -> str:
        if "db.invalid:5001" in peers:
            answered.append(may_answer.wait(DEADLINE_S))
        return "127.0.0.1"

    monkeypatch.setattr(own_address, "find_source_ip", own_ip)
    with Cluster("db.invalid:5001", wait=False) as cluster:
        assert cluster.members() == [cluster.me] and not answered
    may_answer.set()


# The node's log, and arguments.


def test_node_warnings_reach_the_python_logger(caplog: pytest.LogCaptureFixture) -> None:
    with Cluster("no-such-name.invalid:5001", join_s=0.01) as alone:
        warning = f"{alone.address}: cannot join through no-such-name.invalid:5001 ("
        wait_until(lambda: any(text.startswith(warning) for text in caplog.messages), "the warning")
    assert all(record.name == "gossip" for record in caplog.records)


def test_repeated_warnings_are_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    ours, theirs = socket.socketpair()
    line = b'{"ts": "%d", "level": "warning", "event": "join_failed", "node": "n", "name": "%s"}\n'
    with theirs:
        theirs.sendall(b"".join(line % each for each in ((1, b"a"), (2, b"b"), (3, b"a"))) + b"Killed\n")
    start_log_forwarding(ours)
    wait_until(lambda: "Killed" in caplog.messages, "the last line")
    assert caplog.messages == ["n: join failed: name a", "n: join failed: name b", "Killed"]


@pytest.mark.parametrize(
    ("fields", "predicate"),
    [
        ({"failing": {"web": "HTTP 503"}}, "is failing health check web (HTTP 503)"),
        ({"drained": "new\ndisk"}, "is drained: new\\ndisk"),
        ({"drained": "", "failing": {"web": ""}}, "is drained; is failing health check web"),
        ({"starting": {"web": ""}}, "is starting, and has not passed health check web"),
        ({"why": "disk full"}, "is unhealthy: disk full"),
        ({"event": "member_unsteady", "changes": 3}, "is flapping: its status changed 3 times in 5 minutes"),
    ],
)
def test_a_warning_about_a_member_is_a_sentence(fields, predicate, caplog: pytest.LogCaptureFixture) -> None:
    event = {"level": "warning", "event": "member_ill", "node": "n", "member": "10.0.0.5:1", "name": "web-1"}
    ours, theirs = socket.socketpair()
    with theirs:
        theirs.sendall(json.dumps(event | fields).encode() + b"\nKilled\n")
    start_log_forwarding(ours)
    wait_until(lambda: "Killed" in caplog.messages, "the last line")
    assert f"n: web-1 (10.0.0.5:1) {predicate}" in caplog.messages


@pytest.mark.parametrize(
    ("fields", "sentence"),
    [
        (
            {"event": "join_failed", "name": "seed:1", "reason": "refused"},
            "cannot join through seed:1 (refused); the node keeps trying",
        ),
        (
            {"event": "key_exposed", "path": "/s", "mend": "chmod o-rwx /s"},
            "every user of this host can read /s; run `chmod o-rwx /s`",
        ),
        ({"event": "config_warning", "reason": "checks.web: a typo"}, "checks.web: a typo"),
    ],
)
def test_a_warning_at_the_start_is_a_sentence(fields, sentence, caplog: pytest.LogCaptureFixture) -> None:
    ours, theirs = socket.socketpair()
    with theirs:
        theirs.sendall(json.dumps({"level": "warning", "node": "n", **fields}).encode() + b"\nKilled\n")
    start_log_forwarding(ours)
    wait_until(lambda: "Killed" in caplog.messages, "the last line")
    assert f"n: {sentence}" in caplog.messages


def test_a_flood_of_different_warnings_is_not_all_remembered(caplog: pytest.LogCaptureFixture) -> None:
    ours, theirs = socket.socketpair()
    line = b'{"level": "warning", "event": "join_failed", "node": "n", "name": "%d"}\n'
    start_log_forwarding(ours)
    with theirs:
        theirs.sendall(b"".join(line % number for number in (*range(1000), 999, 0)) + b"Killed\n")
    wait_until(lambda: "Killed" in caplog.messages, "the last line")
    assert caplog.messages[999:] == ["n: join failed: name 999", "n: join failed: name 0", "Killed"]


def test_the_console_format_does_not_garble_the_forwarded_log(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level("INFO", "gossip"), Cluster(settings={"log": {"format": "console"}}):
        wait_until(lambda: any(": listener started" in text for text in caplog.messages), "a readable line")
    assert "ERROR" not in {record.levelname for record in caplog.records}


def test_a_name_with_an_equals_sign_sets_nothing_else(cluster: Cluster) -> None:
    wrong = {"role=x": "db"}
    before = cluster.me.tags
    for use in (cluster.set_tags, lambda **tags: cluster.send_event("x", **tags), cluster.ask):
        with pytest.raises(Refused, match="a tag name can't contain ="):
            use(*(["load"] if use == cluster.ask else []), **wrong)
    with pytest.raises(Refused, match="a tag name can't contain ="):
        Cluster(tags=wrong)
    with pytest.raises(NodeFailed, match=r"unknown setting; did you mean node\.name"):
        Cluster(settings={"node": {"name=x": "y"}})
    cluster.set_tags(**{"--json": "1"})
    assert cluster.me.tags == {**before, "--json": "1"}
    cluster.set_tags(**{"--json": None})


def test_infinite_and_negative_timeouts_are_accepted(cluster: Cluster) -> None:
    events = cluster.events(role="cache")
    cluster.send_event("hello")
    assert events.take(math.inf) and events.take(-1) is None
    assert cluster.wait_for(1, timeout_s=math.inf, role="cache") == [cluster.me]
    (answer,) = cluster.ask("load", timeout_s=math.inf, role="cache")
    assert answer.problem == "it has no hook for load"
    with pytest.raises(TooFew, match=r"found 0 of 1 members with role=nobody after 0\.01 s"):
        cluster.wait_for(1, role="nobody", timeout_s=0.01)


def test_repr_shows_address_and_member_count() -> None:
    world = World()
    one = world.join()
    assert repr(one) == "<Cluster 10.0.0.1:5001, 1 member>"
    with world.join() as other:
        assert repr(one) == "<Cluster 10.0.0.1:5001, 2 members>"
    assert repr(other) == "<Cluster 10.0.0.2:5001: this Cluster is closed; create a new one>"
    assert repr(gossip.aio.Cluster()) == "<Cluster, not started>"


PATCHED = """
from gevent import monkey
monkey.patch_all(thread=False)
import sys
from gossip import Cluster
with Cluster.attach(sys.argv[1]) as cluster:
    events = cluster.events()
    for number in range(9):
        cluster.send_event(str(number))
        assert events.take(60).name == str(number)
    print("all came")
"""


def test_gevent_without_patched_threads_works(cluster: Cluster) -> None:
    run = subprocess.run(
        [sys.executable, "-c", PATCHED, cluster.address], cwd=ROOT, capture_output=True, text=True
    )
    assert (run.stdout, run.stderr) == ("all came\n", "")

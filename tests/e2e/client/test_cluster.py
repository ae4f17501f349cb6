"""The library with real programs and real nodes, including the examples in the manual and the docstrings."""

import asyncio
import doctest
import os
import pickle
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from msgspec import structs

import gossip.aio
from gossip import (
    Cluster,
    EventsLost,
    MemberDead,
    MemberJoined,
    MemberLeft,
    MemberUpdated,
    NodeFailed,
    NodeGone,
    NoMember,
    Refused,
)
from gossip.client import cluster as cluster_module
from gossip.client import members as members_module
from gossip.client import process as node_process
from gossip.client.event_queue import Events
from gossip.client.feed import Feed
from gossip.common.config.secret_file import format_secrets, generate_secret
from gossip.core.events import KeyChanged, OwnStateSet
from tests.support.control_socket import ControlFactory, ControlFixture
from tests.support.fake_node import OWN, PEER
from tests.support.hosts.network import find_skip_reason
from tests.support.launch import PORTABLE
from tests.support.library import (
    FAST_DETECTION,
    call_in_thread,
    next_event_about,
    patient_joins,
    run_async_in_thread,
)
from tests.support.plugins.missing_packages import require_module
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S, HOST, ROOT, RUNTIME, free_ports

PYTHONPATH = os.pathsep.join([*PORTABLE.values(), str(ROOT)])
ENVIRONMENT = {**os.environ, "PYTHONPATH": PYTHONPATH}


@pytest.fixture(scope="module", autouse=True)
def own_sockets() -> Iterator[None]:
    with patient_joins():
        yield


@pytest.fixture(scope="module")
def running() -> Iterator[Cluster]:
    with Cluster(name="web-1", tags={"role": "cache"}, settings=FAST_DETECTION) as cluster:
        yield cluster


@pytest.fixture
def cluster(running: Cluster) -> Cluster:
    running.set_state(0)
    running.set_tags(zone=None)
    return running


@pytest.fixture(scope="module")
def tolerant() -> Iterator[Cluster]:
    """A Cluster with a long probe timeout, so that a busy host causes no false suspicions."""
    with Cluster(name="web-1", settings={"suspicion": {"first_answer_s": 10}}) as cluster:
        yield cluster


def programs(page: str) -> list[str]:
    """Return the programs in a page that use the library or the control socket."""
    blocks = re.findall(r"(?:^    .*\n|^\n)+", (ROOT / page).read_text("utf-8"), re.MULTILINE)
    texts = (re.sub("^    ", "", block, flags=re.MULTILINE).strip("\n") for block in blocks)
    return [text for text in texts if text.startswith("import ")]


class Program:
    """A Python program in a subprocess, with its output in a file."""

    def __init__(self, directory: Path, text: str, *args: str) -> None:
        self._output = directory / f"{len(list(directory.iterdir()))}.txt"
        with self._output.open("wb") as output:
            command = [sys.executable, "-c", text, *args]
            self.popen = subprocess.Popen(command, stdout=output, stderr=output, env=ENVIRONMENT)

    @property
    def printed(self) -> str:
        return self._output.read_text()

    def wait_for(self, text: str) -> str:
        """Wait for a text, and return the first word of what was printed."""
        wait_until(lambda: text in self.printed, lambda: f"{text!r} in {self.printed}")
        return self.printed.split()[0]

    def end(self) -> None:
        self.popen.kill()
        self.popen.wait()


# The examples in the documentation.


@pytest.mark.portable
def test_the_manuals_programs_see_each_other_and_detect_a_kill(tmp_path: Path) -> None:
    blocking, asynchronous, *_ = programs("docs/LIBRARY.md")
    first = Program(tmp_path, blocking)
    started = [first]
    try:
        address = first.wait_for("is one of 1")
        for text in (asynchronous, blocking):
            started.append(Program(tmp_path, text, address))
            newest = started[-1].wait_for("is one of")
            for program in started[:-1]:  # a node reports the death only of a member that it has verified
                program.wait_for(f"MemberJoined(member=Member(address='{newest}'")
        started.pop().end()
        for program in started:
            program.wait_for(f"MemberDead(member=Member(address='{newest}'")
    finally:
        for program in started:
            program.end()


@pytest.mark.portable
def test_every_example_in_a_docstring_is_true(cluster: Cluster) -> None:
    for module in (cluster_module, members_module, gossip.aio):
        found = call_in_thread(doctest.testmod, module, extraglobs={"cluster": cluster})
        assert found.attempted and not found.failed


def test_every_example_of_the_library_page_is_true(cluster: Cluster) -> None:
    page = str(ROOT / "docs" / "LIBRARY.md")
    found = call_in_thread(doctest.testfile, page, module_relative=False, globs={"cluster": cluster})
    assert found.attempted and not found.failed


def test_a_client_written_from_the_protocol_alone_knows_the_members(cluster: Cluster, tmp_path: Path) -> None:
    (text,) = programs("docs/CONTROL.md")
    assert "gossip" not in text and len(text.splitlines()) < 40
    name = cluster.address.replace(":", "_")
    client = Program(tmp_path, text, f"{RUNTIME.name}/gossipd/{name}.sock")
    try:
        client.wait_for(f"{cluster.address}=0\n")
        cluster.set_state(8)
        client.wait_for(f"{cluster.address}=8\n")
    finally:
        client.end()


# Members and owners.


@contextmanager
def following(served: ControlFixture) -> Iterator[Feed]:
    """Yield a Feed that follows a served fake node and has finished its first sync."""
    feed = Feed(str(served.path), str(OWN), None)
    feed.start()
    try:
        wait_until(feed.is_settled.is_set)
        yield feed
    finally:
        feed.close()


def test_the_replica_resyncs_after_lost_events(serve: ControlFactory) -> None:
    served = serve()
    with following(served) as feed:
        assert feed.replica.snapshot.members[str(PEER)].state == 1
        feed.subscribe(events := Events())
        (peer,) = served.console.others
        served.console.others = [structs.replace(peer, state=9)]
        for _ in range(300):  # overflows the subscriber's queue, without mentioning the peer
            served.server.publish(OwnStateSet(3, 3, 1_630_281_124))
        wait_until(lambda: feed.replica.snapshot.members[str(PEER)].state == 9)
        lost, updated = events.take(DEADLINE_S), events.take(DEADLINE_S)
        assert isinstance(lost, EventsLost) and lost.count > 0
        assert isinstance(updated, MemberUpdated) and updated.member.state == 9


def test_a_key_change_is_reported_as_death_and_join(serve: ControlFactory) -> None:
    served = serve()
    with following(served) as feed:
        member = feed.replica.snapshot.members[str(PEER)]
        feed.subscribe(events := Events())
        served.server.publish(KeyChanged(PEER))
        received: list[object] = []
        wait_until(lambda: len(received) == 2 or received.extend(filter(None, [events.take(0)])))
        died, came = received
        assert died == MemberDead(replace(member, health="dead"), "restarted")
        assert came == MemberJoined(member)


def test_a_failed_join_logs_a_warning_and_continues(caplog: pytest.LogCaptureFixture) -> None:
    with Cluster("127.0.0.1:1", join_s=0.1) as alone:
        assert len(alone.members()) == 1
    warnings = [message for message in caplog.messages if "is continuing without peers" in message]
    assert len(warnings) == 1 and warnings[0].startswith(
        f"{alone.address} is continuing without peers: the node knows no other member"
    )


def test_a_cancelled_start_releases_its_port() -> None:
    where = f"127.0.0.1:{free_ports(1)[0]}"

    async def main() -> None:
        cluster = gossip.aio.Cluster("127.0.0.1:1", listen=where, join_s=600)
        starting = asyncio.ensure_future(cluster.__aenter__())
        while cluster._opened is None and not starting.done():
            await asyncio.sleep(0.01)
        starting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await starting

    run_async_in_thread(main())
    Cluster(listen=where).close()


def test_waiting_for_an_overwritten_change_times_out(cluster: Cluster) -> None:
    done = threading.Event()

    def chat() -> None:
        for _ in range(50):
            if done.wait(0.2):
                return
            cluster.send_event("noise")

    others = threading.Thread(target=chat)
    others.start()
    cluster._update_own_member(lambda me: False, "state", "3")  # as if another thread overwrote the change
    is_in_time = others.is_alive()
    done.set()
    others.join()
    assert is_in_time


def test_states_and_tags_may_be_of_other_types(cluster: Cluster) -> None:
    cluster.set_state("3")
    cluster.set_tags(zone=5)
    assert cluster.members(zone=5) == [cluster.me]
    assert cluster.me.state == 3


# Errors.


def test_each_usage_error_has_a_clear_message(cluster: Cluster) -> None:
    with pytest.raises(NodeFailed, match=f"{cluster.address} didn't start: .* port is in use"):
        Cluster(listen=cluster.address)
    with pytest.raises(NodeFailed, match="expected ip:port, such as"):
        Cluster(listen=5001)
    with pytest.raises(NodeFailed, match=r"unknown section; did you mean gossip\.interval_s"):
        Cluster(settings={"interval_s": 1.0})
    with pytest.raises(NodeFailed, match="a Cluster needs that socket"):
        Cluster(settings={"control": {"socket": ""}})
    with pytest.raises(TypeError, match=f"Cluster.attach\\('{cluster.address}'\\) in that one"):
        pickle.dumps(cluster)
    with pytest.raises(NodeGone, match="not started; use `async with"):
        gossip.aio.Cluster().members()
    with pytest.raises(
        NodeFailed, match=r"\"intervall\": 1}}: unknown setting; did you mean gossip\.interval_s"
    ):
        Cluster(settings={"gossip": {"intervall": 1}})
    with pytest.raises(NodeGone, match="no node is listening there"):
        Cluster.attach("127.0.0.1:1")
    with pytest.raises(NoMember, match="no live member has role=db"):
        cluster.owner("key", role="db")
    with pytest.raises(Refused, match="isn't valid UTF-8"):
        cluster.set_tags(role="not Unicode: \udce9")
    with pytest.raises(Refused, match="no member has role=db"):
        cluster.ask("load", role="db")


READ_ONLY = """
for each in /tmp /var/tmp; do
    options=$(findmnt --noheadings --output VFS-OPTIONS --target $each)  # a user may take none of them away
    mount --rbind $each $each
    mount -o "remount,bind,ro${options#r?}" $each
done
mount -t tmpfs -o ro tmpfs /run  # hides the service, if the user runs one
mount -t tmpfs tmpfs /dev/shm; cd /proc; unset TMPDIR XDG_RUNTIME_DIR GOSSIPD_SOCKET_DIR; exec "$@"
"""


def test_a_read_only_container_needs_no_temporary_directory() -> None:
    if reason := find_skip_reason():
        pytest.skip(reason)
    program = "from gossip import Cluster\nwith Cluster() as cluster: print(cluster.me.address)"
    entering = ["unshare", "--map-root-user", "--mount", "sh", "-ec", READ_ONLY, "sh"]
    command = [*entering, sys.executable, "-c", program]
    done = subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, timeout=60)
    assert done.stdout.startswith(HOST), done.stderr


def test_an_unusable_control_socket_fails_the_start() -> None:
    with pytest.raises(
        NodeFailed, match=r"didn't start: control\.socket.*/proc/sys/c.*(cannot|can't) listen"
    ):
        Cluster(settings={"control": {"socket": "/proc/sys/c"}})


def test_a_start_that_is_interrupted_leaves_no_node(cluster: Cluster) -> None:
    where = f"127.0.0.1:{free_ports(1)[0]}"
    with pytest.raises(TypeError):  # while it waits for the others, as Ctrl-C would
        Cluster("127.0.0.1:1", listen=where, join_s="2")
    with pytest.raises(NodeGone, match="no node is listening there"):
        Cluster.attach(where)


def test_a_cancelled_start_is_closed_when_it_completes(cluster: Cluster) -> None:
    began, cancelled, opened = threading.Event(), threading.Event(), list[Cluster]()

    def open_slowly() -> Cluster:
        began.set()
        cancelled.wait(DEADLINE_S)
        opened.append(Cluster.attach(cluster.address))
        return opened[0]

    async def give_up() -> None:
        guest = gossip.aio.Cluster()
        guest._open = open_slowly
        entering = asyncio.create_task(guest.__aenter__())
        await asyncio.to_thread(began.wait, DEADLINE_S)
        entering.cancel()
        await asyncio.wait([entering])
        cancelled.set()

    run_async_in_thread(give_up())
    wait_until(lambda: bool(opened) and opened[0].session.is_closed, "the end of what was opened")


# Programs that pause, fork and exit.


def test_a_frozen_program_is_not_declared_dead(cluster: Cluster, tmp_path: Path) -> None:
    text = f"""
import sys, time
from gossip import Cluster
with Cluster(sys.argv[1], settings={FAST_DETECTION}) as cluster:
    print(cluster.address, cluster.session.process.pid, flush=True)
    time.sleep({DEADLINE_S})
"""
    events = cluster.events()
    program = Program(tmp_path, text, cluster.address)
    try:
        address, node = program.wait_for("\n"), int(program.printed.split()[1])
        joined = next_event_about(events, address, MemberJoined)
        assert joined is not None
        program.popen.send_signal(signal.SIGSTOP)
        assert (
            cluster.ask("load", to=joined.member, timeout_s=DEADLINE_S).problem == "it has no hook for load"
        )
        assert next_event_about(events, address, MemberDead, timeout_s=1.0) is None
        os.kill(node, signal.SIGSTOP)  # a frozen node, in contrast, is detected
        suspected = next_event_about(events, address, MemberUpdated)
        assert suspected is not None and suspected.member.health == "suspect"
        os.kill(node, signal.SIGCONT)
        cleared = next_event_about(events, address, MemberUpdated)
        assert cleared is not None and cleared.member.health == "ok"
    finally:
        program.end()
    assert next_event_about(events, address, MemberDead)


FORKING = """
import os, signal, sys, time
from gossip import Cluster, NodeGone
from gossip.client.process import NodeProcess
connect = NodeProcess._connect
def fork_and_connect(*args):  # as if another thread forked while the node starts
    global other
    other = os.fork()
    if not other:
        time.sleep(90)
        os._exit(0)
    return connect(*args)
NodeProcess._connect = fork_and_connect
cluster = Cluster(sys.argv[1])
before = cluster.events()
if os.fork():
    while cluster.me.state != 4: before.take()
    os.kill(os.getpid(), signal.SIGKILL)
from gevent import monkey; monkey.patch_all()  # as gunicorn does with --preload and gevent's workers
import gevent
beats = []
def beat():
    while True:
        beats.append(1)
        gevent.sleep(0.01)
gevent.spawn(beat)
try:
    list(before)
except NodeGone as error:
    assert "call events() again" in str(error)
else:
    sys.exit("events from before the fork ended without a word")
events = cluster.events()
cluster.send_event("hello")
assert next(events).name == "hello"
known = len(cluster.members())
early = events.take(0.5)
assert early is None and len(beats) > 5, (early, beats)
cluster.set_state(4)
assert next(events).member.state == 4
try:
    while True: next(events)
except NodeGone as error:
    print(known, error, flush=True)
os.kill(other, signal.SIGKILL)
"""


def test_a_forked_child_works_and_does_not_keep_the_node_alive(cluster: Cluster, tmp_path: Path) -> None:
    program = Program(tmp_path, FORKING, cluster.address)
    try:
        program.wait_for("has stopped; create a new Cluster")
        assert "2 the node at " in program.printed  # Python warns of the fork first
    finally:
        program.end()


WORKERS = """
import ctypes, os, sys
from gossip import Cluster, NodeGone
cluster = Cluster(sys.argv[1])
before = cluster.events()
for state, fork in (2, os.fork), (4, ctypes.PyDLL(None).fork):  # uWSGI forks in C, without Python's hooks
    reading, writing = os.pipe()
    if not fork():
        os.read(reading, 1)
        print("first", cluster.me.state, cluster.owner("key", zone=state).state, flush=True)
        try:
            before.take()
        except NodeGone as error:
            print(error, flush=True)
        events = cluster.events()
        cluster.set_state(state + 1)
        print("then", next(events).member.state, cluster.me.state, flush=True)
        with cluster:
            sys.exit()
    cluster.set_state(state)
    cluster.set_tags(zone=state)
    os.write(writing, b"now")
    print("its end was", os.wait()[1], "and the node is", cluster.me.health, cluster.me.state, flush=True)
"""


def test_forked_workers_see_current_members_and_do_not_stop_the_node(
    cluster: Cluster, tmp_path: Path
) -> None:
    program = Program(tmp_path, WORKERS, cluster.address)
    try:
        program.popen.wait(DEADLINE_S)
        lines = [line for line in program.printed.splitlines() if "fork()" not in line]  # Python's warning
        for state in (2, 4):
            assert lines[:4] == [
                f"first {state} {state}",
                "this event stream does not survive a fork; call events() again",
                f"then {state + 1} {state + 1}",
                f"its end was 0 and the node is ok {state + 1}",
            ]
            del lines[:4]
        assert not lines
    finally:
        program.end()


STOPPED = """
import sys, time
from gossip import Cluster
cluster = Cluster(sys.argv[1], name=sys.argv[2])
time.sleep(600)
"""
SERVED = """
import asyncio, sys
import uvicorn
import gossip.aio
from gossip import Cluster
class Server(uvicorn.Server):
    async def startup(self, sockets=None):  # as an application that it loads
        self.cluster = Cluster(sys.argv[1], name=sys.argv[2])
        await super().startup(sockets)
async def main():
    async with gossip.aio.Cluster(sys.argv[1], name=sys.argv[2]):
        await Server(uvicorn.Config(None, port=0, lifespan="off")).serve()
asyncio.run(main())
"""


@pytest.mark.parametrize(("text", "nodes"), [(STOPPED, 1), (SERVED, 2)], ids=["alone", "uvicorn"])
def test_sigterm_makes_the_node_leave_and_then_ends_the_program(
    tolerant: Cluster, tmp_path: Path, text: str, nodes: int
) -> None:
    if text is SERVED:
        require_module("uvicorn")
    program = Program(tmp_path, text, tolerant.address, name := f"stopped-{nodes}")
    try:
        events = tolerant.events()
        wait_until(
            lambda: sum(each.name == name for each in tolerant.members()) == nodes, lambda: program.printed
        )
        program.popen.terminate()
        assert program.popen.wait(DEADLINE_S) == -signal.SIGTERM
        ends = (each for each in events if isinstance(each, MemberLeft | MemberDead))
        own = (type(end) for end in ends if end.member.name == name)  # one of another test may die late
        assert [next(own) for _ in range(nodes)] == nodes * [MemberLeft]
    finally:
        program.end()


WORKER = """
import multiprocessing, sys
from gossip import Cluster
def work():
    global cluster
    cluster = Cluster(sys.argv[1])
    events = cluster.events()
    print(cluster.address, "is here", flush=True)
    while getattr(next(events), "name", "") != "bye": pass
multiprocessing.get_context("fork").Process(target=work).start()
"""


def test_a_worker_that_exits_without_closing_leaves_gracefully(tolerant: Cluster, tmp_path: Path) -> None:
    events = tolerant.events()
    program = Program(tmp_path, WORKER, tolerant.address)
    try:
        address = program.wait_for("is here")
        assert next_event_about(events, address, MemberJoined)
        tolerant.send_event("bye")
        assert next_event_about(events, address, MemberLeft)
    finally:
        program.end()


def test_an_attached_node_may_restart(cluster: Cluster) -> None:
    where = f"127.0.0.1:{free_ports(1)[0]}"
    with Cluster(cluster.address, listen=where), Cluster.attach(where) as attached:
        assert len(attached.members()) == 2
        events = attached.events()
        other = Cluster.attach(where)
        other.leave()
        with pytest.raises(NodeGone, match=r"no node is listening there|lost the connection to"):
            attached.set_state(1)
        assert len(attached.members()) == 2
        suspected = events.take(DEADLINE_S)
        assert isinstance(suspected, MemberUpdated) and suspected.member == attached.me
        assert attached.me.health == "suspect"
        with Cluster(cluster.address, listen=where, state=6):
            assert events.take(DEADLINE_S) == EventsLost(0)
            changed = events.take(DEADLINE_S)
            assert isinstance(changed, MemberUpdated) and changed.member.state == 6
            assert attached.me.health == "ok"
            assert {member.address for member in attached.members()} == {where, cluster.address}
    for closed in (attached, other):
        with pytest.raises(NodeGone, match="this Cluster is closed"):
            closed.members()


def test_programs_join_with_a_secret_and_an_unreadable_secret_fails(tmp_path: Path) -> None:
    secret = tmp_path / "cluster.secret"
    secret.write_text(format_secrets([generate_secret()]))
    listen = f"{HOST}:{free_ports(1)[0]}"
    with Cluster(listen=listen, secret=secret) as first, Cluster(listen, secret=str(secret)) as second:
        both = {first.address, second.address}
        assert (
            both == {one.address for one in first.wait_for(2)} == {one.address for one in second.wait_for(2)}
        )
    with pytest.raises(NodeFailed, match=r'secret = "nowhere": cannot be read'):
        Cluster(secret="nowhere")


def test_a_closed_cluster_is_reported_as_left(tolerant: Cluster) -> None:
    events = tolerant.events()
    with Cluster(tolerant.address) as guest:
        assert next_event_about(events, guest.address, MemberJoined)
    assert next_event_about(events, guest.address, MemberLeft)


def test_importing_gossip_is_cheap() -> None:
    text = """
import sys
import gossip
print(*(name for name in sys.modules if name.startswith("gossip")))
gossip.Cluster
print(*sys.modules)
"""
    env = {**ENVIRONMENT}
    env.pop("COVERAGE_PROCESS_CONFIG", None)  # `make coverage` would import gevent
    run = subprocess.run([sys.executable, "-c", text], env=env, capture_output=True, text=True, check=True)
    at_first, imported = map(str.split, run.stdout.splitlines())
    assert at_first == ["gossip"]
    assert not {"gevent", "prompt_toolkit", "msgspec", "structlog", "asyncio"} & set(imported)


def test_a_program_that_ends_does_not_wait_for_ever_for_a_node_that_hangs(monkeypatch):
    monkeypatch.setattr(node_process, "_running", set())  # without the nodes of this module's fixtures
    with Cluster(listen=f"{HOST}:{free_ports(1)[0]}"), monkeypatch.context() as patch:
        (node,) = node_process._running
        patch.setattr(node_process, "_STOP_TIMEOUT_S", 0.2)
        os.kill(node.pid, signal.SIGSTOP)
        try:
            node_process.stop_own_nodes()
            assert node._popen.poll() is None
        finally:
            os.kill(node.pid, signal.SIGCONT)

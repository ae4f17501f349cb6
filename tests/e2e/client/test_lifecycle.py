"""What a daemon reports when a program that uses the library exits, crashes or is stopped by systemd."""

import json
import os
import select
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest

from gossip import Cluster
from tests.support.polling import wait_until
from tests.support.processes import (
    DEADLINE_S,
    HOST,
    LONG_TIMEOUTS,
    ROOT,
    HeadlessNode,
    Spawn,
    answers,
    free_ports,
    settings,
)

PRELUDE = """
import asyncio, json, signal, sys
from concurrent.futures import ThreadPoolExecutor
import gossip.aio
from gossip import Cluster
options = json.loads(sys.argv[1])
def work(cluster):
    print(cluster.address, cluster.session.process.pid, flush=True)
    exec(input())
"""
WITH_BLOCK = "with Cluster(**options) as cluster: work(cluster)"
UNCLOSED = "cluster = Cluster(**options); work(cluster)"
IN_THREAD = "work(ThreadPoolExecutor().submit(Cluster, **options).result())"
ASYNCIO = """
async def main():
    async with gossip.aio.Cluster(**options) as cluster: work(cluster)
asyncio.run(main())
"""


class Observer(HeadlessNode):
    def __init__(self, home: Path) -> None:
        port, self._http_port = free_ports(2)
        super().__init__(home, port, *LONG_TIMEOUTS, *settings(http__listen=f"{HOST}:{self._http_port}"))

    def get(self, path: str) -> str:
        url = f"http://{HOST}:{self._http_port}{path}"
        with build_opener(ProxyHandler({})).open(url, timeout=DEADLINE_S) as reply:
            return str(reply.read().decode())

    def lists(self, address: str) -> bool:
        rows = json.loads(self.get("/members"))
        return any(row["address"] == address and row["status"] == "ok" for row in rows)

    def wait_for_verdict(self, program: Program) -> str:
        """Wait until a program's node is removed, and return "dead", "awaited" or "final"."""
        if self.wait_event("member_blacklisted", member=program.address)[-1]["reason"] != "left":
            return "dead"
        awaited = [
            each for each in self.get("/metrics").splitlines() if each.startswith("gossipd_left_since")
        ]
        return "awaited" if any(f'"{program.address}"' in line for line in awaited) else "final"


class Program:
    """A program that has joined the cluster, and waits for its last statement."""

    def __init__(self, popen: subprocess.Popen[str]) -> None:
        self.popen = popen
        assert popen.stdout is not None and select.select([popen.stdout], [], [], 2 * DEADLINE_S)[0]
        self.address, pid = popen.stdout.readline().split()
        self.node_pid = int(pid)

    def finish(self, statement: str = "pass") -> int:
        self.popen.communicate(f"{statement}\n", DEADLINE_S)
        return self.popen.returncode

    def signal_both(self, signum: int) -> None:
        os.kill(self.node_pid, signum)
        self.popen.send_signal(signum)

    def wait_for_members(self, count: int) -> None:
        with Cluster.attach(self.address) as cluster:
            cluster.wait_for(count, timeout_s=DEADLINE_S)


type Join = Callable[..., Program]


@pytest.fixture
def observer(spawn: Spawn) -> Observer:
    node = spawn(Observer)
    wait_until(lambda: answers(node.port), "the observer")
    return node


@pytest.fixture
def join(observer: Observer) -> Iterator[Join]:
    def start(text: str = WITH_BLOCK, **options: object) -> Program:
        options |= {"join": observer.address, "join_s": DEADLINE_S}
        command = [sys.executable, "-c", PRELUDE + text, json.dumps(options)]
        popen = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=ROOT)
        end.enter_context(popen)
        end.callback(popen.kill)
        program = Program(popen)
        wait_until(lambda: observer.lists(program.address), "the program to join")
        return program

    with ExitStack() as end:
        yield start


@pytest.mark.parametrize("text", [WITH_BLOCK, UNCLOSED, ASYNCIO], ids=["with", "unclosed", "asyncio"])
def test_a_nameless_program_is_awaited_only_after_a_crash(observer: Observer, join: Join, text: str) -> None:
    for statement, verdict in ("sys.exit()", "final"), ("1 / 0", "awaited"):
        program = join(text, listen=f"{HOST}:{free_ports(1)[0]}")
        program.finish(statement)
        assert observer.wait_for_verdict(program) == verdict


@pytest.mark.parametrize(("name", "verdict"), [("", "final"), ("api", "awaited")])
def test_a_failed_program_on_any_port_is_awaited_only_by_name(
    observer: Observer, join: Join, name: str, verdict: str
) -> None:
    program = join(name=name)
    program.finish("1 / 0")
    assert observer.wait_for_verdict(program) == verdict


@pytest.mark.parametrize(("work", "verdict"), [("pass", "final"), ("1 / 0", "awaited")])
def test_a_named_program_that_calls_leave_is_awaited_only_if_it_fails(observer, join, work, verdict) -> None:
    program = join(name="report")
    program.finish(f"exec('try: {work}\\nfinally: cluster.leave()')")
    assert observer.wait_for_verdict(program) == verdict


def test_a_killed_program_is_dead(observer: Observer, join: Join) -> None:
    program = join()
    program.popen.kill()
    assert observer.wait_for_verdict(program) == "dead"


def test_only_the_last_namesake_is_awaited_until_the_name_returns(observer: Observer, join: Join) -> None:
    old = join(name="api", listen=f"{HOST}:{free_ports(1)[0]}")
    new = join(name="api")
    old.wait_for_members(3)
    old.finish()
    assert observer.wait_for_verdict(old) == "final"
    new.finish()
    assert observer.wait_for_verdict(new) == "awaited"
    join(name="api", listen=old.address)  # as with a range of ports
    assert observer.wait_for_verdict(new) == "final"


def test_a_rollback_is_not_awaited(observer: Observer, join: Join) -> None:
    join(name="api")
    new = join(name="api")
    new.wait_for_members(3)
    new.finish()
    assert observer.wait_for_verdict(new) == "final"


def test_namesakes_that_stop_at_once_do_not_excuse_each_other(observer: Observer, join: Join) -> None:
    programs = [join(name="api") for _ in range(2)]
    for program in programs:
        program.wait_for_members(3)
    for program in programs:
        program.signal_both(signal.SIGTERM)
    assert "awaited" in [observer.wait_for_verdict(program) for program in programs]


def test_a_namesake_that_has_just_crashed_is_no_successor(observer: Observer, join: Join) -> None:
    old = join(name="api", settings={"suspicion": {"refused_s": 600, "silent_s": 600}})
    new = join(name="api")
    old.wait_for_members(3)
    os.kill(new.node_pid, signal.SIGKILL)
    assert new.finish() == 0
    old.finish()
    assert observer.wait_for_verdict(old) == "awaited"


def test_a_final_leave_is_no_drain_in_this_run_or_the_next(
    observer: Observer, join: Join, tmp_path: Path
) -> None:
    options = {
        "listen": f"{HOST}:{free_ports(1)[0]}",
        "settings": {"node": {"data_dir": str(tmp_path / "d")}},
    }
    program = join(**options)
    program.finish()
    assert observer.wait_for_verdict(program) == "final"
    with Cluster.attach(observer.address) as attached:
        assert "final leave" not in "".join(attached.session.run_command("members", "--gone", "--json"))
    assert join(**options).finish("assert not cluster.me.ill") == 0
    observer.wait_event("member_blacklisted", 2)
    assert not observer.events("member_ill") + observer.events("member_well")


def test_the_node_outlives_signals_that_its_program_handles(observer: Observer, join: Join) -> None:
    signals = [*map(int, (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT))]
    program = join(f"for each in {signals}: signal.signal(each, lambda *_: None)\n{WITH_BLOCK}")
    for signum in signals:
        program.signal_both(signum)
    join().wait_for_members(3)
    assert program.finish("cluster.set_tags(a='b'); assert cluster.owner(1, a='b') == cluster.me") == 0
    assert observer.wait_for_verdict(program) == "final"
    with pytest.raises(ProcessLookupError):
        os.kill(program.node_pid, 0)


@pytest.mark.parametrize("text", [WITH_BLOCK, IN_THREAD, ASYNCIO], ids=["with", "thread", "asyncio"])
def test_the_node_leaves_when_sigterm_to_both_ends_the_program(
    observer: Observer, join: Join, text: str
) -> None:
    program = join(text)
    program.signal_both(signal.SIGTERM)
    assert program.popen.wait(DEADLINE_S) == -signal.SIGTERM
    assert observer.wait_for_verdict(program) == "final"


@pytest.mark.parametrize(
    ("signum", "end"),
    [(signal.SIGTERM, "signal.raise_signal(number)"), (signal.SIGINT, "os._exit(0)")],
    ids=["reraised", "_exit"],
)
def test_a_program_that_works_on_after_a_stop_signal_leaves(observer, join, signum, end):
    program = join(f"""
import os, time
def stop(number, _):
    time.sleep(2)  # its last requests
    cluster.set_state(7)
    signal.signal(number, signal.SIG_DFL)
    {end}
signal.signal({int(signum)}, stop)
{UNCLOSED}
""")
    program.signal_both(signum)
    observer.wait_event("state_changed", member=program.address, state=7)
    assert observer.wait_for_verdict(program) == "final"

"""The programs in docs/examples, both in a simulated World and as real processes."""

import asyncio
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType
from typing import Any

import httpx
import pytest

import gossip.aio
from gossip import Cluster, MemberLeft, MemberUpdated, NodeGone
from gossip.testing import World
from tests.support.library import next_event_about, patient_joins, run_async_in_thread
from tests.support.plugins.missing_packages import require_module
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S, ROOT, free_ports

EXAMPLES = ROOT / "docs" / "examples"
PATH = os.pathsep.join([str(ROOT), str(EXAMPLES)])
ENVIRONMENT = {"PYTHONPATH": PATH}


def example(name: str) -> ModuleType:
    """Import a program without running it."""
    spec = spec_from_file_location(name, EXAMPLES / f"{name}.py")
    assert spec is not None and spec.loader is not None
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@contextmanager
def running(directory: Path, *command: str) -> Iterator[Path]:
    """Run a program for the duration of the block, and yield the file with its output."""
    output = directory / "output"
    with output.open("ab") as file:
        env = os.environ | ENVIRONMENT
        process = subprocess.Popen(
            (sys.executable, *command), cwd=directory, env=env, stdout=file, stderr=file
        )
    try:
        yield output
        process.terminate()
        process.wait(DEADLINE_S)
    finally:
        process.kill()
        process.wait()


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with patient_joins(), Cluster() as made:
        yield made


def test_the_examples_are_short() -> None:
    assert [path for path in EXAMPLES.glob("*.py") if len(path.read_text().splitlines()) >= 100] == []


# The distributed cache.


class HostRouter(httpx.AsyncBaseTransport):
    """An HTTP transport that routes requests by host to ASGI apps in this process."""

    def __init__(self) -> None:
        self.apps: dict[str, Any] = {}

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        if request.url.host not in self.apps:
            raise httpx.ConnectError("nobody listens there")
        return await httpx.ASGITransport(self.apps[request.url.host]).handle_async_request(request)


KEYS = [f"user:{number}" for number in range(30)]


def test_cache_entries_live_on_their_owner_and_move_with_ownership() -> None:
    program, world, router = example("cache"), World(), HostRouter()
    started: list[tuple[Cluster, dict[str, bytes]]] = []

    async def start(http: httpx.AsyncClient) -> asyncio.Task[None]:
        made, entries = world.join(tags={"role": "cache", "http": "80"}), dict[str, bytes]()
        started.append((made, entries))
        cluster = await gossip.aio.Cluster.over(made).start()
        router.apps[made.me.host] = program.cache(cluster, http, entries)
        moving = asyncio.create_task(program.hand_over(cluster, http, entries))
        await asyncio.sleep(0)  # let the task subscribe before the first request
        return moving

    def is_settled() -> bool:
        return all(
            {key for key in KEYS if made.owner(key) == made.me} == set(entries) for made, entries in started
        )

    async def main() -> None:
        async with httpx.AsyncClient(transport=router) as http, asyncio.timeout(DEADLINE_S):
            moving = [await start(http), await start(http)]
            first, last = (f"http://{made.me.host}" for made, _ in started)
            for key in KEYS:
                assert (await http.put(f"{first}/{key}", content=key.encode())).is_success
            assert is_settled() and all(entries for _, entries in started)
            moving.append(await start(http))
            while not is_settled():
                await asyncio.sleep(0.001)
            found = [(await http.get(f"{last}/{key}")).text for key in KEYS]
            assert found == KEYS
            failed, lost = started.pop()
            del router.apps[failed.me.host]  # the failure has not been detected yet
            answers = {key: (await http.get(f"{last}/{key}")).status_code for key in KEYS}
            assert {key for key, status in answers.items() if status == 404} == set(lost)
            for task in moving:
                task.cancel()

    run_async_in_thread(main())


def test_caches_find_each_other(tmp_path: Path) -> None:
    require_module("fastapi")
    require_module("uvicorn")
    first, second = (f"127.{os.getpid() % 250}.{os.getpid() // 250 % 250}.{number}" for number in (1, 2))
    http_port, *gossip_ports = free_ports(9)  # the user's own node may listen on 5001 of every interface
    source, program = (EXAMPLES / "cache.py").read_text(), str(tmp_path / "cache.py")
    assert ":5001-5008" in source
    Path(program).write_text(source.replace(":5001-5008", f":{gossip_ports[0]}-{gossip_ports[-1]}"))

    def fetch(method: str, host: str, **more: Any) -> str:
        with suppress(httpx.TransportError):
            return httpx.request(method, f"http://{host}:{http_port}/greeting", **more).text
        return "nobody"

    with (
        running(tmp_path, program, f"{first}:{http_port}"),
        running(tmp_path, program, f"{second}:{http_port}", f"{first}:{gossip_ports[0]}"),
    ):
        wait_until(lambda: "nobody" not in (fetch("GET", first), fetch("GET", second)), "both caches")
        fetch("PUT", first, content="hello")
        assert fetch("GET", second) == "hello"


# A nightly job.


@pytest.mark.parametrize("is_killed", [True, False])
@pytest.mark.parametrize("has_begun", [True, False])
def test_the_oldest_runs_the_job_and_its_successor_takes_over(has_begun: bool, is_killed: bool) -> None:
    take_turn, world, ran = example("nightly").take_turn, World(), list[str]()
    one, two = (world.join(name, tags={"role": "worker"}) for name in ("one", "two"))

    def take_turns(period: float, *workers: Cluster) -> None:
        for worker in workers * 2:
            take_turn(worker, 0, period, lambda worker=worker: ran.append(worker.me.name))

    def end_first() -> None:
        world.kill(one) if is_killed else one.close()

    take_turns(0, one, two)
    take_turns(1, one, two)
    assert ran == ["one"]
    if has_begun:
        with pytest.raises(NodeGone):
            take_turn(one, 0, 2, end_first)
    else:
        end_first()
        take_turns(1, two)
        assert ran == ["one"]
    take_turns(2, two)
    take_turns(1.5, two)  # the schedule has changed, and its last job was due earlier
    assert ran == ["one", "two"]


def test_another_worker_takes_over(cluster: Cluster, tmp_path: Path) -> None:
    def start(name: str) -> AbstractContextManager[Path]:
        return running(tmp_path, str(EXAMPLES / "nightly.py"), cluster.address, "0.1", "echo", name)

    with ExitStack() as second:
        with start("one") as output:
            wait_until(lambda: "one" in output.read_text(), output.read_text)
            second.enter_context(start("two"))
            cluster.wait_for(2, role="worker")
        wait_until(lambda: "two" in output.read_text(), output.read_text)


# A Celery service.


def test_workers_publish_their_current_task(monkeypatch: pytest.MonkeyPatch) -> None:
    program, world = example("tasks"), World()
    watching = world.join()
    events = watching.events()
    program.cluster = world.join(tags={"role": "worker"})
    monkeypatch.setattr(program.time, "sleep", lambda _: None)
    program.resize.apply(["cat.png"])
    worker = program.cluster.address
    lines = [program.line(event) for event in iter(lambda: events.take(0), None)]
    assert lines == ["", f"{worker}: tasks.resize ['cat.png']", f"{worker}: is free"]
    program.cluster.set_tags(task="tasks.resize ['dog.png']")
    world.kill(program.cluster)
    (*_, last) = (program.line(event) for event in iter(lambda: events.take(0), None))
    assert last == f"{worker} has died over tasks.resize ['dog.png']"


def test_celery_workers_join_and_leave(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    require_module("celery")
    (tmp_path / "data_in").mkdir()
    (tmp_path / "data_out").symlink_to("data_in")  # the worker reads what the sender writes
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BROKER", "filesystem://")
    monkeypatch.setenv("JOIN", cluster.address)
    events = cluster.events()
    options = ("--concurrency=1", "--without-gossip", "--without-mingle")
    with running(tmp_path, "-m", "celery", "-A", "tasks", "worker", *options) as output:
        (worker,) = cluster.wait_for(1, role="worker", timeout_s=DEADLINE_S)
        example("tasks").resize.delay("cat.png")
        while (
            busy := next_event_about(events, worker.address, MemberUpdated)
        ) and "task" not in busy.member.tags:
            pass
        assert busy is not None and busy.member.tags["task"] == "tasks.resize ['cat.png']", output.read_text()
    assert next_event_about(events, worker.address, MemberLeft), output.read_text()

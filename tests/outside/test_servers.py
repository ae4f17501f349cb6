"""The library in real application servers: every worker sees the members, and a stopped server leaves."""

import os
import signal
import subprocess
import sys
import urllib.request
import zlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from gossip import Cluster, MemberDead, MemberLeft
from tests.outside.programs import CACHE_DIR, fetch_once
from tests.support.library import patient_joins
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S, ROOT, RUNTIME, free_ports

PACKAGES = (
    "gevent==26.9.0",
    "gunicorn==27.0.1",
    "hypercorn==0.18.0",
    "packaging==26.4",
    "pyuwsgi==2.0.31",
    "uvicorn==0.59.1",
)
# The app creates its Cluster at import time, as most do.
PROGRAM = """
import os, time
from gossip import Cluster
cluster = Cluster(os.environ["JOIN"], name="shop")

def page(path):
    if path == "/slow":
        time.sleep(1)
    return " ".join([str(os.getpid()), *sorted(each.name for each in cluster.members())]).encode()

def wsgi(environ, start_response):
    start_response("200 OK", [])
    return [page(environ["PATH_INFO"]) if environ["PATH_INFO"] != "/" else b"up"]

async def asgi(scope, receive, send):
    assert scope["type"] == "http"
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": page(scope["path"]) if scope["path"] != "/" else b"up"})
"""
GUNICORN = "gunicorn --workers 2 --bind 127.0.0.1:{port} program:wsgi"
PRELOAD, GEVENT = f"{GUNICORN} --preload", f"{GUNICORN} --preload --worker-class gevent"
UWSGI = "uwsgi --http-socket 127.0.0.1:{port} -w program:wsgi --master --processes 2 --enable-threads"
# By default, uWSGI forks without the GIL, so a worker hangs if any thread of the master holds it just then.
UWSGI_PRELOAD = f"{UWSGI} --py-call-uwsgi-fork-hooks"
# And how many nodes each has.
SERVERS = {
    GUNICORN: 2,
    PRELOAD: 1,
    GEVENT: 1,
    "hypercorn --bind 127.0.0.1:{port} program:asgi": 1,
    "uvicorn --port {port} program:asgi": 1,
    "uvicorn --workers 2 --port {port} program:asgi": 2,
    f"{UWSGI} --die-on-term --lazy-apps": 2,
}


@pytest.fixture(scope="module")
def programs() -> Path:
    """Return the directory of the servers, installing them on first use with this Python."""
    home = CACHE_DIR / f"servers-{zlib.crc32(f'{sys.base_prefix} {PACKAGES}'.encode()):08x}"
    install = [home / "bin" / "pip", "install", "--quiet", "--disable-pip-version-check", *PACKAGES]
    fetch_once(
        home / "ready", [sys.executable, "-m", "venv", "--clear", home], install, ["touch", home / "ready"]
    )
    return home / "bin"


@pytest.fixture(scope="module")
def seed() -> Iterator[Cluster]:
    with patient_joins(), Cluster(name="seed") as cluster:
        yield cluster


class Server:
    """A server that runs, with its output in a file."""

    def __init__(self, command: str, folder: Path, programs: Path, join: str) -> None:
        self._port, self.log = free_ports(1)[0], folder / "log"
        (folder / "program.py").write_text(PROGRAM)
        name, *options = command.format(port=self._port).split()
        env = {"PYTHONPATH": f"{ROOT}:{folder}", "JOIN": join, "XDG_RUNTIME_DIR": RUNTIME.name}
        env["XDG_STATE_HOME"] = os.environ["XDG_STATE_HOME"]
        with self.log.open("wb") as out:
            self.popen = subprocess.Popen(
                [programs / name, *options],
                cwd=folder,
                env=os.environ | env,
                stdout=out,
                stderr=out,
                start_new_session=True,
            )

    def wait(self) -> None:
        """Wait until the server responds, using a page that does not query the members."""
        wait_until(lambda: self.get("/") == "up", lambda: self.log.read_text()[-3000:], 2 * DEADLINE_S)

    def get(self, path: str) -> str:
        with suppress(OSError), urllib.request.urlopen(f"http://127.0.0.1:{self._port}{path}") as answer:
            return str(answer.read().decode())
        return ""

    def reported_members(self) -> dict[str, str]:
        """Return the members that each worker reports."""
        with ThreadPoolExecutor(4) as pool:
            answers = [each.partition(" ") for each in pool.map(self.get, 4 * ["/slow"])]
        return {process: names for process, _, names in answers}


@contextmanager
def running(command: str, folder: Path, programs: Path, seed: Cluster) -> Iterator[Server]:
    server = Server(command, folder, programs, seed.address)
    try:
        server.wait()
        yield server
    finally:
        with suppress(ProcessLookupError):
            os.killpg(server.popen.pid, signal.SIGKILL)
        server.popen.wait()


@pytest.mark.parametrize(("command", "count"), SERVERS.items())
def test_stopped_server_leaves_instead_of_dying(
    command: str, count: int, tmp_path: Path, programs: Path, seed: Cluster
) -> None:
    wait_until(lambda: len(seed.members()) == 1, "the end of the last server")
    with running(command, tmp_path, programs, seed) as server, ThreadPoolExecutor(1) as pool:
        wait_until(lambda: len(server.reported_members()) >= count, "all workers")
        nodes = [each for each in seed.wait_for(1 + count) if each != seed.me]
        events = seed.events()
        if "uwsgi" not in command:  # which doesn't wait for its workers
            last = pool.submit(server.get, "/slow")
            with pytest.raises(TimeoutError):
                last.result(0.5)
        server.popen.terminate()
        server.popen.wait(DEADLINE_S)
        if "uwsgi" not in command:
            assert "seed shop" in last.result()
        ends = (each for each in events if isinstance(each, MemberLeft | MemberDead))
        reported_members = {next(ends) for _ in nodes}
        assert reported_members == {MemberLeft(each) for each in nodes}


@pytest.mark.parametrize("command", [PRELOAD, GEVENT, UWSGI_PRELOAD])
def test_workers_of_a_preloaded_app_see_the_current_members(
    command: str, tmp_path: Path, programs: Path, seed: Cluster
) -> None:
    with Cluster(seed.address, name="early") as early, running(command, tmp_path, programs, seed) as server:
        early.close()
        with Cluster(seed.address, name="late") as late:
            late.wait_for(3)
            reported_members = {*server.reported_members().items()}
            while len(dict(reported_members)) < 2:  # a worker with gevent may take all requests at once
                reported_members |= {*server.reported_members().items()}
        assert {names for _, names in reported_members} == {"late seed shop"}
        wait_until(lambda: len(seed.members()) == 2, "the end of the late one")
        wait_until(lambda: set(server.reported_members().values()) == {"seed shop"}, "the news")
        assert ("set lazy-apps = true" in server.log.read_text()) == ("uwsgi" in command)

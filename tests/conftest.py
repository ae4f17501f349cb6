"""What test modules share: nodes that end with their test, here or in processes, and figures at the end."""

from __future__ import annotations

import gc
import os
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from gevent import get_hub
from xdist.scheduler import LoadFileScheduling

from tests.support import isolation
from tests.support.control_socket import ControlFactory, control_sockets
from tests.support.daemons import StartDaemon, running_daemons
from tests.support.hypothesis_profiles import load_profiles
from tests.support.log import line_schema
from tests.support.peers import no_descriptor_leak
from tests.support.processes import DEADLINE_S, ROOT, Peer, Spawn, starting, wait_until

if TYPE_CHECKING:
    from playwright.sync_api import Browser

load_profiles()

collect_ignore = ["outside"]  # unless it is named, as `make outside` does
ReportFigure = Callable[[str], None]
_FIGURE = "figure"
# The modules that take longest come first, or the last would hold up the end while other workers idle.
_FIRST = """
    page outage_stories tutorial hosts_stories kubernetes soak sim_checkers kill promises_live locustfile
    attacks_believed sim_scenarios pages load student install package farm notifier call_command moved roll
    collectors install_ssh examples session tls_move cli cluster demo bench sim rules secret_live secret
    sim_search scorecard live_settings_core live_settings_daemon channel shipping commands shortages events
    prompt race world interop sim_network processes turns ship_refusals hosts daemon
"""
_BROWSER = "page real_lesson demo_site machines_page lesson replay talks"


def pytest_configure() -> None:
    # What a script's `make test &` or `nohup make test` ignores, nodes would inherit.
    if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN:
        signal.signal(signal.SIGHUP, signal.SIG_DFL)
    line_schema.check_all_rendered()


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    order = {f"test_{name}": place for place, name in enumerate(_FIRST.split())}
    items.sort(key=lambda item: order.get(item.path.stem, len(order)))


@pytest.hookimpl(wrapper=True)
def pytest_collection(session: pytest.Session) -> Iterator[Any]:
    """Look for no garbage among what is imported: that takes 1 s here, and 0.2 s whenever a test looks."""
    gc.disable()
    if session.config.args == session.config.getini("testpaths"):
        _import_own_share()
    result = yield
    gc.freeze()
    gc.enable()
    return result


def _import_own_share() -> None:
    """Begin with other modules than the other workers, so that each module is compiled by one of them."""
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    workers = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    for path in sorted(Path(__file__).parent.rglob("test_*.py"))[worker::workers]:
        with suppress(Exception):  # which pytest tells of
            import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> LoadFileScheduling | None:
    return _OneBrowser(config, log) if config.getvalue("dist") == "loadfile" else None


class _OneBrowser(LoadFileScheduling):
    """Has all files that use a browser run in one process, because each browser costs seconds."""

    def _split_scope(self, nodeid: str) -> str:
        file = super()._split_scope(nodeid)
        return "browser" if Path(file).stem.removeprefix("test_") in _BROWSER.split() else file


@pytest.fixture(autouse=True)
def lines_keep_to_the_schema() -> Iterator[None]:
    """Fail when a test made a log write what its schema does not know."""
    yield
    assert not line_schema.take_problems()


@pytest.fixture(autouse=True, scope="module")
def children_stay_their_own() -> Iterator[None]:
    """Have gevent's loop take no exit status from the next module, which Python's own `subprocess` needs."""
    yield
    get_hub().loop.reset_sigchld()


@pytest.fixture(autouse=True, scope="module")
def no_node_outlives_its_module() -> Iterator[None]:
    """Fail if a module leaves a node running, because the next module's commands would find it."""
    yield
    wait_until(lambda: not isolation.running_nodes(), lambda: f"the end of {isolation.running_nodes()}")


@pytest.fixture(scope="session")
def browser() -> Iterator[Browser]:
    """A headless Chromium, Debian's package; without it the test is skipped."""
    chromium = shutil.which("chromium")
    if chromium is None:
        pytest.skip("needs chromium")
    from playwright.sync_api import expect, sync_playwright

    expect.set_options(timeout=1000 * DEADLINE_S)
    with sync_playwright() as playwright:
        args = ["--disable-dev-shm-usage"]  # a container may have little shared memory
        opened = playwright.chromium.launch(executable_path=chromium, args=args)
        yield opened
        opened.close()


@pytest.fixture
def tell_figure(record_property: Callable[[str, object], None]) -> ReportFigure:
    """Print a line in the summary; tests run in several processes, and their reports come together there."""
    return lambda line: record_property(_FIGURE, line)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    reports = [*terminalreporter.getreports("passed"), *terminalreporter.getreports("failed")]
    told = [value for report in reports for name, value in report.user_properties if name == _FIGURE]
    if told:
        terminalreporter.section("figures")
        for line in dict.fromkeys(map(str, told)):
            terminalreporter.write_line(line)


@pytest.fixture
def closes_its_sockets() -> Iterator[None]:
    """Fail when a test leaves a descriptor open."""
    with no_descriptor_leak():
        yield


@pytest.fixture
def start(closes_its_sockets: None) -> Iterator[StartDaemon]:
    """Start daemons in this process that end with the test."""
    with running_daemons() as start_one:
        yield start_one


@pytest.fixture
def spawn(tmp_path: Path) -> Iterator[Spawn]:
    """Start processes that end with the test."""
    with starting(tmp_path) as start_one:
        yield start_one


@pytest.fixture
def silent() -> Iterator[Peer]:
    """Give a peer that takes calls and never says a word."""
    peer = Peer(silent=True)
    yield peer
    peer.close()


@pytest.fixture
def socket_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Give a path for a control socket that is short enough, whatever the temporary folder's name."""
    monkeypatch.chdir(tmp_path)
    return Path("c.sock")


@pytest.fixture
def serve(socket_path: Path) -> Iterator[ControlFactory]:
    """Serve consoles at that path until the test ends."""
    with control_sockets(socket_path) as start_one:
        yield start_one


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    """Give a small disk of our own."""
    folder = tmp_path / "disk"
    folder.mkdir()
    if subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=256k", "test", folder], capture_output=True
    ).returncode:
        pytest.skip("this user can't mount a disk")
    yield folder
    subprocess.run(["umount", "--lazy", folder], check=True)

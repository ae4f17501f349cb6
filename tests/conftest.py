"""Shared fixtures and pytest hooks: nodes that stop with their test."""

import gc
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from gevent import get_hub

from gossip.common.util import terminal
from tests.support import crashes, isolation, strict_skips
from tests.support.control_socket import ControlFactory, control_sockets
from tests.support.daemons import StartDaemon, running_daemons
from tests.support.hypothesis_profiles import load_profiles
from tests.support.log import line_schema
from tests.support.peers import no_descriptor_leak
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S, Peer, Spawn, starting

if TYPE_CHECKING:
    from playwright.sync_api import Browser

load_profiles()

collect_ignore = ["outside"]  # unless it is named, as `make outside` does
_CHROMIUM_FLAGS = (
    "--disable-dev-shm-usage",  # a container may have little shared memory
    # Drawing directly costs less than emulating a GPU.
    "--disable-gpu",
    "--disable-software-rasterizer",
    # Each new page would start three more renderers: two for the address bar, and a spare one.
    "--disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup,SpareRendererForSitePerProcess,"
    # The flag replaces Playwright's own list, of which these matter here.
    "HttpsUpgrades,OptimizationHints,PaintHolding,Translate",
)


def pytest_configure(config: pytest.Config) -> None:
    if os.environ.get("FAIL_ON_SKIP"):
        config.pluginmanager.register(strict_skips)
    # `make test &` and `nohup make test` ignore these signals, and nodes would inherit that.
    if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN:
        signal.signal(signal.SIGHUP, signal.SIG_DFL)
    line_schema.check_all_rendered()
    if config.args_source is pytest.Config.ArgsSource.TESTPATHS:  # `--ignore` spares pytest's own arguments
        ignored = {Path(each).resolve() for each in config.getoption("ignore") or ()}
        config.args = [each for each in config.args if Path(each).resolve() not in ignored]


@pytest.fixture(autouse=True)
def no_greenlet_crashes() -> Iterator[None]:
    """Fail if any greenlet or callback raised, which a node would report as an internal error."""
    get_hub().print_exception = crashes.record_crash
    yield
    crashes.raise_recorded_crashes()


@pytest.fixture(autouse=True)
def forget_drains() -> Iterator[None]:
    """Remove the test's drain files, because a later test may give a node the same name and port."""
    yield
    shutil.rmtree(isolation.STATE_HOME, ignore_errors=True)


@pytest.fixture(autouse=True)
def forget_killed_nodes() -> Iterator[None]:
    """Remove the sockets of killed nodes, which `doctor` would report to a later test with the same port."""
    yield
    for path in {*isolation.SOCKET_DIR.glob("*.sock")} - {*isolation.running_nodes()}:
        path.unlink(missing_ok=True)


@pytest.fixture(autouse=True)
def lines_keep_to_the_schema() -> Iterator[None]:
    """Fail if the test logged a line that does not match the event schema."""
    yield
    assert not line_schema.take_problems()


@pytest.fixture(autouse=True, scope="module")
def freeze_survivors_of_module() -> Iterator[None]:
    """Exempt what a module leaves in caches from garbage collection, which would keep getting slower."""
    yield
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True, scope="module")
def reset_sigchld_after_module() -> Iterator[None]:
    """Stop gevent from reaping the next module's children, whose exit status `subprocess` needs."""
    yield
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    get_hub().loop.reset_sigchld()  # removes no handler, but lets gevent install its own again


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
        opened = playwright.chromium.launch(executable_path=chromium, args=_CHROMIUM_FLAGS)
        yield opened
        opened.close()


@pytest.fixture
def remote_loopback(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let servers on loopback stand in for remote ones, which are reached through the proxy."""
    monkeypatch.setattr("gossip.server.net.outbound.http_proxy._LOOPBACK", ())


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
    """Provide a peer that accepts connections and never sends anything."""
    peer = Peer(silent=True)
    yield peer
    peer.close()


@pytest.fixture
def socket_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Provide a control socket path that is short enough, however long the temporary directory's name is."""
    monkeypatch.chdir(tmp_path)
    return Path("c.sock")


@pytest.fixture
def serve(socket_path: Path) -> Iterator[ControlFactory]:
    """Provide a function that serves a node's API at `socket_path` until the test ends."""
    with control_sockets(socket_path) as start_one:
        yield start_one


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    """Provide a private file system of 256 KiB. Skips the test if the user cannot mount one."""
    directory = tmp_path / "disk"
    directory.mkdir()
    if subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=256k", "test", directory], capture_output=True
    ).returncode:
        pytest.skip("this user can't mount a disk")
    yield directory
    subprocess.run(["umount", "--lazy", directory], check=True)


@pytest.fixture(autouse=True)
def _forget_interrupts() -> None:
    """Keep a signal in one test from diverting the output of later tests."""
    terminal._is_interrupted = False

"""Shared fixtures and pytest hooks: nodes that stop with their test, and the order of tests."""

from __future__ import annotations

import gc
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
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
_TESTS = Path(__file__).parent
# The slowest modules start first. Otherwise one of them would still run while the other workers idle.
_SLOWEST = """
    e2e/web/test_ring_page e2e/alerts/test_notifier e2e/test_tutorial e2e/hosts/test_host_scenarios
    e2e/test_doc_commands e2e/alerts/test_outage_scenarios compat/test_promises
    integration/sim/test_protocol_targets integration/sim/test_scenarios integration/sim/test_invariants
    compat/test_promises_features unit/tools/soak/test_soak e2e/test_kubernetes compat/test_promises_live
    integration/alerts/test_alert_consistency integration/sim/test_congestion unit/tools/test_search
    e2e/agent/test_crash_recovery unit/tools/bench/test_bench e2e/load/test_load e2e/cli/test_command_line
    integration/sim/test_attack_outcomes integration/deploy/test_install e2e/deploy/test_roll
    unit/tools/race/test_race unit/alerts/test_scheduler e2e/client/test_cluster e2e/control/test_call
    integration/alerts/test_departure_alerts integration/sim/test_student project/test_package
    project/test_rules e2e/net/test_cluster_secret e2e/config/test_late_address
    integration/agent/test_address_change e2e/agent/test_resource_exhaustion e2e/deploy/test_ssh
    integration/alerts/test_outage_search integration/alerts/test_recovery_alerts
    integration/sim/test_honest_clusters e2e/demo/test_demo e2e/client/test_examples e2e/shell/test_prompt
    e2e/net/test_tls_migration e2e/monitoring/test_prometheus_grafana e2e/shell/test_session
    e2e/health/test_starting e2e/health/test_scopes unit/log/ship/test_shipper unit/alerts/test_budget
    unit/net/test_stream integration/testing/test_world unit/log/ship/test_stream_shipper
"""
_BROWSER = """
    e2e/web/test_ring_page e2e/web/test_real_lesson e2e/web/test_demo_site e2e/web/test_cluster_page
    e2e/web/test_lesson e2e/web/test_replay e2e/web/test_lesson_model
"""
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


def pytest_configure() -> None:
    # `make test &` and `nohup make test` ignore these signals, and nodes would inherit that.
    if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN:
        signal.signal(signal.SIGHUP, signal.SIG_DFL)
    line_schema.check_all_rendered()


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    order = {_TESTS / f"{name}.py": position for position, name in enumerate(_SLOWEST.split())}
    items.sort(key=lambda item: order.get(item.path, len(order)))


@pytest.hookimpl(wrapper=True)
def pytest_collection(session: pytest.Session) -> Iterator[Any]:
    """Exempt imported modules from garbage collection, which saves 1 s now and 0.2 s per later collection."""
    gc.disable()
    if session.config.args == session.config.getini("testpaths"):
        _import_own_share()
    result = yield
    gc.freeze()
    gc.enable()
    return result


def _import_own_share() -> None:
    """Import this worker's share of the test modules first, so that each module is compiled only once."""
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    workers = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    paths = [path for path in sorted(_TESTS.rglob("test_*.py")) if path.parent.name not in collect_ignore]
    for path in paths[worker::workers]:
        with suppress(Exception):  # pytest reports the error when it collects the module
            import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> LoadFileScheduling | None:
    return _OneBrowser(config, log) if config.getvalue("dist") == "loadfile" else None


class _OneBrowser(LoadFileScheduling):
    """Runs all browser tests in one worker, because starting a browser takes seconds."""

    def _split_scope(self, nodeid: str) -> str:
        file = super()._split_scope(nodeid)
        return "browser" if file.removeprefix("tests/").removesuffix(".py") in _BROWSER.split() else file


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
        opened = playwright.chromium.launch(executable_path=chromium, args=_CHROMIUM_FLAGS)
        yield opened
        opened.close()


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

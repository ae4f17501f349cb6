"""The test hosts themselves: faults affect only their targets, and no process is left behind."""

import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.hosts import switch
from tests.support.hosts.network import HostNetwork, HostsError, create_network, find_skip_reason
from tests.support.polling import wait_until
from tests.support.processes import ROOT

_TWO = """
from tests.support.hosts.network import create_network
with create_network() as lan:
    one, other = lan.start(2)
    other.freeze()
    print(lan.pid, one.node.pid, other.node.pid, lan.home, flush=True)
    input()
"""


@pytest.fixture
def lan() -> Iterator[HostNetwork]:
    if reason := find_skip_reason():
        pytest.skip(reason)
    with create_network() as made:
        yield made


def test_nothing_runs_on_after_a_test_was_killed(lan: HostNetwork) -> None:
    killed = subprocess.Popen(
        [sys.executable, "-c", _TWO], cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    assert killed.stdout is not None
    *pids, home = killed.stdout.readline().split()
    killed.kill()
    killed.communicate()
    wait_until(lambda: not any(is_running(int(pid)) for pid in pids), f"the end of {pids}")
    shutil.rmtree(home)


def is_running(pid: int) -> bool:
    try:
        state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except FileNotFoundError, ProcessLookupError:
        return False
    return state != "Z"


def test_a_fault_affects_only_its_targets(lan: HostNetwork) -> None:
    one, other, third = lan.add(3)
    page = f"http://{other.ip}:8080/healthz"
    other.run(other, "--set", f"http.listen={other.ip}:8080")
    wait_until(lambda: "ok" in one.fetch(page), "the first page")
    lan.drop(sources=[one], targets=[other])
    assert "ok" in third.fetch(page) and not one.fetch(page, within_s=0.5)
    lan.heal()
    assert "ok" in one.fetch(page)


def test_an_environment_without_namespaces_gives_a_skip_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(switch, "_PROGRAMS", ("sh", "unshare"))
    monkeypatch.setattr(switch, "_HOLD", "echo no such right >&2")
    with pytest.raises(HostsError, match="no such right"), create_network():
        pass
    monkeypatch.setattr(switch, "_PROGRAMS", ("sh", "no-nft"))
    with pytest.raises(HostsError, match="need no-nft"), create_network():
        pass

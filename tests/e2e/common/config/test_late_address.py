"""A real node, in a network namespace, whose address appears or changes after the start."""

import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.hosts.network import find_skip_reason
from tests.support.processes import GOSSIPD, ROOT, environment, free_ports

SCRIPT = """
await() {{ timeout 60 sh -c 'until grep -q "$0" "$1"; do sleep 0.1; done' "$1" {out}; }}
ip link set lo up
"$@" >{out} 2>&1 &
trap 'kill $!' EXIT
await waiting
ip link add lan0 type bridge; ip addr add 10.77.0.7/24 dev lan0; ip link set lan0 up
await listener_started
{then}
"""
RENUMBER = "ip addr flush dev lan0; ip addr add 10.77.0.8/24 dev lan0; await 'listen.: *.10.77.0.8'"


@pytest.mark.parametrize(
    ("listen", "variables", "then", "addresses"),
    [
        (":5001", ["NOTIFY_SOCKET=@none"], "", ["10.77.0.7:5001"]),
        ("lan0", [], RENUMBER, ["10.77.0.7:5001", "10.77.0.8:5001"]),
    ],
    ids=["a service waits for the network", "a node waits for an interface and follows it"],
)
def test_a_node_starts_at_a_late_address(
    listen: str, variables: list[str], then: str, addresses: list[str], tmp_path: Path
) -> None:
    if reason := find_skip_reason():
        pytest.skip(reason)
    out = tmp_path / "out"
    out.touch()
    node = ["env", *variables, *GOSSIPD, "--no-shell", "--listen", listen]
    node += ["--set", f"control.socket={tmp_path}/s"]
    script = SCRIPT.format(out=out, then=then)
    command = ["unshare", "--map-root-user", "--net", "sh", "-ec", script, "sh", *node]
    done = subprocess.run(command, cwd=ROOT, stdin=subprocess.DEVNULL, capture_output=True, timeout=80)
    starts = [line for line in out.read_text().splitlines() if "listener_started" in line]
    assert [re.findall(r"10\.77\.0\.\d:5001", line)[0] for line in starts] == addresses, out.read_text()
    assert done.returncode == 0


# A node that moves as soon as it runs, and that receives SIGTERM just before it calls the function `step`.
MOVING_NODE = """
import os, pkgutil, signal, sys
import gossipd
from gossip.process import address_choice, address_watch

step, marker = sys.argv.pop(1), sys.argv.pop(1)
if os.path.exists(marker):
    address_watch.AddressWatch.start = lambda *_: os._exit(99)  # the signal was lost
open(marker, "w").close()
owner_name, _, name = step.rpartition(".")
owner = pkgutil.resolve_name(owner_name)
function = getattr(owner, name)
setattr(owner, name, lambda *args: (os.kill(os.getpid(), signal.SIGTERM), function(*args))[1])
address_choice.AddressChoice.find_better_ip = lambda *_, **__: "127.0.0.2"
address_watch._POLL_S = 0.01
sys.exit(gossipd.run())
"""


@pytest.mark.parametrize(
    "step",
    ["gossip.server.daemon.Daemon.shut_down", "gossip.process.address_watch.flush_output", "os.execve"],
)
def test_sigterm_ends_a_node_that_is_moving(step: str, tmp_path: Path) -> None:
    command = [sys.executable, "-c", MOVING_NODE, step, str(tmp_path / "started")]
    command += ["--no-shell", "--listen", f"127.0.0.0/8:{free_ports(1)[0]}"]
    done = subprocess.run(
        command,
        cwd=ROOT,
        env=environment(tmp_path),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        timeout=80,
    )
    assert b"address_outdated" in done.stdout
    assert done.returncode in (0, -signal.SIGTERM), done.stderr

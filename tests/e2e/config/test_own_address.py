"""Detection of the IP to advertise, in various network setups."""

from __future__ import annotations

import subprocess
import sys

import pytest

from gossip.agent import network_wait
from gossip.cli import main
from gossip.config import own_address
from tests.support.hosts.network import find_skip_reason
from tests.support.processes import ROOT

LOOK = """
from gossip.config.own_address import is_offline, wildcard_addresses
print(*wildcard_addresses("5001"), is_offline())
"""
LAN = "ip link add lan0 type bridge; ip addr add 10.77.0.7/24 dev lan0; ip link set lan0 up"

LAN_6 = "ip link add lan0 type bridge; ip link set lan0 up; ip addr add fd00::7/64 dev lan0 nodad"
LINK_LOCAL = "ip addr add 169.254.172.2/22 dev lan0; ip route add default via 169.254.172.1"


def run_in_network(setup: str, program: str) -> str:
    """Return the output of a Python program, in a network namespace that the script `setup` prepares."""
    if reason := find_skip_reason():
        pytest.skip(reason)
    script = f'ip link set lo up; {setup}; exec "$@"'
    command = ["unshare", "--map-root-user", "--net", "sh", "-c", script, "sh", sys.executable, "-c", program]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


@pytest.mark.parametrize(
    ("setup", "found"),
    [
        (LAN, "0.0.0.0:5001 10.77.0.7:5001 False"),
        (f"{LAN}; ip route add default via 10.77.0.1 src 10.77.0.7", "0.0.0.0:5001 10.77.0.7:5001 False"),
        (f"{LAN_6}; ip route add default via fd00::1", "[::]:5001 [fd00::7]:5001 False"),
        (f"{LAN_6}; ip route add default via fd00::1; {LINK_LOCAL}", "[::]:5001 [fd00::7]:5001 False"),
        ("true", "127.0.0.1:5001 127.0.0.1:5001 True"),
    ],
    ids=["no route", "a route", "IPv6 alone", "link-local IPv4", "no network"],
)
def test_a_wildcard_listener_advertises_a_reachable_ip(setup: str, found: str) -> None:
    assert run_in_network(setup, LOOK) == found


def test_a_node_prefers_the_kernels_source_address() -> None:
    setup = """
        ip link add lan0 type bridge; ip link set lan0 up; ip link add lan1 type bridge; ip link set lan1 up
        ip addr add 10.9.0.200/32 dev lo
        ip addr add 10.9.0.100/32 dev lan0; ip addr add 10.9.0.101/32 dev lan0
        ip addr add 10.9.0.5/24 dev lan0; ip addr add 10.9.0.4/24 dev lan0
        ip addr add fd00::5/64 dev lan1 nodad
        ip addr add fd00::99/64 dev lan1 nodad preferred_lft 0
        ip addr add fd01::99/64 dev lan1 nodad preferred_lft 0"""
    program = """
from gossip.config.listen import ListenRule
from gossip.config.own_address import detect_own_ip
print(*(ListenRule(each, 5001).matching_ips()[0] for each in ("lan1", "fd00::/8", "lan0", "10.9.0.0/24")))
print(*(detect_own_ip(seeds) for seeds in ([], ["10.9.0.100:5001"], ["10.9.0.200:5001"])))
"""
    assert run_in_network(setup, program).split() == 2 * ["fd00::5"] + 5 * ["10.9.0.5"]


def test_a_service_without_a_network_exits_to_be_restarted(monkeypatch: pytest.MonkeyPatch) -> None:
    """On loopback the node would stay isolated, or its certificate would be for another address."""
    monkeypatch.setattr(own_address, "is_offline", lambda: True)
    monkeypatch.setattr(network_wait, "SERVICE_WAIT_S", 0.0)
    monkeypatch.setenv("NOTIFY_SOCKET", "/run/systemd/notify")
    with pytest.raises(SystemExit) as ended:
        main.main(["--listen", ":5001"])
    assert ended.value.code == 1  # status 2 would prevent the restart

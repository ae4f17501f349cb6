"""Detection of the IP to advertise, in various network setups."""

import subprocess
import sys

import pytest

from gossip.cli import main
from gossip.common.addressing import own_address
from gossip.process import network_wait
from tests.support.hosts.network import find_skip_reason
from tests.support.processes import ROOT

LOOK = """
from gossip.common.addressing.own_address import detect_own_ip, is_offline, wildcard_addresses
print(*wildcard_addresses("5001", detect_own_ip()), is_offline())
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
from gossip.common.addressing.listen import ListenRule
from gossip.common.addressing.own_address import detect_own_ip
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


CHOOSE = """
import socket
from gossip.common.addressing.listen import ListenRule
from gossip.common.addressing.own_address import list_interface_ips

def getaddrinfo(name, port, **_):  # as with nss-myhostname
    if name != socket.gethostname():
        raise socket.gaierror(socket.EAI_NONAME, "no such name")
    return [(0, 0, 0, "", (ip, port)) for _, ip in [*list_interface_ips(), ("lan0", "fe80::1")]]

socket.gethostname = lambda: "web-1"
socket.getaddrinfo = getaddrinfo

def choose(selector, *seeds):
    found = ListenRule(selector, 1).find_addresses([f"{seed}:1" for seed in seeds])
    print((found.advertise or found.listen).removesuffix(":1").strip("[]"))
"""
SLAAC = "ip addr add fd00::5054:ff:fe12:3456/64 dev lan0 nodad valid_lft 86400 preferred_lft 14400"


def test_a_node_never_takes_a_temporary_address() -> None:
    setup = """
        ip link add lan0 type veth peer name lan1
        (cd /proc/sys/net/ipv6/conf/lan0; echo 2 > use_tempaddr; echo 0 > accept_dad; echo 0 > dad_transmits)
        ip link set lan0 up; ip link set lan1 up; ip addr add fd00::7/64 dev lan0 mngtmpaddr nodad
        until ip route get fd00::8 | grep -v 'src fd00::7 ' | grep -q 'src fd00'; do sleep 0.05; done"""
    program = CHOOSE + 'choose("", "[fd00::8]"); choose("", "[fd00::7]"); choose("lan0"); choose("fd00::/64")'
    assert run_in_network(setup, program).split() == 4 * ["fd00::7"]


def test_a_node_takes_the_ipv6_address_that_its_seed_list_names() -> None:
    program = """
for selector in ("", "lan0"):
    choose(selector, "[fd00::7]", "[fd00::8]")
    choose(selector, "[fd00::8]", "[fd00::7]")
    choose(selector, "web-1", "[fd00::8]")
choose("", "[fd00::8]")
"""
    setup = f"{LAN_6}; {SLAAC}"
    assert run_in_network(setup, CHOOSE + program).split() == 6 * ["fd00::7"] + ["fd00::5054:ff:fe12:3456"]


def test_a_floating_ipv6_address_is_the_last_choice_of_several_that_are_listed() -> None:
    setup = f"{LAN_6}; ip addr add fd00::100/128 dev lan0 nodad"
    assert run_in_network(setup, CHOOSE + 'choose("", "[fd00::100]", "[fd00::7]")') == "fd00::7"


def test_a_name_for_all_of_the_hosts_ips_does_not_choose_the_network() -> None:
    setup = f"""
        ip link add docker0 type bridge; ip addr add 172.17.0.1/16 dev docker0; ip link set docker0 up
        ip link add vpn0 type bridge; ip addr add 100.64.0.2/24 dev vpn0; ip link set vpn0 up
        {LAN}; ip route add default via 10.77.0.1"""
    program = """
from gossip.common.addressing.own_address import find_source_ip
choose("", "web-1", "100.64.0.3")
choose("", "web-1")
print(find_source_ip(["web-1:1", "web-2:1"]))  # so an outage does not move a running node
"""
    assert run_in_network(setup, CHOOSE + program).split() == ["100.64.0.2", "10.77.0.7", "None"]

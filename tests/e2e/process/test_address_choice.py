"""Where a node moves when its host loses an IP, with the routes of a real network namespace."""

import re
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.hosts.network import find_skip_reason
from tests.support.processes import GOSSIPD, ROOT, environment

HOST = """
ip link set lo up
for name in eth0 eth1 docker0; do ip link add $name type bridge; ip link set $name up; done
ip addr add 172.17.0.1/16 dev docker0
"""
OWN = "172.20.0.2"
PEER = "172.20.0.1"
CONNECT = f"ip addr add {OWN}/24 dev eth0"
LOSE = f"ip addr del {OWN}/24 dev eth0"
SECOND_NIC = "ip addr add 10.8.0.2/24 dev eth1; ip route add default via 10.8.0.1"
IPV6 = "ip addr add fd00::2/64 dev eth0 nodad; ip route add default via fd00::1"
SECONDARY = (
    f"ip addr add 172.20.0.9/24 dev eth0; {CONNECT}; ip route add default via {PEER} src {OWN} metric 9"
)
NONLOCAL_BIND = "echo 1 >/proc/sys/net/ipv4/ip_nonlocal_bind"

POLL_AROUND_CHANGE = """
import subprocess
from gossip.common.addressing.listen import ListenRule
from gossip.common.addressing.own_address import detect_own_ip
from gossip.process.address_choice import AddressChoice
rule, seeds = ListenRule({selector!r}, 5001), {seeds!r}
ip = rule.choose_ip(seeds) if rule.selector else detect_own_ip(seeds)
choice = AddressChoice(rule, ip, None, lambda: {members!r})
assert choice.find_better_ip(seeds, has_peers={had_peers}) is None
subprocess.run(["sh", "-ec", {change!r}], check=True)
print(*(choice.find_better_ip(seeds, has_peers={has_peers}, is_alone={is_alone}) for _ in range(3)))
"""


class Case(NamedTuple):
    setup: str
    change: str
    moves_to: str | None
    selector: str = ""
    seeds: tuple[str, ...] = ()
    members: tuple[str, ...] = (PEER,)
    had_peers: bool = True
    has_peers: bool = False
    is_alone: bool = True


LATE_START = Case("", CONNECT, OWN, had_peers=False, has_peers=True)
CASES = {
    "lost lease": Case(CONNECT, LOSE, None, seeds=(f"{PEER}:5001",), members=()),
    "no seeds": Case(CONNECT, LOSE, None),
    "link down": Case(CONNECT, "ip link set eth0 down", None),
    "a member in a container": Case(CONNECT, LOSE, None, members=(PEER, "172.17.0.2")),
    "IPv6 remains": Case(f"{CONNECT}; {IPV6}", LOSE, None, seeds=(f"{PEER}:5001",)),
    "IPv6 remains on the interface": Case(f"{CONNECT}; {IPV6}", LOSE, None, "eth0"),
    "IPv6 is lost": Case(IPV6, "ip addr flush dev eth0", None, members=("fd00::1",)),
    "the network includes the bridge": Case(CONNECT, LOSE, None, "172.16.0.0/12"),
    "start in the outage": LATE_START._replace(seeds=(f"{PEER}:5001",)),
    "start in the outage without seeds": LATE_START,
    "start in the outage with a network": LATE_START._replace(selector="172.16.0.0/12"),
    "new subnet": Case(CONNECT, f"{LOSE}; ip addr add 10.9.0.2/24 dev eth0", "10.9.0.2"),
    "new interface": Case(CONNECT, f"{LOSE}; ip addr add 172.20.0.3/24 dev eth1", "172.20.0.3"),
    "new subnet on a bond": Case(CONNECT, f"{LOSE}; ip addr add 10.9.0.2/24 dev eth1", "10.9.0.2"),
    "new default route": Case(CONNECT, f"{LOSE}; {SECOND_NIC}", "10.8.0.2"),
    "VPN behind a firewall": Case(CONNECT, SECOND_NIC, None, is_alone=False),
    "VPN just after the start": Case(CONNECT, SECOND_NIC, None, had_peers=False, has_peers=True),
    "VPN beside a secondary IP": Case(SECONDARY, SECOND_NIC, None, has_peers=True),
    "VPN beside a secondary IP behind a firewall": Case(SECONDARY, SECOND_NIC, None, is_alone=False),
    "a secondary IP is lost": Case(SECONDARY, LOSE, "172.20.0.9", has_peers=True),
    "a lost IP can still be bound": Case(
        f"{NONLOCAL_BIND}; {CONNECT}", f"{LOSE}; {SECOND_NIC}", "10.8.0.2", has_peers=True
    ),
    "lone node": Case(CONNECT, f"{LOSE}; ip addr add 10.9.0.2/24 dev eth1", "10.9.0.2", members=()),
    "stays with a cluster on the bridge": Case("", SECOND_NIC, None, members=("172.17.0.2",), has_peers=True),
    "moves to a cluster on the bridge": Case(CONNECT, LOSE, "172.17.0.1", members=("172.17.0.2",)),
}


def run_on_host(script: str, arguments: list[str], home: Path) -> str:
    if reason := find_skip_reason():
        pytest.skip(reason)
    command = ["unshare", "--map-root-user", "--net", "sh", "-ec", HOST + script, "sh", *arguments]
    done = subprocess.run(
        command, cwd=ROOT, env=environment(home), input="", capture_output=True, text=True, timeout=300
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_a_node_moves_only_towards_its_cluster(case: Case, tmp_path: Path) -> None:
    program = POLL_AROUND_CHANGE.format(**case._asdict())
    output = run_on_host(f'{case.setup}\nexec "$@"', [sys.executable, "-c", program], tmp_path)
    assert output.split() == 3 * [str(case.moves_to)]


POLL_AFTER_RETURN = f"""
import subprocess
from gossip.common.addressing.listen import ListenRule
from gossip.common.addressing.own_address import detect_own_ip
from gossip.process.address_choice import AddressChoice
seeds = ["{PEER}:5001"]
choice = AddressChoice(ListenRule("", 5001), detect_own_ip(seeds), "{OWN}", lambda: ["{PEER}", "172.17.0.2"])
assert choice.find_better_ip(seeds, has_peers=True) is None
choice.observe_inbound()
subprocess.run("{CONNECT}".split(), check=True)
print(choice.find_better_ip(seeds, has_peers=True))
"""


@pytest.mark.parametrize(("setup", "moves_to"), [(SECOND_NIC, None), ("", OWN)], ids=["Wi-Fi", "bridge"])
def test_a_node_that_works_at_its_new_ip_stays(setup: str, moves_to: str | None, tmp_path: Path) -> None:
    output = run_on_host(f'{setup}\nexec "$@"', [sys.executable, "-c", POLL_AFTER_RETURN], tmp_path)
    assert output.strip() == str(moves_to)


# The seed never answers, and only decides the route. The peer keeps the node from being alone, but cannot
# connect to the node's second IP. A port monitor can, which proves nothing.
FAIL_OVER_AND_BACK = f"""
log=$1; shift; touch $log
await() {{ timeout 60 sh -c 'until [ $(grep -c "$1" $0) -ge $2 ]; do sleep 0.1; done' $log "$@"; }}
{CONNECT}; {SECOND_NIC}
ip rule add pref 2 table local; ip rule del pref 0
ip rule add pref 1 to 10.8.0.2 ipproto tcp dport 5001 prohibit
"$@" --listen 10.8.0.2:5002 >/dev/null & peer=$!
"$@" --listen :5001 --join {PEER},10.8.0.2:5002 --set node.data_dir=$log.data \
    --set log.levels=pull=debug >$log &
trap 'kill $! $peer; wait; cat $log' EXIT
await member_added 1
{LOSE}
await listener_started 2
ip rule add pref 0 from 127.0.0.9 table local
{sys.executable} -c 'import socket; socket.create_connection(("10.8.0.2", 5001), 60, ("127.0.0.9", 0))'
await 'pull_finished.*"node":"10.8.0.2:5001".*"round"' 3
{CONNECT}
await listener_started 3
"""


def test_an_unreachable_node_returns_to_the_ip_that_it_lost(tmp_path: Path) -> None:
    log = run_on_host(FAIL_OVER_AND_BACK, [str(tmp_path / "log"), *GOSSIPD, "--no-shell"], tmp_path)
    assert re.findall(r'"listener_started".*?"node":"([\d.]+)', log) == [OWN, "10.8.0.2", OWN]
    assert "not_called" not in log  # it did not wait until its peers were overdue

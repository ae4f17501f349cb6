"""A DNS server on all addresses replies from the address that was queried."""

import os
import subprocess
import sys

import pytest

from tests.support.hosts.network import find_skip_reason
from tests.support.processes import DEADLINE_S, ROOT

NETWORK = """
ip link set lo up
ip link add eth0 type veth peer name eth1
ip link set eth0 up
ip link set eth1 up
ip address add 192.0.2.9/24 dev eth0
ip address add 169.254.1.1/32 dev eth0
ip address add 2001:db8::9/64 dev eth0 nodad
ip address add fe80::9/64 dev eth0 nodad
until [ "$(ip -6 route show table local | grep -c '::9 ')" = 2 ]; do :; done
exec "$@"
"""
PROGRAM = """
import sys
import dns.message
from gevent import socket
from gossip.core.settings import DnsSettings
from gossip.features.dns import DnsServer, DnsZone
from tests.support.fake_node import FakeNodeApi

DnsServer(DnsZone("gossip", FakeNodeApi(), lambda: None), DnsSettings(listen=sys.argv[1])).start()
for client, queried in map(str.split, sys.argv[2:]):
    family, *_, address = socket.getaddrinfo(queried, 53, flags=socket.AI_NUMERICHOST)[0]
    with socket.socket(family, socket.SOCK_DGRAM) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        sock.bind((client, 0))
        sock.sendto(dns.message.make_query("gossip", "SOA").to_wire(), address)
        print(sock.recvfrom(512)[1][0], flush=True)
"""
# "client queried": the source of the reply
IPV4 = {
    "127.0.0.1 127.0.0.9": "127.0.0.9",
    "127.0.0.1 192.0.2.9": "192.0.2.9",
    "127.0.0.1 169.254.1.1": "169.254.1.1",
    "127.0.0.1 127.255.255.255": "127.0.0.1",
}
IPV6 = {"::1 2001:db8::9": "2001:db8::9", "2001:db8::9 fe80::9%eth0": "fe80::9"}


@pytest.mark.skipif(not os.path.exists("/proc/net/if_inet6"), reason="needs IPv6")
@pytest.mark.parametrize(("listen", "sources"), [("0.0.0.0:53", IPV4), ("[::]:53", IPV4 | IPV6)])
def test_the_queried_address_replies(listen, sources):
    if reason := find_skip_reason():
        pytest.skip(reason)
    isolated = ["unshare", "--map-root-user", "--net", "sh", "-ec", NETWORK, "sh"]
    command = [*isolated, sys.executable, "-c", PROGRAM, listen, *sources]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=DEADLINE_S)
    assert done.stdout.split() == [*sources.values()], done.stderr

"""Nodes gossip with the original program's nodes and with each other, on every kind of address.

The peer that behaves like an original node was written from PROTOCOL.md, section 1, alone.
"""

import os
import socket
import time
from contextlib import ExitStack

import pytest

from gossip.core import events as ev
from gossip.core.settings import StreamSettings
from gossip.core.wire.address import Address
from gossip.core.wire.messages import encode_hello
from gossip.core.wire.record import sign_record
from gossip.server.net.signatures import Ed25519
from gossip.server.net.stream import open_stream
from tests.support.daemons import StartDaemon
from tests.support.peers import ON_LOOPBACK, WAIT_TIMEOUT_S, FakePeer, free_addresses, in_thread, sends
from tests.support.polling import wait_until

pytestmark = ON_LOOPBACK

ADVERSARIAL = b"Gossiping something adversarial:)"


class SeedNode:
    """A dozen lines of plain sockets: answers at once and holds the connection; pulls as its kind does.

    `reading`: by short reads, by one read, or to the end. `heard` is what callers sent; `complaints` are
    what it would print. More than five callers at once would stop an original node; `most` counts them.
    """

    def __init__(self, line_by_line: bool, reading: str = "short") -> None:
        self.table: dict[str, tuple[int, int]] = {}
        self.line_by_line = line_by_line
        self.reading = reading
        self.adversarial = False
        self.received: list[bytes] = []
        self.complaints: list[str] = []
        self.calling: set[socket.socket] = set()
        self.most = 0

    def serve(self, conn: socket.socket, peer: FakePeer) -> None:
        self.calling.add(conn)
        self.most = max(self.most, len(self.calling))
        lines = [f"{address},{when},{state}" for address, (when, state) in list(self.table.items())]
        text = ADVERSARIAL if self.adversarial else "\n".join(lines).encode()
        for part in text.splitlines(keepends=True) if self.line_by_line else [text]:
            conn.sendall(part)
        self.received.append(conn.recv(4096))
        self.calling.remove(conn)
        peer.hold()

    def pull(self, host: str, port: int) -> bytes:
        with socket.create_connection((host, port), WAIT_TIMEOUT_S) as sock:
            data = sock.recv(1024 if self.reading == "once" else 4096)
            more = data if self.reading != "once" else b""
            while more and (self.reading == "to_end" or len(more) == 4096):
                more = sock.recv(4096)
                data += more
        for line in data.decode("ascii").split("\n")[:256]:
            fields = line.strip().split(",")
            if len(fields) == 3:
                address, entry = fields[0], (int(fields[1]), int(fields[2]))
                self.table[address] = max(entry, self.table.get(address, entry))
            elif line.strip() and not line.startswith("#"):
                self.complaints.append(line)
        return data


@pytest.mark.parametrize(
    ("line_by_line", "reading"), [(False, "short"), (True, "short"), (False, "once"), (False, "to_end")]
)
def test_a_native_and_a_legacy_node_gossip_both_ways(
    start: StartDaemon, line_by_line: bool, reading: str
) -> None:
    one, other = free_addresses(2)
    seed = SeedNode(line_by_line, reading)
    with FakePeer(seed.serve) as peer:
        now = int(time.time())
        seed.table = {str(peer.address): (now, 1), str(other): (now - 9, 0)}
        node, third = start(one, peer.address, state=2), start(other, state=3)
        everybody = {one: 2, other: 3, peer.address: 1}
        wait_until(lambda: node.states() == everybody, "the seed's node and whom it knows")

        in_thread(seed.pull, one.host, one.port)
        assert {address: state for address, (_, state) in seed.table.items()} == {
            str(address): state for address, state in everybody.items()
        }

        seed.table[str(peer.address)] = (now + 1, 7)
        wait_until(lambda: node.states()[peer.address] == 7, "the seed's change of state")
        node.daemon.set_state(8)
        third.daemon.set_state(9)
        wait_until(lambda: node.states()[other] == 9)
        in_thread(seed.pull, one.host, one.port)
        assert [seed.table[str(address)][1] for address in (one, other)] == [8, 9]
        pulls = [event for event in node.log.of_type(ev.PullFinished) if event.peer == peer.address]
        assert not any(event.rejected for event in pulls)
        for one_of_ours in (node, third):
            one_of_ours.daemon.shut_down()
    assert (peer.errors, seed.complaints) == ([], [])
    assert set(seed.received) == {b""}  # a native node sends it no payload


def test_a_mixed_ring_converges_both_ways(start: StartDaemon) -> None:
    """Each native node joins a legacy node, which pulls from the next native node."""
    ours = free_addresses(3)
    seeds = [SeedNode(False, "short"), SeedNode(True, "once"), SeedNode(True, "to_end")]
    with ExitStack() as stack:
        peers = [stack.enter_context(FakePeer(seed.serve)) for seed in seeds]
        now, everybody = int(time.time()), {}
        for number, (seed, peer) in enumerate(zip(seeds, peers, strict=True)):
            seed.table = {str(peer.address): (now, number)}
            everybody[peer.address] = number
        nodes = []
        for number, (address, peer) in enumerate(zip(ours, peers, strict=True)):
            nodes.append(start(address, peer.address, interval_s=0.2, state=5 + number))
            everybody[address] = 5 + number

        def all_agree() -> bool:
            for seed, next_of_ours in zip(seeds, [*ours[1:], ours[0]], strict=True):
                in_thread(seed.pull, next_of_ours.host, next_of_ours.port)
            tables = [{Address.parse(a): state for a, (_, state) in seed.table.items()} for seed in seeds]
            return all(known == everybody for known in [*tables, *(node.states() for node in nodes)])

        wait_until(all_agree, "all six at all six")
        seeds[1].table[str(peers[1].address)] = (now + 1, 9)
        nodes[2].daemon.set_state(4)
        everybody |= {peers[1].address: 9, ours[2]: 4}
        wait_until(all_agree, "both changes at all six")
        for node in nodes:
            node.daemon.shut_down()
    for seed, peer in zip(seeds, peers, strict=True):
        assert (peer.errors, seed.complaints, set(seed.received)) == ([], [], {b""})
        assert seed.most <= 5


def test_the_legacy_adversarial_reply_earns_strikes_and_the_node_later_rejoins(start: StartDaemon) -> None:
    (one,) = free_addresses(1)
    seed = SeedNode(line_by_line=False)
    with FakePeer(seed.serve) as peer:
        seed.table = {str(peer.address): (int(time.time()), 1)}
        node = start(one, peer.address, failures=5)  # more than strikes, as by default
        wait_until(lambda: peer.address in node.states())
        seed.adversarial = True
        wait_until(lambda: node.blacklisted() == {peer.address: "misbehaving"}, "the blacklisting")
        rejected = [event for event in node.log.of_type(ev.PullFinished) if event.rejected]
        assert {(event.rejected["bad_fields"], event.sample) for event in rejected} == {
            (1, ADVERSARIAL.decode())
        }
        in_thread(seed.pull, one.host, one.port)
        assert list(seed.table) == [str(peer.address), str(one)]
        seed.adversarial = False
        wait_until(lambda: peer.address in node.states(), "the forgiveness")


def test_our_adversarial_answer_adds_nothing_to_the_seeds_table(start: StartDaemon) -> None:
    (one,) = free_addresses(1)
    node = start(one)
    node.daemon.set_adversary("garbage")
    seed = SeedNode(line_by_line=False)
    assert in_thread(seed.pull, one.host, one.port) == ADVERSARIAL + b"\n"
    assert seed.table == {}


# Nodes that meet.

HAS_IPV6 = pytest.mark.skipif(not os.path.exists("/proc/net/if_inet6"), reason="needs IPv6")


@pytest.mark.parametrize(
    ("host", "listen", "joining_host", "joining_listen"),
    [
        ("127.0.0.1", "", "127.0.0.1", ""),
        ("127.0.0.1", "", "127.0.0.2", ""),  # it connects from its listening address
        ("127.0.0.1", "0.0.0.0", "127.0.0.2", ""),
        ("127.0.0.2", "", "127.0.0.1", "0.0.0.0"),
        pytest.param("::1", "", "::1", "", marks=HAS_IPV6),
        pytest.param("::1", "[::]", "::1", "[::]", marks=HAS_IPV6),
        pytest.param(
            "127.0.0.1", "[::]", "127.0.0.2", "", marks=HAS_IPV6
        ),  # an IPv4 client on an IPv6 socket
        pytest.param("127.0.0.1", "[::]", "127.0.0.1", "[::]", marks=HAS_IPV6),
    ],
)
def test_a_join_works_both_ways(
    start: StartDaemon, host: str, listen: str, joining_host: str, joining_listen: str
) -> None:
    def settings(address: Address, wildcard: str) -> dict[str, str]:
        return {"listen": f"{wildcard}:{address.port}", "advertise": str(address)} if wildcard else {}

    (one,) = free_addresses(1, host)
    other = next(address for address in free_addresses(2, joining_host) if address.port != one.port)
    node = start(one, state=1, **settings(one, listen))
    joining = start(other, one, state=2, **settings(other, joining_listen))
    wait_until(lambda: node.states() == joining.states() == {one: 1, other: 2}, "both at both")
    assert node.learned_from()[other] == "caller"
    joining.daemon.set_state(7)
    node.daemon.set_state(8)
    wait_until(lambda: node.states() == joining.states() == {one: 8, other: 7}, "the changes at both")
    assert not node.log.of_type(ev.ClientRefused) + joining.log.of_type(ev.ClientRefused)


def test_six_that_know_one_of_them_come_to_know_each_other(start: StartDaemon) -> None:
    addresses = free_addresses(6)
    star = [start(address, *addresses[: min(i, 1)], state=i) for i, address in enumerate(addresses)]
    everybody = {address: i for i, address in enumerate(addresses)}
    wait_until(lambda: all(one.states() == everybody for one in star), "all six at all six")
    star[3].daemon.set_state(9)
    everybody[addresses[3]] = 9
    wait_until(lambda: all(one.states() == everybody for one in star), "the change at all six")


def test_a_change_is_known_to_all_before_anybodys_next_round(start: StartDaemon) -> None:
    one, *others = free_addresses(3)
    node = start(one, interval_s=3600)
    rest = [start(address, one, interval_s=3600) for address in others]
    wait_until(lambda: len(node.states()) == 3 and all(one in other.states() for other in rest), "the joins")
    node.daemon.set_state(6)
    wait_until(lambda: all(other.states().get(one) == 6 for other in rest), "the change at both others")
    assert all(running_one.daemon.status().round <= 1 for running_one in (node, *rest))


def test_clusters_of_different_names_never_merge_and_say_why_once(start: StartDaemon) -> None:
    addresses = free_addresses(5)
    names = ["red", "red", "blue", "blue", ""]
    nodes = [start(a, *addresses, cluster=name) for a, name in zip(addresses, names, strict=True)]
    own = [{a for a, n in zip(addresses, names, strict=True) if n == name} for name in names[:4]]
    named = nodes[:4]
    wait_until(lambda: all({*node.states()} == own[i] for i, node in enumerate(named)), "two clusters")
    wait_until(lambda: addresses[4] in {event.peer for event in nodes[0].log.of_type(ev.ClusterMismatch)})
    # The node without a cluster name contacts all others and names them to each other. They ignore that.
    wait_until(lambda: all(node.daemon.status().round > 30 for node in nodes), "thirty rounds")
    for i, node in enumerate(named):
        assert {*node.states()} == own[i]
        added = {event.member for event in node.log.of_type(ev.MemberAdded)}
        assert added == own[i] - {node.address}
        mismatches = node.log.of_type(ev.ClusterMismatch)
        assert {event.own_cluster for event in mismatches} == {names[i]}
        assert len(mismatches) == len({event.peer for event in mismatches}) >= 1
        for event in mismatches:
            assert event.theirs == names[addresses.index(event.peer)] != names[i]


def test_a_client_may_claim_only_its_own_ip(start: StartDaemon) -> None:
    one, honest, forged = *free_addresses(1), *free_addresses(1, "127.0.0.2"), *free_addresses(1, "127.0.0.3")
    node, signatures = start(one), Ed25519()
    secret = signatures.new_secret()

    def calls_as(caller: Address) -> None:
        line = encode_hello(caller, one, int(1000 * time.time()), "", secret, signatures)
        channel = open_stream(one, line, StreamSettings(), WAIT_TIMEOUT_S, honest.host)
        channel.close()
        channel.run(lambda lines: None)

    record = sign_record(honest, int(1000 * time.time()), 2, "", {}, "", secret, signatures)
    with (
        FakePeer(sends(f"{forged},{int(time.time())},3\n".encode()), forged.host, forged.port) as aimed_at,
        FakePeer(sends(record.line + b"\n"), honest.host, honest.port),
    ):
        with pytest.raises(OSError, match="forged_address"):
            calls_as(forged)
        refused = node.log.of_type(ev.ClientRefused)
        assert [(event.client_ip, event.reason) for event in refused] == [(honest.host, "forged_address")]
        calls_as(honest)
        wait_until(lambda: honest in node.states(), "the caller that told the truth")
        wait_until(lambda: node.pull_count(honest) > 5, "some rounds")
        assert (node.states(), aimed_at.client_ips) == ({one: 0, honest: 2}, [])
    assert node.learned_from()[honest] == "caller"

"""The DNS server: lookups, truncation, malformed queries, rate limits, and compatibility with dig."""

import shutil
import struct
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cached_property, partial
from typing import Any

import dns.edns
import dns.flags
import dns.message
import dns.opcode
import pytest
from dns.rcode import Rcode
from gevent import socket
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossip.common.config.loader import load_settings
from gossip.core.settings import DnsSettings
from gossip.core.views.models import MemberView, NodeStatus
from gossip.core.wire.address import Address
from gossip.features import dns as discovery
from gossip.features.dns import DnsServer, DnsZone
from gossip.process.wiring import open_dns
from gossip.server.start_error import StartError
from tests.support.config_helpers import error_of
from tests.support.cost import count_calls
from tests.support.daemons import StartDaemon
from tests.support.fake_node import FakeNodeApi
from tests.support.peers import ON_LOOPBACK, WAIT_TIMEOUT_S, free_addresses, in_thread
from tests.support.polling import wait_until
from tests.support.processes import HOST, free_ports

pytestmark = ON_LOOPBACK
SOA = "gossip. 0 IN SOA 10-0-0-1-5001.addr.gossip. hostmaster.gossip. 1 3600 600 86400 0"


def member(address: str, name: str = "", **tags: str) -> MemberView:
    return MemberView(str(Address.parse(address)), 0, 1, 0.0, 0.0, name=name, tags=tags)


class NodeWithMembers(FakeNodeApi):
    """A fake node that knows these members, of which it is the first."""

    def __init__(self, *members: MemberView) -> None:
        super().__init__()
        self.known = list(members)
        self.blocked = []

    def status(self) -> NodeStatus:
        return NodeStatus(self.known[0].entry, 1, len(self.known), {}, None, "verify")

    def members(self) -> list[MemberView]:
        return self.known

    directory = cached_property(FakeNodeApi.directory.fget)


SMALL = (
    member("10.0.0.1:5001", "web-01", role="web", http="8081", version="1.2"),
    member("10.0.0.2:5001", "Web-02", role="web", http="8082"),
    member("10.0.0.2:5002", "twin", role="db", http="none", node="x"),
    member("10.0.0.3:5001", "twin", role="db"),
    member("[2001:db8::7]:5001", "röm 6.eu", role="web", http="80"),
)


def zone_of(*members: MemberView, domain: str = "gossip") -> DnsZone:
    return DnsZone(domain, NodeWithMembers(*(members or SMALL)), lambda: None)


def ask(
    zone: DnsZone, name: str, kind: str = "A", room: int | None = 1232, **query: Any
) -> dns.message.Message:
    """Ask a question, and read the answer strictly."""
    question = dns.message.make_query(name, kind, **{"use_edns": 0, "payload": 4096, **query})
    wire = zone.answer(question.to_wire(), room)
    answer = dns.message.from_wire(wire, one_rr_per_rrset=True)
    assert question.is_response(answer)
    assert len(wire) <= (room or 65_535)
    return answer


def lines(section: list[Any]) -> list[str]:
    return sorted(rrset.to_text() for rrset in section)


@pytest.mark.parametrize(
    ("name", "kind", "found"),
    [
        ("web.role.gossip.", "A", ["10.0.0.1", "10.0.0.2"]),
        ("WEB.Role.gossiP.", "A", ["10.0.0.1", "10.0.0.2"]),
        ("web.role.gossip.", "AAAA", ["2001:db8::7"]),
        ("db.role.gossip.", "A", ["10.0.0.2", "10.0.0.3"]),
        ("1.2.version.gossip.", "A", ["10.0.0.1"]),
        ("web-02.node.gossip.", "A", ["10.0.0.2"]),
        ("twin.node.gossip.", "A", ["10.0.0.2", "10.0.0.3"]),
        (r"r\195\182m\0326.eu.node.gossip.", "AAAA", ["2001:db8::7"]),
        ("10-0-0-2-5001.addr.gossip.", "A", ["10.0.0.2"]),
        ("2001-db8-0-0-0-0-0-7-5001.addr.gossip.", "AAAA", ["2001:db8::7"]),
        ("_http._tcp.web-02.node.gossip.", "SRV", ["0 1 8082 10-0-0-2-5001.addr.gossip."]),
        ("_HTTP._udp.1.2.version.gossip.", "SRV", ["0 1 8081 10-0-0-1-5001.addr.gossip."]),
        ("gossip.", "NS", ["10-0-0-1-5001.addr.gossip."]),
        ("gossip.", "SOA", [SOA.partition(" SOA ")[2]]),
        ("web-01.node.gossip.", "ANY", ["10.0.0.1"]),
    ],
)
def test_a_name_answers_with_its_live_members(name: str, kind: str, found: list[str]) -> None:
    answer = ask(zone_of(), name, kind)
    assert answer.rcode() == Rcode.NOERROR
    assert sorted(rrset[0].to_text() for rrset in answer.answer) == found
    assert {rrset.ttl for rrset in answer.answer} == {0}
    assert answer.flags & dns.flags.AA and not answer.flags & dns.flags.TC


def test_a_service_comes_with_the_addresses_of_its_targets() -> None:
    answer = ask(zone_of(), "_http._tcp.web.role.gossip", "SRV")
    name = "_http._tcp.web.role.gossip. 0 IN SRV 0 1"
    assert lines(answer.answer) == [
        f"{name} 80 2001-db8-0-0-0-0-0-7-5001.addr.gossip.",
        f"{name} 8081 10-0-0-1-5001.addr.gossip.",
        f"{name} 8082 10-0-0-2-5001.addr.gossip.",
    ]
    assert lines(answer.additional) == [
        "10-0-0-1-5001.addr.gossip. 0 IN A 10.0.0.1",
        "10-0-0-2-5001.addr.gossip. 0 IN A 10.0.0.2",
        "2001-db8-0-0-0-0-0-7-5001.addr.gossip. 0 IN AAAA 2001:db8::7",
    ]


@pytest.mark.parametrize(
    ("name", "kind", "code"),
    [
        ("nope.role.gossip.", "A", Rcode.NXDOMAIN),
        ("nope.gossip.", "A", Rcode.NXDOMAIN),
        ("x.node.gossip.", "A", Rcode.NXDOMAIN),  # the tag `node` is not a name
        ("10-0-0-9-5001.addr.gossip.", "A", Rcode.NXDOMAIN),
        ("_http._tcp.db.role.gossip.", "SRV", Rcode.NXDOMAIN),
        ("_ssh._tcp.web.role.gossip.", "SRV", Rcode.NXDOMAIN),
        ("_tcp.nope.role.gossip.", "SRV", Rcode.NXDOMAIN),
        ("web-01.node.gossip.", "AAAA", Rcode.NOERROR),
        ("web.role.gossip.", "TXT", Rcode.NOERROR),
        ("_http._tcp.web.role.gossip.", "A", Rcode.NOERROR),
        ("_tcp.web.role.gossip.", "A", Rcode.NOERROR),
        ("role.gossip.", "A", Rcode.NOERROR),
        ("2.version.gossip.", "A", Rcode.NOERROR),
        ("gossip.", "A", Rcode.NOERROR),
    ],
)
def test_negative_response_includes_the_soa(name: str, kind: str, code: Rcode) -> None:
    answer = ask(zone_of(), name, kind)
    assert (answer.rcode(), answer.answer, lines(answer.authority)) == (code, [], [SOA])
    assert answer.flags & dns.flags.AA


def test_only_queries_for_the_own_domain_are_answered() -> None:
    zone = zone_of(domain="Prod.example.org")
    assert lines(ask(zone, "twin.node.prod.EXAMPLE.org").answer)
    for name, kind, rdclass in (
        ("example.org.", "A", "IN"),
        ("web.role.gossip.", "A", "IN"),
        (".", "NS", "IN"),
        ("version.bind.", "TXT", "CH"),
        ("prod.example.org.", "AXFR", "IN"),
    ):
        refused = ask(zone, name, kind, rdclass=rdclass)
        assert (refused.rcode(), refused.authority) == (Rcode.REFUSED, [])
        assert not refused.flags & dns.flags.AA
    question = dns.message.make_query("web.role.gossip", "A")
    question.flags |= dns.flags.QR
    assert zone.answer(question.to_wire(), 1232) == b""
    notify = dns.message.make_query("web.role.gossip", "SOA")
    notify.set_opcode(dns.opcode.NOTIFY)
    assert dns.message.from_wire(zone.answer(notify.to_wire(), 1232)).rcode() == Rcode.NOTIMP
    assert ask(zone, "twin.node.prod.example.org", use_edns=1).rcode() == Rcode.BADVERS


@pytest.mark.parametrize("flag", [dns.flags.RD, 0])
def test_recursion_desired_is_echoed_and_recursion_is_never_offered(flag: int) -> None:
    answer = ask(zone_of(), "twin.node.gossip", flags=flag)
    assert answer.flags == dns.flags.QR | dns.flags.AA | flag


def test_joining_node_returns_servfail() -> None:
    problem: list[str | None] = ["it still joins"]
    zone = DnsZone("gossip", NodeWithMembers(*SMALL), lambda: problem[0])
    assert ask(zone, "nope.role.gossip").rcode() == ask(zone, "web.role.gossip").rcode() == Rcode.SERVFAIL
    assert ask(zone, "example.org").rcode() == Rcode.REFUSED
    problem[0] = None
    assert ask(zone, "web.role.gossip").rcode() == Rcode.NOERROR


# Many members.

CROWD = [
    member(f"10.1.{at // 250}.{at % 250 + 1}:5001", f"n{at}", role="web", http="80") for at in range(1000)
]


def test_records_are_shuffled() -> None:
    zone = zone_of(*CROWD[:20])
    firsts = {ask(zone, "web.role.gossip").answer[0].to_text() for _ in range(50)}
    assert len(firsts) > 5


def test_the_number_of_addresses_and_the_ttl_follow_the_settings() -> None:
    node = NodeWithMembers(*SMALL)
    zone = DnsZone("gossip", node, lambda: None)
    assert [each.ttl for each in ask(zone, "web.role.gossip").answer] == [0, 0]
    node.config.change("dns.max_addresses=1")
    node.config.change("dns.ttl_s=7")
    del node.directory
    answers = {" ".join(map(str, ask(zone, "web.role.gossip").answer)) for _ in range(60)}
    assert answers == {f"web.role.gossip. 7 IN A 10.0.0.{host}" for host in (1, 2)}
    services = ask(zone, "_http._tcp.web.role.gossip", "SRV")
    assert [each.ttl for each in (*services.answer, *services.additional)] == [7] * 6
    assert [*map(str, ask(zone, "none.role.gossip").authority)] == [SOA]


def test_oversized_response_is_truncated_and_available_over_tcp() -> None:
    zone = zone_of(*CROWD)
    for kind, name in (("A", "web.role.gossip"), ("SRV", "_http._tcp.web.role.gossip")):
        for short in (ask(zone, name, kind), ask(zone, name, kind, use_edns=-1)):
            assert short.flags & dns.flags.TC
            assert len(short.answer) >= 5 and not short.authority
        whole = ask(zone, name, kind, room=None)
        assert len(whole.answer) == 1000 and not whole.flags & dns.flags.TC

    few = zone_of(*CROWD[:20])
    assert len(ask(few, "web.role.gossip", use_edns=-1).answer) == 20
    without_targets = ask(few, "_http._tcp.web.role.gossip", "SRV")
    assert len(without_targets.answer) == 20 and not without_targets.additional
    assert not without_targets.flags & dns.flags.TC
    assert ask(few, "_http._tcp.web.role.gossip", "SRV", payload=512).flags & dns.flags.TC
    assert ask(few, "_http._tcp.web.role.gossip", "SRV", payload=1).flags & dns.flags.TC


def test_response_with_a_thousand_members_takes_few_calls_per_member() -> None:
    """Encoding the same response with dnspython takes about 175 calls per member."""
    query = dns.message.make_query("_http._tcp.web.role.gossip", "SRV").to_wire()
    zone = zone_of(*CROWD)
    ask(zone, "gossip")  # builds the directory
    assert count_calls(zone.answer, query) < 100 * len(CROWD)
    assert count_calls(zone.answer, query) < 30 * len(CROWD)
    assert len(zone.answer(query)) > 40_000


# Malformed queries.

QUERY = dns.message.make_query("_http._tcp.web.role.gossip", "SRV", use_edns=0).to_wire()


@st.composite
def damaged(draw: st.DrawFn) -> bytes:
    """Generate a query with some bytes replaced, or with its end cut off or extended."""
    data = bytearray(QUERY)
    for at, byte in draw(st.lists(st.tuples(st.integers(0, len(data) - 1), st.integers(0, 255)), max_size=6)):
        data[at] = byte
    return bytes(data[: draw(st.integers(0, len(data)))]) + draw(st.binary(max_size=30))


HEADERS = st.builds(
    struct.pack, st.just("!HHHHHH"), *[st.sampled_from([0, 1, 2, 0x100, 0x8000, 0x2800, 65_535])] * 6
)


@given(st.one_of(st.binary(max_size=600), damaged(), st.builds(bytes.__add__, HEADERS, st.binary())))
def test_malformed_queries_cause_no_crash_or_amplification(data: bytes) -> None:
    answer = zone_of().answer(data, 512)
    assert len(answer) <= 512
    assert not answer or (answer[:2] == data[:2] and answer[2] & 0x80)


def test_oversized_query_is_not_parsed() -> None:
    tail = dns.edns.GenericOption(65_001, bytes(900))
    query = dns.message.make_query("web.role.gossip", "A", options=[tail])
    answer = zone_of().answer(query.to_wire(), 1232)
    assert (len(answer), answer[3]) == (23, Rcode.FORMERR)  # a header and OPT


@pytest.mark.parametrize(("edns", "flags"), [(-1, 0), (0, 0), (0, dns.flags.DO), (0, 0xFFFF)])
@pytest.mark.parametrize("rcode", [Rcode.NOERROR, Rcode.FORMERR, Rcode.NOTIMP])
def test_responses_echo_edns_and_the_do_bit(rcode: Rcode, edns: int, flags: int) -> None:
    query = dns.message.make_query("web.role.gossip", "A")
    query.use_edns(edns, flags)
    if rcode == Rcode.FORMERR:
        query.question = []
    elif rcode == Rcode.NOTIMP:
        query.set_opcode(dns.opcode.NOTIFY)
        query.answer = ask(zone_of(), "twin.node.gossip").answer
    answer = dns.message.from_wire(zone_of().answer(query.to_wire(), 1232))
    assert (answer.rcode(), answer.edns, answer.ednsflags) == (rcode, edns, flags & dns.flags.DO)


# The server.


@contextmanager
def serving(*members: MemberView) -> Iterator[tuple[int, DnsServer]]:
    (port,) = free_ports(1)
    server = DnsServer(zone_of(*members), DnsSettings(listen=f":{port}"))
    server.start()
    try:
        yield port, server
    finally:
        server.close()


def dial(port: int) -> socket.socket:
    return socket.create_connection((HOST, port), timeout=WAIT_TIMEOUT_S)


def send_message(sock: socket.socket, query: bytes) -> None:
    sock.sendall(struct.pack("!H", len(query)) + query)


def receive_message(sock: socket.socket) -> bytes:
    with sock.makefile("rb") as file:
        return bytes(file.read(int.from_bytes(file.read(2), "big")))


def test_tcp_client_may_send_several_queries_and_is_dropped_when_idle() -> None:
    with serving(*CROWD) as (port, _):
        with dial(port) as sock:
            for byte in struct.pack("!H", len(QUERY)) + QUERY:
                sock.sendall(bytes((byte,)))
            assert len(dns.message.from_wire(receive_message(sock)).answer[0]) == 1000
            send_message(sock, QUERY)
            assert len(receive_message(sock)) > 40_000
            send_message(sock, b"rubbish")
            assert sock.recv(1) == b""
        with dial(port) as sock:
            send_message(sock, bytes(9000))
            # Closing resets the connection only if the message did not fit into Python's read buffer.
            with suppress(ConnectionResetError):
                assert sock.recv(1) == b""
    with pytest.raises(ConnectionRefusedError):
        dial(port)


def test_idle_clients_do_not_lock_out_new_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(discovery, "_CLIENTS_MAX", 3)
    with serving() as (port, server):
        idle = [dial(port) for _ in range(5)]
        assert idle[0].recv(1) == idle[1].recv(1) == b""
        with dial(port) as sock:
            send_message(sock, QUERY)
            assert receive_message(sock)
        wait_until(lambda: len(server._clients) <= 3, "room")
        for sock in idle:
            sock.close()
    monkeypatch.setattr(discovery, "_IDLE_S", 0.05)
    with serving() as (port, _), dial(port) as sock:
        assert sock.recv(1) == b""


def test_udp_responses_are_rate_limited_per_network(monkeypatch: pytest.MonkeyPatch) -> None:
    with serving(*CROWD[:20]) as (_, server):
        sent: dict[str, list[bytes]] = {}
        monkeypatch.setattr(discovery, "monotonic", lambda: 100.0)
        monkeypatch.setattr(discovery, "_BYTES_PER_SECOND", 3000)
        query = dns.message.make_query("web.role.gossip", "A").to_wire()
        for _ in range(20):
            for host in ("203.0.113.7", "2001:db8::1", "2001:db8::2", HOST):
                sent.setdefault(host, []).append(server._answer_datagram(query, host))
        whole, short = len(sent[HOST][0]), len(sent["203.0.113.7"][-1])
        assert short <= len(query) < whole
        assert {len(answer) for answer in sent[HOST]} == {whole}
        victims = sent["203.0.113.7"], sent["2001:db8::1"] + sent["2001:db8::2"]
        for answers in victims:
            assert sum(len(answer) for answer in answers if len(answer) > short) <= 3000
        monkeypatch.setattr(discovery, "monotonic", lambda: 101.0)
        assert len(server._answer_datagram(query, "203.0.113.7")) == whole


@pytest.mark.skipif(
    shutil.which("dig") is None, reason="dig is missing; on Debian: apt-get install bind9-dnsutils"
)
def test_dig_reads_every_kind_of_answer() -> None:
    def dig(port: int, *args: str) -> str:
        command = ["dig", f"@{HOST}", "-p", str(port), "+norec", "+timeout=20", *args]
        # With gevent's subprocess, gevent would take the status of all later children of this process.
        run = partial(
            subprocess.run, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=WAIT_TIMEOUT_S
        )
        done = in_thread(run, command)
        assert done.returncode == 0 and b"WARNING" not in done.stdout, done.stdout
        return str(done.stdout.decode())

    with serving() as (port, _):
        assert sorted(dig(port, "+short", "web.role.gossip").split()) == ["10.0.0.1", "10.0.0.2"]
        assert dig(port, "+short", "+tcp", "_http._tcp.web-01.node.gossip", "SRV").split() == [
            *("0", "1", "8081", "10-0-0-1-5001.addr.gossip.")
        ]
        assert "status: NXDOMAIN" in dig(port, "nope.role.gossip")
    with serving(*CROWD) as (port, _):
        found = dig(port, "web.role.gossip")
        assert "Truncated, retrying in TCP mode" in found and "ANSWER: 1000," in found
        assert "flags: qr aa tc;" in dig(port, "+ignore", "web.role.gossip")


# The settings.


@pytest.mark.parametrize(
    ("given_", "expected"),
    [
        ("dns.listen=here", 'expected "", :port for loopback, interface:port, network:port or ip:port'),
        ("dns.domain=", "expected a domain of at most 100 characters, such as gossip or prod.example.org"),
        ("dns.domain=a..b", "expected a domain of at most 100 characters"),
        ("dns.domain=" + "a" * 64, "expected a domain of at most 100 characters"),
        ("dns.domain=" + "a." * 50 + "b", "expected a domain of at most 100 characters"),
    ],
)
def test_invalid_settings_are_reported(given_: str, expected: str) -> None:
    assert expected in error_of(sets=[given_])


def test_without_dnspython_it_says_what_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossip.common.config.setting_types.find_spec", lambda name: None)
    error = error_of(sets=["dns.listen=:5301"])
    assert error.startswith("--set dns.listen=:5301: needs dnspython; ")
    assert error.endswith(" install -r requirements/dns.txt")


def test_tag_cannot_claim_another_members_address_name() -> None:
    """Otherwise a member could have the requests for another one."""
    liar = member("10.0.0.66:1", role="web", ADDR="10-0-0-1-5001", **{"x.addr": "y", "5001.Addr": "10-0-0-1"})
    answer = ask(zone_of(*SMALL, liar), "10-0-0-1-5001.addr.gossip")
    assert lines(answer.answer) == ["10-0-0-1-5001.addr.gossip. 0 IN A 10.0.0.1"]


def test_names_that_are_invalid_in_dns_do_no_harm() -> None:
    """A label has at most 63 bytes and none is empty, so these can't be asked for."""
    names = ("x" * 64, "..", ".", "a.")
    odd = [member(f"10.0.1.{at}:1", name, role="web") for at, name in enumerate(names, 1)]
    assert len(ask(zone_of(*odd), "web.role.gossip").answer) == 4


def test_port_in_use_is_reported_in_one_line(start: StartDaemon) -> None:
    (own,) = free_addresses(1)
    node = start(own)
    with serving() as (port, _):
        settings = load_settings(sets=[f"dns.listen=:{port}"])
        with pytest.raises(StartError) as refused:
            open_dns(node.daemon, settings, node.log)
    assert str(refused.value) == (
        f"dns.listen = :{port}: the port is in use; stop the process using it, "
        "or choose another with --set dns.listen"
    )


def test_unusable_members_are_omitted_unless_none_would_remain() -> None:
    far = replace(member("10.0.0.4:5001", "far", role="web"), usable=False)
    shaky = replace(member("10.0.0.5:5001", "shaky", role="db"), usable=False)
    zone = zone_of(SMALL[0], far, shaky)
    found = [[rr[0].to_text() for rr in ask(zone, f"{role}.role.gossip.").answer] for role in ("web", "db")]
    assert found == [["10.0.0.1"], ["10.0.0.5"]]


@pytest.mark.parametrize("clients", [1, 70], ids=["closed", "evicted"])
def test_a_connection_is_closed_even_if_its_handler_has_not_started(clients: int) -> None:
    server = DnsServer(zone_of(), DnsSettings(listen=f":{free_ports(1)[0]}"))
    with ExitStack() as opened:
        pairs = [[*map(opened.enter_context, socket.socketpair())] for _ in range(clients)]
        for accepted, _ in pairs:
            server._tcp.do_handle(accepted, (HOST, 1))
        server.close()
        assert all(accepted.closed for accepted, _ in pairs)

"""The manual's recipe for a primary database, with real Redis servers and without Sentinel."""

import re
import socket
from contextlib import ExitStack, contextmanager
from threading import Event, Thread

import dns.message
import dns.query

from tests.outside.programs import conda
from tests.outside.test_health import running
from tests.support.polling import DEADLINE_S, wait_until
from tests.support.processes import HOST, ROOT, free_ports, settings
from tests.support.setups import DeployedNode, Deployment, wait_for_members

IPS = ("127.0.0.2", "127.0.0.3", "127.0.0.4")
SWITCHOVERS = 20


def ask_redis(ip, port, command):
    """Return the first line of the reply, or the error."""
    try:
        with socket.create_connection((ip, port), DEADLINE_S) as connection:
            connection.sendall(f"{command}\r\n".encode())
            return connection.recv(1000).decode().splitlines()[0]
    except OSError as error:
        return str(error)


class AnyHostNode(DeployedNode):
    """A node with the default timing, on any loopback IP."""

    def list_first_arguments(self, state):
        return ["--listen", self.address]


class Client:
    """Look up the primary's DNS name again and again, and write to what it returns."""

    def __init__(self, dns_port, redis_port):
        self.ports = dns_port, redis_port

    def look_up(self):
        query = dns.message.make_query("primary.service.gossip", "A")
        reply = dns.query.udp(query, HOST, DEADLINE_S, self.ports[0])
        return sorted(str(item) for records in reply.answer for item in records)

    @contextmanager
    def writing(self):
        """Yield a growing list with the IPs that each attempt got, and whether it wrote."""
        attempts = []
        stop = Event()

        def write():
            while not stop.wait(0.02):
                ips = self.look_up()
                reply = ask_redis(ips[0], self.ports[1], "INCR orders") if ips else ""
                attempts.append((ips, reply.startswith(":")))

        thread = Thread(target=write)
        thread.start()
        try:
            yield attempts
        finally:
            stop.set()
            thread.join()


def read_recipe(source=ROOT):
    """Return the manual's settings for a Redis host and for the answering node."""
    section = (source / "docs/DISCOVERY.md").read_text().partition("### A primary database")[2]
    return re.findall(r"```toml\n(.*?)```", section, re.DOTALL)[:2]


def test_a_redis_primary_moves_and_outlasts_a_rolling_restart(spawn, tmp_path):
    server = conda("redis-server", "redis-server")
    gossip_port, dns_port, port = free_ports(3)
    site = Deployment("production", tmp_path, spawn)
    database_text, service_text = read_recipe()
    (tmp_path / "lb.toml").write_text(service_text)
    own = settings(dns__listen=f"{HOST}:{dns_port}", notify__urls="exec:true")
    balancer = site.start_node("--config", str(tmp_path / "lb.toml"), *own)
    client = Client(dns_port, port)

    def start_gossipd(ip):
        text = database_text.replace("redis-cli", f"{server.with_name('redis-cli')} -h {ip} -p {port}")
        (tmp_path / f"{ip}.toml").write_text(text.replace("127.0.0.1", ip).replace("6379", str(port)))
        options = ["--config", str(tmp_path / f"{ip}.toml"), "--join", balancer.address, *site.shared_options]
        options += settings(node__data_dir=tmp_path / ip, node__name=ip.replace(".", "-"))
        return spawn(AnyHostNode, gossip_port, *options, host=ip)

    def promote(primary):
        for ip in sorted(IPS, key=primary.__eq__):  # demote first, as a clean switchover does
            master = "NO ONE" if ip == primary else f"{primary} {port}"
            assert ask_redis(ip, port, f"REPLICAOF {master}").startswith("+OK")

    with ExitStack() as stack:
        for ip in IPS:
            options = ("--bind", ip, "--port", str(port), "--dir", tmp_path, "--dbfilename", f"{ip}.rdb")
            stack.enter_context(running(tmp_path / f"{ip}.log", server, *options, "--protected-mode", "no"))
            wait_until(lambda ip=ip: ask_redis(ip, port, "PING") == "+PONG", "Redis")
        promote(IPS[0])
        nodes = {ip: start_gossipd(ip) for ip in IPS}
        wait_for_members([balancer, *nodes.values()])

        with client.writing() as attempts:
            for number in range(1, SWITCHOVERS + 1):
                primary = IPS[number % len(IPS)]
                promote(primary)
                expected = ([primary], True)
                wait_until(lambda expected=expected: attempts and attempts[-1] == expected, "a write")
        assert max(len(ips) for ips, _ in attempts) == 1

        with client.writing() as attempts:
            for ip in IPS:
                assert nodes[ip].stop() == 0
                nodes[ip] = start_gossipd(ip)
                wait_for_members([balancer, *nodes.values()])
        assert {(*ips, has_written) for ips, has_written in attempts} == {(primary, True)}
        assert not balancer.events("people_told") and not balancer.events("member_ill")

        assert ask_redis(primary, port, f"REPLICAOF {IPS[0]} {port}").startswith("+OK")
        (alert,) = balancer.wait_event("people_told")
        assert "lack the port tag writes" in alert["text"] and client.look_up() == []

        with socket.create_connection((IPS[1], port)) as connection:
            connection.sendall(b"SHUTDOWN NOSAVE\r\n")
            connection.recv(1)
        assert "redis" in balancer.wait_event("people_told", 2)[1]["text"]

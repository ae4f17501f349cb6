"""A site behind real nginx, HAProxy and Traefik loses no request while its encrypted cluster fails."""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.outside.programs import conda, debian
from tests.support.doc_samples import shipped
from tests.support.hosts.network import create_network, find_skip_reason
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD, environment, settings

pytestmark = pytest.mark.long
PORTS = {"haproxy": "8080", "nginx": "8081", "traefik": "8082"}
WINDOW = 30  # requests, which take at least three seconds
BALANCER = settings(
    services__shop="{tags={role='web'}, port_tag='http', fallback_check='http://{address}/health'}",
    dns__listen=":5301",
    http__listen=":5101",
)
WEB = settings(tags__role="web", tags__http=9000, checks__shop="http://127.0.0.1:9000/health")
NGINX = """
daemon off; user root; pid nginx.pid; events {}
http {
    access_log off; include upstream;
    client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
    server { listen 127.0.0.1:8081; location / { proxy_pass http://shop; proxy_next_upstream off; } }
}
"""
APPLICATION = """
import http.server, socketserver
socketserver.ThreadingTCPServer.request_queue_size = 64
socketserver.ThreadingTCPServer(("", 9000), http.server.SimpleHTTPRequestHandler).serve_forever()
"""
CLIENT = """
import http.client, sys, time
for _ in range(9000):
    try:
        connection = http.client.HTTPConnection("127.0.0.1", int(sys.argv[1]), timeout=30)
        connection.request("GET", "/ip", headers={"Host": "shop"})
        reply = connection.getresponse()
        print(reply.read().decode() if reply.status == 200 else reply.status, flush=True)
    except (OSError, http.client.HTTPException) as error:
        print(repr(error), flush=True)
    time.sleep(0.1)
"""


class Site:
    """Three web hosts, and a host with the three balancers and a client for each."""

    def __init__(self, lan, stack):
        self.lan = lan
        self._stack = stack
        self._options = [*lan.system.prepare_encryption(lan.home), *settings(node__data_dir="data")]
        self.lb, *self.webs = lan.add(4)
        for host in self.webs:
            (host.home / "ip").write_text(host.ip)
            (host.home / "health").touch()
            self._run(host, "application", sys.executable, "-c", APPLICATION)
        self.start_nodes(self.lb, *self.webs)
        self._start_balancers()
        for name, port in PORTS.items():
            self._run(self.lb, f"{name}-client", sys.executable, "-c", CLIENT, port)
        self._counted_from = dict.fromkeys(PORTS, 0)
        self._wait_for_servers(self.webs)
        self._start_counting()

    def _run(self, host, name, *command):
        with (host.home / f"{name}.out").open("wb") as log:
            process = subprocess.Popen(
                [*host.build_prefix(), "env", *map(str, command)],
                cwd=host.home,
                env=environment(host.home),
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._stack.callback(process.wait)
        self._stack.callback(os.killpg, process.pid, signal.SIGKILL)

    def _start_balancers(self):
        home = self.lb.home
        sample = shipped("haproxy-dns.cfg").replace("_http._tcp.web.role", "_shop._tcp.service")
        (home / "haproxy.cfg").write_text(sample)
        self._run(self.lb, "haproxy", debian("haproxy"), "-n", "500", "-f", "haproxy.cfg")
        traefik = ["--global.checkNewVersion=false", "--entryPoints.web.address=127.0.0.1:8082"]
        traefik += [
            f"--providers.consulCatalog.{each}" for each in ("endpoint.address=127.0.0.1:5101", "watch")
        ]
        self._run(self.lb, "traefik", conda("traefik", "traefik"), *traefik)
        (home / "nginx.conf").write_text(NGINX)
        (home / "upstream").write_text("upstream shop { server 127.0.0.1:1 down; }")
        nginx = f"{debian('nginx', 'nginx-light')} -e stderr -p {home} -c nginx.conf"
        self._run(self.lb, "nginx", *nginx.split())
        follow = [
            "follow",
            "--socket",
            self.lb.control,
            "--template=nginx",
            "--service=shop",
            "--var=name=shop",
        ]
        self._run(self.lb, "follow", *GOSSIPD, *follow, "--output=upstream", f"--exec={nginx} -s reload")

    def start_nodes(self, *hosts):
        for host in hosts:
            host.run(self.lb, *self._options, *(BALANCER if host is self.lb else WEB))

    def wait_for_report(self, text):
        def read():
            try:
                return "\n".join(self.lb.run_command("services"))
            except OSError as error:  # the node is starting
                return str(error)

        wait_until(lambda: text in read() and "waiting" not in read(), read)

    def _read_answers(self, name):
        return (self.lb.home / f"{name}-client.out").read_text().split("\n")[:-1]

    def _start_counting(self):
        self._counted_from = {name: len(self._read_answers(name)) for name in PORTS}

    def _wait_for_servers(self, hosts):
        """Wait until each balancer has spread a window of further requests over exactly these hosts."""
        starts = {name: len(self._read_answers(name)) for name in PORTS}
        ips = {host.ip for host in hosts}

        def read():
            return [self._read_answers(name)[start:][-WINDOW:] for name, start in starts.items()]

        wait_until(
            lambda: all(len(each) == WINDOW and {*each} == ips for each in read()), lambda: str(read())
        )

    def expect(self, report, hosts, *, meanwhile=()):
        """Wait for a report and for traffic to `hosts`. Fail if any answer since the last call is wrong."""
        self.wait_for_report(report)
        self._wait_for_servers(hosts)
        for name, start in self._counted_from.items():
            assert {*self._read_answers(name)[start:]} <= {host.ip for host in (*hosts, *meanwhile)}, name
        self._start_counting()


@pytest.fixture
def site():
    if reason := find_skip_reason():
        pytest.skip(reason)
    with create_network() as lan, ExitStack() as stack:
        yield Site(lan, stack)


@pytest.mark.parametrize("how", ["kill", "stop"])
def test_the_nodes_of_all_servers_end(site, how):
    for host in site.webs:
        getattr(host, how)()
    site.expect("3 only by the fallback check", site.webs)
    site.start_nodes(*site.webs)
    site.expect("3 of 3 healthy\n", site.webs)


def test_a_firewall_blocks_gossip_and_the_balancers_node_restarts(site):
    site.lan.drop(what="tcp dport 5001")
    site.lan.drop(what="tcp sport 5001")
    site.expect("3 only by the fallback check", site.webs)
    site.lb.stop()
    site.start_nodes(site.lb)
    site.expect("3 only by the fallback check", site.webs)
    site.lan.heal()
    site.expect("3 of 3 healthy\n", site.webs)


def test_drained_and_failing_servers_still_go(site):
    drained, failing, working = site.webs
    drained.run_command("drain")
    site.expect("2 of 3 healthy\n", [failing, working], meanwhile=[drained])
    for host in site.webs:
        host.kill()
    site.expect("2 only by the fallback check", [failing, working])
    (failing.home / "health").unlink()
    site.expect("1 only by the fallback check", [working], meanwhile=[failing])

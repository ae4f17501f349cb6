"""Two hosts with two services each, behind a real HAProxy (by DNS) and a real nginx (by `follow`)."""

import shlex
import subprocess
from collections import Counter
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest

from tests.e2e.features.checks.test_starting import row_of
from tests.outside.programs import debian
from tests.outside.test_health import running
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S, GOSSIPD, HOST, Node, free_ports, settings

SERVICES = ("http", "redis")  # both speak HTTP here, so that a lost request is easy to see
REQUESTS = 200  # per proxy and service
# Neither proxy checks its servers or retries a request, so only gossipd keeps requests from a broken service.
HAPROXY = """
defaults
    mode http
    retries 0
    timeout connect 9s
    timeout client 9s
    timeout server 9s
resolvers gossipd
    nameserver node tcp@{host}:{dns}
    timeout resolve 200ms
"""
HAPROXY_SERVICE = """
listen {service}
    bind {host}:{port}
    balance roundrobin
    server-template s 4 _{service}._tcp.web.role.gossip resolvers gossipd init-addr none
"""
NGINX = """
daemon off;
pid {home}/nginx.pid;
events {{}}
http {{
    access_log off;
    proxy_next_upstream off;
    {temporary}
    include {home}/*.upstream;
    {servers}
}}
"""
NGINX_SERVICE = "server {{ listen {host}:{port}; location / {{ proxy_pass http://{service}; }} }}"


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(self.server.status)
        self.end_headers()
        self.wfile.write(self.server.host_name.encode())

    def log_message(self, *_):
        pass


class Service(ThreadingHTTPServer):
    """Answers with its host's name. Set `status` to break it."""

    def __init__(self, host_name):
        super().__init__((HOST, 0), Handler)
        self.host_name = host_name
        self.status = 200
        Thread(target=self.serve_forever, daemon=True).start()

    def close(self):
        self.shutdown()
        self.server_close()


def served_by(port):
    """Return the name of the host that answers a request, or "lost"."""
    try:
        with closing(HTTPConnection(HOST, port, timeout=DEADLINE_S)) as connection:
            connection.request("GET", "/")
            response = connection.getresponse()
            return response.read().decode() if response.status == 200 else "lost"
    except OSError, HTTPException:
        return "lost"


class Site:
    """The hosts `one` and `two`, and a load balancer's node with both proxies."""

    def __init__(self, spawn, home, stack):
        self._home = home
        self._stack = stack
        port, self._dns = free_ports(2)
        own = settings(dns__listen=f":{self._dns}", control__socket=home / "lb.sock")
        self.balancer = spawn(Node, port, *own)
        self.services = {}
        self.nodes = {name: self._start_host(spawn, name) for name in ("one", "two")}
        self.fronts = {
            proxy: dict(zip(SERVICES, free_ports(2), strict=True)) for proxy in ("haproxy", "nginx")
        }
        self._start_haproxy()
        self._start_nginx()

    def _start_host(self, spawn, name):
        options = ["--name", name, "--join", self.balancer.address, "--tag", "role=web"]
        options += settings(
            checks__worker=f"exec:test ! -e {self._home}/{name}.worker-down", health__every_s=0.5
        )
        for tag in SERVICES:
            service = self.services[name, tag] = self._stack.enter_context(closing(Service(name)))
            check = f'{{run="http://{HOST}:{service.server_port}/", affects=["{tag}"]}}'
            options += ["--tag", f"{tag}={service.server_port}", "--set", f"checks.{tag}={check}"]
        return spawn(Node, *free_ports(1), *options)

    def _run(self, name, *command):
        self._stack.enter_context(running(self._home / f"{name}.log", *command))

    def _start_haproxy(self):
        config = HAPROXY.format(host=HOST, dns=self._dns)
        for service, port in self.fronts["haproxy"].items():
            config += HAPROXY_SERVICE.format(service=service, host=HOST, port=port)
        (self._home / "haproxy.cfg").write_text(config)
        self._run("haproxy", debian("haproxy"), "-db", "-f", self._home / "haproxy.cfg")

    def _start_nginx(self):
        home = self._home
        fronts = self.fronts["nginx"].items()
        servers = "\n".join(NGINX_SERVICE.format(service=name, host=HOST, port=port) for name, port in fronts)
        kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        temporary = " ".join(f"{kind}_temp_path {home}/{kind};" for kind in kinds)
        (home / "nginx.conf").write_text(NGINX.format(home=home, servers=servers, temporary=temporary))
        nginx = [debian("nginx"), "-e", "stderr", "-c", f"{home}/nginx.conf"]
        for service in SERVICES:
            (home / f"{service}.upstream").write_text(f"upstream {service} {{ server {HOST}:1 down; }}")
        master = self._stack.enter_context(subprocess.Popen(nginx))
        self._stack.callback(master.terminate)  # SIGKILL would leave its workers behind
        wait_until((home / "nginx.pid").exists, "nginx to start")
        for service in SERVICES:
            follow = ["follow", "--socket", home / "lb.sock", "--template", "nginx", "--tag", "role=web"]
            follow += ["--var", f"name={service}", "--var", f"port_tag={service}", "--wait-s", "0.1"]
            follow += [
                "--output",
                home / f"{service}.upstream",
                "--exec",
                shlex.join([*nginx, "-s", "reload"]),
            ]
            self._run(f"follow-{service}", *GOSSIPD, *follow)

    def count(self, requests):
        """Send requests to each proxy and service, and count who answered them."""
        return {
            (proxy, service): Counter(served_by(port) for _ in range(requests))
            for proxy, ports in self.fronts.items()
            for service, port in ports.items()
        }

    def expect(self, **hosts):
        """Wait until the proxies have the change. Then no request may be lost, or reach any other host."""

        def is_as_expected(counts):
            return all(found.keys() == set(hosts[service].split()) for (_, service), found in counts.items())

        wait_until(lambda: is_as_expected(self.count(8)), lambda: f"{hosts}, not {self.count(8)}")
        counts = self.count(REQUESTS)
        assert is_as_expected(counts), counts


@pytest.fixture
def site(spawn, tmp_path):
    with ExitStack() as stack:
        site = Site(spawn, tmp_path, stack)
        site.expect(http="one two", redis="one two")
        yield site


def test_no_request_is_lost_when_a_different_service_fails_on_each_host(site):
    site.services["one", "redis"].status = 503
    site.expect(http="one two", redis="two")
    site.services["two", "http"].status = 503
    site.expect(http="one", redis="two")


def test_a_drained_host_gets_no_request_when_a_check_fails_on_the_other(site, tmp_path):
    site.nodes["one"].ask("drain maintenance")
    site.expect(http="two", redis="two")
    for service in SERVICES:
        site.services["one", service].status = 503
    (tmp_path / "two.worker-down").touch()
    wait_until(lambda: row_of(site.balancer, "two")["failing"], "the check to report")
    wait_until(lambda: all(each.keys() == {"lost"} for each in site.count(8).values()), "empty services")

"""Health checks with the real programs around them: Prometheus, systemd, HAProxy and Node.js."""

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.e2e.features.http.test_prometheus_grafana import FOLDER, RULES, Prometheus
from tests.outside.programs import CACHE_DIR, conda, debian, fetch_once
from tests.support.deploy.containers import ContainerHost, ContainerSite, container_hosts
from tests.support.polling import wait_until
from tests.support.processes import HOST, ROOT, HeadlessNode, Spawn, free_ports, settings

MANUAL = (ROOT / "docs" / "DEPLOYMENT.md").read_text()
# Listens at once, as many application servers do, but answers 503 until it has warmed up.
SHOP = """
import socket, time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
ready_at = time.monotonic() + float(open("/srv/warm-up").read())

class Shop(BaseHTTPRequestHandler):
    def do_GET(self):
        status = 200 if time.monotonic() >= ready_at else 503
        if self.path != "/health":
            with open("/srv/served", "a") as log:
                print(status, file=log)
        self.send_response(status)
        self.end_headers()
        self.wfile.write(socket.gethostname().encode())

ThreadingHTTPServer(("", 8080), Shop).serve_forever()
"""
UNIT = """
[Service]
ExecStart=/usr/bin/python3 /srv/shop.py
User=www-data
[Install]
WantedBy=multi-user.target
"""
PLUGINS = "/opt/plugins/usr/lib/nagios/plugins"


@contextmanager
def running(log: Path, *command: str | Path) -> Iterator[None]:
    """Run a program for the `with` block, with its output in `log`."""
    with log.open("wb") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output)
    try:
        yield
    finally:
        process.kill()
        process.wait()


@pytest.mark.long
def test_a_failing_check_fires_an_alert_that_names_the_host_and_the_check(
    spawn: Spawn, tmp_path: Path
) -> None:
    first, second, first_http, second_http, port = free_ports(5)
    sample = (FOLDER / "prometheus.yml").read_text().replace("127.0.0.1:5101", f"{HOST}:{first_http}")
    (tmp_path / "prometheus.yml").write_text(sample.replace("15s", "1s"))
    shutil.copy(RULES, tmp_path)
    spawn(HeadlessNode, first, *settings(http__listen=f":{first_http}", tags__metrics=first_http))
    own = settings(http__listen=f":{second_http}", tags__metrics=second_http, health__every_s=0.5)
    own += settings(checks__shop=f"exec:test ! -e {tmp_path}/broken")
    spawn(HeadlessNode, second, "--name", "web-1", "--join", f"{HOST}:{first}", *own)
    options = (f"--config.file={tmp_path}/prometheus.yml", f"--storage.tsdb.path={tmp_path}/data")
    with running(tmp_path / "log", debian("prometheus"), *options, f"--web.listen-address={HOST}:{port}"):
        server = Prometheus(port)
        wait_until(lambda: server.value('gossipd_check_passing{check="shop"}') == 1, "the discovered host")
        (tmp_path / "broken").touch()
        firing = 'ALERTS{alertname="GossipdCheckFailing",alertstate="firing"}'
        wait_until(lambda: server.value(firing) == 1, "the alert")
        (alert,) = (each for each in server.get("/api/v1/alerts")["alerts"] if "check" in each["labels"])
        assert alert["annotations"]["summary"] == "Health check shop is failing on web-1"
        assert server.value('gossipd_check_passing{check="shop"}') == 0  # the host is still scraped
        assert server.value('count(up{job="gossipd"})') == 2
        (tmp_path / "broken").unlink()
        wait_until(lambda: server.value(firing) is None, "the end of the alert")


def test_haproxy_probes_with_options_and_node_js_fetches_by_name(spawn: Spawn, tmp_path: Path) -> None:
    port, http, front = free_ports(3)
    spawn(HeadlessNode, port, *settings(http__listen=f":{http}")).wait_event("http_opened")
    (tmp_path / "haproxy.cfg").write_text(
        "global\n log stdout format raw daemon\n"
        "defaults\n mode http\n log global\n timeout connect 9s\n timeout client 9s\n timeout server 9s\n"
        f"listen nodes\n bind {HOST}:{front}\n option httpchk\n option log-health-checks\n"
        f" http-request set-header Host web-1\n server one {HOST}:{http} check\n"
    )
    log = tmp_path / "log"
    with running(log, debian("haproxy"), "-db", "-f", tmp_path / "haproxy.cfg"):
        wait_until(lambda: "Layer7 check passed, code: 200" in log.read_text(), log.read_text)
        script = f"fetch('http://{HOST}:{front}/members').then((response) => console.log(response.status))"
        assert subprocess.check_output([conda("nodejs=26", "node"), "-e", script], text=True) == "200\n"


@pytest.fixture(scope="module")
def site() -> Iterator[ContainerSite]:
    """A load balancer and two web servers, each with gossipd as a service."""
    with container_hosts(3, "400m") as site:
        balancer, *webs = site
        rows = [f"root@{balancer.ip} lb-1 dns.listen=:5301 notify.urls=exec:/bin/true"]
        for web in webs:
            web.run(
                "cat >/srv/shop.py; echo 0 >/srv/warm-up; install -o www-data /dev/null /srv/served",
                text=SHOP,
            )
            web.run("cat >/etc/systemd/system/shop.service; systemctl enable --now shop", text=UNIT)
            rows.append(
                f"root@{web.ip} {web.name} role=web http=8080 checks.shop=http://127.0.0.1:8080/health"
            )
        (site.home / "hosts").write_text("\n".join(rows))
        site.run_as_operator("gossipd secret >secret; gossipd install --secret secret --machines hosts")
        yield site


@pytest.mark.long
def test_a_rebooted_host_gets_no_request_before_its_service_is_ready(site: ContainerSite) -> None:
    balancer, _, web = site
    haproxy = (*site.netns_prefix(1), debian("haproxy"), "-db", "-f", ROOT / "config/dns/haproxy-dns.cfg")

    def serves() -> bool:
        return web.name in balancer.run("for _ in 1 2 3 4; do curl -sm 1 127.0.0.1:8080; done", status=None)

    with running(site.home / "haproxy.log", *haproxy):
        wait_until(serves, (site.home / "haproxy.log").read_text)
        web.run("echo 20 >/srv/warm-up")
        web.run("systemctl poweroff", status=None)
        wait_until(lambda: "member_blacklisted" in balancer.run("journalctl -u gossipd"), "the leave")
        serves()  # requests that HAProxy may still direct at the host
        wait_until(
            lambda: "removed from SRV" in (site.home / "haproxy.log").read_text(), "HAProxy to drop it"
        )
        web.press_power_button()
        wait_until(serves, (site.home / "haproxy.log").read_text)
    web.wait_booted()
    assert set(web.run("cat /srv/served").split()) == {"200"}
    log = balancer.run("journalctl -u gossipd")
    assert "starting: shop fails: HTTP 503" in log and "people_told" not in log


def define_checks(host: ContainerHost, checks: dict[str, str], override: str = "") -> dict[str, str | None]:
    """Restart the service with additional checks and a drop-in for its unit, and return their results."""
    host.run("cp -n /etc/gossipd/gossipd.toml original; mkdir -p /etc/systemd/system/gossipd.service.d")
    lines = "".join(f"{name} = {json.dumps(f'exec:{command}')}\n" for name, command in checks.items())
    config, count = re.subn(r"(?m)^\[checks\]\n", lambda found: found[0] + lines, host.run("cat original"))
    assert count == 1
    host.run("cat >/etc/gossipd/gossipd.toml", text=config)
    host.run("cat >/etc/systemd/system/gossipd.service.d/test.conf", text=f"[Service]\n{override}\n")
    host.run("systemctl daemon-reload; systemctl restart gossipd")
    results = json.loads(host.run("gossipd call checks --json"))
    return {name: results[name] for name in checks}


@pytest.mark.long
def test_a_restart_of_the_service_is_told_from_a_reboot(site: ContainerSite) -> None:
    _, web, _ = site
    wait_until(lambda: bool(web.run("find /var/lib/gossipd -name '*.boot'")), "the first success")
    before = web.run("journalctl -u gossipd").count("member_ill")
    assert define_checks(web, {"slow": "sleep 2"}) == {"slow": None}
    assert web.run("journalctl -u gossipd").count("member_ill") == before


@pytest.mark.long
def test_process_checks_pass_in_the_sandbox_and_other_failures_name_their_override(
    site: ContainerSite,
) -> None:
    _, web, _ = site
    home = CACHE_DIR / "check-programs"
    download = (
        f"mkdir -p {home}; cd {home}; apt-get download iputils-ping libcap2-bin monitoring-plugins-basic"
    )
    fetch_once(home / "ready", ["sh", "-ec", f"{download}; touch ready"])
    for package in home.glob("*.deb"):
        web.upload(package)
    web.run("dpkg -i libcap2-bin*.deb iputils-ping*.deb && dpkg -x monitoring*.deb /opt/plugins")
    web.run("mkdir -p /home/shop; touch /home/shop/up /tmp/up; install -o gossipd /dev/null /srv/written")
    web.run("echo 'gossipd ALL=(ALL) NOPASSWD: /bin/true' >/etc/sudoers.d/checks")
    processes = {
        "pgrep": "pgrep -u www-data -x python3",
        "procs": f"{PLUGINS}/check_procs -c 1: -u www-data -C python3",
    }
    forbidden = {  # by the directive that the failure must name
        "AmbientCapabilities": "ping -c 1 127.0.0.1",
        "CAP_NET_RAW": f"{PLUGINS}/check_ping -H 127.0.0.1 -p 1 -w 3000,50% -c 4000,90%",
        "PrivateTmp": "test -e /tmp/up",
        "ProtectHome": "test -e /home/shop/up",
        "ReadWritePaths": "touch /srv/written",
    }
    sudo = {"NoNewPrivileges": "sudo -n /bin/true"}
    results = define_checks(web, processes | forbidden | sudo)
    assert [results[name] for name in processes] == [None, None]
    for directive in forbidden | sudo:
        assert re.match(f"the systemd sandbox .*{directive}", results[directive] or ""), results
    assert "AmbientCapabilities" in web.run("gossipd doctor", status=1)
    table = MANUAL[MANUAL.index("| The check needs") : MANUAL.index("| other system calls")]
    overrides = "\n".join(re.findall(r"`(\w+=[^`]*)`", table))
    assert define_checks(web, forbidden, overrides) == dict.fromkeys(forbidden)
    (for_sudo,) = re.findall(r"```ini\n(.*?)```", MANUAL, re.DOTALL)
    assert define_checks(web, sudo, for_sudo) == dict.fromkeys(sudo)

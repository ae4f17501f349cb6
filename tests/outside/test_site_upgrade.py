"""The nginx guide's site is upgraded from the latest release under traffic, and one host is rolled back.

The site also has a Redis primary with a replica, two workers that use the library, and rsyslog. The steps are
those of docs/OPERATING.md and of the changelog's Upgrading section, so review them for each release.
"""

import json
import subprocess
import sys
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import tomlkit

from tests.compat.released_version import PREVIOUS
from tests.outside.programs import debian
from tests.outside.test_health import running
from tests.outside.test_machines import assert_has_modules, source_of
from tests.outside.test_nginx_guide import (
    SETTINGS,
    WEBHOOK,
    guide_hosts,
    no_failed_request,
    read_alerts,
    set_up,
    wait_for_upstream,
)
from tests.outside.test_primary_database import read_recipe
from tests.support.deploy import database_worker
from tests.support.deploy.containers import ContainerHost, ContainerSite
from tests.support.polling import wait_until
from tests.support.processes import ROOT

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]  # the first run also builds the hosts' image
NAMES = ("lb-1", "web-1", "web-2", "web-3", "db-1", "db-2")
WORKER_HOSTS = ("lb-1", "web-1")
WORKER_SETTINGS = "/srv/worker.toml"
COLLECTOR = "relp://10.9.0.250:2514"  # on the operator's workstation
INSTALL = f"""gossipd install --secret cluster.secret --set 'notify.urls=["http://{WEBHOOK}/hook"]'"""
# The check `disk` is advisory, so it can fail on every host while the site keeps serving.
HOST_SETTINGS = f"""
log.sinks = ["{COLLECTOR}"]
checks.disk = {{ run = "exec:test ! -e /srv/full", every_s = 1, affects = [] }}
"""
WORKER_TEMPLATE = """
node = {{ name = "worker-{number}", join = ["10.9.0.1:5001", "10.9.0.2:5001"], data_dir = "/srv/data" }}
tls.secret = "/root/cluster.secret"
log.sinks = ["{collector}"]
"""
WORKER_UNIT = f"""
[Service]
Environment=PYTHONPATH=/srv/library
ExecStart=/usr/local/bin/python3.15 /root/database_worker.py {WORKER_SETTINGS}
KillMode=mixed
Restart=on-failure
"""
RSYSLOG = """
module(load="imrelp")
input(type="imrelp" port="2514" ruleset="gossipd")
template(name="json" type="string" string="%msg%\\n")
ruleset(name="gossipd") {{ action(type="omfile" file="{home}/events" template="json") }}
"""


@pytest.fixture
def site() -> Iterator[ContainerSite]:
    with guide_hosts("nginx,redis-server") as site:
        settings = site.home / "rsyslog.conf"
        settings.write_text(RSYSLOG.format(home=site.home))
        rsyslog = (debian("rsyslogd", "rsyslog"), "-n", "-f", settings, "-i", "NONE")
        with running(site.home / "rsyslog.out", *site.netns_prefix(site.number), *rsyslog):
            yield site


def give_operator(site: ContainerSite, source: Path) -> None:
    """Make this version the workstation's `gossipd`."""
    (site.home / "bin/gossipd").write_text(f'#!/bin/sh\nexec {sys.executable} {source}/gossipd.py "$@"\n')


def merge_settings(host: ContainerHost, path: str, text: str) -> None:
    settings = tomlkit.parse(host.run(f"cat {path}"))
    for section, table in tomlkit.parse(text).unwrap().items():
        settings.setdefault(section, {}).update(table)
    host.run(f"cat >{path}", text=tomlkit.dumps(settings))


def apply_recipe(hosts: dict[str, ContainerHost], source: Path) -> None:
    """Apply a version's recipe for a primary database, to the primary first."""
    database_text, service_text = read_recipe(source)
    # Without this, the service is empty if the primary's gossipd takes more than ten seconds to restart.
    service_text += 'fallback_check = "tcp://{address}"\n'
    for name, text in {"db-1": database_text, "db-2": database_text, "lb-1": service_text}.items():
        merge_settings(hosts[name], SETTINGS, text)
        hosts[name].run("systemctl reload gossipd")
        assert "sets writes=6379" in hosts["db-1"].run("gossipd checks", None)
    for name in WORKER_HOSTS:
        merge_settings(hosts[name], WORKER_SETTINGS, service_text)


def restart_programs(hosts: dict[str, ContainerHost], name: str) -> None:
    """Restart a host's `follow` and worker with its installed version."""
    if name == "lb-1":
        hosts[name].run("systemctl restart gossipd-follow")
    if name in WORKER_HOSTS:
        # The copy stands in for `pip install`, because the hosts have no package index.
        hosts[name].run("systemctl stop worker; rm -rf /srv/library; cp -a /opt/gossipd/lib /srv/library")
        hosts[name].run("systemctl start worker")


def wait_for_workers(hosts: dict[str, ContainerHost]) -> None:
    """Wait until the two workers have done all jobs again."""

    def share_all_jobs() -> bool:
        owners = hosts["db-1"].run("redis-cli hvals owners").split()
        return len(owners) == len(database_worker.JOBS) and len(set(owners)) == len(WORKER_HOSTS)

    hosts["db-1"].run("redis-cli del owners")
    wait_until(share_all_jobs, lambda: hosts["lb-1"].run("gossipd members; journalctl -u worker"))


def build_site(site: ContainerSite, source: Path) -> dict[str, ContainerHost]:
    """Follow the guide with this version, and add the database, the workers and the log sink."""
    give_operator(site, source)
    set_up(site)
    primary, replica = site.add(2, "400m")
    hosts = dict(zip(NAMES, site, strict=True))
    for name in ("db-1", "db-2"):
        hosts[name].run("printf 'bind 0.0.0.0\\nprotected-mode no\\n' >>/etc/redis/redis.conf")
        hosts[name].run("systemctl restart redis-server")
        site.run_as_operator(f"echo root@{hosts[name].ip} {name} >>machines")
    replica.run(f"redis-cli replicaof {primary.ip} 6379")
    site.run_as_operator(f"{INSTALL} --machines machines")
    for host in site:
        merge_settings(host, SETTINGS, HOST_SETTINGS)
        host.run("systemctl restart gossipd")
    for name in WORKER_HOSTS:
        hosts[name].upload(Path(database_worker.__file__))
        hosts[name].upload(site.home / "cluster.secret")
        hosts[name].run("chmod 600 cluster.secret; cat >/etc/systemd/system/worker.service", text=WORKER_UNIT)
        settings = WORKER_TEMPLATE.format(number=hosts[name].number, collector=COLLECTOR)
        hosts[name].run(f"cat >{WORKER_SETTINGS}", text=settings)
    apply_recipe(hosts, source)
    for name in WORKER_HOSTS:
        restart_programs(hosts, name)
    return hosts


@contextmanager
def without_collector(host: ContainerHost) -> Iterator[None]:
    """Keep a host's events in its spools, so that one version must ship what the other has written."""
    nft = [*host.site.netns_prefix(host.number), "nft"]
    rules = "type filter hook output priority 0; tcp dport 2514 reject with tcp reset;"
    subprocess.run([*nft, f"table inet firewall {{ chain output {{ {rules} }}; }}"], check=True)
    yield
    subprocess.run([*nft, "delete table inet firewall"], check=True)


def install(hosts: dict[str, ContainerHost], name: str, source: Path) -> None:
    """Repeat the `install` command for one host, with this version."""
    host = hosts[name]
    give_operator(host.site, source)
    with without_collector(host):
        host.site.run_as_operator(f"grep -w {name} machines >one; {INSTALL} --machines one")
        restart_programs(hosts, name)
    assert_has_modules(host, "/opt/gossipd/lib", source)
    wait_for_upstream(hosts["lb-1"], hosts["web-1"], hosts["web-2"], hosts["web-3"])
    wait_for_workers(hosts)


def wait_for_alerts(site: ContainerSite, expected: list[tuple[str, str, str]]) -> None:
    """Require exactly these reports of an event, a host and a check. Reminders depend on the test's speed."""

    def list_reported() -> list[tuple[str, str, str]]:
        alerts = [alert for alert in read_alerts(site) if alert["event"] not in ("test", "again")]
        return [
            (alert["event"], each["name"], each["service"]) for alert in alerts for each in alert["machines"]
        ]

    wait_until(lambda: len(list_reported()) >= len(expected), lambda: str(read_alerts(site)))
    assert sorted(list_reported()) == sorted(expected), read_alerts(site)


def count_complete_logs(site: ContainerSite) -> Counter[str]:
    """Count, by node name, the processes of which the collector has every event up to `node_stopped`."""
    numbers: dict[str, set[int]] = defaultdict(set)
    stops = {}
    for line in (site.home / "events").read_text().split("\n")[:-1]:
        event = json.loads(line)
        process, _, number = event["id"].rpartition("/")
        numbers[process].add(int(number))
        if event["event"] == "node_stopped":
            stops[process] = event["node_name"]
    return Counter(name for process, name in stops.items() if max(numbers[process]) == len(numbers[process]))


def test_an_upgrade_and_a_rollback_lose_no_request_alert_or_event(site, tmp_path):
    released = source_of(PREVIOUS.commit, tmp_path)
    hosts = build_site(site, released)
    balancer = hosts["lb-1"]
    balancer.run("cp -a /opt/gossipd/lib /srv/released")
    wait_for_upstream(balancer, hosts["web-1"], hosts["web-2"], hosts["web-3"])
    wait_for_workers(hosts)
    alerts = []

    with no_failed_request(balancer) as answers:
        # While each host is upgraded, a check begins to fail on another, of either version.
        for name, failing in zip(NAMES, NAMES[3:] + NAMES[:3], strict=True):
            hosts[failing].run("touch /srv/full")
            install(hosts, name, ROOT)
            alerts.append(("lost", failing, "disk"))
            wait_for_alerts(site, alerts)

        apply_recipe(hosts, ROOT)
        for name in WORKER_HOSTS:
            restart_programs(hosts, name)
            wait_for_workers(hosts)

        # The checks recover during the rollback.
        for name, host in hosts.items():
            host.run("rm /srv/full")
            alerts.append(("back", name, "disk"))
        check = f"--check-config --config {SETTINGS} --set node.data_dir=/var/lib/gossipd"
        assert "single" in balancer.run(f"python3.15 /srv/released/gossipd.py {check}", 2)
        balancer.run(f"sed -i '/^single = /d' {SETTINGS} {WORKER_SETTINGS}")
        install(hosts, "lb-1", released)
        wait_for_alerts(site, alerts)
    assert {"200 m2 old", "200 m3 old", "200 m4 old"} == answers.keys()

    # Only a process that has ended has a known last event. Its successor ships the rest of the spool.
    for name, host in hosts.items():
        host.run("systemctl restart gossipd")
        restart_programs(hosts, name)
    wait_for_workers(hosts)
    expected = dict.fromkeys(NAMES, 2) | {"lb-1": 3, "worker-1": 4, "worker-2": 3}
    wait_until(lambda: count_complete_logs(site) == expected, lambda: str(count_complete_logs(site)))
    wait_for_alerts(site, alerts)
    for name in WORKER_HOSTS:
        journal = hosts[name].run("journalctl -u worker -o cat")
        assert "Traceback" not in journal, journal

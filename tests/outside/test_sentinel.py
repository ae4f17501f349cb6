"""The manual's recipe for a primary database, with real Redis and Sentinel on hosts of their own.

The recipe runs unchanged. Run with `-s` to see what each event has cost the client.
"""

import json
import os
import re
import signal
import subprocess
import sys
import time
import tomllib
from contextlib import contextmanager
from datetime import datetime
from itertools import groupby
from typing import NamedTuple

import pytest

from gossip.common.config.checks import parse_check
from gossip.features.checks.output import find_reason
from tests.outside.programs import conda
from tests.outside.test_primary_database import read_recipe
from tests.support import launch
from tests.support.hosts.network import create_network, find_skip_reason
from tests.support.polling import wait_until
from tests.support.processes import ROOT, settings

LIMIT_S = 3.0
DNS_PORT = "5301"
SENTINEL = ("-p", "26379")
REDIS_SETTINGS = 'protected-mode no\nsave ""\nrepl-diskless-sync-delay 0\n'
SENTINEL_SETTINGS = """\
protected-mode no
sentinel resolve-hostnames yes
sentinel monitor mymaster {primary} 6379 2
sentinel down-after-milliseconds mymaster 5000
sentinel failover-timeout mymaster 10000
"""


class Database:
    """Redis and Sentinel on a host. Each restarts from the file that it has rewritten."""

    def __init__(self, host):
        self.host = host
        self.processes = {}

    def start(self, name, text=None):
        """Start "redis" or "sentinel", with a new settings file if there is a `text`."""
        file = self.host.home / f"{name}.conf"
        if text is not None:
            file.write_text(text)
        with file.with_suffix(".out").open("ab") as log:
            command = [*self.host.build_prefix(), f"redis-{'server' if name == 'redis' else name}", file]
            self.processes[name] = launch.start(command, cwd=self.host.home, stdout=log, stderr=log)
        wait_until(lambda: "refused" not in self.ask(*(() if name == "redis" else SENTINEL), "ping"), name)

    def kill(self, *names):
        for name in names:
            self.processes[name].kill()
            self.processes.pop(name).wait()

    def ask(self, *words):
        done = launch.run([*self.host.build_prefix(), "redis-cli", *words])
        return done.stdout + done.stderr

    def count_seen_replicas(self):
        """Return how many hosts were replicating when this host's Sentinel last asked them."""
        return self.ask(*SENTINEL, "sentinel", "replicas", "mymaster").count("master-link-status\nok\n")

    def list_promotions(self):
        """Return the Unix times at which this host's Sentinel has promoted a replica."""
        found = re.findall(r":X (.*) . \+promoted-slave", (self.host.home / "sentinel.out").read_text())
        return [datetime.strptime(each, "%d %b %Y %H:%M:%S.%f").timestamp() for each in found]


@pytest.fixture
def lan(monkeypatch):
    programs = conda("redis-server", "redis-sentinel").parent
    monkeypatch.setenv("PATH", f"{programs}:{os.environ['PATH']}")
    if reason := find_skip_reason():
        pytest.skip(reason)
    with create_network() as made:
        yield made


@pytest.fixture
def databases(lan):
    made = [Database(host) for host in lan.add(3)]
    yield made
    for each in made:
        each.kill(*each.processes)


class Attempt(NamedTuple):
    """A line of `redis_writer.py`."""

    number: int
    at: float
    ips: list[str]
    is_acknowledged: bool


class Site:
    """Three databases, and a client on the answering node's host. The nodes have a secret."""

    def __init__(self, lan, databases):
        self.lan = lan
        self.databases = databases
        (self.balancer,) = lan.add(1)
        self._shared = [*lan.system.prepare_encryption(lan.home), *settings(node__cluster="orders")]
        self._attempts = lan.home / "attempts"
        self.primary = first = databases[0]
        for each in databases:
            each.start("redis", REDIS_SETTINGS + ("" if each is first else f"replicaof {first.host.ip} 6379"))
        wait_until(self._is_replicating, "the replicas")
        for each in databases:
            each.start("sentinel", SENTINEL_SETTINGS.format(primary=first.host.ip))
        for host in (self.balancer, *(each.host for each in databases)):
            self.start_gossipd(host)
        writer = ROOT / "tests/support/hosts/redis_writer.py"
        with self._attempts.open("wb") as out:
            command = [*self.balancer.build_prefix(), sys.executable, writer, DNS_PORT]
            self.writer = launch.start(command, stdout=out)

    def start_gossipd(self, host):
        database_text, service_text = read_recipe()
        file = host.home / "gossipd.toml"
        file.write_text(service_text if host is self.balancer else database_text)
        own = settings(node__name=f"host-{host.number}", node__data_dir=host.home / "data")
        if host is self.balancer:
            own += settings(dns__listen=f"127.0.0.1:{DNS_PORT}")
        host.run(self.balancer, "--config", str(file), *own, *self._shared)

    def read_attempts(self, since):
        lines = self._attempts.read_text().split("\n")[:-1]
        return [each for line in lines if (each := Attempt(*json.loads(line))).at >= since]

    def wait_for_write(self, former=None):
        """Wait until a host other than `former` acknowledges a write, and take it for the primary."""
        since = time.time()
        others = {each.host.ip: each for each in self.databases if each is not former}

        def list_writers():
            acknowledged = (each.ips[0] for each in self.read_attempts(since) if each.is_acknowledged)
            return [others[ip] for ip in acknowledged if ip in others]

        wait_until(list_writers, lambda: "\n".join(self.balancer.run_command("services")))
        self.primary = list_writers()[-1]

    def _is_replicating(self):
        return self.primary.ask("info", "replication").count("state=online") == 2

    def settle(self):
        """Wait until the primary has both replicas, and every Sentinel is ready for a failover.

        A Sentinel asks each Redis for its role only every ten seconds. One that has not seen the former
        primary as a replica yet would undo its next promotion, which empties the name for half a minute.
        """
        ready = f"status=ok,address={self.primary.host.ip}:6379,slaves=2,sentinels=3"
        wait_until(self._is_replicating, "the replicas")
        for each in self.databases:
            wait_until(lambda each=each: ready in each.ask(*SENTINEL, "info", "sentinel"), ready)
            wait_until(lambda each=each: each.count_seen_replicas() == 2, "Sentinel to see both replicas")
        self.wait_for_members()
        self.wait_for_write()

    def count_alive(self):
        (rows,) = self.balancer.run_command("members --json")
        return [row["status"] for row in json.loads(rows)].count("ok")

    def wait_for_members(self):
        wait_until(self.balancer.control.exists, "the answering node")
        wait_until(lambda: self.count_alive() == len(self.lan.hosts), "the members")

    @contextmanager
    def judge(self, event):
        """Check what the client has seen during the block. Yield a list, which then gets its attempts."""
        began = time.time()
        attempts = []
        yield attempts
        self.wait_for_write()
        attempts += self.read_attempts(began)
        kept = {*map(int, self.primary.ask("smembers", "orders").split())}
        lost = [each for each in attempts if each.is_acknowledged and each.number not in kept]
        promotions = [at for each in self.databases for at in each.list_promotions() if at >= began]
        promoted_at = min(promotions, default=began)
        runs = groupby((each for each in attempts if each.at >= promoted_at), lambda each: each.ips)
        empty_s = max((measure_span([*run]) for ips, run in runs if not ips), default=0.0)
        print(f"{event}: {measure_span(lost):.1f} s of writes lost ({len(lost)}), empty for {empty_s:.1f} s")
        assert measure_span(lost) <= LIMIT_S and empty_s <= LIMIT_S
        assert max(len(each.ips) for each in attempts) == 1


def measure_span(attempts):
    return attempts[-1].at - attempts[0].at if attempts else 0.0


@pytest.fixture
def site(lan, databases):
    made = Site(lan, databases)
    try:
        made.settle()
        yield made
    finally:
        made.writer.kill()
        made.writer.wait()


def test_planned_failovers(site):
    for _ in range(3):
        former = site.primary
        with site.judge("a planned failover"):
            wait_until(
                lambda asked=former: asked.ask(*SENTINEL, "sentinel", "failover", "mymaster") == "OK\n"
            )
            site.wait_for_write(former)
            site.settle()
        assert "lost the role primary" in "\n".join(former.host.run_command("history"))


def test_a_crashed_primary_that_returns_gets_no_write(site):
    former = site.primary
    with site.judge("a crash of Redis"):
        former.kill("redis")
        site.wait_for_write(former)
    with site.judge("its return") as attempts:
        former.start("redis")
        site.settle()
    assert {(*each.ips,) for each in attempts} == {(site.primary.host.ip,)}


def test_a_lost_host_that_returns_gets_no_write(site):
    former = site.primary
    with site.judge("a lost host"):
        site.lan.partition([former.host])
        former.kill("redis", "sentinel")
        former.host.kill()
        site.wait_for_write(former)
    with site.judge("its return") as attempts:
        site.lan.heal()
        former.start("redis")
        former.start("sentinel")
        site.start_gossipd(former.host)
        site.settle()
    assert not [each for each in attempts if former.host.ip in each.ips]


def test_a_rolling_restart_of_gossipd_and_a_stop_of_sentinel_cost_no_write(site):
    with site.judge("a rolling restart") as attempts:
        site.primary.kill("sentinel")
        for each in site.databases:
            each.host.stop()
            wait_until(lambda: site.count_alive() < len(site.lan.hosts), "the leave")
            site.start_gossipd(each.host)
            site.wait_for_members()
    assert {(*each.ips, each.is_acknowledged) for each in attempts} == {(site.primary.host.ip, True)}


def run_role_check(database, **variables):
    """Run the recipe's role check on a host, and return why it fails, or None."""
    program = parse_check(tomllib.loads(read_recipe()[0])["checks"]["primary"]["run"]).program
    command = [*database.host.build_prefix(), *program]
    done = launch.run(command, env=os.environ | variables, stderr=subprocess.STDOUT)
    return find_reason(done.stdout, program) if done.returncode else None


def test_the_check_says_why_redis_is_no_primary(databases):
    database = databases[0]
    assert "Connection refused" in run_role_check(database)
    database.start("redis", REDIS_SETTINGS)
    assert run_role_check(database) is None
    database.ask("replicaof", "master", "6379")  # the second line of `role` is the primary's name
    assert run_role_check(database) == "Redis answers: slave"


@pytest.mark.parametrize("sentinel_password", ["", "requirepass sesame\n"])
def test_the_check_takes_a_password_from_the_environment(databases, sentinel_password):
    database, other, _ = databases
    for each in (database, other):
        each.start("redis", f"{REDIS_SETTINGS}requirepass sesame")
    assert "NOAUTH" in run_role_check(database)
    for named, reason in (("127.0.0.1", None), (other.host.ip, f"Sentinel answers: {other.host.ip} 6379")):
        database.start("sentinel", sentinel_password + SENTINEL_SETTINGS.format(primary=named))
        assert run_role_check(database, REDISCLI_AUTH="sesame") == reason
        database.kill("sentinel")


def test_the_check_may_get_its_password_before_redis_does(databases):
    databases[0].start("redis", REDIS_SETTINGS)
    assert run_role_check(databases[0], REDISCLI_AUTH="sesame") is None


def test_a_sentinel_with_another_password_does_not_fail_the_check(databases):
    database = databases[0]
    database.start("redis", f"{REDIS_SETTINGS}requirepass sesame")
    database.start("sentinel", "requirepass other\n" + SENTINEL_SETTINGS.format(primary=database.host.ip))
    assert run_role_check(database, REDISCLI_AUTH="sesame") is None


def test_the_check_says_that_it_cannot_reach_the_host_that_sentinel_names(databases):
    database, other, _ = databases
    database.start("redis", REDIS_SETTINGS)
    database.start("sentinel", SENTINEL_SETTINGS.format(primary=other.host.ip))
    assert f"{other.host.ip}:6379: Connection refused" in run_role_check(database)


def test_a_sentinel_that_hangs_does_not_fail_the_check(databases):
    database = databases[0]
    database.start("redis", REDIS_SETTINGS)
    database.start("sentinel", SENTINEL_SETTINGS.format(primary=database.host.ip))
    database.processes["sentinel"].send_signal(signal.SIGSTOP)
    assert run_role_check(database) is None

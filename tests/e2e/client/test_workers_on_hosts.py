"""Workers with the library's defaults on several hosts: one owner for each key, and one leader."""

import json
import sys
from random import Random

import pytest

from tests.support import launch
from tests.support.hosts import worker_program
from tests.support.hosts.network import create_network, find_skip_reason
from tests.support.hosts.systems import PORT
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD, ROOT, environment

OTHER_PORTS = f"tcp dport != {PORT} tcp flags & (syn | ack) == syn"


class Worker:
    def __init__(self, host, name, **arguments):
        self.host = host
        self.name = name
        self._arguments = {"name": name, **arguments}
        self._file = host.home / f"{name}.json"
        self.errors = host.home / f"{name}.txt"
        self.process = None

    def __repr__(self):
        return f"{self.name}: {self.view | {'keys': len(self.view['keys'])}} {self.errors.read_text()[-500:]}"

    def start(self):
        program = [sys.executable, worker_program.__file__, self._file, json.dumps(self._arguments)]
        with self.errors.open("wb") as errors:
            env = environment(self.host.home) | {"PYTHONPATH": str(ROOT)}
            self.process = launch.start([*self.host.build_prefix(), *program], env=env, stderr=errors)

    def stop(self, *, kill=False):
        if self.process is not None:
            (self.process.kill if kill else self.process.terminate)()
            self.process.wait()
            self.process = None
            self._file.unlink(missing_ok=True)

    def run(self, *command):
        return launch.run([*GOSSIPD, *command, "--socket", self.view["address"]])

    @property
    def view(self):
        return json.loads(self._file.read_text()) if self._file.exists() else {"keys": [], "leads": False}


@pytest.fixture
def lan():
    if reason := find_skip_reason():
        pytest.skip(reason)
    with create_network() as network:
        yield network


@pytest.fixture
def workers(lan):
    made = []
    yield made
    for worker in made:
        worker.stop()


def settle(workers, idle=()):
    """Wait until all workers but the `idle` ones share the keys and have one leader. Return the owners."""
    owners = {}

    def is_settled():
        views = {worker.name: worker.view for worker in workers}
        claims = [(key, name) for name, view in views.items() for key in view["keys"]]
        owners.update(claims)
        return (
            sorted(key for key, _ in claims) == [*worker_program.KEYS]
            and {name for _, name in claims} == {worker.name for worker in workers if worker not in idle}
            and sum(view["leads"] for view in views.values()) == 1
            and not any(views[worker.name]["leads"] for worker in idle)
        )

    wait_until(is_settled, lambda: "\n".join(map(repr, workers)))
    return owners


def kill_and_restart(lan, workers, victim):
    victim.stop(kill=True)
    settle(workers, [victim])
    victim.start()


def restart_at_once(lan, workers, victim):
    victim.stop(kill=True)
    victim.start()


def drain_and_restart(lan, workers, victim):
    assert victim.run("drain").returncode == 0
    settle(workers, [victim])
    victim.stop()
    victim.start()
    wait_until(lambda: victim.view.get("sees") == len(workers), victim.__repr__)
    settle(workers, [victim])
    assert victim.run("undrain").returncode == 0


def restart_behind_firewall(lan, workers, victim):
    walled = [worker for worker in workers if worker.host is victim.host]
    for worker in walled:
        worker.stop()
    lan.drop(targets=[victim.host], what=OTHER_PORTS)
    for worker in walled:
        worker.start()
    # Peers take back a worker whose key they know, so one with a data directory is a member again.
    idle = [worker for worker in walled if not (worker.host.home / worker.name).exists()]
    for worker in idle:
        assert_shut_out(worker)
    settle(workers, idle)
    lan.heal()


def roll(lan, workers, victim):
    for worker in workers:
        worker.stop()
        worker.start()
        settle(workers)


def assert_shut_out(worker):
    """Check that the library and `status` name the port to open."""
    wait_until(lambda: "address" in worker.view, worker.__repr__)
    advice = f"open TCP port {worker.view['address'].rpartition(':')[2]}"
    wait_until(lambda: advice in worker.errors.read_text(), worker.__repr__)
    wait_until(lambda: advice in " ".join(worker.run("status").stdout.split()), worker.__repr__)


def test_six_workers_share_their_keys_through_every_change(lan, workers):
    rng = Random(176)
    _, secret = options = lan.system.prepare_encryption(lan.home)
    hosts = lan.start(3, *options)
    for number, host in enumerate(hosts * 2):
        settings = {"node": {"data_dir": str(host.home / f"w{number}")}} if host is hosts[1] else {}
        workers.append(Worker(host, f"w{number}", join=hosts[0].address, secret=secret, settings=settings))
        workers[-1].start()
    first = settle(workers)
    with_data = [worker for worker in workers if worker.host is hosts[1]]
    without = [worker for worker in workers if worker not in with_data]
    changes = (kill_and_restart, restart_at_once, drain_and_restart, restart_behind_firewall)
    steps = [(step, rng.choice(group)) for step in changes for group in (with_data, without)] + [(roll, None)]
    rng.shuffle(steps)
    for step, victim in steps:
        step(lan, workers, victim)
        assert settle(workers) == first, step.__name__


def test_a_worker_gives_up_its_keys_if_a_later_host_cannot_connect(lan, workers):
    [first] = lan.start(1)
    lan.drop(targets=[first], what=OTHER_PORTS)
    workers.append(walled := Worker(first, "w1", join=first.address))
    walled.start()
    settle(workers)
    [second] = lan.start(1)
    workers.append(Worker(second, "w2", join=first.address))
    workers[-1].start()
    settle(workers, [walled])
    assert_shut_out(walled)


@pytest.mark.parametrize("has_range", [False, True])
@pytest.mark.parametrize("is_seed_late", [False, True])
def test_workers_that_join_through_localhost_see_each_other(lan, workers, is_seed_late, has_range):
    _, secret = options = lan.system.prepare_encryption(lan.home)
    hosts = lan.add(2)

    def start_seeds():
        for host in hosts:
            host.run(hosts[0], *options, "--listen", f":{PORT}", "--advertise", host.address)
        lan.wait_all_agree()

    if not is_seed_late:
        start_seeds()
    for number, host in enumerate(hosts):
        # Different ports, because these hosts share the directory of their sockets.
        own = f":{5002 + 10 * number}-{5009 + 10 * number}" if has_range else ""
        workers.append(Worker(host, f"w{number}", join=f"localhost:{PORT}", secret=secret, listen=own))
        workers[-1].start()
    if is_seed_late:
        wait_until(lambda: all(worker.view.get("sees") == 1 for worker in workers), workers.__repr__)
        assert not any(worker.view["keys"] for worker in workers)
        start_seeds()
    settle(workers)
    for worker in workers:
        assert worker.view["address"].startswith(f"{worker.host.ip}:")
        assert worker.view["announces"] == [7, {"role": "worker", "late": "tag"}]

"""What a program's node keeps across a restart, and how commands and other programs find a host's node."""

import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from enum import Enum

import pytest

from gossip import Cluster, NodeFailed, NodeGone, Refused
from gossip.client import cluster as cluster_module
from gossip.client import process, subprocesses
from tests.support import launch
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S, GOSSIPD, HOST, ROOT, Node, free_ports


class Role(Enum):
    DB = "db"


@pytest.fixture
def host(spawn):
    node = spawn(Node, free_ports(1)[0], "--name", "host-1")
    node.wait_event("listener_started")
    return node


def test_a_named_program_returns_at_its_address_and_a_namesake_takes_another(host):
    with Cluster(host.address, name="w1") as first, Cluster(host.address, name="w1") as namesake:
        address = first.address
        assert namesake.address != address
    with Cluster(host.address, name="w1") as again:
        assert again.address == address
    with Cluster(f"{HOST}:{free_ports(1)[0]}", name="w1", join_s=0) as of_other_cluster:
        assert of_other_cluster.address != address


def test_commands_that_only_read_prefer_the_hosts_node(host):
    with Cluster(host.address, name="w1", tags={"role": "w"}, join_s=DEADLINE_S):
        assert launch.run([*GOSSIPD, "members"]).returncode == 0
        assert "no tags" in launch.run([*GOSSIPD, "tags"]).stdout
        for change in (["drain"], ["tags", "a=b"], ["stop"]):
            assert "several nodes are running" in launch.run([*GOSSIPD, *change]).stderr


def test_drain_names_the_programs_that_it_leaves_in_service(host):
    with Cluster(host.address, name="w1", tags={"role": "w"}, join_s=DEADLINE_S) as worker:
        wait_until(lambda: "w1" in launch.run([*GOSSIPD, "members"]).stdout)
        done = launch.run([*GOSSIPD, "drain", "--socket", "host-1"])
        assert "still in service at this IP: w1;" in done.stdout
        wait_until(lambda: worker.members(name="host-1")[0].ill)
        assert worker.oldest(role="w") == worker.me
        assert "still in service" not in launch.run([*GOSSIPD, "drain", "--socket", "w1"]).stdout


def test_attach_waits_for_a_node_that_is_not_running(spawn, monkeypatch):
    [port] = free_ports(1)
    attempts = []
    connect = cluster_module.connect_to_node
    monkeypatch.setattr(cluster_module, "connect_to_node", lambda where: attempts.append(1) or connect(where))
    with pytest.raises(NodeGone):
        Cluster.attach("late", wait_s=0)
    with ThreadPoolExecutor(1) as pool:
        attaching = pool.submit(Cluster.attach, "late", wait_s=DEADLINE_S)
        wait_until(lambda: len(attempts) > 2)
        spawn(Node, port, "--name", "late")
        with attaching.result() as cluster:
            assert cluster.oldest().name == "late"


def test_each_forked_child_is_warned_once_by_oldest():
    program = """if True:
        import os
        from gossip import Cluster
        cluster = Cluster()
        cluster.oldest()
        for _ in range(2):
            if not os.fork():
                os._exit(not cluster.oldest() == cluster.oldest() == cluster.me)
            assert os.wait()[1] == 0
    """
    env = os.environ | {"PYTHONPATH": str(ROOT)}
    done = subprocess.run(
        [sys.executable, "-c", program], env=env, capture_output=True, text=True, check=True
    )
    assert done.stderr.count("same answer from oldest()") == 2


def test_a_child_that_is_forked_before_the_node_is_up_finds_it(host):
    program = """if True:
        import os, sys
        from gossip import Cluster
        cluster = Cluster(sys.argv[1], wait=False)
        if not os.fork():
            cluster.wait_for(2, timeout_s=200)
            os._exit(0)
        sys.exit(os.wait()[1] != 0)
    """
    env = os.environ | {"PYTHONPATH": str(ROOT)}
    assert subprocess.run([sys.executable, "-c", program, host.address], env=env).returncode == 0


def test_a_programs_node_leaves_systemd_to_the_program(monkeypatch):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(name := f"\0gossipd-test-{os.getpid()}")
        monkeypatch.setenv("NOTIFY_SOCKET", f"@{name[1:]}")
        Cluster().close()
        with pytest.raises(BlockingIOError):
            manager.recv(100, socket.MSG_DONTWAIT)


def test_pythons_values_reach_the_node_as_from_a_file(tmp_path, socket_path):
    settings = {"node": {"data_dir": tmp_path / "data"}, "control": {"socket": socket_path}}
    with (
        Cluster(name=Role.DB, tags={"role": Role.DB}, settings=settings),
        Cluster.attach(socket_path) as cluster,
    ):
        cluster.set_tags(primary=True)
        assert (cluster.me.name, cluster.me.tags) == ("db", {"role": "db", "primary": "true"})
        with pytest.raises(TypeError, match="b'users'"):
            cluster.send_event("flush", b"users")
        cluster.send_event("flush", "users")
        with pytest.raises(Refused):  # its refusal has no id, so it must find this request
            cluster.send_event("flush", {"id": 7})
    assert [*(tmp_path / "data").glob("*.json")]


def test_a_program_that_cannot_run_its_node_gets_the_reason(tmp_path, monkeypatch):
    monkeypatch.setattr(subprocesses, "_python_executable", lambda: str(tmp_path / "python3"))
    with pytest.raises(NodeFailed, match=r"No such file.*python3"):
        Cluster()
    monkeypatch.setattr(process, "GOSSIPD_SCRIPT", tmp_path / "gossipd.py")
    with pytest.raises(NodeFailed, match="packed program"):
        Cluster()

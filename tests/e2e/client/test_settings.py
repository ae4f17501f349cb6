"""A program's settings reach its node through a descriptor."""

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

from gossip import Cluster
from gossip.client.connection import connect_to_node
from gossip.client.subprocesses import gossipd_command
from tests.support.polling import wait_until
from tests.support.processes import HOST, ROOT, free_ports


def test_long_settings_survive_a_reload_and_stay_private(tmp_path: Path) -> None:
    allow = [HOST, *(f"127.1.{n // 250}.{n % 250}/32" for n in range(10_000))]
    listing = tmp_path / "descriptors"
    check = f"exec:sh -c 'ls -l /proc/self/fd/ >{listing}.new; mv {listing}.new {listing}'"
    settings = {"gossip": {"allow": allow}, "checks": {"descriptors": check}}
    with Cluster(tags={"role": "private"}, settings=settings) as cluster:
        with closing(connect_to_node(cluster.address)) as link:
            assert "private" not in Path(f"/proc/{link.pid}/cmdline").read_text()
        subprocess.run(gossipd_command("reload", "--socket", cluster.address), check=True)
        assert b"private" in subprocess.check_output(gossipd_command("tags", "--socket", cluster.address))
        wait_until(listing.exists, "the health check")
    assert "memfd:gossipd" not in listing.read_text()


def test_clients_recognise_a_restarted_node_by_its_settings() -> None:
    (port,) = free_ports(1)

    def read_launch(role: str) -> str:
        with (
            Cluster(listen=f"{HOST}:{port}", tags={"role": role}) as cluster,
            closing(connect_to_node(cluster.address)) as link,
        ):
            return link.hello["launch"]

    first = read_launch("web")
    assert read_launch("db") != first
    with open(os.devnull):  # the settings get another descriptor
        assert read_launch("web") == first


# Restarts once, as a node does after its host's address has changed.
MOVING_NODE = """
import os, sys, types
from gossip.cli.node import parse_node_arguments
from gossip.process.address_watch import AddressWatch
print(parse_node_arguments(sys.argv[1:]).from_python)
if "HAS_MOVED" not in os.environ:
    os.environ["HAS_MOVED"] = "1"
    watch = AddressWatch(types.SimpleNamespace(listen_rule=None))
    watch.new_ip = "127.0.0.2"
    watch.restart_if_moved()
"""


def test_a_node_that_restarts_at_a_new_address_reads_the_settings_again(tmp_path: Path) -> None:
    (tmp_path / "settings").write_text("{}")
    with (tmp_path / "settings").open() as file:
        command = [sys.executable, "-c", MOVING_NODE, f"--from-python=fd:{file.fileno()}"]
        assert subprocess.check_output(command, cwd=ROOT, pass_fds=[file.fileno()]).split() == [b"{}", b"{}"]

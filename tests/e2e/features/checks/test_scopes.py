"""Checks that affect only some services, beside a real node of version 0.7.0."""

from __future__ import annotations

import gossip
from tests.compat.released_version import Version070, run_there
from tests.e2e.features.checks.test_starting import row_of
from tests.support.polling import wait_until
from tests.support.processes import LONG_TIMEOUTS, Node, free_ports, settings

OLD_CLIENT = """
import gossip, sys
with gossip.Cluster.attach(sys.argv[1]) as cluster:
    print(cluster.me.ill)
"""


def test_an_older_node_omits_the_whole_host_unless_only_an_advisory_check_fails(spawn, tmp_path):
    old_port, port = free_ports(2)
    sockets = {name: str(tmp_path / name) for name in ("old", "new")}
    tags = ("--tag", "http=80", "--tag", "redis=6379", *LONG_TIMEOUTS)
    old = spawn(Version070, old_port, "--name", "old", *tags, *settings(control__socket=sockets["old"]))
    own = settings(control__socket=sockets["new"], health__every_s=0.5, health__startup_s=0)
    own += settings(checks__disk='{run="exec:false", affects=[], failures=1}')
    own += settings(checks__cache=f"exec:test ! -e {tmp_path}/down", checks__cache__affects="redis")
    new = spawn(Node, port, "--name", "new", "--join", old.address, *tags, *own)
    wait_until(lambda: row_of(new, "new")["failing"] and not row_of(new, "new")["starting"], "the checks")
    new.ask("state 7")
    wait_until(lambda: row_of(old, "new").get("state") == 7, "the old node to have the latest record")
    assert row_of(old, "new")["usable"]
    assert row_of(old, "new")["tags"] == {"http": "80", "redis": "6379"}

    (tmp_path / "down").touch()
    wait_until(lambda: not row_of(old, "new")["usable"], "the old node to omit the host")
    assert [check["name"] for check in row_of(old, "new")["failing"]] == ["cache"]
    for where, web in (("old", ["old"]), ("new", ["new", "old"])):
        with gossip.Cluster.attach(sockets[where]) as cluster:
            assert sorted(member.name for member in cluster.discover("http")) == web
            assert [member.name for member in cluster.discover(port_tag="redis")] == ["old"]
    assert "cache fails" in run_there(Version070.commit, "-c", OLD_CLIENT, sockets["new"])

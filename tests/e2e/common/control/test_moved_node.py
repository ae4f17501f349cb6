"""`follow`, the library and `attach` find their node at its new address, and refuse another cluster."""

from gossip import Cluster
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD, HeadlessNode, Process, free_ports, settings
from tests.support.terminal.emulator import Terminal


def test_consumers_follow_their_node_but_not_another_cluster(spawn, tmp_path, caplog, request):
    def start(port, data_dir="data", **more):
        node = spawn(
            HeadlessNode, port, "--name", "mover", *settings(node__data_dir=tmp_path / data_dir, **more)
        )
        node.wait_event("control_opened")
        return node

    ports = free_ports(2)
    template, output = tmp_path / "list.j2", tmp_path / "list"
    template.write_text("{{ members | map(attribute='address') | join }}")
    old = start(ports[0])
    options = "--template", str(template), "--output", str(output), "--wait-s", "0", "--socket", old.address
    following = spawn(Process, "follow", *options)
    shell = Terminal(tmp_path, [*GOSSIPD, "attach", old.address])
    request.addfinalizer(shell.close)
    shell.wait(lambda: shell.prompt() == "")
    wait_until(output.exists, lambda: following.stderr)
    with Cluster.attach(old.address) as cluster:
        assert old.stop() == 0
        new = start(ports[1])
        wait_until(lambda: output.read_text() == new.address, lambda: following.stderr)
        wait_until(lambda: cluster.me.address == new.address, lambda: caplog.text)
        shell.wait_line(f".* the node has moved from {old.address} to {new.address}")
        assert new.stop() == 0
        start(ports[1], "other", node__cluster="staging")
        wait_until(lambda: "belongs to another cluster" in following.stderr, lambda: following.stderr)
        wait_until(lambda: "belongs to another cluster" in caplog.text, lambda: caplog.text)
        shell.wait_line(".* belongs to another cluster .*")
        assert cluster.me.health == "suspect"

"""Which node a long-lived client connects to after it has lost its own."""

import errno
from pathlib import Path
from types import SimpleNamespace

import pytest

from gossip.common.control import finder as finder_module
from gossip.common.control.client import ClientRefusedError
from gossip.common.control.finder import NodeFinder, OtherClusterError
from gossip.common.control.sockets import SocketError

OLD, NEW, THIRD = (f"10.0.0.{number}:5001" for number in (1, 2, 3))


class Host:
    """The greetings of the nodes on one host, by socket."""

    def __init__(self):
        self.nodes = {}
        self.connections = 0

    def start(self, address, path=None, **hello):
        defaults = {
            "node": address,
            "name": "",
            "cluster": "",
            "secrets": [],
            "data_dir": "",
            "launch": object(),
        }
        self.nodes[path or self.path_of(address)] = defaults | hello

    def path_of(self, address):
        return f"/default/{address.replace(':', '_')}.sock"

    def list_sockets(self):
        return [Path(path) for path in self.nodes if path.startswith("/default/")]

    def open_client(self, target):
        named = (path for path, hello in self.nodes.items() if target in (path, hello["node"], hello["name"]))
        if (path := next(named, None)) is None:
            raise SocketError("no node is listening there")
        hello = self.nodes[path]
        if "problem" in hello:
            raise ClientRefusedError(hello["problem"])
        self.connections += 1
        return SimpleNamespace(hello=hello, address=hello["node"], target=path, close=self.close)

    def close(self):
        self.connections -= 1

    def lose_node(self, target=OLD, **options):
        """Return a finder that was connected to `target`, which has stopped since."""
        finder = NodeFinder(target, self.open_client, **options)
        client = finder.connect()
        assert finder.remember(client) == ""
        client.close()
        del self.nodes[client.target]
        return finder


@pytest.fixture
def host(monkeypatch):
    host = Host()
    monkeypatch.setattr(finder_module, "list_sockets", host.list_sockets)
    return host


@pytest.mark.parametrize("identity", [{"name": "lb"}, {"launch": "a"}, {"data_dir": "/data"}])
def test_a_node_is_found_at_each_new_address(host, identity):
    host.start(OLD, **identity)
    finder = host.lose_node()
    for before, now in ((OLD, NEW), (NEW, OLD)):
        host.start(THIRD, name="other")
        host.start(now, **identity)
        client = finder.connect()
        assert finder.remember(client) == f"the node has moved from {before} to {now}"
        client.close()
        del host.nodes[finder.target]
    assert host.connections == 0


@pytest.mark.parametrize(
    ("before", "now"),
    [
        ({}, {}),
        ({"name": "lb"}, {"name": "db"}),
        ({"name": "lb", "data_dir": "/shared"}, {"name": "db", "data_dir": "/shared"}),
        ({"name": "lb", "launch": "a"}, {"name": "lb", "launch": "a", "cluster": "staging"}),
        ({"name": "lb", "secrets": ["a"]}, {"name": "lb", "secrets": ["b"]}),
    ],
)
def test_another_node_at_another_address_is_not_used(host, before, now):
    host.start(OLD, **before)
    finder = host.lose_node()
    host.start(NEW, **now)
    with pytest.raises(SocketError, match="no node is listening"):
        finder.connect()
    assert host.connections == 0


def test_a_node_of_the_same_name_that_ran_beside_it_is_not_used(host):
    host.start(OLD, name="lb")
    host.start(NEW, name="lb")
    with pytest.raises(SocketError, match="no node is listening"):
        host.lose_node().connect()


def test_a_node_with_a_fixed_socket_is_not_searched_for(host):
    host.start(OLD, "/run/control.sock", name="lb")
    finder = host.lose_node("/run/control.sock")
    host.start(NEW, name="lb")
    with pytest.raises(SocketError, match="no node is listening"):
        finder.connect()


def test_the_moved_node_is_preferred_to_its_successor(host):
    host.start(OLD, name="lb")
    finder = host.lose_node()
    host.start(OLD, name="db")
    host.start(NEW, name="lb")
    assert (finder.connect().address, host.connections) == (NEW, 1)


@pytest.mark.parametrize(
    ("before", "now", "warning"),
    [
        ({"name": "lb"}, {"name": "lb"}, ""),
        ({"name": "lb"}, {"name": "db"}, f"the node is now db ({OLD}); it was lb ({OLD})"),
        ({}, {}, f"{OLD} was started by another command, and may be a different node"),
        ({"launch": "a", "secrets": ["before"]}, {"launch": "a", "secrets": ["rotated"]}, ""),
        (
            {"launch": "a"},
            {"launch": "a", "cluster": "shop"},
            f'{OLD} is now in another cluster: node.cluster is "shop", and was ""',
        ),
    ],
)
def test_a_successor_at_the_same_address_is_reported(host, before, now, warning):
    host.start(OLD, **before)
    finder = host.lose_node()
    host.start(OLD, **now)
    assert finder.remember(finder.connect()) == warning


@pytest.mark.parametrize(
    ("now", "reason"),
    [
        ({"cluster": "staging"}, 'node.cluster is "staging", and was ""'),
        ({"secrets": ["b"]}, "another secret"),
    ],
)
def test_another_cluster_at_the_same_address_is_refused(host, now, reason):
    host.start(OLD, name="lb", secrets=["a"])
    finder = host.lose_node()
    host.start(OLD, name="lb", **now)
    with pytest.raises(OtherClusterError, match=reason):
        finder.connect()
    assert host.connections == 0


def test_a_name_can_keep_selecting_the_node(host):
    host.start(OLD, name="lb")
    finder = host.lose_node("lb", keeps_name=True)
    host.start(OLD, name="db")
    with pytest.raises(SocketError, match="no node is listening"):
        finder.connect()


def test_a_refusal_at_the_new_address_is_the_reason(host):
    host.start(OLD, name="lb")
    finder = host.lose_node()
    host.start(NEW, problem="too many clients")
    with pytest.raises(SocketError, match=r"10\.0\.0\.2_5001\.sock: too many clients"):
        finder.connect()


def test_a_client_without_spare_descriptors_keeps_its_connection(host, monkeypatch):
    def list_sockets():
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(finder_module, "list_sockets", list_sockets)
    host.start(OLD)
    finder = NodeFinder(OLD, host.open_client)
    assert finder.remember(finder.connect()) == ""

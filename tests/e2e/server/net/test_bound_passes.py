"""Real nodes with passes that bind a name and tags, beside a node whose code ignores its pass."""

import json
import sys
from pathlib import Path
from urllib.request import urlopen

import dns.message
import dns.query
import pytest

from gossip import Cluster, Refused
from tests.compat.released_version import PREVIOUS
from tests.support import launch
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD, HOST, LONG_TIMEOUTS, ROOT, Node, free_ports, settings, starting

ATTACKER_IP = "127.0.0.66"
IGNORE_THE_PASS = f"""
import sys
sys.path.insert(0, {str(ROOT)!r})
import gossipd
from gossip.core.wire.binding import UNBOUND, Binding
from gossip.server.net.tls.policy import TlsPolicy
Binding.explain_conflict = lambda *_: None
TlsPolicy.binding = UNBOUND
sys.exit(gossipd.run())
"""


class ModifiedNode(Node):
    """A node that presents its pass, but announces whatever it is told to."""

    program = (sys.executable, "-c", IGNORE_THE_PASS)


@pytest.fixture
def issue(tmp_path: Path):
    """Return a function that writes a pass for these arguments, and returns the options of a node with it."""

    def run(file: str, *command: str) -> None:
        done = launch.run([*GOSSIPD, *command], cwd=tmp_path)
        assert done.returncode == 0, done.stderr
        (tmp_path / file).write_text(done.stdout)

    def issue_pass(file: str, *args: str, host: str = HOST) -> list[str]:
        run(file, "pass", host, "--secret", "secret", *args)
        return ["--secret", file, *LONG_TIMEOUTS]

    run("secret", "secret")
    return issue_pass


def list_members(node: Node) -> dict[str, dict]:
    return {row["address"]: row for row in json.loads(node.ask("members --json")[0])}


class Observer:
    """A node with every kind of service discovery, and a library client that records its events."""

    def __init__(self, start, options: list[str]) -> None:
        self._start = start
        self._port, self._http, self._dns = free_ports(3)
        self._options = options + settings(
            node__data_dir=f"data-{self._port}",
            http__listen=f"{HOST}:{self._http}",
            dns__listen=f"{HOST}:{self._dns}",
            services__db='{ tags = { role = "db" } }',
        )
        self.start()

    def start(self) -> None:
        self.node = self._start(Node, self._port, *self._options)
        self.socket = self.node.wait_event("control_opened")[0]["socket"]

    def find_databases(self) -> list[str]:
        """Return what DNS, /sd, the catalog, a template and the library know of role=db and of db-1."""
        wait_until(lambda: "is waiting" not in "".join(self.node.ask("status")), "a complete member list")
        questions = (dns.message.make_query(f"{name}.gossip", "A") for name in ("db.role", "db-1.node"))
        answers = [str(dns.query.udp(each, HOST, 30, self._dns).answer[0]) for each in questions]
        for path in ("/sd?role=db", "/sd?service=db", "/v1/health/service/db", "/v1/catalog/service/db"):
            with urlopen(f"http://{HOST}:{self._http}{path}", timeout=30) as page:
                answers.append(page.read().decode())
        follow = ["follow", "--template", "hosts", "--tag", "role=db", "--output", "-"]
        answers.append(launch.run([*GOSSIPD, *follow, "--socket", self.socket]).stdout)
        with Cluster.attach(self.socket) as cluster:
            answers.append(repr([*cluster.members(role="db"), *cluster.instances("db")]))
            answers.append(repr([each for each in cluster.members() if each.name == "db-1"]))
        return answers

    def assert_unaffected(self) -> None:
        for answer in self.find_databases():
            assert HOST in answer and ATTACKER_IP not in answer, answer
        # Every view is built from accepted records, and each accepted name or tag is logged.
        for event in self.node.events("member_described"):
            is_claim = event["name"] == "db-1" or event["tags"].get("role") == "db"
            assert not (is_claim and event["member"].startswith(ATTACKER_IP))


def test_modified_code_cannot_claim_another_role_or_name(tmp_path: Path, issue) -> None:
    db_port, attacker_port = free_ports(2)
    join = ["--join", f"{HOST}:{db_port}"]
    with starting(tmp_path) as start:
        db = start(Node, db_port, *issue("db.pass", "--name", "db-1", "--tag", "role=db"))
        observers = [Observer(start, issue(f"{name}.pass", "--name", name) + join) for name in ("a", "b")]
        options = issue("web.pass", "--name", "web-7", "--tag", "role=web", host=ATTACKER_IP) + join
        attacker = start(
            ModifiedNode, attacker_port, *options, "--name", "web-7", "--tag", "role=web", host=ATTACKER_IP
        )
        for observer in observers:
            for node in (db, attacker):
                observer.node.wait_event("member_certified", member=node.address)
        db.wait_event("member_certified", member=attacker.address)

        def assert_banned_everywhere() -> None:
            for node in (db, *(each.node for each in observers)):
                wait_until(
                    lambda node=node: "contradict its certificate" in "".join(node.ask("status")), "ban"
                )
            for observer in observers:
                observer.assert_unaffected()

        assert "role=db" in attacker.ask("tags role=db")[0]
        assert_banned_everywhere()

        attacker.kill()  # it returns with a new key, to an observer that has restarted too
        observers[0].node.stop()
        observers[0].start()
        claims = ("--name", "db-1", "--tag", "role=db")
        start(ModifiedNode, attacker_port, *options, *claims, host=ATTACKER_IP).wait_event("listener_started")
        observers.append(Observer(start, issue("c.pass") + join + ["--join", attacker.address]))
        observers[-1].node.wait_event("member_added", member=db.address)
        assert_banned_everywhere()


def test_an_honest_node_follows_its_pass_and_changes_role_without_an_alarm(tmp_path: Path, issue) -> None:
    ports = free_ports(5)
    join = ["--join", f"{HOST}:{ports[0]}"]
    service = settings(services__db='{ tags = { role = "db", pool = "" }, certified = true }')
    with starting(tmp_path) as start:
        observer = start(Node, ports[0], "--secret", "secret", "--tag", "role=db", *service, *LONG_TIMEOUTS)
        options = issue("host.pass", "--name", "host-7", "--tag", "role=web", "--tag", "pool=") + join
        refused = start(Node, ports[1], *options, "--tag", "role=db")
        assert refused.wait_exit() == 2
        assert "the tag role=db contradicts this node's certificate, which binds role=web" in refused.stderr

        node = start(Node, ports[2], *options, "--tag", "version=1")
        old = start(PREVIOUS, ports[3], *issue("old.pass", "--tag", "role=old"), *join, "--tag", "role=old")
        for member in (node, old):
            observer.wait_event("member_certified", member=member.address)
        row = list_members(observer)[node.address]
        assert (row["name"], row["tags"]) == ("host-7", {"role": "web", "version": "1"})
        assert row["certified"] == {"name": "host-7", "tags": {"pool": "", "role": "web"}}
        assert any(line.endswith("  name,role,!pool") for line in observer.ask("members"))
        for command in ("tags role=db", "tags role=", "set tags.pool=a", "set node.name=db-1"):
            assert "contradicts this node's certificate" in node.ask(command)[0]
        with Cluster.attach(node.events("control_opened")[0]["socket"]) as own:
            with pytest.raises(Refused, match="binds role=web"):
                own.set_tags(role="db")
            with Cluster.attach(observer.events("control_opened")[0]["socket"]) as cluster:
                assert cluster.instances("db") == []  # the observer's own role=db is not certified
                issue("host.pass", "--name", "host-7", "--tag", "role=db", "--tag", "version=2")
                assert "version=1 contradicts" in node.ask("reload")[0]
                issue("host.pass", "--name", "host-7", "--tag", "role=db")
                node.ask("reload")
                observer.wait_event(
                    "member_described", member=node.address, tags={"role": "db", "version": "1"}
                )
                assert "no member matches" in observer.ask("services db")[0]  # pool is still free
                issue("host.pass", "--name", "host-7", "--tag", "role=db", "--tag", "pool=")
                node.ask("reload")  # only the certificate changes
                wait_until(lambda: [each.member.name for each in cluster.instances("db")] == ["host-7"], "db")
            wait_until(lambda: own.me.tags["role"] == "db", "the library's own row")
        wait_until(
            lambda: list_members(old).get(node.address, {}).get("tags", {}).get("role") == "db",
            "the previous release",
        )
        assert not observer.events("member_blacklisted") and not observer.events("record_rejected")


def test_the_previous_release_and_this_version_start_from_each_others_snapshot(tmp_path: Path, issue) -> None:
    ports = free_ports(2)
    options = [*issue("own.pass"), *settings(node__data_dir="data")]
    with starting(tmp_path) as start:
        first = start(Node, ports[0], *options)
        peer = start(Node, ports[1], *issue("peer.pass", "--tag", "role=web"), "--join", first.address)
        first.wait_event("member_certified", member=peer.address)
        assert first.stop() == 0
        old = start(PREVIOUS, ports[0], *options)
        assert list_members(old)[peer.address]["tags"] == {"role": "web"}
        assert old.stop() == 0 and "snapshot_damaged" not in old.log()
        row = list_members(start(Node, ports[0], *options))[peer.address]
        assert row["certified"]["tags"] == {"role": "web"}


def test_a_rotation_ends_the_certified_role_only_of_a_host_without_a_new_pass(tmp_path: Path, issue) -> None:
    ports = free_ports(3)
    with starting(tmp_path) as start:
        observer = start(Node, ports[0], "--secret", "secret", *LONG_TIMEOUTS)
        kept, demoted = (
            start(Node, port, *issue(file, "--tag", "role=db"), "--join", observer.address)
            for port, file in zip(ports[1:], ("kept.pass", "demoted.pass"), strict=True)
        )
        for node in (kept, demoted):
            observer.wait_event("member_certified", member=node.address)
        for _ in range(3):
            said = launch.run([*GOSSIPD, "secret", "--next", "secret"], cwd=tmp_path).stdout
            issue("kept.pass", "--tag", "role=db")
            kept.ask("reload")
            observer.ask("reload")
        assert "are now invalid" in said
        observer.wait_event("member_certified", member=demoted.address, tags={})
        assert [address for address, row in list_members(observer).items() if "certified" in row] == [
            kept.address
        ]
        assert len(observer.events("member_certified", member=kept.address)) == 1

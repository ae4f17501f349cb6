"""The promises of Pygossip's README and of ours, with six real nodes, plain and as deployed in production.

The nodes have the default timing. `test_doc_commands.py` follows the README's examples to the letter.
"""

import json
import re
import signal
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from urllib.request import urlopen

import pytest
from gevent.server import StreamServer

from tests.support import launch
from tests.support.doc_samples import sample
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD, HOST, Peer, Spawn, environment, free_ports, settings
from tests.support.setups import (
    CLUSTER_SIZE,
    SETUPS,
    DeployedNode,
    Deployment,
    wait_for_all,
    wait_for_members,
)
from tests.support.terminal.emulator import Terminal

CTRL_C, CTRL_D, CTRL_R, TAB = "\x03", "\x04", "\x12", "\t"


@pytest.fixture(params=SETUPS)
def deployment(request: pytest.FixtureRequest, tmp_path: Path, spawn: Spawn) -> Deployment:
    return Deployment(request.param, tmp_path, spawn)


def wait_for_status(nodes: list[DeployedNode], subject: DeployedNode, status: str) -> None:
    wait_for_all(nodes, lambda node: node.read_blacklist().get(subject.address) == status)


def list_banned(nodes: list[DeployedNode]) -> set[str]:
    """Return the members that any of `nodes` has ever blacklisted for misbehaving."""
    return {
        each["member"] for node in nodes for each in node.events("member_blacklisted", reason="misbehaving")
    }


# Pygossip's commands and features.


def test_plus_joins_and_every_node_lists_every_state(deployment: Deployment) -> None:
    nodes = [deployment.start_node(state=state) for state in range(CLUSTER_SIZE)]
    for node in nodes:
        node.wait_event("listener_started")
    for state, (earlier, node) in enumerate(pairwise(nodes)):
        node.type(f"+{earlier.address}\n".encode())
        node.wait_stdout(f"{earlier.address} --> {state}")
    wait_for_members(nodes)
    states = {node.address: state for state, node in enumerate(nodes)}

    changed = nodes[2]
    assert f"{changed.address} --> 9" in changed.ask("9")
    states[changed.address] = 9
    wait_for_all(nodes, lambda node: node.read_states() == states)
    for node in nodes:
        assert sorted(node.run("?")) == sorted(f"{address} --> {state}" for address, state in states.items())
        rows = [re.fullmatch(r"(\S+),\d{10},(\d)", line) for line in node.run("!")]
        assert sorted(row and (row[1], int(row[2])) for row in rows) == sorted(states.items())


def test_every_node_pulls_from_random_members_every_three_seconds(deployment: Deployment) -> None:
    nodes = deployment.start_cluster(*settings(log__level="debug"))

    def count_peers(node: DeployedNode) -> int:
        return len({each["peer"] for each in node.events("pull_finished", purpose="round")})

    wait_for_all(nodes, lambda node: count_peers(node) >= 2)
    assert re.search(r"\b3\.0\b", "".join(nodes[0].run("set", "gossip.interval_s")))


def test_failed_nodes_are_blacklisted_until_a_retry_succeeds(deployment: Deployment) -> None:
    *others, killed, frozen = deployment.start_cluster()
    killed.kill()
    frozen.popen.send_signal(signal.SIGSTOP)
    for failed in (killed, frozen):
        wait_for_status(others, failed, "dead")
        assert failed.address not in "".join(others[0].run("?"))
    members = "\n".join(others[1].run("members"))
    assert re.search(rf"^n5 +{killed.address} +5 +dead for \d", members, re.MULTILINE)
    assert "the host is up, but gossipd is not running" in "".join(others[0].run("explain", "n5"))
    assert "the host is up, and gossipd is frozen or hung" in "".join(others[0].run("explain", "n6"))

    frozen.popen.send_signal(signal.SIGCONT)
    restarted = deployment.start_node("--name", "n5", port=killed.port, state=5)  # without a seed
    wait_for_members([*others, restarted, frozen])
    wait_for_all(others, lambda node: not node.read_blacklist())
    assert not list_banned([*others, restarted, frozen])


def test_a_failed_plus_is_blacklisted_until_a_node_starts_there(deployment: Deployment) -> None:
    nodes = deployment.start_cluster()
    (port,) = free_ports(1)
    nodes[3].type(f"+{HOST}:{port}\n".encode())
    wait_for_all(nodes[3:4], lambda node: f"{HOST}:{port}" in node.read_blacklist())
    wait_for_members([*nodes, deployment.start_node(port=port)])


def test_y_gets_a_node_blacklisted_by_all_and_n_gets_it_readmitted(deployment: Deployment) -> None:
    *honest, liar = deployment.start_cluster()
    liar.type(b"Y\n")
    liar.wait_stdout("adversarial gossip on: garbage")
    wait_for_status(honest, liar, "misbehaving")
    assert re.fullmatch(rf"{liar.address} +misbehaving .*", honest[0].run("blacklist")[1])
    assert "blacklisted" in honest[0].run("explain", "n6")[0]
    assert "node.cluster" not in "".join(honest[0].run("status"))

    def has_retried(node: DeployedNode) -> bool:
        rows = node.ask_json("blacklist")
        assert [row["address"] for row in rows] == [liar.address], "the liar was readmitted while it lied"
        return bool(rows[0]["retries"])

    wait_for_all(honest, has_retried)
    assert not [each for node in honest for each in node.events("member_forgiven", member=liar.address)]

    liar.type(b"N\n")
    wait_for_members([*honest, liar])
    liar.type(b"8\n")
    wait_for_all(honest, lambda node: node.read_states().get(liar.address) == 8)
    assert list_banned([*honest, liar]) == {liar.address}


# The further promises of our README.


def test_a_member_cannot_forge_the_state_of_another(deployment: Deployment) -> None:
    *honest, liar = deployment.start_cluster()
    liar.run("adversary", "forge")
    wait_until(lambda: any(node.events("own_entry_refuted", peer=liar.address) for node in honest))
    honest[0].type(b"7\n")
    wait_for_all(honest, lambda node: node.read_states().get(honest[0].address) == 7)
    changes = {(each["member"], each["state"]) for node in honest for each in node.events("state_changed")}
    assert changes == {(honest[0].address, 7)}
    assert list_banned(honest) <= {liar.address}


def test_any_host_can_join_unless_the_cluster_has_a_secret(deployment: Deployment, spawn: Spawn) -> None:
    nodes = deployment.start_cluster()
    outsider = spawn(DeployedNode, free_ports(1)[0], "--join", nodes[0].address)
    with closing(Peer()) as pygossip:
        nodes[0].type(f"+{pygossip.address}\n".encode())
        if deployment.is_production:
            outsider.wait_event("join_failed", reason="tls_required")
            wait_for_all(nodes[:1], lambda node: pygossip.address in node.read_blacklist())
            assert all(len(node.read_states()) == CLUSTER_SIZE for node in nodes)
            assert nodes[1].address not in outsider.read_states()
        else:
            wait_for_members([*nodes, outsider])
            wait_for_all(nodes, lambda node: node.read_states().get(pygossip.address) == 4)


def test_a_node_from_a_config_file_is_known_by_its_name_and_tags(deployment: Deployment) -> None:
    nodes = deployment.start_cluster(size=CLUSTER_SIZE - 1)
    (deployment.home / "lb.toml").write_text(sample("toml", "../README.md"))
    added = deployment.start_node("--config", "lb.toml", "--join", nodes[0].address)
    wait_for_members([*nodes, added])
    row = rf"lb-1 +{added.address} +0 +healthy +role=lb"
    wait_for_all(nodes, lambda node: any(re.fullmatch(row, line) for line in node.ask("members")))


def test_the_shell_in_a_terminal(deployment: Deployment) -> None:
    nodes = deployment.start_cluster(size=CLUSTER_SIZE - 1)
    (port,) = free_ports(1)
    command = [*GOSSIPD, HOST, str(port), "6", *deployment.list_options(port)]
    with closing(Terminal(deployment.home / "terminal", command)) as screen:
        screen.wait(lambda: screen.prompt() == "")
        screen.type(f"+{nodes[0].address}\r")
        screen.wait_line(f"{nodes[0].address} --> 1: a member")
        wait_for_all(nodes, lambda node: f"{HOST}:{port}" in node.read_states())
        screen.wait(lambda: screen.prompt() == "")
        nodes[0].type(b"7\n")
        screen.wait_line(rf".*{nodes[0].address}.* --> 7.*")
        screen.wait(lambda: screen.prompt() == "")
        screen.type(f"expl{TAB}")
        screen.wait(lambda: screen.prompt() == "explain ADDRESS")  # with a hint for the argument
        screen.type("n1\r")
        screen.wait_line(rf"n1 \({nodes[0].address}\) has been healthy .*")
        screen.wait(lambda: screen.prompt() == "")
        screen.type("set timeout")
        screen.wait_line(r".*pull\.pull_timeout_s +now 5\.0, .*")
        screen.type(f"{CTRL_C}{CTRL_R}expl\r")
        screen.wait(lambda: screen.prompt() == "explain n1")
        screen.type(CTRL_C)
        screen.wait(lambda: screen.prompt() == "")
        screen.type(CTRL_D)
        assert screen.wait_exit() == 0
    wait_for_all(nodes, lambda node: node.read_blacklist() == {f"{HOST}:{port}": "left"})


def test_events_reach_a_file_and_wait_on_disk_for_a_collector(deployment: Deployment) -> None:
    nodes = deployment.start_cluster(size=CLUSTER_SIZE - 1)
    port, collector_port = free_ports(2)
    sinks = json.dumps(["file:events.jsonl", f"tcp://{HOST}:{collector_port}", "stderr"])
    options = ["--join", nodes[0].address, *settings(log__sinks=sinks)]
    if not deployment.is_production:
        options += settings(node__data_dir="data")
    shipper = deployment.start_node(*options, port=port)
    wait_for_members([*nodes, shipper])
    assert shipper.stop() == 0
    addresses = {node.address for node in nodes}

    def list_added(lines: list[bytes]) -> set[str]:
        return {each["member"] for each in map(json.loads, lines) if each["event"] == "member_added"}

    logged = (deployment.home / "events.jsonl").read_bytes().splitlines()
    assert list_added(logged) == addresses
    received: list[bytes] = []

    def collect(sock, _) -> None:
        with sock.makefile("rb") as lines:
            for line in lines:
                received.append(line)

    with closing(StreamServer((HOST, collector_port), collect)) as collector:
        collector.start()
        restarted = deployment.start_node(*options, port=port)
        expected = [json.loads(line) for line in logged]
        wait_until(
            lambda: all(each in [*map(json.loads, received)] for each in expected), lambda: f"{received}"
        )
        restarted.kill()


def test_the_load_test_reports_on_a_temporary_node_and_on_a_member(deployment: Deployment) -> None:
    nodes = deployment.start_cluster()
    # On a busy host, a node sheds the TLS handshakes of further clients.
    load = [*GOSSIPD, "load", "--clients", "2", "--pulls", "100", "--processes", "1", "--timeout-s", "120"]
    for target in (["--spawn", *deployment.shared_options], [nodes[0].address, *deployment.secret_options]):
        done = launch.run([*load, *target], env=environment(deployment.home))
        assert done.returncode == 0, done.stdout + done.stderr
        assert all(word in done.stdout for word in ("pulls/s", "p99", "errors")), done.stdout
    wait_for_members(nodes)


def test_the_demo_serves_its_page_and_reports_a_killed_host(deployment: Deployment) -> None:
    port = free_ports(CLUSTER_SIZE)[0]
    options = ["--nodes", str(CLUSTER_SIZE), "--listen", f"{HOST}:{port}", *deployment.list_options(port)]
    with closing(Terminal(deployment.home / "terminal", [*GOSSIPD, "demo", *options])) as screen:
        url = screen.wait_line(r".*(http://[\d.:]+)/.*")[1]
        screen.wait(lambda: screen.prompt() == "" and f"{CLUSTER_SIZE} members" in screen.row(-1))
        screen.type("kill web-1\r")
        screen.wait_line(r".* web-1 \(.*\) is dead: .*")
        with urlopen(f"{url}/page/machines") as events:
            first = next(line for line in events if line.startswith(b"data:"))
        assert json.loads(first.removeprefix(b"data:"))["verdict"]["headline"].startswith(
            "web-1 has been dead"
        )
        screen.wait(lambda: screen.prompt() == "")
        screen.type(CTRL_D)
        assert screen.wait_exit() == 0

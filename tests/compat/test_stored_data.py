"""Today's node opens the data directory of every release, whole. `record_data.py` says what is in each."""

import fcntl
import json
import re
import shutil
import socket
import sys
import time
from collections.abc import Iterator
from itertools import takewhile
from pathlib import Path
from typing import Any

import pytest

from gossip.features.checks.boot import identify_boot
from tests.compat.record_data import BOOT_ID, PORTS, RECORDINGS, Scenario
from tests.compat.released_version import PREVIOUS
from tests.support.polling import DEADLINE_S, wait_until
from tests.support.processes import GOSSIPD, Node, Spawn

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs all of 127.0.0.0/8")

# Tombstones, alerts and the history expire. So the nodes run just after the recording, however old that is.
_WITH_SHIFTED_CLOCK = """
import runpy, sys, time
shift_s = float(sys.argv.pop(1))
real_time = time.time
time.time = lambda: real_time() + shift_s
runpy.run_path(sys.argv.pop(1), run_name="__main__")
"""


class UpgradedCluster:
    """A copy of one recording, from which today's nodes start."""

    def __init__(self, version: str, spawn: Spawn, home: Path) -> None:
        self.scenario = Scenario(version)
        self.home = home
        shutil.copytree(RECORDINGS / version, home, dirs_exist_ok=True)
        for marker in home.glob("*/*.boot"):  # an upgrade, and no reboot
            marker.write_text(re.sub(rf"{BOOT_ID} \d+", identify_boot(), marker.read_text()))
        (home / "hook").write_text('echo "$GOSSIPD_EVENT $(cut -f1)" >>runs')
        (home / "check").write_text("sleep 600")  # so only stored state can say how the check is doing
        facts = json.loads((home / "facts.json").read_text())
        self.history: list[dict[str, Any]] = facts["history"]
        shift_s = facts["stopped_at"] + 1 - time.time()

        class ShiftedNode(Node):
            program = (sys.executable, "-c", _WITH_SHIFTED_CLOCK, str(shift_s), GOSSIPD[1])

        self._kind = ShiftedNode
        self._spawn = spawn

    def start(self, name: str) -> Node:
        scenario = self.scenario
        options = scenario.list_final_options() if name == "web-1" else scenario.list_options(name)
        if name == "db-2":  # its data was not recorded
            options += ["--join", scenario.address_of("web-1")]
        return self._spawn(self._kind, PORTS[name], *options, host=scenario.ip)

    def read_lines(self, name: str) -> list[str]:
        path = self.home / name
        return path.read_text().splitlines() if path.exists() else []


@pytest.fixture(params=sorted(path.name for path in RECORDINGS.iterdir()))
def version(request: pytest.FixtureRequest) -> Iterator[str]:
    """Provide each version, locked, because another run of these tests would need the same addresses."""
    with (RECORDINGS / request.param / "facts.json").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield request.param


def ask_json(node: Node, command: str) -> Any:
    return json.loads(node.ask(f"{command} --json")[0])


def is_confirmed(node: Node, name: str) -> bool:
    (row,) = ask_json(node, f"members {name}")
    return row["status"] == "ok" and not row["unconfirmed"]


def check_members(cluster: UpgradedCluster, node: Node) -> None:
    rows = {row["name"]: row for row in ask_json(node, "members")}
    assert (rows["web-1"]["state"], rows["web-1"]["tags"]) == (7, {"rack": "r7"})
    assert rows["web-1"]["drained"] == ("new disk" if cluster.scenario.has_health else None)
    assert (rows["db-1"]["tags"], rows["db-2"]["status"]) == ({"role": "db"}, "dead")
    assert node.ask("blacklist --blocked")[-1].startswith(cluster.scenario.address_of("blocked"))


def check_history(cluster: UpgradedCluster, node: Node) -> None:
    """The entries are all there, although their sentences may have been reworded since."""
    fields = ("address", "name", "timestamp", "kind")
    kept = ask_json(node, "history --all")
    for entry in cluster.history:
        assert [entry[field] for field in fields] in [[each[field] for field in fields] for each in kept]
    failure, *_, drain = (entry["what"] for entry in kept if entry["kind"] == "ill")
    assert "disk" in failure and "exit status 1" in failure
    assert drain == "is drained: new disk"


def check_state_of_checks(cluster: UpgradedCluster, node: Node) -> None:
    (own,) = ask_json(node, "members web-1")
    assert [check["name"] for check in own["starting"]] == ["web"]
    node.ask("state 8")  # saved before the command returns
    (snapshot,) = cluster.home.glob("web-1/*.json")
    abandoned = json.loads(snapshot.read_text().splitlines()[1])["checks"]["abandoned"]
    assert [*abandoned] == [cluster.scenario.address_of("db-2")]


def check_spool(cluster: UpgradedCluster) -> None:
    """The collector gets exactly the events that it has missed, and none that it has received."""
    (spool,) = (RECORDINGS / cluster.scenario.version).glob("web-1/*.spool")
    segments = sorted(spool.glob("events-*"))
    recorded = [json.loads(line) for path in segments for line in path.read_bytes().splitlines()]
    # 0.7.0 stopped before it counted any event as delivered, and so saved no offset.
    delivered = sum(json.loads(path.read_bytes())["line"] for path in spool.glob("*.offset"))
    missed = recorded[delivered:]
    assert {"own_state_set", "member_blocked"} <= {event["event"] for event in missed}
    with socket.create_server((cluster.scenario.ip, PORTS["collector"])) as server:
        server.settimeout(DEADLINE_S)
        with server.accept()[0] as sock, sock.makefile("rb") as lines:
            sock.settimeout(DEADLINE_S)
            received = takewhile(lambda event: event != missed[-1], map(json.loads, lines))
            assert [event for event in received if event in recorded] == missed[:-1]


def check_alert(cluster: UpgradedCluster, node: Node) -> None:
    """The open alert is resolved, and not sent again."""
    cluster.start("db-2")
    wait_until(lambda: any("db-2 is back" in each["text"] for each in node.events("people_told")), node.log)
    assert sum("db-2" in each["text"] for each in node.events("people_told")) == 1


def test_the_data_of_a_release_opens_whole(version: str, spawn: Spawn, tmp_path: Path) -> None:
    cluster = UpgradedCluster(version, spawn, tmp_path)
    scenario = cluster.scenario
    node = cluster.start("web-1")
    check_members(cluster, node)
    if scenario.has_health:
        check_history(cluster, node)
    if scenario.has_check_state:
        check_state_of_checks(cluster, node)
    check_spool(cluster)

    peer = cluster.start("db-1")
    peer.wait_event("member_forgiven", member=node.address)
    wait_until(lambda: is_confirmed(node, "db-1"), node.log)  # it may or may not have been declared dead
    assert not peer.events("key_changed") and not node.events("key_changed")
    if scenario.has_hook_state:
        wait_until(lambda: "member-failed db-2" in cluster.read_lines("runs"), node.log)
    if scenario.has_health:
        check_alert(cluster, node)
    assert not [each for each in node.events() if each["event"].endswith("_damaged")]


def test_the_latest_release_has_a_recording() -> None:
    assert (RECORDINGS / PREVIOUS.version).is_dir()

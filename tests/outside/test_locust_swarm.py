"""The locustfile with a Locust master and two workers."""

import csv
import json
import re
from pathlib import Path

from gossip.lab.load.clients import PULLING_CLIENTS
from gossip.lab.load.options import distribute_clients, parse_mix
from tests.e2e.lab.load.test_locustfile import locust, measure
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S, HOST, HeadlessNode, answers, free_ports, starting

MIX = "honest=50,ask=20,pull=20,slow=1,rubbish=1,flood=1"


def test_a_master_and_two_workers_run_the_clients_that_load_would(tmp_path: Path) -> None:
    port, swarm = free_ports(2)
    stats = tmp_path / "run_stats.csv"

    def reported() -> float:
        """Return how many pulls the master has counted, or 0 until it has some of each kind."""
        rows = csv.DictReader(stats.read_text().splitlines() if stats.exists() else ())
        counts = [int(row["Request Count"] or 0) for row in rows if row["Type"] == "pull"]
        return sum(counts) if len(counts) == len(PULLING_CLIENTS) else 0

    master = (
        "--master",
        "--master-bind-host",
        HOST,
        "--master-bind-port",
        str(swarm),
        "--expect-workers",
        "2",
        "--csv",
        str(tmp_path / "run"),
    )
    worker = ("--worker", "--master-host", HOST, "--master-port", str(swarm))
    one, two = tmp_path / "one", tmp_path / "two"
    one.mkdir()
    two.mkdir()
    with starting(tmp_path) as start, locust(one, *worker) as first, locust(two, *worker) as second:
        node = start(HeadlessNode, port)
        wait_until(lambda: answers(port), node.log)
        status, results = measure(tmp_path, node.address, reported, *master, "--users", "20", "--mix", MIX)
        assert (status, first.wait(DEADLINE_S), second.wait(DEADLINE_S)) == (0, 0, 0)
    log = (tmp_path / "err").read_text()
    assert "to 2 ready workers" in log
    spawned = json.loads(re.findall(r"All users spawned: (\{.*\})", log)[0])
    assert {kind: count for kind, count in spawned.items() if count} == distribute_clients(parse_mix(MIX), 20)
    assert sorted((each["method"], each["name"]) for each in results) == [
        ("pull", kind) for kind in sorted(PULLING_CLIENTS)
    ]
    for each in results:
        assert each["num_requests"] > each["num_failures"] == 0
        assert each["total_content_length"] > each["num_requests"]

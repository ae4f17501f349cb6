"""A node that is short of CPU shows the extra time that it allows its peers, without calling it a problem."""

import json

from gossip.core.detection.local_lag import LocalLag
from gossip.features.http.metrics import StateMetrics
from gossip.server.commands.registry import run_command
from tests.support.daemons import running_daemons
from tests.support.peers import free_addresses

LINE = "overload    short of CPU: waits an extra {} s before declaring a silent member dead"


def test_status_and_the_metric_follow_the_allowance(monkeypatch):
    with running_daemons() as start:
        node = start(free_addresses(1)[0]).daemon
        metrics = StateMetrics(node, lambda: node.config.current, lambda: True, lambda: 0)
        for allowance_s, lines in ((0.0, []), (1.0, []), (5.4, [LINE.format(5.4)]), (0.0, [])):
            monkeypatch.setattr(LocalLag, "_backlog_s", allowance_s)
            assert run_command(node, "status").lines[5:] == (*lines, "problems    none")
            assert json.loads(run_command(node, "status --json").lines[0])["allowance_s"] == allowance_s
            (gauge,) = (
                each for each in metrics.collect() if each.name == "gossipd_overload_allowance_seconds"
            )
            assert gauge.samples[0].value == allowance_s

"""A stop sends SIGTERM to hooks and checks together, and ends their grace periods at `node.shutdown_s`."""

import math
from unittest.mock import Mock

from gossip.common.util import termination
from tests.support import launch
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD, HOST, free_ports


def test_a_grace_period_ends_at_the_limit_of_the_stop(monkeypatch):
    monkeypatch.setattr(termination, "_stop_deadline", math.inf)  # restores it afterwards
    monkeypatch.setattr(termination.os, "killpg", killpg := Mock())
    sleep = Mock(side_effect=[None])
    termination.limit_grace_periods(0.0)
    termination.terminate_group(4242, lambda: False, sleep, math.inf)
    assert killpg.call_args_list[0].args == (4242, termination.signal.SIGTERM)
    sleep.assert_called_once()


def test_a_check_gets_sigterm_while_a_hook_is_cleaning_up(tmp_path):
    loop = "touch $0.runs; while :; do sleep 0.1; done"
    cleanups = {"check": "touch told", "hook": "until [ -e told ]; do sleep 0.1; done; touch both"}
    for name, cleanup in cleanups.items():
        (tmp_path / name).write_text(f"trap '{cleanup}; exit' TERM; {loop}")
    (tmp_path / "a.toml").write_text(f"""
        node = {{ listen = "{HOST}:{free_ports(1)[0]}", shutdown_s = 30 }}
        control.socket = "{tmp_path}/s"
        hooks.run = ["user=sh {tmp_path}/hook"]
        checks.a = {{ run = "exec:sh {tmp_path}/check", every_s = 60, timeout_s = 50 }}
    """)
    with launch.start([*GOSSIPD, "a.toml", "--no-shell"], cwd=tmp_path) as node:
        try:
            wait_until((tmp_path / "s").exists, "the control socket")
            launch.run([*GOSSIPD, "call", "--socket", str(tmp_path / "s"), "event", "go"])
            wait_until(lambda: len([*tmp_path.glob("*.runs")]) == 2, "both programs")
        finally:
            node.terminate()
        wait_until((tmp_path / "both").exists, "the hook's cleanup")

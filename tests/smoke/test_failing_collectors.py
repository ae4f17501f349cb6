"""A failing collector cannot receive its own failure, so the node's output and `doctor` report it."""

import json
from pathlib import Path

import pytest

from gossip.cli.main import main
from gossip.common.config.loader import load_settings
from gossip.ops.doctor.command import Finding, RunningNodeStatus, examine
from gossip.server.problems.own_problems import describe_faults
from tests.support.log.failing_collector import running_collector
from tests.support.peers import free_addresses
from tests.support.polling import wait_until
from tests.support.processes import Process, Spawn, free_ports, settings


def test_a_node_reports_a_collectors_failure_once_and_then_its_recovery(
    spawn: Spawn, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(".")  # restored afterwards: doctor changes to the node's directory
    address = f"127.0.0.1:{free_ports(1)[0]}"
    with running_collector(*["401"] * 100_000) as collector:
        own = settings(
            node__listen=address,
            log__sinks=collector.url,
            log__spool_dir=tmp_path / "spool",
            log__retry_base_s=0.05,
            log__retry_max_s=0.05,
            log__batch_wait_s=0.05,
        )
        node = spawn(Process, *own)

        def failing() -> object:
            return json.loads(node.ask("status --json")[0])["failing_sinks"]

        hint = (
            "check the credentials: to send some, add the option #authorization=FILE at the end of the URL, "
            "or #header=NAME:VALUE for an API key"
        )
        reason, shown = f"401 Unauthorized: for fun; {hint}", collector.url.rsplit("/", 1)[0] + "/…"
        wait_until(lambda: failing() == {shown: reason}, "the failure")
        wait_until(lambda: collector.answers[401] > 3, "more tries")
        assert main(["doctor", "--socket", address, "--json"]) == 1
        collector.faults.clear()
        wait_until(lambda: failing() == {}, "that it works")
    wait_until(lambda: node.stderr.count("\n") >= 2, "both messages")
    assert node.stderr.splitlines()[:2] == [
        f"gossipd: {shown} is not accepting events: {reason}; events wait in the spool",
        f"gossipd: {shown} is accepting events again",
    ]


def test_a_node_reports_a_full_disk_for_its_log_file(spawn: Spawn) -> None:
    node = spawn(Process, "--listen", f"127.0.0.1:{free_ports(1)[0]}", *settings(log__file="/dev/full"))
    lost = "file:/dev/full is not accepting events: No space left on device; events wait in memory"
    wait_until(lambda: f"gossipd: {lost}\n" in node.stderr, "the warning")
    assert json.loads(node.ask("status --json")[0])["failing_sinks"] == {
        "file:/dev/full": "No space left on device"
    }


def test_doctor_reports_failing_sinks(tmp_path: Path) -> None:
    own = load_settings(
        sets=[
            f"node.listen={free_addresses(1)[0]}",
            "log.sinks=tcp://127.0.0.1:9",
            f"log.spool_dir={tmp_path}",
        ]
    )

    def found(**failing: str) -> Finding:
        findings = examine(own, RunningNodeStatus(1, [], problems=[*describe_faults("", failing, {})]))
        return next(finding for finding in findings if finding.topic == "log")

    assert found().severity == "ok"
    assert "wait in the spool" in found(collector="refused").remedy
    assert "wait in memory" in found(**{"file:log": "the disk is full"}).remedy
    assert found(collector="refused")[:3] == ("fail", "log", "collector is not accepting events: refused")

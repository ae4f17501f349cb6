"""Every failure alert gets one recovery alert, whatever happens to the host in between."""

import pytest

from tests.support.alerts.outage_search import Step, run_steps
from tests.support.alerts.simulated_cluster import AlertingCluster

FAILS: Step = (0, "ill", (2, "web", "HTTP 503"))
PASSES: Step = (100, "ill", (2, "web", None))
SLOW_START: list[Step] = [(45, "boot_slowly", (2, "web")), (100, "finish_start", (2,))]
REPAIRS: dict[str, list[Step]] = {
    "roll": [(30, "drain", (2,)), PASSES, (105, "undrain", (2,))],
    "stays drained": [(30, "drain", (2,)), PASSES],
    "failed roll": [(30, "drain", (2,)), (60, "undrain", (2,)), PASSES],
    "drain while sending": [(4.6, "drain", (2,)), PASSES],
    "drained reboot": [(30, "drain", (2,)), (35, "crash", (2, True)), *SLOW_START, PASSES],
    "quick crash": [(40, "crash", (2, False)), *SLOW_START, PASSES],
    "long stop": [(30, "leave", (2,)), PASSES, (800, "boot", (2,))],
    "replacement": [(30, "leave", (2,)), (100, "replace", (2,))],
}


@pytest.mark.parametrize("repair", REPAIRS)
def test_a_repaired_check_gets_one_recovery_alert(repair: str) -> None:
    story = run_steps(1, [FAILS, *REPAIRS[repair]], end_s=90)
    log = "\n".join([*story.lines, *story.problems])
    assert [alert.kind for alert in story.alerts] == ["lost", "back"] and not story.problems, log


def test_a_failure_that_a_drain_hid_gets_no_recovery_alert() -> None:
    story = run_steps(1, [FAILS, (1, "drain", (2,)), PASSES, (105, "undrain", (2,))], end_s=60)
    assert story.alerts == []


def test_a_host_that_returns_with_a_failing_check_is_no_all_clear() -> None:
    story = run_steps(1, [FAILS, (20, "crash", (2, True)), (50, "boot", (2,)), PASSES], end_s=60)
    host, check = story.chat()[2:]
    assert host.startswith("m2 is back") and host.endswith("Health checks are failing on m2.")
    assert check.startswith("Health check web is passing again on m2")


def test_a_host_whose_tombstone_was_removed_gets_a_recovery_alert(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 3)
    site.kill(2)
    site.wait(30)
    for number in (1, 3):
        site.do(number, "retire", site.address(2))
    site.wait(30)
    site.revive(2)
    site.wait(60)
    assert [text[:16] for text in site.chat()] == ["m2 has been dead", "m2 is back after"]

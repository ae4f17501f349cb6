"""An alert agrees with what the web UI and the shell of any node show at that moment."""

import pytest

from tests.support.alerts.simulated_cluster import AlertingCluster


def test_alert_status_and_page_agree_on_a_host_that_dies_twice(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 5)
    for headline in ("m5 has been dead since", "m5 has been flapping since"):
        site.kill(5)
        site.wait(12)
        assert site.status().startswith(headline)
        assert site.chat()[-1].startswith(site.status().removesuffix("."))
        assert site.page().startswith(site.status().partition(":")[0])
        site.revive(5)
        site.wait(30)


def test_no_alert_for_a_host_that_is_replaced_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 4)
    site.kill(2)
    site.add(5, name="m2")
    site.wait(60)
    assert site.chat() == [] and site.status() == "" and site.page().startswith("All 4 hosts are healthy.")


def test_replacing_a_dead_host_causes_a_recovery_alert(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 4)
    site.kill(2)
    site.wait(30)
    site.add(5, name="m2")
    site.wait(60)
    assert [text.partition(" since")[0] for text in site.chat()] == [
        "m2 has been dead",
        "m2 (10.0.0.5:5001) is back after 20 seconds.",
    ]


def test_a_dead_process_is_reported_as_a_dead_host_once_the_host_goes_silent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    site = AlertingCluster(monkeypatch, 4)
    site.kill(2, silent=False)
    site.wait(30)
    assert (
        site.chat()[-1].startswith("gossipd on m2 has been dead since ")
        and "host is still up" in site.status()
    )
    site.kill(2)
    site.wait(300)
    assert site.status() in site.chat()[-1] and "m2 has been dead since" in site.status()
    assert site.status().endswith("no response.")


def test_a_recovery_is_one_line_of_the_history(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 4)
    site.kill(2)
    site.wait(15)
    site.revive(2)
    site.wait(10)
    assert [line for line in site.history() if " back " in line or "restarted" in line] == [
        "m2 is back after a few seconds"
    ]


def test_a_healed_partition_is_reported_once_with_both_sides(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 8)
    site.cut(5, 6, 7, 8)
    site.wait(60)
    assert sorted(text.partition(" since")[0] for text in site.chat()) == [
        "Rack a has been unable to reach 4 other hosts",
        "Rack b has been unable to reach 4 other hosts",
    ]
    site.heal()
    site.wait(90)
    assert site.chat()[2:] in (
        ["Rack a can reach rack b again after 50 seconds: m5, m6, m7, m8."],
        ["Rack b can reach rack a again after 50 seconds: m1, m2, m3, m4."],
    )


def test_an_outage_that_grows_is_described_as_a_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 8)
    for number in (2, 7):
        site.fail(number, db="HTTP 503")
        site.wait(40)
        assert site.chat()[-1].startswith(site.status().removesuffix("."))
    assert "db has been failing on 2 of 8 hosts since" in site.chat()[-1]


def test_no_reminder_for_a_check_that_was_removed(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 4)
    site.fail(3, db="HTTP 503")
    site.wait(60)
    site.stop(3)
    site.revive(3)
    site.wait(400)
    assert [text.partition(" since")[0] for text in site.chat()] == [
        "Health check db has been failing on m3",
        "Health check db is passing again on m3 after 1 minute.",
    ]


def test_a_host_that_flapped_long_ago_is_reported_as_dead(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    site = AlertingCluster(monkeypatch, 4)
    for _ in range(3):
        site.kill(2)
        site.wait(20)
        site.revive(2)
        site.wait(15)
    site.wait(700)
    site.kill(2)
    site.wait(20)
    assert site.chat()[-1].startswith("m2 has been dead since") and site.status() in site.chat()[-1]


def test_no_reminder_for_a_service_that_recovered_while_peers_restarted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    site = AlertingCluster(monkeypatch, 4)
    site.fail(3, db="HTTP 503")
    site.wait(20)
    site.stop(3)
    for number in (1, 2, 4):
        site.kill(number, silent=False)
        site.wait(2)
        site.revive(number)
        site.wait(5)
    site.revive(3)
    site.wait(400)
    assert not [text for text in site.chat() if text.startswith("Unresolved")]


def test_an_alert_has_the_address_even_if_its_sender_may_be_partitioned(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    site = AlertingCluster(monkeypatch, 8)
    site.cut(5, 6, 7, 8)
    site.wait(60)
    site.fail(2, db="HTTP 503")
    site.wait(30)
    _, text = site.posts[-1]
    assert " on m2 (role web, 10.0.0.2:5001) since " in text and text.endswith("HTTP 503.")


def test_a_short_outage_stays_unreported_when_a_check_fails_later(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 4)
    site.kill(2, silent=False)
    site.wait(6)
    site.revive(2)
    site.wait(60)
    site.fail(2, db="HTTP 503")
    site.wait(60)
    assert [text.partition(" since")[0] for text in site.chat()] == ["Health check db has been failing on m2"]


def test_no_recovery_alert_after_a_graceful_stop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A node that restarted in the meantime may mistake the stop for a death."""
    site = AlertingCluster(monkeypatch, 4)
    site.kill(1, 2, silent=False)
    site.stop(3)
    site.revive(1, 2)
    site.wait(60)
    site.revive(3)
    site.wait(120)
    assert site.chat() == []


def test_no_alert_for_a_host_replaced_before_its_death_was_detected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    site = AlertingCluster(monkeypatch, 4)
    site.kill(2)
    site.wait(3)
    site.add(5, name="m2")
    site.wait(45)
    site.add(6)
    site.wait(90)
    assert site.chat() == []


def test_a_node_that_was_down_does_not_repeat_a_recovery_alert(monkeypatch: pytest.MonkeyPatch) -> None:
    for away in (1, 2, 3, 4):
        site = AlertingCluster(monkeypatch, 5)
        site.fail(5, db="HTTP 503")
        site.wait(20)
        site.stop(away)
        site.fail(5, db=None)
        site.wait(51)
        site.revive(away)
        site.wait(10)
        site.kill(away, silent=False)
        site.wait(3)
        site.revive(away)
        site.wait(60)
        assert [text.partition(" on m5")[0] for text in site.chat()] == [
            "Health check db has been failing",
            "Health check db is passing again",
        ], away


def test_a_partitioned_rack_does_not_repeat_an_alert_after_healing(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 8)
    site.cut(5, 6, 7, 8)
    site.wait(30)
    site.fail(2, db="HTTP 503")
    site.wait(90)
    site.heal()
    site.wait(60)
    assert sum("Health check db has been failing" in text for text in site.chat()) == 1


def test_a_new_host_does_not_repeat_the_alert_of_a_departed_sender(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for gone in range(1, 5):
        site = AlertingCluster(monkeypatch, 4)
        site.fail(gone % 4 + 1, db="HTTP 503")
        site.wait(60)
        site.stop(gone)
        site.wait(60)
        site.add(5)
        site.wait(60)
        for why in ("HTTP 503", None):  # too short for an alert, but makes all nodes poll
            site.fail(gone % 4 + 1, web=why)
            site.wait(1)
        site.wait(20)
        assert len(site.chat()) == 1, site.chat()


def test_a_service_with_repeated_short_failures_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 4)
    for _ in range(8):
        site.fail(3, db="HTTP 503")
        site.wait(2)
        site.fail(3, db=None)
        site.wait(2)
    (text,) = site.chat()
    assert text.startswith("Health check db has been flapping on m3 since")


def test_all_views_agree_on_a_flapping_service(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 4)
    for _ in range(3):
        site.fail(3, db=None)
        site.wait(3)
        site.fail(3, db="HTTP 503")
        site.wait(3)
    site.wait(6)
    headline = "Health check db has been flapping on m3 since"
    assert site.status().startswith(headline) and site.page().startswith(headline)
    assert site.chat()[-1].startswith(site.status().removesuffix("."))

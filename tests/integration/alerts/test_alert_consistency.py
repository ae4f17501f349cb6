"""What people read in the chat is what the page and the shell of any node say at that moment."""

from __future__ import annotations

import pytest

from tests.support.alerts.simulated_cluster import AlertingCluster


def test_all_say_the_same_of_a_machine_that_dies_twice(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 5)
    for headline in ("m5 is dead since", "m5 comes and goes since"):
        site.kill(5)
        site.wait(12)
        assert site.status().startswith(headline)
        assert site.chat()[-1].startswith(site.status().removesuffix("."))
        assert site.page().startswith(site.status().partition(":")[0])
        site.revive(5)
        site.wait(30)


def test_people_hear_of_no_machine_that_another_has_replaced_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 4)
    site.kill(2)
    site.add(5, name="m2")
    site.wait(60)
    assert site.chat() == [] and site.status() == "" and site.page().startswith("All 4 machines are well.")


def test_people_hear_that_a_dead_machine_is_back_as_another_one(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 4)
    site.kill(2)
    site.wait(30)
    site.add(5, name="m2")
    site.wait(60)
    assert [text.partition(" since")[0] for text in site.chat()] == [
        "m2 is dead",
        "m2 (10.0.0.5:5001) is back after 20 seconds.",
    ]


def test_a_machine_whose_gossipd_was_dead_first_does_not_run_any_more(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    site = AlertingCluster(monkeypatch, 4)
    site.kill(2, silent=False)
    site.wait(30)
    assert site.chat()[-1].startswith("gossipd on m2 is dead since ") and "the machine runs" in site.status()
    site.kill(2)
    site.wait(300)
    assert site.status() in site.chat()[-1] and "m2 is dead since" in site.status()
    assert site.status().endswith("it doesn't answer.")


def test_a_return_is_one_line_of_the_history(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 4)
    site.kill(2)
    site.wait(15)
    site.revive(2)
    site.wait(10)
    assert [line for line in site.history() if " back " in line or "restarted" in line] == [
        "m2 is back after a few seconds"
    ]


def test_after_a_cut_people_read_who_reaches_whom_again(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 8)
    site.cut(5, 6, 7, 8)
    site.wait(60)
    assert sorted(text.partition(" since")[0] for text in site.chat()) == [
        "Rack a can't reach the 4 others, such as m5,",
        "Rack b can't reach the 4 others, such as m1,",
    ]
    site.heal()
    site.wait(90)
    assert site.chat()[2:] in (
        [f"Rack {one} reaches rack {other} again after 50 seconds."] for one, other in ("ab", "ba")
    )


def test_an_outage_that_grows_is_described_as_a_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 8)
    for number in (2, 7):
        site.fail(number, db="HTTP 503")
        site.wait(40)
        assert site.chat()[-1].startswith(site.status().removesuffix("."))
    assert "db fails on 2 of 8 machines since" in site.chat()[-1]


def test_nobody_hears_that_a_service_still_fails_whose_check_is_gone(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 4)
    site.fail(3, db="HTTP 503")
    site.wait(60)
    site.stop(3)
    site.revive(3)
    site.wait(400)
    assert [text.partition(" since")[0] for text in site.chat()] == [
        "db fails on m3",
        "db works again on m3 after 1 minute.",
    ]


def test_a_machine_that_died_often_an_hour_ago_is_dead_and_does_not_come_and_go(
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
    assert site.chat()[-1].startswith("m2 is dead since") and site.status() in site.chat()[-1]


def test_nobody_hears_that_a_service_still_fails_if_it_was_mended_while_others_restarted(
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
    assert not [text for text in site.chat() if text.startswith("Still so")]


def test_a_message_has_the_address_also_if_its_sender_may_be_cut_off(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 8)
    site.cut(5, 6, 7, 8)
    site.wait(60)
    site.fail(2, db="HTTP 503")
    site.wait(30)
    assert site.chat()[-1].endswith("HTTP 503. Its role is web, its address 10.0.0.2:5001.")


def test_a_short_absence_is_no_news_if_a_service_fails_there_later(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 4)
    site.kill(2, silent=False)
    site.wait(6)
    site.revive(2)
    site.wait(60)
    site.fail(2, db="HTTP 503")
    site.wait(60)
    assert [text.partition(" since")[0] for text in site.chat()] == ["db fails on m2"]


def test_nobody_hears_that_a_machine_is_back_that_had_stopped_in_order(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A node that was restarted meanwhile may think that it died."""
    site = AlertingCluster(monkeypatch, 4)
    site.kill(1, 2, silent=False)
    site.stop(3)
    site.revive(1, 2)
    site.wait(60)
    site.revive(3)
    site.wait(120)
    assert site.chat() == []


def test_nobody_hears_of_a_machine_that_was_replaced_before_others_found_it_dead(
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


def test_the_end_is_told_once_also_by_a_node_that_was_away_meanwhile(monkeypatch: pytest.MonkeyPatch) -> None:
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
        assert [text.partition(" on m5")[0] for text in site.chat()] == ["db fails", "db works again"], away


def test_what_a_cut_off_rack_learns_late_is_not_told_again(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 8)
    site.cut(5, 6, 7, 8)
    site.wait(30)
    site.fail(2, db="HTTP 503")
    site.wait(90)
    site.heal()
    site.wait(60)
    assert sum("db fails" in text for text in site.chat()) == 1


def test_a_new_machine_repeats_nothing_that_people_heard_from_one_that_has_gone(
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
        for why in ("HTTP 503", None):  # too short to be told, but all nodes look
            site.fail(gone % 4 + 1, web=why)
            site.wait(1)
        site.wait(20)
        assert len(site.chat()) == 1, site.chat()


def test_people_hear_of_a_service_that_never_fails_for_long(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 4)
    for _ in range(8):
        site.fail(3, db="HTTP 503")
        site.wait(2)
        site.fail(3, db=None)
        site.wait(2)
    (text,) = site.chat()
    assert text.startswith("db fails on m3 again and again since")


def test_all_say_the_same_of_a_service_that_fails_again_and_again(monkeypatch: pytest.MonkeyPatch) -> None:
    site = AlertingCluster(monkeypatch, 4)
    for _ in range(3):
        site.fail(3, db=None)
        site.wait(3)
        site.fail(3, db="HTTP 503")
        site.wait(3)
    site.wait(6)
    headline = "db fails on m3 again and again since"
    assert site.status().startswith(headline) and site.page().startswith(headline)
    assert site.chat()[-1].startswith(site.status().removesuffix("."))

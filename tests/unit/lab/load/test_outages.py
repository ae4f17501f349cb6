"""Only a long run of failures, during which no pull started that was answered, is an outage."""

import pytest

from gossip.lab.load.outages import OutageMeter, Outages


def fail(meter, began, ended, count):
    for number in range(count):
        at = began + (ended - began) * number / (count - 1)
        meter.count_failure(at, at)


def test_outages_add_up_and_include_one_that_has_not_ended():
    meter = OutageMeter()
    fail(meter, 1.0, 3.0, 200)
    meter.count_answer(3.5, 3.5)
    meter.count_answer(4.0, 4.0)
    fail(meter, 5.0, 6.0, 100)
    assert meter.total == Outages(3.0, 300)


@pytest.mark.parametrize(("length_s", "count"), [(5.0, 9), (0.05, 1000)], ids=["few", "brief"])
def test_a_run_that_chance_explains_is_no_outage(length_s, count):
    meter = OutageMeter()
    for began in (0.0, 10.0):
        fail(meter, began, began + length_s, count)
        meter.count_answer(began + 9, began + 9)
    assert meter.total == Outages()


def test_a_node_that_fails_faster_than_it_answers_is_not_down():
    meter = OutageMeter()
    fail(meter, 1.0, 2.0, 500)
    meter.count_answer(1.01, 2.01)
    assert meter.total == Outages()


def test_an_outage_includes_the_hang_before_it_but_not_the_time_before_the_last_answer():
    meter = OutageMeter()
    meter.count_answer(1.5, 2.0)
    meter.count_failure(1.0, 6.0)
    fail(meter, 6.0, 7.0, 99)
    assert meter.total == Outages(5.0, 100)


@pytest.mark.parametrize("ending", ["the test's end", "timeout", "answer"])
def test_stuck_pulls_that_fail_together_are_no_outage(ending):
    meter = OutageMeter()
    meter.count_answer(2.9, 3.0)
    for _ in range(100):
        meter.count_failure(3.0, 5.0)
    if ending == "timeout":
        meter.count_timeout(5.1)
    elif ending == "answer":
        meter.count_answer(5.0, 5.1)
    assert meter.total == Outages()


def test_an_outage_of_slow_failures_lasts_until_the_last_one():
    meter = OutageMeter()
    for began in [3.0] * 50 + [4.0] * 50:
        meter.count_failure(began, began + 1)
    meter.count_answer(5.0, 5.1)
    assert meter.total == Outages(2.0, 100)

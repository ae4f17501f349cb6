"""Announced problems take only the room that a record has left, and are no part of its host's health."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.core.wire.health_tags import FailingCheck, build_health_failure
from gossip.core.wire.problem_names import UNCONFIRMED, name_problem, parse_problem_name
from gossip.core.wire.record import parse_record, sign_record
from tests.support.core.harness import ED, A

NOW = 1_800_000_000
CHECKS = st.builds(
    FailingCheck,
    st.sampled_from(["web", "db", "gossipd:own"]),
    st.integers(NOW - 99, NOW),
    st.text(max_size=90),
    st.sampled_from([None, (), ("http",)]),
)
PROBLEMS = st.builds(
    lambda kind, subject, since, why: FailingCheck(name_problem(kind, subject), since, why, ()),
    st.sampled_from(["unsaved", "log_sink", "service_unhealthy"]),
    st.text(max_size=70),
    st.integers(NOW - 999, NOW),
    st.text(max_size=90),
)


def sign(problems, filler=0, health=None):
    tags = {"x": "y" * filler} if filler else {}
    record = sign_record(
        A,
        1000 * NOW,
        0,
        "lb",
        tags,
        "",
        b"k" * 32,
        ED,
        started_at=NOW,
        health_failure=health,
        problems=problems,
    )
    return parse_record(record.line)


def empty_service(number, since=NOW):
    return FailingCheck(name_problem("service_unhealthy", f"s{number}"), since, "0 of 3 healthy", ())


@pytest.mark.parametrize("filler", range(0, 400, 11))
def test_a_full_record_keeps_its_problems_and_marks_them_after_a_restart(filler):
    problems = [empty_service(number) for number in range(12)]
    before = sign(problems, filler).problems
    after = sign([FailingCheck(each.name, each.since, UNCONFIRMED, ()) for each in problems], filler).problems
    assert before and [(each.name, each.why) for each in after] == [
        (each.name, UNCONFIRMED) for each in before
    ]


@given(
    problems=st.lists(PROBLEMS, max_size=9, unique_by=lambda each: each.name),
    filler=st.integers(0, 510),
    failing=st.lists(CHECKS, max_size=3, unique_by=lambda each: each.name),
    is_drained=st.booleans(),
)
def test_problems_change_nothing_else(problems, filler, failing, is_drained):
    health = build_health_failure(failing, FailingCheck("", NOW, "work") if is_drained else None)
    record = sign(problems, filler, health)
    assert record._replace(line=b"") == sign([], filler, health)._replace(line=b"")
    announced = {each.name for each in record.problems}
    assert announced <= {each.name for each in problems}
    assert not any(record.has_room_for(each) for each in problems if each.name not in announced)


@pytest.mark.parametrize("health", [None, build_health_failure([FailingCheck("web", NOW - 5, "HTTP 503")])])
def test_a_problem_arrives_whole(health):
    problem = FailingCheck(name_problem("log_sink", "tcp://logs:514"), NOW, "refused; 100 %, a+b", ())
    assert sign([problem], health=health).problems == (problem,)


def test_old_problems_do_not_hide_a_new_one():
    record = sign([*map(empty_service, range(30)), empty_service("new", NOW + 1)])
    assert record.problems[0].name.endswith(":snew") and 6 < len(record.problems) < 30


def test_the_reasons_of_other_problems_do_not_count_as_a_lack_of_room():
    record = sign([FailingCheck(empty_service(each).name, NOW, "x" * 80, ()) for each in range(3)], 40)
    assert record.has_room_for(empty_service(3))


@pytest.mark.parametrize("name", ["web", "gossipd", "gossipd-unsaved", "gossipd:of_a_later_version"])
def test_other_names_are_checks(name):
    assert parse_problem_name(name) is None
    record = sign([], health=build_health_failure([FailingCheck(name, NOW, "broken", ())]))
    assert ([each.name for each in record.health_failure.failing], record.problems) == ([name], ())

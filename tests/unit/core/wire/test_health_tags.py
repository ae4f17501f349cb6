"""Health tags carry as much about failing checks as fits into a record."""

from collections.abc import Mapping

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.core.text import normalize_text
from gossip.core.wire.address import Address
from gossip.core.wire.health_tags import (
    FAILING_TAG,
    UNHEALTHY_TAG,
    FailingCheck,
    HealthFailure,
    build_health_failure,
    encode_health_tags,
    parse_health_summary,
    parse_health_tags,
)
from gossip.core.wire.record import (
    MAX_TAGS_BYTES,
    check_tags_size,
    encode_tags,
    parse_record,
    parse_tags,
    sign_record,
)
from tests.support.core.harness import ED, OWN

NAMES = ["backup", "database", "mail", "queue", "web"]
NAME = st.text(st.characters(codec="utf-8", exclude_categories=["C", "Z"]), min_size=1, max_size=20)


def round_trip(failure: HealthFailure, tags: Mapping[str, str]) -> HealthFailure | None:
    """Return the health that peers parse from the record of a node that also has these tags."""
    record = {**tags, **encode_health_tags(failure, lambda more: not check_tags_size({**tags, **more}))}
    assert not check_tags_size(record)
    read_back = parse_tags(encode_tags(record))
    return parse_health_tags(
        {name: read_back[name] for name in (UNHEALTHY_TAG, FAILING_TAG) if name in read_back}
    )


def test_check_output_cannot_inject_another_check() -> None:
    disk = FailingCheck("disk", 7, "2 volumes are full; backup fails: a,b;3 100%")
    assert round_trip(build_health_failure([disk]), {}).failing == (disk,)


@given(st.dictionaries(NAME, NAME, min_size=1, max_size=3), st.none() | NAME)
def test_everything_arrives_if_there_is_room(failing: dict[str, str], drained: str | None) -> None:
    services = [FailingCheck(name, 100 + at, why) for at, (name, why) in enumerate(failing.items())]
    failure = build_health_failure(services, None if drained is None else FailingCheck("", 90, drained))
    found = round_trip(failure, {})
    assert failure is not None and found is not None
    assert (found.since, found.drained) == (failure.since, drained and normalize_text(drained))
    assert [each.name for each in found.failing] == [normalize_text(name) for name in failing][
        : len(found.failing)
    ]
    assert len(found.failing) + found.more_failing == len(failing)


@pytest.mark.parametrize("room", range(0, 400, 7))
def test_a_record_stays_valid_and_keeps_the_essentials_whatever_room_there_is(room: int) -> None:
    services = [FailingCheck(name, 1_800_000_000, "no answer & so on") for name in NAMES]
    for drained in (None, FailingCheck("", 1_800_000_000, "new disk")):
        failure = build_health_failure(services, drained)
        more = {
            "started_at": 1_800_000_000,
            "receivers": "abc,def",
            "health_failure": failure,
        }
        own = {"a": "x" * (MAX_TAGS_BYTES - 2 - room)}
        record = sign_record(OWN, 1_800_000_000_000, 1, "web-1", own, "", ED.new_secret(), ED, **more)
        found = parse_record(record.line)
        assert found is not None and found.tags == own and found.health_failure == record.health_failure
        assert (found.health_failure.drained is None) == (drained is None)
        assert len(found.health_failure.failing) + found.health_failure.more_failing == len(NAMES)
        assert found.started_at is not None or room < (23 if drained is None else 33) + 25


@pytest.mark.parametrize("room", range(60, MAX_TAGS_BYTES - 60, 25))
def test_checks_without_room_are_counted(room: int) -> None:
    services = [FailingCheck(name, 1_800_000_000, "no answer within 10 s") for name in NAMES]
    found = round_trip(build_health_failure(services), {"a": "x" * (MAX_TAGS_BYTES - room)})
    assert found is not None and len(found.failing) + found.more_failing == len(NAMES)
    assert {each.why[:4] + each.why[-5:] for each in found.failing} <= {"", "no a 10 s"}
    if room > 150:
        assert [each.name for each in found.failing] == NAMES


def test_the_summary_of_older_versions_is_parsed() -> None:
    both = "web fails: HTTP 503; db fails: refused"
    assert parse_health_summary(1, both).failing == (FailingCheck("web", 1, "HTTP 503; db fails: refused"),)
    assert parse_health_summary(1, "drained: new disk; web fails").drained == "new disk; web fails"
    assert parse_health_summary(1, "drained").drained == ""
    assert parse_health_summary(1, "drained; web fails: no").drained == "web fails: no"
    assert parse_health_summary(1, "lost in transit").more_failing == 1


@pytest.mark.parametrize("table", ["", ";;", "a,b,c", "a,1,2,3", "99999999999999999", ",,", "a", "%,%25,%"])
def test_untrusted_tags_are_parsed_safely(table: str) -> None:
    assert parse_health_tags({UNHEALTHY_TAG: "5 x", FAILING_TAG: table}) == HealthFailure(
        5, "x", more_failing=1
    )
    assert parse_health_tags({UNHEALTHY_TAG: "soon x", FAILING_TAG: table}) is None


@pytest.mark.parametrize("letter", ["x", "ж", "接", ","])
@pytest.mark.parametrize("count", [1, 3])
def test_a_long_reason_keeps_both_ends_in_any_language(letter: str, count: int) -> None:
    checks = [FailingCheck(name, 1_800_000_000, f"psql{letter * 200}full") for name in NAMES[:count]]
    found = round_trip(build_health_failure(checks), {"a": "x" * 100})
    assert [(each.why[:4], each.why[-4:]) for each in found.failing] == [("psql", "full")] * count
    assert found.why.startswith("backup fails")
    assert found.why.endswith("full") == (count == 1)


def test_a_long_drain_reason_is_shortened() -> None:
    drain = FailingCheck("", 1_800_000_000, "交" * 40 + "換" * 40)
    assert "交...換" in round_trip(build_health_failure([], drain), {}).drained


@pytest.mark.parametrize(
    ("reason", "sizes"),
    [("замена диска, не включать до понедельника, спросить Алису", [1]), ("gossipd roll", range(380, 440))],
)
def test_a_drain_reason_that_fits_stays_whole(reason, sizes):
    check = FailingCheck("web", 1_800_000_000, "refuses connections")
    failure = build_health_failure([check], FailingCheck("", 1_800_000_000, reason))
    found = {round_trip(failure, {"a": "x" * size}).drained for size in sizes}
    assert reason in found and all(reason.startswith(each) for each in found)


def test_a_drain_without_a_reason_gets_none_from_a_failing_check():
    checks = [FailingCheck(f"check{number}", 1_800_000_000, "refuses connections") for number in range(3)]
    failure = build_health_failure(checks, FailingCheck("", 1_800_000_000, ""))
    assert {round_trip(failure, {"a": "x" * size}).drained for size in range(400, 460)} == {""}


@pytest.mark.parametrize("scope", [None, (), ("web",), ("port-{}",)])
def test_the_encodings_that_are_tried_grow_no_faster_than_the_checks(scope):
    def measure_tried_bytes(count):
        checks = [
            FailingCheck(f"site-{n}", 1_800_000_000, "refused", scope and (scope[0].format(n),))
            for n in range(count)
        ]
        tried = []

        def fits(tags):
            tried.append(encode_tags(tags))
            return not check_tags_size(tags)

        found = parse_health_tags(encode_health_tags(build_health_failure(checks), fits))
        assert found.failing[0].name == "site-0"
        return sum(map(len, tried))

    assert measure_tried_bytes(1000) < 15 * measure_tried_bytes(100)


@pytest.mark.parametrize("size", [480, 490, MAX_TAGS_BYTES])
@pytest.mark.parametrize("kind", ["failing", "starting"])
def test_peers_learn_of_checks_although_the_tags_fill_the_longest_record(size, kind):
    checks = [FailingCheck(name, 1_800_000_000, "refused " * 20) for name in NAMES]
    health = build_health_failure(**{"failing": (), kind: checks})
    address = Address.parse("[fd00:1111:2222:3333:4444:5555:6666:7777]:65535")
    tags = {"a": "x" * (size - 2)}
    record = sign_record(
        address,
        10**15 - 1,
        1,
        "n" * 64,
        tags,
        "",
        ED.new_secret(),
        ED,
        is_leaving=True,
        health_failure=health,
    )
    found = parse_record(record.line)
    assert found.verify("", ED) and found.tags == tags
    assert found.health_failure.drained is None
    assert getattr(found.health_failure, kind)[0].name == NAMES[0]

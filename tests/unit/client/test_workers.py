"""Which members own keys and lead, and for how long discovery lists a member that has left."""

import re
from enum import Enum
from ipaddress import ip_address
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip import Move, NoMember
from gossip.client.cluster import Members
from gossip.client.moves import Moves
from gossip.client.replica import Replica
from gossip.client.snapshot import MemberSnapshot
from gossip.core.views.selection import DEPARTED_S

KEYS = range(40)
TAGS = {"role": "worker", "http": "80", "redis": "6379"}
DRAINED = {"ill": "drained", "drained": "", "usable": False}
FAILING = {"ill": "app: broken", "failing": [{"name": "app"}], "usable": False}
STARTING = {"ill": "starting", "starting": [{"name": "app"}], "usable": False}
LEFT = {"status": "left", "blacklisted": "left", "gone_s": 0.0, "failed_scopes": []}
LENIENT = {"discovery": {"keep_ill": True, "fail_open": True}}


def row(number, **fields):
    return {"address": f"10.0.0.{number}:5001", "status": "ok", "tags": TAGS, "started": number, **fields}


def open_cluster(*rows, has_joined=True, snapshot=None):
    """Return the library's view of the node that has the first row."""
    cluster = Members()
    cluster.session = Replica(rows[0]["address"], snapshot)
    cluster.session.apply_full_sync(rows, has_joined=has_joined)
    return cluster


def update(cluster, member):
    cluster.session.apply_event({"lost": 0, "event": None, "member": member})


def list_owners(cluster):
    return {cluster.owner(key, role="worker").host for key in KEYS}


def read_all(moves):
    return list(iter(lambda: moves.take(0), None))


@pytest.mark.parametrize("policy", [{}, LENIENT])
@pytest.mark.parametrize("condition", [DRAINED, FAILING, STARTING, STARTING | {"restarted": True}, LEFT])
def test_the_others_take_the_share_of_a_member_that_is_out_of_service(condition, policy):
    cluster = open_cluster(row(2, **policy), row(1, **condition))
    assert list_owners(cluster) == {"10.0.0.2"}
    assert cluster.owners("key") == [cluster.me] == [cluster.oldest()]


@pytest.mark.parametrize(
    "opinion",
    [
        {"status": "suspect"},
        {"usable": False, "unsteady_s": 5.0},
        {"usable": False, "unreachable_s": 5.0},
        {"failing": [{"name": "disk", "affects": []}]},
        FAILING | {"failing": [{"name": "cache", "affects": ["redis"]}], "unsteady_s": 5.0},
    ],
)
def test_opinions_and_unrelated_checks_move_no_key(opinion):
    cluster = open_cluster(row(2), row(1, **opinion))
    assert list_owners(cluster) == {"10.0.0.1", "10.0.0.2"}
    assert cluster.oldest(role="worker").host == "10.0.0.1"


@pytest.mark.parametrize(("condition", "has_joined"), [(DRAINED, True), (STARTING, True), ({}, False)])
def test_nobody_is_a_placeholder_and_no_error(condition, has_joined):
    cluster = open_cluster(row(1, **condition), has_joined=has_joined)
    for nobody in (cluster.owner("key", role="worker"), cluster.oldest(role="worker")):
        assert not nobody and nobody != cluster.me
        assert (nobody.host, nobody.tags["http"]) == ("nobody.invalid", "80")
    assert cluster.owners("key") == []
    assert cluster.me and cluster.members() == [cluster.me]
    with pytest.raises(NoMember):
        cluster.oldest(role="db")


def test_moves_report_the_join_and_changes_of_health():
    cluster = open_cluster(row(1), has_joined=False)
    moves = Moves(cluster.session, ["key"], {"role": "worker"})
    cluster.session.apply_full_sync([row(1)], has_joined=True)
    assert read_all(moves) == [Move("key", None, cluster.me)]
    update(cluster, row(1, **DRAINED))
    assert read_all(moves) == [Move("key", cluster.me, None)]


def test_failing_members_work_only_while_no_member_is_in_service():
    others = row(3, **DRAINED), row(4, **STARTING), row(5, **STARTING, restarted=True)
    cluster = open_cluster(row(1), row(2, **FAILING), *others)
    assert list_owners(cluster) == {"10.0.0.1"}
    moves = Moves(cluster.session, KEYS, {"role": "worker"})
    update(cluster, row(1, **FAILING))
    assert list_owners(cluster) == {"10.0.0.1", "10.0.0.2"}
    assert {move.key for move in read_all(moves)} == {key for key in KEYS if cluster.owner(key) != cluster.me}
    assert cluster.oldest() == cluster.me


def test_name_selects_by_the_members_names_unless_one_has_such_a_tag():
    cluster = open_cluster(row(1, name="w1"), row(2, name="w2"))
    assert cluster.members(name="w1") == cluster.discover(name="w1", role="worker") == [cluster.me]
    assert {cluster.owner(key, name="w1") for key in KEYS} == {cluster.me}
    update(cluster, row(2, name="w2", tags={"name": "w1"}))
    assert [each.name for each in cluster.members(name="w1")] == ["w2"]
    assert cluster.members(name="w2") == []


Role = Enum("Role", {"DB": "db"})
TextRole = Enum("TextRole", {"DB": "db"}, type=str)


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (True, "true"),
        (Role.DB, "db"),
        (TextRole.DB, "db"),
        (Path("/srv"), "/srv"),
        (3, "3"),
        (ip_address(1), "0.0.0.1"),
    ],
)
def test_a_filter_takes_pythons_values(value, text):
    cluster = open_cluster(row(1, tags={"kind": text}), row(2))
    assert cluster.members(kind=value) == cluster.discover(kind=value) == [cluster.me]
    assert cluster.me.has({"kind": value})


@pytest.mark.parametrize("value", [b"db", ["db", "web"], {"db"}, object()])
def test_a_filter_without_text_is_an_error_that_names_it(value):
    with pytest.raises(TypeError, match=re.escape(repr(value))):
        open_cluster(row(1)).members(kind=value)


def test_keys_are_not_converted():
    cluster = open_cluster(*map(row, range(1, 30)))
    assert cluster.owners(True) == cluster.owners("True") != cluster.owners("true")
    assert cluster.owners(Role.DB) == cluster.owners("Role.DB")


def test_a_node_that_other_hosts_cannot_reach_stops_working():
    cluster = open_cluster(row(1), row(2))
    assert list_owners(cluster) == {"10.0.0.1", "10.0.0.2"}
    cluster.session.apply_full_sync([row(1), row(2)], has_joined=False, is_unreached=True)
    assert list_owners(cluster) == {"10.0.0.2"}


def test_a_node_stays_joined_until_it_restarts():
    cluster = open_cluster(row(1))
    cluster.session.apply_full_sync([row(1)], has_joined=False)
    assert cluster.oldest() == cluster.me
    cluster.session.apply_full_sync([row(1, started=99)], has_joined=False)
    assert not cluster.oldest()


@given(st.lists(st.tuples(st.integers(0, 3), st.sampled_from([{}, {}, DRAINED, FAILING])), max_size=10))
def test_cached_owners_follow_health_and_the_join(changes):
    rows = {number: row(number) for number in (1, 2, 3)}
    cluster = open_cluster(*rows.values(), has_joined=False)
    for number, condition in changes:
        list_owners(cluster)
        if number:
            rows[number] = row(number, **condition)
            update(cluster, rows[number])
        else:
            cluster.session.apply_full_sync(rows.values(), has_joined=True)
        for key in KEYS:
            owner = cluster.owner(key, role="worker")
            assert cluster.owners(key, role="worker")[:1] == ([owner] if owner else [])


def test_discovery_lists_a_member_that_has_left_until_its_time_is_up():
    now = 0.0
    cluster = open_cluster(row(1, tags={}), row(2), snapshot=MemberSnapshot(clock=lambda: now))
    update(cluster, row(2, **LEFT))
    now = DEPARTED_S - 1
    assert [(each.host, each.health) for each in cluster.discover(role="worker")] == [("10.0.0.2", "left")]
    assert cluster.members(role="worker") == cluster.owners("key", role="worker") == []
    now = DEPARTED_S
    assert cluster.discover(role="worker") == []


def test_discovery_follows_updates_of_a_former_member():
    cluster = open_cluster(row(1, tags={}), row(2, **LEFT))
    assert len(cluster.discover(role="worker")) == 1
    update(cluster, row(2, status="blocked"))
    assert cluster.discover(role="worker") == []
    update(cluster, row(2, **LEFT))
    assert len(cluster.discover(role="worker")) == 1

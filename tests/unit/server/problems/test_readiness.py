"""Readiness: the conditions for liveness, readiness and a complete member list."""

import msgspec
import pytest
from msgspec.structs import replace

from gossip.core.dissemination.completeness import Awaited
from gossip.core.events import (
    CLOCK_AHEAD,
    HintReceived,
    JoinFailed,
    JoinRecovered,
    PullFailed,
    PullFinished,
    RequestPurpose,
)
from gossip.core.settings import LiveSettings, NodeSettings, Settings
from gossip.server.api import JoinState
from gossip.server.problems.readiness import TICK_S, Readiness
from tests.support.fake_node import OWN, PEER, FakeNodeApi
from tests.support.metrics import settings_with_seeds

ANSWER = PullFinished(PEER, RequestPurpose.JOIN, 1.0, 60, 2, 1, {}, "closed")


def run_ticks(health: Readiness, seconds: float) -> None:
    for _ in range(int(seconds / TICK_S)):
        health.tick()


def alone() -> FakeNodeApi:
    node = FakeNodeApi()
    node.others = []
    return node


def test_healthy_while_rounds_begin() -> None:
    node = FakeNodeApi()
    health = Readiness(node, settings_with_seeds())
    for _ in range(50):
        run_ticks(health, 3)
        node.round += 1
        assert health.why_unhealthy() is None


@pytest.mark.parametrize(("interval_s", "patience_s"), [(0.1, 10), (3, 10), (60, 180)])
def test_unhealthy_after_three_intervals_without_a_round(interval_s: float, patience_s: float) -> None:
    node = FakeNodeApi()
    health = Readiness(node, settings_with_seeds(interval_s=interval_s))
    run_ticks(health, 1 + patience_s)
    assert health.why_unhealthy() is None
    health.tick()
    assert health.why_unhealthy() == (
        f"no gossip round for {patience_s + 1:g} s; expected one every {interval_s:g} s"
    )
    node.round += 1
    health.tick()
    assert health.why_unhealthy() is None


def test_a_node_that_lacks_the_new_secret_says_so() -> None:
    node = FakeNodeApi()
    health = Readiness(
        node, LiveSettings(Settings(node=NodeSettings(listen="10.0.0.2:5001", join=(str(PEER),))))
    )
    health.handle_event(
        PullFailed(PEER, RequestPurpose.JOIN, 1.0, 0, "tls_other_secret", 1, "another secret: …")
    )
    told = "no member from the snapshot has responded yet: another secret: …"
    assert health.why_not_ready() == told
    health.handle_event(ANSWER)
    node.is_called = False
    assert health.why_not_ready() == "no member connects to this node; run `doctor` to diagnose"
    health.handle_event(
        PullFailed(PEER, RequestPurpose.ROUND, 1.0, 0, "tls_other_secret", 1, "another secret: …")
    )
    assert health.why_not_ready() == "no member connects to this node: another secret: …"


def test_stopping_node_stays_healthy_without_rounds() -> None:
    node = FakeNodeApi()
    health = Readiness(node, settings_with_seeds())
    node.stopping.set()
    run_ticks(health, 60)
    assert health.why_unhealthy() is None


def test_crash_is_permanently_unhealthy() -> None:
    node = FakeNodeApi()
    health = Readiness(node, settings_with_seeds())
    node.exit_status = 1
    assert "crashed" in str(health.why_unhealthy())


def test_node_without_seeds_is_ready_at_once() -> None:
    assert Readiness(alone(), settings_with_seeds()).why_not_ready() is None
    assert Readiness(alone(), settings_with_seeds(str(OWN))).why_not_ready() is None
    node = alone()
    node.is_first = True  # all names lead to itself
    assert Readiness(node, settings_with_seeds("me.example.org:5001")).why_not_ready() is None


def test_node_with_seeds_is_ready_once_a_member_replies() -> None:
    node = alone()
    health = Readiness(node, settings_with_seeds(str(PEER), "seed.example.org:5001", str(OWN)))
    assert health.why_not_ready() == "the node knows no other member yet; node.join has 2 names"
    known, node.others = FakeNodeApi().others, FakeNodeApi().others
    assert health.why_not_ready() == "no member from the snapshot has responded yet"
    health.handle_event(PullFailed(PEER, RequestPurpose.JOIN, 1.0, 0, "refused", 1))
    health.handle_event(HintReceived(PEER, str(OWN), 1, 1))
    health.handle_event(msgspec.structs.replace(ANSWER, against="cluster_mismatch"))
    assert health.why_not_ready() is not None
    health.handle_event(ANSWER)
    assert health.why_not_ready() is None

    node.others = []
    assert "no other member" in str(health.why_not_ready())
    node.others = known
    assert health.why_not_ready() is None
    node.stopping.set()
    assert health.why_not_ready() == "the node is stopping"


def test_node_without_inbound_connections_is_complete_but_not_ready() -> None:
    node = FakeNodeApi()
    node.is_called = False
    health = Readiness(node, settings_with_seeds())
    assert health.why_not_ready() == "no member connects to this node; run `doctor` to diagnose"
    assert health.why_incomplete() is None


@pytest.mark.parametrize("seeds", [(), (str(PEER),)])
def test_every_client_waits_while_members_are_probed(seeds) -> None:
    node = FakeNodeApi()
    node.awaited = Awaited.MEMBERS
    health = Readiness(node, settings_with_seeds(*seeds))
    health.handle_event(ANSWER)
    why = "the node is still probing newly discovered members"
    assert (health.why_not_ready(), health.why_incomplete(), health.why_not_discoverable()) == (
        None,
        why,
        why,
    )


def test_list_stays_complete_after_losing_all_peers() -> None:
    node = FakeNodeApi()
    health = Readiness(node, settings_with_seeds(str(PEER)))
    health.handle_event(ANSWER)
    node.others = []
    assert health.why_not_ready() is not None
    assert health.why_incomplete() is None
    node.stopping.set()
    assert health.why_incomplete() == "the node is stopping"


def test_restarted_seed_is_not_discoverable_while_alone() -> None:
    node = alone()
    health = Readiness(node, settings_with_seeds(interval_s=3.0))
    node.awaited = Awaited.FIRST_PEER
    assert (
        health.why_not_discoverable()
        == "the node knows no other member yet; waiting up to 30 s for one to connect"
    )
    assert (health.why_not_ready(), health.why_incomplete()) == (None, None)


def test_a_node_that_is_not_ready_says_why_it_could_not_join() -> None:
    health = Readiness(alone(), settings_with_seeds(str(PEER)))
    none = "the node knows no other member yet; node.join has 1 name"
    health.handle_event(JoinFailed(str(PEER), "refused"))
    assert health.why_not_ready() == f"{none}: {PEER}: refused"
    health.handle_event(JoinFailed(str(PEER), "cluster_mismatch", "it is of cluster prod"))
    assert health.why_not_ready() == f"{none}: {PEER}: it is of cluster prod"
    health.handle_event(JoinRecovered(str(PEER)))
    assert health.why_not_ready() == none


def test_changed_interval_and_seeds_take_effect() -> None:
    node = alone()
    settings = settings_with_seeds()
    health = Readiness(node, settings)
    settings.current = settings_with_seeds(str(PEER), interval_s=20.0).current
    assert health.why_not_ready() is not None
    for _ in range(60):
        health.tick()
    assert health.why_unhealthy() is None
    health.tick()
    health.tick()
    assert "every 20 s" in (health.why_unhealthy() or "")


def test_a_node_whose_seeds_lead_only_to_itself_has_a_complete_list() -> None:
    node = alone()
    node.is_first = True
    health = Readiness(node, settings_with_seeds("me.example.org:5001", interval_s=3.0))
    assert (health.why_incomplete(), health.why_not_discoverable()) == (None, None)
    node.awaited = Awaited.FIRST_PEER
    assert health.why_not_discoverable() is not None


def test_a_node_among_waiting_peers_has_joined_but_serves_no_discovery() -> None:
    node = FakeNodeApi()
    node.awaited = Awaited.VOUCHER
    health = Readiness(node, settings_with_seeds(str(PEER)))
    assert health.why_incomplete() is None
    assert "waiting for their own lists" in health.why_not_discoverable()


@pytest.mark.parametrize(
    ("fields", "state"),
    [
        ({"awaits_only_seeds": True}, JoinState.JOINED),
        ({"awaits_only_seeds": True, "is_in_cluster": False}, JoinState.TRYING),
        ({}, JoinState.TRYING),
    ],
)
def test_a_worker_awaits_only_the_members_that_a_peer_lists(
    monkeypatch: pytest.MonkeyPatch, fields: dict[str, bool], state: JoinState
) -> None:
    node = FakeNodeApi()
    node.awaited = Awaited.MEMBERS
    status = replace(node.status(), **fields)
    monkeypatch.setattr(node, "status", lambda: status)
    assert Readiness(node, settings_with_seeds(str(PEER))).find_join_state() is state


@pytest.mark.parametrize(
    ("awaited", "state"), [(Awaited.VOUCHER, JoinState.TRYING), (None, JoinState.FAILED)]
)
def test_a_worker_gives_an_isolated_seed_time_to_join(
    monkeypatch: pytest.MonkeyPatch, awaited: Awaited | None, state: JoinState
) -> None:
    node = FakeNodeApi()
    node.awaited = awaited
    status = replace(node.status(), is_in_cluster=False)
    monkeypatch.setattr(node, "status", lambda: status)
    assert Readiness(node, settings_with_seeds(str(PEER))).find_join_state() is state


def test_discovery_waits_for_saved_members_until_the_time_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    node = FakeNodeApi()
    health = Readiness(node, settings_with_seeds())
    status = replace(node.status(), restored=2)
    node.awaited = Awaited.MEMBERS
    monkeypatch.setattr(node, "status", lambda: status)
    why = "the node is still probing 2 members from its snapshot"
    assert (health.why_incomplete(), health.why_not_discoverable()) == (why, why)
    node.awaited = None
    assert (health.why_incomplete(), health.why_not_discoverable()) == (None, None)


@pytest.mark.parametrize("remembers_a_member", [False, True])
def test_the_wait_for_a_first_peer_ends(remembers_a_member: bool) -> None:
    node = FakeNodeApi()
    node.blocked = [replace(node.others[0], status="dead")] if remembers_a_member else []
    node.others = []
    node.awaited = Awaited.FIRST_PEER
    health = Readiness(node, settings_with_seeds(str(PEER)))
    assert health.why_not_discoverable() and health.why_incomplete()
    node.awaited = None
    assert health.why_not_discoverable() is None
    assert (health.why_incomplete() is None) is remembers_a_member
    assert health.why_not_ready()


def test_a_seed_whose_clock_is_ahead_gets_the_remedy_for_clocks() -> None:
    health = Readiness(alone(), settings_with_seeds(str(PEER)))
    health.handle_event(JoinFailed(str(PEER), "no_own_entry", CLOCK_AHEAD))
    (problem,) = health.find_readiness_problems()
    assert "NTP" in problem.remedy

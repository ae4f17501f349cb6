"""The membership history, its wording, and the grouping of lost hosts."""

from types import SimpleNamespace
from typing import Any

import pytest

from gossip.common.presentation import member_text, outage
from gossip.common.presentation.timeline import build_timeline
from gossip.core import events as ev
from gossip.core.host import DisplacedHost
from gossip.core.membership.feed import HostChange
from gossip.core.states import Cause
from gossip.core.views.history import DAY_S, MAX_HISTORY_ENTRIES, History
from gossip.core.views.models import HistoryEntry, MemberView
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from tests.support.core import changes

OWN, A, B = (Address("10.0.0.1", port) for port in (1, 2, 3))
BEGAN = 1_000_000.0


def make_history(**arguments: Any) -> tuple[History, dict[Address, Any]]:
    records: dict[Address, Any] = {A: SimpleNamespace(name="web-1", started_at=900_000, health_failure=None)}
    return History(OWN, records.get, BEGAN, **arguments), records


def format_entries(history: History) -> list[str]:
    return [f"{each.name or each.member} {member_text.format_history_entry(each)}" for each in history]


def test_death_and_rejoin_are_logged_with_cause_and_duration() -> None:
    history, _ = make_history()
    history.handle_event(changes.departed(A, "refused"), BEGAN + 1)
    history.handle_event(changes.returned(A, 190.0), BEGAN + 191)
    assert format_entries(history) == [
        "web-1 is dead: connection refused",
        "web-1 is back after 3 minutes",
    ]
    assert history.healthy_since(A) == BEGAN + 191


def test_an_address_that_had_only_a_tombstone_joins() -> None:
    history, _ = make_history()
    history.handle_event(changes.returned(B, 9.0), BEGAN + 9)
    assert format_entries(history) == [f"{B} joined"]


def test_a_drained_hosts_death_is_logged_as_a_leave() -> None:
    history, _ = make_history()
    history.handle_event(changes.departed(A, "timeout", drained="new disk"), BEGAN)
    history.handle_event(changes.returned(A, 700.0), BEGAN + 700)
    assert format_entries(history) == ["web-1 restarted (stopped for 11 minutes)"]


def test_health_changes_are_logged() -> None:
    history, _ = make_history()
    for number in range(3):
        history.handle_event(ev.MemberUnhealthy(A, "", 1, failing={"web": f"HTTP 50{number}"}), BEGAN)
    history.handle_event(ev.MemberUnhealthy(A, "", 1, drained="new disk"), BEGAN)
    history.handle_event(ev.MemberHealthy(A, 700.0, undrained=True), BEGAN + 700)
    history.handle_event(ev.MemberUnhealthy(A, "", 1, failing={"web": ""}), BEGAN + 700)
    history.handle_event(ev.MemberHealthy(A, 700.0), BEGAN + 1400)
    assert format_entries(history) == [
        "web-1 is failing health check web (HTTP 502)",
        "web-1 is drained: new disk",
        "web-1 is no longer drained",
        "web-1 is failing health check web",
        "web-1 is healthy again after 11 minutes",
    ]


def test_existing_members_are_not_logged_as_joining_after_a_start() -> None:
    history, records = make_history()
    history.handle_event(changes.joined(A, started=records[A].started_at), BEGAN + 1)
    records[B] = SimpleNamespace(name="web-2", started_at=int(BEGAN) + 9)
    history.handle_event(changes.joined(B, started=records[B].started_at), BEGAN + 10)
    assert format_entries(history) == ["web-2 joined"]


def test_nodes_that_start_together_have_all_joined() -> None:
    history, records = make_history()
    for port, earlier_s in (2, 1), (3, 50):
        member = Address("10.0.0.1", port)
        records[member] = SimpleNamespace(name=f"web-{port}", started_at=int(BEGAN) - earlier_s)
        history.handle_event(changes.joined(member, started=records[member].started_at), BEGAN + 1)
    assert format_entries(history) == ["web-2 joined", "web-3 joined"]


def test_slow_discovery_of_existing_members_logs_no_joins() -> None:
    history, records = make_history()
    records[B] = SimpleNamespace(name="web-2", started_at=900_000)
    history.handle_event(changes.joined(A, started=records[A].started_at), BEGAN + 50)
    history.handle_event(changes.joined(B, started=records[B].started_at), BEGAN + 100)
    assert not format_entries(history)
    history.handle_event(changes.joined(B, started=records[B].started_at), BEGAN + 200)
    assert format_entries(history) == ["web-2 joined"]


def test_restarts_are_detected_with_and_without_a_leave() -> None:
    history, _ = make_history()
    history.handle_event(HostChange(A, Cause.RESTARTED, changes.view_of(A), changes.view_of(A)), BEGAN + 100)
    history.handle_event(changes.departed(A, "left"), BEGAN + 200)
    history.handle_event(changes.returned(A, 24.0), BEGAN + 224)
    assert format_entries(history) == ["web-1 restarted", "web-1 restarted (stopped for 20 seconds)"]


def test_changes_of_a_record_are_described_in_plain_language() -> None:
    history, _ = make_history()
    for change in (("web-1", {"rack": "a"}, "old", {"rack": "a"}), ("web-1", {}, "web-1", {"rack": "a"})):
        name, tags, *before = change
        history.handle_event(ev.MemberDescribed(A, name, tags, "first-hand", *before), BEGAN)
    assert format_entries(history) == ["web-1 changed name from old to web-1", "web-1 unset rack"]


def test_only_the_last_of_many_states_is_kept_and_nothing_for_longer_than_a_day() -> None:
    history, _ = make_history()
    history.handle_event(changes.departed(B, "timeout"), BEGAN)
    for state in range(9):
        history.handle_event(
            HostChange(A, Cause.UPDATED, changes.view_of(A, state), changes.view_of(A, state + 1)), BEGAN + 5
        )
    assert format_entries(history)[1:] == ["web-1 changed state from 8 to 9"]
    history.handle_event(ev.UserEventReceived(A, "deploy", "2\n4"), BEGAN + DAY_S + 1)
    assert format_entries(history) == ["web-1 changed state from 8 to 9", "web-1 sent the event deploy 2\\n4"]


def test_a_noisy_member_cannot_evict_the_history_of_others() -> None:
    history, _ = make_history()
    history.handle_event(changes.departed(B, "timeout"), BEGAN)
    loud = [A, *(Address("10.0.0.3", port + 1) for port in range(20))]
    for member in loud:
        history.handle_event(ev.MemberUnreachable(member, B), BEGAN)
        for number in range(MAX_HISTORY_ENTRIES):
            history.handle_event(ev.UserEventReceived(member, "deploy", str(number)), BEGAN)
    assert format_entries(history)[0] == f"{B} is dead: no response"
    for member in loud:
        first, *_, last = history.entries_for(member)
        assert (first.kind, last.detail) == ("unreachable", "deploy 499"), "nor what happened to itself"
    for port in range(2 * MAX_HISTORY_ENTRIES):
        history.handle_event(changes.departed(Address("10.0.0.2", port + 1), "timeout"), BEGAN)
    assert len(format_entries(history)) == MAX_HISTORY_ENTRIES and not history.entries_for(A)


def run_jobs(history, count, ending, ip="10.0.0.2", began=BEGAN, every_s=60):
    jobs = [Address(ip, port + 1) for port in range(count)]
    for number, job in enumerate(jobs):
        at = began + number * every_s
        history.handle_event(changes.joined(job, started=int(at)), at)
        history.handle_event(changes.departed(job, "timeout" if ending == "retired" else ending), at)
        if ending == "retired":
            history.handle_event(changes.forgotten(job, Cause.RETIRED), at)
        elif ending == "misbehaving":
            history.handle_event(ev.MemberStable(job, 60.0), at)
        elif ending == "refused":
            history.handle_event(changes.forgotten(DisplacedHost(job, "job"), Cause.DISPLACED), at)
    return jobs


def log_events(history, host, count, at=BEGAN):
    for number in range(count):
        history.handle_event(ev.UserEventReceived(host, "deploy", str(number)), at)


@pytest.mark.parametrize("ending", ["left", "timeout", "refused", "misbehaving", "retired"])
def test_short_jobs_do_not_evict_the_history_of_present_hosts(ending) -> None:
    history, _ = make_history()
    history.handle_event(changes.departed(A, "refused"), BEGAN)
    history.handle_event(changes.returned(A, 190.0), BEGAN)
    log_events(history, OWN, 7)
    log_events(history, A, 7)
    for port in range(125):
        log_events(history, Address("10.0.0.3", port + 1), 2)
    present = [*history]
    run_jobs(history, 300, "left")
    history, _ = make_history(restored=tuple(history))
    run_jobs(history, 600, ending, "10.0.0.4", BEGAN + 20_000)
    assert [*history][: len(present)] == present
    assert len([*history]) == MAX_HISTORY_ENTRIES


@pytest.mark.parametrize(("ending", "every_s"), [("left", 0), ("retired", 0), ("timeout", 5)])
def test_a_burst_of_jobs_leaves_room_for_present_hosts(ending, every_s) -> None:
    history, _ = make_history()
    log_events(history, A, 7)
    log_events(history, OWN, 50)
    for port in range(40):
        log_events(history, Address("10.0.0.3", port + 1), 4)
    present = [*history]
    run_jobs(history, 600, ending, every_s=every_s)
    assert [*history][: len(present)] == present


def test_a_dead_host_keeps_its_story_longer_than_earlier_jobs_and_its_death_longer_than_later_ones() -> None:
    history, _ = make_history()
    run_jobs(history, 300, "left")
    log_events(history, A, 7, BEGAN + 20_000)
    history.handle_event(changes.departed(A, "refused"), BEGAN + 20_000)
    run_jobs(history, 100, "left", "10.0.0.4", BEGAN + 20_000)
    assert len(history.entries_for(A)) == 8
    run_jobs(history, 600, "left", "10.0.0.5", BEGAN + 30_000)
    assert [each.kind for each in history.entries_for(A)] == ["dead"]


@pytest.mark.parametrize(
    ("ending", "count", "later_s"), [("left", 100, 3000), ("dead", 100, 9000), ("dead", 300, 0)]
)
def test_a_large_cluster_remembers_the_loss_of_a_zone(ending, count, later_s) -> None:
    history, _ = make_history()
    for port in range(2 * MAX_HISTORY_ENTRIES):
        log_events(history, Address("10.0.0.3", port + 1), 1)
    zone = run_jobs(history, count, ending, every_s=0)
    for port in range(150):
        log_events(history, Address("10.0.0.4", port + 1), 1, BEGAN + later_s)
    assert {history.entries_for(host)[-1].kind for host in zone} == {ending}


def test_a_large_cluster_remembers_the_death_of_its_oldest_member() -> None:
    history, _ = make_history()
    first, *others = (Address("10.0.0.3", port + 1) for port in range(MAX_HISTORY_ENTRIES + 100))
    for host in (first, *others[:-100]):
        history.handle_event(changes.joined(host, started=int(BEGAN)), BEGAN)
    history.handle_event(changes.departed(first, "timeout"), BEGAN)
    for host in others[-100:]:
        history.handle_event(changes.joined(host, started=int(BEGAN)), BEGAN)
    assert [each.kind for each in history.entries_for(first)] == ["dead"]


def test_the_death_of_a_flapping_host_outlasts_later_jobs() -> None:
    history, _ = make_history()
    history.handle_event(changes.departed(A, "refused"), BEGAN)
    history.handle_event(changes.returned(A, 5.0), BEGAN + 5)
    history.handle_event(changes.departed(A, "refused"), BEGAN + 10)
    history.handle_event(ev.MemberFlapping(A, 3), BEGAN + 10)
    run_jobs(history, 300, "left", began=BEGAN + 20)
    assert [(each.kind, each.at) for each in history.entries_for(A)] == [("dead", BEGAN + 10)]


def deploy(history, host, at):
    history.handle_event(ev.MemberUnhealthy(host, "drained", 0, drained="deploy"), at)
    history.handle_event(changes.departed(host, "left"), at + 1)
    history.handle_event(changes.returned(host, 3.0), at + 4)
    history.handle_event(ev.MemberHealthy(host, 9.0, undrained=True), at + 9)


@pytest.mark.parametrize(("hosts", "deploys"), [(0, 30), (170, 2), (1000, 1)])
def test_deploys_do_not_evict_failures(hosts, deploys) -> None:
    history, _ = make_history()
    for at in (BEGAN, BEGAN + 20, BEGAN + 40):
        history.handle_event(changes.departed(A, "refused"), at)
        history.handle_event(changes.returned(A, 5.0), at + 5)
        history.handle_event(ev.MemberUnhealthy(B, "web: down", 0, failing={"web": "down"}), at)
        history.handle_event(ev.MemberHealthy(B, 5.0), at + 5)
    failures = [*history]
    for number in range(1, deploys + 1):
        for host in (A, B, *(Address("10.0.0.3", port + 1) for port in range(hosts))):
            deploy(history, host, BEGAN + 100 * number)
    assert [*history][: len(failures)] == failures
    assert len([*history]) == (MAX_HISTORY_ENTRIES if hosts else 100)


def test_a_leave_and_a_drain_that_have_not_ended_outlast_deploys() -> None:
    history, _ = make_history()
    history.handle_event(changes.departed(A, "left"), BEGAN)
    history.handle_event(ev.MemberUnhealthy(B, "drained", 0, drained="disk"), BEGAN)
    unended = [*history]
    for port in range(1000):
        deploy(history, Address("10.0.0.3", port + 1), BEGAN + 100)
    assert [*history][:2] == unended


def test_a_failure_that_ended_during_a_drain_keeps_its_end() -> None:
    history, _ = make_history()
    history.handle_event(ev.MemberUnhealthy(A, "disk fails", 0, failing={"disk": "full"}), BEGAN)
    history.handle_event(ev.MemberUnhealthy(A, "drained", 0, drained="new disk"), BEGAN + 60)
    history.handle_event(ev.MemberHealthy(A, 90, undrained=True), BEGAN + 90)
    for port in range(1000):
        deploy(history, Address("10.0.0.3", port + 1), BEGAN + 100)
    assert [each.kind for each in history.entries_for(A)] == ["ill", "well"]


def test_a_displaced_hosts_saved_leave_and_return_can_be_restored() -> None:
    saved = [HistoryEntry(BEGAN, kind, A, "web-1", displaced_as="web-1") for kind in ("left", "back")]
    history, _ = make_history(restored=saved)
    assert [(each.kind, each.displaced_as) for each in history] == [("restarted", "web-1")]


def test_failures_leave_room_for_a_later_deploy() -> None:
    history, _ = make_history()
    for port in range(MAX_HISTORY_ENTRIES):
        history.handle_event(changes.departed(Address("10.0.0.3", port + 1), "timeout"), BEGAN)
        history.handle_event(changes.returned(Address("10.0.0.3", port + 1), 5.0), BEGAN)
    deploy(history, A, BEGAN + 100)
    assert [each.kind for each in history.entries_for(A)] == ["restarted"]


def test_history_survives_a_restart() -> None:
    before, _ = make_history()
    before.handle_event(changes.returned(A, 190.0), BEGAN)
    after, _ = make_history(restored=tuple(before))
    assert (format_entries(after), after.healthy_since(A)) == (format_entries(before), BEGAN)


def lost(number: int, reason: str = "timeout", *, tombstone_age_s: float = 5.0, **tags: str) -> MemberView:
    entry = Entry(Address(f"10.0.{number}.1", 1), 1, 0)
    return MemberView(
        str(entry.address),
        entry.state,
        entry.timestamp,
        0,
        blacklisted=reason,
        status="dead",
        tombstone_age_s=tombstone_age_s,
        tags=tags,
    )


ALIVE = [MemberView(str(OWN), 0, 1, 0, is_own=True, tags={"rack": "a", "role": "web"})]
NEAR = [MemberView(f"10.9.{number}.1:1", 0, 1, 0) for number in range(3)]


@pytest.mark.parametrize(
    ("gone", "places"),
    [
        ([lost(1, rack="b"), lost(2, rack="b")], {"rack b"}),
        ([lost(1, rack="b"), lost(2, rack="b"), lost(3, rack="a")], {"rack b"}),
        ([lost(1, rack="b"), lost(2, "refused", rack="b")], set()),  # a host that refuses connections is up
        ([lost(1, rack="b"), lost(2, tombstone_age_s=900, rack="b")], set()),  # long before
        ([lost(1, rack="a"), lost(2, rack="a")], set()),  # that domain has survivors
        ([lost(1, role="db"), lost(2, role="db")], set()),  # not a failure domain
        ([lost(1), lost(1)], {"network 10.0.1.0/24"}),
    ],
)
def test_hosts_lost_together_share_a_failure_domain(gone: list[MemberView], places: set[str]) -> None:
    found = outage.detect_outages([*ALIVE, *NEAR], gone, BEGAN)
    notes = {how.note for how in outage.infer_conditions(found).values()}
    assert notes == {f"no response from all of {place}" for place in places}


def test_a_node_that_lost_half_the_cluster_suspects_a_partition() -> None:
    silent = [lost(number) for number in range(3)]
    assert outage.is_probably_isolated(3, silent) and not outage.is_probably_isolated(4, silent)
    assert not outage.is_probably_isolated(1, [lost(number, "refused") for number in range(3)])


def lose_role(history: History, reason: str) -> None:
    history.handle_event(ev.MemberDescribed(OWN, "", {}, ev.FIRST_HAND, "", {"writes": "6379"}), BEGAN)
    history.handle_event(ev.RoleChanged("primary", "lost", {"writes": "6379"}, reason), BEGAN)


def test_a_lost_role_has_one_line_with_its_reason() -> None:
    history, _ = make_history()
    reasons = ["timeout; no answer", "in recovery"]
    for reason in reasons:
        lose_role(history, reason)
    wanted = [f"lost the role primary (unset writes): {reason}" for reason in reasons]
    restored, _ = make_history(restored=history)
    assert [line.what for line in build_timeline(restored.entries_by_id())] == wanted


def test_a_lost_role_outlasts_routine_changes_of_tags() -> None:
    history, _ = make_history()
    lose_role(history, "in recovery")
    for load in range(100):
        history.handle_event(ev.MemberDescribed(OWN, "", {"load": str(load)}, ev.FIRST_HAND, "", {}), BEGAN)
    assert format_entries(history)[0].endswith("in recovery")

"""Metrics: what each event counts, what a scrape returns, and that peers cannot create new series."""

import errno
import re
import time

import msgspec
import pytest
from prometheus_client.openmetrics import exposition as openmetrics
from prometheus_client.openmetrics.parser import text_string_to_metric_families

from gossip.core import events as ev
from gossip.core.events import RequestPurpose
from gossip.core.membership.tombstones import STATUS_BY_STATE
from gossip.core.states import MemberState
from gossip.core.views.models import MemberView, NodeStats
from gossip.core.wire.address import Address
from gossip.core.wire.legacy_table import RejectReason
from gossip.core.wire.reply import ReplyEnd
from gossip.features.http import metrics as counted
from gossip.features.http.metrics import EventMetrics, build_registry
from gossip.server.net import client
from gossip.server.net.tls.errors import TlsReason
from tests.support.fake_node import FakeNodeApi, tombstone_view
from tests.support.metrics import FakeShipping, make_state_metrics, metric_deltas, scrape
from tests.support.processes import ROOT

NOW = 1_700_000_000
PEER = Address("203.0.113.7", 5002)
OTHER = Address("203.0.113.8", 5003)

# Each event, and what it adds, apart from histograms' buckets.
ADDS: list[tuple[ev.Event, dict[str, float]]] = [
    (
        ev.PullFinished(
            PEER, RequestPurpose.ROUND, 30.0, 290, 12, 2, {RejectReason.FUTURE: 3}, ReplyEnd.CLOSED
        ),
        {
            'pulls_total{purpose="round",result="answered"}': 1,
            'pull_duration_seconds_count{result="answered"}': 1,
            'pull_duration_seconds_sum{result="answered"}': 0.03,
            "pull_bytes_total": 290,
            "pull_lines_total": 12,
            "entries_taken_total": 2,
            'lines_rejected_total{reason="future"}': 3,
        },
    ),
    (
        ev.PullFailed(PEER, RequestPurpose.PROBE, 5000.0, 7, "timeout", 1),
        {
            'pulls_total{purpose="check",result="timeout"}': 1,
            'pull_duration_seconds_count{result="failed"}': 1,
            'pull_duration_seconds_sum{result="failed"}': 5,
            "pull_bytes_total": 7,
        },
    ),
    (ev.MemberAdded(PEER, 1, NOW, "caller"), {"members_added_total": 1}),
    (
        ev.StateChanged(PEER, 1, 2, NOW - 4, "first-hand"),
        {"state_changes_total": 1, "convergence_lag_seconds_count": 1, "convergence_lag_seconds_sum": 4.5},
    ),
    (ev.EntryRefreshed(PEER, 1, NOW, "first-hand"), {"entries_restamped_total": 1}),
    (ev.UserEventReceived(PEER, "deploy", "v42"), {"user_events_total": 1}),
    (ev.QueryReceived(PEER, "uptime", ""), {"questions_total": 1}),
    (ev.OwnStateSet(1, 2, NOW), {"own_states_set_total": 1}),
    (ev.RoleChanged("primary", "lost", {"writes": "6379"}, "exit status 1"), {"role_changes_total": 1}),
    (ev.OwnEntryRefuted(PEER, NOW, 1, NOW + 1), {"refutations_total": 1}),
    (ev.ClockJumped(3600.0, NOW), {"clock_jumps_total": 1}),
    (ev.NoInboundConnections(PEER), {"not_called_total": 1}),
    (ev.CandidateDiscovered(PEER, "caller"), {"candidates_heard_total": 1}),
    (ev.CandidateRefused(PEER, "table_full"), {'candidates_refused_total{reason="table_full"}': 1}),
    (ev.HintReceived(PEER, str(OTHER), NOW, 1), {"hints_heard_total": 1}),
    (ev.HintIgnored(PEER, OTHER, "not_trusted"), {'hints_ignored_total{reason="not_trusted"}': 1}),
    (ev.SuspicionReceived(PEER, OTHER), {"suspicions_heard_total": 1}),
    (ev.StreamOpened(PEER, dialled=True), {"streams_opened_total": 1}),
    (ev.StreamEnded(PEER, dialled=False), {"streams_ended_total": 1}),
    (ev.ClientRefused(PEER.host, "bad_hello"), {'callers_refused_total{reason="bad_hello"}': 1}),
    (ev.MemberDescribed(PEER, "web-1", {"role": "db"}, "first-hand"), {"descriptions_total": 1}),
    (ev.NameConflict(PEER, "web-1", OTHER), {"names_shared_total": 1}),
    (ev.MemberCertified(PEER, "web-7", {}), {"certifications_total": 1}),
    (ev.KeyChanged(PEER), {"keys_changed_total": 1}),
    (ev.MemberUnreachable(PEER, OTHER), {"unreachable_total": 1}),
    (ev.JoinFailed("one.example:5001", "refused"), {"joins_failed_total": 1}),
    (ev.JoinRecovered("one.example:5001"), {"joins_answered_total": 1}),
    (ev.ClusterMismatch(PEER, "theirs", "ours"), {"cluster_mismatches_total": 1}),
    (ev.AddressReused(PEER), {"addresses_reused_total": 1}),
    (ev.RecordRejected(PEER, "the signature is invalid"), {"records_rejected_total": 1}),
    (ev.HintDisproved(PEER, OTHER, NOW, 1), {"hints_disproved_total": 1}),
    (ev.StrikeGiven(PEER, "false_hints", 1), {'strikes_total{reason="false_hints"}': 1}),
    (ev.PeerDistrusted(PEER, 600.0), {"peers_distrusted_total": 1}),
    (ev.MemberSuspected(PEER, 1), {"suspects_total": 1}),
    (ev.SuspicionCleared(PEER), {"suspects_cleared_total": 1}),
    (ev.MemberBlacklisted(PEER, "left", 10.0), {'blacklistings_total{reason="left"}': 1}),
    (ev.RetryFailed(PEER, "refused", 20.0), {"retries_failed_total": 1}),
    (ev.MemberRejoined(PEER, 1, 60.0), {"forgiven_total": 1}),
    (ev.MemberForgotten(PEER), {"forgotten_total": 1}),
    (ev.MemberDisplaced(PEER, "db-1", "web-2"), {"displacements_total": 1}),
    (ev.DisplacedHostSettled(PEER, "db-1", "expired"), {}),
    (ev.MemberConfirmed(PEER), {}),
    (ev.MemberMissing(PEER, "timeout"), {}),
    (ev.MemberFlapping(PEER, 3, None), {"became_unsteady_total": 1}),
    (ev.MemberStable(PEER, 60.0, None), {"became_steady_total": 1}),
    (ev.MemberUnhealthy(PEER, "web fails: HTTP 503", 1), {"became_ill_total": 1}),
    (ev.MemberHealthy(PEER, 60.0), {"became_well_total": 1}),
    (ev.PartitionDetected(3), {"cut_offs_total": 1}),
    (ev.PartitionHealed(60.0), {"reunions_total": 1}),
    (ev.ClockSkewed(3600.0), {"clock_refusals_total": 1}),
    (ev.MemberExcluded(PEER), {"exclusions_total": 1}),
    (ev.MemberBlocked(PEER), {"blocks_total": 1}),
    (ev.UserCommand("drain", "", "ok", "socket"), {}),
    (ev.MemberRetired(PEER), {"retirements_total": 1}),
    (ev.MemberUnblocked(PEER), {"unblocks_total": 1}),
    (ev.AlertNoticeReceived(PEER, "gossipd:lost", ""), {"notifier_events_total": 1}),
    (ev.HookFinished("x", "query:up", PEER, 1.0, None), {"hooks_finished_total": 1}),
    (ev.HookFailed("x", "query:up", PEER, 1.0, None, "exit status 1"), {"hooks_failed_total": 1}),
    (ev.HookSkipped("x", "query:up", PEER, "queue_full"), {"hooks_skipped_total": 1}),
    (ev.AlertSent("https://h/…", "web-1 is dead"), {"messages_sent_total": 1}),
    (ev.AlertFailed("https://h/…", "HTTP 503"), {"messages_failed_total": 1}),
    (ev.SettingChanged("gossip.interval_s", 1, 2), {"settings_changed_total": 1}),
    (ev.AdversarySet("forge"), {"adversary_switches_total": 1}),
]


def new() -> EventMetrics:
    return EventMetrics(lambda: NOW + 0.5)


def added(*events: ev.Event) -> dict[str, float]:
    """Return what events add, without the histograms' buckets."""
    counters, sources = new(), make_state_metrics(FakeNodeApi())
    before = scrape(counters, sources)
    for event in events:
        counters.handle_event(event)
    grown = metric_deltas(scrape(counters, sources), before)
    return {series.removeprefix("gossipd_"): n for series, n in grown.items() if "_bucket{" not in series}


@pytest.mark.parametrize(("event", "adds"), ADDS, ids=lambda value: type(value).__name__)
def test_an_event_adds_to_its_own_numbers_and_no_others(event: ev.Event, adds: dict[str, float]) -> None:
    assert added(event) == pytest.approx(adds)


def test_every_event_that_there_is_adds_to_something() -> None:
    kinds = {kind for kind in vars(ev).values() if isinstance(kind, type) and issubclass(kind, ev.Event)}
    only_logged = {ev.MessageText, ev.ReadRequested}
    assert {type(event) for event, _ in ADDS} == kinds - {ev.Event, *only_logged}


@pytest.mark.parametrize("reason", TlsReason)
def test_all_tls_failures_share_one_label(reason: TlsReason) -> None:
    found = added(
        ev.PullFailed(PEER, RequestPurpose.ROUND, 1.0, 0, str(reason), 1),
        ev.CandidateRefused(PEER, str(reason)),
        ev.MemberBlacklisted(PEER, str(reason), 10.0),
    )
    assert {series for series in found if "=" in series} == {
        'pulls_total{purpose="round",result="tls"}',
        'pull_duration_seconds_count{result="failed"}',
        'pull_duration_seconds_sum{result="failed"}',
        'candidates_refused_total{reason="tls"}',
        'blacklistings_total{reason="tls"}',
    }


def test_an_event_of_a_later_version_is_no_crash() -> None:
    assert added(type("Later", (ev.Event,), {}, name="later")()) == {}


def test_peer_supplied_values_create_no_series() -> None:
    made_up = [
        ev.PullFailed(PEER, RequestPurpose.PROBE, 1.0, 0, "eproto", 1),
        ev.CandidateRefused(PEER, '"}x'),
        ev.MemberBlacklisted(PEER, "anything", 1.0),
    ]
    found = added(*made_up)
    assert sum('"other"' in series for series in found) == len(made_up)
    text = openmetrics.generate_latest(build_registry(new(), make_state_metrics(FakeNodeApi()))).decode()
    assert "203.0.113" not in text


def test_the_reasons_that_the_code_gives_are_all_known() -> None:
    ours = {*client._PEER_ERRORS.values(), *client._LOCAL_ERRORS.values(), ReplyEnd.TIMEOUT, ReplyEnd.RESET}
    assert set(counted.FAILURES) == {*ours, "tls"}
    assert client.failure_from_error(OSError(errno.ETIMEDOUT, "")).reason in counted.FAILURES
    core = "".join(path.read_text() for path in sorted((ROOT / "gossip" / "core").rglob("*.py")))
    found = re.findall(r'return "(table_full)"|"(too_many_on_ip)" if|"(no_own_entry)" if', core)
    refusals = {word for words in found for word in words if word}
    assert len(refusals) >= 2 and refusals <= set(counted.REFUSALS), refusals
    assert {STATUS_BY_STATE[MemberState.LEFT], STATUS_BY_STATE[MemberState.BANNED]} <= set(
        counted.TOMBSTONE_REASONS
    )


def test_bucket_includes_its_upper_bound_and_negative_lag_is_zero() -> None:
    counters = new()
    for timestamp in (NOW + 60, NOW - 1, NOW - 2, NOW - 9_999):
        counters.handle_event(ev.StateChanged(PEER, 1, 2, timestamp, "first-hand"))
    found = scrape(counters, make_state_metrics(FakeNodeApi()))
    name = "gossipd_convergence_lag_seconds"
    bounds = ("1.0", "2.0", "3.0", "3600.0", "+Inf")
    assert [found[f'{name}_bucket{{le="{bound}"}}'] for bound in bounds] == [1, 2, 3, 3, 4]
    assert found[f"{name}_sum"] == pytest.approx(0 + 1.5 + 2.5 + 9_999.5)


def test_scrape_reads_the_current_state() -> None:
    node = FakeNodeApi()
    node.blocked.append(
        tombstone_view(OTHER, "refused", 60.0, 7.5, 2, MemberView(str(OTHER), 1, name="web-1"))
    )
    began = time.time()
    found = scrape(new(), make_state_metrics(node, FakeShipping(), is_ready=False, dropped=8))
    expected = {
        'members{status="ok"}': 1,
        'members{status="suspect"}': 1,
        'members{status="unreachable"}': 0,
        'members{status="dead"}': 2,
        'members{status="blocked"}': 0,
        "rounds_total": 12,
        "round_seconds": 3,
        "state": 3,
        "adversarial": 0,
        "open_pulls": 3,
        "streams": 8,
        "checks_waiting": 4,
        "table_bytes": 500,
        "callers": 6,
        "callers_accepted_total": 700,
        "tls_certificate_start_timestamp_seconds": 1.4e9,
        "tls_certificate_expiry_timestamp_seconds": 1.5e9,
        'tls_ca_start_timestamp_seconds{subject="CN=Root"}': 1.3e9,
        'tls_ca_expiry_timestamp_seconds{subject="CN=Root"}': 1.6e9,
        "ready": 0,
        "crashed": 0,
        "log_lines_dropped_total": 8,
        'info{cluster="",node="127.0.0.1:5001",trust="verify"}': 1,
        'ship_lag_seconds{shipper="collector"}': 2.5,
        'ship_lag_bytes{shipper="collector"}': 300,
        'ship_lag_lines{shipper="collector"}': 3,
        'ship_lines_total{shipper="collector"}': 40,
        'ship_retries_total{shipper="collector"}': 5,
        'ship_lines_dropped_total{shipper="collector"}': 6,
        'ship_lines_refused_total{shipper="collector"}': 7,
    }
    assert {series: found[f"gossipd_{series}"] for series in expected} == expected
    since = found[f'gossipd_dead_since_timestamp_seconds{{address="{OTHER}",name="web-1"}}']
    assert began - 60.5 <= since <= time.time() - 59.5
    assert found["gossipd_event_loop_watchers"] >= 0
    assert found["process_resident_memory_bytes"] > 1e6

    node.blocked = [tombstone_view(OTHER, "blocked", 1.0, None, 0, status="blocked")]
    node.strategy, node.exit_status, node.fake_stats = "forge", 1, NodeStats(2, 0, 0, 0, 0, 0, 0)
    found = scrape(new(), make_state_metrics(node))
    assert found["gossipd_adversarial"] == found["gossipd_crashed"] == 1
    assert found["gossipd_ready"] == 1
    statuses = ("ok", "suspect", "dead", "blocked")
    assert [found[f'gossipd_members{{status="{status}"}}'] for status in statuses] == [0, 2, 0, 1]


def test_names_are_unique_and_a_strict_parser_accepts_the_output() -> None:
    counters = new()
    for event, _ in ADDS:
        counters.handle_event(event)
    text = openmetrics.generate_latest(
        build_registry(counters, make_state_metrics(FakeNodeApi(), FakeShipping()))
    ).decode()
    families = list(text_string_to_metric_families(text))
    assert len({family.name for family in families}) == len(families)
    assert all(family.documentation.endswith(".") for family in families)
    assert len(text) < 40_000


def test_members_that_left_are_named_up_to_a_limit():
    node = FakeNodeApi()
    for number in range(150):
        address = Address("10.0.0.2", 5001 + number)
        last = MemberView(str(address), 1, name=f"db-{number}")
        node.blocked.append(tombstone_view(address, "left", 600.0, 7.5, 0, last, "left"))
    began = time.time()
    found = scrape(new(), make_state_metrics(node))
    since = found['gossipd_left_since_timestamp_seconds{address="10.0.0.2:5001",name="db-0"}']
    assert began - 600.5 <= since <= time.time() - 599.5
    assert sum(series.startswith("gossipd_left_since") for series in found) == 100


def test_unreachable_members_are_counted_under_their_status(monkeypatch) -> None:
    node = FakeNodeApi()
    stats = msgspec.structs.replace(node.stats(), unreachable=1)
    monkeypatch.setattr(node, "stats", lambda: stats)
    found = scrape(new(), make_state_metrics(node))
    counts = [found[f'gossipd_members{{status="{status}"}}'] for status in ("ok", "suspect", "unreachable")]
    assert counts == [1, 1, 1]

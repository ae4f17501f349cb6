"""The start-up state: when a check is starting, how that is announced, and who leaves the host out."""

from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from time import monotonic
from types import SimpleNamespace
from unittest.mock import Mock

import msgspec
import pytest
from gevent.event import Event

from gossip.common.control.members import members_from_view
from gossip.common.presentation import member_text
from gossip.common.util.child_process import SpawnResourceError
from gossip.core import events as ev
from gossip.core.settings import HealthSettings, Settings
from gossip.core.views.history import History
from gossip.core.views.models import MemberView
from gossip.core.views.selection import Policy, Query, select
from gossip.core.wire.health_tags import (
    FAILING_TAG,
    UNHEALTHY_TAG,
    FailingCheck,
    build_health_failure,
    encode_health_tags,
    parse_health_tags,
)
from gossip.features.checks import boot
from gossip.features.checks import checker as checks_module
from gossip.features.checks.boot import BootMarker
from gossip.features.checks.checker import HealthChecker
from gossip.features.dns import NameLookup
from gossip.ops.follow.templates import tagged
from tests.support.core.harness import A, NodeHarness, events_of_type
from tests.support.fake_node import build_directory
from tests.support.polling import wait_until
from tests.support.rows import decode_view

SLOW = "exec:sleep 600"
PATIENT = HealthSettings(every_s=0.02, timeout_s=600.0, startup_s=3600.0)


class Host:
    """A started HealthChecker, with what it has reported."""

    def __init__(
        self, data_dir: Path, saved, checks: Mapping[str, str], settings: HealthSettings, *failing: str
    ):
        self.results: dict[str, str | None] = {}
        self.reports: list[Mapping[str, str]] = []
        self.checker = HealthChecker(self.results.__setitem__, print, self.reports.append, saved.append)
        self.checker.start(checks, settings, BootMarker(str(data_dir), A), failing, saved[-1])

    def wait_starting(self, **starting: str) -> None:
        wait_until(lambda: self.reports[-1] == starting, f"{starting}, not {self.reports[-1]}")


@pytest.fixture
def start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., Host]]:
    monkeypatch.setattr(boot, "identify_boot", lambda: "first boot")
    hosts: list[Host] = []
    saved = [frozenset()]

    def start_host(checks: Mapping[str, str], settings: HealthSettings = PATIENT, *failing: str) -> Host:
        hosts.append(Host(tmp_path, saved, checks, settings, *failing))
        return hosts[-1]

    yield start_host
    for host in hosts:
        host.checker.close()


def test_a_host_is_starting_until_each_check_has_passed(start: Callable[..., Host], tmp_path: Path) -> None:
    checks = {"web": f"exec:test -e {tmp_path}/up", "db": "exec:true", "slow": SLOW}
    host = start(checks)
    assert {"web", "slow"} <= host.reports[0].keys()
    host.wait_starting(web="exit status 1", slow="")
    reported = len(host.reports)
    wait_until(lambda: len(host.reports) > reported + 2, "more failures")
    assert host.results == {"db": None}
    (tmp_path / "up").touch()
    host.wait_starting(slow="")
    assert not BootMarker(str(tmp_path), A).is_set()
    host.checker.configure({"web": checks["web"]}, PATIENT)
    assert host.reports[-1] == {} and BootMarker(str(tmp_path), A).is_set()


def test_a_start_that_lasts_is_a_failure_and_still_starting(start: Callable[..., Host]) -> None:
    host = start({"web": "exec:false"}, HealthSettings(every_s=3600.0, timeout_s=600.0, startup_s=0.3))
    wait_until(lambda: host.results == {"web": "exit status 1"}, "the failure")
    assert host.reports[-1] == {"web": "exit status 1"}


def script_results(monkeypatch: pytest.MonkeyPatch, results: str) -> list[str]:
    """Let the check pass for each `+` and fail for each `-`, and then hang. Return the list of its runs."""
    runs: list[str] = []

    def run_check(*_: object, **options: object) -> str | None:
        runs.append(results[len(runs) : len(runs) + 1])
        if not runs[-1]:
            Event().wait()
        return "broken" if runs[-1] == "-" else None

    monkeypatch.setattr(checks_module, "run_check", run_check)
    monkeypatch.setattr(checks_module, "_QUICK_RETRY_S", 0.001)
    return runs


@pytest.mark.parametrize(("results", "has_started"), [("++", False), ("++-++", False), ("++-+++", True)])
def test_a_starting_check_needs_its_successes_in_a_row_and_is_repeated_quickly(
    start: Callable[..., Host], monkeypatch: pytest.MonkeyPatch, results: str, has_started: bool
) -> None:
    runs = script_results(monkeypatch, results)
    host = start({"web": {"run": SLOW, "successes": 3, "every_s": 3600.0}})
    wait_until(lambda: len(runs) == len(results) + (not has_started), "all results")
    assert (host.reports[-1] == {}) == has_started


def test_a_check_that_passes_only_every_other_time_fails_after_the_start_up(
    start: Callable[..., Host], monkeypatch: pytest.MonkeyPatch
) -> None:
    runs = script_results(monkeypatch, "+-+-")
    host = start({"web": {"run": SLOW, "successes": 2}}, msgspec.structs.replace(PATIENT, startup_s=0.0))
    wait_until(lambda: len(runs) >= 4, "all results")
    assert host.results == {"web": "broken"}


def test_a_check_that_has_failed_since_the_start_recovers_at_its_usual_pace(start, monkeypatch):
    runs = script_results(monkeypatch, "-+")
    intervals = []
    monkeypatch.setattr(checks_module, "Flag", lambda: SimpleNamespace(wait=intervals.append))
    check = {"run": SLOW, "successes": 3, "failures": 1, "every_s": 3600.0}
    start({"web": check}, msgspec.structs.replace(PATIENT, startup_s=0.0))
    wait_until(lambda: len(runs) == 3, "all results")
    assert intervals[-2:] == [pytest.approx(3600, rel=0.1)] * 2


def test_after_a_restart_of_gossipd_alone_one_success_is_enough(
    start: Callable[..., Host], monkeypatch: pytest.MonkeyPatch
) -> None:
    first = start({"web": "exec:true"})
    first.wait_starting()
    first.checker.close()
    script_results(monkeypatch, "+")
    host = start({"web": {"run": SLOW, "successes": 3}})
    wait_until(lambda: host.results == {"web": None}, "the success")
    assert not any(host.reports)


def test_a_restart_causes_no_gap_but_a_reboot_does(
    start: Callable[..., Host], monkeypatch: pytest.MonkeyPatch
) -> None:
    start({"web": "exec:true"}).wait_starting()
    assert start({"web": SLOW}).reports == [{}]
    start({"web": "exec:false"}).wait_starting(web="exit status 1")
    failed_before = start({"web": "exec:false"}, PATIENT, "web")
    wait_until(lambda: failed_before.results == {"web": "exit status 1"}, "the failure")
    assert failed_before.reports == [{}]
    monkeypatch.setattr(boot, "identify_boot", lambda: "second boot")
    assert start({"web": SLOW}).reports == [{"web": ""}]
    assert start({"web": SLOW}, PATIENT, "web").reports == [{"web": ""}]


def test_a_second_restart_keeps_only_the_failed_check_starting(start: Callable[..., Host]) -> None:
    start({"web": "exec:true", "db": "exec:true"}).wait_starting()
    failed = start({"web": "exec:false", "db": SLOW})
    failed.wait_starting(web="exit status 1")
    failed.checker.close()
    for _ in range(2):
        assert start({"web": SLOW, "db": SLOW}).reports == [{"web": ""}]
    start({"web": "exec:true", "db": SLOW}).wait_starting()
    assert start({"web": SLOW, "db": SLOW}).reports == [{}]


def test_a_check_that_is_renamed_after_a_restart_keeps_its_state(start: Callable[..., Host]) -> None:
    start({"web": "exec:true"}).wait_starting()
    host = start({"web": SLOW})
    host.checker.configure({"shop": SLOW}, PATIENT)
    assert not any(host.reports)
    host.checker.configure({"shop": "exec:false"}, PATIENT)
    host.wait_starting(shop="exit status 1")
    host.checker.configure({"web": SLOW}, PATIENT)
    assert host.reports[-1] == {"web": ""}


def test_a_reload_neither_ends_nor_begins_the_state(start: Callable[..., Host]) -> None:
    host = start({"web": SLOW})
    rarely = msgspec.structs.replace(PATIENT, every_s=3600.0)
    host.checker.configure({"web": f"{SLOW}0", "new": "exec:false"}, rarely)
    wait_until(lambda: host.results == {"new": "exit status 1"}, "the failure")
    assert host.reports == [{"web": ""}]


def test_renaming_a_starting_check_does_not_put_the_host_in_service(
    start: Callable[..., Host], tmp_path: Path
) -> None:
    host = start({"web": SLOW})
    host.checker.configure({"shop": SLOW}, PATIENT)
    assert host.reports == [{"web": ""}, {"shop": ""}]
    assert not BootMarker(str(tmp_path), A).is_set()


def test_a_result_expires_while_the_check_cannot_run(
    start: Callable[..., Host], monkeypatch: pytest.MonkeyPatch
) -> None:
    host = start({"web": "exec:true"})
    host.wait_starting()
    clock = SimpleNamespace(now=monotonic(), attempts=0)

    def run_out_of_processes(*_: object, **options: object) -> None:
        clock.attempts += 1
        raise SpawnResourceError("processes")

    monkeypatch.setattr(checks_module, "run_check", run_out_of_processes)
    monkeypatch.setattr(checks_module, "monotonic", lambda: clock.now)
    wait_until(lambda: clock.attempts > 3, "several attempts")
    assert host.results == {"web": None}
    clock.now += 61
    wait_until(lambda: host.results == {"web": "cannot run: out of processes"}, "the failure")


def test_a_huge_boot_marker_counts_as_a_reboot_and_is_kept(tmp_path: Path) -> None:
    with (tmp_path / f"{A.file_name}.boot").open("wb") as file:
        file.truncate(2 * 10**9)
    marker = BootMarker(str(tmp_path), A)
    assert not marker.is_set()
    marker.set()
    (kept,) = tmp_path.glob("*.damaged-1")
    assert marker.is_set() and kept.stat().st_size == 2 * 10**9
    kept.unlink()


def test_without_a_usable_directory_every_start_is_a_reboot(tmp_path: Path) -> None:
    for directory in ("", str(tmp_path / "missing")):
        marker = BootMarker(directory, A)
        marker.set()
        assert not marker.is_set()


@pytest.mark.parametrize("room", range(22, 200, 7))
def test_older_versions_read_a_drain_however_little_fits(room: int) -> None:
    failure = build_health_failure([], None, [FailingCheck("web", 9, "HTTP 503"), FailingCheck("db", 9)])
    assert failure is not None
    tags = encode_health_tags(failure, lambda tags: sum(map(len, (*tags, *tags.values()))) <= room)
    assert all(row.count(",") == 3 for row in tags.get(FAILING_TAG, ",,,").split(";"))  # which they skip
    older = parse_health_tags({UNHEALTHY_TAG: tags[UNHEALTHY_TAG]})
    assert older is not None and older.drained is not None and not older.failing
    parsed = parse_health_tags(tags)
    assert parsed is not None and parsed.is_only_starting == (room >= 48)
    assert room < 150 or parsed == failure


def test_a_starting_member_is_ill_but_not_drained() -> None:
    world = NodeHarness()
    other = NodeHarness(own=A)
    other.node.set_starting_checks({"web": "HTTP 503"}, other.now)
    (event,) = events_of_type(world.connect_and_reply(A, other.node.local_record), ev.MemberUnhealthy)
    assert (event.starting, event.failing, event.drained) == ({"web": "HTTP 503"}, {}, None)
    world.node = world.new_node(saved=world.node.snapshot(world.now))
    members = world.node.views.members(world.now)
    assert (members[1].unhealthy_reason, members[1].usable) == ("starting: web fails: HTTP 503", False)
    assert member_text.describe_condition(members[1]).label == "starting"
    assert ([check.name for check in members[1].failing], members[1].excused) == (["web"], ("web",))
    assert member_text.format_unhealthy_reason(members[1]) == members[1].unhealthy_reason
    history = History(world.node.local_record.address, lambda _: None, world.now.wall)
    history.handle_event(event, world.now.wall)
    history.handle_event(ev.MemberHealthy(A, 20), world.now.wall + 20)
    assert (list(history), history.healthy_since(A)) == ([], world.now.wall + 20)


def test_a_drain_and_the_start_up_state_are_independent() -> None:
    world = NodeHarness()
    world.node.set_starting_checks({"web": ""}, world.now)
    world.node.drain("new disk", world.now)
    (own,) = world.node.views.members(world.now)
    assert (own.drained, own.unhealthy_reason) == ("new disk", "drained: new disk; starting: waiting for web")
    world.node.drain(None, world.now)
    (own,) = world.node.views.members(world.now)
    assert (own.drained, own.unhealthy_reason) == (None, "starting: waiting for web")


@pytest.mark.parametrize("others", [0, 1])
def test_failing_open_never_returns_a_starting_host(others: int) -> None:
    common = {"state": 0, "tags": {"role": "web", "http": "80"}, "usable": False}
    starting = MemberView("10.0.0.1:5001", name="new", starting=(FailingCheck("web", 9),), **common)
    failing = [MemberView("10.0.0.2:5001", unhealthy_reason="web fails", **common)][:others]
    views = [starting, *failing]
    assert select(views, Query(), Policy(fail_open=True)) == failing
    live, _ = members_from_view(decode_view({"rows": msgspec.to_builtins(views)}))
    assert [member.id for member in tagged(live, role="web")] == []
    index = NameLookup(
        build_directory(Mock(members=lambda: views, blacklist=list), Settings()), b"\x06gossip\x00"
    )
    for name, count in (("web.role", 0), ("_http._tcp.web.role", 0), ("new.node", 1)):
        found = index.find(name.split("."))
        assert found is not None and sum(map(len, found[0].values())) == count


@pytest.mark.parametrize(
    ("name", "starting"), [("primary", {"primary": ""}), ("renamed", {"renamed": "", "reads": ""})]
)
def test_a_restarted_replica_stays_in_its_other_services(start, name, starting):
    hasty = HealthSettings(every_s=0.02, timeout_s=600.0, startup_s=0.0)
    replica = start({"primary": "exec:false", "reads": "exec:true"}, hasty)
    wait_until(lambda: replica.results.get("primary") and "reads" in replica.results)
    replica.checker.close()
    assert start({name: SLOW, "reads": SLOW}, PATIENT, "primary").reports == [starting]


def test_the_removal_of_a_failing_check_does_not_hold_back_the_others(start):
    start({"shop": "exec:true", "disk": "exec:true"}).wait_starting()
    assert start({"shop": SLOW}, PATIENT, "disk").reports == [{}]

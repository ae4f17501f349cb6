"""A day of autoscaling must not crowd the present out of any view, nor make one slow."""

import json
import os
from time import time
from types import SimpleNamespace

import pytest

from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address
from gossip.features.web.cluster_feed import ClusterFeed
from gossip.ops.doctor import command as doctor
from gossip.server.commands.registry import run_command
from tests.integration.server.problems.test_problems import (
    DISCOVERY,
    HTTP_503,
    Node,
    read_metric,
    read_page,
    read_status,
)
from tests.support.cost import count_calls


def build_node(departures, members=0):
    """Return a node with three present problems. Its hosts went in pairs, `job-0` last; every other died."""
    node = Node()
    node.config.change("notify.left_after_s=60")
    node.own_fields = {"discovery": DISCOVERY, "services": {"shop": {"port_tag": ["http"]}}, "drained": ""}
    node.change_peer(failing=HTTP_503, tags={"http": "80"})
    node.save_error = "No space left"
    for number in range(members):
        node.others.append(MemberView(f"10.0.0.1:{number + 1}", 0, 1, name=f"db-{number}", usable=True))
    for number in reversed(range(departures)):
        status, reason = ("left", "left") if number // 2 % 2 else ("dead", "refused")
        view = MemberView(
            f"10.{number // 250 + 1}.{number % 250}.1:5001",
            0,
            1,
            name=f"job-{number}",
            tags={"http": "80", "zone": "spot", "role": f"job-{number}"},
            status=status,
            blacklisted=reason,
            tombstone_age_s=100.0 + 30 * (number // 2),
        )
        node.blocked.append(view)
        at = time() - view.tombstone_age_s
        node.history.append(status, Address.parse(view.address), at, reason)
    return node


def run_doctor(node, monkeypatch, capsys, *options):
    def request(do, line="", **_):
        return {"lines": run_command(node, line).lines if do == "run" else (), "verdict": {}}

    monkeypatch.setattr(doctor, "_contact_peers", lambda *_: [])
    found = doctor._read_running_node(SimpleNamespace(request=request, pid=os.getpid()))
    monkeypatch.setattr(doctor, "_find_node", lambda *_: (*found, []))
    doctor.main(["a", *options], None)
    return capsys.readouterr().out


def count_outages(text):
    return text.count("has been dead since") + text.count("not returned")


@pytest.mark.parametrize("outages", [20, 21, 150])
def test_status_and_doctor_print_twenty_outages_and_all_other_problems(monkeypatch, capsys, outages):
    node = build_node(2 * outages)
    status = "\n".join(run_command(node, "status").lines)
    for command, text in (("status", status), ("doctor", run_doctor(node, monkeypatch, capsys))):
        assert count_outages(text) == 20
        assert all(each in text for each in ("HTTP 503", "No space left", "drained", "job-0,", "job-2,"))
        assert (f"{command} --json` lists all" in text) == (outages > 20)
        assert outages <= 20 or f"{outages - 20} more outage" in text
    assert count_outages(json.dumps(read_status(node)["problems"])) == outages
    assert count_outages(run_doctor(node, monkeypatch, capsys, "--json")) == outages


@pytest.mark.parametrize("departures", [60, 600])
def test_deaths_come_first_but_leave_room_for_the_latest_departures(departures):
    text = "\n".join(run_command(build_node(departures), "status").lines)
    assert (text.count("has been dead since"), text.count("not returned")) == (15, 5)


def test_the_metric_and_the_page_keep_the_present_and_the_latest_losses():
    node = build_node(600)
    node.change_peer(tags={"http": "80", "zone": "spot"})  # or the zone would be the subject of every outage
    series = read_metric(node)
    assert len(series) == 100
    for wanted in ('"member_unhealthy"', '"unsaved"', '"drained"', "job-0", "job-2"):
        assert any(wanted in each for each in series), wanted
    listed = [each["message"] for each in read_page(ClusterFeed(node, "").stream())["problems"]]
    assert len(listed) == 8
    for wanted in ("HTTP 503", "No space left", "drained", "job-2,"):
        assert any(wanted in each for each in listed), wanted


def test_a_service_on_the_page_shows_its_present_instances_and_the_latest_losses():
    stream = ClusterFeed(build_node(600), "").stream()
    (service,) = json.loads(next(each for each in stream if each.startswith(b"data"))[6:])["services"]
    names = [each["name"] for each in service["report"]["instances"]]
    assert len(names) == 50 and {"b", "job-0"} <= {*names} and "job-596" not in names


@pytest.mark.parametrize(
    "read",
    [
        read_metric,
        read_status,
        lambda node: run_command(node, "status"),
        lambda node: run_command(node, "history"),
        lambda node: read_page(ClusterFeed(node, "").stream()),
    ],
    ids=["metrics", "status --json", "status", "history", "page"],
)
def test_a_readers_work_grows_no_faster_than_the_hosts(read):
    read(build_node(4))  # imports and caches
    small, large = (count_calls(read, build_node(size, members=size // 2)) for size in (100, 500))
    assert large < 5.5 * small

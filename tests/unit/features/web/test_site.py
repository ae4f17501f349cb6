"""The live web UI without a browser: routing, security headers, and the event streams."""

import json
import re
import subprocess
import sys
from collections.abc import Generator, Iterator
from itertools import islice
from typing import Any

import gevent
import pytest
from msgspec.structs import replace

from gossip.common.config.loader import load_settings
from gossip.core.events import HintReceived, StateChanged
from gossip.core.membership.feed import HostChange
from gossip.core.states import Cause
from gossip.features.http.pages import HttpResponse
from gossip.features.web import cluster_feed, event_feed
from gossip.features.web.site import WebSite
from tests.support.core import changes
from tests.support.fake_node import BAD, OWN, PEER, FakeNodeApi
from tests.support.processes import ROOT

NEWS = StateChanged(PEER, 1, 2, 1_630_281_200, "first-hand")


def ask(site: WebSite, path: str = "/", method: str = "GET", query: str = "", **headers: str) -> HttpResponse:
    environ = {
        "PATH_INFO": path,
        "REQUEST_METHOD": method,
        "QUERY_STRING": query,
        "HTTP_HOST": "127.0.0.1:81",
    }
    return site.answer(environ | {f"HTTP_{name.upper()}": value for name, value in headers.items()})


def status(page: HttpResponse) -> int:
    return int(page.status[:3])


def test_every_file_comes_with_the_strict_policy() -> None:
    site = WebSite([FakeNodeApi()])
    for path in ("/", "/page/live.js", "/page/page.css", "/page/nope", "/page/../site.py", "/page/events"):
        headers = dict(ask(site, path).headers)
        assert headers["Content-Security-Policy"].startswith("default-src 'none'; script-src 'self';")
    assert status(ask(site, "/page/../site.py")) == 404


def test_no_text_becomes_html_or_code() -> None:
    """No script uses an API that parses text as HTML or code, so a member's name cannot inject any."""
    scripts = sorted((ROOT / "gossip/features/web" / "static").glob("*.js"))
    assert scripts
    for script in scripts:
        found = re.search(
            r"innerHTML|outerHTML|insertAdjacentHTML|document\.write|DOMParser|eval|Function\(",
            script.read_text(),
        )
        assert found is None, f"{script}: {found}"


def test_the_site_of_a_real_node_is_read_only() -> None:
    site = WebSite([FakeNodeApi()])
    assert status(ask(site, "/page/do/kill", "POST", authorization="Bearer ")) == 405
    assert status(ask(site, "/page/do/kill")) == status(ask(site, "/page/stage")) == 404
    assert status(ask(site, "/", "POST")) == 405
    assert b"page/demo." not in ask(site).body


def test_the_page_reads_no_tables_but_those_of_members() -> None:
    site = WebSite([FakeNodeApi()])
    assert status(ask(site, "/page/table", query=f"node={OWN}&of=10.0.0.1:22")) == 404
    assert status(ask(site, "/page/table", query=f"node={PEER}&of={PEER}")) == 404
    assert status(ask(site, "/page/table", query=f"node={OWN}&of={PEER}")) == 200
    gone = ask(site, "/page/table", query=f"node={OWN}&of={BAD}")
    assert json.loads(gone.body) == {"lines": [], "gone": "dead"}
    assert b"is healthy" in ask(site, "/page/story", query=f"node={OWN}&of={PEER}").body


def lines_of(batches: Iterator[bytes]) -> list[dict[str, Any]]:
    """Return the next lines that a browser gets."""
    message = next(batches)
    assert message.startswith(b"data: [") and message.endswith(b"]\n\n")
    return json.loads(message[6:])


def ring_feed(node: FakeNodeApi) -> event_feed.EventFeed:
    return event_feed.EventFeed([node], cluster_feed.ClusterFeed(node, ""))


def test_a_browser_gets_a_snapshot_and_then_log_lines(monkeypatch: pytest.MonkeyPatch) -> None:
    node = FakeNodeApi()
    batches = ring_feed(node).stream()
    assert not node.watchers
    assert next(batches).startswith(b"retry")
    picture, conditions = lines_of(batches)
    assert (conditions["event"], conditions["members"]) == (
        "conditions",
        {str(OWN): "healthy", str(PEER): "healthy"},
    )
    assert picture["event"] == "picture"
    assert [row[:2] for row in picture["rows"]] == [[str(OWN), 3], [str(PEER), 1]]
    for watcher in node.watchers:
        watcher(NEWS)
    (line,) = lines_of(batches)
    assert (line["event"], line["node"], line["member"], line["state"]) == (
        "state_changed",
        str(OWN),
        str(PEER),
        2,
    )
    batches.close()
    assert not node.watchers  # without a browser, the page costs nothing


def test_the_cluster_feed_sends_all_hosts_then_differences_then_heartbeats(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(cluster_feed, "_POLL_S", 0.001)
    monkeypatch.setattr(cluster_feed, "_HEARTBEAT_S", 0.0)
    node = FakeNodeApi()
    batches = cluster_feed.ClusterFeed(node, "gossipd --join me").stream()

    def news() -> Any:
        return json.loads(next(batches)[6:])

    assert next(batches).startswith(b"retry")
    first = news()
    assert first["is_all"] and first["invitation"] == "gossipd --join me"
    assert [(row["address"], row["health"]) for row in first["machines"]] == [
        (str(OWN), "well"),
        (str(PEER), "well"),
    ]
    assert "machines" not in news()
    node.others = [replace(node.others[0], failures=1)]
    node.history.handle_event(
        HostChange(PEER, Cause.SUSPECTED, changes.view_of(PEER), changes.view_of(PEER, status="suspect")), 1.0
    )
    changed = news()
    assert [(row["address"], row["health"]) for row in changed["machines"]] == [(str(PEER), "in doubt")]
    node.others = []
    for member in (PEER, BAD):
        node.history.handle_event(changes.departed(member, "refused"), 2.0)
    gone = news()
    assert gone["gone"] == [str(PEER)] and not gone["machines"]
    (line,) = gone["lines"]  # simultaneous events are one line
    assert (line["who"], line["what"]) == (f"{PEER} and {BAD}", "are dead: connection refused")


def test_a_browser_can_ask_where_members_disagree() -> None:
    node = FakeNodeApi()
    node.tables[PEER] = f"{PEER},1630281124,1\n{OWN},1630281124,3\n".encode()
    node.history.append("joined", PEER, 1.0)
    told = json.loads(ask(WebSite([node]), "/page/disagree").body)
    assert told == {"lines": [f"{PEER} agrees with {OWN}."], "says": {str(PEER): 0}}


def test_a_browser_gets_the_history_from_before_it_connected() -> None:
    node = FakeNodeApi()
    node.history.handle_event(changes.departed(PEER, "refused"), 2.0)
    batches = ring_feed(node).stream()
    next(batches)
    past, picture, _ = lines_of(batches)
    assert past["lines"] == [{"at": 2, "about": str(PEER), "text": f"{PEER} is dead: connection refused"}]
    assert picture["event"] == "picture"


def test_an_idle_ring_gets_a_heartbeat_that_its_script_can_see(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_feed, "_HEARTBEAT_S", 0.0)
    batches = ring_feed(FakeNodeApi()).stream()
    assert b"data: []\n\n" in islice(batches, 5)


def test_a_slow_browser_loses_lines_and_gets_a_new_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_feed, "_QUEUED_LINES_MAX", 3)
    node = FakeNodeApi()
    one = ring_feed(node)
    batches = one.stream()
    next(batches), lines_of(batches)
    for _ in range(9):
        node.watchers[0](NEWS)
        gevent.sleep(0)
        assert all(len(viewer.lines) <= 3 for viewer in one._viewers)
    assert lines_of(batches)[0]["event"] == "picture"


def test_a_liar_cannot_flood_the_page() -> None:
    node = FakeNodeApi()
    batches = ring_feed(node).stream()
    next(batches), lines_of(batches)
    for _ in range(1000):
        node.watchers[0](HintReceived(PEER, str(BAD), 1_630_281_200, 2))
    node.watchers[0](NEWS)
    *hints, news = lines_of(batches)
    assert news["event"] == "state_changed" and 0 < len(hints) < 200


def test_a_node_imports_the_page_only_for_a_browser() -> None:
    """The modules of a node with `http.listen` are those of `open_http`."""
    code = (
        "import sys, gossip.process.run, gossip.features.http.server, gossip.features.http.pages;"
        "print(*sys.modules)"
    )
    found = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True)
    assert "gossip.process.run" in found.stdout and "gossip.features.web" not in found.stdout


def test_the_ring_counts_as_open_only_while_its_stream_is_read() -> None:
    site = WebSite([FakeNodeApi()])
    for path, is_ring in (("/page/machines", False), ("/page/events", True)):
        batches = ask(site, path).stream
        assert isinstance(batches, Generator)
        next(batches)
        assert site.is_ring_open == is_ring
        batches.close()
        assert not site.is_ring_open


def test_the_first_event_names_the_cluster() -> None:
    node = FakeNodeApi()
    node.config.live.current = load_settings(sets=["node.cluster=shop-eu"])
    _, first = islice(cluster_feed.ClusterFeed(node, "gossipd").stream(), 2)
    assert json.loads(first[6:])["cluster"] == "shop-eu"

"""The demo's web UI: its buttons inject faults, and it shows the resulting alerts."""

import re
import time
import urllib.request
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import Browser, Page, expect

from gossip.lab.demo.command import _RING_CHANGE_EVERY_S
from gossip.lab.demo.site import DemoSite
from tests.support.fake_node import OWN, FakeNodeApi
from tests.support.processes import DEADLINE_S, GOSSIPD, HOST, free_ports
from tests.support.terminal.emulator import Terminal
from tests.support.web.frames import limit_frame_rate
from tests.unit.features.web.test_site import ask, status

TOKEN = "s3cret"
MINUTE_S = 60
ALERT_TOLERANCE_S = 6  # detection depends on the phase of the heartbeats, and on the load


class FakeStage:
    show: Callable[[str | None], None]

    def __init__(self) -> None:
        self.done: list[tuple[str, Mapping[str, str]]] = []

    def act(self, name: str, given: Mapping[str, str]) -> None:
        if name == "fail":
            raise ValueError("no\x1b[2J")
        self.done.append((name, given))

    def props(self) -> Mapping[str, Any]:
        return {"far": []}


def test_an_action_needs_the_token() -> None:
    stage = FakeStage()
    site = DemoSite([FakeNodeApi()], stage, TOKEN)
    for said in ("", "Bearer", "Bearer x", TOKEN, f"Bearer {TOKEN}x", f"Bearer {TOKEN}\xe4"):
        assert status(ask(site, "/page/do/kill", "POST", authorization=said)) == 403
    right = {"authorization": f"Bearer {TOKEN}"}
    assert status(ask(site, "/page/do/kill", **right)) == 405
    assert not stage.done
    assert status(ask(site, "/page/do/kill", "POST", f"node={OWN}", **right)) == 200
    assert stage.done == [("kill", {"node": str(OWN)})]
    refused = ask(site, "/page/do/fail", "POST", **right)
    assert status(refused) == 409 and b"\x1b" not in refused.body


class Visitor:
    """A user who has run `make run` and opened the first URL that it prints."""

    def __init__(self, home: Path, browser: Browser) -> None:
        listen = f"{HOST}:{free_ports(5)[0]}"
        self.terminal = Terminal(home, (*GOSSIPD, "demo", "--listen", listen))
        self.url = self.terminal.wait_line(r"web UI:  (\S+)")[1]
        self.came = time.monotonic()
        self.problems: list[str] = []
        self.page: Page = browser.new_page()
        limit_frame_rate(self.page)
        self.page.set_default_timeout(1000 * DEADLINE_S)
        self.page.on("pageerror", lambda error: self.problems.append(str(error)))
        self.page.on("console", lambda message: self.problems.append(message.text))
        self.page.goto(self.url)

    def click(self, name: str) -> None:
        self.page.get_by_role("button", name=name, exact=True).click()

    def reads(self, where: str, what: str) -> None:
        expect(self.page.locator(where)).to_have_text(re.compile(what), timeout=1000 * DEADLINE_S)


@pytest.fixture(scope="module")
def visitor(tmp_path_factory: pytest.TempPathFactory, browser: Browser) -> Iterator[Visitor]:
    opened = Visitor(tmp_path_factory.mktemp("demo"), browser)
    yield opened
    opened.page.close()
    opened.terminal.close()


def test_kill_takes_a_host_down_and_the_alert_comes_when_the_page_says(visitor: Visitor) -> None:
    visitor.reads("#headline", "All 5 hosts are healthy")
    stated = re.search(r"about (\d+) seconds after a kill", visitor.page.inner_text("#silence"))
    assert stated
    visitor.click("Kill web-2")
    killed_at = time.monotonic()
    visitor.reads("#headline", "^web-2 ")  # the host, and not only "gossipd on web-2"
    visitor.reads("#messages", r"^\d\d:\d\d web-2 ")
    assert time.monotonic() - killed_at == pytest.approx(int(stated[1]), abs=ALERT_TOLERANCE_S)
    assert time.monotonic() - visitor.came < MINUTE_S
    visitor.click("revive web-2")
    visitor.reads("#headline", "All 5 hosts are healthy")


def test_the_buttons_partition_a_rack_and_fail_a_service(visitor: Visitor) -> None:
    visitor.click("Partition rack b")
    visitor.reads("#headline", "Rack b has been unresponsive since")
    visitor.reads("#messages", "Rack b has been unresponsive since .*: [a-z]+-[0-9], [a-z]+-[0-9]")
    visitor.click("heal rack b")
    visitor.reads("#headline", "All 5 hosts are healthy")
    visitor.click("Fail a check on db-2")
    visitor.reads("#headline", "Health check app has been failing on db-2 since")
    visitor.reads("#detail", "503")
    visitor.click("repair db-2")
    visitor.reads("#headline", "All 5 hosts are healthy")


def test_the_shell_and_the_page_do_the_same(visitor: Visitor) -> None:
    shell = visitor.terminal
    shell.type("kill lb-1\r")
    shell.wait_line("lb-1 runs the shell and the web UI; kill another host")
    shell.type("kill web-9\r")
    shell.wait_line(r"no known node is named web-9; did you mean web-\d\?")
    shell.type("fail web-1\r")
    shell.wait_line("web-1 is unhealthy; undo with: repair web-1")
    visitor.click("repair web-1")
    shell.type("repair db-1\r")
    shell.wait_line("db-1 is healthy again")
    shell.type("mend db-2\r")  # the released name
    shell.wait_line("db-2 is healthy again")
    shell.type("cut a\r")
    shell.wait_line("lb-1 in rack a runs the shell and the web UI; choose another rack")
    shell.type("cut c\r")
    shell.wait_line("rack c partitioned; undo with: heal c")
    visitor.click("heal rack c")


def test_a_double_click_acts_once_and_a_refusal_ends_with_its_cause(visitor: Visitor) -> None:
    page = visitor.page
    page.get_by_role("button", name="Kill web-1", exact=True).dblclick()
    expect(page.get_by_role("button", name="revive web-1")).to_be_visible(timeout=1000 * DEADLINE_S)
    assert page.inner_text("#trouble") == ""
    page.route("**/do/revive?*", lambda route: route.fulfill(status=409, body="no"), times=1)
    visitor.click("revive web-1")
    visitor.reads("#trouble", "^no$")
    visitor.terminal.type("revive web-1\r")
    visitor.reads("#trouble", "^$")
    visitor.problems[:] = [each for each in visitor.problems if "409" not in each]


def test_many_alerts_leave_the_hosts_in_view(visitor: Visitor, browser: Browser) -> None:
    alerts = [{"at": 0, "text": f"web-{number} has been dead. " * 5} for number in range(20)]
    stage = {"nodes": [{"name": "web-1", "runs": True}], "racks": [], "far": [], "messages": alerts}
    with browser.new_page(viewport={"width": 1280, "height": 800}) as page:
        page.route("**/page/stage", lambda route: route.fulfill(json=stage))
        page.goto(visitor.url)
        expect(page.locator("#messages li")).to_have_count(20, timeout=1000 * DEADLINE_S)
        expect(page.locator("tbody tr[id]").first).to_be_in_viewport(timeout=1000 * DEADLINE_S)


def test_the_ring_and_the_lesson_are_a_click_away(visitor: Visitor) -> None:
    page = visitor.page
    page.click("text=Ring view")
    visitor.reads("#summary", "5 members")
    visitor.reads("#news", "hosts joined")  # that was before it was opened
    page.click("text='Hosts'")
    page.click("text=Lesson: how gossip works")
    visitor.reads("#title", "How does news spread")
    page.go_back()
    page.click("#table a >> nth=1")
    page.reload()
    visitor.click("Kill db-1")
    visitor.click("revive db-1")
    assert not visitor.problems


def test_states_change_only_once_the_ring_view_is_open(tmp_path: Path, browser: Browser) -> None:
    change = r"[0-9:]{8} \S+ \(\S+\) --> \d"
    visitor = Visitor(tmp_path, browser)
    try:
        visitor.reads("#headline", "All 5 hosts are healthy")
        visitor.page.wait_for_timeout(1000 * (_RING_CHANGE_EVERY_S + 1))
        visitor.terminal.type("members\r")
        for name, state in (("web-1", 2), ("web-2", 3), ("db-1", 4), ("db-2", 5)):
            visitor.terminal.wait_line(rf"{name} +\S+ +{state} +healthy .*")
        visitor.page.click("text=Ring view")
        visitor.terminal.wait_line(change)
    finally:
        visitor.page.close()
        visitor.terminal.close()


def test_a_cross_site_request_cannot_kill_a_node(visitor: Visitor) -> None:
    """The request is refused even with a valid token."""
    address = urlsplit(visitor.url)
    to = f"http://{address.netloc}/page/do/kill?node=web-1"
    headers = {"Authorization": f"Bearer {address.fragment}"}
    for sign in ({"Origin": "http://other.example"}, {"Sec-Fetch-Site": "cross-site"}):
        with pytest.raises(HTTPError, match="403"):
            urllib.request.urlopen(urllib.request.Request(to, headers=headers | sign, method="POST"))
    assert urllib.request.urlopen(urllib.request.Request(to, headers=headers, method="POST")).status == 200

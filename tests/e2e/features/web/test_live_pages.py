"""How both pages follow a real node, in a real browser: stale data, the URL, and the keyboard's focus."""

import re
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect

from tests.support.processes import DEADLINE_S, GOSSIPD, HOST, QUICK, free_ports
from tests.support.terminal.emulator import Terminal
from tests.support.web.frames import limit_frame_rate

_WAIT_MS = 1000 * DEADLINE_S
_COLOURS = """() => [...new Set([...document.querySelectorAll(":is(main, #services) [data-mark]")].map(
    (each) => getComputedStyle(each, "::before").backgroundColor
))]"""


class Site:
    """A demo of five hosts, and a page in which no script may throw."""

    def __init__(self, home: Path, browser: Browser) -> None:
        listen = f"{HOST}:{free_ports(5)[0]}"
        self.terminal = Terminal(
            home, (*GOSSIPD, "demo", "--change-every-s", "0", "--listen", listen, *QUICK)
        )
        self.url = self.terminal.wait_line(r"web UI:  (\S+)\?.*")[1]
        self.errors: list[str] = []
        self.page: Page = browser.new_page(viewport={"width": 1280, "height": 400})
        limit_frame_rate(self.page)
        self.page.set_default_timeout(_WAIT_MS)
        self.page.on("pageerror", lambda error: self.errors.append(str(error)))

    def open(self, rest: str = "?machines") -> Page:
        self.page.goto("about:blank")
        self.page.goto(self.url + rest)
        self.reads("#summary" if "?ring" in rest else "#headline", "^(5 members|All 5 hosts are healthy.)$")
        return self.page

    def reads(self, where: str, what: str) -> None:
        expect(self.page.locator(where).first).to_have_text(re.compile(what), timeout=_WAIT_MS)

    def lists(self, *names: str) -> None:
        expect(self.page.locator("tbody tr[id] a")).to_have_text([*names], timeout=_WAIT_MS)

    def close(self) -> None:
        self.page.close()
        self.terminal.close()
        assert not self.errors


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory, browser: Browser) -> Iterator[Site]:
    opened = Site(tmp_path_factory.mktemp("demo"), browser)
    yield opened
    opened.close()


@pytest.fixture
def own_site(tmp_path: Path, browser: Browser) -> Iterator[Site]:
    opened = Site(tmp_path, browser)
    yield opened
    opened.close()


def test_the_hosts_of_a_stopped_node_are_not_shown_as_healthy(own_site: Site) -> None:
    page = own_site.open()
    live_colours = page.evaluate(_COLOURS)
    assert page.locator("#stale").is_hidden() and "last known" not in page.inner_text("body")
    own_site.terminal.child.kill()
    own_site.reads("td.health", "^last known: healthy$")
    page.locator("tbody tr[id]").last.scroll_into_view_if_needed()
    expect(page.locator("#stale")).to_be_in_viewport()
    assert re.search("last known: *2 of 2 healthy", page.locator("#services").aria_snapshot())
    assert not {*live_colours} & {*page.evaluate(_COLOURS)}


def test_the_ring_of_a_frozen_node_says_so_until_the_node_resumes(own_site: Site) -> None:
    page = own_site.open("?ring")
    own_site.terminal.child.send_signal(signal.SIGSTOP)
    try:
        own_site.reads("#summary", "^Last known: 5 members")
        expect(page.locator("#stale")).to_be_in_viewport()
        expect(page.locator("#ring")).to_have_css("filter", "grayscale(1)")
    finally:
        own_site.terminal.child.send_signal(signal.SIGCONT)
    own_site.reads("#summary", "^5 members$")
    assert page.locator("#stale").is_hidden()


def test_the_settings_of_the_table_survive_a_reload_and_a_visit_to_the_ring(site: Site) -> None:
    page = site.open()
    page.fill("#filter", "role=db")
    page.select_option("#group", "rack")
    page.click("th button[data-column=state]")
    for visits_ring in (False, True):
        if visits_ring:
            page.click("text=Ring view")
            page.click("text='Hosts'")
        else:
            page.reload()
        site.lists("db-1", "db-2")
        site.reads("tr.group", "^rack b")
        site.reads("th[aria-sort=ascending]", "state")
        assert (page.input_value("#filter"), page.input_value("#group")) == ("role=db", "rack")


@pytest.mark.parametrize("where", ["#news", "#services"])
def test_a_link_opens_a_host_that_the_filter_hides_and_back_restores_the_filter(
    own_site: Site, where: str
) -> None:
    site = own_site
    page = site.open("?machines&filter=db")
    site.terminal.type("fail web-1\r")
    site.lists("db-1", "db-2")
    page.click(f"{where} a:text-is('web-1')")
    site.reads("tr.open a", "^web-1$")
    assert page.input_value("#filter") == ""
    page.go_back()
    site.lists("db-1", "db-2")


@pytest.mark.parametrize("rest", ["?machines#100%", "?machines&filter=&group=name&sort=%&x#%E0"])
def test_a_malformed_url_opens_the_page(site: Site, rest: str) -> None:
    page = site.open(rest)
    assert (page.locator("tbody tr[id]").count(), page.locator("tr.group").count()) == (5, 0)


def test_a_comparison_of_views_ends_when_the_node_is_frozen(own_site: Site) -> None:
    page = own_site.open()
    own_site.terminal.child.send_signal(signal.SIGSTOP)
    try:
        page.click("#ask")
        own_site.reads("#differences", "^The node is not responding.$")
        expect(page.locator("#ask")).to_be_enabled()
    finally:
        own_site.terminal.child.send_signal(signal.SIGCONT)


def test_a_comparison_of_views_has_its_time(site: Site) -> None:
    site.open().click("#ask")
    site.reads("#differences", r"^At \d\d:\d\d UTC: ")


@pytest.mark.parametrize("link", ["#news a:text-is('web-1')", "#services a:text-is('web-1')"])
def test_an_update_leaves_the_focus_on_its_link(own_site: Site, link: str) -> None:
    page = own_site.open()
    own_site.terminal.type("fail web-1\r")
    own_site.reads("#headline", "failing on web-1")
    page.focus(link)
    own_site.terminal.type("kill web-2\r")
    own_site.reads("#services summary", "0 of 2")
    assert page.evaluate("document.activeElement.closest('#news, #services')?.id") == link[1:].split()[0]

"""The ring and the cluster page of one demo, side by side in a browser: they agree, and lose no input."""

import re
import signal
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import Browser, Locator, Page, expect

from tests.support.processes import DEADLINE_S, GOSSIPD, HOST, QUICK, free_ports, settings
from tests.support.terminal.emulator import Terminal
from tests.support.web.frames import limit_frame_rate

_FAST = (*QUICK, *settings(suspicion__refused_s=0.3, suspicion__silent_s=0.6))
_HEALTHY = "All 5 hosts are healthy."
_BOXES = """() => [...document.querySelectorAll("#demo button")].map(
    (button) => button.getBoundingClientRect().toJSON()
)"""


class Demo:
    """A demo of five hosts, with both pages open. No script may throw."""

    def __init__(self, home: Path, browser: Browser, stack: ExitStack, *options: str) -> None:
        listen = f"{HOST}:{free_ports(5)[0]}"
        command = (*GOSSIPD, "demo", "--change-every-s", "0", "--listen", listen, *_FAST, *options)
        self.terminal = stack.enter_context(closing(Terminal(home, command)))
        self.url = self.terminal.wait_line(r"web UI:  (\S+)")[1]
        self.errors: list[str] = []
        self.hosts = self._open(stack, browser, self.url)
        self.ring = self._open(stack, browser, self.url.replace("?machines", "?ring"))
        expect(self.hosts.locator("#headline")).to_have_text(_HEALTHY)
        expect(self.ring.locator("#summary")).to_have_text("5 members")

    def _open(self, stack: ExitStack, browser: Browser, url: str) -> Page:
        page = stack.enter_context(browser.new_page(viewport={"width": 1280, "height": 800}))
        limit_frame_rate(page)
        page.set_default_timeout(1000 * DEADLINE_S)
        page.on("pageerror", lambda error: self.errors.append(str(error)))
        page.goto(url)
        return page

    def button(self, name: str) -> Locator:
        return self.hosts.get_by_role("button", name=name, exact=True)

    def health(self, name: str) -> Locator:
        return self.hosts.locator(f"tr[id]:has(a:text-is('{name}')) .health")

    def attack_from_web_1(self, strategy: str) -> None:
        self.ring.keyboard.press("Escape")
        self.ring.press("#ring", "ArrowRight")
        self.ring.press("#ring", "ArrowRight")
        expect(self.ring.locator("#member-name")).to_contain_text("web-1")
        self.ring.select_option("#attack", strategy)


type StartDemo = Callable[..., Demo]


@pytest.fixture
def start_demo(tmp_path: Path, browser: Browser) -> Iterator[StartDemo]:
    demos: list[Demo] = []
    with ExitStack() as stack:

        def start(*options: str) -> Demo:
            demos.append(Demo(tmp_path, browser, stack, *options))
            return demos[-1]

        yield start
    assert not [error for demo in demos for error in demo.errors]


def test_a_racks_outage_has_the_same_sentence_in_every_history(start_demo: StartDemo) -> None:
    demo = start_demo()
    sentence = "Rack b is unresponsive: no response from 2 hosts"
    demo.button("Partition rack b").click()
    expect(demo.hosts.locator("#news")).to_contain_text(sentence)
    demo.button("heal rack b").click()
    expect(demo.hosts.locator("#headline")).to_have_text(_HEALTHY)
    demo.hosts.click("#table a:text-is('db-1')")
    expect(demo.hosts.locator("tr.story .events")).to_contain_text(sentence)
    demo.ring.reload()
    expect(demo.ring.locator("#news")).to_contain_text(sentence)


def test_the_ring_shows_a_second_death_and_then_the_flapping(start_demo: StartDemo) -> None:
    demo = start_demo()
    for deaths in (1, 2):
        demo.button("Kill web-1").click()
        expect(demo.ring.locator("#news li", has_text="web-1 is dead")).to_have_count(deaths)
        expect(demo.health("web-1")).to_contain_text("dead")
        demo.button("revive web-1").click()
        expect(demo.ring.locator("#news li", has_text="web-1 rejoined")).to_have_count(deaths)
        expect(demo.health("web-1")).not_to_contain_text("dead")
    expect(demo.health("web-1")).to_contain_text("flapping")
    expect(demo.ring.locator("#summary")).to_have_text("5 members · 1 flapping")


def test_a_blacklisted_instance_stays_in_its_service(start_demo: StartDemo) -> None:
    demo = start_demo(*settings(blacklist__blacklist_base_s=600, blacklist__blacklist_max_s=600))
    demo.attack_from_web_1("garbage")
    instance = demo.hosts.locator("#services li", has_text="web-1")
    expect(instance).to_contain_text(re.compile("blacklisted.*sent false information"))
    expect(demo.hosts.locator("#services summary")).to_contain_text("1 of 2 healthy")
    expect(demo.ring.locator("#summary")).to_have_text("4 members · 1 blacklisted")


def test_both_pages_call_a_forger_misbehaving_also_after_its_attack(start_demo: StartDemo) -> None:
    demo = start_demo(*settings(blacklist__strikes_to_blacklist=100))
    demo.attack_from_web_1("forge")
    for honesty in ("and still lying", "but not lying now"):
        expect(demo.health("web-1")).to_have_text("misbehaving")
        expect(demo.ring.locator("#member-status")).to_have_text(re.compile(f"misbehaving .*, {honesty}"))
        expect(demo.ring.locator("#summary")).to_have_text("5 members · 1 misbehaving")
        demo.ring.select_option("#attack", "")


def test_the_ring_says_that_the_first_node_has_not_detected_a_liar(start_demo: StartDemo) -> None:
    demo = start_demo()
    demo.attack_from_web_1("mute")
    expect(demo.ring.locator("#member-status")).to_contain_text("lying, but not detected by lb-1")
    expect(demo.ring.locator("#summary")).to_have_text("5 members · 1 undetected liar")
    expect(demo.hosts.locator("#headline")).to_have_text(_HEALTHY)


def test_a_lie_of_the_first_node_is_shown_with_the_verdict_of_the_others(start_demo: StartDemo) -> None:
    demo = start_demo(*settings(blacklist__blacklist_base_s=600, blacklist__blacklist_max_s=600))
    demo.ring.press("#ring", "ArrowRight")
    demo.ring.select_option("#attack", "garbage")
    expect(demo.ring.locator("#member-others")).to_contain_text("it a liar.")
    expect(demo.ring.locator("#member-status")).to_have_text("In state 1, lying")
    expect(demo.ring.locator("#summary")).to_have_text(re.compile(" · 1 liar$"))


def test_the_ring_shows_a_partition_as_the_first_node_sees_it(start_demo: StartDemo) -> None:
    demo = start_demo()
    demo.button("Partition rack b").click()
    expect(demo.ring.locator("#summary")).to_have_text("3 members · 2 dead")
    expect(demo.ring.locator("#viewpoint")).to_have_text("as seen from lb-1")
    demo.ring.press("#ring", "ArrowRight")
    expect(demo.ring.locator("#member-status")).to_have_text("In state 1, healthy")
    expect(demo.ring.locator("#member-others")).to_have_text("web-1 and db-1 consider it dead.")
    demo.ring.press("#ring", "ArrowRight")
    expect(demo.ring.locator("#member-status")).to_have_text("Dead, but still running")
    expect(demo.ring.locator("#member-others")).to_have_text("db-1 considers it alive.")


def test_a_refused_change_resets_its_menu(start_demo: StartDemo) -> None:
    demo = start_demo()
    demo.ring.route("**/page/do/*", lambda route: route.fulfill(status=409, body="refused"))
    demo.ring.press("#ring", "ArrowRight")
    for menu, choice in (("#attack", "garbage"), ("#pace", "10")):
        before = demo.ring.input_value(menu)
        demo.ring.focus(menu)
        demo.ring.select_option(menu, choice)
        expect(demo.ring.locator(menu)).to_have_value(before)


def test_either_page_heals_the_partition_that_the_other_has_made(start_demo: StartDemo) -> None:
    demo = start_demo()
    demo.ring.click("text=Partition the network")
    demo.button("heal the network").click()
    expect(demo.ring.locator("#cut")).to_have_text("Partition the network")
    demo.button("Partition the network").click()
    expect(demo.button("heal the network")).to_be_visible()
    demo.ring.click("text=Heal the partition")
    expect(demo.button("Partition the network")).to_be_visible()


def test_the_focus_stays_in_the_table(start_demo: StartDemo) -> None:
    demo = start_demo()
    link = demo.hosts.locator("#table a:text-is('web-1')")
    link.press("Enter")
    expect(demo.hosts.locator("tr.story")).to_contain_text("Last 24 hours")
    expect(link).to_be_focused()
    demo.terminal.type("fail db-2\r")
    expect(demo.health("db-2")).to_contain_text("unhealthy")
    expect(link).to_be_focused()
    for focused, tag in ((link, "b"), (demo.hosts.locator("th [data-column=name]"), "a")):
        focused.focus()
        demo.terminal.type(f"tags {tag}=1\r")
        expect(demo.hosts.locator(f"th [data-column={tag}]")).to_be_visible()  # all cells are new
        expect(focused).to_be_focused()


def test_faults_and_alerts_move_no_button(start_demo: StartDemo) -> None:
    demo = start_demo()
    expect(demo.button("Kill web-1")).to_be_visible()
    before = demo.hosts.evaluate(_BOXES)
    for name in ("Fail a check on web-2", "Kill web-1"):
        demo.button(name).click()
    expect(demo.hosts.locator("#problems li").first).to_be_visible()
    expect(demo.hosts.locator("#messages li").first).to_be_visible()
    assert demo.hosts.evaluate(_BOXES) == before


def test_a_frozen_demo_answers_a_click_and_acts_when_it_resumes(start_demo: StartDemo) -> None:
    demo = start_demo()
    notices = (demo.hosts.locator("#trouble"), demo.ring.locator("#problem"))
    expect(demo.button("Kill web-1")).to_be_visible()
    demo.terminal.child.send_signal(signal.SIGSTOP)
    try:
        demo.button("Kill web-1").click()
        demo.ring.click("text=Partition the network")
        for notice in notices:
            expect(notice).to_contain_text("The demo is not responding")
    finally:
        demo.terminal.child.send_signal(signal.SIGCONT)
    for notice in notices:
        expect(notice).to_be_hidden()
    for undo in ("revive web-1", "heal the network"):
        expect(demo.button(undo)).to_be_visible()


def test_the_url_keeps_the_token_and_a_new_token_takes_effect(start_demo: StartDemo) -> None:
    demo = start_demo()
    token = urlsplit(demo.url).fragment
    demo.hosts.click("#table a:text-is('web-2')")
    shared = demo.hosts.url
    demo.hosts.keyboard.press("Escape")
    assert demo.hosts.url == demo.url

    demo.hosts.goto("about:blank")
    demo.hosts.goto(demo.url.replace(token, "outdated"))
    demo.button("Kill web-1").click()
    expect(demo.hosts.locator("#trouble")).to_contain_text("wrong token")
    demo.hosts.evaluate("(url) => (location.href = url)", shared)
    expect(demo.hosts.locator("#trouble")).to_be_empty()
    demo.button("Kill web-1").click()
    expect(demo.button("revive web-1")).to_be_visible()
    expect(demo.hosts.locator("tr.open a")).to_have_text("web-2")

    ring_url = demo.ring.url
    demo.ring.goto("about:blank")
    demo.ring.goto(ring_url.partition("#")[0])
    demo.ring.evaluate("(url) => (location.href = url)", ring_url)
    demo.ring.click("text=Partition the network")
    expect(demo.button("heal the network")).to_be_visible()


def test_the_filter_takes_what_the_page_shows(start_demo: StartDemo) -> None:
    page = start_demo().hosts
    selections = {
        "rack b": "db-1 web-1",
        "Rack C role web": "web-2",
        "db rack c": "db-2",
        "rack = b": "db-1 web-1",
        "shop": "web-1 web-2",
        "state=2": "web-1",
        "shop state != 2": "web-2",
    }
    for words, names in selections.items():
        page.fill("#filter", words)
        expect(page.locator("tbody tr[id] a")).to_have_text(names.split())


def test_a_demo_with_liars_sends_the_alert_that_it_promises(tmp_path: Path, browser: Browser) -> None:
    first, victim, _ = (f"{HOST}:{port}" for port in free_ports(3))
    command = (
        *GOSSIPD,
        "demo",
        "--nodes",
        "3",
        "--liars",
        "1",
        "--attack",
        "mute",
        "--listen",
        first,
        *_FAST,
    )
    with closing(Terminal(tmp_path, command)) as terminal, browser.new_page() as page:
        page.goto(terminal.wait_line(r"web UI:  (\S+)")[1].replace("#", "?machines#"))
        expect(page.locator("#headline")).to_have_text("All 3 hosts are healthy.")
        page.get_by_role("button", name=f"Kill {victim}").click()
        expect(page.locator("#messages")).to_contain_text(victim)


def test_twelve_nodes_leave_each_row_of_buttons_on_one_line(tmp_path: Path, browser: Browser) -> None:
    command = (*GOSSIPD, "demo", "--nodes", "12", "--listen", f"{HOST}:{free_ports(12)[0]}")
    with (
        closing(Terminal(tmp_path, command)) as terminal,
        browser.new_page(viewport={"width": 1280, "height": 800}) as page,
    ):
        page.goto(terminal.wait_line(r"web UI:  (\S+)")[1])
        expect(page.get_by_role("button", name="Kill web-5")).to_be_visible()
        assert len({box["top"] for box in page.evaluate(_BOXES)}) == 3

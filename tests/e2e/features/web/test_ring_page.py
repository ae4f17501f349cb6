"""The ring page in a real browser: the demo's controls, and the reducer whose state the page draws.

The browser is Debian's `chromium`; without it these tests are skipped.
"""

import re
import shutil
import subprocess
from collections.abc import Iterator
from itertools import combinations
from math import inf
from pathlib import Path
from time import monotonic
from typing import Any
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import Browser, Page, expect

from tests.support.doc_samples import sample
from tests.support.processes import (
    DEADLINE_S,
    GOSSIPD,
    HOST,
    QUICK,
    HeadlessNode,
    Spawn,
    free_ports,
    settings,
)
from tests.support.setups import SETUPS, Deployment
from tests.support.terminal.emulator import Terminal
from tests.support.web.frames import limit_frame_rate

SEEN_WITHIN_MS = 500
NAMES = ("lb-1", "web-1", "web-2", "db-1")
CHANGE = """state => new Promise(done => {
    const began = performance.now();
    const change = document.querySelector("#change");
    const look = () => change.textContent.endsWith(`state ${state}`) && done(performance.now() - began);
    new MutationObserver(look).observe(change, { childList: true });
    document.querySelectorAll("#digits button")[state].click();
    setTimeout(done, 10_000, Infinity);
})"""


class Demo:
    """A demo of four nodes, and its page in a browser."""

    def __init__(self, home: Path, browser: Browser, *options: str) -> None:
        self.ports = free_ports(4)
        listen = f"{HOST}:{self.ports[0]}"
        demo = ("demo", "--nodes", "4", "--change-every-s", "0", "--listen", listen, *options)
        self.terminal = Terminal(
            home, (*GOSSIPD, *demo, *QUICK, *settings(suspicion__refused_s=0.3, suspicion__silent_s=0.6))
        )
        self.url = self.terminal.wait_line(r"ring view .*:  (\S+)")[1]
        self.problems: list[str] = []
        self.hosts: set[str | None] = set()
        self.page = browser.new_page()
        limit_frame_rate(self.page)
        self.page.set_default_timeout(1000 * DEADLINE_S)
        self.page.on("console", lambda message: self.problems.append(message.text))
        self.page.on("pageerror", lambda error: self.problems.append(str(error)))
        self.page.on("request", lambda request: self.hosts.add(urlsplit(request.url).netloc))
        self.page.goto(self.url)
        self.sees("#summary", "4 members")

    def sees(self, where: str, what: str | re.Pattern[str]) -> None:
        expect(self.page.locator(where)).to_have_text(what, timeout=1000 * DEADLINE_S)

    def choose(self, number: int) -> None:
        """Choose a node with the keyboard, from 1."""
        self.page.keyboard.press("Escape")
        self.page.focus("#ring")
        for _ in range(number):
            self.page.keyboard.press("ArrowRight")
        self.sees("#member-name", f"{NAMES[number - 1]} {HOST}:{self.ports[number - 1]}")


@pytest.fixture(scope="module")
def demo(tmp_path_factory: pytest.TempPathFactory, browser: Browser) -> Iterator[Demo]:
    opened = Demo(tmp_path_factory.mktemp("demo"), browser)
    yield opened
    opened.page.close()
    opened.terminal.close()


def test_a_change_is_seen_at_once(demo: Demo) -> None:
    """One fast attempt is enough: a busy host delays some attempts, but a slow page would delay all."""
    demo.choose(2)
    deadline = monotonic() + DEADLINE_S
    state, took_ms = 7, inf
    while took_ms >= SEEN_WITHIN_MS:
        assert monotonic() < deadline, f"the last one took {took_ms} ms"
        took_ms = demo.page.evaluate(CHANGE, state)
        state = 7 + (state - 6) % 3
    demo.sees("#known", "all 4 know")


def test_a_node_is_killed_and_revived_from_the_page(demo: Demo) -> None:
    demo.choose(3)
    joined = demo.page.inner_text("#news").count(" joined")
    demo.page.click("text=Kill host")
    demo.sees("#member-status", "Dead")
    demo.sees("#summary", "3 members · 1 dead")
    demo.terminal.wait_line(r".* web-2 \(.*\) is dead: (?!.*refuse).*")  # the whole host is gone
    demo.sees("#story", re.compile("dead (for|since)"))  # without another click
    demo.page.click("#read")
    demo.sees("#table", "No longer contacted: dead")
    demo.page.click("text=Revive host")
    demo.sees("#summary", "4 members")
    demo.sees("#tally", "12 of 12 entries are correct")
    demo.sees("#known", "all 4 know")
    assert demo.page.inner_text("#news").count(" joined") == joined


def test_a_long_tag_stays_on_the_page(demo: Demo) -> None:
    demo.choose(1)
    demo.terminal.type(f"tags note={'x' * 200}\r")
    demo.sees("#member-tags", re.compile(f"note={'x' * 200}"))
    assert demo.page.evaluate("document.documentElement.scrollWidth <= innerWidth")


def test_a_partition_makes_both_sides_wrong_about_each_other(demo: Demo) -> None:
    demo.page.click("text=Partition the network")
    demo.sees("#tally", "4 of 12 entries are correct, 8 wrong")
    demo.page.click("text=Heal the partition")
    demo.sees("#tally", "12 of 12 entries are correct")


@pytest.fixture(params=SETUPS)
def deployment(request: pytest.FixtureRequest, tmp_path: Path, spawn: Spawn) -> Deployment:
    return Deployment(request.param, tmp_path, spawn)


@pytest.fixture
def own_demo(deployment: Deployment, browser: Browser) -> Iterator[Demo]:
    """A demo in each setup that no other test shares."""
    opened = Demo(deployment.home, browser, *deployment.shared_options)
    yield opened
    opened.page.close()
    opened.terminal.close()


def test_a_liar_is_shown_as_blacklisted_and_later_judged_like_any_other_node(own_demo: Demo) -> None:
    demo = own_demo
    demo.choose(4)
    demo.page.select_option("#attack", "garbage")
    demo.sees("#news", re.compile("db-1 sent false data"))
    demo.sees("#news", re.compile("db-1 was blacklisted for misbehaving"))
    demo.sees("#member-status", "Blacklisted for misbehaving, and still lying")
    demo.sees("#summary", "3 members · 1 blacklisted")
    demo.page.select_option("#attack", "")
    demo.sees("#member-status", re.compile("In state ., healthy"))
    demo.sees("#tally", "12 of 12 entries are correct")
    demo.page.click("text=Partition the network")
    demo.sees("#tally", "4 of 12 entries are correct, 8 wrong")
    demo.sees("#news", re.compile("wrongly believes? that db-1 is dead"))


def test_the_report_on_a_forger_follows_its_observer(own_demo: Demo) -> None:
    own_demo.choose(4)
    own_demo.sees("#story", re.compile("has been healthy"))
    own_demo.page.select_option("#attack", "forge")
    own_demo.sees("#member-status", re.compile("lying"))
    own_demo.sees("#story", re.compile(r"^db-1 \S+ (is misbehaving|has been blacklisted)"))


def test_the_ring_of_one_node_shows_a_distrusted_member_until_it_is_trusted(
    deployment: Deployment, browser: Browser
) -> None:
    (port,) = free_ports(1)
    lenient = settings(
        attention__distrust_s=10, blacklist__strike_decay_s=10, blacklist__strikes_to_blacklist=100
    )
    *others, liar = deployment.start_cluster(*QUICK, *lenient, size=3)
    node = deployment.start_node(
        "--join", others[0].address, *QUICK, *lenient, *settings(http__listen=f":{port}")
    )
    node.wait_event("http_opened")
    with browser.new_page() as page:
        limit_frame_rate(page)
        page.goto(f"http://{HOST}:{port}/?ring")
        expect(page.locator("#summary")).to_have_text("4 members")
        liar.run("adversary", "forge")
        expect(page.locator("#summary")).to_have_text("4 members · 1 misbehaving")
        liar.run("N")
        expect(page.locator("#summary")).to_have_text("4 members")


def test_the_page_logs_no_errors_and_contacts_no_other_origin(demo: Demo) -> None:
    assert demo.hosts == {urlsplit(demo.url).netloc}
    assert not demo.problems


def test_the_page_reports_a_node_that_does_not_respond(demo: Demo) -> None:
    demo.page.context.set_offline(True)
    demo.choose(3)
    demo.sees("#story", re.compile("is not responding"))
    demo.page.click("#read")
    demo.sees("#table", re.compile("is not responding"))
    demo.page.context.set_offline(False)
    assert all(problem.startswith("Failed to load resource") for problem in demo.problems)


@pytest.fixture
def nginx(tmp_path: Path) -> Iterator[tuple[int, int]]:
    """Run one with a password by what docs/WEB.md says; give its port, and that of its node."""
    program = shutil.which("nginx", path="/usr/sbin:/usr/bin")
    if program is None:
        pytest.skip("needs nginx")
    port, behind = free_ports(2)
    (tmp_path / "users").write_text("me:{PLAIN}secret\n")
    location = sample("nginx", "WEB.md").replace("5101", str(behind)).replace("/etc/nginx", str(tmp_path))
    kinds = ("client_body", "proxy", "fastcgi", "scgi", "uwsgi")
    temporary = " ".join(f"{kind}_temp_path {tmp_path}/t;" for kind in kinds)
    (tmp_path / "conf").write_text(
        f"daemon off; master_process off; pid {tmp_path}/pid; error_log stderr; events {{}}\n"
        f"http {{ access_log off; {temporary} server {{ listen {HOST}:{port}; {location} }} }}\n"
    )
    with (tmp_path / "err").open("wb") as log:
        running = subprocess.Popen([program, "-p", tmp_path, "-c", tmp_path / "conf"], stderr=log)
    yield port, behind
    running.kill()
    running.wait()


def test_behind_nginx_the_page_updates_live_and_reconnects(
    spawn: Spawn, browser: Browser, nginx: tuple[int, int]
) -> None:
    port, behind = nginx
    http = settings(http__listen=f":{behind}")
    node = spawn(HeadlessNode, free_ports(1)[0], "--name", "web-1", *http)
    node.wait_event("http_opened")
    context = browser.new_context(http_credentials={"username": "me", "password": "secret"})
    page = context.new_page()
    page.goto(f"http://localhost:{port}/")
    headline = page.locator("#headline")
    expect(headline).to_have_text("No other host has joined yet.", timeout=1000 * DEADLINE_S)
    with page.expect_response(lambda answer: answer.status == 502, timeout=1000 * DEADLINE_S):
        node.kill()
    expect(headline).to_have_text(re.compile("No updates for .* seconds"), timeout=1000 * DEADLINE_S)
    port = free_ports(1)[0]
    spawn(HeadlessNode, port, "--name", "web-1", *http)
    other = spawn(HeadlessNode, free_ports(1)[0], "--name", "web-2", "--join", f"{HOST}:{port}")
    expect(headline).to_have_text("All 2 hosts are healthy.", timeout=1000 * DEADLINE_S)
    other.kill()
    expect(headline).to_have_text(
        re.compile("gossipd on web-2 has been dead since ..:.. UTC"), timeout=1000 * DEADLINE_S
    )
    page.keyboard.press("j")
    page.keyboard.press("Enter")
    expect(page.locator(".story")).to_contain_text("is dead: connection refused")
    context.close()


def test_the_title_of_a_background_tab_stays_current(spawn: Spawn, browser: Browser) -> None:
    port, http = free_ports(2)
    node = spawn(HeadlessNode, port, "--name", "web-1", *settings(http__listen=f"{HOST}:{http}"))
    node.wait_event("http_opened")
    with browser.new_page() as page:
        # Playwright keeps every page visible, so this imitates a background tab.
        page.add_init_script(
            "requestAnimationFrame = () => 0; Object.defineProperty(document, 'hidden', { value: true })"
        )
        page.goto(f"http://{HOST}:{http}/?ring")
        expect(page).to_have_title("web-1: 1 member", timeout=1000 * DEADLINE_S)
        node.kill()
        expect(page).to_have_title("web-1: No updates", timeout=1000 * DEADLINE_S)


def in_browser(page: Page, script: str) -> Any:
    """Run a script with a fresh `state`, and `line(node, event, fields)` to apply a log line."""
    start = """async () => {
        const { State } = await import("/page/state.js");
        const [state, A, B, C] = [new State(), "10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1"];
        let second = 10;
        const line = (node, event, fields = {}) => {
            const taken = { ts: `2026-01-01T00:00:${second++}.000500Z`, event, node, ...fields };
            state.handleLine(taken);
            return taken;
        };
        const verdict = (one, other) => state.verdict(state.node(one), state.node(other));
    """
    return page.evaluate(f"{start} {script} }}")


def test_the_ring_shows_the_health_that_members_report(demo: Demo) -> None:
    found = in_browser(
        demo.page,
        """
        line(A, "member_added", { member: B, state: 1, timestamp: 10 });
        const reports = [{ failing: { web: "" } }, { drained: "" }, { starting: { web: "" } }, null];
        return reports.map((fields) => {
            line(A, fields ? "member_ill" : "member_well", { member: B, ...fields });
            return state.appearance(state.node(B)).status;
        });
        """,
    )
    assert found == ["unhealthy", "drained", "starting", "ok"]


def test_the_ring_shows_a_recovered_member_and_a_new_host_at_an_address_as_healthy(demo: Demo) -> None:
    found = in_browser(
        demo.page,
        """
        line(A, "member_added", { member: B, state: 1, timestamp: 10 });
        const steps = ["suspected", "answered", "suspected", "confirmed", "ill", "displaced", "blacklisted"];
        return steps.map((step) => {
            line(A, `member_${step}`, { member: B, failing: { web: "" }, reason: "address_taken" });
            return state.appearance(state.node(B)).status;
        });
        """,
    )
    assert found == ["suspect", "ok", "suspect", "ok", "unhealthy", "ok", "ok"]


def test_the_reducer_knows_who_is_wrong(demo: Demo) -> None:
    found = in_browser(
        demo.page,
        """
        for (const node of [A, B, C]) line(node, "own_state_set", { previous: 0, state: 1, timestamp: 10 });
        const found = [verdict(A, B)];
        const source = `signed, through ${C}`;
        const update = (state, timestamp) => ({ member: B, previous: 0, state, timestamp, source });
        line(A, "state_changed", update(1, 10));
        found.push(verdict(A, B));
        line(B, "own_state_set", { previous: 1, state: 2, timestamp: 20 });
        found.push(verdict(A, B));
        line(A, "state_changed", update(5, 21));
        found.push(verdict(A, B), state.tally().wrong);
        line(A, "state_changed", update(2, 20));
        found.push(verdict(A, B), state.change.known, state.change.of);
        line(A, "member_blacklisted", { member: B, reason: "refused", retry_in_s: 10 });
        found.push(verdict(A, B));
        line(B, "node_stopped", { round: 1, exit_status: 0 });
        found.push(verdict(A, B), state.tally().wrong);
        return found;
        """,
    )
    assert found == ["none", "right", "late", "wrong", 1, "right", 2, 3, "wrong", "right", 0]


def test_the_reducer_follows_a_liar_from_its_attack_to_its_readmission(demo: Demo) -> None:
    found = in_browser(
        demo.page,
        """
        for (const node of [A, B]) line(node, "member_added", { member: C, state: 1, timestamp: 10 });
        const steps = [
            [C, "adversary_set", { strategy: "garbage" }],
            [A, "member_blacklisted", { reason: "misbehaving" }],
            [B, "member_blacklisted", { reason: "misbehaving" }],
            [C, "adversary_set", { strategy: null }],
            [B, "member_forgiven", { state: 1 }],
            [A, "member_forgiven", { state: 1 }],
            [A, "member_blacklisted", { reason: "timeout" }],
            [A, "member_blacklisted", { reason: "misbehaving" }],
        ];
        return steps.map(([node, event, fields]) => {
            line(node, event, { member: C, ...fields });
            return `${state.appearance(state.node(C)).status} ${verdict(A, C)}`;
        });
        """,
    )
    assert found == [
        *("liar right", "misbehaving right", "misbehaving right"),
        *("misbehaving late", "misbehaving late", "ok right"),
        *("dead wrong", "misbehaving wrong"),
    ]


def test_the_last_of_two_changes_in_one_second_counts(demo: Demo) -> None:
    found = in_browser(
        demo.page,
        """
        const states = [];
        for (const digit of [7, 8, 8, 7]) {
            line(B, "own_state_set", { previous: 0, state: digit, timestamp: 20 });
            line(A, "state_changed", { member: B, previous: 0, state: 5, timestamp: 20, source: C });
            states.push(state.change.state);
        }
        return [states, state.changes.length];
        """,
    )
    assert found == [[7, 8, 8, 7], 3]


def test_the_timeline_marks_a_false_belief(demo: Demo) -> None:
    """The page names the nodes that believe the lie, and stops counting them as informed."""
    found = in_browser(
        demo.page,
        """
        const { Timeline, describeEntry } = await import("/page/timeline.js");
        const timeline = new Timeline();
        const report = (node, event, digit, timestamp) => {
            const fields = { member: B, previous: 0, state: digit, timestamp, source: C };
            timeline.handleLine(line(node, event, fields), state);
            return [state.change.known, describeEntry(timeline.items[0], state)];
        };
        for (const node of [A, C, B]) report(node, "own_state_set", 2, 20);
        report(A, "state_changed", 2, 20);
        const updates = [[C, 2, 20], [A, 5, 30], [C, 5, 30]];
        return updates.map(([node, ...change]) => report(node, "state_changed", ...change));
        """,
    )
    assert found == [
        [3, "10.0.0.2 is in state 2"],
        [2, "10.0.0.1 wrongly believes that 10.0.0.2 is in state 5"],
        [1, "2 nodes wrongly believe that 10.0.0.2 is in state 5"],
    ]


@pytest.mark.parametrize(
    ("first", "undo"),
    [("member_blacklisted", "member_forgiven"), ("member_ill", "member_well")],
)
def test_the_timeline_merges_a_late_report_but_no_repetition(demo: Demo, first: str, undo: str) -> None:
    found = in_browser(
        demo.page,
        f"""
        const {{ Timeline }} = await import("/page/timeline.js");
        const [timeline, first, undo] = [new Timeline(), "{first}", "{undo}"];
        for (const [node, event] of [[A, first], [A, undo], [C, first], [C, undo], [C, first], [A, first]]) {{
            timeline.handleLine(line(node, event, {{ member: B }}), state);
        }}
        return timeline.items.map((item) => [item.line.event, item.nodes.size]);
        """,
    )
    assert found == [[first, 2], [undo, 2], [first, 2]]


def labels(page: Page, count: int, width: int, height: int, chosen: int) -> list[tuple[float, float, float]]:
    """Return the middle and the width of each label on a ring with so many members."""
    found: list[tuple[float, float, float]] = in_browser(
        page,
        f"""
        const {{ draw }} = await import("/page/ring.js");
        const address = (i) => `10.0.0.1:${{45000 + i}}`;
        for (let i = 0; i < {count}; i++) state.node(address(i));
        const canvas = document.body.appendChild(document.createElement("canvas"));
        Object.assign(canvas.style, {{ width: "{width}px", height: "{height}px" }});
        const [labels, pens] = [[], CanvasRenderingContext2D.prototype];
        const {{ fillText }} = pens;
        pens.fillText = function (text, x, y) {{
            if (text.length > 1) labels.push([x, y, this.measureText(text).width]);
        }};
        draw(state, canvas, 0, {{ chosen: state.node(address({chosen})) }});
        pens.fillText = fillText;
        canvas.remove();
        return labels;
        """,
    )
    return found


def test_labels_do_not_overlap(demo: Demo) -> None:
    found = labels(demo.page, 60, 840, 700, 0)
    assert len(found) > 40
    for (x, y, wide), (other_x, other_y, other_wide) in combinations(found, 2):
        assert abs(x - other_x) > (wide + other_wide) / 2 or abs(y - other_y) > 12


@pytest.mark.parametrize("count", [5, 8, 12, 40])
def test_a_phone_shows_whole_labels_as_far_as_they_fit(demo: Demo, count: int) -> None:
    found = labels(demo.page, count, 358, 358, 3)
    assert len(found) >= min(count, 8)
    assert all(wide / 2 <= x <= 358 - wide / 2 for x, _, wide in found)
    for (x, y, wide), (other_x, other_y, other_wide) in combinations(found, 2):
        assert abs(x - other_x) > (wide + other_wide) / 2 or abs(y - other_y) > 12

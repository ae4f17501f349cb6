"""The Hosts page, the live ring and the replay show the same condition of every host, after random faults.

Each seed is one sequence of faults in a demo. `SEED=N` runs another sequence instead.
"""

import os
import re
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from datetime import datetime
from json import loads
from pathlib import Path
from random import Random
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import Browser, Page, expect

from gossip.cli import main
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S, GOSSIPD, HOST, QUICK, free_ports, settings
from tests.support.terminal.emulator import Terminal
from tests.support.web.frames import limit_frame_rate

_SEEDS = [int(os.environ["SEED"])] if os.environ.get("SEED") else [1, 2, 3]
_STEPS = 14
_FAST = (*QUICK, *settings(suspicion__refused_s=0.3, suspicion__silent_s=0.6))
_RACKS = {"lb-1": "a", "web-1": "b", "web-2": "c", "db-1": "b", "db-2": "c"}  # in the order of the ring
_ATTACKS = ("garbage", "silent", "forge", "mute")
# The words of the Hosts page, by the first word of the ring's sentence if that differs. The ring adds "lying"
# to a host that is otherwise healthy.
_WORDS = {"lying": "healthy", "suspected": "suspect"}

_READ_HOSTS = """() => Object.fromEntries([...document.querySelectorAll("tbody tr[id]")].map(
    (row) => [row.querySelector("a").textContent, row.querySelector(".health").textContent.split(" ")[0]]
))"""
# The pages lag behind the node. A new connection gets the node's present verdicts, and their time.
_READ_NODE = """() => new Promise((done) => {
    const source = new EventSource("page/machines");
    source.onmessage = ({ data }) => {
        source.close();
        const { now, machines } = JSON.parse(data);
        done([now, Object.fromEntries(machines.map((host) => [host.name, host.health_text]))]);
    };
})"""
# Selects each member with the keyboard, and reads the sentence beside the ring.
_READ_RING = """async (count) => {
    const text = (id) => document.getElementById(id).textContent;
    const press = (id, key) => document.getElementById(id).dispatchEvent(
        new KeyboardEvent("keydown", { key, bubbles: true })
    );
    const changeOf = async (before) => {
        while (text("chosen-text") === before) await new Promise((done) => setTimeout(done, 20));
    };
    // Until a page has drawn the moment, its ring may be empty, and a key would select nobody.
    for (const _ of [1, 2]) await new Promise((done) => requestAnimationFrame(done));
    press("ring", "Escape");
    while (text("chosen-text")) await changeOf(text("chosen-text"));
    const sentences = [];
    while (sentences.length < count) {
        press("ring", "ArrowRight");
        const name = sentences.at(-1)?.split(":")[0];
        await changeOf("");
        while (text("chosen-text").split(":")[0] === name) await changeOf(text("chosen-text"));
        sentences.push(text("chosen-text"));
    }
    return sentences;
}"""

type Conditions = Mapping[str, str]  # by host name
type Action = tuple[str, Mapping[str, str]]


@dataclass
class Faults:
    """The faults that the test has injected and not yet undone."""

    killed: set[str] = field(default_factory=set)
    failing: set[str] = field(default_factory=set)
    cut: set[str] = field(default_factory=set)
    attacks: dict[str, str] = field(default_factory=dict)

    def draw_step(self, rng: Random) -> list[Action]:
        """Draw the next actions, and record their effect. Faulty hosts are the likelier targets."""
        name = rng.choice([*_RACKS, *sorted([*self.killed, *self.failing, *self.attacks]) * 2])
        node = {"node": name}
        if name in self.killed:
            self.killed.remove(name)
            return [("revive", node)]
        kind = rng.choice(("lie", "fail") if name == "lb-1" else ("lie", "fail", "cut", "kill", "restart"))
        if kind == "lie":
            if not self.attacks.pop(name, ""):
                self.attacks[name] = rng.choice(_ATTACKS)
            return [("lie", node | {"strategy": self.attacks.get(name, "")})]
        if kind == "fail":
            self.failing ^= {name}
            return [("fail", node | {"on": "yes" if name in self.failing else "no"})]
        if kind == "cut":
            rack = _RACKS[name]
            self.cut ^= {rack}
            return [("cut", {"rack": rack, "on": "yes" if rack in self.cut else "no"})]
        self.failing.discard(name)
        self.attacks.pop(name, "")
        if kind == "restart":
            return [("kill", node), ("revive", node)]
        self.killed.add(name)
        return [("kill", node)]

    def allow(self, name: str, word: str) -> bool:
        """Return whether the Hosts page may show `word` for a host once the faults have taken effect."""
        if name in self.killed or _RACKS[name] in self.cut:
            return word in ("dead", "blacklisted")
        if name != "lb-1" and self.attacks.get(name) in ("garbage", "silent"):
            return word != "suspect"  # its record may not arrive, and its streams may keep it alive
        if name in self.failing:
            return word in ("unhealthy", "blacklisted")
        return word in ("healthy", "flapping", "misbehaving", "blacklisted")


@dataclass
class Moment:
    """What both live pages showed at a Unix time."""

    steps: str
    at: float
    conditions: Conditions
    liars: set[str]


def read_ring(page: Page) -> tuple[Conditions, set[str]]:
    """Return the condition of each host on a ring, and the hosts that it shows as lying."""
    sentences = page.evaluate(_READ_RING, len(_RACKS))
    words = dict(re.match(r"(\S+): (?:In state \d, )?(\w+)", each).groups() for each in sentences)
    liars = {each.partition(":")[0] for each in sentences if re.search(r"(?<!not )lying", each)}
    return {name: _WORDS.get(word, word) for name, word in words.items()}, liars


def wait_for_agreement(terminal: Terminal, hosts: Page, ring: Page, faults: Faults, steps: str) -> Moment:
    """Wait until the faults have taken effect, and both live pages show the node's present verdicts."""
    seen: list[Moment] = []

    def has_settled() -> bool:
        terminal.read()  # a full terminal would block the demo
        before = hosts.evaluate(_READ_HOSTS)
        if not all(faults.allow(*each) for each in before.items()):
            print("not settled:", before)
            return False
        drawn, liars = read_ring(ring)
        at, verdicts = hosts.evaluate(_READ_NODE)
        print("Hosts:", before, "ring:", drawn, "liars:", liars)
        seen.append(Moment(steps, at, drawn, liars))
        return before == drawn == verdicts and liars == faults.attacks.keys()

    wait_until(has_settled, f"the ring agrees with the Hosts page after {steps}")
    return seen[-1]


def open_page(stack: ExitStack, browser: Browser, url: str, errors: list[str]) -> Page:
    page = stack.enter_context(browser.new_page())
    limit_frame_rate(page)
    page.set_default_timeout(1000 * DEADLINE_S)
    page.on("pageerror", lambda error: errors.append(str(error)))
    page.goto(url)
    return page


def record_demo(home: Path, browser: Browser, seed: int, errors: list[str]) -> Iterator[Moment]:
    """Run a demo that logs to `home / "log"`, and yield a moment for each step."""
    listen = f"{HOST}:{free_ports(len(_RACKS))[0]}"
    options = ("--change-every-s", "0", "--listen", listen, "--log-file", str(home / "log"), *_FAST)
    with ExitStack() as stack:
        terminal = stack.enter_context(closing(Terminal(home, (*GOSSIPD, "demo", *options))))
        url = urlsplit(terminal.wait_line(r"web UI:  (\S+)")[1])
        hosts = open_page(stack, browser, url.geturl(), errors)
        ring = open_page(stack, browser, url._replace(query="ring").geturl(), errors)
        expect(hosts.locator("#headline")).to_have_text("All 5 hosts are healthy.")
        expect(ring.locator("#summary")).to_have_text("5 members")
        rng = Random(seed)
        faults = Faults()
        steps: list[str] = []
        for _ in range(_STEPS):
            for action, parameters in faults.draw_step(rng):
                steps.append(" ".join([action, *parameters.values()]))
                assert hosts.request.post(
                    f"http://{url.netloc}/page/do/{action}",
                    params=dict(parameters),
                    headers={"Authorization": f"Bearer {url.fragment}"},
                ).ok, steps
            yield wait_for_agreement(terminal, hosts, ring, faults, "; ".join(steps))
        terminal.type("\x04")
        assert terminal.wait_exit() == 0


@pytest.mark.parametrize("seed", _SEEDS)
def test_the_ring_the_hosts_page_and_the_replay_agree(tmp_path: Path, browser: Browser, seed: int) -> None:
    errors: list[str] = []
    moments = [*record_demo(tmp_path, browser, seed, errors)]
    html = tmp_path / "replay.html"
    assert main.main(["replay", str(tmp_path / "log"), "--html", str(html)]) == 0
    lines = [loads(line) for line in (tmp_path / "log").read_bytes().splitlines()]
    times = [datetime.fromisoformat(line["ts"]).timestamp() for line in lines]
    with ExitStack() as stack:
        replay = open_page(stack, browser, html.as_uri(), errors)
        for moment in moments:
            replay.fill("#place", f"{moment.at - min(times):.3f}")
            assert read_ring(replay) == (moment.conditions, moment.liars), moment.steps
    assert not errors

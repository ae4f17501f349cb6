"""The lesson with real nodes, in a browser: the left cluster turns red, and the right one doesn't."""

import json
import re
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page, expect

from gossip.cli import main
from gossip.lab.demo import lesson
from gossip.lab.replay.standalone import STATIC
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S
from tests.support.web.frames import limit_frame_rate

_NOTE_NAMES = """
window.names = new Set();
const { fillText } = CanvasRenderingContext2D.prototype;
CanvasRenderingContext2D.prototype.fillText = function (text, ...place) {
    if (/[a-z.]/.test(text)) names.add(text);
    fillText.call(this, text, ...place);
};
"""
_STEPS = re.compile(r"from: ([\d.]+), until: ([\d.]+)")


@pytest.fixture(scope="module")
def page(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Page]:
    file = tmp_path_factory.mktemp("lesson") / "lesson.html"
    assert main.main(["lesson", "--real", "--html", str(file)]) == 0
    opened = browser.new_page()
    opened.problems = []
    opened.on("console", lambda message: opened.problems.append(message.text))
    opened.on("pageerror", lambda error: opened.problems.append(str(error)))
    limit_frame_rate(opened)
    opened.add_init_script(_NOTE_NAMES)
    opened.goto(file.as_uri())
    yield opened
    opened.close()  # it never stops moving


def test_the_left_turns_red_and_the_right_does_not(page: Page) -> None:
    page.click("#dots >> text=3")
    expect(page.locator("#title")).to_have_text("Now Leo lies")
    expect(page.locator("#hearsay b")).to_have_text(re.compile(r"^[5-9]\d %$"), timeout=1000 * DEADLINE_S)
    expect(page.locator("#verify b")).to_have_text("0 %")
    assert page.evaluate("names.has('Ann') && !names.has('10.0.0.1')")


def test_the_keys_lead_through_all_steps(page: Page) -> None:
    page.click("#dots >> text=1")
    titles = []
    for _ in range(5):
        titles.append(page.inner_text("#title"))
        page.keyboard.press("ArrowRight")
    assert len(set(titles)) == 5
    assert page.inner_text("#title") == titles[0]
    assert page.problems == []


@pytest.mark.parametrize("size", [(1366, 657), (1024, 640)])
def test_a_laptop_shows_all_names(page: Page, size: tuple[int, int]) -> None:
    page.set_viewport_size({"width": size[0], "height": size[1]})
    page.evaluate("names.clear()")
    page.click("#dots >> text=2")
    wait_until(lambda: page.evaluate("names.size") == 20, "all names are shown")


@pytest.mark.parametrize("width", [320, 360])
def test_a_phone_shows_all_buttons(page: Page, width: int) -> None:
    before = page.viewport_size
    page.set_viewport_size({"width": width, "height": 640})
    box = page.locator("#next").bounding_box()
    page.set_viewport_size(before)
    assert box["x"] + box["width"] <= width


def test_each_change_falls_into_its_step() -> None:
    steps = [tuple(map(float, step)) for step in _STEPS.findall((STATIC / "real.js").read_text())]
    assert len(steps) == 5
    shown = (steps[0], steps[1], steps[4])
    for (after_s, _, _), (begins, ends) in zip(lesson.CHANGES, shown, strict=True):
        assert begins < after_s < ends
    log = [json.loads(line) for line in lesson.simulate_lesson("verify").splitlines()]
    assert {line["event"] for line in log} >= {"picture", "hint_heard", "adversary_set"}

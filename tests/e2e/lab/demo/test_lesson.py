"""The lesson in a real browser: by mouse, by keyboard, and with the two keys of a presenter's remote."""

import re
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from PIL import Image
from playwright.sync_api import Browser, Page, expect

from gossip.cli import main
from gossip.lab.replay import standalone
from tests.support.processes import GOSSIPD

LEFT, RIGHT = ".side >> nth=0", ".side >> nth=1"


@pytest.fixture(scope="module")
def page(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Page]:
    file = tmp_path_factory.mktemp("lesson") / "lesson.html"
    assert main.main(["lesson", "--html", str(file)]) == 0
    opened = browser.new_page()
    problems: list[str] = []
    opened.on("console", lambda message: problems.append(message.text))
    opened.on("pageerror", lambda error: problems.append(str(error)))
    asked = set()
    opened.on("request", lambda request: asked.add(request.url.partition("#")[0]))
    opened.goto(file.as_uri())
    yield opened
    opened.close()
    assert (problems, asked) == ([], {file.as_uri()})


def turn_to(page: Page, step: int) -> None:
    page.click("nav a >> nth=0")
    page.click(f"nav a >> nth={step - 1}")


def test_a_remote_leads_from_the_first_step_to_the_last(page: Page) -> None:
    turn_to(page, 1)
    said = []
    while page.inner_text("nav [aria-current=step]") != "5":
        page.keyboard.press("PageDown")
        said.append(page.inner_text("#words"))
        assert len(said) < 20
    for words in ("That is gossip.", "you guessed 10", "looks like news", "Mia believes", "Mia refuses"):
        assert words in " ".join(said)
    assert not re.search("the (left|right)", " ".join(said)), "a phone shows one circle"
    page.keyboard.press("PageUp")
    expect(page.locator("#title")).to_have_text("Can Leo be trusted with Ann’s letter?")


def test_only_the_left_circle_believes_a_lie_of_ones_own_choice(page: Page) -> None:
    turn_to(page, 3)
    page.click(f"{LEFT} >> text=Gus")
    page.click(f"{LEFT} >> text=Pia")
    expect(page.locator("#words")).to_have_text(
        re.compile("Pia’s number is 7. But Gus tells everyone who asks")
    )
    page.keyboard.press("PageDown")
    expect(page.locator(f"{LEFT} >> .middle")).to_have_text("18 of 18believe the lie")
    expect(page.locator(f"{RIGHT} >> .middle")).to_have_text("0 of 18believe the lie")
    page.click(f"{RIGHT} >> .name >> text=Pia")
    page.keyboard.press("PageDown")
    expect(page.locator("#words")).to_have_text(re.compile("those who caught Gus no longer listen to Gus"))
    expect(page.locator(f"{RIGHT} >> .knows")).to_have_count(19)
    assert page.locator(f"{LEFT} >> .fooled").count() > 15


def test_the_keyboard_is_enough(page: Page) -> None:
    turn_to(page, 3)
    page.reload()  # as a remote's F5 does
    for key in ("Tab", "ArrowRight", "Enter"):
        page.keyboard.press(key)
    expect(page.locator("#words")).to_have_text("Ben will lie. About whose number?")
    page.keyboard.press("Enter")
    expect(page.locator("#words")).to_have_text(re.compile("Ann’s number is 7. But Ben"))


@pytest.mark.parametrize(("fragment", "step"), [("2.5", "2"), ("-1", "1"), ("99", "5"), ("x", "1")])
def test_any_address_opens_a_step(page: Page, fragment: str, step: str) -> None:
    turn_to(page, 3)
    page.evaluate("(fragment) => (location.hash = fragment)", fragment)
    expect(page.locator("nav [aria-current=step]")).to_have_text(step)


def test_on_a_phone_the_last_step_has_room_for_its_circle(page: Page) -> None:
    before = page.viewport_size
    page.set_viewport_size({"width": 360, "height": 640})
    turn_to(page, 5)
    box = page.locator(".ring:visible").bounding_box()
    page.set_viewport_size(before)
    assert box["height"] >= 200


def test_the_lesson_has_a_link_preview_image(tmp_path: Path) -> None:
    file = tmp_path / "gossip.html"
    assert main.main(["lesson", "--html", str(file), "--url", "https://example.org/a/?b&c"]) == 0
    told = dict(re.findall(r'<meta property="og:(.*?)" content="(.*?)">', file.read_text("utf-8")))
    assert (told["url"], told["image"]) == (
        "https://example.org/a/?b&amp;c",
        "https://example.org/a/gossip.png",
    )
    picture = tmp_path / "gossip.png"
    with Image.open(picture) as opened:
        assert opened.size == (int(told["image:width"]), int(told["image:height"]))
    assert picture.stat().st_size < 300_000  # some chats show no larger ones


@pytest.mark.parametrize(
    "args",
    [["--url", "https://x.org"], ["--html", "-", "--url", "https://x.org"], ["--html", "a", "--url", "x"]],
)
def test_an_unusable_preview_url_is_refused(args: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main.main(["lesson", *args])
    assert re.search("--url (requires --html|must be absolute)", capsys.readouterr().err)


def test_the_served_lesson_links_to_the_lesson_with_real_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    shown: list[Any] = []
    monkeypatch.setattr(
        standalone, "write_or_serve", lambda page, args, others: shown.extend([page, *others]) or 0
    )
    assert main.main(["lesson"]) == 0
    page, name = shown
    assert f'href="?{name}"'.encode() in page


def test_a_closed_output_pipe_is_no_error() -> None:
    command = shlex.join([*GOSSIPD, "lesson", "--html", "-"])
    read = subprocess.run(f"{command} | head -c 15", shell=True, capture_output=True, text=True)
    assert (read.stdout, read.stderr) == ("<!doctype html>", "")

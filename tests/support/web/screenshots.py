"""Regenerate the README's screenshots: `python -m tests.support.web.screenshots`.

Needs `make install` and Debian's `chromium`.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from io import BytesIO
from pathlib import Path

from PIL import Image
from playwright.sync_api import Browser, Page, sync_playwright

from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD, HOST, ROOT
from tests.support.terminal.emulator import Terminal

_NODES = 12
_SIZE = {"width": 1200, "height": 740}


def _save(page: Page, name: str) -> None:
    """Write what a page shows to docs/. With few colours, the file has a third of the size."""
    picture = Image.open(BytesIO(page.screenshot())).convert("RGB")
    picture.quantize(256, dither=Image.Dither.NONE).save(ROOT / "docs" / f"{name}.png", optimize=True)


def take_cluster(browser: Browser, home: Path) -> None:
    """Show what `make run` opens, after a check has failed, a host has died and the alerts have been sent."""
    # The installed command, because the remedies would otherwise show the path of this clone.
    scripts = Path(sys.executable).parent
    command = (str(scripts / "gossipd"), "demo", "--listen", f"{HOST}:5001", "--change-every-s", "0")
    demo = Terminal(home, command, PATH=f"{scripts}{os.pathsep}{os.environ['PATH']}")
    try:
        page = browser.new_page(
            viewport={"width": 1280, "height": 750}, device_scale_factor=1.5, color_scheme="light"
        )
        page.goto(demo.wait_line(r"web UI:  (\S+)")[1])
        page.wait_for_selector("text=All 5 hosts are healthy")
        page.click("[aria-label='Fail a check on db-1']")
        page.wait_for_selector("#messages li", timeout=120_000)
        page.click("[aria-label='Kill web-2']")
        page.wait_for_selector("#messages li:has-text('web-2')", timeout=120_000)
        page.wait_for_selector("text=confirmed by")
        _save(page, "cluster")
    finally:
        demo.close()


def take_ring(browser: Browser, home: Path) -> None:
    """Show a demo in slow motion, while a change of one node spreads."""
    args = ("demo", "--nodes", str(_NODES), "--listen", f"{HOST}:5001", "--change-every-s", "0")
    demo = Terminal(home, (*GOSSIPD, *args))
    try:
        page = browser.new_page(viewport=_SIZE, device_scale_factor=1.5, color_scheme="light")
        page.goto(demo.wait_line(r"ring view .*:  (\S+)")[1])
        page.wait_for_selector(f"text={_NODES} members")
        page.check("#slow")
        demo.type("7\r")
        wait_until(lambda: page.inner_text("#known")[0] in "34567", "half of the nodes know")
        _save(page, "ring")
    finally:
        demo.close()


def take_lesson(browser: Browser, home: Path) -> None:
    """Show the lesson when the left circle has turned red, at the size of a link preview."""
    file = home / "lesson.html"
    subprocess.run([*GOSSIPD, "lesson", "--html", file], check=True)
    size = {"width": 1040, "height": 546}
    page = browser.new_page(viewport=size, device_scale_factor=30 / 13, color_scheme="light")
    page.goto(f"{file.as_uri()}#3")
    for _ in ("the liar", "whom he lies about", "the end"):
        page.keyboard.press("PageDown")
    page.evaluate("document.querySelector('.side + .side').getAnimations()[0].finished")
    _save(page, "lesson")


def main() -> None:
    """Take all pictures."""
    with tempfile.TemporaryDirectory() as home, sync_playwright() as playwright:
        chromium = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        take_cluster(chromium, Path(home))
        take_ring(chromium, Path(home))
        take_lesson(chromium, Path(home))
        chromium.close()


if __name__ == "__main__":
    main()

"""Slow down the animations of a page under test, because drawing 60 frames per second occupies a core."""

from playwright.sync_api import Page

_LIMIT = """
const requestFrame = requestAnimationFrame;
requestAnimationFrame = (draw) => setTimeout(() => requestFrame(draw), 80);
"""


def limit_frame_rate(page: Page) -> None:
    """Let the documents that `page` opens from now on draw about ten frames per second."""
    page.add_init_script(_LIMIT)

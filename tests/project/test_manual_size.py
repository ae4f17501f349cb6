"""The manual stays short, and a user's task does not lead into the internals.

To add text beyond a limit, first delete what is said twice or retells the code. Do not compress sentences.
"""

import re

import pytest

from gossip.common.util.program import ROOT


@pytest.mark.parametrize(("directory", "limit"), [("docs", 37_000), ("docs/internals", 36_000)])
def test_the_pages_stay_within_their_number_of_words(directory: str, limit: int) -> None:
    words = sum(len(page.read_text("utf-8").split()) for page in (ROOT / directory).glob("*.md"))
    assert 0 < words <= limit


def test_the_user_pages_rarely_link_to_the_internals() -> None:
    pages = [ROOT / "README.md", *(ROOT / "docs").glob("*.md")]
    text = "".join(page.read_text("utf-8") for page in pages)
    assert 0 < len(re.findall(r"\]\((?:docs/)?internals/", text)) <= 40

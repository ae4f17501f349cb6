"""The pages of the manual that messages, units and samples name can be found."""

import re
from collections.abc import Iterable
from pathlib import Path

from gossip.common.util.program import ROOT, read_bundled_file
from tests.support.doc_samples import anchors_of

_LINK = re.compile(r"\b([A-Z][A-Z0-9-]+\.md)(?:#([\w-]+))?")
_NOT_IN_THE_MANUAL = {"README.md", "CHANGELOG.md"}


def find_links(files: Iterable[bytes]) -> set[tuple[str, str]]:
    """Return the name and the anchor, or "", of each page of the manual that these files name."""
    links = {link for file in files for link in _LINK.findall(file.decode(errors="replace"))}
    return {(page, anchor) for page, anchor in links if page not in _NOT_IN_THE_MANUAL}


def assert_links_work(links: set[tuple[str, str]], directory: Path) -> None:
    assert links
    for page, anchor in links:
        found = directory / page
        found.write_text(read_bundled_file(page), "utf-8")
        assert not anchor or anchor in anchors_of(found), f"{page} has no #{anchor}"


def test_the_links_of_the_current_program_work(tmp_path: Path) -> None:
    names = [*(ROOT / "gossip" / "manifest.txt").read_text("utf-8").split(), "Dockerfile", "compose.yaml"]
    files = ((ROOT / name).read_bytes() for name in names if not name.startswith("docs/"))
    assert_links_work(find_links(files), tmp_path)

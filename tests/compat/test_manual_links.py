"""The pages of the manual that the latest release names in messages, units and samples can still be found."""

from __future__ import annotations

import re
import tarfile
from collections.abc import Iterable
from pathlib import Path

import pytest

from gossip.common.util.program import ROOT, read_bundled_file
from tests.compat.released_version import FOLDER, PREVIOUS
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


def test_the_links_of_the_release_work(tmp_path: Path) -> None:
    with tarfile.open(FOLDER / f"gossipd-{PREVIOUS.commit}.tar.xz") as release:
        links = find_links(release.extractfile(entry).read() for entry in release if entry.isfile())
    assert_links_work(links, tmp_path)


def test_the_links_of_the_current_program_work(tmp_path: Path) -> None:
    names = [*(ROOT / "gossip" / "manifest.txt").read_text("utf-8").split(), "Dockerfile", "compose.yaml"]
    files = ((ROOT / name).read_bytes() for name in names if not name.startswith("docs/"))
    assert_links_work(find_links(files), tmp_path)


@pytest.mark.parametrize(
    ("page", "heading"),
    [
        ("DEPLOYMENT.md", "Installing over SSH"),  # `install --help`
        ("DEPLOYMENT.md", "Installing locally"),  # gossipd.service
        ("DEPLOYMENT.md", "The sandbox"),  # gossipd.service
        ("DEPLOYMENT.md", "Containers"),  # Dockerfile
        ("DISCOVERY.md", "Ansible"),  # `inventory --help`
        ("DISCOVERY.md", "Custom templates"),  # `follow --help`
        ("ALERTS.md", "Webhook payload"),  # `settings notify.urls`
        ("METRICS.md", "Alertmanager and PagerDuty"),  # prometheus.yml
        ("NGINX.md", "2. Connect nginx"),  # gossipd-follow.service
    ],
)
def test_a_page_still_has_the_topic_for_which_a_release_names_it(page: str, heading: str) -> None:
    assert f"# {heading}\n" in read_bundled_file(page)

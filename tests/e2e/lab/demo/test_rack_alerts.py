"""The alerts that the demo's page shows for a rack's outage, in a browser."""

import re
from contextlib import closing
from pathlib import Path

from playwright.sync_api import Browser, expect

from tests.e2e.lab.demo.test_site import Visitor


def test_a_rack_is_back_by_its_name_after_one_of_its_hosts_has_flapped(
    tmp_path: Path, browser: Browser
) -> None:
    visitor = Visitor(tmp_path, browser)
    with closing(visitor.terminal), visitor.page:
        visitor.reads("#headline", "All 5 hosts are healthy")
        visitor.click("Kill web-1")
        visitor.reads("#messages", "web-1 .* has been dead")
        visitor.click("revive web-1")
        visitor.reads("#headline", "All 5 hosts are healthy")
        visitor.click("Partition rack b")
        visitor.reads("#messages", "Rack b has been unresponsive")
        visitor.click("heal rack b")
        recovery = visitor.page.locator("#messages li", has_text=re.compile("db-1.* back|back .*db-1"))
        expect(recovery).to_have_text(re.compile("Rack b is back after .*: web-1, db-1"))

"""A standalone page is served only under a secret URL, because the log in it may be confidential."""

import os
import signal
import subprocess
import sys
import urllib.request
from pathlib import Path

from gossip.lab.replay.standalone import PrivatePage
from tests.support import launch
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD


def test_the_page_is_served_only_with_its_token() -> None:
    private = PrivatePage(b"secret", {"more": lambda: b"another secret"})

    def ask(path: str, query: str = "") -> bytes:
        asked = {"PATH_INFO": f"/{path}", "QUERY_STRING": query, "HTTP_HOST": "127.0.0.1:81"}
        page = private.answer(asked)
        return page.body or dict(page.headers)["Location"].encode()

    for path in ("", "x", "\xe9", private.token[:-1]):
        assert b"secret" not in ask(path) + ask(path, "more")
    assert ask(private.token) == ask(private.token) == b"secret"
    assert ask(private.token, "more") == b"another secret"
    assert ask(private.one_time_token) == f"/{private.token}".encode()  # a browser can load it again
    # Other users can read a browser's command line.
    assert private.token.encode() not in ask(private.one_time_token)


_BROWSER = """
import os, sys, urllib.request
with urllib.request.urlopen(sys.argv[1]) as page, open("seen.new", "wb") as file:
    file.write(page.read())
os.rename("seen.new", "seen")
"""


def test_a_browser_is_opened_automatically(tmp_path: Path) -> None:
    (tmp_path / "browser.py").write_text(_BROWSER)
    environ = os.environ | {"DISPLAY": ":9", "BROWSER": f"{sys.executable} browser.py %s"}
    with launch.start(
        [*GOSSIPD, "lesson"], cwd=tmp_path, env=environ, stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as process:
        wait_until((tmp_path / "seen").exists, "the browser has it")
        process.send_signal(signal.SIGINT)
        assert (process.wait(), process.communicate()[1]) == (0, b"")
    assert b"Gossip, and a lie" in (tmp_path / "seen").read_bytes()


def test_the_printed_url_serves_the_page_until_ctrl_c(tmp_path: Path) -> None:
    log = tmp_path / "log"
    log.write_text('{"ts":"2026-01-01T00:00:00.000000Z","event":"node_stopped","node":"10.0.0.1:5001"}\n')
    with launch.start([*GOSSIPD, "replay", str(log)], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        url = process.stdout.readline().decode().removeprefix("web UI:").strip()
        with urllib.request.urlopen(url) as page:
            assert b'id="log"' in page.read()
        process.send_signal(signal.SIGINT)
        assert process.wait() == 0

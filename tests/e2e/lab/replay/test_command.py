"""`replay` merges the logs of several nodes into one page, which a browser plays forwards and backwards.

In the sample logs, B is killed after its last line and cannot log that. A declares B dead, and then stops
gracefully.
"""

import gzip
import json
import re
import shlex
from base64 import b64decode
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect

from gossip.cli import main
from gossip.core.settings import Settings
from gossip.lab.replay import command as replay
from gossip.lab.replay.log_parser import LogExcerpt, parse_log_events
from tests.support import launch
from tests.support.processes import GOSSIPD, ROOT

A, B = "10.0.0.1:5001", "10.0.0.2:5001"


def line(second: int, node: str, event: str, **fields: object) -> bytes:
    level = "warning" if event == "member_blacklisted" else "info"
    ts = f"2026-12-17T09:{second // 60:02}:{second % 60:02}.000000Z"
    head = {"ts": ts, "level": level, "event": event, "node": node}
    return json.dumps(head | fields).encode()


ONE = [
    line(0, A, "listener_started", listen=A, trust="verify", state=0, timestamp=0),
    line(10, A, "member_described", member=B, name="db-1", tags={}, source="first-hand"),
    line(10, A, "state_changed", member=B, previous=1, state=7, timestamp=10, source="first-hand"),
    line(40, A, "member_blacklisted", member=B, reason="refused", retry_in_s=10.0),
    line(50, A, "node_stopped", round=9, exit_status=0),
]
OTHER = [
    line(1, B, "own_state_set", previous=0, state=1, timestamp=1),
    line(9, B, "own_state_set", previous=1, state=7, timestamp=10),
]


def embedded_lines(page: Path) -> list[bytes]:
    """Return the lines in a page that `replay` has written."""
    (log,) = re.findall(rb'id="log">([^<]+)<', page.read_bytes())
    return gzip.decompress(b64decode(log)).splitlines()


def test_logs_are_merged_by_time_and_skipped_lines_are_counted(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    one, other, html = tmp_path / "one", tmp_path / "other", tmp_path / "out.html"
    one.write_bytes(b"\n".join([*ONE, b"Traceback", b"{}", b"", ONE[2][:-9]]))
    other.write_bytes(b"\n".join([*OTHER, ONE[0], b"x" * (2 << 20)]))
    assert main.main(["replay", str(one), str(other), "--html", str(html)]) == 0
    assert embedded_lines(html) == [ONE[0], *OTHER, *ONE[1:]]
    assert (
        "skipped lines: 2 from other programs, 1 damaged, 1 too long, 1 duplicated" in capsys.readouterr().err
    )


def test_an_oversized_log_keeps_its_latest_events_and_the_prior_state() -> None:
    """The order of the files must not matter, because rotated logs can be given in any order."""
    lines = [
        line(second, A, "state_changed", member=B, previous=0, state=second % 8, timestamp=1, source=B)
        for second in range(60)
    ]
    for order in (lines, lines[::-1], lines[30:] + lines[:30]):
        excerpt = LogExcerpt(max_events=10)
        for event in parse_log_events([ONE[0], ONE[1], *order]):
            assert not isinstance(event, str)
            excerpt.add(event)
        log, _ = excerpt.render()
        assert log.splitlines() == [ONE[0], ONE[1], *lines[49:]]
        assert (excerpt.begin[17:19], excerpt.earlier) == ("50", 52)


def test_a_replay_goes_forward_and_back(
    browser: Browser, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "one.log").write_bytes(b"\n".join(ONE))
    (tmp_path / "other.log.gz").write_bytes(gzip.compress(b"\n".join(OTHER)))
    html = tmp_path / "out.html"
    files = [str(tmp_path / name) for name in ("one.log", "other.log.gz")]
    assert main.main(["replay", *files, "--html", str(html)]) == 0
    page, problems = browser.new_page(timezone_id="Asia/Tokyo"), list[str]()
    page.on("console", lambda message: problems.append(message.text))
    page.on("pageerror", lambda error: problems.append(str(error)))
    page.goto(html.as_uri())
    page.click("#problems")
    expect(page.locator("#when")).to_have_text("09:00:40.0 UTC")
    expect(page.locator("#news li").first).to_have_text("09:00:40db-1 is dead")
    expect(page.locator("#summary")).to_have_text("1 member · 1 dead")
    expect(page.locator("#tally")).to_have_text("1 of 1 entries are correct")
    page.fill("#place", "5")
    expect(page.locator("#when")).to_have_text("09:00:05.0 UTC")
    expect(page.locator("#news")).not_to_contain_text("is dead")
    page.click("#step")
    expect(page.locator("#change")).to_have_text("10.0.0.2 is in state 7")  # nobody knows its name
    page.fill("#place", "50")
    expect(page.locator("#summary")).to_have_text("0 members · 1 dead · 1 left")
    monkeypatch.setattr(replay, "LogExcerpt", partial(LogExcerpt, max_events=1))
    assert main.main(["replay", *files, "--until", "2026-12-17 10:00:40+01:00", "--html", str(html)]) == 0
    page.reload()
    expect(page.locator("#when")).to_have_text("09:00:40.0 UTC")
    expect(page.locator("#summary")).to_have_text("1 member · 1 dead")
    expect(page.locator("#news li")).to_have_text(["09:00:40db-1 is dead"])
    page.close()
    assert not problems


def test_a_file_without_events_is_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "notes.txt").write_text("hello\n")
    assert main.main(["replay", str(tmp_path / "notes.txt")]) == 2
    assert "expected events, one JSON object per line" in capsys.readouterr().err


def test_a_log_without_update_timestamps_and_sources_plays(browser: Browser, tmp_path: Path) -> None:
    events = ("state_changed", "member_added", "entry_restamped", "hint_heard", "state_changed")
    log, html = tmp_path / "log", tmp_path / "out.html"
    log.write_bytes(b"\n".join(line(at, A, event, member=B, state=at) for at, event in enumerate(events)))
    assert main.main(["replay", str(log), "--html", str(html)]) == 0
    page, problems = browser.new_page(), list[str]()
    page.on("pageerror", lambda error: problems.append(str(error)))
    page.goto(html.as_uri())
    page.fill("#place", "4")
    expect(page.locator("#news li").first).to_contain_text("10.0.0.2 is in state 4")
    assert not problems
    page.close()


def open_replay(page: Page, directory: Path, lines: Sequence[bytes]) -> None:
    log, html = directory / "log", directory / "out.html"
    log.write_bytes(b"\n".join(lines))
    assert main.main(["replay", str(log), "--html", str(html)]) == 0
    page.goto(html.as_uri())
    expect(page.locator("#reel")).to_be_visible()


def test_next_problem_stops_only_at_a_fault_that_the_page_shows(browser: Browser, tmp_path: Path) -> None:
    harmless = [
        line(20, A, "config_warning", reason="unset", level="warning"),
        line(25, A, "member_ill", member=B, drained="new disk", level="warning"),
        line(30, A, "adversary_set", strategy=None, level="warning"),
    ]
    error = line(45, A, "hub_error", context="", traceback="", level="error")
    with browser.new_page() as page:
        open_replay(page, tmp_path, [*ONE, *harmless, error])
        death = ("09:00:40.0 UTC", "db-1 is dead")
        for when, news in (death, ("09:00:45.0 UTC", "logged the error hub_error"), death):
            page.click("#problems")
            expect(page.locator("#when")).to_have_text(when)
            expect(page.locator("#news li").first).to_contain_text(news)


def test_the_keys_work_wherever_a_click_has_left_the_focus(browser: Browser, tmp_path: Path) -> None:
    with browser.new_page() as page:
        open_replay(page, tmp_path, ONE)
        for control in ("#step", "#problems", "#play", "#place", "#rate"):
            page.fill("#place", "5")
            page.focus(control)
            for key, when in ((".", "09:00:10.0 UTC"), ("n", "09:00:40.0 UTC")):
                page.keyboard.press(key)
                expect(page.locator("#when")).to_have_text(when)
            for label in ("Pause", "Play"):
                page.keyboard.press("Space")
                expect(page.locator("#play")).to_have_text(label)


def test_a_node_that_logs_nothing_while_a_peer_loses_it_is_not_dead(browser: Browser, tmp_path: Path) -> None:
    with browser.new_page() as page:
        open_replay(page, tmp_path, [*ONE[:4], *OTHER, line(45, A, "member_forgiven", member=B, state=7)])
        page.fill("#place", "45")
        expect(page.locator("#news li").first).to_contain_text("db-1 rejoined")
        expect(page.locator("#summary")).to_have_text("2 members")


def start(second: int, node: str, **fields: object) -> bytes:
    return line(second, node, "listener_started", trust="verify", state=0, timestamp=second, **fields)


JOINED = [start(0, A), start(1, B), line(2, A, "member_added", member=B, state=0, timestamp=1)]


def expect_summaries(page: Page, summaries: Mapping[int, str]) -> None:
    for second, summary in summaries.items():
        page.fill("#place", str(second))
        expect(page.locator("#when")).to_have_text(f"09:{second // 60:02}:{second % 60:02}.0 UTC")
        expect(page.locator("#summary")).to_have_text(summary)


@pytest.mark.parametrize(
    ("event", "fields", "word"),
    [
        ("adversary_set", {"strategy": "mute"}, "liar"),
        ("member_ill", {"member": B, "failing": {"app": "down"}}, "unhealthy"),
        ("member_ill", {"member": B, "drained": "new disk"}, "drained"),
    ],
)
def test_a_start_forgets_the_former_process_unless_the_new_one_is_the_same(
    browser: Browser, tmp_path: Path, event: str, fields: dict[str, object], word: str
) -> None:
    """A process logs its health before it listens, and a peer logs no health that has not changed."""
    lines = [*JOINED, line(10, B, event, **fields)]
    if event == "member_ill":
        lines.append(line(11, A, event, **fields))
    lines += [line(20, B, event, id=f"{B}/2/1", **fields), start(21, B, id=f"{B}/2/2")]
    lines.append(start(30, B, id=f"{B}/3/1"))
    with browser.new_page() as page:
        open_replay(page, tmp_path, lines)
        faulty = f"2 members · 1 {word}"
        expect_summaries(page, {5: "2 members", 15: faulty, 25: faulty, 30: "2 members"})


def test_flapping_and_distrust_last_as_long_as_at_the_node(browser: Browser, tmp_path: Path) -> None:
    """Both outlast the member's restart. No line ends the distrust, so the page knows the defaults."""
    defaults = Settings()
    assert defaults.attention.distrust_s == defaults.blacklist.strike_decay_s
    end = 10 + int(defaults.blacklist.strike_decay_s)
    lines = [
        *JOINED,
        line(10, A, "strike_given", peer=B, reason="false_hints", strikes=1),
        line(20, A, "member_unsteady", member=B, changes=3),
        start(30, B),
        line(90, A, "member_steady", member=B, after_s=70),
        line(end + 9, A, "own_state_set", previous=0, state=1, timestamp=end),
    ]
    with browser.new_page() as page:
        open_replay(page, tmp_path, lines)
        distrusted = "2 members · 1 misbehaving"
        expect_summaries(page, {15: distrusted, 35: "2 members · 1 flapping", end - 1: distrusted})
        expect_summaries(page, {end + 1: "2 members", end - 2: distrusted})


def test_another_node_is_the_viewpoint_while_the_first_is_stopped(browser: Browser, tmp_path: Path) -> None:
    lines = [
        *JOINED,
        line(10, A, "node_stopped", exit_status=0),
        line(10, B, "member_blacklisted", member=A, reason="left"),
        line(20, B, "node_stopped", exit_status=0),
        start(30, A),
    ]
    with browser.new_page() as page:
        open_replay(page, tmp_path, lines)
        for second, viewpoint in ((15, "10.0.0.2"), (30, "10.0.0.1")):
            expect_summaries(page, {second: "1 member · 1 left"})
            expect(page.locator("#viewpoint")).to_have_text(f"as seen from {viewpoint}")


def test_a_replay_shows_the_date_and_the_times_of_a_members_history(browser: Browser, tmp_path: Path) -> None:
    with browser.new_page(timezone_id="Pacific/Honolulu") as page:
        open_replay(page, tmp_path, ONE)
        expect_summaries(page, {45: "1 member · 1 dead"})
        expect(page.locator("#day")).to_have_text("2026-12-17")
        for _ in (A, B):
            page.press("#ring", "ArrowRight")
        expect(page.locator("#story li").first).to_have_text("09:00:40 db-1 is dead")


# Notes whether each column of the grid last had a bold label. Those labels are the only rotated text.
_NOTE_COLUMNS = """
window.columns = {};
const { fillText } = CanvasRenderingContext2D.prototype;
CanvasRenderingContext2D.prototype.fillText = function (text, ...place) {
    if (this.canvas.id === "grid" && this.getTransform().b) columns[text] = /bold|700/.test(this.font);
    fillText.call(this, text, ...place);
};
"""


def test_the_lessons_riddle_ends_with_one_labelled_candidate(browser: Browser, tmp_path: Path) -> None:
    text = (ROOT / "docs/internals/TEACHING.md").read_text("utf-8").partition("## Find the liar")[2]
    command = re.findall(r"^    gossipd (sim .*)", text, re.MULTILINE)[0]
    answer = re.findall(r"\*\*Answer\.\*\* ([\d.]+)\. ", text)[0]
    assert launch.run([*GOSSIPD, *shlex.split(command)], cwd=tmp_path).returncode == 0
    lines = (tmp_path / "all.json").read_bytes().splitlines()
    with browser.new_page() as page:
        page.add_init_script(_NOTE_COLUMNS)
        open_replay(page, tmp_path, [each for each in lines if b"adversary_set" not in each])
        page.press("#place", "End")
        expect(page.locator("#tally")).to_contain_text("wrong")
        columns = page.evaluate("columns")
        assert len(columns) == 12
        assert [name for name, is_forged in columns.items() if not is_forged] == [answer]
        box = page.locator("#grid").bounding_box()
        page.hover("#grid", position={"x": box["width"] - 3, "y": box["height"] - 3})
        expect(page.locator("#pair")).to_contain_text("10.0.0.12 itself")

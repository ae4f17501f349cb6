"""The cluster page with many hosts, in a real browser: the order of rows, and the layout."""

import json
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlsplit

import pytest
from msgspec import to_builtins
from playwright.sync_api import Browser, Page, Route, expect

from gossip.common.presentation.member_text import LABELS_BY_SEVERITY, choose_mark
from gossip.features.web.cluster_feed import build_host_rows
from gossip.server.problems.cluster_state import read_alerting_state
from tests.support.processes import DEADLINE_S, ROOT
from tests.support.selections import BY_STATE, HOSTS, build_node_with_states, list_selections

STATIC = ROOT / "gossip/features/web" / "static"
_MEMBERS, _DEAD = 1000, 700
_EXAMPLE_HOSTS = range(len(HOSTS))
_ALL_STATES = range(1)
_NOTES = {
    "web-1": "api: upstream unreachable",
    "web-2": "api: not healthy, not ok, deadline passed",
    "db-1": "sync: HostUnreachable, replica unhealthy",
    "healthy-eating": "",
    "blocked-ads": "",
    "mq-1": "queue: blocked",
}
_WITH_NOTES = tuple(range(len(_NOTES)))
_NONE_HEALTHY = _WITH_NOTES[:3]
_KINDS = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}
_OVER = "() => document.documentElement.scrollWidth - document.documentElement.clientWidth"


# Hyphenated names and a network, which can end up at a line break at some width.
_HEADLINE = "gossipd on db-master-1, web-frontend-2, web-frontend-12 and network 10.0.12.0/24 is dead."
_LONG_HEADLINE = "web-700 is dead, and health check db has been failing on db-master-1 since 15:29 UTC."
_BROKEN = """() => [...document.querySelectorAll("h1 .whole")].filter((each) => {
    const range = document.createRange();
    range.selectNodeContents(each);
    return range.getClientRects().length > 1;
}).map((each) => each.textContent)"""


_DETAILS = {
    "said": [],
    "checks": [{"name": "web", "why": "HTTP 503", "since": 900}],
    "strip": [
        {"start": 1000 - 86_400, "end": 1000 - 21_600, "health": "healthy"},
        {"start": 1000 - 21_600, "end": 1000, "health": "dead"},
    ],
}
# One script finds and measures the bars. Between two calls, the page's timed poll could replace them.
_BAR_SIZES = """() => [...document.querySelectorAll(".strip span")].map(
    (bar) => bar.getBoundingClientRect().toJSON()
)"""
_MOSTLY_LOST = range(690)
_INSTANCE = {"name": "<web-1>", "member": "10.0.0.2:5001", "address": "10.0.0.2:80", "is_listed": False}
_SERVICE = {
    "more": 1,
    "report": {
        "name": "shop",
        "query": "role=web",
        "healthy": 1,
        "summary": "1 of 2 healthy",
        "instances": [_INSTANCE | {"health": "drained", "reason": "new disk"}],
    },
}
_SYMBOLS = """(marks) => marks.map((mark) => {
    const cell = document.querySelector("td.health");
    cell.dataset.mark = mark;
    const { backgroundColor, clipPath } = getComputedStyle(cell, "::before");
    return [backgroundColor, clipPath];
})"""


def _host_row(number: int) -> dict[str, Any]:
    health = "dead" if number == _DEAD else "well"
    displaced = "/web%20700" if number == _DEAD else ""
    return {
        "address": f"10.0.{number // 250}.{number % 250 + 1}:5001{displaced}",
        "name": f"web-{number}",
        "tags": {"http": "8080", "rack": f"r{number // 40}", "role": "web", "version": "1.4.2"}
        | {"zone": f"z{number % 2}"},
        "state": number % 10,
        "health": health,
        "health_text": "dead" if number == _DEAD else "healthy",
        "health_words": ["dead"] if number == _DEAD else ["healthy", "ok"],
        "services": [],
        "mark": choose_mark(health),
        "rank": LABELS_BY_SEVERITY.index(health),
        "is_ill": number == _DEAD,
        "certified": [],
        "is_lost": number == _DEAD,
        "is_idle": number == _DEAD,
        "since": 900,
        "note": "refuses connections" if number == _DEAD else "",
        "means": "",
    }


@pytest.fixture
def page(browser: Browser, request: pytest.FixtureRequest) -> Iterator[Page]:
    """The cluster page, served with a fixed event stream. An indirect parameter gives the hosts' numbers."""
    machines = [_host_row(number) for number in getattr(request, "param", range(_MEMBERS))]
    news = {"now": 1000, "own": machines[0]["address"], "is_all": True, "invitation": "gossipd"}
    news["cluster"] = "shop-eu"
    verdict = {"headline": _LONG_HEADLINE, "detail": [], "title": "1 unhealthy", "is_ill": True}
    verdict["problems"] = [{"severity": "error", "message": text, "remedy": "run `it`"} for text in "AB"]
    if getattr(request, "param", None) is _EXAMPLE_HOSTS:
        for row, host in zip(machines, HOSTS, strict=True):
            row.update(name=host.name, address=host.address, tags=host.tags)
        news["own"] = HOSTS[0].address
    elif getattr(request, "param", None) is _ALL_STATES:
        node = build_node_with_states()
        node.config.change("notify.left_after_s=60")
        machines = to_builtins([*build_host_rows(node, read_alerting_state(node, 1000), 1000).values()])
    elif getattr(request, "param", None) in (_WITH_NOTES, _NONE_HEALTHY):
        for row, (name, note) in zip(machines, _NOTES.items(), strict=False):
            row.update(name=name, note=note, tags={})
            if note:
                row.update(health_text="unhealthy", health_words=["unhealthy", "failing"])
    elif getattr(request, "param", None) is _MOSTLY_LOST:
        for number, row in enumerate(machines[10:], 10):
            row.update(health="dead", health_text="dead", rank=0, is_ill=True, since=number)
    elif len(machines) == 2:
        machines[-1]["tags"] = {"role": "db"}
    elif len(machines) == 4:
        machines[0]["tags"] = {"__proto__": "a", "constructor": "b"}
        machines[1:] = [each | {"tags": {}} for each in machines[1:]]
    seen = {"verdict": verdict, "machines": machines, "gone": [], "lines": [], "past": []}
    seen["services"] = [] if len(machines) == _MEMBERS else [_SERVICE]
    told = json.dumps(news | seen)

    def answer(route: Route) -> None:
        name = urlsplit(route.request.url).path.removeprefix("/").removeprefix("page/") or "machines.html"
        if name == "story":
            route.fulfill(json=_DETAILS)
        elif name == "disagree":  # the page polls for this once a test has lasted a few seconds
            route.fulfill(json={"says": {}, "lines": []})
        elif name == "machines":
            route.fulfill(content_type="text/event-stream", body=f"retry: 600000\n\ndata: {told}\n\n")
        else:
            file = STATIC / name
            route.fulfill(content_type=_KINDS[file.suffix], body=file.read_bytes())

    opened = browser.new_page(viewport={"width": 1280, "height": 700})
    opened.set_default_timeout(1000 * DEADLINE_S)
    opened.route("**/*", answer)
    # The page uses this clock, and would report the node as silent after 3 s.
    opened.add_init_script("setInterval = () => 0")
    opened.goto("http://127.0.0.1/")
    opened.locator("tbody tr[id]").first.wait_for(state="attached")  # the event stream may follow the load
    yield opened
    opened.close()


def test_the_dead_host_of_a_thousand_is_listed_first_and_nothing_is_clipped(page: Page) -> None:
    rows = page.locator("tbody tr[id]")
    assert "web-700" in rows.first.inner_text()
    assert rows.first.locator(".health").inner_text() == "dead for 1 minute"
    assert "web-700 is dead" in page.inner_text("h1")
    assert rows.count() == 500  # a browser needs seconds for 10,000
    assert page.text_content("tr.more") == "and 500 more; use the filter to find them"
    assert page.evaluate(_OVER) == 0
    for width in (1201, 1000, 901, 700, 400, 1280):
        page.set_viewport_size({"width": width, "height": 700})
        if width == 1000:
            page.click("#all")
        assert page.evaluate(_OVER) == 0, width


@pytest.mark.parametrize("page", [_MOSTLY_LOST], indirect=True)
@pytest.mark.parametrize("group", ["", "zone"])
def test_lost_hosts_leave_rows_for_the_present_ones(page: Page, group: str) -> None:
    page.select_option("#group", value=group, force=True)
    names = {*page.locator("tbody tr[id] a").all_text_contents()}
    assert {f"web-{number}" for number in (*range(10), *range(200, 690))} <= names
    assert group or len(names) == 500


@pytest.mark.parametrize("page", [[_DEAD]], indirect=True)
def test_the_problem_of_a_lone_host_is_shown_instead_of_the_invitation(page: Page) -> None:
    assert "web-700" in page.inner_text("h1")
    assert page.is_visible("main") and page.is_hidden("#invitation")


@pytest.mark.parametrize("page", [[1, _DEAD]], indirect=True)
def test_problems_are_a_list_and_details_show_checks_and_the_last_day(page: Page) -> None:
    page.click("tbody a:text('web-700')")
    expect(page.locator(".checks li")).to_have_text("web: HTTP 503 for 1 minute")
    assert page.locator("#problems li").all_text_contents() == ["A Fix: run it", "B Fix: run it"]
    healthy, dead = page.evaluate(_BAR_SIZES)
    assert healthy["width"] == pytest.approx(3 * dead["width"], rel=0.02)
    assert healthy["height"] < dead["height"]


@pytest.mark.parametrize("page", [[1, _DEAD]], indirect=True)
def test_each_health_has_its_own_colour_and_shape_and_a_phone_shows_only_own_tags(page: Page) -> None:
    for scheme in ("light", "dark"):
        page.emulate_media(color_scheme=scheme)
        symbols = page.evaluate(_SYMBOLS, ["healthy", "unhealthy", "drained", "dead"])
        assert [len({*each}) for each in zip(*symbols, strict=True)] == [4, 4]
    page.set_viewport_size({"width": 390, "height": 700})
    assert page.locator("tr.ill td.tag:visible").all_inner_texts() == ["db"]


def test_the_filter_finds_a_host_beyond_the_row_limit(page: Page) -> None:
    page.fill("#filter", "web-999")
    assert page.locator("tbody tr[id]").count() == 1
    page.click("text=web-999")
    page.fill("#filter", "")
    assert (page.text_content("tr.open") or "").startswith("web-999")


def test_no_name_in_the_headline_breaks_at_its_hyphens(page: Page) -> None:
    page.evaluate(
        """async (text) => {
            const { makeElement, setUnbrokenText } = await import("/page/format.js");
            const headline = makeElement("h1");
            document.querySelector("header").append(headline);
            setUnbrokenText(headline, text);
        }""",
        _HEADLINE,
    )
    for width in range(360, 480, 10):
        page.set_viewport_size({"width": width, "height": 700})
        assert page.evaluate(_BROKEN) == [], width
        assert page.evaluate(_OVER) == 0, width
    assert page.locator("h1").last.text_content() == _HEADLINE


@pytest.mark.parametrize("page", [range(3)], indirect=True)
def test_a_service_shows_why_an_instance_is_left_out(page: Page) -> None:
    expect(page.locator("#services summary")).to_have_text("shop 1 of 2 healthy role=web")
    expect(page.locator("#services li > *")).to_have_text(
        ["<web-1>", "10.0.0.2:80", "drained", "left out: new disk"]
    )
    page.get_by_role("link", name="<web-1>").click()
    expect(page.locator("tr.story")).to_contain_text("10.0.0.2:5001")


@pytest.mark.parametrize("page", [[1, _DEAD]], indirect=True)
def test_the_header_names_the_cluster_and_its_headline_takes_one_line(page: Page) -> None:
    expect(page.locator("#place")).to_contain_text("Cluster shop-eu, as seen from web-1")
    assert page.title() == "1 unhealthy · shop-eu · gossipd"
    count_lines = "(h1) => Math.round(h1.offsetHeight / parseFloat(getComputedStyle(h1).lineHeight))"
    for width in (1100, 1280, 1920):
        page.set_viewport_size({"width": width, "height": 900})
        assert page.locator("h1").evaluate(count_lines) == 1, width


@pytest.mark.parametrize("page", [[1, 2, 41]], indirect=True)
def test_tags_that_differ_between_hosts_get_the_first_columns(page: Page) -> None:
    tags = ["rack", "zone", "http", "role"]
    expect(page.locator("thead th")).to_have_text(["name", "health", *tags, "address", "state", "note"])


@pytest.mark.parametrize("page", [[1, _DEAD]], indirect=True)
def test_a_displaced_host_shows_its_plain_address_and_opens(page: Page) -> None:
    expect(page.locator("tr.ill .address")).to_have_text("10.0.2.201:5001")
    page.click("tbody a:text('web-700')")
    expect(page.locator("tr.story")).to_contain_text("10.0.2.201:5001: role db")


@pytest.mark.parametrize("page", [[1, 2, 3, 4]], indirect=True)
def test_a_tag_may_be_named_like_a_property_of_every_object(page: Page) -> None:
    expect(page.locator("td.tag")).to_have_text(["a", "b", *[""] * 6])
    page.select_option("#group", "constructor", force=True)
    expect(page.locator("tr.group")).to_contain_text(["constructor \N{EN DASH} ", "constructor b "])


@pytest.mark.parametrize("page", [_EXAMPLE_HOSTS], indirect=True)
def test_the_filter_selects_as_the_commands_do_and_still_searches_the_text(page: Page) -> None:
    searches = [("WEB zone=B", "web-2"), ("web dead", ""), ("(*[", "")]
    searches += [(f"web {word}", "") for word in ("failing", "timeout", "1.9")]
    searches += [("web-1 web-9", "web-1"), ("web-1 cache-*", "web-1"), ("web-1 ok", "web-1")]
    for words, names in [*list_selections("web"), *searches, ("lb db healthy", "db-1 lb-1")]:
        page.fill("#filter", words)
        assert sorted(page.locator("tbody tr[id] th").all_text_contents()) == names.split(), words


@pytest.mark.parametrize("page", [_EXAMPLE_HOSTS], indirect=True)
def test_the_filter_finds_a_name_as_an_alert_prints_it(page: Page) -> None:
    for copied in ("w\u2026-2", "web\uff0d2"):  # shortened, and with a look-alike
        page.fill("#filter", copied)
        assert page.locator("tbody tr[id] th").all_text_contents() == ["web-2"]


@pytest.mark.parametrize("page", [_WITH_NOTES], indirect=True)
def test_only_words_that_select_nobody_are_searched_for_in_the_reasons(page: Page) -> None:
    searches = {
        "unreachable": "",
        "upstream unreachable": "web-1",
        "web deadline": "web-2",
        "cache unreachable": "",
        "healthy": "blocked-ads healthy-eating",
        "api healthy": "",
        "web-2 ok": "",
    }
    for words, names in searches.items():
        page.fill("#filter", words)
        assert sorted(page.locator("tbody tr[id] th").all_text_contents()) == names.split(), words


@pytest.mark.parametrize("page", [_NONE_HEALTHY], indirect=True)
def test_healthy_is_never_searched_for_in_the_reasons(page: Page) -> None:
    for words, count in (("api", 2), ("healthy", 0), ("ok", 0), ("web-* healthy", 0)):
        page.fill("#filter", words)
        expect(page.locator("tbody tr[id]")).to_have_count(count)


@pytest.mark.parametrize("page", [_ALL_STATES], indirect=True)
def test_a_state_selects_exactly_its_hosts(page: Page) -> None:
    texts = {"for repair": "idle", "dead europe": "off", "healthy europe": "plain", "europe healthy": "plain"}
    for words, names in (BY_STATE | texts).items():
        page.fill("#filter", words)
        assert sorted(page.locator("tbody tr[id] th").all_text_contents()) == names.split(), words
    page.fill("#filter", "left")
    expect(page.locator("#shown")).to_contain_text("hosts that left are listed only when overdue")

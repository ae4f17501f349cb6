"""Test the rendering of `watch` for screens of any size, without a terminal."""

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace
from prompt_toolkit.utils import get_cwidth

from gossip.core.views.models import ConvergenceView, MemberView
from gossip.features.shell.watch_view import (
    FILTER_MAX,
    HELP,
    SORTS,
    TextPage,
    WatchState,
    filter_and_sort_rows,
    render_frame,
)
from gossip.server.commands import overview
from gossip.server.commands.overview import NodeOverview
from tests.support.fake_node import BAD, OWN, PEER, FakeNodeApi

LONG = "[2001:db8:1234:5678:9abc:def0:1234:5678]:65535"


def _row(address: str, state: int | None = 1, **more: Any) -> MemberView:
    fields = {"age_s": 10.0, "contact_s": 2.0, "round_trip_s": 0.005, "failures": 0, **more}
    return MemberView(address, state, **fields)


def _overview(*rows: MemberView, **more: Any) -> NodeOverview:
    own = MemberView("127.0.0.1:5001", 7, age_s=9.0, is_own=True)
    fields = {"strategy": None, "round": 12, "trust": "verify", "convergence": None, **more}
    return NodeOverview("127.0.0.1:5001", 7, 1 + len(rows), 0, rows=(own, *rows), **fields)


ROWS = (
    _row("10.0.0.1:7000", 3, age_s=50.0, contact_s=None, round_trip_s=None),
    _row("10.0.0.2:7000", 7, age_s=5.0, contact_s=1.0, failures=2),
    _row("10.0.0.3:7000", 1, age_s=500.0, contact_s=3.0, round_trip_s=0.25),
    MemberView("10.0.0.4:7000", blacklisted="refused", retry_in_s=65.0, status="dead", tombstone_age_s=9.0),
    MemberView("10.0.0.5:7000", 2, age_s=7.0, blacklisted="blocked", retry_in_s=None, status="blocked"),
)


def _text(
    view: WatchState, shown: NodeOverview | None, width: int = 80, height: int = 24, *feed: str
) -> list[str]:
    return ["".join(text for _, text in line) for line in render_frame(shown, view, feed, width, height)]


def _last_parts(view: WatchState, shown: NodeOverview) -> str:
    """Return which members are shown, by the last part of their IP."""
    return " ".join(row.address.split(":")[0].split(".")[-1] for row in filter_and_sort_rows(shown, view))


def test_a_screen_of_80_by_24() -> None:
    spread = ConvergenceView("10.0.0.2:7000", 7, 1_630_281_124, 4.2, 2, 4, None)
    lines = _text(WatchState(), _overview(*ROWS, convergence=spread), 80, 24, "08:00:00 old", "08:00:01 new")
    assert [line.rstrip() for line in lines] == [
        "127.0.0.1:5001 --> 7  6 members  round 12",
        "10.0.0.2:7000 --> 7, 4s ago: 2 of 4 members known to have it [========--------]",
        " address         state  age      contact  round-trip  fails  health",
        ">10.0.0.4:7000   -      -        -        -           -      dead for 9s: refus~",
        " 10.0.0.2:7000   7      5s       1s       5ms         2      suspect",
        " 127.0.0.1:5001  7      9s       -        -           0      own",
        " 10.0.0.1:7000   3      50s      never    -           0      healthy",
        " 10.0.0.3:7000   1      8m20s    3s       250ms       0      healthy",
        " 10.0.0.5:7000   2      7s       -        -           -      blocked manually",
        *[""] * 7,
        "1 to 6 of 6 | by health",
        "08:00:00 old",
        "08:00:01 new",
        *[""] * 4,
        "s sort  r reverse  / filter  Enter explain  b former  ? keys  q quit",
    ]


def test_names_and_tags_take_the_place_of_the_least_important_columns() -> None:
    tags = {"role": "web", "zone": "eu"}
    named = [
        _row("10.0.0.1:7000", 3, name="web-01", tags=tags),
        _row("10.0.0.2:7000", 3, name="web\x1b", tags={**tags, "rack": "b-12"}, failures=2),
        _row(
            "10.0.0.3:7000",
            3,
            name="web-03",
            tags=tags,
            blacklisted="refused",
            status="dead",
            tombstone_age_s=65.0,
            retry_in_s=1.0,
        ),
        _row(
            "10.0.0.4:7000",
            3,
            name="web-04",
            tags=tags,
            blacklisted="left",
            status="left",
            tombstone_age_s=65.0,
            retry_in_s=1.0,
        ),
    ]
    assert [line.rstrip() for line in _text(WatchState(), _overview(*named))[2:8]] == [
        " name     address         state  health           tags",
        ">web-03   10.0.0.3:7000   3      dead for 1m05s   role=web zone=eu",
        r" web\x1b  10.0.0.2:7000   3      suspect          rack=b-12 role=web zone=eu",
        "          127.0.0.1:5001  7      own",
        " web-01   10.0.0.1:7000   3      healthy          role=web zone=eu",
        " web-04   10.0.0.4:7000   3      left 1m05s ago   role=web zone=eu",
    ]
    assert "  state  age      health " in _text(WatchState(sort="age"), _overview(*named))[2]
    assert " round-trip  fails  health " in _text(WatchState(), _overview(*named), 120)[2]


def test_health_column_grows_into_the_available_space() -> None:
    ill = _row(
        "10.0.0.1:7000",
        tags={"role": "web"},
        unhealthy_reason="drained: new kernel",
        unhealthy_since=1_630_281_124,
    )
    shown = _overview(ill)
    assert "  drained: new kernel, since " in _text(WatchState(), shown, 120)[3]
    assert "  drained: ~  role=web" in _text(WatchState(), shown, 60)[3]


@pytest.mark.parametrize("width", [130, 140, 200])
def test_a_long_reason_does_not_cut_the_tags_of_other_rows(width) -> None:
    tags = {"role": "web", "version": "1.4.2", "zone": "eu-west-1"}
    failing = _row("10.0.0.1:7000", unhealthy_reason="disk fails: " + "no room " * 20, unhealthy_since=1)
    lines = _text(WatchState(), _overview(failing, _row("10.0.0.2:7000", tags=tags)), width)
    assert "  disk fails: no room" in lines[3]
    assert lines[5].rstrip().endswith("  role=web version=1.4.2 zone=eu-west-1")


def test_names_of_any_script_keep_the_columns_in_their_places() -> None:
    named = [
        _row(f"10.0.0.{number}:7000", name=name) for number, name in enumerate(("東京-1", "München", "web"))
    ]
    lines = _text(WatchState(), _overview(*named))[2:7]
    assert {get_cwidth(line[: line.index("10.0.0")]) for line in lines if "10.0.0" in line} == {10}
    assert "東京-1" in lines[2]


@pytest.mark.parametrize("width", [30, 40, 60, 80])
def test_dead_members_are_visible_at_any_width(width: int) -> None:
    tags = {"role": "web"}
    gone = {"blacklisted": "refused", "status": "dead", "tombstone_age_s": 3.0, "retry_in_s": 1.0}
    dead = _row("10.0.0.3:7000", name="prod-web-eu1-02", tags=tags, **gone)
    row = _text(WatchState(), _overview(dead, *ROWS), width)[3]
    assert row.startswith(">prod-web-eu1-02  ")
    assert "dead for 3s" in row
    assert ("10.0.0.3:7000 " in row) is (width >= 60)


def test_placeholders_are_shown_for_missing_data() -> None:
    assert _text(WatchState(), None)[0].rstrip() == "waiting for the node to respond"
    lines = [line.rstrip() for line in _text(WatchState(stale_s=65.0), _overview(strategy="forge"))]
    assert lines[0] == "127.0.0.1:5001 --> 7  NO RESPONSE for 1m05s  1 member  ADVERSARIAL: forge"
    assert lines[1] == "no state change seen yet"
    assert "no notices yet" in lines
    done = ConvergenceView("10.0.0.2:7000", 7, 1, 60.0, 4, 4, 12.3)
    assert _text(WatchState(), _overview(convergence=done))[1].startswith(
        "10.0.0.2:7000 --> 7, 1m00s ago: all 4 known to have it, after 12.3s [==="
    )


def test_adversarial_title_and_selected_row_have_their_own_styles() -> None:
    lines = render_frame(
        _overview(*ROWS, strategy="forge"), WatchState(selected="10.0.0.2:7000"), (), 100, 24
    )
    assert lines[0][0][0] == "class:watch.title.adversarial"
    assert "ADVERSARIAL: forge" in lines[0][0][1]
    assert [line[0][0].removeprefix("class:watch.") for line in lines[3:8]] == [
        "blacklisted",
        "suspect.selected",
        "row",
        "row",
        "row",
    ]


def test_misbehaving_member_is_labelled_and_styled_as_a_suspect() -> None:
    liar, rude = _row("10.0.0.1:7000", strikes=1, distrusted_s=9.0), _row("10.0.0.2:7000", strikes=2)
    lines = render_frame(_overview(liar, rude), WatchState(selected="127.0.0.1:5001"), (), 80, 24)[3:5]
    assert [line[0][0] for line in lines] == ["class:watch.suspect"] * 2
    assert [line[0][1].rstrip().rpartition("  ")[2] for line in lines] == ["distrusted", "2 strikes"]


@pytest.mark.parametrize(
    ("view", "shown"),
    [
        (WatchState(), "4 2 1 1 3 5"),
        (WatchState(is_reversed=True), "5 3 1 1 2 4"),
        (WatchState(sort="address"), "1 1 2 3 4 5"),
        (WatchState(sort="address", is_reversed=True), "5 4 3 2 1 1"),
        (WatchState(sort="state"), "3 5 1 1 2 4"),
        (WatchState(sort="state", is_reversed=True), "1 2 1 5 3 4"),
        (WatchState(sort="age"), "2 5 1 1 3 4"),
        (WatchState(sort="contact"), "2 3 1 1 4 5"),
        (WatchState(sort="round-trip"), "2 3 1 1 4 5"),
        (WatchState(sort="round-trip", is_reversed=True), "3 2 1 1 4 5"),
        (WatchState(sort="failures", is_reversed=True), "2 1 1 3 4 5"),
        (WatchState(filter="10.0"), "4 2 1 3 5"),
        (WatchState(filter=" .3:7 "), "3"),
        (WatchState(filter="dead"), "4"),
        (WatchState(filter="=7"), "2 1"),
        (WatchState(filter="="), "4 2 1 1 3 5"),
        (WatchState(filter="=x"), ""),
        (WatchState(only_blacklisted=True), "4 5"),
        (WatchState(only_blacklisted=True, filter="=2"), "5"),
    ],
)
def test_rows_are_filtered_and_sorted_and_the_unknown_comes_last(view: WatchState, shown: str) -> None:
    assert _last_parts(view, _overview(*ROWS)) == shown


def test_sort_key_cycles_through_all_columns() -> None:
    view, seen = WatchState(), []
    for _ in SORTS:
        seen.append(view.sort)
        view.sort_next()
    assert (seen, view.sort) == (list(SORTS), "health")


def _many(count: int = 100) -> NodeOverview:
    return _overview(*(_row(f"10.0.0.{number}:7000", number % 10) for number in range(1, count)))


def test_selected_row_is_always_visible() -> None:
    view, shown = WatchState(), _many()
    for by, first, last, selected in [
        (0, 1, 10, "127.0.0.1:5001"),
        (9, 1, 10, "10.0.0.9:7000"),
        (1, 2, 11, "10.0.0.10:7000"),
        (-1, 2, 11, "10.0.0.9:7000"),
        (1 << 30, 91, 100, "10.0.0.99:7000"),
        (-10, 90, 99, "10.0.0.89:7000"),
        (-(1 << 30), 1, 10, "127.0.0.1:5001"),
    ]:
        view.move(shown, by)
        lines = _text(view, shown, 80, 20)
        assert f"{first} to {last} of 100 | by health" in [line.rstrip() for line in lines]
        assert [line.split()[0] for line in lines if line.startswith(">")] == [f">{selected}"]


def test_selection_follows_its_address_or_else_keeps_its_position() -> None:
    view, shown = WatchState(), _many()
    view.move(shown, 5)
    view.is_reversed = True
    _text(view, shown)
    assert (view.selected, view.index) == ("10.0.0.5:7000", 94)
    without = msgspec.structs.replace(shown, rows=tuple(r for r in shown.rows if r.address != view.selected))
    _text(view, without)
    assert (view.selected, view.index) == ("10.0.0.4:7000", 94)
    view.filter = "nobody"
    assert "no row matches; Esc clears the filter" in [line.rstrip() for line in _text(view, shown)]
    assert view.selected == ""
    view.move(shown, 1)
    assert view.selected == ""


def test_only_visible_rows_are_formatted(monkeypatch: pytest.MonkeyPatch) -> None:
    formatted: list[float | None] = []
    monkeypatch.setattr(
        "gossip.server.commands.as_text.format_round_trip", lambda took_s: str(formatted.append(took_s))
    )
    _text(WatchState(), _many(200))
    assert len(formatted) == 13


def test_a_long_address_is_cut_and_columns_stand_still() -> None:
    shown = _overview(*ROWS, _row(LONG, 4))
    header, *rows = _text(WatchState(), shown)[2:10]
    (long,) = [row for row in rows if "~" in row.split()[0]]
    assert long.split()[0] == "[2001:db8:12~8]:65535"
    assert {row[header.index("state")] for row in rows} == {"7", "3", "1", "-", "2", "4"}
    full = _row("192.168.100.200:50001", blacklisted="timeout", retry_in_s=65.0, status="dead")
    assert _text(WatchState(), _overview(full, _row(LONG, 4)))[3].split()[0] == ">192.168.100.200:50001"
    assert "dead: timeo~" in _text(WatchState(), _overview(full, _row(LONG, 4)))[3]
    assert _text(WatchState(), shown, 120)[8].split()[0] == LONG


def test_the_filter_is_typed_on_the_last_line_and_bounded() -> None:
    view = WatchState(is_filtering=True)
    view.append_to_filter("10.0\x1b\n")
    assert _text(view, _overview(*ROWS))[-1].rstrip() == "/10.0_"
    view.append_to_filter("x" * FILTER_MAX)
    assert len(view.filter) == FILTER_MAX


def test_a_page_is_wrapped_and_scrolled_within_its_bounds() -> None:
    text = [f"  {number}s ago  answered" for number in range(50)] + ["x" * 30 + " " + "y" * 90]
    view, shown = WatchState(page=TextPage("explain 10.0.0.1:7000", text)), _many()
    top = [line.rstrip() for line in _text(view, shown, 80, 10)]
    assert (top[0], top[1]) == ("explain 10.0.0.1:7000", "  0s ago  answered")
    assert top[-1].endswith("(44 more lines)")
    view.move(shown, 3)
    assert _text(view, shown, 80, 10)[1].rstrip() == "  3s ago  answered"
    view.move(shown, 1 << 30)
    assert [line.rstrip() for line in _text(view, shown, 80, 10)][-4:-1] == [
        "  49s ago  answered",
        "x" * 30 + " " + "y" * 49,
        "      " + "y" * 41,
    ]
    view.move(shown, -(1 << 30))
    assert _text(view, shown, 80, 10)[1].rstrip() == "  0s ago  answered"
    wide = _text(WatchState(page=TextPage("explain", ["東京" * 6])), shown, 20, 6)
    assert [line.strip() for line in wide[1:3]] == ["東京東京東京東京東京", "東京"]


NASTY = "\x1b[2J\u202e\ud800\u4e2d\U0001f600\n\t\x7f"


@given(
    width=st.integers(0, 130),
    height=st.integers(0, 40),
    view=st.builds(
        WatchState,
        sort=st.sampled_from(list(SORTS)),
        filter=st.sampled_from(["", "=7", "zz", NASTY]),
        is_filtering=st.booleans(),
        only_blacklisted=st.booleans(),
        selected=st.sampled_from(["", LONG, "10.0.0.3:7000"]),
        top=st.integers(0, 500),
        index=st.integers(0, 500),
        stale_s=st.sampled_from([0.0, 5.0]),
        page=st.sampled_from([None, TextPage("\x1b", [NASTY, "", "a " * 100, "b" * 500])]),
    ),
    convergence=st.sampled_from(
        [None, ConvergenceView(LONG, 7, 1, 4.0, 900, 1000, None), ConvergenceView(NASTY, 1, 1, 1, 0, 0, 0)]
    ),
    is_waiting=st.booleans(),
)
def test_no_line_overflows_or_contains_control_characters(
    width: int, height: int, view: WatchState, convergence: ConvergenceView | None, is_waiting: bool
) -> None:
    evil = _row(
        NASTY * 50, 7, age_s=1e12, contact_s=-5.0, round_trip_s=99.0, blacklisted=NASTY, retry_in_s=1e9
    )
    shown = _overview(*ROWS, _row(LONG, 4), evil, convergence=convergence, strategy=NASTY, trust=NASTY)
    page = view.page and replace(view.page)
    lines = _text(
        replace(view, page=page), None if is_waiting else shown, width, height, NASTY * 9, "x" * 999
    )
    assert len(lines) <= height
    for line in lines:
        assert get_cwidth(line) <= width
        assert line.replace("\u200e", "").isprintable()  # that keeps a name in its place
    if not is_waiting and width and height:
        assert len(lines) == height


# The overview.


def test_overview_is_complete_and_round_trips_through_json() -> None:
    fake_node = FakeNodeApi()
    fake_node.last_change = ConvergenceView("10.0.0.9:1", 4, 17, 2.0, 1, 2)
    taken = overview.build_overview(fake_node)
    assert taken == NodeOverview(
        str(OWN),
        3,
        2,
        1,
        None,
        12,
        "verify",
        (
            MemberView(str(OWN), 3, 1_630_281_124, 3723.0, is_own=True),
            MemberView(str(PEER), 1, 1_630_281_124, 125.0, 3.2, 0.012, "10.0.0.2:7000"),
            MemberView(
                str(BAD),
                blacklisted="refused",
                retry_in_s=7.5,
                retries=2,
                status="dead",
                tombstone_age_s=65.0,
            ),
        ),
        ConvergenceView("10.0.0.9:1", 4, 17, 2.0, 1, 2, None),
        {"dead": 1},
    )
    assert msgspec.json.decode(msgspec.json.encode(taken), type=NodeOverview) == taken


def test_the_page_of_keys_fits_80_columns() -> None:
    assert max(map(len, HELP)) < 80

"""Test wrapping and narrowing of output for narrow terminals."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.core.views.models import MemberView
from gossip.features.shell.output import fit_tables, narrow_table, shorten_toolbar, wrap_line, wrap_tags
from gossip.server.commands import as_json, as_text
from gossip.server.commands.as_text import format_member_table


@pytest.mark.parametrize(
    ("line", "columns", "expected"),
    [
        ("as it is", 8, ["as it is"]),
        ("one two three four", 9, ["one two", "  three", "  four"]),
        (
            "  quit     leave this shell: the node's own stops it",
            40,
            ["  quit     leave this shell: the node's", "           own stops it"],
        ),
        # The last column starts too far right, so the line continues under the previous one.
        (
            "  2s ago  it happened again  state 8 of 5",
            36,
            ["  2s ago  it happened again  state 8", " " * 10 + "of 5"],
        ),
        (
            "  join ADDRESS        join the cluster of the node at ADDRESS",
            40,
            ["  join ADDRESS", "    join the cluster of the node at", "    ADDRESS"],
        ),
        ("aaaaaaaaaaaaaaaa b", 8, ["aaaaaaaaaaaaaaaa", "  b"]),
        ("aaaaaaaaaaaaaaaa", 8, ["aaaaaaaaaaaaaaaa"]),
        ("or: gossipd.py call trace", 8, ["or: gossipd.py call trace"]),
        (as_json.encode_line({"reason": "it is said to be so"}), 8, ['{"reason":"it is said to be so"}']),
        (as_json.encode_line([{"reason": "it is said to be so"}]), 8, ['[{"reason":"it is said to be so"}]']),
        ("[::1]:5001 is no member", 14, ["[::1]:5001 is", "  no member"]),
    ],
)
def test_a_line_is_broken_between_words(line: str, columns: int, expected: list[str]) -> None:
    assert wrap_line(line, columns).split("\n") == expected


@given(st.lists(st.text("ab:", max_size=30), max_size=12), st.integers(1, 60))
def test_wrapping_keeps_every_word_whole_and_fits_if_possible(words: list[str], columns: int) -> None:
    line = "  ".join(words[:3]) + " " + " ".join(words[3:])
    shown = wrap_line(line, columns).split("\n")
    assert "\n".join(shown).split() == line.split()
    if all(len(word) <= 24 for word in words) and columns >= 48:  # 24 are left below the last column
        assert all(len(row.rstrip()) <= columns for row in shown)


@pytest.mark.parametrize(
    ("problems", "columns", "expected"),
    [
        ("1 dead", 40, "10.0.0.1:5001 --> 0 | 5 members | 1 dead"),
        ("1 dead", 39, "5 members | 1 dead"),
        ("1 dead", 0, "1 dead"),
        ("1 dead | drained: the disk is being replaced", 30, "1 dead | drained: the disk ..."),
        ("2 left | not ready | partitioned", 23, "not ready | partitioned"),
        ("2 left | not ready | partitioned", 12, "partitioned"),
    ],
)
def test_toolbar_keeps_problems_longest(problems, columns, expected):
    assert shorten_toolbar(f"10.0.0.1:5001 --> 0 | 5 members | {problems}", columns) == expected


def test_toolbar_keeps_a_lost_connection_longest():
    assert shorten_toolbar("10.0.0.1:5001 | disconnected since 12:00", 39) == "disconnected since 12:00"


def test_narrow_table_keeps_the_health_and_drops_the_address() -> None:
    rows = [
        ("name", "address", "state", "health", "tags"),
        ("東京-1", "10.0.0.1:5001", "0", "ok", "role=web"),
    ]
    lines = [
        *as_text.format_table(rows[0], rows[1:], [""]),
        "2 members are named web: 10.0.0.1:5001, 10.0.0.2:5001",
    ]
    assert narrow_table(lines, 55) == lines
    assert narrow_table(lines, 45) == [
        "name    state  health  tags",
        "東京-1  0      ok      role=web",
        lines[2],
    ]
    assert narrow_table(lines, 30) == ["name    health  tags", "東京-1  ok      role=web", lines[2]]
    assert list(map(as_text.line_kind, narrow_table(lines, 30))) == list(map(as_text.line_kind, lines))
    nameless = [line.replace("東京-1", "-     ") for line in lines]
    assert narrow_table(nameless, 30) == nameless


@pytest.mark.parametrize("name_length", range(5, 50, 4))
def test_tags_continue_under_their_heading_or_at_the_margin(name_length):
    tags = {"http": "8080", "rack": "a", "role": "web", "version": "1.4.2", "zone": "eu-west-1"}
    header, row = format_member_table([MemberView("10.0.0.1:5001", 0, name="n" * name_length, tags=tags)])
    first, *rest = wrap_tags([header, row], 80)[len(wrap_tags([header], 80)) :]
    has_room = header.index("tags") + len("zone=eu-west-1") <= 80
    assert {len(line) - len(line.lstrip()) for line in rest} == {header.index("tags") if has_room else 2}
    assert " ".join([first, *rest]).split() == row.split()
    assert max(map(len, [first, *rest])) <= 80


@pytest.mark.parametrize("columns", [40, 60, 80, 100])
@pytest.mark.parametrize("length", range(5, 80, 3))
def test_a_long_reason_leaves_the_other_rows_as_they_were(columns, length):
    header = ("name", "address", "state", "health", "tags")
    healthy = ("lb-1", "10.0.0.1:5001", "0", "healthy", "role=lb")
    failing = ("db-1", "10.0.0.2:5001", "0", f"disk fails, since 15:04{' x' * length}", "role=db")
    table = as_text.format_table(header, [failing, healthy], [as_text.SUSPECT])
    first, *middle, last = fit_tables(table, columns)
    if len(table[1]) <= columns:
        assert [first, *middle, last] == table
    else:
        assert [first, last] == fit_tables(as_text.format_table(header, [healthy]), columns)
    assert {*map(as_text.line_kind, middle)} == {as_text.SUSPECT}
    wrapped = "\n".join(wrap_line(line, columns) for line in middle)
    assert max(map(len, wrapped.splitlines())) <= columns
    assert wrapped.split()[-1] == "role=db" and wrapped.count(" x") == length

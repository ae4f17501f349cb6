"""At a terminal, a long cell leaves the other rows of its table as they would be without it."""

import fcntl
import io
import os
import struct
import termios

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.common.util.long_cells import break_long_cells, fit_to_terminal
from gossip.common.util.tables import align_columns

REASON = "disk fails: DISK CRITICAL - free space: /var 412 MiB (3% inode=81%), since 15:04"
HEADER = ("name", "address", "state", "health", "tags")
HEALTHY = ("lb-1", "10.0.0.1:5001", "0", "healthy", "role=lb")
FAILING = ("db-1", "10.0.0.2:5001", "0", REASON, "role=db")


def fit(lines, columns=80):
    return [part for parts in break_long_cells(lines, columns) for part in parts]


def print_at_terminal(lines, columns):
    master, slave = os.openpty()
    with open(master, "rb"), open(slave, "w") as terminal:
        fcntl.ioctl(slave, termios.TIOCSWINSZ, struct.pack("HHHH", 24, columns, 0, 0))
        return fit_to_terminal(lines, terminal)


def test_a_long_reason_wraps_under_its_heading_and_the_row_continues_below():
    assert print_at_terminal(align_columns([HEADER, FAILING, HEALTHY]), 80) == [
        "name  address        state  health   tags",
        "db-1  10.0.0.2:5001  0      disk fails: DISK CRITICAL - free space: /var 412 MiB",
        "                            (3% inode=81%), since 15:04",
        "                                     role=db",
        "lb-1  10.0.0.1:5001  0      healthy  role=lb",
    ]


def test_pipes_and_terminals_that_are_wide_or_of_unknown_width_get_the_same_lines():
    lines = align_columns([HEADER, FAILING, HEALTHY])
    assert fit_to_terminal(lines, io.StringIO()) == lines
    assert print_at_terminal(lines, max(map(len, lines))) == lines
    assert print_at_terminal(lines, 0) == lines


@pytest.mark.parametrize("count", [1, 30])
@pytest.mark.parametrize("reason", [REASON, REASON.replace(" - ", "  -  "), "故障: " + "東京 " * 20 + "x"])
def test_failing_hosts_do_not_disturb_the_header_or_a_healthy_host(count, reason):
    failing = (*FAILING[:3], reason, FAILING[4])
    first, *_, last = fit(align_columns([HEADER, *[failing] * count, HEALTHY]))
    assert [first, last] == align_columns([HEADER, HEALTHY])


def test_the_header_fits_if_the_only_host_fails():
    assert fit(align_columns([HEADER, FAILING]))[0] == "name  address        state  health  tags"


def test_one_long_name_is_broken_but_names_that_are_all_long_are_not():
    long = ("ip-10-0-1-23.eu-west-1.compute.internal.example.org", *HEALTHY[1:])
    header, healthy = align_columns([HEADER, HEALTHY])
    assert fit(align_columns([HEADER, long, HEALTHY])) == [header, long[0], f"    {healthy[4:]}", healthy]
    alike = align_columns([HEADER, long, long])
    assert fit(alike) == alike


def test_tags_without_room_under_their_heading_leave_no_blank_line():
    name = "ip-10-0-1-23.eu-west-1.compute.internal"
    lines = align_columns([HEADER, (name, *FAILING[1:4], "zone=eu-west-1 role=db"), (name, *HEALTHY[1:])])
    fitted = print_at_terminal(lines, 80)
    assert "  zone=eu-west-1 role=db" in fitted and all(map(str.strip, fitted))


def test_the_terms_of_a_help_page_stay_aligned():
    terms = ("  members [NAME|KEY=VALUE ...]", "  explain ADDRESS", "  history [NAME ...]")
    lines = align_columns([(term, "show membership changes of the last 24 hours") for term in terms])
    assert fit(lines, 60) == lines


def test_a_long_last_cell_changes_nothing():
    lines = align_columns([HEADER, (*HEALTHY[:4], "zone=eu " * 20 + "a=b"), HEALTHY])
    assert fit(lines) == lines


def test_indented_tables_without_a_header_are_fitted_separately():
    short = ("  lb-1", "10.0.0.1:80", "listed", "healthy")
    long = ("  " + "n" * 60, *short[1:])
    sentence = "shop (role=web): " + "and so on " * 10
    other = align_columns([("  db-10", "10.0.0.3:5432", "listed", "healthy")] * 2)
    row = "  ".join(short)
    assert fit([sentence, *align_columns([short, short, long]), sentence, *other]) == [
        *(sentence, row, row, long[0], f"      {row[6:]}"),
        *(sentence, *other),
    ]


@given(st.lists(st.lists(st.text("ab 東", max_size=60), min_size=3, max_size=3)), st.integers(1, 120))
def test_no_word_is_lost_or_reordered(rows, columns):
    lines = align_columns(rows)
    assert " ".join(print_at_terminal(lines, columns)).split() == " ".join(lines).split()

"""Test line kinds, their styles, and when colours are disabled."""

import pytest

from gossip.core import events
from gossip.core.views.models import MemberView
from gossip.features.shell.output import has_colours, style_for_kind
from gossip.server.commands import overview
from gossip.server.commands.as_text import BAD, DATA, HEADER, OWN, SUSPECT, line_kind
from gossip.server.commands.registry import run_command
from gossip.server.commands.trace import format_traced_event
from tests.support.fake_node import BAD as BLACKLISTED
from tests.support.fake_node import OWN as ITSELF
from tests.support.fake_node import PEER, FakeNodeApi


@pytest.mark.parametrize(
    ("line", "kinds"),
    [
        ("members", [HEADER, SUSPECT, SUSPECT, SUSPECT, OWN, ""]),
        ("members --json", [DATA]),
        ("blacklist", [HEADER, ""]),
        ("set gossip.trust", ["", "", ""]),
        ("set --changed", [""]),
        (f"explain {ITSELF}", [OWN, ""]),
        (f"explain {PEER}", ["", ""]),
        (f"explain {BLACKLISTED}", [BAD, ""]),
        (f"pull {PEER} --raw", ["", HEADER, "", BAD, "", "", ""]),
        ("status --brief", [""]),
        ("!", [""] * 5),
    ],
)
def test_the_kind_of_each_line(line: str, kinds: list[str]) -> None:
    fake_node = FakeNodeApi()
    for more in ({"failures": 2}, {"strikes": 1}, {"distrusted_s": 9.0}):
        fields = {"learned_from": "caller", "failures": 0, **more}
        fake_node.others.append(
            MemberView(
                str(fake_node.own.address), fake_node.own.state, fake_node.own.timestamp, 1.0, 1.0, **fields
            )
        )
    fake_node.tables[PEER] = f"{PEER},1630281124,1\nrubbish\n".encode()
    assert [line_kind(shown) for shown in run_command(fake_node, line).lines] == kinds


def test_table_headers_are_highlighted() -> None:
    for line in ("set", "help", "help more"):
        head, row, *_ = run_command(FakeNodeApi(), line).lines
        assert (line_kind(head), line_kind(row)) == (HEADER, "")


def test_adversarial_mode_is_highlighted() -> None:
    fake_node = FakeNodeApi()
    run_command(fake_node, "adversary on")
    assert line_kind(run_command(fake_node, "status").lines[0]) == BAD


@pytest.mark.parametrize(
    ("event", "kind"),
    [
        (events.MemberBlacklisted(PEER, "refused", 9.0), SUSPECT),
        (events.MemberBlacklisted(PEER, "left", 9.0), ""),  # a planned stop
        (events.HintDisproved(PEER, BLACKLISTED, 1, 4), SUSPECT),
        (events.StateChanged(PEER, 1, 2, 5, "first-hand"), ""),
    ],
)
def test_warning_events_are_highlighted_in_notices_and_traces(event: events.Event, kind: str) -> None:
    notices, received = (
        overview.notice_for_event(FakeNodeApi(), event),
        format_traced_event(event, 0.0, PEER, ITSELF),
    )
    assert notices is not None and received is not None
    assert line_kind(notices) == line_kind(received) == kind


def test_every_kind_but_data_has_a_style() -> None:
    for kind in (HEADER, OWN, BAD, SUSPECT):
        assert style_for_kind(kind) == f"class:{kind}"
    assert style_for_kind(DATA) == style_for_kind("") == style_for_kind("of a newer node") == ""


@pytest.mark.parametrize(
    ("environment", "wanted"),
    [
        ({"TERM": "xterm"}, True),
        ({"TERM": "xterm", "NO_COLOR": ""}, True),
        ({"TERM": "xterm", "NO_COLOR": "0"}, False),
        ({"TERM": "dumb"}, False),
        ({"TERM": "UNKNOWN"}, False),
        ({}, False),
    ],
)
def test_environment_decides_on_colours(environment: dict[str, str], wanted: bool) -> None:
    assert has_colours(environment) is wanted

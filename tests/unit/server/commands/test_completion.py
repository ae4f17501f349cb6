"""Test completion: which suggestions appear, in which order, and with which descriptions."""

import pytest

from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address
from gossip.features.shell.history import fuzzy_search
from gossip.features.shell.keys import MENU_ROWS, menu_labels
from gossip.server.commands.completion import Suggestion
from gossip.server.commands.line_completion import complete_line, hint_arguments
from gossip.server.commands.registry import REGISTRY
from tests.support.fake_node import BAD, OWN, PEER, FakeNodeApi, tombstone_view

ILL, BLOCKED = Address("10.0.0.9", 5001), Address("10.0.0.10", 5001)
MEANINGS = {
    str(OWN): "this node, state 3",
    str(PEER): "member, state 1, answered 3s ago",
    str(ILL): "suspect, state 7, 2 failed pulls",
    str(BAD): "dead: refused, 1m05s ago",
    str(BLOCKED): "blocked manually 4s ago",
}


@pytest.fixture
def fake_node() -> FakeNodeApi:
    made = FakeNodeApi()
    made.others += [
        MemberView(str(ILL), 7, 1_630_281_200, 49.0, 30.0, None, "caller", failures=2, status="suspect")
    ]
    made.blocked += [tombstone_view(BLOCKED, "blocked", 4.0, None, 0, status="blocked")]
    return made


def _texts(fake_node: FakeNodeApi, text: str) -> list[str]:
    return [text[: len(text) - c.replaces] + c.text for c in complete_line(fake_node, text)]


@pytest.mark.parametrize(
    ("text", "offered"),
    [
        ("join ", [BAD, PEER, ILL]),
        ("+", [BAD, PEER, ILL]),
        ("block ", [ILL, PEER, BAD]),
        ("unblock ", [BAD, BLOCKED]),
        ("explain ", [ILL, BAD, BLOCKED, PEER, OWN]),
        ("trace ", [ILL, BAD, BLOCKED, PEER, OWN]),
        ("pull ", [ILL, BAD, BLOCKED, PEER, OWN]),
    ],
)
def test_nodes_are_suggested_by_relevance_with_descriptions(
    fake_node: FakeNodeApi, text: str, offered: list[Address]
) -> None:
    found = complete_line(fake_node, text)
    assert [(one.text, one.description) for one in found] == [(str(at), MEANINGS[str(at)]) for at in offered]
    assert _texts(fake_node, f"{text}x") == []


def test_block_suggests_misbehaving_members_first(fake_node: FakeNodeApi) -> None:
    liar, rude = Address("10.0.0.11", 5001), Address("10.0.0.12", 5001)
    fake_node.others = [
        *fake_node.others[:1],
        MemberView(str(rude), 2, 1, 1.0, 1.0, None, "caller", strikes=2),
        MemberView(str(liar), 2, 1, 1.0, 1.0, None, "caller", distrusted_s=9.0),
    ]
    found = [(one.text, one.description) for one in complete_line(fake_node, "block ")][:3]
    assert found == [
        (str(liar), "member, state 2, distrusted"),
        (str(rude), "member, state 2, 2 strikes"),
        (str(PEER), MEANINGS[str(PEER)]),
    ]


@pytest.mark.parametrize(
    ("text", "completed"),
    [
        ("mem", ["members"]),
        ("j", ["join "]),
        ("+ 128", [f"+ {PEER}"]),
        ("+128", [f"+{PEER}"]),
        ("state ", [f"state {digit}" for digit in range(10)]),
        ("adversary o", ["adversary on", "adversary off"]),
        ("adversary re", ["adversary replay"]),
        ("help bl", ["help blacklist", "help block "]),
        ("help mo", ["help more"]),
        ("explain 56", [f"explain {PEER}"]),
        (f"pull {PEER} --r", [f"pull {PEER} --raw", f"pull {PEER} --refused"]),
        ("list", ["blacklist"]),
        ("set p.INTER", ["set gossip.interval_s "]),
        ("members --sort=trip", ["members --sort=round-trip"]),
        ("explain 213", [f"explain {PEER}"]),
        ("dra", ["drain "]),  # not undrain
        ("quit ", []),
        ("nosuch ", []),
        ("+1.2.3.4:5 ", []),
        ("!", []),
    ],
)
def test_completion(fake_node: FakeNodeApi, text: str, completed: list[str]) -> None:
    assert _texts(fake_node, text) == completed


@pytest.mark.parametrize(
    ("text", "hint"),
    [
        ("set", " [KEY] [VALUE]"),
        ("set gossip.trust ", "[VALUE]"),
        ("set gossip.trust=verify", ""),
        ("ask --to web-1 ", "NAME [TEXT]"),
        ("ask --t", " NAME [TEXT]"),
        ("ask df --timeout ", "SECONDS"),
        ("ask df -h /", ""),
        ("block ", "ADDRESS"),
        ("block 'web ", ""),
        ("members ", "[NAME|KEY=VALUE ...]"),
        ("members web", ""),
        ("retire web", ""),
        ("members | ", ""),
        ("members # ", ""),
        ("undrain ", ""),
        ("quit ", ""),
        ("nosuch ", ""),
        ("", ""),
    ],
)
def test_hint_shows_the_arguments_that_the_line_lacks(text: str, hint: str) -> None:
    assert hint_arguments(text) == hint


def test_empty_line_suggests_every_command_read_only_ones_first() -> None:
    found = complete_line(FakeNodeApi(), "")
    assert sorted(one.text.strip() for one in found) == sorted(name for name in REGISTRY if len(name) > 1)
    assert all(one.description for one in found)
    order = [one.text.strip() for one in found]
    assert order.index("members") < order.index("join") < order.index("quit")


def test_menu_shows_descriptions_only_if_they_fit() -> None:
    suggestions = [Suggestion("join ", "connect"), Suggestion("block ", "blacklist for good")]
    assert menu_labels(suggestions, 80) == ["join   connect", "block  blacklist for good"]
    assert menu_labels(suggestions, 20) == ["join", "block"]
    assert menu_labels([Suggestion("東京", "a"), Suggestion("web-1", "b")], 80) == ["東京   a", "web-1  b"]
    many = [Suggestion(f"command{number}", "m" * 30) for number in range(MENU_ROWS + 1)]
    assert menu_labels(many, 80) == [one.text for one in many]
    assert menu_labels(many, 100)[0] == f"command0  {'m' * 30}"
    assert menu_labels([Suggestion("7", "now"), Suggestion("8", "")], 80) == ["7", "8"]
    assert menu_labels([], 80) == []


def test_history_search_is_fuzzy_with_the_tightest_match_first() -> None:
    typed = ["members --sort age", "join 127.0.0.1:5002", "blacklist", "members", "mem", "members"]
    assert fuzzy_search("mbr", typed) == ["members", "members --sort age"]
    assert fuzzy_search("J5", typed) == ["join 127.0.0.1:5002"]
    assert fuzzy_search("ms", typed) == ["members", "members --sort age"]
    assert fuzzy_search("b", typed) == ["members", "blacklist", "members --sort age"]
    assert fuzzy_search("", typed) == [
        "members",
        "mem",
        "blacklist",
        "join 127.0.0.1:5002",
        "members --sort age",
    ]
    assert fuzzy_search("lb", typed) == []
    assert fuzzy_search("aa", ["ba", "a ba"]) == ["a ba"]
    assert len(fuzzy_search("x", [f"x{number}" for number in range(100)])) == 40

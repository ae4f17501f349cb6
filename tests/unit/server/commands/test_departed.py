"""Commands with many departed members: `members` folds them at a terminal, and `retire` selects them."""

import json

import pytest

from gossip.common.util.folding import fold_departed
from gossip.core.user_messages import MAX_TEXT_BYTES
from gossip.core.views.models import MemberView
from gossip.server.api import QueryResponse
from gossip.server.commands.as_text import line_kind
from gossip.server.commands.registry import run_command
from tests.support.core.harness import nth_address
from tests.support.fake_node import OWN, PEER, FakeNodeApi, tombstone_view


def former(
    number: int, name: str, status: str = "left", tombstone_age_s: float = 100.0, **tags: str
) -> MemberView:
    last = MemberView(str(nth_address(number)), 0, 1, name=name, tags=tags)
    reason = "timeout" if status == "dead" else status
    return tombstone_view(nth_address(number), reason, tombstone_age_s, 5.0, 2, last, status)


def at_terminal(node: FakeNodeApi, line: str) -> list[str]:
    lines = run_command(node, line).lines
    return list(fold_departed(lines, [*map(line_kind, lines)]))


@pytest.fixture
def node() -> FakeNodeApi:
    node = FakeNodeApi()
    node.blocked = [
        former(number, f"web-{number}", tombstone_age_s=number, role="web") for number in range(200)
    ]
    node.blocked += [former(200 + number, f"db-{number}", "dead", role="db") for number in range(8)]
    node.blocked += [former(210 + number, f"spot-{number}", "dead", 7200.0) for number in range(30)]
    node.answers = [QueryResponse(OWN, "", "forgotten", "", 0.0)]
    return node


def test_a_terminal_shows_live_members_fresh_deaths_and_the_latest_leaves(node: FakeNodeApi) -> None:
    _, *rows, summary = at_terminal(node, "members")
    names = [f"db-{number}" for number in range(8)] + ["-", "-"] + [f"web-{number}" for number in range(5)]
    assert [row.split()[0] for row in rows] == names
    assert summary == "(not shown: 30 that died and 195 that left earlier; members --gone lists them)"
    assert len(run_command(node, "members").lines) == 241


@pytest.mark.parametrize(("line", "rows"), [("left", 200), ("dead", 38), ("--gone", 238), ("role=web", 200)])
def test_a_filtered_list_is_complete_at_a_terminal(node: FakeNodeApi, line: str, rows: int) -> None:
    assert len(at_terminal(node, f"members {line}")) == 1 + rows


def test_json_rows_have_the_same_keys_whatever_their_text(node: FakeNodeApi) -> None:
    node.blocked = [former(0, "web"), former(1, "東京")]
    *_, plain, wide = json.loads(run_command(node, "members --json").lines[0])
    assert list(plain) == list(wide)
    assert (wide["name"], wide["retries"]) == ("東京", 2)


@pytest.mark.parametrize(
    ("selection", "numbers"),
    [
        ("web-*", range(200)),
        ("role=db", range(200, 208)),
        ("--tag role=w*", range(200)),
        ("*-1 role=db", [201]),
        ("web-1 db-?", [1, *range(200, 208)]),
        ("10.1.1.?", range(200, 208)),
    ],
)
def test_retire_selects_by_pattern_and_tag_in_few_queries(node: FakeNodeApi, selection: str, numbers) -> None:
    assert run_command(node, f"retire {selection}").ok
    texts = [text for _, text, *_ in node.sent]
    assert " ".join(texts).split() == [str(nth_address(number)) for number in numbers]
    assert len(texts) <= 7 and max(map(len, texts)) <= MAX_TEXT_BYTES


def test_retire_skips_live_and_banned_hosts(node: FakeNodeApi) -> None:
    node.others = [MemberView(str(PEER), 0, 1, name="app-1")]
    node.blocked = [former(0, "app-2", "blocked"), former(1, "app-3")]
    skipped = "skipped 2 hosts that are alive, misbehaving or blocked"
    assert run_command(node, "retire app-*").lines == ("1 of 1 node forgot 1 host", skipped)
    assert [text for _, text, *_ in node.sent] == [str(nth_address(1))]
    assert run_command(node, "retire db-*").lines == ("no dead or departed host matches db-*",)
    assert run_command(node, "retire").is_usage_error

"""Which free text the prompt of lb-1 refuses, and what it suggests."""

import pytest
from msgspec import to_builtins

from gossip.common.control.rows import MemberRow
from gossip.server.commands.registry import run_command
from gossip.server.commands.stray_selection import explain_stray_selection
from tests.support.selections import HOSTS, build_node


def explain(line):
    return explain_stray_selection(line, lambda: [*map(MemberRow, to_builtins(HOSTS))])


@pytest.mark.parametrize(
    ("line", "intended"),
    [
        ("drain web-1 kernel upgrade", "gossipd drain kernel upgrade"),
        ("drain web-1,web-2: disk", "gossipd drain disk"),
        ("drain lb-1 web-1", "gossipd drain"),
        ("drain web-*", "gossipd drain"),
        ("drain =x,db-1", "gossipd drain"),
        ("drain 10.0.0.3", "gossipd drain"),
        ("drain disk role!=lb", "gossipd drain disk"),
        ("event deploy v42 role=web", "event deploy v42 --tag role=web"),
        ("event role=web deploy", "event deploy --tag role=web"),
        ("event deploy role=wbe", "event deploy --tag role=wbe"),
        ("event deploy --tag role=web zone=a", "event deploy --tag role=web --tag zone=a"),
        ("event deploy role=web,zone=a1", "event deploy --tag role=web,zone=a1"),
        ("drain lb-1 role=web disk", "gossipd drain disk"),
        ("event deploy web-1", "event deploy --tag KEY=VALUE"),
        ("ask df -h web-1 --json", "ask df -h --json --to web-1"),
        ("ask web-1 uptime", "ask uptime --to web-1"),
    ],
)
def test_a_selection_is_refused_with_the_right_command_and_a_way_to_insist(line, intended):
    _, _, suggested, _, insisting = explain(line)
    assert suggested.strip() == intended
    assert explain(insisting) == []


@pytest.mark.parametrize(
    "line",
    [
        "drain",
        "drain kernel upgrade",
        "drain lb-1 kernel upgrade",
        "drain role=lb",
        "drain web server upgrade, why?",
        "drain moving to web-2",
        "drain 5002 errors ticket=OPS",
        "event deploy version=42",
        "event deploy https://example.org/?role=web a = b",
        "event purge *",
        "event cleanup *.*",
        "drain *** do not touch ***",
        "event deploy v42 --tag role=web",
        "event deploy -- role=web",
        "ask ping db-1 --to web-1",
        "set tags.peer web-1",
        "tags role=web",
    ],
)
def test_ordinary_text_is_accepted(line):
    assert explain(line) == []


def test_a_script_may_send_a_selection_as_text():
    node = build_node()
    run_command(node, "event deploy v42 role=web")
    assert node.sent == [("deploy", "v42 role=web", {})]

"""Which free text the prompt of lb-1 refuses, and what it suggests."""

import pytest
from msgspec import to_builtins
from msgspec.structs import replace

from gossip.common.control.rows import MemberRow
from gossip.ops.deploy.roll_plan import DRAIN_REASON
from gossip.server.commands.registry import run_command
from gossip.server.commands.stray_selection import explain_stray_selection
from tests.support.selections import HOSTS, build_node


def explain(line):
    return explain_stray_selection(line, lambda: [*map(MemberRow, to_builtins(HOSTS))])


@pytest.mark.parametrize(
    ("line", "intended"),
    [
        ("drain disk role!=lb", "gossipd drain disk"),
        ("event deploy v42 role=web", "event deploy v42 --tag role=web"),
        ("event role=web deploy", "event deploy --tag role=web"),
        ("event deploy role=wbe", "event deploy --tag role=wbe"),
        ("event deploy --tag role=web zone=a", "event deploy --tag role=web --tag zone=a"),
        ("event deploy role=web,zone=a1", "event deploy --tag role=web,zone=a1"),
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
    if line.startswith("drain"):
        assert run_command(build_draining_node(), line).ok


def build_draining_node():
    """Return lb-1, with a list of the reasons for which it was drained."""
    others = [replace(HOSTS[2], name=name) for name in ("gossipd", "big iron")]
    members = [*HOSTS[:3], *others]
    node = build_node(members, [replace(HOSTS[3], status="dead", blacklisted="refused")])
    node.reasons = []

    def drain(reason):
        node.reasons.append(reason)
        members[0] = replace(members[0], drained=reason)

    node.drain = drain
    return node


@pytest.mark.parametrize(
    "reason",
    [
        "web-1 kernel upgrade",
        "-- 'web-1 kernel upgrade'",
        "WEB-1.example.org reboot",
        "web-1,web-2: disk",
        "lb-1 web-1",
        "lb-1 role=web disk",
        "db-1 is dead",
        "big iron gets a disk",
        "web-*",
        "*-1",
        "*",
        "10.0.0.3",
        "10.0.0.3:5002 disk",
        "role=web",
        "role=wbe",
        "role!=db disk",
    ],
)
def test_the_node_refuses_a_reason_that_begins_with_a_selection(reason):
    node = build_draining_node()
    result = run_command(node, f"drain {reason}")
    assert not result.ok and result.lines[0].startswith("drain applies only to")
    assert node.reasons == []


@pytest.mark.parametrize("reason", ["web-1 new disk", "web-*", "role=web"])
def test_the_prompt_leaves_that_refusal_to_the_node(reason):
    assert explain(f"drain {reason}") == []


@pytest.mark.parametrize("reason", ["lb-1 reboot", "role=lb reboot"])
def test_the_host_that_this_one_replaced_is_no_other_host(reason):
    former = replace(HOSTS[3], name="lb-1", tags=HOSTS[0].tags, status="dead", blacklisted="refused")
    node = build_draining_node()
    node.blacklist = lambda: [former]
    assert run_command(node, f"drain {reason}").ok


def test_roll_can_drain_beside_a_host_named_gossipd():
    assert run_command(build_draining_node(), ["drain", DRAIN_REASON]).ok


def test_a_script_may_send_a_selection_as_text():
    node = build_node()
    run_command(node, "event deploy v42 role=web")
    assert node.sent == [("deploy", "v42 role=web", {})]

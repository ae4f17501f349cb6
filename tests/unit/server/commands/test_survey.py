"""Test `disagree`, which compares the members' views of which nodes are alive."""

import json

import pytest
from msgspec.structs import replace

from gossip.common.presentation.disagreement_text import describe_survey
from gossip.core.views.disagreement import LivenessSurvey, TableFlaw
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address
from gossip.server.commands.registry import run_command
from gossip.server.commands.survey import survey_members
from gossip.server.control.read_only import read_only_node
from tests.support.fake_node import BAD, OWN, PEER, FakeNodeApi, tombstone_view

A, B, C, D, E, F, G, H = (Address("10.0.0.1", port) for port in range(1, 9))
NAMES = dict(zip((A, B, C, D, E, F, G, H), "abcdefgh", strict=True))
ALL = set(NAMES)


def sentences(
    said: dict[Address, set[Address]], dead: str = "", silent: tuple[Address, ...] = (), others: int = 7
) -> list[str]:
    alive = {each: name for each, name in NAMES.items() if name not in dead}
    gone = {each: name for each, name in NAMES.items() if name in dead}
    return describe_survey(LivenessSurvey(A, alive, gone, said, silent, others))


def survey_with(*but: Address, **other: set[Address]) -> dict[Address, set[Address]]:
    """Return a survey in which every peer lists all nodes, except for the given overrides."""
    return {each: other.get(NAMES[each], ALL) for each in NAMES if each != A and each not in but}


def test_a_member_that_lists_nobody_is_named_first():
    survey = LivenessSurvey(A, {A: "a", B: "b", C: "c"}, {}, {B: {A, B, C}}, (), 2, {C: TableFlaw.EMPTY})
    assert describe_survey(survey) == [
        "c lists no other member: check for a firewall that blocks outbound connections, or for a liar.",
        "b agrees with a.",
    ]


@pytest.mark.parametrize(
    ("found", "lines"),
    [
        (sentences(survey_with()), ["All 7 other members agree with a."]),
        (sentences({B: ALL}, others=1), ["b agrees with a."]),
        (sentences({}, silent=(B, C), others=2), ["No other member responded.", "b and c did not respond."]),
        (
            sentences(survey_with(H), silent=(H,)),
            ["The 6 members that responded agree with a.", "h did not respond."],
        ),
        (
            sentences(survey_with(H, **dict.fromkeys("defg", ALL - {H}), c=ALL - {H}), dead="h", others=6),
            ["b sees h as alive. The 6 other members that responded, including a, see it as dead."],
        ),
        (
            sentences(survey_with(H), dead="h", others=6),
            ["a sees h as dead. The 6 other members that responded see it as alive."],
        ),
        (
            sentences(survey_with(b=ALL - {C}, c=ALL - {B})),
            ["b and c see each other as dead, but all others see both alive: their link is broken."],
        ),
        (
            sentences({B: ALL, C: ALL}, others=99),
            ["The 2 members that responded agree with a.", "Queried a random sample of 2 of 99 members."],
        ),
    ],
)
def test_each_difference_is_described_in_a_sentence(found: list[str], lines: list[str]) -> None:
    assert found == lines


def test_the_command_asks_each_member_for_its_table() -> None:
    fake_node = FakeNodeApi()
    fake_node.blocked = [tombstone_view(BAD, "refused", 9.0, 1.0, last=MemberView(str(BAD), 0, 1, 1))]
    fake_node.tables[PEER] = "".join(f"{each},1630281124,1\n" for each in (PEER, OWN, BAD)).encode()
    assert run_command(fake_node, "disagree").lines == (
        f"{PEER} sees {BAD} as alive. {OWN} sees it as dead.",
    )
    (line,) = run_command(fake_node, "disagree --json").lines
    assert json.loads(line)["differences"] == [
        {"address": str(BAD), "alive": [str(PEER)], "dead": [str(OWN)]}
    ]
    fake_node.tables.clear()
    assert run_command(fake_node, "disagree").lines == (
        "No other member responded.",
        f"{PEER} did not respond.",
    )


def test_a_member_that_departs_during_a_read_only_survey_is_no_crash(monkeypatch) -> None:
    node = FakeNodeApi()
    departed = replace(node.explain(PEER), row=None)
    monkeypatch.setattr(node, "explain", lambda host: departed)
    assert survey_members(read_only_node(node)).unresponsive == [PEER]


def test_a_banned_member_is_not_called_dead() -> None:
    fake_node = FakeNodeApi()
    last = MemberView(str(BAD), 0, 1, 1)
    fake_node.blocked = [tombstone_view(BAD, "misbehaving", 9.0, 1.0, last=last, status="misbehaving")]
    fake_node.tables[PEER] = "".join(f"{each},1630281124,1\n" for each in (PEER, OWN, BAD)).encode()
    assert run_command(fake_node, "disagree").lines == (
        f"{PEER} sees {BAD} as alive. {OWN} sees it as blacklisted.",
    )


@pytest.mark.parametrize(
    ("states", "strikes", "ignored"),
    [("100", 0, []), ("111", 0, ["contradictory"]), ("000", 1, ["distrusted"])],
)
def test_a_false_table_gets_no_vote_but_one_with_a_new_state_does(
    states: str, strikes: int, ignored: list[str]
) -> None:
    fake_node = FakeNodeApi()
    fake_node.others = [MemberView(str(each), 0, 1_630_281_124, 1.0) for each in (B, C, D)]
    fake_node.others.append(MemberView(str(A), 0, 1_630_281_124, 1.0, strikes=strikes))
    lines = [f"{each},1630281125,{state}\n" for each, state in zip((A, B, C, D), f"0{states}", strict=True)]
    fake_node.tables[A] = "".join(lines).encode()
    survey = json.loads(run_command(fake_node, "disagree --json").lines[0])
    assert survey["answered"] == [str(A)]
    assert [each["reason"] for each in survey["ignored"]] == ignored


def test_garbage_is_named_and_declares_nobody_dead() -> None:
    fake_node = FakeNodeApi()
    fake_node.others.append(MemberView(str(B), 0, 1_630_281_124, 1.0))
    fake_node.tables[B] = "".join(f"{each},1630281120,0\n" for each in (B, PEER, OWN)).encode()
    fake_node.tables[PEER] = b"Gossiping something adversarial:)\n"
    assert run_command(fake_node, "disagree").lines == (
        f"{B} agrees with {OWN}.",
        f"{PEER} sent an invalid table, and is not counted.",
    )

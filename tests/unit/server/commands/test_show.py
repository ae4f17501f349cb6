"""Listings: options, order, filters, and what `--json` prints."""

import json
from typing import Any

import pytest
from msgspec.structs import replace

from gossip.core import events
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address
from gossip.server.commands import as_json
from gossip.server.commands.line_completion import complete_line
from gossip.server.commands.registry import REGISTRY, run_command
from tests.support.fake_node import BAD, OWN, PEER, FakeNodeApi, tombstone_view

VIA = Address("10.0.0.2", 7000)
FAR, LOST = Address("10.0.0.9", 5001), Address("10.0.0.10", 5001)
HAVE_JSON = [
    "table",
    "?",
    "members",
    "blacklist",
    "explain 10.0.0.9:5001",
    "status",
    "help",
    "state",
    "state 7",
]
HAVE_JSON += [
    "join 10.0.0.2:7000",
    "adversary",
    "adversary on",
    "block 10.0.0.2:7000",
    "unblock 127.0.0.1:5009",
]


@pytest.fixture
def fake_node() -> FakeNodeApi:
    made = FakeNodeApi()
    made.others += [
        MemberView(str(FAR), 7, 1_630_281_200, 49.0, None, None, "caller", failures=2, status="suspect")
    ]
    was = MemberView(str(LOST), 7, 1_630_281_000, 249.0)
    made.blocked += [tombstone_view(LOST, "timeout", 4.0, None, last=was, status="unreachable")]
    return made


def test_former_member_is_listed_as_dead(fake_node: FakeNodeApi) -> None:
    assert run_command(fake_node, f"explain {LOST}").lines[0] == f"{LOST} has been dead for a few seconds."


def _addresses(fake_node: FakeNodeApi, line: str) -> list[str]:
    result = run_command(fake_node, f"{line} --json")
    assert result.ok, result.lines
    return [row["address"] for row in json.loads(result.lines[0])]


@pytest.mark.parametrize(
    ("line", "addresses"),
    [
        ("members", [OWN, PEER, FAR, LOST]),
        ("members --alive", [OWN, PEER, FAR]),
        ("members --state 7", [FAR, LOST]),
        ("members --state 7 --alive", [FAR]),
        ("members --state=1", [PEER]),
        ("members --state 1 --state 7", [PEER, FAR, LOST]),
        ("table --state 7 --state=3", [OWN, FAR]),
        ("members --state 9", []),
        ("members --suspect", [FAR]),
        ("members healthy", [OWN, PEER]),
        ("members ok", [OWN, PEER]),
        ("members health", []),
        ("members --gone", [LOST]),
        ("members --state 7 --gone --sort age", [LOST]),
        ("members --state 6 --gone", []),
        ("members --sort address", [FAR, LOST, OWN, PEER]),
        ("members --sort state", [PEER, OWN, FAR, LOST]),
        ("members --sort age", [FAR, PEER, LOST, OWN]),
        ("members --sort contact", [OWN, PEER, FAR, LOST]),
        ("members --sort round-trip", [PEER, OWN, FAR, LOST]),
        ("members --sort failures --reverse --alive", [FAR, PEER, OWN]),
        ("table --state 3", [OWN]),
        ("?", [OWN, PEER, FAR]),
        ("blacklist", [BAD, LOST]),
        ("blacklist --sort since", [LOST, BAD]),
        ("blacklist --sort retry", [BAD, LOST]),
        ("blacklist --sort retries --reverse", [BAD, LOST]),
        ("blacklist --blocked", [LOST]),
    ],
)
def test_listings_are_filtered_and_sorted(
    fake_node: FakeNodeApi, line: str, addresses: list[Address]
) -> None:
    assert _addresses(fake_node, line) == [str(address) for address in addresses]


def test_the_text_is_filtered_and_sorted_as_the_json(fake_node: FakeNodeApi) -> None:
    assert run_command(fake_node, "members --sort age --reverse").lines == (
        "address             state  health              age    contact  round-trip",
        "127.0.0.1:5001      3      healthy             1h02m  -        -",
        "10.0.0.10:5001      7      unreachable for 4s  4m09s  -        -",
        "128.84.213.13:5678  1      healthy             2m05s  3s       12ms",
        "10.0.0.9:5001       7      suspect (2)         49s    never    -",
    )
    assert run_command(fake_node, "members --gone").lines == (
        "address         state  health",
        "10.0.0.10:5001  7      unreachable for 4s",
    )
    assert run_command(fake_node, "members --state 9").lines == ("no member matches",)
    assert run_command(fake_node, "members --gone --state 9").lines == ("no member matches",)
    assert run_command(fake_node, "? --state 7").lines == ("10.0.0.9:5001 --> 7",)
    assert len(run_command(fake_node, "blacklist --blocked").lines) == 2
    assert run_command(FakeNodeApi(), "blacklist --blocked").lines == ("no node is blocked manually",)
    assert run_command(fake_node, "members --gone --alive").is_usage_error


def test_json_fields_of_a_member_and_of_a_tombstone(fake_node: FakeNodeApi) -> None:
    output = {
        "name": "web-1",
        "tags": {"role": "db", "zone": "eu"},
        "update_source": events.format_relayed_source(VIA),
    }
    fake_node.others[0] = replace(fake_node.others[0], **output)
    own, peer, _, lost = json.loads(run_command(fake_node, "members --json").lines[0])
    assert peer == {
        "address": str(PEER),
        "state": 1,
        "timestamp": 1_630_281_124,
        "age_s": 125.0,
        "contact_s": 3.2,
        "round_trip_s": 0.012,
        "learned_from": "10.0.0.2:7000",
        "failures": 0,
        "is_own": False,
        "blacklisted": None,
        "strikes": 0,
        "distrusted_s": None,
        "contradicts": False,
        "status": "ok",
        "name": "web-1",
        "tags": {"role": "db", "zone": "eu"},
        "told_by": "signed, through 10.0.0.2:7000",
        "gone_s": None,
        "started": None,
        "unreachable_s": None,
        "unsteady_s": None,
        "ill": None,
        "ill_since": None,
        "usable": True,
        "notifies": False,
        "failing": [],
        "more_failing": 0,
        "drained": None,
        "starting": [],
        "excused": [],
        "unconfirmed": False,
        "displaced": False,
        "discovery": None,
    }
    assert (lost["status"], lost["blacklisted"], lost["gone_s"]) == ("unreachable", "timeout", 4.0)
    assert (own["is_own"], own["contact_s"]) == (True, None)
    first, second = json.loads(run_command(fake_node, "blacklist --json").lines[0])
    assert first == {
        "address": str(BAD),
        "status": "dead",
        "reason": "refused",
        "since_s": 65.0,
        "retry_in_s": 7.5,
        "retries": 2,
        "state": None,
        "name": None,
    }
    assert (second["retry_in_s"], second["state"]) == (None, 7)


def test_names_and_tags_have_a_column_once_a_member_has_any(fake_node: FakeNodeApi) -> None:
    fake_node.others[0] = replace(fake_node.others[0], name="web\x1b", tags={"zone": "eu", "role": "db"})
    assert run_command(fake_node, "members --alive").lines == (
        "name     address             state  health       tags",
        "-        10.0.0.9:5001       7      suspect (2)",
        "-        127.0.0.1:5001      3      healthy",
        r"web\x1b  128.84.213.13:5678  1      healthy      role=db zone=eu",
    )


def test_name_conflicts_among_live_members_are_listed(fake_node: FakeNodeApi) -> None:
    fake_node.others[0] = replace(fake_node.others[0], name="web-1")
    fake_node.blocked[-1] = replace(fake_node.blocked[-1], name="web-1")
    assert "called" not in run_command(fake_node, "members").lines[-1]
    fake_node.others[1] = replace(fake_node.others[1], name="web-1")
    received = "2 members are named web-1: 128.84.213.13:5678, 10.0.0.9:5001"
    assert (
        run_command(fake_node, "members").lines[-1]
        == run_command(fake_node, "members --state 7").lines[-1]
        == received
    )


@pytest.mark.parametrize(
    ("line", "addresses"),
    [
        ("members --name web-1", [PEER]),
        ("members --name WEB-1", []),
        ("members --name *-*", [PEER, FAR]),
        ("members --name=web", []),
        ("members --tag role=db", [PEER, FAR]),
        ("members --tag role=db --tag zone=*", [PEER]),
        ("members --tag role=d", []),
        ("members --tag [note]=*", [FAR]),
        ("members --tag role=db --state 7", [FAR]),
    ],
)
def test_members_are_found_by_name_and_tags(
    fake_node: FakeNodeApi, line: str, addresses: list[Address]
) -> None:
    peer, far = fake_node.others
    fake_node.others[0] = replace(peer, name="web-1", tags={"role": "db", "zone": "eu"})
    fake_node.others[1] = replace(far, name="db-1", tags={"role": "db", "[note]": "x"})
    assert _addresses(fake_node, line) == [str(address) for address in addresses]


@pytest.mark.parametrize("line", HAVE_JSON)
def test_every_json_result_is_one_line(fake_node: FakeNodeApi, line: str) -> None:
    result = run_command(fake_node, f"{line} --json")
    (shown,) = result.lines
    assert isinstance(json.loads(shown), dict | list)
    assert result.ok == run_command(FakeNodeApi(), line).ok


def test_json_is_printable_ascii_for_any_peer_input(fake_node: FakeNodeApi) -> None:
    fake_node.blocked = [tombstone_view(BAD, "\x1b[2J\x7f\u202e\ud800 é", float("inf"), float("nan"), 0)]
    (shown,) = run_command(fake_node, "blacklist --json").lines
    assert shown.isascii()
    assert shown.isprintable()
    row: dict[str, Any] = json.loads(shown)[0]
    assert row["reason"].startswith("\x1b[2J\x7f\u202e")
    assert row["since_s"] is row["retry_in_s"] is None


@pytest.mark.parametrize("name", ["web-1", "é\x7f", "\ud800", '\\","retry_in_s":null,'])
def test_fast_member_encoding_matches_the_general_encoder(fake_node: FakeNodeApi, name: str) -> None:
    fake_node.others[0] = replace(fake_node.others[0], name=name, tags={"x": name}, round_trip_s=1_234_567.0)
    views = fake_node.members()
    assert as_json.encode_members(views) == as_json.encode_line(
        [as_json.member_fields(view) for view in views]
    )


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("members --staet 7", "members has no option --staet; did you mean --state?"),
        ("table --xyz", "table has no option --xyz; available options: --state, --json"),
        ("table --\x1b", r"table has no option --\x1b; available options: --state, --json"),
        ("members --state", "expected --state DIGIT, one of 0, 1, 2, 3, 4, 5, 6, 7, 8, 9; got nothing"),
        (
            "members --state dead",
            "expected --state DIGIT, one of 0, 1, 2, 3, 4, 5, 6, 7, 8, 9; got dead; "
            "to select by health, use members --health dead",
        ),
        ("table --state ٣", "expected --state DIGIT, one of 0, 1, 2, 3, 4, 5, 6, 7, 8, 9; got ٣"),
        (
            "members --sort=size",
            "expected --sort KEY, one of address, name, state, age, contact, round-trip, failures; got size",
        ),
        ("members --name", "expected --name NAME; got nothing"),
        ("members --json --json", "--json is given twice"),
        ("members --json=1", "--json takes no value, got 1"),
        ("blacklist 7", "blacklist takes no arguments, got 7"),
        ("! --json", "! takes no arguments, got --json"),
        ("explain --json", "expected explain ADDRESS, got nothing after explain"),
        ("quit --now", "quit takes no arguments, got --now"),
    ],
)
def test_a_bad_option_gets_one_line(fake_node: FakeNodeApi, line: str, error: str) -> None:
    result = run_command(fake_node, line)
    assert (result.lines, result.ok, result.is_usage_error) == ((error,), False, True)


@pytest.mark.parametrize(
    ("text", "completed"),
    [
        ("members --s", ["members --state ", "members --suspect", "members --sort "]),
        (
            "members --sort ",
            [
                f"members --sort {key}"
                for key in ("address", "name", "state", "age", "contact", "round-trip", "failures")
            ],
        ),
        ("members --n", ["members --name "]),
        ("members --name ", []),
        ("members --sort a", ["members --sort address", "members --sort age"]),
        ("members --suspect --s", ["members --suspect --state ", "members --suspect --sort "]),
        ("members --state 7 --st", ["members --state 7 --state "]),
        ("table ", ["table --state ", "table --json"]),
        ("explain --", ["explain --records", "explain --json", "explain --on "]),
        ("explain --json 128", [f"explain --json {PEER}"]),
        ("join x ", ["join x --json"]),
        ("? --j", ["? --json"]),
        ("status --json ", ["status --json --brief", "status --json --on "]),
    ],
)
def test_options_and_their_values_are_completed(
    fake_node: FakeNodeApi, text: str, completed: list[str]
) -> None:
    suggestions = complete_line(fake_node, text)
    assert [
        text[: len(text) - suggestion.replaces] + suggestion.text for suggestion in suggestions
    ] == completed
    assert all(suggestion.description for suggestion in suggestions if suggestion.text.startswith("--"))


@pytest.mark.parametrize("found", [c for c in REGISTRY.values() if len(c.name) > 1], ids=lambda c: c.name)
def test_every_named_command_has_a_valid_example(found: Any) -> None:
    assert not run_command(FakeNodeApi(), found.example).is_usage_error
    assert found.example.split()[0] == found.name
    assert run_command(FakeNodeApi(), f"help {found.name}").lines[-1] == f"example: {found.example}"


def test_the_status_says_why_others_refuse_the_nodes_certificate() -> None:
    fake_node = FakeNodeApi()
    assert run_command(fake_node, "status").lines[-1] == "problems    none"
    fake_node.refused = "the certificate of CN=n1 expired"
    assert fake_node.refused in run_command(fake_node, "status").lines[-1]
    assert json.loads(run_command(fake_node, "status --json").lines[0])["refused"] == fake_node.refused

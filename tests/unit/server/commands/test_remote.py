"""`--on` at the asking node: whom it selects, and what it makes of any answer."""

import json

import msgspec
import pytest
from msgspec.structs import replace

from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address
from gossip.core.wire.health_tags import FailingCheck
from gossip.core.wire.read_answer import encode_read_answer
from gossip.server.api import QueryResponse
from gossip.server.commands.line_completion import complete_line
from gossip.server.commands.registry import command_in_line, run_command
from gossip.server.control.read_only import read_only_node
from tests.support.fake_node import FakeNodeApi, tombstone_view


def view(number, name, **fields):
    return MemberView(f"10.0.0.{number}:5001", 0, 1, 1.0, name=name, **fields)


def departed(number, name, **fields):
    address = Address(f"10.0.0.{number}", 5001)
    return replace(
        tombstone_view(address, "left", 5.0, 1.0, last=view(number, name), status="left"), **fields
    )


class Cluster(FakeNodeApi):
    """Every member gives the same `answer`."""

    def __init__(self, answer=None):
        super().__init__()
        self.answer = answer or encode_read_answer(lines=[("fine", "")])
        self.own_name = "lb-1"
        self.others = [
            view(1, "db-1", tags={"role": "db"}),
            view(2, "db-10", tags={"role": "db"}, failing=(FailingCheck("disk", 1, "full"),)),
        ]
        self.blocked = [departed(3, "web-1", expected_back=True), departed(4, "worker", expected_back=False)]

    def read_members(self, members, text, timeout_s, max_bytes):
        self.sent.append((json.loads(text), max_bytes))
        answer, is_truncated = self.answer[:max_bytes].decode(), len(self.answer) > max_bytes
        return {
            each.entry.address: QueryResponse(
                each.entry.address, each.name, answer, is_truncated=is_truncated
            )
            for each in members
        }


@pytest.mark.parametrize(
    ("words", "names", "ok"),
    [
        ("db-1", ["db-1"], True),
        ("db", ["db-1", "db-10"], True),
        ("role=db", ["db-1", "db-10"], True),
        ("lb-1 10.0.0.1", ["db-1", "lb-1"], True),
        ("role=db disk", ["db-10"], True),
        ("failing", ["db-10"], True),
        ("*", ["db-1", "db-10", "lb-1", "web-1"], False),
        ("worker", ["worker"], False),
        ("db-1 nobody", ["db-1"], False),
        ("role=db role=cache", ["db-1", "db-10"], False),
        ("role=db nobody", [], False),
        ("lb-1 role=db", [], False),
    ],
)
def test_the_words_select_hosts(words, names, ok):
    result = run_command(Cluster(), ["status", *(f"--on={word}" for word in words.split())])
    assert [line.partition(" (")[0] for line in result.lines if " (" in line] == names
    assert result.ok == ok and not result.is_usage_error
    assert ("matches nobody" in f"{result.lines} {result.warning}") == ("nobody" in words)


def test_a_member_gets_the_command_without_the_selection():
    node = Cluster()
    run_command(node, "members --tag a=1 --on db-1 --tag 'b=2 3' --json --alive -- --on")
    assert node.sent[0][0] == ["members", "--json", "--tag=a=1", "--tag=b=2 3", "--alive", "--", "--on"]


def test_a_members_text_stays_text_under_its_own_name():
    lines = [("\x1b[2Jok\nlb-1 (127.0.0.1:5001):", "left-earlier")]
    result = run_command(Cluster(encode_read_answer(lines=lines, warning="a\rb")), "status --on db-1")
    assert result.lines == ("db-1 (10.0.0.1:5001):", "  \\x1b[2Jok\\nlb-1 (127.0.0.1:5001):", "  a\\rb")
    assert result.lines[1].kind == "data"


@pytest.mark.parametrize(
    "answer",
    [
        b"all is well",
        b'{"lines":[["ok",""]],"json":{}}',
        encode_read_answer(),
        encode_read_answer(lines=["ok"]),
        encode_read_answer(lines=[("", "")] * 200_001),
        encode_read_answer(json=msgspec.Raw(b'{"a":\n1}')),
        encode_read_answer(json=msgspec.Raw('"\u009b"'.encode())),
        encode_read_answer(json=msgspec.Raw(b"NaN")),
        encode_read_answer(json=msgspec.Raw(b"[" * 1_000_000)),
    ],
    ids=range(9),
)
def test_an_answer_in_another_form_does_not_count(answer):
    assert not run_command(Cluster(answer), "status --on db-1").ok
    result = run_command(Cluster(answer), "status --on db-1 --json")
    (row,) = map(json.loads, result.lines)
    assert not result.ok and row["result"] is None and "too old for --on" in row["problem"]


def test_many_hosts_share_the_limit_and_a_long_answer_says_what_to_do():
    node = Cluster(encode_read_answer(json=["x" * 100_000]))
    node.others = [replace(view(1, f"db-{port}"), address=f"10.0.0.1:{port}") for port in range(1000, 2000)]
    assert json.loads(run_command(node, "members --json --on db-1000").lines[0])["result"] == ["x" * 100_000]
    rows = [*map(json.loads, run_command(node, "members --json --on db-*").lines)]
    assert len(rows) == 1000 and all("select fewer hosts" in row["problem"] for row in rows)


def test_a_read_only_client_cannot_read_other_hosts():
    node = Cluster()
    result = run_command(read_only_node(node), "status --on db-1")
    assert not result.ok and "read-only access" in result.lines[0] and not node.sent


def test_a_host_as_an_argument_gets_the_form_with_on():
    assert run_command(Cluster(), "checks db-1 w*").lines[0].endswith("use checks --on db-1 --on 'w*'")


def test_tab_completes_the_hosts():
    assert [each.text for each in complete_line(Cluster(), "status --on db-1 --on l")] == ["lb-1", "left"]


def test_only_a_command_with_on_waits_for_other_members():
    assert command_in_line("status --on=db-1").is_slow and not command_in_line("status --json").is_slow

"""Test parsing and running command lines: output, errors, comments and help."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from gossip.common.config.loader import with_values
from gossip.common.usage import command_names
from gossip.core.events import MemberAdded
from gossip.core.wire.address import Address
from gossip.features.shell.prompt import is_reported_by_command
from gossip.server.api import JoinReport
from gossip.server.commands import overview, registry
from gossip.server.commands.line_completion import complete_line
from gossip.server.commands.registry import READ_ONLY, REGISTRY, Command, CommandResult, run_command
from tests.support.fake_node import BAD, OWN, FakeNodeApi

STRANGER = (
    "127.0.0.1:5009 has never been a member.",
    "Connections are refused: the host is up, but gossipd is not running.",
)


@pytest.fixture
def fake_node() -> FakeNodeApi:
    return FakeNodeApi()


@pytest.mark.parametrize(
    ("line", "lines"),
    [
        ("", ()),
        ("# a note", ()),
        ("state 7 # for the night", ("127.0.0.1:5001 --> 7",)),
        ("state 7\t#for the night", ("127.0.0.1:5001 --> 7",)),
        ("state 7 #", ("127.0.0.1:5001 --> 7",)),
        ("?; # all", ("127.0.0.1:5001 --> 3", "128.84.213.13:5678 --> 1")),
        ("event deploy see #42", ("sent deploy to all members",)),
        ("?;", ("127.0.0.1:5001 --> 3", "128.84.213.13:5678 --> 1")),
        (" \t ", ()),
        ("!", ("127.0.0.1:5001,1630281124,3", "128.84.213.13:5678,1630281124,1")),
        ("  ! ", ("127.0.0.1:5001,1630281124,3", "128.84.213.13:5678,1630281124,1")),
        ("?", ("127.0.0.1:5001 --> 3", "128.84.213.13:5678 --> 1")),
        ("table", ("127.0.0.1:5001 --> 3", "128.84.213.13:5678 --> 1")),
        ("state", ("127.0.0.1:5001 --> 3",)),
        ("state 7", ("127.0.0.1:5001 --> 7",)),
        ("Y", ("adversarial gossip on: rubbish",)),
        ("N", ("adversarial gossip off",)),
        ("adversary", ("adversarial gossip off; help adversary lists the strategies",)),
        ("adversary on", ("adversarial gossip on: rubbish",)),
        ("adversary replay", ("adversarial gossip on: replay",)),
        ("adversary off", ("adversarial gossip off",)),
        ("block 10.0.0.2:7000", ("10.0.0.2:7000 is blocked",)),
        ("block 127.0.0.1:5009", ("127.0.0.1:5009 is already blocked",)),
        ("unblock 127.0.0.1:5009", ("127.0.0.1:5009 is off the blacklist",)),
        (
            "explain 128.84.213.13:5678",
            ("128.84.213.13:5678 is healthy.", "state 1"),
        ),
        (
            "explain 127.0.0.1:5009",
            STRANGER,
        ),
        ("explain 10.0.0.2:7000", ("10.0.0.2:7000: nothing is known about it",)),
        ("explain 5009", STRANGER),
        ("explain :5009", STRANGER),
        ("block 5678", ("128.84.213.13:5678 is blocked",)),
        ("unblock 5009", ("127.0.0.1:5009 is off the blacklist",)),
        (
            "help explain",
            (
                "explain ADDRESS  show a node's status, its cause and history",
                "  --records  show the reports received about the node, and their sources",
                "  --json     one line of JSON, for scripts",
                "  --on WORD  run it on these members instead; repeatable",
                "example: explain 127.0.0.1:5002",
            ),
        ),
        (
            "help table",
            (
                "table  list the table: ip:port --> state (same as ?)",
                "  --state DIGIT  only nodes in this state; repeatable: 0, 1, 2, 3, 4, 5, 6, 7, 8, 9",
                "  --json         one line of JSON, for scripts",
                "example: table --state 7",
            ),
        ),
        ("help +", ("+IP:PORT  same as join",)),
        ("help 7", ("0 .. 9  set this node's state",)),
        (
            "help adversary",
            (
                "adversary [on|off|NAME]  show or set the adversarial test strategy",
                "  --json   one line of JSON, for scripts",
                "  on       same as rubbish",
                "  off      be honest",
                "  rubbish  send rubbish",
                "  replay   repeat the past",
                "example: adversary on",
            ),
        ),
    ],
)
def test_command_output(fake_node: FakeNodeApi, line: str, lines: tuple[str, ...]) -> None:
    fake_node.config.change(f"hooks.accept_from={OWN.host}")  # or `event` would add a warning
    fake_node.config.live.current = with_values(fake_node.config.current, [("node.data_dir", "data")])
    assert run_command(fake_node, line) == CommandResult(lines)


@pytest.mark.parametrize(
    ("line", "error"),
    [
        (
            "1.2.3.4:5",
            "no such command: 1.2.3.4:5; type +1.2.3.4:5 to join it, or explain 1.2.3.4:5",
        ),
        ("--state 7", "no such command: --state; an option comes after a command, as in members --json"),
        ("bl", "no such command: bl; did you mean blacklist? (help lists all commands)"),
        ("jion 1.2.3.4:5", "no such command: jion; did you mean join? (help lists all commands)"),
        (
            "adversary reply",
            "no such strategy: reply; did you mean replay? (help adversary lists the strategies)",
        ),
        ("trace x", "no known node is named x: expected ip:port, such as 127.0.0.1:5001"),
        ("10", "the state is one digit, 0 to 9, not 10"),
        ("-1", "the state is one digit, 0 to 9, not -1"),
        ("٣", "the state is one digit, 0 to 9, not ٣"),
        ("state 12", "the state is one digit, 0 to 9, not 12"),
        ("state ٣", "the state is one digit, 0 to 9, not ٣"),
        ("tabel", "no such command: tabel; did you mean table? (help lists all commands)"),
        ("Table", "no such command: Table; did you mean table? (help lists all commands)"),
        ("y", "no such command: y; help lists all commands"),
        ("ls", "no such command: ls; did you mean members? (help lists all commands)"),
        ("settings", "no such command: settings; did you mean set? (help lists all commands)"),
        ("doctor", "no such command: doctor; in a terminal, type python gossipd.py doctor"),
        (r"\q", r"no such command: \q; did you mean quit? (help lists all commands)"),
        (
            "explain Ann box",
            "expected explain ADDRESS, got Ann box after explain: give one node at a time, "
            "and quote a name that contains spaces",
        ),
        ("explian x", "no such command: explian; did you mean explain? (help lists all commands)"),
        ("explain", "expected explain ADDRESS, got nothing after explain"),
        ("explain x", "no known node is named x: expected ip:port, such as 127.0.0.1:5001"),
        ("explain 5", "no known node has port 5: expected ip:port, such as 127.0.0.1:5001"),
        ("block 5001", "127.0.0.1:5001 is this node; it can't block itself"),
        ("xyzzy", "no such command: xyzzy; help lists all commands"),
        ("\x1b[2J", r"no such command: \x1b[2J; help lists all commands"),
        ("help tabel", "no such command: tabel; did you mean table? (help lists all commands)"),
        ("+foo", "no known node is named foo: expected ip:port, such as 127.0.0.1:5001"),
        ("+", "expected +IP:PORT, got nothing after +"),
        ("join", "expected join ADDRESS, got nothing after join"),
        ("join 1.2.3.4:5 6", "expected join ADDRESS, got 1.2.3.4:5 6 after join"),
        ("! x", "! takes no arguments, got x"),
        (
            "drain --json",
            "drain has no option --json; available options: none; if it is not an option, put -- before it",
        ),
        ("retire --force web-1", "retire has no option --force; available options: --tag"),
        (
            "members | grep web",
            "| works only in a terminal; in a script, put it after python gossipd.py members",
        ),
        ("history >file", "> works only in a terminal; in a script, put it after python gossipd.py history"),
        (
            "+1.2.3.4:0",
            "1.2.3.4:0 is not an address: the port is a whole number from 1 to 65535, without leading zeros",
        ),
        ("join 127.0.0.1:5001", "127.0.0.1:5001 is this node; it can't join itself"),
        ("block 127.0.0.1:5001", "127.0.0.1:5001 is this node; it can't block itself"),
        ("unblock 10.0.0.2:7000", "10.0.0.2:7000 is not on the blacklist"),
        ("adversary x\ny", "expected adversary [on|off|NAME], got x y after adversary"),
        ("adversary nope", "no such strategy: nope; help adversary lists the strategies"),
        ("x" * 5000, "the line is too long: 5000 characters, at most 4096"),
        ("x" * 100, f"no such command: {'x' * 37}...; help lists all commands"),
    ],
)
def test_bad_input_gives_a_one_line_error_with_a_hint(fake_node: FakeNodeApi, line: str, error: str) -> None:
    result = run_command(fake_node, line)
    assert (result.lines, result.ok) == ((error,), False)
    assert fake_node.own.state == 3
    assert fake_node.strategy is None


@pytest.mark.parametrize(
    ("line", "is_misuse"),
    [
        ("tabel", True),
        ("10", True),
        ("explain x", True),
        ("members --sort", True),
        ("quit --json", True),
        ("x" * 5000, True),
        ("join 127.0.0.1:5001", False),
        ("join 10.0.0.2:7000", False),
        ("unblock 10.0.0.2:7000", False),
        ("detach", False),
    ],
)
def test_usage_errors_are_distinguished_from_refusals(
    fake_node: FakeNodeApi, line: str, is_misuse: bool
) -> None:
    result = run_command(fake_node, line)
    assert (result.ok, result.is_usage_error) == (False, is_misuse)


@pytest.mark.parametrize(
    "line", ["+10.0.0.2:7000", "+ 10.0.0.2:7000", " +10.0.0.2:7000 ", "join 10.0.0.2:7000"]
)
def test_join_reports_its_outcome(fake_node: FakeNodeApi, line: str) -> None:
    found = Address("10.0.0.2", 7000)
    assert run_command(fake_node, line) == CommandResult(("10.0.0.2:7000 failed: refused",), ok=False)
    fake_node.reports[found] = JoinReport(str(found), None, 4, 2)
    assert run_command(fake_node, line) == CommandResult(("10.0.0.2:7000 --> 4: a member",))


@pytest.mark.parametrize(
    ("line", "reports"),
    [
        ("+10.0.0.2:7000", True),
        (" + 10.0.0.2:7000\n", True),
        ("join --json 10.0.0.2:7000", True),
        ("+", False),
        ("join 1.2.3.4:5", False),
        ("block 10.0.0.2:7000", False),
        ("", False),
    ],
)
def test_join_suppresses_notices_about_its_target(line: str, reports: bool) -> None:
    for name in ("", "web-2"):
        event = MemberAdded(Address("10.0.0.2", 7000), 1, 1, "first-hand", name)
        notices = overview.notice_for_event(FakeNodeApi(), event)
        assert notices is not None and is_reported_by_command(notices, line, "web-1") is reports


def test_change_commands_reach_the_node(fake_node: FakeNodeApi) -> None:
    run_command(fake_node, "Y")
    assert fake_node.strategy == "rubbish"
    run_command(fake_node, "adversary replay")
    assert fake_node.strategy == "replay"
    run_command(fake_node, "N")
    assert fake_node.strategy is None
    fake_node.adversary_refusal = "a loopback address"
    assert run_command(fake_node, "Y") == CommandResult(("refused: expected a loopback address",), ok=False)
    assert fake_node.strategy is None
    assert run_command(fake_node, "N").ok
    run_command(fake_node, "4")
    assert fake_node.own.state == 4


def test_ambiguous_port_is_rejected(fake_node: FakeNodeApi) -> None:
    other = Address("10.0.0.2", OWN.port)
    run_command(fake_node, f"block {other}")
    result = run_command(fake_node, f"explain {OWN.port}")
    assert result.lines == (f"2 nodes have port {OWN.port}: expected one of {OWN}, {other}",)
    assert result.is_usage_error


@pytest.mark.parametrize("line", ["quit", "exit"])
def test_quit_stops_the_node(fake_node: FakeNodeApi, line: str) -> None:
    assert run_command(fake_node, line) == CommandResult(stop=True)
    assert fake_node.is_stopped


@pytest.mark.parametrize(
    ("line", "kept"),
    [
        ("tags note='a # b' # c", "tags note='a # b'"),
        ('set log.sinks ["a # b"] #c', 'set log.sinks ["a # b"]'),
        ("drain don't touch # until May", "drain don't touch"),
        ("event fixed #42 # at last", "event fixed #42"),
        ("members a#b", "members a#b"),
        ("+10.0.0.5:5001 # the new one", "+10.0.0.5:5001"),
        ("#!/bin/sh", ""),
        ("   # members", ""),
    ],
)
def test_comments_are_stripped_but_a_hash_in_free_text_is_kept(line: str, kept: str) -> None:
    assert registry.strip_comment(line) == kept


@pytest.mark.parametrize(("line", "digit"), [("0", 0), (" 9\r\n", 9), ("7 # by mistake", 7)])
def test_digit_sets_the_state_and_hints_how_to_undo_it(fake_node: FakeNodeApi, line: str, digit: int) -> None:
    hint = "the new state is visible to all members; type 3 to undo"
    assert run_command(fake_node, line) == CommandResult((f"127.0.0.1:5001 --> {digit}",), hint=hint)
    assert run_command(fake_node, line) == CommandResult((f"127.0.0.1:5001 --> {digit}",))


def test_comments_are_not_stripped_from_a_word_list(fake_node: FakeNodeApi) -> None:
    run_command(fake_node, ["tags", "note=#", "x=a # b"])
    assert run_command(fake_node, "tags").lines == ("note=# x='a # b'",)


def test_members_and_blacklist_are_aligned(fake_node: FakeNodeApi) -> None:
    assert run_command(fake_node, "members").lines == (
        "address             state  health",
        "127.0.0.1:5001      3      healthy",
        "128.84.213.13:5678  1      healthy",
    )
    assert (
        run_command(fake_node, "blacklist").lines[1] == "127.0.0.1:5009  dead: refused  1m05s  7s          2"
    )


def test_help_lists_every_command_once_and_the_first_page_fits_a_small_terminal(
    fake_node: FakeNodeApi,
) -> None:
    first, second = run_command(fake_node, "help").lines, run_command(fake_node, "help more").lines
    assert first[-1] == "see also help more; help COMMAND explains one; Tab completes; Ctrl-R searches"
    assert len(first) <= 24 - 3  # what was typed, the prompt, and the toolbar
    assert max(map(len, first + second)) < 80
    lines = [*first[:-1], *second[:-1]]
    groups = ["show:", "change:", "shell:"]
    assert [line for line in lines if not line.startswith("  ")] == [
        *groups,
        *groups,
        "one character:",
    ]
    usages = [line.strip().split("  ")[0] for line in lines if line.startswith("  ")]
    assert sorted(usages) == sorted({found.usage for found in REGISTRY.values()})
    assert [usage.split()[0] for usage in usages[:4]] == ["members", "status", "services", "checks"]
    assert usages[-5:] == ["!", "?", "+IP:PORT", "0 .. 9", "Y, N"]


def test_a_new_command_is_one_function(fake_node: FakeNodeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registry, "REGISTRY", dict(REGISTRY))

    @registry.command("hello", "greet")
    def _hello(fake_node: object, args: list[str]) -> CommandResult:
        return CommandResult(("hello",))

    assert run_command(fake_node, "hello") == CommandResult(("hello",))
    assert "hello" in [line.split()[0] for line in run_command(fake_node, "help").lines]
    with pytest.raises(ValueError, match="registered twice"):
        registry.register_command(Command("hello", "hello", "again", _hello))


OPTIONS = sorted({f"--{option.name}" for found in REGISTRY.values() for option in found.options})
_WORDS = st.sampled_from(
    [*REGISTRY, *OPTIONS, "1.2.3.4:5", str(OWN), str(BAD), "[::1]:7", "on", " ", "\n", "\x1b[m"]
)
_LINES = st.one_of(st.text(), st.lists(st.one_of(_WORDS, st.text(max_size=9))).map(" ".join))


@example("event \x1b")
@given(_LINES)
def test_any_text_gives_printable_lines(line: str) -> None:
    result = run_command(FakeNodeApi(), line)
    assert all(shown.isprintable() for shown in result.lines)
    assert result.ok or len(result.lines) == 1


@pytest.mark.parametrize("line", ["members --help", "members -h"])
def test_help_option_describes_the_command(fake_node: FakeNodeApi, line: str) -> None:
    assert run_command(fake_node, line) == run_command(fake_node, "help members")
    run_command(fake_node, "ask df -h")
    assert fake_node.sent[0][:2] == ("df", "-h")


@given(_LINES)
def test_any_text_can_be_completed(text: str) -> None:
    for candidate in complete_line(FakeNodeApi(), text):
        assert 0 <= candidate.replaces <= len(text)


def test_import_error_fails_only_that_command(
    fake_node: FakeNodeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    def strategies() -> None:
        raise ImportError("cannot import name 'Scene'")

    monkeypatch.setattr(fake_node, "strategies", strategies)
    monkeypatch.setattr(fake_node, "set_adversary", lambda _: strategies())
    outcome = run_command(fake_node, "adversary forge")
    assert not outcome.ok and "restart this node" in outcome.lines[0]


def test_a_command_reads_no_members_unless_it_needs_them(monkeypatch: pytest.MonkeyPatch) -> None:
    fake_node = FakeNodeApi()
    monkeypatch.setattr(fake_node, "members", lambda: pytest.fail("there may be 10,000"))
    assert run_command(fake_node, "state 7").ok


def test_the_lists_in_command_names_match_the_declarations() -> None:
    specs = REGISTRY.values()
    assert {*command_names.READ_ONLY_COMMANDS} == {each.name for each in specs if each.group == READ_ONLY}
    assert {*command_names.OTHER_COMMANDS} == {each.name for each in specs if each.group != READ_ONLY}
    assert {*command_names.FREE_TEXT_COMMANDS} == {each.name for each in specs if each.has_free_text}
    assert {*command_names.LIVE_COMMANDS} == {each.name for each in specs if each.is_live}


def test_a_plus_needs_no_space_in_a_list_of_words_either():
    result = run_command(FakeNodeApi(), ["+1.2.3.4:0", "--json"])
    assert result == run_command(FakeNodeApi(), "+1.2.3.4:0 --json")
    assert "no such command" not in result.lines[0]

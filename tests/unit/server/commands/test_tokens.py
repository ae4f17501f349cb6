"""One reading of a line, for execution, redirection and completion."""

import pytest

from gossip.server.commands.line_completion import complete_line
from gossip.server.commands.registry import parse_line, run_command
from tests.support.fake_node import FakeNodeApi

REDIRECTABLE = [
    *("members role=web", "help members", "ask load", "ask load --tag role=web --json", "ask say a --json"),
    *("set", "set tags.role", "set tags.role --json", "set --json tags.role", "set\ttags.role"),
    *("set --changed --json", "set tags.role=db", "set tags.role db --json", "tags --json", "state"),
    "members 'a | b'",
]


@pytest.mark.parametrize("command", REDIRECTABLE)
@pytest.mark.parametrize("gap", ["", " "])
@pytest.mark.parametrize("operator", ["|", ">", ">>"])
def test_a_redirection_is_never_an_argument(command, gap, operator):
    target = "sort '#' > a" if operator == "|" else "'# > a'"
    line = f"{command}{gap}{operator}{gap}{target} # a comment"
    parsed = parse_line(line)
    assert (parsed.command, parsed.operator, parsed.target) == (command + gap, operator, target)
    assert (parsed.words, parsed.problem) == (parse_line(command).words, "")
    node = FakeNodeApi()
    assert "works only in a terminal" in run_command(node, line).lines[0]
    assert not node.config.current.tags and not node.sent


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("event note a | b", ["note", "a", "|", "b"]),
        ("event a>b", ["a>b"]),
        ("ask say a > b", ["say", "a", ">", "b"]),
        ("ask say --json -- a | b", ["say", "--json", "--", "a", "|", "b"]),
        ("drain don't | it's hot", ["don't", "|", "it's", "hot"]),
        ("drain '> 90%'", ["> 90%"]),
        ("tags a=b|c d='e > f'", ["a=b|c", "d=e > f"]),
        ("set tags.a b|c", ["tags.a", "b|c"]),
        (r'set tags.a "b  \" | --json"', ["tags.a", r'"b  \" | --json"']),
        ('set hooks.run ["a --b | c", "d"]', ["hooks.run", '["a --b | c",', '"d"]']),
        ("set notify.urls exec:a | b", ["notify.urls", "exec:a", "|", "b"]),
    ],
)
def test_an_operator_is_literal_in_text_and_in_quotes(line, words):
    parsed = parse_line(line)
    assert (parsed.words[1:], parsed.operator) == (words, "")


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("set tags.role db | cat", "| in a value needs quotes"),
        ("set tags.role = db > file", "> in a value needs quotes"),
        ("set tags.role |", "expected a program after |"),
        ("members >> # later", "expected a file after >>"),
        ("drain | cat", "the output of drain can't be piped or redirected; to use | as text, quote it"),
        ("event deploy v1 --tag role=web > file", "the output of event can't"),
        ("stop | cat", "the output of stop can't"),
    ],
)
def test_an_unclear_operator_is_refused(line, error):
    node = FakeNodeApi()
    result = run_command(node, line)
    assert result.is_usage_error and result.lines[0].startswith(error)
    assert not (node.config.current.tags or node.sent or node.is_stopped)


@pytest.mark.parametrize(
    ("text", "completed"),
    [
        ("set log.level=deb", ["set log.level=debug"]),
        ("set log.level = deb", ["set log.level = debug"]),
        ("set log.level =deb", ["set log.level =debug"]),
        ("set gossip.trust=", ["set gossip.trust=verify", "set gossip.trust=hearsay"]),
        ("members --sort=ag", ["members --sort=age"]),
        ("members --tag=role=d", ["members --tag=role=db"]),
        ("members --tag=disk=v", ["members '--tag=disk=very slow'"]),
        ("ask load --to=56", ["ask load --to=128.84.213.13:5678"]),
        ("set streams.dialled=", []),
        ("members --json=", []),
        ("members | ", []),
        ("members # ", []),
    ],
)
def test_values_are_completed_after_an_equals_sign(text, completed):
    node = FakeNodeApi()
    node.set_tags({"role": "db", "disk": "very slow"})
    assert [text[: len(text) - each.replaces] + each.text for each in complete_line(node, text)] == completed

"""A word with a dash is an option, unless it is a number or part of a command's text."""

import pytest

from gossip.server.commands.registry import REGISTRY, run_command
from tests.support.fake_node import FakeNodeApi


@pytest.mark.parametrize("option", ["-c other.toml", "-status=alive", "-x", "\u2014force", "--nonsense"])
def test_an_unknown_option_is_a_usage_error_in_every_command(option):
    node = FakeNodeApi()
    assert [name for name in REGISTRY if not run_command(node, f"{name} {option}").is_usage_error] == []
    assert node.drained is None and not node.sent


@pytest.mark.parametrize(
    "line",
    ["members web -x", "drain new disk -c other.toml", "event go -c b.toml", "set node.name a -c b.toml"],
)
def test_an_option_after_an_argument_is_refused_too(line):
    result = run_command(FakeNodeApi(), line)
    assert result.is_usage_error and "put -- before it" in result.lines[0]


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("-- -c a.toml", "-c a.toml"),
        ("-1 disk", "-1 disk"),
        ("fsck -y", "fsck -y"),
        ("'-a b'", "-a b"),
        ("- a", "- a"),
    ],
)
def test_a_reason_may_have_dashes(words, reason):
    node = FakeNodeApi()
    run_command(node, f"drain {words}")
    assert node.drained == reason


def test_a_text_or_value_may_begin_with_a_dash():
    node = FakeNodeApi()
    for line in ("event df -h", "set tags.offset -x", "set notify.urls exec:true -c a.toml"):
        assert run_command(node, line).ok
    assert node.sent == [("df", "-h", {})] and node.config.current.tags == {"offset": "-x"}

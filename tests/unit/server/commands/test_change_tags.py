"""The command `tags`."""

import json

import pytest

from gossip.core.events import SettingChanged
from gossip.features.shell.prompt import is_reported_by_command
from gossip.server.commands import overview
from gossip.server.commands.line_completion import complete_line
from gossip.server.commands.registry import run_command
from tests.support.fake_node import FakeNodeApi


def test_tags_are_set_removed_and_shown() -> None:
    fake_node = FakeNodeApi()
    assert run_command(fake_node, "tags").lines == ("this node has no tags; tags role=db sets one",)
    assert run_command(fake_node, "tags zone=eu role=db").lines == ("role=db zone=eu",)
    assert run_command(fake_node, "tags zone= note=a=b").lines == ("note=a=b role=db",)
    assert json.loads(run_command(fake_node, "tags --json").lines[0]) == {
        "tags": {"role": "db", "note": "a=b"}
    }
    notices = overview.notice_for_event(fake_node, SettingChanged("tags.role", "a", "b"))
    assert notices == "tags.role: a -> b" and is_reported_by_command(notices, "tags role=b", "web-1")


@pytest.mark.parametrize(
    ("line", "error", "is_misuse"),
    [
        ("tags role", "expected KEY=VALUE, or KEY= to remove a tag; got role", True),
        ("tags zone=eu =x", "expected KEY=VALUE, or KEY= to remove a tag; got =x", True),
        (f"tags big={'x' * 501}", "expected at most 512 bytes for all tags, not 513", False),
    ],
)
def test_tags_that_no_record_can_carry_change_nothing(line: str, error: str, is_misuse: bool) -> None:
    fake_node = FakeNodeApi()
    fake_node.own_tags = {"role": "db"}
    result = run_command(fake_node, line)
    assert (result.lines, result.ok, result.is_usage_error) == ((error,), False, is_misuse)
    assert fake_node.own_tags == {"role": "db"}


def test_words_in_quotes_may_have_spaces() -> None:
    fake_node = FakeNodeApi()
    assert run_command(fake_node, """tags 'rack=a b' note="it's" x='""").lines == (
        "note=it's rack='a b' x='",
    )
    assert run_command(fake_node, """event say don't 'two  words' --tag rack='a b'""").ok
    assert fake_node.sent == [("say", "don't two  words", {"rack": "a b"})]
    assert "a b" in run_command(fake_node, "members --tag 'rack=a b'").lines[1]


@pytest.mark.parametrize(
    ("tag", "says"),
    [
        ("role=db", None),
        ("zone=", None),
        ("role=", "no member has role="),
        ("role=d*", "not sent: event carries only one exact value for each tag; run it with --tag role=db"),
        (
            "role",
            "expected KEY=VALUE or KEY!=VALUE, such as role=web, "
            "or KEY= for members without that tag; got role",
        ),
    ],
)
def test_a_tag_means_the_same_everywhere(tag: str, says: str | None) -> None:
    fake_node = FakeNodeApi()
    fake_node.own_tags = {"role": "db"}
    fake_node.members = lambda: [FakeNodeApi.members(fake_node)[0]]
    result = run_command(fake_node, f"event deploy --tag {tag}")
    assert result.ok is (says is None)
    assert says is None or result.lines == (says,)
    if not tag.endswith("*"):  # which stands for any text there
        listed = run_command(fake_node, f"members --alive --tag {tag}")
        assert listed.is_usage_error is result.is_usage_error
        assert ("no member matches" in listed.lines) is (not result.ok and not result.is_usage_error)


def test_existing_tags_are_completed() -> None:
    fake_node = FakeNodeApi()
    fake_node.own_tags = {"role": "db", "zone": "eu"}
    assert [suggestion.text for suggestion in complete_line(fake_node, "tags ")] == ["role=db", "zone=eu"]
    assert [suggestion.text for suggestion in complete_line(fake_node, "tags role=web z")] == ["zone=eu"]
    assert [suggestion.text for suggestion in complete_line(fake_node, "event deploy --tag r")] == ["role=db"]
    assert "role=db" in [suggestion.text for suggestion in complete_line(fake_node, "members --tag ")]

"""The warning about shell operators in commands that run without a shell."""

import shlex
import subprocess

import pytest

from gossip.common.config.lint import find_setting_warnings
from gossip.common.config.loader import load_settings
from gossip.common.config.shell_operators import (
    find_shell_operator_warning,
    find_shell_operator_warning_in_words,
)


def warnings_for(*assignments):
    return list(find_setting_warnings(load_settings("/dev/null", assignments)))


@pytest.mark.parametrize(
    ("command", "operator", "output"),
    [
        ("echo a && echo b", "&&", "a\nb\n"),
        ("true&&echo b", "&&", "b\n"),
        ("false || echo 'a  b'", "||", "a  b\n"),
        ("""echo '$a' "b"|cat""", "|", "$a b\n"),
        ("echo a; echo b", ";", "a\nb\n"),
        ("echo a >/dev/null 2>&1", ">", ""),
        ("cat < /dev/null", "<", ""),
        ("echo a &", "&", "a\n"),
        ("echo $(echo a)", "$(", "a\n"),
        ("echo a ${UNSET_IN_TEST}", "$", "a\n"),
        ("echo `echo a`", "`", "a\n"),
        ("echo h/x=1&b=2 | cat", "|", "h/x=1&b=2\n"),
        ("sh -c 'echo a' && echo b", "&&", "a\nb\n"),
    ],
)
def test_the_suggested_form_does_what_was_meant(command, operator, output):
    warning = find_shell_operator_warning(command, is_public=True)
    assert warning.startswith(f"{operator} is passed")
    suggested = warning.partition("write: ")[2]
    assert find_shell_operator_warning(suggested) == ""
    assert subprocess.run(shlex.split(suggested), capture_output=True, text=True).stdout == output


@pytest.mark.parametrize(
    "command",
    [
        "sh -c 'a && b'",
        'sh -c "a \\" | b"',
        "grep -E 'a|b' \"it's; fine\"",
        r"find . -exec true {} \;",
        "curl http://h/?a=1&b=2",
    ],
)
def test_quoted_operators_cause_no_warning(command):
    assert find_shell_operator_warning(command) == ""


@pytest.mark.parametrize(
    ("assignment", "where", "form"),
    [
        ("checks.db=exec:a | b", "checks.db", "exec:sh -c 'YOUR COMMAND'"),
        ("checks.db.run=EXEC:a | b", "checks.db", "exec:sh -c 'YOUR COMMAND'"),
        ("hooks.run=true,user,query:x=a | b", "hooks.run, item 2", "user,query:x=sh -c 'YOUR COMMAND'"),
        ("notify.urls=exec:cat >> /x", "notify.urls, item 1", "exec:sh -c 'YOUR COMMAND'"),
    ],
)
def test_every_setting_that_names_a_program_is_checked(assignment, where, form):
    (warning,) = warnings_for(assignment)
    assert warning.startswith(f"{where}: ") and warning.endswith(f"write: {form}")


def test_urls_are_not_commands():
    assert warnings_for("checks.web=http://h/a;b|c", "notify.urls=https://h/a;b") == []


@pytest.mark.parametrize(
    "assignment",
    [
        "checks.db=exec:mysql -phunter2 | b",
        "checks.db=exec:redis-cli -a hunter2 ping | grep PONG",
        "hooks.run=curl https://me:hunter2@h/ && b",
        "hooks.run=a --token hunter2 && b",
        "notify.urls=exec:curl https://ntfy.sh/hunter2 > /dev/null",
    ],
)
def test_a_command_with_a_secret_is_not_repeated(assignment):
    (warning,) = warnings_for(assignment)
    assert "hunter2" not in warning and warning.endswith("sh -c 'YOUR COMMAND'")


def test_in_a_split_command_only_whole_words_are_operators():
    warning = find_shell_operator_warning_in_words(["echo", "a b", "&&", "make", ">/dev/null"])
    assert warning.endswith("""sh -c "echo 'a b' && make >/dev/null\"""")
    assert find_shell_operator_warning_in_words(["sh", "-c", "a && b"]) == ""
    assert find_shell_operator_warning_in_words(["find", "-exec", "true", "{}", ";"]) == ""

"""Refusals and hints for shell syntax in commands that run without a shell."""

import shlex
import subprocess
from functools import partial

import pytest

from gossip.common.config.lint import find_command_hints
from gossip.common.config.loader import ConfigError, load_settings
from gossip.common.config.shell_operators import check_split_command, find_shell_hint, split_command
from gossip.ops.deploy import roll_options
from gossip.ops.follow import command as follow_command


def hints_for(*assignments):
    return list(find_command_hints(load_settings("/dev/null", assignments)))


def refusal_of(command):
    with pytest.raises(ValueError, match="needs a shell") as refused:
        split_command(command, is_public=True)
    return str(refused.value)


def error_for(assignment):
    with pytest.raises(ConfigError) as refused:
        load_settings("/dev/null", [assignment])
    return str(refused.value)


@pytest.mark.parametrize(
    ("command", "operator", "output"),
    [
        ("echo a && echo b", "&&", "a\nb\n"),
        ("true &&echo b", "&&", "b\n"),
        ("false || echo 'a  b'", "||", "a  b\n"),
        ("""echo '$a' "b" |cat""", "|", "$a b\n"),
        ("echo a; echo b", ";", "a\nb\n"),
        ("echo a >/dev/null 2>&1", ">", ""),
        ("cat < /dev/null", "<", ""),
        ("echo a &", "&", "a\n"),
        ("echo $(echo a)", "$(", "a\n"),
        ("echo a ${UNSET_IN_TEST}", "$", "a\n"),
        ("echo `echo a`", "`", "a\n"),
        ("echo h/x=1&b=2 | cat", "|", "h/x=1&b=2\n"),
        ("echo h/stats;csv?json&full 2>&1 | cat", "2>", "h/stats;csv?json&full\n"),
        ("echo 'a&b' \"$(echo c)\"", "$(", "a&b c\n"),
        ("sh -c 'echo a' && echo b", "&&", "a\nb\n"),
    ],
)
def test_the_suggested_form_does_what_was_meant(command, operator, output):
    error = refusal_of(command)
    assert error.startswith(f"{operator} needs")
    suggested = split_command(error.partition("command as: ")[2])
    assert subprocess.run(suggested, capture_output=True, text=True).stdout == output


@pytest.mark.parametrize(
    "command",
    [
        "pgrep shop | wc -l",
        "a &>/dev/null",
        "a 10>>log",
        "a ;b",
        "a 'b'; c",
        "a;\nb",
        "a \\\n&& b",
        "$CHECK --all",
        "$HOME/bin/check $HOME/x",
        'test -n "`pgrep shop`"',
        # No program is an exception.
        "sh -c ${CHECK}",
        "ssh db-1 pg_isready && true",
        "cut -d ; -f 1 /etc/x",
        "find . -exec a {} ; -print",
    ],
)
def test_a_word_that_begins_with_shell_syntax_or_ends_a_command_is_refused(command):
    assert "sh -c " in refusal_of(command)


@pytest.mark.parametrize(
    ("command", "syntax"),
    [
        ("curl http://127.0.0.1:8404/stats;csv", ";"),
        ("curl localhost/status?json&full", "&"),
        ("check_http -r ok|ready", "|"),
        ("true x&&false", "&"),
        ("echo a>b", ">"),
        ("mysql -e status;", ";"),
        ("find /x -exec true {} ;", ";"),
        ("mysqladmin -p$PASSWORD ping", "$"),
        ('mosquitto_sub -t "$SYS/broker/uptime"', "$"),
        ("logger \"it's $(hostname), isn't it\"", "$"),
        ('logger "on `hostname`"', "`"),
        ("logger $1", "$"),
        ("test ! -e ~/maintenance", "~"),
        ("test ! -e /var/spool/*.failed", "*"),
        ("test ! -e /var/spool/job-?.failed", "?"),
        ("test ! -e /var/crash/core.[0-9]", "["),
        ("test ! -e /run/{a,b}", "{"),
        ("disk-ok # the root", "#"),
        ("disk-ok\nshop-ok", "a second line"),
        ("\n  /bin/disk-ok --all\n  /bin/shop-ok\n", "a second line"),
    ],
)
def test_other_shell_syntax_is_passed_on_with_a_hint(command, syntax):
    assert split_command(command) == shlex.split(command)
    assert find_shell_hint(command).startswith(f"{syntax} has no special meaning")


@pytest.mark.parametrize(
    "command",
    [
        "sh -c 'a && b $c\nd'",
        'sh -c "a \\" | b; c \\$d"',
        "grep -E 'a|b' \"it's; fine\" \"end$\" end$ '$(a)'",
        r"find . -exec true {} \; -print",
        "curl http://[::1]/?a=1",
        "check_http -u /health?full=1 -s '</html>'",
        "[ -e /run/shop ]",
        "${HOME}/bin/check a#b a~b",
        ' "$HOME/my checks/disk"',
        "~/bin/check",
        "check_http -H a\n  -u /health\n-w 5\n",
    ],
)
def test_text_is_accepted_without_a_hint(command):
    assert split_command(command) == shlex.split(command)
    assert find_shell_hint(command) == ""


def test_a_backslash_continues_a_line():
    assert split_command("a -x \\\nb 'c\\\n'") == ["a", "-x", "b", "c\\\n"]
    assert find_shell_hint("a -x \\\nb") == ""


@pytest.mark.parametrize(
    ("assignment", "key"),
    [
        ("checks.db=exec:mysql -phunter2 | b", "checks.db"),
        ("checks.db.run=EXEC:redis-cli -a hunter2 ping | grep PONG", "checks.db"),
        ("checks.db={run='exec:a hunter2 && b'}", "checks.db"),
        ("hooks.run=true,user,query:x=curl https://me:hunter2@h/ && b", "hooks.run"),
        ("notify.urls=exec:curl https://ntfy.sh/hunter2 > /dev/null", "notify.urls"),
    ],
)
def test_every_setting_refuses_such_a_command_without_repeating_it(assignment, key):
    error = error_for(assignment)
    assert key in error and "sh -c 'YOUR COMMAND'" in error and "hunter2" not in error


@pytest.mark.parametrize(
    ("assignment", "key"),
    [
        ("checks.db=exec:mysql -phunter2&x", "checks.db"),
        ("checks.db.run=EXEC:mysql -phunter2&x", "checks.db"),
        ("hooks.run=user,query:x=mysql -phunter2&x", "hooks.run"),
        ("notify.urls=exec:mysql https://ntfy.sh/hunter2?a&b", "notify.urls"),
    ],
)
def test_a_hint_names_the_setting_and_the_program_but_no_argument(assignment, key):
    (hint,) = hints_for(assignment)
    assert hint.startswith(key) and "mysql" in hint and "sh -c 'YOUR COMMAND'" in hint
    assert "hunter2" not in hint


@pytest.mark.parametrize("option", ["--exec", "--validate"])
def test_follow_prints_the_hint(option, capsys):
    follow_command._parse_arguments(["--template=x", "--output=x", f"{option}=true hunter2&&false"])
    hint = capsys.readouterr().err
    assert f"warning: argument {option}: & has no" in hint and "hunter2" not in hint


@pytest.mark.parametrize("hook", ["*=true a=1", "query:a&b=$HOME/bin/x", "user = ~/bin/x"])
def test_the_events_of_a_hook_are_no_part_of_its_command(hook):
    assert hints_for(f"hooks.run={hook}") == []


def test_urls_are_not_commands():
    assert hints_for("checks.web=http://h/a;b|c", "notify.urls=https://h/a;b") == []


@pytest.mark.parametrize(
    ("parse", "arguments"),
    [
        (follow_command._parse_arguments, ["--template=x", "--output=x", "--exec=true && false"]),
        (follow_command._parse_arguments, ["--template=x", "--output=x", "--validate=true && false"]),
        (
            partial(roll_options.parse_arguments, roll_options.build_parser()),
            ["role=web", "--", "true", "&&", "false"],
        ),
    ],
)
def test_every_option_refuses_such_a_command(parse, arguments, capsys):
    with pytest.raises(SystemExit):
        parse(arguments)
    assert "sh -c 'true && false'" in capsys.readouterr().err


def test_in_a_split_command_only_whole_words_are_operators():
    with pytest.raises(ValueError, match=r"""sh -c "echo 'a b' && make >/dev/null"$"""):
        check_split_command(["echo", "a b", "&&", "make", ">/dev/null"])
    check_split_command(["sh", "-c", "a && b"])
    check_split_command(["find", "-exec", "true", "{}", ";"])
    check_split_command(["echo", "flush logs;", "shop", "<h1>soon</h1>", "$HOME", "$(a)", "|a", "a\nb"])
    with pytest.raises(ValueError, match=r"sh -c 'a ; b'$"):
        check_split_command(["a", ";", "b"])

"""The refusal of shell syntax in commands that run without a shell."""

import shlex
import subprocess
from functools import partial

import pytest

from gossip.common.config.lint import find_setting_warnings
from gossip.common.config.loader import ConfigError, load_settings
from gossip.common.config.shell_operators import check_split_command, split_command
from gossip.ops.deploy import roll_options
from gossip.ops.follow import command as follow_command


def warnings_for(*assignments):
    return list(find_setting_warnings(load_settings("/dev/null", assignments)))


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
    error = refusal_of(command)
    assert error.startswith(f"{operator} needs")
    suggested = split_command(error.partition("command as: ")[2])
    assert subprocess.run(suggested, capture_output=True, text=True).stdout == output


@pytest.mark.parametrize(
    "command",
    [
        "ps aux|grep shop",
        "pgrep shop | wc -l",
        "curl http://h/?a=1&&b",
        "curl http://h/;b",
        "curl http://$HOST/",
        "mysqladmin -p$PASSWORD ping",
        'test -n "$(pgrep shop)"',
        'logger "host $GOSSIPD_MEMBER_NAME failed"',
        "test ! -e ~/maintenance",
        "test ! -e /var/spool/shop/*.failed",
        "disk-ok\nshop-ok",
        "\n  /bin/disk-ok --all\n  /bin/shop-ok\n",
        "sh -c a; b",
        "find . -exec a {} ; ; b",
        "systemctl is-active ssh && b",
        "touch /var/lib/gossipd/dead-$GOSSIPD_MEMBER_NAME",
        'curl -H "Authorization: Bearer ${TOKEN}" http://h/',
        'curl "http://127.0.0.1:$PORT/health"',
        'bash notify.sh "$GOSSIPD_MEMBER_NAME"',
        "pgrep -c nginx|grep -qx 4",
        "pgrep nginx|/usr/bin/wc -l",
        'ping -c1 "$IP"',
    ],
)
def test_other_commands_that_would_not_do_what_they_say_are_refused(command):
    assert "sh -c " in refusal_of(command)


@pytest.mark.parametrize(
    "command",
    [
        "sh -c 'a && b'",
        'sh -c "a \\" | b"',
        'bash -ec "$CHECK && b"',
        "sh -c ${CHECK}",
        "grep -E 'a|b' \"it's; fine\"",
        r"find . -exec true {} \;",
        "find /x -name *.pid -exec true {} ;",
        "curl http://h/?a=1&b=2",
        "curl http://h/?verbose&$top=5&full",
        "curl http://h/odata/$metadata;v=1",
        "curl -d a=1&b=2 http://h/",
        "pgrep -f nginx|apache2",
        "pgrep -f nginx|apache2 -u www-data",
        'check_by_ssh --command="ls $HOME/x"',
        'perl -e "exit $ARGV[0]" 0',
        "cut -d ; -f 1 /etc/x",
        "ssh -i ~/key db-1 pg_isready && test -e $HOME/up",
        "${HOME}/bin/check pa$word #ops",
        'awk "{exit $NF}" /etc/x',
        'awk "$NF > 90 {exit 1}" /etc/x',
        "check_http -H a\n  /health\n-w 5",
        "sh -c 'a\nb'",
    ],
)
def test_a_command_that_works_without_a_shell_is_accepted(command):
    assert split_command(command) == shlex.split(command)


def test_a_backslash_continues_a_line():
    assert split_command("a -x \\\nb 'c\\\n'") == ["a", "-x", "b", "c\\\n"]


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


def test_urls_are_not_commands():
    assert warnings_for("checks.web=http://h/a;b|c", "notify.urls=https://h/a;b") == []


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

"""Test the commands `set` and `reload`: output, completion and errors."""

import json

import pytest

from gossip.common.config.loader import ConfigError, with_values
from gossip.core.events import MemberHealthy, SettingChanged, StateChanged
from gossip.core.settings import HookSettings, Settings
from gossip.core.wire.address import Address
from gossip.features.shell.prompt import is_reported_by_command
from gossip.server.commands import overview
from gossip.server.commands.line_completion import complete_line
from gossip.server.commands.registry import REGISTRY, run_command
from gossip.server.reload import ConfigReloader
from tests.support.config_helpers import KEYS
from tests.support.fake_node import PEER, FakeNodeApi


@pytest.fixture
def fake_node() -> FakeNodeApi:
    return FakeNodeApi()


def stub_reloads(fake_node: FakeNodeApi, *found: Settings | str) -> FakeNodeApi:
    """Make each reload return the next of these settings. A string stands for an error message."""
    left = list(found)

    def reread() -> Settings:
        each = left.pop(0)
        if isinstance(each, str):
            raise ConfigError(each)
        return each

    fake_node.config = ConfigReloader(Settings(), reread, fake_node.status, fake_node.config._log)
    fake_node.config.subscribe(fake_node.applied_settings.append)
    return fake_node


def test_set_lists_every_setting_and_marks_what_is_changed_and_what_needs_a_restart(
    fake_node: FakeNodeApi,
) -> None:
    run_command(fake_node, "set gossip.interval_s 1.5")
    header, *rows = run_command(fake_node, "set").lines
    assert header.split() == ["setting", "value", "default", "needs", "source"]
    assert [row.split()[0] for row in rows] == KEYS
    assert max(map(len, rows)) < 80  # a terminal has that many columns, and may leave the last one empty
    by_key = {row.split()[0]: row.split()[1:] for row in rows}
    assert by_key["gossip.interval_s"] == ["1.5", "3.0", "`set`"]
    assert by_key["streams.dialled"] == ["4"]
    assert by_key["node.listen"] == ["127.0.0.1:5001", "restart"]
    assert by_key["node.join"] == ["[]"]
    assert [row.split()[0] for row in run_command(fake_node, "set gossip").lines[1:]] == [
        key for key in KEYS if key.startswith("gossip.")
    ]


def test_set_changed_lists_only_non_default_settings(fake_node: FakeNodeApi) -> None:
    assert run_command(fake_node, "set --changed").lines == ("all settings have their defaults",)
    run_command(fake_node, "set pull.max_new_lines=99")
    assert [line.split() for line in run_command(fake_node, "set --changed").lines[1:]] == [
        ["pull.max_new_lines", "99", "256", "`set`"]
    ]
    assert json.loads(run_command(fake_node, "set --changed --json").lines[0]) == [
        {
            "setting": "pull.max_new_lines",
            "value": 99,
            "default": 256,
            "allowed": "a whole number from 1 to 1000000",
            "choices": None,
            "needs_restart": False,
            "source": "`set`",
        }
    ]


@pytest.mark.parametrize(
    ("line", "lines"),
    [
        (
            "set gossip.interval_s",
            (
                "gossip.interval_s is 3.0, the default",
                "allowed: a number from 0.02 to 3600",
                "a change takes effect immediately",
            ),
        ),
        (
            "set node.state",
            (
                "node.state is 0, the default",
                "allowed: a whole number from 0 to 9",
                "a change needs a restart; state DIGIT takes effect immediately",
            ),
        ),
        (
            "set gossip.trust",
            (
                "gossip.trust is verify, the default",
                'allowed: "verify" or "hearsay"',
                "a change takes effect immediately",
            ),
        ),
        ("set gossip.interval_s 1.5", ("gossip.interval_s: 3.0 -> 1.5",)),
        ("set gossip.interval_s=1.5", ("gossip.interval_s: 3.0 -> 1.5",)),
        ("set gossip.interval_s = 1.5", ("gossip.interval_s: 3.0 -> 1.5",)),
        ("set gossip.interval_s =1.5", ("gossip.interval_s: 3.0 -> 1.5",)),
        ("set gossip.interval_s 3", ("gossip.interval_s is already 3",)),
        ("set node.join a:1, b:2", ("node.join: [] -> a:1,b:2",)),
        ('set node.join ["a:1"]', ("node.join: [] -> a:1",)),
        ("set gossip.trust_advertised true", ("gossip.trust_advertised: false -> true",)),
        ("set tags.role db", ('tags.role: "" -> db',)),
        ("set tags.role", ("no such tag; set tags.role db adds one",)),
        ("set tags", ("no such tag; set tags.role db adds one",)),
        ("set node.name web 1", ('node.name: "" -> web 1',)),
        ("reload", ("nothing has changed",)),
    ],
)
def test_command_output(fake_node: FakeNodeApi, line: str, lines: tuple[str, ...]) -> None:
    assert run_command(fake_node, line).lines == lines


@pytest.mark.parametrize(
    ("line", "error", "is_misuse"),
    [
        ("set interval_s", "no such setting: interval_s; did you mean gossip.interval_s?", True),
        ("set node.bind", "no such setting: node.bind; did you mean node.listen?", True),
        ("set intervl 3", "no such setting: intervl; did you mean gossip.interval_s?", True),
        (
            "set gossip.intervals=3",
            "no such setting: gossip.intervals; did you mean gossip.interval_s?",
            True,
        ),
        ("set xyzzy", "no such setting: xyzzy; set lists all settings", True),
        ("set gossip 3", "no such setting: gossip; did you mean", True),
        ("set =3", "no such setting: ; set lists all settings", True),
        ("set streams.dialled", "", False),
        ("set streams.dialled=", "set streams.dialled=: expected a whole number from 0 to 32", True),
        ("set streams.dialled 1 2", "set streams.dialled=1 2: expected a whole number from 0 to 32", True),
        (
            "set streams.dialled 1 --changed",
            "--changed only filters the list of settings, so it takes no new value",
            True,
        ),
        (
            "set node.listen 127.0.0.1:1",
            "node.listen needs a restart: write it to the settings first; it is 127.0.0.1:5001",
            False,
        ),
    ],
)
def test_invalid_change_gives_a_one_line_error(
    fake_node: FakeNodeApi, line: str, error: str, is_misuse: bool
) -> None:
    result = run_command(fake_node, line)
    assert (result.ok, result.is_usage_error) == (error == "", is_misuse)
    assert result.lines[0].startswith(error)
    assert (len(result.lines) == 1) == (error != "")
    assert fake_node.applied_settings == []


def test_tags_are_listed_changed_and_removed(fake_node: FakeNodeApi) -> None:
    for line in ("set tags.role db", "set tags.zone=eu", "set tags.role web"):
        assert run_command(fake_node, line).ok
    assert fake_node.config.current.tags == {"role": "web", "zone": "eu"}
    assert [line.split() for line in run_command(fake_node, "set tags").lines[1:]] == [
        ["tags.role", "web", '""', "`set`"],
        ["tags.zone", "eu", '""', "`set`"],
    ]
    assert run_command(fake_node, "set tags.zone").lines[0] == 'tags.zone is eu, by default ""'
    assert run_command(fake_node, 'set tags.role ""').lines == ('tags.role: web -> ""',)
    assert run_command(fake_node, "set --changed").lines[1].split() == ["tags.zone", "eu", '""', "`set`"]
    refused = run_command(fake_node, f"set tags.note {'x' * 600}")
    assert not refused.ok and refused.lines[0].endswith("expected at most 512 bytes for all tags, not 613")
    assert run_command(fake_node, "reload").lines[0] == 'tags.zone: eu -> ""'
    assert fake_node.applied_settings[-1].tags == {}


def test_unchanged_value_is_shown_escaped(fake_node: FakeNodeApi) -> None:
    (line,) = run_command(fake_node, ["set", "node.join=[] #\u009b31m\u202e"]).lines
    assert line == r"node.join is already [] #\x9b31m\u202e"


def test_reload_lists_each_change_and_those_that_need_a_restart(fake_node: FakeNodeApi) -> None:
    wanted = with_values(Settings(), [("node.listen", "127.0.0.1:7"), ("gossip.interval_s", 1.5)])
    stub_reloads(fake_node, wanted, wanted, wanted)
    assert run_command(fake_node, "reload").lines == (
        "gossip.interval_s: 3.0 -> 1.5",
        "node.listen: needs a restart, still 127.0.0.1:5001",
    )
    assert json.loads(run_command(fake_node, "reload --json").lines[0]) == {
        "changed": [],
        "needs_restart": [{"setting": "node.listen", "value": "127.0.0.1:5001", "wanted": "127.0.0.1:7"}],
    }
    run_command(fake_node, "set gossip.interval_s 9")
    assert json.loads(run_command(fake_node, "reload --json").lines[0])["changed"] == [
        {"setting": "gossip.interval_s", "previous": 9.0, "value": 1.5}
    ]


def test_reload_warns_of_likely_mistakes(fake_node: FakeNodeApi) -> None:
    stub_reloads(fake_node, with_values(Settings(), [("tags.allow", "10.0.0.0/8")]))
    assert run_command(fake_node, "reload").lines == (
        'tags.allow: "" -> 10.0.0.0/8',
        'warning: allow = "10.0.0.0/8" is in the [tags] section; did you mean gossip.allow?',
    )


def test_failed_reload_gives_a_one_line_error(fake_node: FakeNodeApi) -> None:
    stub_reloads(fake_node, "my.toml: gossip.interval_s = 0: expected a number from 0.02 to 3600")
    result = run_command(fake_node, "reload")
    assert not result.ok and not result.is_usage_error
    assert result.lines == (
        "not reloaded: my.toml: gossip.interval_s = 0: expected a number from 0.02 to 3600",
    )
    assert fake_node.applied_settings == []


def test_completion_offers_settings_with_their_meaning_and_then_values(fake_node: FakeNodeApi) -> None:
    suggestions = {suggestion.text: suggestion.description for suggestion in complete_line(fake_node, "set ")}
    assert list(suggestions) == [f"{key} " for key in KEYS]
    assert suggestions["gossip.interval_s "] == "now 3.0, a number from 0.02 to 3600"
    assert suggestions["node.listen "] == (
        "now 127.0.0.1:5001, ip:port, :port, an interface or a network; needs a restart"
    )
    assert all(suggestions.values())
    assert [suggestion.text for suggestion in complete_line(fake_node, "set gossip.t")] == [
        "gossip.trust ",
        "gossip.trust_advertised ",
    ]
    assert [suggestion.text for suggestion in complete_line(fake_node, "set gossip.trust ")] == [
        "verify",
        "hearsay",
    ]
    assert [suggestion.text for suggestion in complete_line(fake_node, "set gossip.trust_advertised t")] == [
        "true"
    ]
    assert "forge" in [suggestion.text for suggestion in complete_line(fake_node, "set adversary.strategy ")]
    assert complete_line(fake_node, "set streams.dialled ") == []
    assert complete_line(fake_node, "set gossip.trust verify ") == []
    assert {suggestion.text for suggestion in complete_line(fake_node, "set --")} == {"--changed", "--json"}


@pytest.mark.parametrize(
    ("command", "port", "name"),
    [
        ("join 127.0.0.1:5002", 5002, "db-1"),
        ("join 127.0.0.1:5002", 5002, None),
        ("join db-1", 5002, "db-1"),
        ("trace 127.0.0.1:5002 --json", 5002, "db-1"),
        ("drain new disk", 5001, "web-1"),
        ("undrain", 5001, "web-1"),
    ],
)
def test_command_suppresses_notices_of_its_own_changes(command: str, port: int, name: str) -> None:
    def of(port: int, name: str | None) -> str:
        notices = overview.notice_for_event(
            FakeNodeApi(), MemberHealthy(Address("127.0.0.1", port), 9.0, name)
        )
        assert notices is not None
        return notices

    assert is_reported_by_command(of(port, name), command, "web-1")
    assert not is_reported_by_command(of(5003, "web-2"), command, "web-1")
    assert not is_reported_by_command(of(port, name), "members", "web-1")


def test_setting_change_is_a_notice_except_in_the_shell_that_made_it() -> None:
    line = overview.notice_for_event(FakeNodeApi(), SettingChanged("gossip.trust", "verify", "hearsay"))
    assert line == "gossip.trust: verify -> hearsay"
    for command in ("set gossip.trust hearsay", "reload", "reload --json"):
        assert is_reported_by_command(line, command, "web-1")
        state = overview.notice_for_event(FakeNodeApi(), StateChanged(PEER, 1, 3, 1, "first-hand"))
        assert state is not None and not is_reported_by_command(state, command, "web-1")
    assert not is_reported_by_command(line, "members", "web-1")
    assert {"set", "reload"} <= REGISTRY.keys()


def test_no_secret_in_a_setting_is_shown(fake_node: FakeNodeApi) -> None:
    secret = "user=curl https://h/?key=SECRET"
    settings = Settings(hooks=HookSettings(run=(secret,)))
    stub_reloads(fake_node, settings)
    assert "https://h/?key=" in run_command(fake_node, "reload --json").lines[0]
    fake_node.config.live.current = settings
    for line in ("set", "set hooks.run", "set hooks.run --json", "set hooks.run []"):
        outcome = run_command(fake_node, line)
        shown = "".join(map(str, outcome.lines))
        assert "SECRET" not in shown and "https://h/?key=" in shown


def test_set_adds_changes_shows_and_removes_checks_and_services(fake_node: FakeNodeApi) -> None:
    for line in ("checks.web tcp://h:1", "checks.web.every_s=2", "services.shop.port_tag http"):
        assert run_command(fake_node, f"set {line}").ok
    assert fake_node.config.current.checks == {"web": {"run": "tcp://h:1", "every_s": 2}}
    rows = json.loads(run_command(fake_node, "set --changed --json").lines[0])
    assert [row["setting"] for row in rows] == ["checks.web", "services.shop"]
    for name in ("checks", "checks.web", "checks.web.every_s"):
        assert "tcp://h:1" in "".join(run_command(fake_node, f"set {name}").lines)
    assert "expected the key run" in run_command(fake_node, "set checks.db.every_s 2").lines[0]
    assert run_command(fake_node, 'set checks.web ""').ok
    assert run_command(fake_node, "set checks.web").lines[0].startswith("no such health check")


def test_set_warns_about_a_missing_program_and_does_not_show_its_password(fake_node: FakeNodeApi) -> None:
    warning = run_command(fake_node, "set checks.db exec:/nowhere/redis-cli -a hunter22 ping").lines[-1]
    shown = run_command(fake_node, "set checks.db --json").lines[0]
    assert "found no program" in warning and "redis-cli" in shown
    assert "hunter22" not in warning + shown


def test_set_changes_fields_and_omitted_events_but_no_sink_or_hook(fake_node: FakeNodeApi) -> None:
    def answer(line):
        return run_command(fake_node, line).lines[0]

    assert answer("set log.fields.env=prod") == "log.fields: [] -> env=prod"
    assert "did you mean pull_finished" in answer("set log.leave_out pull_finishd")
    assert "log.sinks needs a reload" in answer("set log.sinks stdout")
    assert "hooks.run needs a reload" in answer("set hooks.run true")


def test_set_escapes_the_names_that_users_choose(fake_node: FakeNodeApi) -> None:
    key = "tags.a\x1b[2J"
    for words in ([key, "b"], [key, "b"], [key], ["--changed"]):
        output = "".join(run_command(fake_node, ["set", *words]).lines)
        assert output.isprintable() and "tags.a" in output


def test_set_says_how_long_a_value_lasts_unless_the_settings_have_it(fake_node: FakeNodeApi) -> None:
    for line in ("set gossip.interval_s 9", "set gossip.interval_s 9 --json", "set log.fields.env test"):
        assert "until the next reload or restart" in run_command(fake_node, line).warning
    assert not run_command(fake_node, "set gossip.interval_s 3").warning
    assert not run_command(fake_node, "set gossip.interval_s").warning


def test_a_reload_names_only_the_values_of_set_that_it_undoes(fake_node: FakeNodeApi) -> None:
    edited = with_values(Settings(), [("gossip.interval_s", 9.0), ("streams.dialled", 5)])
    stub_reloads(fake_node, edited, Settings())
    for line in ("gossip.interval_s 9", "gossip.allow 10.0.0.0/28", "notify.urls https://chat.test/t0ken"):
        assert run_command(fake_node, f"set {line}").ok
    allow, urls = fake_node.config.reload().warnings
    assert "undid `set gossip.allow" in allow and "10.0.0.0/28" in allow
    assert "undid `set notify.urls" in urls and "t0ken" not in urls
    assert not fake_node.config.reload().warnings

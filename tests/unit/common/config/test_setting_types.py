"""Unambiguous human spellings of values are normalized."""

from pathlib import Path

import pytest

from gossip.common.config.loader import ConfigError, get_setting_value, load_settings
from gossip.common.usage.arguments import CommandLineParser

MEANT = {
    "interval_s": [
        ("gossip.interval_s", written, 3.0)
        for written in ('"3s"', '"3"', '" 3.0 sec "', '"3000 ms"', "3", "3.0", '"3 Seconds"')
    ]
    + [("log.rotate_max_age_s", '"2d12h"', 216_000.0), ("node.shutdown_s", '"0m05s"', 5.0)],
    "numbers": [
        ("node.state", '"7"', 7),
        ("pull.max_bytes", '"64 KiB"', 65_536),
        ("gossip.trust_advertised", '"Yes"', True),
        ("adversary.allow_remote", '"off"', False),
    ],
    "choices": [
        ("log.level", '"INFO"', "info"),
        ("log.level", '"warn"', "warning"),
        ("tls.mode", "false", "off"),
        ("adversary.strategy", '"Forge"', "forge"),
        ("log.levels", '"pull = WARN, hints=debug"', ("pull=warning", "hints=debug")),
    ],
    "tags": [
        ("tags.http", "8080", "8080"),
        ("tags.version", "1.10", "1.10"),
        ("tags.canary", "true", "true"),
        ("tags.role", '" web\\u00a0"', "web"),
        ("tags.city", '"Ko\\u0308ln"', "Köln"),
        ("tags.list", '"a,b"', "a,b"),
        ("node.name", "7", "7"),
    ],
    "addresses": [
        ("node.listen", '"localhost:5002"', "127.0.0.1:5002"),
        ("node.listen", '"127.0.0.1"', "127.0.0.1:5001"),
        ("node.listen", '"[FD00::0:1]:5001"', "[fd00::1]:5001"),
        ("node.listen", '"[::ffff:10.0.0.1]:5001"', "10.0.0.1:5001"),
        ("http.listen", "5101", ":5101"),
        ("http.listen", '"http://localhost:5101/"', "127.0.0.1:5101"),
        ("http.listen", '"*:5101"', "0.0.0.0:5101"),
        ("http.listen", "false", ""),
        ("dns.domain", '".prod.example.org."', "prod.example.org"),
    ],
    "lists": [
        ("node.join", '"127.0.0.1:5002"', ("127.0.0.1:5002",)),
        ("node.join", '"a:1, b:2; c\\n"', ("a:1", "b:2", "c:5001")),
        ("node.join", '["a:1,b:2 "]', ("a:1", "b:2")),
        ("node.join", '["http://Seed.example.org:5001/"]', ("Seed.example.org:5001",)),
        ("node.join", '["[fd00::1]", "localhost"]', ("[fd00::1]:5001", "localhost:5001")),
        ("gossip.allow", '"10.0.0.0/8 fd00::/8"', ("10.0.0.0/8", "fd00::/8")),
        ("http.names", '"http://a.example.org/, b"', ("a.example.org", "b")),
        ("log.leave_out", '"pull_finished Pull_failed"', ("pull_finished", "pull_failed")),
        ("hooks.run", '"member-failed,member-leave=/x a, b"', ("member-failed,member-leave=/x a, b",)),
        ("log.sinks", '"stdout, file:/a b"', ("stdout", "file:/a b")),
        ("log.sinks", '["-", "file:///x y", "$HOME/z"]', ("stdout", "file:/x y", "file:~/z")),
    ],
    "paths": [
        ("node.data_dir", '"$HOME/gossipd"', "~/gossipd"),
        ("node.data_dir", '"none"', ""),
        ("log.file", '"stdout"', "-"),
        ("log.file", '"off"', "/dev/null"),
        ("log.file", '"./stdout"', "./stdout"),
        ("control.socket", '"off"', ""),
        ("control.socket", "false", ""),
        ("control.socket", '"on"', "auto"),
    ],
}


@pytest.mark.parametrize(("key", "written", "value"), [each for group in MEANT.values() for each in group])
def test_lenient_spellings_are_normalized(key: str, written: str, value: object, tmp_path: Path) -> None:
    section, _, name = key.partition(".")
    (tmp_path / "s.toml").write_text(f"[{section}]\n{name} = {written}\n", "utf-8")
    found = get_setting_value(load_settings(tmp_path / "s.toml"), key)
    assert (found, type(found)) == (value, type(value))
    assert get_setting_value(load_settings("/dev/null", [f"{key}={written}"]), key) == value


def test_rules_between_settings_use_normalized_values() -> None:
    allow = ["gossip.allow=10.0.0.0/8", "node.listen=10.0.0.1", "node.join=http://10.0.0.7/"]
    assert load_settings("/dev/null", allow).node.join == ("10.0.0.7:5001",)


@pytest.mark.parametrize(
    ("typed", "found"), [("3", 3), ("3s", 3), (" 5 min", 300), ("1e3", 1000), (".5", 0.5)]
)
def test_a_time_on_the_command_line_may_have_its_unit(typed: str, found: float) -> None:
    parser = CommandLineParser(prog="x")
    parser.add_argument("--wait-s", type=float)
    assert parser.parse_args(["--wait-s", typed]).wait_s == found


def test_spaces_around_the_name_of_a_tag_do_not_count() -> None:
    assert load_settings("/dev/null", ["tags. role = web "]).tags == {"role": "web"}


def test_undecodable_text_is_rejected() -> None:
    """For example, an argument in an encoding other than the locale's."""
    with pytest.raises(ConfigError, match=r"--name: node.name = .*: isn't valid UTF-8"):
        load_settings("/dev/null", [], {"node.name": ("--name", "K\udcf6ln")})

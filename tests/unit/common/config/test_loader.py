"""Settings: reference.toml, the shipped settings file, and the precedence of sources."""

import re
import tomllib
from pathlib import Path

import pytest
from msgspec import to_builtins

from gossip.cli.main import main
from gossip.common.config import reference
from gossip.common.config.loader import DEFAULT_FILE, SETTINGS, advertised_address, load_settings
from gossip.core.settings import Settings
from gossip.core.wire.address import Address
from tests.support.config_helpers import KEYS, declared_range

COMMENTS = {
    f"{section.name}.{name}": comment
    for section in reference.parse_sections()
    for name, comment, _ in section.settings()
}


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "my.toml"


# --- the shipped settings file, and the reference ---


def test_the_shipped_file_is_short_and_has_only_defaults() -> None:
    assert load_settings(DEFAULT_FILE) == Settings()
    assert len(DEFAULT_FILE.read_text("utf-8").splitlines()) <= 30


def test_the_reference_holds_every_default_and_nothing_else() -> None:
    held = tomllib.loads(re.sub(r"(?m)^#(?=\w+ = )", "", reference.read_reference()))
    defaults = to_builtins(Settings())
    for section in defaults.values():
        section |= {key: list(value) for key, value in section.items() if isinstance(value, tuple)}
    assert held == defaults
    assert [list(table) for table in held.values()] == [list(table) for table in defaults.values()]
    assert list(held) == list(defaults)
    for section, table in held.items():
        assert {key: type(value) for key, value in table.items()} == {
            key: type(value) for key, value in defaults[section].items()
        }


@pytest.mark.parametrize("key", KEYS)
def test_the_reference_explains_each_setting_with_its_bounds(key: str) -> None:
    comment = COMMENTS[key]
    bounds = declared_range(key)
    if bounds is not None:
        assert f"{bounds.low:.12g} to {bounds.high:.12g}" in comment
        assert key == "node.state" or re.search(r"ower: .*igher:\s", comment, re.DOTALL)
        if key.endswith("_s"):
            assert "in seconds" in comment
        if key.endswith("_rounds"):
            assert "rounds" in comment


@pytest.mark.parametrize("key", KEYS)
def test_the_reference_says_which_settings_need_a_restart(key: str) -> None:
    assert ("Needs a restart" in COMMENTS[key]) == (SETTINGS[key].restart is not None)
    assert ("Needs a reload" in COMMENTS[key]) == SETTINGS[key].needs_reload


def test_adversarial_settings_are_listed_last() -> None:
    last = reference.parse_sections()[-1]
    assert last.name == "adversary" and "FOR TESTING ONLY" in last.comment


def settings_printed(capsys: pytest.CaptureFixture[str], *name: str) -> str:
    assert main(["settings", *name]) == 0
    return capsys.readouterr().out


def test_the_command_settings_prints_a_file_that_is_ready_to_be_edited(
    file: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file.write_text(settings_printed(capsys))
    assert load_settings(file, ["node.state=3"]).node.state == 3
    assert list(tomllib.loads(settings_printed(capsys, "tags"))) == ["tags"]
    assert tomllib.loads(settings_printed(capsys, "dns")) == {"dns": to_builtins(Settings().dns)}
    assert tomllib.loads(settings_printed(capsys, "dns.domain")) == {"dns": {"domain": "gossip"}}
    assert list(tomllib.loads(settings_printed(capsys, "listen"))) == ["node", "http", "dns"]
    assert "# The length of a round" in settings_printed(capsys, "interval_s")


def test_the_command_settings_suggests_a_name(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(["settings", "gossip.interval"])
    assert capsys.readouterr().err == (
        "gossipd: no such section or setting: gossip.interval; did you mean gossip.interval_s?\n"
    )


# --- precedence ---


def test_options_override_sets_which_override_the_file(file: Path) -> None:
    file.write_text("[node]\nstate = 1\n[gossip]\ninterval_s = 1\nmax_members = 7\n")
    sets = ["node.state=2", "gossip.interval_s=2", "gossip.interval_s=2.5"]
    settings = load_settings(file, sets, {"node.state": ("--state", 3)})
    assert settings.node.state == 3
    assert settings.gossip.interval_s == 2.5
    assert settings.gossip.max_members == 7
    assert settings.pull == Settings().pull


def test_empty_file_means_the_defaults(file: Path) -> None:
    file.write_text("")
    assert load_settings(str(file)) == Settings()


def test_byte_order_mark_is_skipped(file: Path) -> None:
    file.write_bytes(b"\xef\xbb\xbf[node]\nstate = 4\n")
    assert load_settings(file).node.state == 4


def test_whole_number_is_taken_for_a_float_setting(file: Path) -> None:
    file.write_text("[gossip]\ninterval_s = 2\n")
    interval = load_settings(file).gossip.interval_s
    assert interval == 2.0 and isinstance(interval, float)


@pytest.mark.parametrize(
    ("text", "key", "value"),
    [
        ("gossip.trust=hearsay", "gossip.trust", "hearsay"),
        ('gossip.trust="hearsay"', "gossip.trust", "hearsay"),
        (" gossip.trust = hearsay ", "gossip.trust", "hearsay"),
        ("node.listen=127.0.0.1:6001", "node.listen", "127.0.0.1:6001"),
        ("node.listen=[::1]:6001", "node.listen", "[::1]:6001"),
        ("node.join=a:1,b:2", "node.join", ("a:1", "b:2")),
        ("node.join=a:1", "node.join", ("a:1",)),
        ("node.join=[::1]:5001, b_c-d.e:2", "node.join", ("[::1]:5001", "b_c-d.e:2")),
        ('node.join=["a:1", "10.0.0.7:2"]', "node.join", ("a:1", "10.0.0.7:2")),
        ("node.join=", "node.join", ()),
        ("adversary.on=true", "adversary.on", True),
        ("gossip.interval_s=0.02", "gossip.interval_s", 0.02),
        ("gossip.interval_s=3600", "gossip.interval_s", 3600.0),
        ("shell.history=", "shell.history", ""),
        ("log.file=-", "log.file", "-"),
        ("log.levels=pull=warning, hints=debug", "log.levels", ("pull=warning", "hints=debug")),
        ('log.levels=["own=error"]', "log.levels", ("own=error",)),
        ("log.levels=", "log.levels", ()),
        ("log.file=/tmp/a=b.log", "log.file", "/tmp/a=b.log"),
        ("node.name=7", "node.name", "7"),
    ],
)
def test_set_reads_toml_or_bare_text(text: str, key: str, value: object) -> None:
    section, _, name = key.partition(".")
    assert getattr(getattr(load_settings(sets=[text]), section), name) == value


def test_sets_add_replace_and_remove_the_files_tags(file: Path) -> None:
    file.write_text('[tags]\nrole = "db"\nzone = "eu"\n"a b" = "1"\n')
    sets = ["tags.role=web", "tags.zone=", "tags.port=5001", "tags.note=a=b & c"]
    assert load_settings(file, sets).tags == {"role": "web", "a b": "1", "port": "5001", "note": "a=b & c"}
    assert load_settings(file).tags == {"role": "db", "zone": "eu", "a b": "1"}


def test_name_and_tags_may_fill_a_record() -> None:
    settings = load_settings(sets=[f"node.name={'n' * 64}", f"tags.a={'x' * 510}"])
    assert (len(settings.node.name), len(settings.tags["a"])) == (64, 510)


def test_advertised_is_the_listening_address_unless_set() -> None:
    assert advertised_address(Settings()) == Address("127.0.0.1", 5001)
    sets = ["node.listen=0.0.0.0:5001", "node.advertise=10.0.0.7:5002"]
    assert advertised_address(load_settings(sets=sets)) == Address("10.0.0.7", 5002)


@pytest.mark.parametrize("listen", ["0.0.0.0:5001", "[::]:5001"])
def test_wildcard_in_the_file_may_be_advertised_by_an_option(file: Path, listen: str) -> None:
    file.write_text(f'[node]\nlisten = "{listen}"\n')
    settings = load_settings(file, [], {"node.advertise": ("--advertise", "[2001:db8::7]:5001")})
    assert settings.node.listen == listen

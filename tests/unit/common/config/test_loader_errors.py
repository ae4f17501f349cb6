"""One helpful line for every mistake in the settings."""

import re
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.common.config.loader import ConfigError, default_file_path, flatten_tables, load_settings
from gossip.common.util.program import FROM_PYTHON_OPTION
from gossip.core.adversary.attacks import STRATEGIES
from tests.support.config_helpers import KEYS, declared_range, error_of


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "my.toml"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("[gossip]\ninterval_s = 0", "gossip.interval_s = 0: expected a number from 0.02 to 3600"),
        ("[gossip]\ninterval_s = nan", "gossip.interval_s = nan: expected a number from 0.02 to 3600"),
        ("[gossip]\ninterval_s = inf", "gossip.interval_s = inf: expected a number from 0.02 to 3600"),
        ("[gossip]\ninterval_s = true", "gossip.interval_s = true: expected a number from 0.02 to 3600"),
        ('[gossip]\ninterval_s = "3x"', 'gossip.interval_s = "3x": expected a number from 0.02 to 3600'),
        ('[gossip]\ninterval_s = "3,5"', 'gossip.interval_s = "3,5": expected a number from 0.02 to 3600'),
        ('[pull]\nmax_bytes = "64 Mi"', 'pull.max_bytes = "64 Mi": expected a whole number from 1024 to'),
        ("[node]\nstate = 10", "node.state = 10: expected a whole number from 0 to 9"),
        ("[node]\nstate = -1", "node.state = -1: expected a whole number from 0 to 9"),
        ("[node]\nstate = true", "node.state = true: expected a whole number from 0 to 9"),
        ("[node]\nstate = 1.0", "node.state = 1.0: expected a whole number from 0 to 9"),
        ("[pull]\nmax_bytes = 0", "pull.max_bytes = 0: expected a whole number from 1024 to 67108864"),
        ("[adversary]\non = 1", "adversary.on = 1: expected true or false"),
        (
            '[log]\nlevels = ["pul=debug"]',
            'log.levels = ["pul=debug"]: "pul=debug": unknown module, expected one of pull, streams, ',
        ),
        (
            '[log]\nlevels = ["own=info", "pull=loud"]',
            'log.levels = ["own=info", "pull=loud"]: "pull=loud": unknown level, expected one of debug',
        ),
        ('[log]\nlevels = ["pull"]', '"pull": expected MODULE=LEVEL, such as pull=warning'),
        (
            '[log]\nlevels = ["own=info", "own=error"]',
            '"own=error": expected each module once; "own=info" is the same',
        ),
        ("[log]\nfile = 3", "log.file = 3: expected a quoted string"),
        ("[log]\nfile = 2024-01-01", "log.file = 2024-01-01: expected a quoted string"),
        ('[node]\njoin = [""]', '"": expected host:port'),
        ('[gossip]\nallow = ""', 'gossip.allow = "": "": expected a network'),
        ('[gossip]\nallow = "none"', '"none": expected a network, such as 10.0.0.0/8'),
        ('[node]\njoin = ["a:1", 2]', 'node.join = ["a:1", 2]: expected a list of strings'),
        ('[gossip]\ntrust = "no"', 'gossip.trust = "no": expected "verify" or "hearsay"'),
        ("[gossip.trust]", 'gossip.trust = {}: expected "verify" or "hearsay"'),
        ("[gossip]\nintervall_s = 1", "gossip.intervall_s: unknown setting; did you mean gossip.interval_s?"),
        ('[gossip]\nlisten = "x"', "gossip.listen: unknown setting; did you mean node.listen?"),
        ("[shell]\nzzz = 1", "shell.zzz: unknown setting; expected one of history"),
        (
            '[node]\ntags = {role = "web"}',
            "node.tags: unknown setting; expected a section of its own, [tags], with names such as tags.role",
        ),
        ('[node]\ntag = "web"', "node.tag: unknown setting; expected a section of its own, [tags], with"),
        ('[node]\nhttp.listen = ":80"', "node.http: unknown setting; expected a section of its own, [http]"),
        (
            "[tls]\nhistory = 1",
            "tls.history: unknown setting; did you mean explain.history or shell.history?",
        ),
        ("[tags]\nzone = 2026-12-18", "tags.zone = 2026-12-18: expected a quoted string"),
        ("[tags]\nzone = ['a', 'b']", 'tags.zone = ["a", "b"]: expected a quoted string'),
        ('[node]\ndata_dir = "yes"', "expected a path; for a file with that name, write ./yes"),
        ('[log]\nfile = "stderr"', 'expected "", "-" or a path; for standard error, log.sinks = ["stderr"]'),
        ("[tags]\njoin = ['a:1']", 'tags.join = ["a:1"]: expected a quoted string; did you mean node.join?'),
        ("[tags]\na.b = 'c'", 'tags.a = { b = "c" }: a name with a dot needs quotes, as in "a.b"'),
        ("[tags]\nk8s.io.zone = 1", 'a name with a dot needs quotes, as in "k8s.io.zone"'),
        ("[tags]\na = {}", "tags.a = {}: expected a quoted string"),
        ("[tags]\na = 1\na.b = 2\n", "this key is defined twice; a tag's name with a dot needs quotes"),
        ("[log.fields]\nservice.name = 'x'", 'a name with a dot needs quotes, as in "service.name"'),
        ("[services.shop]\ntags.app.version = 1", 'a name with a dot needs quotes, as in "app.version"'),
        ("[checks]\nweb.app = 'tcp://:80'", 'name is "web.app", it needs quotes'),
        ("[checks.web.app]\nrun = 'tcp://:80'", 'name is "web.app", it needs quotes'),
        ('tags = "db"', 'tags = "db": expected a section, as [tags]'),
        ('[tags]\n"" = "x"', "tags.: unknown setting; expected the name of a tag, such as tags.role"),
        ('[tags]\na = "' + "x" * 511 + '"', "expected at most 512 bytes for all tags, not 513"),
        ('[node]\nname = "' + "ü" * 65 + '"', "expected at most 64 characters, not 65"),
        (
            '[node]\nname = "' + "ü" * 64 + '"\n[tags]\na = "' + "é" * 70 + '"',
            "512 bytes for all tags, not 580; the name takes 158 of them; a letter outside ASCII takes 6",
        ),
        ("[gosip]", "[gosip]: unknown section; did you mean [gossip]?"),
        ("[zzz]", "[zzz]: unknown section; expected one of node, tags, gossip, attention"),
        ('listen = "x"', "listen: unknown section; did you mean node.listen?"),
        ("gossip = 3", "gossip = 3: expected a section, as [gossip]"),
        ("[[gossip]]", "gossip = [{}]: expected a section, as [gossip]"),
        ("[gossip]\ninterval_s = ?", "not valid TOML: Invalid value (at line 2, column 14)"),
        ("[gossip]\n" * 2, "not valid TOML: Cannot declare ('gossip',) twice (at line 2, column 8)"),
        ("a = " + "[" * 100_000, "not valid TOML: "),
        ("a = " + "9" * 5_000, "not valid TOML: "),
        ("[node]\nstate = 0x" + "f" * 9_999, "node.state = (too long to show): expected a whole number"),
        ("[node]\nstate." + "a." * 2_000 + "a = 1", "not valid TOML: a name has more than 100 parts"),
        ('[log]\nlevel = "a\\nb\\u001b[2J"', 'log.level = "a\\nb\\x1b[2J": expected "debug" or "info"'),
        ('[log]\nlevel = "' + "x" * 999 + '"', "xx…xx"),
        ('[log]\n"a\\nb" = 1', "log.a\\nb: unknown setting; expected one of file, format"),
        ('["a\\nb"]', "[a\\nb]: unknown section; expected one of node"),
        ('[node]\nlisten = "a.org"', 'node.listen = "a.org": expected ip:port, such as 127.0.0.1:5001'),
        ('[node]\nlisten = ""', 'node.listen = "": expected ip:port, such as'),
        ('[node]\nlisten = "0.0.0.0:0"', 'node.listen = "0.0.0.0:0": expected ip:port; the port is a whole'),
        ('[node]\nlisten = "[::]:65536"', "expected ip:port; the port is a whole number from 1 to 65535"),
        ('[node]\nlisten = "10.0.0.0.0:1"', "expected ip:port; the IP is four numbers"),
        ('[node]\nlisten = "example.org:1"', "expected ip:port; the IP is four numbers"),
        ('[node]\nadvertise = "0.0.0.0:1"', 'node.advertise = "0.0.0.0:1": expected ip:port; cannot gossip'),
        ('[node]\njoin = ["a:1", "5001"]', """"5001": expected host:port, such as node7"""),
        ('[node]\njoin = ["b&c:1"]', '"b&c:1": expected a hostname of letters, digits, '),
        ('[node]\njoin = ["https://a:1/b"]', "expected host:port, such as node7.example.org:5001"),
        ('[node]\njoin = ["a:0"]', "(the port is a whole number from 1 to 65535"),
        ('[node]\njoin = ["999.1.1.1:1"]', "(the IP is four numbers from 0 to 255"),
        ('[node]\njoin = ["[::g]:1"]', "(not an IPv6 address)"),
        ('[node]\njoin = ["::1:1"]', "(an IPv6 address is written in brackets"),
        ('[node]\njoin = ["' + "a" * 254 + ':1"]', "at most 253 in all"),
        ('[gossip]\nallow = ["10.0.0.7/8"]', "10.0.0.0/8 or fd00::/8, or an IP; did you mean 10.0.0.0/8?"),
        (
            '[gossip]\nallow = ["::1", "home"]',
            '"home": expected a network, such as 10.0.0.0/8 or fd00::/8, or an',
        ),
        ('[adversary]\nstrategy = "nice"', 'adversary.strategy = "nice": expected "'),
    ],
)
def test_mistake_in_the_file(file: Path, text: str, expected: str) -> None:
    file.write_text(text)
    message = error_of(file)
    assert message.startswith(f"{file}: ")
    assert expected in message
    assert len(message) < len(str(file)) + 450


def test_path_is_shown_as_it_was_given(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(file.parent)
    file.write_text("[gossip]\ninterval_s = 0\n")
    expected = "./my.toml: gossip.interval_s = 0: expected a number from 0.02 to 3600"
    assert error_of("./my.toml") == expected


def test_default_file_is_shown_relative_to_the_working_directory(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    repo = file.parent / "repo"
    bad = repo / "config" / "gossipd.toml"
    bad.parent.mkdir(parents=True)
    bad.write_text("[gossip]\ninterval_s = 0\n")
    monkeypatch.setattr("gossip.common.config.loader.DEFAULT_FILE", bad)
    assert error_of(default_file_path()).startswith(f"{bad}: gossip.interval_s = 0: ")
    monkeypatch.chdir(repo)
    assert error_of(default_file_path()).startswith("config/gossipd.toml: gossip.interval_s = 0: ")


@pytest.mark.parametrize("path", ["/nowhere/at\nall.toml", "", "nul\0.toml"])
def test_file_that_cannot_be_read(path: str) -> None:
    assert "cannot be read (" in error_of(path)


def test_file_that_is_not_utf_8(file: Path) -> None:
    file.write_bytes(b"[node]\n# caf\xe9\n")
    assert error_of(file) == f"{file}: expected uncompressed text in UTF-8, but line 2 is not"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("gossip.trust=maybe", '--set gossip.trust=maybe: expected "verify" or "hearsay"'),
        ("gossip.interval_s=fast", "--set gossip.interval_s=fast: expected a number from 0.02 to 3600"),
        ("gossip.interval_s=nan", "--set gossip.interval_s=nan: expected a number from 0.02 to 3600"),
        ("gossip.interval_s=", "--set gossip.interval_s=: expected a number from 0.02 to 3600"),
        ("interval_s=3", "such as gossip.interval_s=1.5; did you mean gossip.interval_s?"),
        ("node.state=true", "--set node.state=true: expected a whole number from 0 to 9"),
        ("node.state=1\nx=2", "--set node.state=1\\nx=2: expected a whole number from 0 to 9"),
        ("adversary.on=maybe", "--set adversary.on=maybe: expected true or false"),
        ("node.join=a?", '--set node.join=a?: "a?:5001": expected a hostname of letters'),
        ("node.join=[1]", "--set node.join=[1]: expected a list of strings"),
        (
            "gossip.intervall_s=1",
            "--set gossip.intervall_s=1: unknown setting; did you mean gossip.interval_s?",
        ),
        ("gosip.trust=verify", "--set gosip.trust=verify: unknown section; did you mean gossip.trust?"),
        ("x.y=1", "--set x.y=1: unknown section; expected one of node, tags, gossip"),
        ("tags.=x", "--set tags.=x: unknown setting; expected the name of a tag, such as tags.role"),
        ("tags=x", "--set tags=x: expected section.key=value"),
        ("tag.role=x", "--set tag.role=x: unknown section; expected one of node, tags"),
        ("gossip.trust", "--set gossip.trust: expected section.key=value, such as gossip.interval_s=1.5"),
        ("trust=verify", "--set trust=verify: expected section.key=value, such as gossip.interval_s=1.5"),
        ("", "--set : expected section.key=value"),
        ("gossip.trust=\udcff", '--set gossip.trust=\\udcff: expected "verify" or "hearsay"'),
        ("node.listen=0.0.0.0:1", "--set node.listen=0.0.0.0:1: expected node.advertise too"),
        ("pull.quiet_s=6", "--set pull.quiet_s=6: expected at most pull.pull_timeout_s = 5.0"),
        ("pull.pull_timeout_s=0.1", "--set pull.pull_timeout_s=0.1: expected at least pull.quiet_s = 0.5"),
        ("blacklist.blacklist_base_s=601", ": expected at most blacklist.blacklist_max_s = 600.0"),
        ("attention.checks_per_round=33", ": expected at most attention.checks_per_round_joining = 32"),
        ("attention.queue_max=9", ": expected at least attention.queue_max_per_source = 2048"),
    ],
)
def test_mistake_in_a_set(text: str, expected: str) -> None:
    message = error_of(sets=[text])
    assert message.startswith("--set ")
    assert expected in message


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({"node": {"listen": "a.org"}}, 'listen="a.org": expected ip:port, such as 127.0.0.1:5001'),
        ({"gossip": {"trust": True}}, 'settings={"gossip": {"trust": True}}: expected "verify" or "hearsay"'),
        (
            {"gossip": {"intervall": 1}},
            'settings={"gossip": {"intervall": 1}}: unknown setting; did you mean',
        ),
        ({"gossip": 3}, 'settings={"gossip": 3}: expected a dict'),
        ({"interval_s": 1}, 'settings={"interval_s": 1}: unknown section; did you mean gossip.interval_s?'),
        ({"tags": {"a": "x" * 511}}, "}: expected at most 512 bytes for all tags, not 513"),
        ({"notify": {"urls": ["x/KEY"]}}, 'settings={"notify": {"urls": ...}}: "x/…": expected the URL'),
    ],
)
def test_errors_for_a_python_program_use_python_syntax(given: dict[str, object], expected: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load_settings("/dev/null", options=flatten_tables(given, FROM_PYTHON_OPTION))
    assert expected in str(caught.value)


def test_no_mistake_shows_the_key_of_a_webhook() -> None:
    message = error_of(sets=['notify.urls=["https://h/KEY","https://h/KEY"]'])
    assert 'expected each recipient once; "https://h/…" is the same' in message and "KEY" not in message


def test_mistake_in_an_option() -> None:
    message = error_of(node__listen=("IP", "some.where"))
    assert message.startswith('IP: node.listen = "some.where": expected ip:port, such as')
    message = error_of(node__join=("--join", ["a:1", "b\n2"]))
    assert message.startswith('--join: node.join = ["a:1", "b\\n2"]: "2": expected host:port')
    message = error_of(node__state=("--state", "x"))
    assert message == '--state: node.state = "x": expected a whole number from 0 to 9'


def test_a_seed_outside_gossip_allow_is_rejected() -> None:
    join, allow = "node.join=a:1,[fd00::1]:2,10.0.0.7:1", "gossip.allow=10.0.0.0/8"
    expected = "expected [fd00::1]:2, in node.join, to be in gossip.allow, too"
    assert error_of(sets=[join, allow]) == f"--set {allow}: {expected}"
    assert error_of(sets=[allow, join]) == f"--set {join}: {expected}"
    own = ["node.listen=127.0.0.1:1", "node.join=127.0.0.1:1"]
    assert load_settings(sets=[*own, allow]).gossip.allow == ("10.0.0.0/8",)


def test_wrong_value_is_an_error_even_where_it_is_overridden(file: Path) -> None:
    file.write_text('[node]\nlisten = "a.org"\n')
    right = ("--listen", "127.0.0.1:1")
    assert error_of(file, node__listen=right).startswith(f'{file}: node.listen = "a.org": ')
    assert error_of(None, ["node.listen=?"], node__listen=right).startswith("--set node.listen=?: ")


def test_broken_relation_blames_what_was_given_last(file: Path) -> None:
    file.write_text("[pull]\nquiet_s = 2\npull_timeout_s = 3\n")
    message = error_of(file, pull__pull_timeout_s=("--timeout", 1))
    assert message == "--timeout: pull.pull_timeout_s = 1: expected at least pull.quiet_s = 2.0"
    file.write_text("[pull]\nquiet_s = 6\n")
    assert error_of(file).startswith(f"{file}: pull.quiet_s = 6: expected at most pull.pull_timeout_s = 5.0")
    assert load_settings(file, ["pull.pull_timeout_s=7"]).pull.quiet_s == 6.0


@pytest.mark.parametrize("key", [key for key in KEYS if declared_range(key)])
def test_both_bounds_are_accepted_and_nothing_beyond(key: str) -> None:
    bounds = declared_range(key)
    assert bounds is not None
    expected = f"from {bounds.low:.12g} to {bounds.high:.12g}"
    for beyond in (bounds.low - 1, bounds.high + 1):
        assert error_of(sets=[f"{key}={beyond}"]).endswith(expected)
    for inside in (bounds.low, bounds.high):
        try:
            load_settings(sets=[f"{key}={inside}"])
        except ConfigError as error:  # only a rule between two settings may refuse a bound
            assert re.search(r"expected at (most|least) \w+\.\w+ = ", str(error))


@pytest.mark.parametrize("name", sorted(STRATEGIES))
def test_every_strategy_can_be_chosen(name: str) -> None:
    assert load_settings(sets=[f"adversary.strategy={name}"]).adversary.strategy == name


# --- arbitrary text ---

ANY_TEXT = st.text(st.characters()) | st.text("[]{}\"'=,.:#-+_0123456789etxn\n \\")


@given(key=st.sampled_from(KEYS), value=ANY_TEXT)
def test_any_set_value_loads_or_is_one_line(key: str, value: str) -> None:
    check_loads_or_is_one_line(f"{key}={value}")


@given(text=ANY_TEXT)
def test_any_set_text_loads_or_is_one_line(text: str) -> None:
    check_loads_or_is_one_line(text)


def check_loads_or_is_one_line(text: str) -> None:
    try:
        load_settings(sets=[text])
    except ConfigError as error:
        assert str(error).startswith("--set ") and str(error).isprintable()


def test_each_wrong_key_of_a_check_has_its_own_line_without_advice_on_quotes(file):
    file.write_text('[checks.web]\nhttp = "http://:80"\ninterval = "10s"\ntimeout = "1s"\n')
    message = error_of(file)
    assert message.count("unknown key") == message.count(f"{file}: ") == 3 and "quotes" not in message

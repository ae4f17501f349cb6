"""Valid but probably mistyped input is reported where it matters: at startup, and when nothing matches."""

import pytest

from gossip import Cluster
from gossip.cli import main
from gossip.common.config.lint import find_setting_warnings
from gossip.common.config.loader import ConfigError, load_settings
from gossip.common.config.secret_file import format_secrets, generate_secret
from gossip.common.util.typos import find_tag_typo
from gossip.core.wire.address import Address
from gossip.server.commands.registry import run_command
from gossip.testing import World
from tests.support.fake_node import FakeNodeApi


@pytest.mark.parametrize(
    ("tag", "slip"),
    [
        ("role=web,http=8080", "this is a single tag; for two tags, write --tag role=web --tag http=8080"),
        ("role=web http=8080", "this is a single tag; for two tags, write --tag role=web --tag http=8080"),
        ("role=“web”", "“ is taken literally; quote with \" or '"),
        ("role:web", "a tag is written KEY=VALUE, such as role=web"),
        ("role==web", "a tag is written KEY=VALUE, such as role=web"),
        ('role="web"', 'the quotes " are taken literally; remove them'),
        ("'role=web'", "the quotes ' are taken literally; remove them"),
        (",zone=a", 'the "," is part of the key ,zone; tags need no separator'),
        ("role=web", ""),
        ("role=a,b,c", ""),
        ("query=SELECT a=1", "this is a single tag; for two tags, write --tag query=SELECT --tag a=1"),
        ("canary", ""),
        ("motto=it’s ours", ""),
    ],
)
def test_typos_in_tags(tag: str, slip: str) -> None:
    assert find_tag_typo(tag, "--tag ") == slip


@pytest.mark.parametrize(
    ("sets", "found"),
    [
        (["tags.cluster=prod"], ['cluster = "prod" is in the [tags] section; did you mean node.cluster?']),
        (["tags.allow=yes"], []),
        (
            ["log.fields.rotate_keep=90"],
            ['rotate_keep = "90" is in the [log.fields] section; did you mean log.rotate_keep?'],
        ),
        ([f"log.fields.{name}=prod" for name in ("env", "service", "cluster", "datacenter", "team_id")], []),
        (["tags.listen=127.0.0.1:80", "node.listen=127.0.0.1:7000"], []),
        (["tags.a=b;"], ['tags.a = "b;": the final ";" is part of the value; remove it']),
        (
            ["tags.interval_s=3"],
            ['interval_s = "3" is in the [tags] section; did you mean gossip.interval_s?'],
        ),
        (["tags.cluster=prod", "node.cluster=prod"], []),
        (["tags.state=ready", "tags.level=info", "tags.role=web"], []),
        (
            ["tags.a=b,c=d"],
            ['tags.a = "b,c=d": this is a single tag; for two tags, give a=b and c=d separately'],
        ),
        (["node.name=‘web’"], ['node.name = "‘web’": ‘ is taken literally; quote with " or \'']),
        (
            ["hooks.run=sh -c “df”"],
            ['hooks.run = "sh …": “ is taken literally; quote with " or \''],
        ),
    ],
)
def test_warnings_about_settings(sets: list[str], found: list[str]) -> None:
    assert list(find_setting_warnings(load_settings("/dev/null", sets))) == found


@pytest.mark.parametrize(
    ("assignment", "meant"),
    [
        ("tags.allow=10.0.0.0/8", "gossip.allow"),
        ("tags.secret=cluster.secret", "tls.secret"),
        (f"log.fields.key=gossipd-secret-1-{'a' * 64}", "tls.secret"),
    ],
)
def test_a_security_setting_in_the_wrong_section_is_refused(assignment: str, meant: str) -> None:
    with pytest.raises(ConfigError, match=meant) as raised:
        load_settings("/dev/null", [assignment])
    assert "aaaa" not in str(raised.value)


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ("members --tag role=“db”", "no member has role=“db”: “ is taken literally"),
        ("members --name “web-1” --json", "no member has “web-1”: “ is taken literally"),
        (
            "event deploy --tag role=db,zone=eu",
            "no member has role=db,zone=eu: this is a single tag; for two tags",
        ),
    ],
)
def test_a_mistyped_filter_that_matches_nothing_is_rejected(line: str, problem: str) -> None:
    result = run_command(FakeNodeApi(), line)
    assert not result.ok and result.lines[0].startswith(problem)


def test_a_typo_in_a_new_tag_is_reported() -> None:
    result = run_command(FakeNodeApi(), "tags role=db,zone=eu")
    assert result.lines == (
        "role=db,zone=eu",
        "warning: this is a single tag; for two tags, write role=db zone=eu",
    )


def test_a_tag_that_looks_mistyped_still_matches() -> None:
    console = FakeNodeApi()
    console.own_tags = {"role": "“db”"}
    assert run_command(console, "members --tag role=“db”").ok


@pytest.mark.parametrize("typed", ["–tag", "—tag=role=db", "-tag", "–-tag"])
def test_a_dash_that_begins_no_option(typed: str, capsys: pytest.CaptureFixture[str]) -> None:
    result = run_command(FakeNodeApi(), ["members", typed, "role=db"])
    assert (result.ok, result.lines[0]) == (False, f"{typed}: did you mean --tag?")
    with pytest.raises(SystemExit):
        main.main([typed, "role=db"])
    assert capsys.readouterr().err.startswith(f"gossipd: {typed}: did you mean --tag?")


@pytest.mark.parametrize(
    "typed",
    [
        "10.0.0.7",
        "http://10.0.0.7:5001/",
        "seed.example.org",
        "Seed.Example.org:5001",
        "[::ffff:10.0.0.7]:5001",
    ],
)
def test_a_node_is_joined_however_its_address_is_written(typed: str) -> None:
    console, joined = FakeNodeApi(), list[Address]()
    console.on_join = joined.append
    console.resolved = {
        name: Address("10.0.0.7", 5001) for name in ("seed.example.org:5001", "Seed.Example.org:5001")
    }
    run_command(console, ["join", typed])
    assert joined == [Address("10.0.0.7", 5001)]


def test_a_known_node_is_found_by_its_ip() -> None:
    assert run_command(FakeNodeApi(), "explain 128.84.213.13").lines[0].startswith("128.84.213.13:5678")


@pytest.mark.parametrize(
    ("typed", "intended"),
    [
        ("role=web;", {"role": "web"}),
        ("role=web, zone=a", {"role": "web", "zone": "a"}),
        ("role=web,zone=a,rack=1;", {"role": "web", "zone": "a", "rack": "1"}),
        ('note="new disk";', {"note": "new disk"}),
        ('note="new disk, "', {"note": "new disk"}),
    ],
)
def test_the_advice_about_a_separator_works(typed, intended):
    node = FakeNodeApi()
    _, warning = run_command(node, f"tags {typed}").lines
    assert '"warnings"' in run_command(node, f"tags --json {typed}").lines[0]
    assert len(run_command(node, f"tags {warning.partition(' write ')[2]}").lines) == 1
    assert node.own_tags == intended


def test_a_pass_warns_of_a_separator_but_the_library_does_not(tmp_path, capsys, caplog):
    secret = tmp_path / "secret"
    secret.write_text(format_secrets([generate_secret()]))
    assert main.main(["pass", "127.0.0.1", "--secret", str(secret), "--tag", "role=web,"]) == 0
    assert "write --tag role=web\n" in capsys.readouterr().err
    World().join("one").set_tags(role="web,", task="/items?page=1&size=50")
    assert caplog.text == ""


def test_the_node_of_a_program_gives_no_hints_about_typing(tmp_path):
    log = tmp_path / "events.jsonl"
    with Cluster(tags={"task": "/items?page=1&size=50"}, settings={"log": {"file": str(log)}}):
        pass
    assert "listener_started" in log.read_text() and "single tag" not in log.read_text()

"""Parsing of `log.sinks`, and the one-line error for each invalid URL."""

import json
import os
import re
from pathlib import Path

import pytest

from gossip.common.config.lint import find_setting_warnings
from gossip.common.config.loader import load_settings
from gossip.common.config.sinks import Sink, list_sinks, parse_sink, sink_display_name
from gossip.common.util.formatting import format_value
from gossip.core.settings import LogSettings
from gossip.server.log.ship.spool import offset_path
from tests.support.config_helpers import error_of
from tests.support.processes import ROOT

SAMPLES = ROOT / "config" / "collectors"
SPOOL = "log.spool_dir=/tmp/x"


@pytest.mark.parametrize(
    ("text", "sink"),
    [
        ("stdout", Sink("stdout")),
        ("stderr", Sink("stderr")),
        ("file:events.jsonl", Sink("file", target="events.jsonl")),
        ("file:/var/log/a b?.jsonl", Sink("file", target="/var/log/a b?.jsonl")),
        ("file:a?b?level=debug", Sink("file", target="a?b", options=(("level", "debug"),))),
        ("stderr?level=error", Sink("stderr", options=(("level", "error"),))),
        ("tcp://[::1]:9000", Sink("tcp", "::1", 9000)),
        ("tcp://h:9/?confirm=sent", Sink("tcp", "h", 9, options=(("confirm", "sent"),))),
        ("syslog+udp://10.0.0.9:514", Sink("syslog+udp", "10.0.0.9", 514)),
        ("http://h/in?x=1#gzip=no", Sink("http", "h", 80, "/in?x=1", (("gzip", "no"),))),
        ("https://h:9428", Sink("https", "h", 9428, "/")),
        ("http://h/é", Sink("http", "h", 80, "/%C3%A9")),
        ("https://müller.example/", Sink("https", "xn--mller-kva.example", 443, "/")),
        ("loki+http://h:3100/p?label=a:b", Sink("loki+http", "h", 3100, "/p", (("label", "a:b"),))),
        ("http://h/#header=K:a+b/c==%26", Sink("http", "h", 80, "/", (("header", "K:a+b/c==&"),))),
        (
            "http://h/#type=application/ld+json",
            Sink("http", "h", 80, "/", (("type", "application/ld+json"),)),
        ),
        ("loki+https://7:p%40+w@h/p", Sink("loki+https", "h", 443, "/p", user_and_password=b"7:p@+w")),
        ("otlp+http://h:4318", Sink("otlp+http", "h", 4318, "/v1/logs")),
        ("otlp+https://h/otlp/v1/logs", Sink("otlp+https", "h", 443, "/otlp/v1/logs")),
        ("syslog+unix:///dev/log?app=g", Sink("syslog+unix", target="/dev/log", options=(("app", "g"),))),
    ],
)
def test_a_url_names_a_sink(text: str, sink: Sink) -> None:
    assert parse_sink(text) == sink


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", "expected stdout, stderr, file:/"),
        ("kafka://h:1", "expected stdout, stderr, file:/"),
        ("file:a?level=loud", "option level: expected"),
        ("stdout?app=x", "stdout has no option"),
        ("file:", "expected file:PATH"),
        ("file:///var/log/x", "expected file:PATH"),
        ("tcp://h", "expected tcp://host:port"),
        ("tcp://:9", "expected a hostname"),
        (f"tcp://{'a' * 64}:9", "at most 63 between dots"),
        ("tcp://a..b:9", "at most 63 between dots"),
        ("http://h:0/", "expected a port from 1 to 65535"),
        ("tcp://h:99999", "expected a port from 1 to 65535"),
        ("tcp://h:9/x", 'expected tcp://host:port with no path, found "/x"'),
        ("tcp://h:9#confirm=sent", "expected options after ?, found #confirm=sent"),
        ("tcp://h:9?confirm=maybe", 'option confirm: expected "close" or "sent", found "maybe"'),
        ("tcp://h:9?ca=/x", 'tcp has no option "ca"; expected "confirm"'),
        ("tcp://u:p@h:9", "expected no user or password"),
        ("http://u:p@h/x#authorization=/f", "not both"),
        ("tcp://h:9?confirm_s=-1", "option confirm_s: expected a number of seconds"),
        ("tcp://h:9?confirm=sent&confirm_s=1", "expected no option confirm_s with confirm=sent"),
        ("syslog+udp://h:9?framing=newline", 'syslog+udp has no option "framing"'),
        ("syslog+tcp://h:9?framing=lf", 'expected "octet-counting" or "newline"'),
        ("syslog+unix://dev/log", "such as syslog+unix:///dev/log"),
        ("file:/dev/log", "expected syslog+unix:///dev/log"),
        ("/dev/log", "syslog+unix:///dev/log"),
        ("otlp+http://h?type=text/plain", 'expected "application/json" or "application/x-protobuf"'),
        ("otlp+http://h?resource=prod", "option resource: expected NAME:VALUE"),
        ("http://h/a b", "expected a URL without whitespace or control characters"),
        ("http://h/x#ca=/x", 'http has no option "ca"'),
        ("https://h/x#ca=", "option ca: expected the path of a file"),
        ("syslog+udp://h:1?facility=9", 'option facility: expected "kern" or'),
        ("syslog+udp://h:1?app=a%20b", "option app: expected 1 to 48 printable"),
        ("loki+http://h/x?label=job", "option label: expected NAME:VALUE"),
        ("loki+http://h/x?label=job:\udcff", "option label: expected NAME:VALUE"),
        ("loki+http://h/x?header=Host:a", "such as X-Scope-OrgID:team-a"),
        ("https://h/x#key=/k", "expected option cert too"),
        ("http://h/a\tb", "expected a URL without whitespace or control characters"),
        ("tcp://h\n:9", "expected a URL without whitespace or control characters"),
    ],
)
def test_an_invalid_sink_error_states_the_expected_form(text: str, expected: str) -> None:
    with pytest.raises(ValueError, match="expected ") as caught:
        parse_sink(text)
    assert expected in str(caught.value)


def test_any_number_of_sinks_can_come_from_a_file_or_the_command_line() -> None:
    assert load_settings(sets=["log.sinks=stdout,file:a,stderr"]).log.sinks == ("stdout", "file:a", "stderr")
    assert load_settings(sets=['log.sinks=["tcp://h:1"]', SPOOL]).log.sinks == ("tcp://h:1",)
    assert load_settings(sets=["log.sinks=tcp://h:1", "node.data_dir=x"]).log.spool_dir == ""
    assert load_settings(sets=["log.sinks=file:a"]).log.spool_dir == ""  # needs none


def test_mistakes_are_one_line() -> None:
    assert error_of(sets=["log.sinks=stdout,nowhere"]).startswith(
        '--set log.sinks=stdout,nowhere: "nowhere": '
    )
    assert "expected each sink once" in error_of(sets=["log.sinks=tcp://h:1,tcp://h:1?confirm=sent", SPOOL])
    assert "expected log.spool_dir or node.data_dir too" in error_of(sets=["log.sinks=tcp://h:1"])
    nul = 'log.file="a\\u0000b"'
    assert error_of(sets=[nul, "log.sinks=file:b"]) == f'--set {nul}: expected "", "-" or a path'


@pytest.fixture
def spellings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Give paths that all lead to the file b.log, which isn't there yet."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "a").mkdir()
    (tmp_path / "link").symlink_to("b.log")
    (tmp_path / "folder").symlink_to(tmp_path)
    return ["b.log", "./b.log", "a/../b.log", str(tmp_path / "b.log"), "~/b.log", "link", "folder/b.log"]


@pytest.mark.parametrize("is_there", [False, True])
def test_two_spellings_of_one_file_are_rejected(spellings: list[str], is_there: bool) -> None:
    """Each sink would rotate the file while the other kept writing to the rotated one."""
    if is_there:
        Path("b.log").touch()
        Path("hard").hardlink_to("b.log")
        spellings.append("hard")
    for other in spellings[1:]:
        error = error_of(sets=[f"log.sinks=file:b.log,file:{other}"])
        assert error.endswith(
            f'{format_value("file:" + other)}: expected each sink once; "file:b.log" is the same'
        )
        error = error_of(sets=["log.sinks=file:b.log", f"log.file={other}"])
        same = f'log.file = {format_value(other)} is also used by the sink "file:b.log"'
        assert error.endswith(f": expected two files, but {same}")
    assert load_settings(sets=["log.sinks=file:b.log,file:a/b.log", "log.file=c.log"]).log.file == "c.log"


@pytest.mark.parametrize("sample", sorted(SAMPLES.iterdir()), ids=lambda path: path.name)
def test_each_collector_sample_names_valid_sinks(sample: Path) -> None:
    """A sample that is not for a sink names none."""
    for url in re.findall(r'log\.sinks = \["(.*)"\]', sample.read_text("utf-8")):
        assert not parse_sink(url).is_local


def test_the_documented_sinks_are_right() -> None:
    text = (ROOT / "docs" / "LOGGING.md").read_text("utf-8").replace("HOST", "h").replace("PORT", "1")
    found = re.findall(r"`((?:tcp|relp\S*|syslog\+\w+|https?|loki\+\w+)://[^` ]+)`", text)
    assert found
    for url in found:
        parse_sink(url)


def test_keys_are_names_of_files_and_differ_with_the_target_but_not_with_the_options() -> None:
    one, other, same = map(parse_sink, ("http://h/a/b", "http://h/a_b", "http://h/a/b#gzip=no"))
    assert one.key == same.key != other.key
    assert "/" not in one.key and one.name == "http://h:80/a/b"
    assert parse_sink("tcp://[::1]:5").name == "tcp://[::1]:5"


def test_each_field_has_one_type_for_elasticsearch() -> None:
    """Elasticsearch infers a field's type from the first event, and rejects events that do not fit."""
    template = json.loads((SAMPLES / "elasticsearch.json").read_text())["template"]["mappings"]["properties"]
    schema = json.loads((ROOT / "config" / "events.schema.json").read_text())["$defs"]
    types: dict[str, set[str]] = {}
    for event in schema.values():
        for name, field in event.get("properties", {}).items():
            found = field.get("type", "string")
            types.setdefault(name, set()).update([found] if isinstance(found, str) else found)
    unclear = {name for name, found in types.items() if len(found) > 1 or "number" in found}
    assert {"previous", "duration_ms"} <= unclear <= set(template) <= set(types)


def test_the_manual_names_all_fields_whose_names_with_dots_elasticsearch_may_refuse() -> None:
    schema = json.loads((ROOT / "config" / "events.schema.json").read_text())["$defs"]
    fields = {name: field for event in schema.values() for name, field in event.get("properties", {}).items()}
    named_by_users = {
        name for name, field in fields.items() if field.get("propertyNames") == {"type": "string"}
    }
    (paragraph,) = re.findall(
        r"\*\*Tags and .*with dots.*", (ROOT / "docs" / "internals" / "LOG-DELIVERY.md").read_text("utf-8")
    )
    assert named_by_users == set(re.findall(r'`"(\w+)"`', paragraph))


def test_display_names_are_redacted_and_distinct(tmp_path: Path) -> None:
    sinks = [parse_sink(f"https://h/in?key=SECRET-{number}") for number in range(2)]
    first = sink_display_name(sinks[0], [])
    assert [first, sink_display_name(sinks[1], [first])] == [
        "https://h:443/…",
        "https://h:443/… (2)",
    ]
    before = tmp_path / f"https-h-443-in-key-SECRET-1-{sinks[1].digest}.offset"  # as older versions called it
    before.touch()
    path = offset_path(tmp_path, sinks[1])
    assert path.exists() and "SECRET" not in path.name


@pytest.mark.parametrize(
    ("sink", "expected"),
    [
        ("file:a?levl=debug", "?level=LEVEL"),
        ("file:a#level=debug", "?level=LEVEL"),
        ("http://h/in?x=1&level=warning", "#level=LEVEL"),
        ("file:a?level=debug", None),
        ("http://h/in?level=3#level=warning", None),
    ],
)
def test_a_level_in_the_wrong_place_gets_a_warning(sink: str, expected: str | None) -> None:
    warnings = find_setting_warnings(load_settings(sets=[f"log.sinks={sink}", SPOOL]))
    assert [expected in each.split() for each in warnings] == ([True] if expected else [])


def test_no_sample_promises_more_than_its_collector_keeps() -> None:
    """A TCP collector sends no acknowledgement, so the node cannot know that rsyslog failed to write."""
    assert "disk is full" in (SAMPLES / "rsyslog.conf").read_text("utf-8")
    for sample in SAMPLES.iterdir():
        assert not re.search(r"log\.sinks.*(nothing is lost|no loss|lossless)", sample.read_text("utf-8"))


@pytest.mark.parametrize(
    ("log", "kinds"),
    [
        (LogSettings(sinks=("relp://h:1", "http://h/")), ["stdout", "relp", "http"]),
        (LogSettings(sinks=("relp://h:1", "stdout?level=error")), ["relp", "stdout"]),
        (LogSettings(sinks=("relp://h:1", "file:a")), ["relp", "file"]),
        (LogSettings(sinks=("relp://h:1",), file="/dev/null"), ["file", "relp"]),
        (LogSettings(sinks=("syslog+unix:///dev/log",)), ["syslog+unix"]),
    ],
)
def test_the_journal_continues_beside_collectors_alone(log, kinds, monkeypatch):
    output = os.fstat(1)
    monkeypatch.setenv("JOURNAL_STREAM", f"{output.st_dev}:{output.st_ino}")
    assert [sink.kind for _, sink in list_sinks(log)] == kinds


def test_collectors_replace_any_other_default_output(monkeypatch):
    monkeypatch.delenv("JOURNAL_STREAM", raising=False)
    assert [sink.kind for _, sink in list_sinks(LogSettings(sinks=("relp://h:1",)))] == ["relp"]

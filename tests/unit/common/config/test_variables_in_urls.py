"""Variables in the URLs of log sinks, receivers and health checks."""

import os
from urllib.parse import parse_qs, unquote, urlsplit

import pytest

from gossip.cli.main import main
from gossip.common.config.checks import parse_check
from gossip.common.config.loader import load_config
from gossip.common.config.receivers import parse_receiver
from gossip.common.config.sinks import parse_sink
from gossip.core.redaction import format_setting, redact_secrets
from tests.support.config_helpers import error_of

AWKWARD = [
    *("Zx9/qLm+Tr4=", "12/ab", "a@b:c", "a?b#c", "a&b=c", "[ab]", "a b", "a'b\"c", "ab%41cd", "100%"),
    *("a,stdout", "a;http://other/", "a, exec:true", "a,", "a/b&c%2Fd", "${OTHER}"),
]


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("gossip.core.redaction._registered_secrets", [])


def write(text):
    with open("a.toml", "w", opener=lambda *how: os.open(*how, 0o600)) as file:
        file.write(f'log.spool_dir = "spool"\n{text}')
    return "a.toml"


@pytest.mark.parametrize("value", AWKWARD)
@pytest.mark.parametrize("ending", ["", "\n"])
def test_credentials_and_options_arrive_unchanged(value, ending, monkeypatch):
    monkeypatch.setenv("V", value + ending)
    url = "https://app:${V}@host/in?key=${UNSET:-${V}}&b=1"
    text = f'log.sinks = "{url}#header=X-A:${{V}}"\nnotify.urls = ["{url}"]\nchecks.a.run = "{url}#ca=${{V}}"'
    loaded = load_config(write(text))
    (sink,) = map(parse_sink, loaded.settings.log.sinks)
    (receiver,) = map(parse_receiver, loaded.settings.notify.urls)
    check = parse_check(loaded.settings.checks["a"]["run"])
    assert (sink.host, sink.user_and_password) == ("host", f"app:{value}".encode())
    assert (sink.option("header"), check.ca_file) == (f"X-A:{value}", value)
    for sent in map(urlsplit, (receiver.url, check.target)):
        assert (sent.hostname, unquote(sent.password)) == ("host", value)
    for sent in map(urlsplit, (sink.target, receiver.url, check.target)):
        assert parse_qs(sent.query) == {"key": [value], "b": ["1"]}
    assert not loaded.warnings


@pytest.mark.parametrize(("reference", "password"), [("${V}", b"p@ss/"), ("${literal:V}", b"p%40ss%2F")])
def test_an_encoded_value_is_decoded_unless_it_is_marked_as_literal(reference, password, monkeypatch):
    monkeypatch.setenv("V", "p%40ss%2F")
    loaded = load_config(write(f'log.sinks = ["http://app:{reference}@host/"]'))
    assert parse_sink(loaded.settings.log.sinks[0]).user_and_password == b"app:" + password
    assert ["${literal:V}" in each for each in loaded.warnings] == [True] * (reference == "${V}")


@pytest.mark.parametrize(
    ("written", "value"),
    [
        ("${V}", "https://app:a%2Fb@host/in?a=1&b=2"),
        ("${V}@host/", "https://app:word"),
        ("https://${V}/in", "[::1]:8080"),
        ("https://${V}@host/", "app:word"),
        ("https://host/${V}", "a/b?c=d"),
        ("syslog+udp://host:514?${V}", "app=a&facility=local3"),
        ("https://host/?a=1,${V}", "tcp://other:1?confirm=sent"),
        ("https://host/?a=1,file:/logs/${V}", "a+b"),
        ("file:/logs/a&b=${V}", "c d"),
    ],
)
def test_other_variables_may_hold_parts_of_the_url(written, value, monkeypatch):
    monkeypatch.setenv("V", value)
    expanded = load_config(write(f'log.sinks = "{written}"')).settings
    assert expanded == load_config(write(f'log.sinks = "{written.replace("${V}", value)}"')).settings


@pytest.mark.parametrize(
    "sink",
    [
        "ftp://app:${V}@host/",
        "app:${V}@host",
        "otlp+http://host?header=${V}",
        "otlp+http://host?heder=a:${V}",
        "otlp+http://host?header=host:${V}",
    ],
)
def test_an_error_quotes_no_part_of_the_value_whatever_the_name_of_its_variable(sink, monkeypatch):
    monkeypatch.setenv("V", "First/&Second" * 10)
    error = error_of(write(f'log.sinks = ["{sink}"]'))
    assert "expected" in error and "First" not in error and "Second" not in error


def test_a_valid_value_is_hidden_in_its_url_and_nowhere_else(monkeypatch, capsys):
    monkeypatch.setenv("V", "First/ 'Second")
    file = write('log.sinks = ["https://app:${V}@host/?a=${V}#header=X-A:${V}"]')
    assert main(["--check-config", "-c", file]) == 0
    shown = capsys.readouterr().out + format_setting(load_config(file).settings.log.sinks)
    assert "First" not in shown and "Second" not in shown
    assert redact_secrets("First/ 'Second") == "First/ 'Second"

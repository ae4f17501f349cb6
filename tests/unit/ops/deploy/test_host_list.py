"""A value in a machines file means what it does in a settings file, or a message names the cause."""

from argparse import Namespace
from time import process_time

import pytest

from gossip.common.config.loader import ConfigError, load_settings
from gossip.ops.deploy.host_list import hosts_from_args


@pytest.fixture
def read(tmp_path, capsys):
    """A function that reads a machines file, and returns the first host's words and all messages."""

    def read_text(text):
        (tmp_path / "machines").write_text(text)
        try:
            hosts = hosts_from_args(Namespace(machines=str(tmp_path / "machines"), host=[]))
        except ConfigError as error:
            return None, f"{capsys.readouterr().err}{error}"
        return [*hosts[0].args[1::2]], capsys.readouterr().err

    return read_text


@pytest.mark.parametrize(
    "assignment",
    [
        'node.join=["10.0.0.1:5001", "[::1]:5001",]',
        "log.leave_out=['pull_finished']",
        r'hooks.run=[ "/bin/a \"b ] c\" #d", "/bin/e f,g" ]',
        'log.fields={release="1.10"}',
        'checks."a b"={ run = "exec:a b", every_s = 2, affects = ["http"] }',
        'checks.primary={ run = "exec:a b", sets_tags = { writes = 5432 } }',
        'services.shop={ tags = { role = "web" }, fail_open = false }',
        r"""checks.db={ run = '''exec:grep -q 'state\s*ok' /run/db''', affects = ["db"] }""",
        r'''hooks.run=["""/bin/sh -c "a b" c"""]''',
        "health.fail_open=false",
        "gossip.interval_s=1.5",
    ],
)
def test_a_value_means_the_same_as_in_a_settings_file(read, tmp_path, assignment):
    (tmp_path / "same.toml").write_text(f"{assignment}\ntags.a='b'")
    words, messages = read(f"host {assignment} tags.a=b # it's [new]")
    assert not messages
    assert load_settings(sets=words) == load_settings(tmp_path / "same.toml")


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("task.id=7 nodejs.name=x nodepool.name=a healthcheck.path=/up", None),
        ("checksum.app=sha256:1f checkmk.site=main", None),
        ("healthcheck.url=http://a/up healthcheck.timeout=5s healthcheck.args=-v checkmk.url=http://a", None),
        ("https.listen=0.0.0.0:443 httpd.listen=80 ddns.domain=a dnsmasq.domain=a", None),
        ("nomad.cluster=a consul.socket=/a host.timeout=3 ntfy.url=http://a", None),
        ("app.tier=front service.name=shop https.port=443 code.name=x checkout.url=http://a", None),
        (
            "tags.check.shop=x check.shop= ports=[80,443] color=#fff node.state=1#a node.join=[::1]:5001,b",
            None,
        ),
        ("""node.join=['"a"','"b"']""", ['node.join=["a","b"]']),
        ("""node.join='["a", "b"]' tls.secret="/a,/b" """, ['node.join=["a", "b"]', "tls.secret=/a,/b"]),
        ('checks.shop= "room=2nd floor"', ["checks.shop=", "room=2nd floor"]),
        (r'a="C:\" b="D:\"', ["a=C:\\", "b=D:\\"]),
    ],
)
def test_ordinary_words_cause_no_warning(read, line, words):
    assert read(f"[::1] {line}") == (words or line.split(), "")


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("healthcheck.shop=http://a/up", "did you mean checks.shop?"),
        ("health_checks.shop=exec:true", "did you mean checks.shop?"),
        ("healthcheck.every_s=2", "did you mean health.every_s?"),
        ("nodes.name=a", "did you mean node.name?"),
        ("tsl.mode=require", "did you mean tls.mode?"),
        ("htp.listen=8080", "did you mean http.listen?"),
        ("chacks.shop=tcp://a:1", "did you mean checks.shop?"),
        ("Checks.shop=x", "did you mean checks.shop?"),
        ("chekcs.shop.every_s=2", "did you mean checks.shop.every_s?"),
        ("service.shop.port_tag=http", "did you mean services.shop.port_tag?"),
        ("tag.role=web", "did you mean tags.role?"),
        ("logging.level=debug", "did you mean log.level?"),
        ("hook.run=/bin/a", "did you mean hooks.run?"),
        ('roles=["a","b"]', "takes no list"),
        ('tags={role="web"}', "not a section"),
        ("[checks] shop=tcp://a:1", "section headers"),
        ('role="web"#new', "# is part of the value"),
        (r'note="a\tb"', "backslash"),
        ("services.shop.tags=role=web, zone=eu", "space after a comma"),
        ('services.shop.consul_tags="a=b,c"', "commas separate"),
        ("checks.a.affects=[http]", "not a valid list"),
        ('checks.a= "http://a/?b=c"', "a space ends the value"),
        ('checks.a.affects= "role=web"', "a space ends the value"),
        ("log.fields={release=1.10}", "last zero"),
    ],
)
def test_a_likely_mistake_keeps_its_meaning_with_a_warning(read, line, cause):
    words, messages = read(f"host {line}")
    assert words == line.replace('"', "").split()
    assert cause in messages


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ('host role = "web"', "spaces around ="),
        ('host role= "web"', "space after ="),
        ("host node.join=a, b", "space after a comma"),
        ('host hooks.run=[\n"/bin/a",\n]', "on one line"),
        ("host\n[checks.shop] # new", "line 2: section headers"),
        ("host\n  role=web", "on their host's line"),
        (r'host note="a\"b"', "backslash"),
        ('host log.level="${LEVEL}"', "variables are expanded only"),
    ],
)
def test_an_error_names_the_cause(read, text, cause):
    words, messages = read(text)
    assert words is None and cause in messages


def test_a_warning_appears_once_and_without_the_value(read):
    _, messages = read("a check.shop=http://a/token\nb\nc check.shop=http://c/token")
    (warning,) = messages.splitlines()
    assert "lines 1, 3: check.shop is a tag; did you mean checks.shop?" in warning and "token" not in warning


@pytest.mark.parametrize(
    ("start", "repeated", "end"),
    [
        ("host gossip.allow=[", '"10.0.0.0/24" , ', "]"),
        ("host hooks.run=[", '"a" ', ""),
        ("host", " a=[", ""),
        ("host", " a={", ""),
        ("host node.join=[", "::::::::", ""),
        ('host note="', '\\"' * 4, "x"),
        ("[node.", " " * 16, "x"),
    ],
)
def test_a_long_line_takes_linear_time(read, start, repeated, end):
    def measure_s(count):
        began = process_time()
        read(start + repeated * count + end)
        return process_time() - began

    assert measure_s(4000) < 60 * measure_s(200) + 0.3  # quadratic time would give a factor of 400

"""Advice about a sink's URL works when it is followed literally, and reveals no secret."""

import re

import pytest
from gevent import ssl

from gossip.common.config.lint import find_setting_warnings
from gossip.common.config.sinks import parse_sink
from gossip.server.log.ship.answer_judge import SentRequest, judge_answer
from gossip.server.log.ship.delivery import explain_failure
from gossip.server.log.ship.relp_transport import _protocol_hint
from gossip.server.net.outbound.http_messages import Response
from tests.support.log.collectors import with_sinks
from tests.support.processes import ROOT

SECRET = "0123abcd4567ef890123abcd4567ef89"
OPTIONS = [
    "",
    "{mark}",
    "{mark}header=Api-Key:{secret}",
    "{mark}level=warning&authorization=/etc/a%26b",
    "{mark}header=Api-Key:{secret}&header=Authorization:{secret}&",
]
OWN_SEGMENTS = ("a", "in")
KEPT_OPTIONS = ("header", "level", "authorization")


def warn(url):
    return [*find_setting_warnings(with_sinks(url))]


def add_options(url, options):
    return url + options.format(mark=parse_sink(url).scheme.options_mark, secret=SECRET)


def fill_in(advised, url):
    """Replace each hidden segment of the path with the user's own, and any other `…` with the secret."""
    own = (each for each in parse_sink(url).path.split("/") if each in (SECRET, *OWN_SEGMENTS))
    return re.sub(r"(?<=[^/]/)…", lambda _: next(own), advised).replace("…", SECRET)


def follow(url, advice):
    """Do what the advice says, check that the sink keeps its credentials, and return the new URL."""
    assert SECRET not in advice
    if found := re.search(r"add the option (\S+) at the end of the URL", advice):
        new_url = url + found[1]
    else:
        found = re.search(
            r"(?:use|should be|needs) (\S+://\S+) (with your own value for each …|instead)", advice
        )
        new_url = found[1] if found[2] == "instead" else fill_in(found[1], url)
    old, new = parse_sink(url), parse_sink(new_url)
    assert {each for each in old.options if each[0] in KEPT_OPTIONS} <= {*new.options}
    assert new.user_and_password == old.user_and_password
    return new_url


def refuse(url, status, body=b"", **headers):
    """Return the reason in `shipping_failed` after this answer."""
    sink = parse_sink(url)
    request = SentRequest(sink, {}, is_gzipped=True)
    return explain_failure(judge_answer(request, Response(status, "", headers, body), 0.0), sink)


@pytest.mark.parametrize("options", OPTIONS)
@pytest.mark.parametrize(
    ("url", "status", "body", "option", "value"),
    [
        ("http://h/in", 415, b"", "type", "application/json"),
        ("otlp+http://h", 415, b"", "type", "application/x-protobuf"),
        ("loki+http://h/", 401, b"no org id", "header", "X-Scope-OrgID:TENANT"),
        (
            "https://h/services/collector/raw",
            400,
            b'{"text":"Data channel is missing","code":10}',
            "header",
            r"X-Splunk-Request-Channel:[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}",
        ),
    ],
)
def test_following_a_hint_sets_the_option(url, status, body, option, value, options):
    url = add_options(url, options)
    assert re.fullmatch(value, parse_sink(follow(url, refuse(url, status, body))).option(option))


@pytest.mark.parametrize("options", OPTIONS)
@pytest.mark.parametrize(
    ("url", "answer", "wanted"),
    [
        ("http://h/in", (400, b"sent to HTTPS port"), "https://h:80/in"),
        ("http://h/v1/logs", (200, b"{}"), "otlp+http://h:80/v1/logs"),
        ("http://h/opentelemetry/v1/logs", (200, b""), "otlp+http://h:80/opentelemetry/v1/logs"),
        ("http://h/loki/api/v1/push", (400, b""), "loki+http://h:80/loki/api/v1/push"),
        ("http://h:4318/in", (415, b""), "otlp+http://h:4318/v1/logs"),
        ("otlp+https://h/loki/api/v1/push", (400, b""), "loki+https://h:443/loki/api/v1/push"),
    ],
)
def test_following_a_hint_changes_the_scheme(url, answer, wanted, options):
    url = add_options(url, options)
    assert parse_sink(follow(url, refuse(url, *answer))).name == wanted


@pytest.mark.parametrize("options", OPTIONS)
@pytest.mark.parametrize(
    ("url", "location", "wanted"),
    [
        ("loki+http://h/push", "https://h/push", "loki+https://h:443/push"),
        ("otlp+http://h:1/a/b", "c", "otlp+http://h:1/a/c"),
        (f"http://h/a?password={SECRET}", f"/b?password={SECRET}", f"http://h:80/b?password={SECRET}"),
        (f"http://h/a?time-field={SECRET}", f"/b?time-field={SECRET}", f"http://h:80/b?time-field={SECRET}"),
    ],
)
def test_following_a_redirect_keeps_the_format(url, location, wanted, options):
    url = add_options(url, options)
    assert parse_sink(follow(url, refuse(url, 301, Location=location))).name == wanted


@pytest.mark.parametrize("location", ["http://[", "file:/etc/passwd", "tcp://h:1"])
def test_a_redirect_to_no_collector_is_not_recommended(location):
    assert refuse("http://h/", 302, Location=location).endswith("; check its address in log.sinks")


@pytest.mark.parametrize("location", ["https://sso.example.org/login", "http://h/in"])
@pytest.mark.parametrize("url", ["https://h/#header=Key:a", "https://h/#authorization=a", "https://me:a@h/"])
def test_credentials_are_not_attached_to_another_host_or_to_plain_http(url, location):
    reason = refuse(url, 302, Location=location)
    assert location in reason.split() and "should be" not in reason


@pytest.mark.parametrize("query", ["fennel0123=1", "fennel0123", "key=fennel0123"])
def test_any_part_of_the_query_is_removed_from_a_quoted_answer(query):
    assert "fennel" not in refuse(f"http://h/in?{query}", 403, f"unknown key in /in?{query}".encode())


def test_a_key_is_removed_from_the_target_of_a_redirect():
    assert "fennel" not in refuse("http://h/in?key=fennel0123", 302, Location="/login/fennel0123")


@pytest.mark.parametrize("url", ["http://h/loki/api/v1/push?apiKey=a", "http://h:4318/in?apiKey=a"])
def test_a_key_in_a_query_that_cannot_be_kept_moves_to_a_header(url):
    advice = refuse(url, 400)
    (option,) = re.findall(r"the query cannot be kept, so append (\S+)", advice)
    assert parse_sink(follow(url, advice) + option).option("header") == "NAME:VALUE"


@pytest.mark.parametrize(
    ("url", "wanted"),
    [
        ("relp+tls://h:1?ca=a&level=info", "relp://h:1?level=info"),
        ("syslog+tls://h:1?cert=a&key=b", "syslog+tcp://h:1"),
        ("https://h:1/in#ca=a&gzip=no", "http://h:1/in#gzip=no"),
    ],
)
def test_following_a_hint_removes_tls_and_its_options(url, wanted):
    error = ssl.SSLError(1, "wrong version number")
    error.reason = "WRONG_VERSION_NUMBER"
    assert follow(url, explain_failure(error, parse_sink(url))) == wanted


def test_a_redirect_to_a_port_without_tls_is_not_blamed_on_the_sink():
    error = ssl.SSLError(1, "wrong version number")
    error.reason = "WRONG_VERSION_NUMBER"
    assert explain_failure(error, parse_sink("http://h/in")).endswith("the collector's redirect to https")
    assert "unless a redirect" in explain_failure(error, parse_sink("https://h/in"))


def test_a_refused_key_is_not_called_missing():
    reason = refuse(f"http://h/#header=Api-Key:{SECRET}", 401)
    assert "the key in the option header" in reason and "to send some" not in reason


@pytest.mark.parametrize(
    ("url", "status"),
    [
        ("http://h:4318#level=info", 400),
        ("http://h:4318?a=b", 400),
        ("otlp+http://h", 404),
        ("http://g/", 301),
        ("http://h/", 301),
    ],
)
def test_no_advice_ends_in_something_to_copy(url, status):
    """`status` appends a full stop."""
    assert not re.search(r"[/=]\S*$", refuse(url, status, Location="http://h/in"))


@pytest.mark.parametrize("url", ["file:a#level=debug", "http://h/in?level=warning"])
def test_no_warning_ends_in_an_option(url):
    (warning,) = warn(url)
    assert "=" not in warning.split()[-1]


def test_following_a_hint_leads_from_relp_to_syslog():
    url = "relp+tls://h:6514?ca=ca.pem&level=info"
    hint = _protocol_hint(parse_sink(url), is_silent=True)
    assert follow(url, hint) == "syslog+tls://h:6514?ca=ca.pem&level=info"


@pytest.mark.parametrize(
    "url", [f"http://me:{SECRET}@h/", "http://h/#authorization=a", f"http://h/#header=authorization:{SECRET}"]
)
def test_no_second_source_of_credentials_is_suggested(url):
    reason = refuse(url, 401)
    assert "check the credentials" in reason and "=" not in reason and SECRET not in reason


@pytest.mark.parametrize("url", ["http://me:fennel@h:4318", "http://h:4318#authorization=Bearer fennel"])
def test_a_password_or_a_pasted_token_is_not_shown(url):
    reason = refuse(url, 400)
    assert "fennel" not in reason and reason.endswith("with your own value for each …")


def test_splunks_wrong_index_is_not_blamed_on_the_format():
    assert "type=" not in refuse("https://h/services/collector/raw", 400, b'{"text":"Incorrect index"}')


@pytest.mark.parametrize(
    "url", [f"https://h/#header=Key:{SECRET}#type=text/plain", f"otlp+https://h?header=Key:{SECRET}?gzip=no"]
)
def test_an_option_that_became_part_of_a_key_gets_a_warning(url):
    (warning,) = warn(url)
    wrong, right = re.search(r"(\S+) is part of .* write (\S+) instead", warning).groups()
    assert SECRET not in warning and warn(url.replace(wrong, right)) == []
    assert parse_sink(url.replace(wrong, right)).option("header") == f"Key:{SECRET}"


def test_the_query_of_a_url_in_a_header_is_no_option():
    assert warn("https://h/#header=Referer:https://a.example/?type=1") == []


@pytest.mark.parametrize("token", ["Zq7", "Zq7-is-longer", "Zq7%20x"])
def test_no_answer_or_advice_shows_the_users_path(token):
    url = f"http://h/in/{token}"
    texts = [
        refuse(url, 404, f"invalid: cannot POST /in/{token}".encode()),
        refuse(url, 301, Location=f"https://h/in/{token}"),
        refuse(url, 302, Location=f"https://sso/login/in/{token}"),
        refuse(f"{url}/loki/api/v1/push", 400),
    ]
    assert "Zq7" not in str(texts)
    assert "invalid" in texts[0] and "loki+http://h/…/…/loki/api/v1/push" in texts[3]


def test_the_manuals_urls_are_valid():
    urls = re.findall(r"(?m)^\|[^|]+\| `([\w+]+://[^`]+)`", (ROOT / "docs" / "LOGGING.md").read_text("utf-8"))
    assert len(urls) > 20
    assert [warning for url in urls for warning in warn(url.replace("PORT", "1"))] == []


def test_the_error_for_a_space_names_its_escape():
    with pytest.raises(ValueError, match="%20"):
        parse_sink("http://h:8123/?query=INSERT INTO logs FORMAT JSONEachRow")

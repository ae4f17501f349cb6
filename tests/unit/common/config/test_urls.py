"""Typed or pasted URLs either work as in a browser, or are rejected with the expected form."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.common.config.urls import parse_url, to_ascii_hostname
from tests.support.config_helpers import error_of

SCHEMES = ("http", "https")
LONG = "a" * 64


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("HTTPS://Web.Example/A?b=c", "https://web.example/A?b=c"),
        ("http://h:080/x%", "http://h:80/x%"),
        ("http://h:/", "http://h/"),
        ("http://müller.example/ä?€=ü", "http://xn--mller-kva.example/%C3%A4?%E2%82%AC=%C3%BC"),
        ("http://my_host.example./", "http://my_host.example./"),
        ("http://me:p@ß:%41@h/", "http://me:p@%C3%9F:%41@h/"),
        ("http://[::1]:80/", "http://[::1]:80/"),
        ("http://[fe80::1%25eth0]/", "http://[fe80::1%eth0]/"),
        ("http://127.1/", "http://127.1/"),
    ],
)
def test_urls_are_parsed_as_a_browser_does(text: str, url: str) -> None:
    assert parse_url(text, SCHEMES, "").geturl() == url


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("web.example/x", "a web address"),
        ("http:/web.example/x", "a web address"),
        ("ftp://web.example/x", "a web address"),
        ("http://", "a web address"),
        ("https://https://web.example/x", "once, not twice"),
        ("<https://web.example/x>", "without the <"),
        ("https://web.example/x”", "without the ”"),
        ("http://web.example/a b", "without whitespace"),
        ("http://web.exa\tmple/", "without whitespace"),
        ("http://web.example/x\n", "without whitespace"),
        ("http://web.example/\u200b", "without whitespace"),
        ("http://web..example/", "at most 63 between dots"),
        (f"http://{LONG}.example/", "at most 63 between dots"),
        (f"http://{LONG[:60]}ü.example/", "at most 63 between dots"),
        (f"http://{'a.' * 150}example/", "253 in all"),
        ("http://web!.example/", "letters, digits"),
        ("http://straße.example/", "begins with xn--"),
        ("http://h:0/", "a port from 1 to 65535"),
        ("http://h:70000/", "a port from 1 to 65535"),
        ("http://h:80a/", "a port from 1 to 65535"),
        ("http://me:pa/ss@h/", "%2F for /"),
        ("http://me:pa[ss@h/", "%5B for ["),
        ("http://::1/", "in brackets"),
        ("http://[::1/", "in brackets"),
        ("http://[10.0.0.7]/", "in brackets"),
    ],
)
def test_invalid_urls_are_rejected_with_the_expected_form(text: str, expected: str) -> None:
    with pytest.raises(ValueError, match="expected ") as caught:
        parse_url(text, SCHEMES, "expected a web address")
    assert expected in str(caught.value)


@given(st.text(st.sampled_from("ab.:/@[]%#?-_ü€ß。\u200d\x00 12"), max_size=30) | st.text(max_size=30))
def test_every_accepted_url_can_be_requested(rest: str) -> None:
    """`http.client` accepts only ASCII, and the resolver only names that fit into DNS."""
    try:
        url = parse_url(f"http://{rest}", SCHEMES, "")
    except ValueError as error:
        assert type(error) is ValueError  # and no UnicodeError
        return
    assert f"{url.netloc}{url.path}{url.query}".isascii()
    assert url.hostname and (url.port or 80) > 0
    url.hostname.encode("idna")
    assert parse_url(url.geturl(), SCHEMES, "").geturl() == url.geturl()


@pytest.mark.parametrize("name", ["a..b", f"{LONG}.example", "ä ö", "a/b"])
def test_an_invalid_host_name_is_rejected(name: str) -> None:
    with pytest.raises(ValueError, match="expected a hostname"):
        to_ascii_hostname(name)


@pytest.mark.parametrize("url", ["http://a..b/KEY", "http://h:80a/KEY", "“http://h/KEY”", "http:/h/KEY"])
@pytest.mark.parametrize("setting", ["notify.urls", "checks.web", "log.sinks"])
def test_no_setting_accepts_an_unusable_url(setting: str, url: str) -> None:
    assert "expected " in error_of(sets=[f"{setting}={url}"])


@pytest.mark.parametrize("name", ["a..b", f"{LONG}.example"])
def test_node_join_rejects_an_invalid_host_name(name: str) -> None:
    assert "at most 63 between dots" in error_of(sets=[f"node.join={name}:5001"])

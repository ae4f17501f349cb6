"""Text that is safe to print."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.core.redaction import redact_secrets
from gossip.core.text import (
    escape_invisible,
    format_significant,
    isolate_rtl,
    printable,
    shorten_middle,
    shorten_reason,
)


@given(st.text(), st.integers(4, 50))
def test_printable_is_printable_and_cut(text: str, limit: int) -> None:
    shown = printable(text, limit)
    assert shown.isprintable()
    assert len(shown) <= limit


@given(st.text("ab/: \n\u65e5", max_size=200), st.integers(4, 100))
def test_a_reason_never_exceeds_its_limit(text: str, limit: int) -> None:
    assert len(shorten_reason(text, limit)) <= limit


@pytest.mark.parametrize(
    ("text", "short"),
    [
        ("disk full: /etc/nginx/conf.d/shop.conf", "disk full: /etc/nginx/conf.d/shop.conf"),
        ("the disk is full: /etc/nginx/conf.d/shop.conf", "the disk is full: .../conf.d/shop.conf"),
        ("/etc/nginx/conf.d/shop.conf: the disk is full", ".../conf.d/shop.conf: the disk is full"),
        ("disk full: /etc/the-upstreams-of-the-shop-in-eu.conf", "disk full: ...ams-of-the-shop-in-eu.conf"),
        ("302 to http://sso/login/by/password?e=old", "302 to http://sso.../by/password?e=old"),
        ("/srv/a: full, as is '/srv/a/backups/daily'", "/srv/a: full, as is '.../backups/daily'"),
    ],
)
def test_a_cut_falls_on_the_path(text: str, short: str) -> None:
    assert shorten_reason(text, 40) == short


@pytest.mark.parametrize(
    "text",
    [
        '{"error":"database_unreachable","status":503,"timestamp":"2027-01-04T18:00:00Z","path":"/health"}',
        "<html><head><title>502_Bad_Gateway</title></head><body><center>nginx/1.22.1</center></body></html>",
        "replicas=3/5,state=degraded,reason=quorum_lost,since=2027-01-04T18:00:00Z,leader=none,term=17",
        "GET http://search/q?index=products&filter=available&sort=price&error=shard_unavailable failed",
        "test: /var/lib/mysql/relay/heartbeat is older than the limit of 300 seconds, so the replica stopped",
    ],
)
def test_a_reason_loses_its_middle_unless_a_path_can_take_the_whole_cut(text: str) -> None:
    assert shorten_reason(text, 80) == shorten_middle(text, 80) != text


def test_printable_keeps_what_is_and_escapes_the_rest() -> None:
    assert printable("é x") == "é x"
    assert printable("a\x1b[31m\n\u202e\ud800") == r"a\x1b[31m\n\u202e\ud800"
    assert printable("abcdefgh", 6) == "abc..."


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("http://h:1/input?api-key=SECRET&a=SECRET#type=x/y", "http://h:1/input?api-key=…&a=…#type=x/y"),
        ("https://h/?SECRET", "https://h/?…"),
        ("loki+https://me:SECRET@h/push?label=a:b", "loki+https://…@h/push?label=a:b"),
        ("user=curl -H 'X-Api-Key: SECRET SECRET' -sf h", "user=curl -H 'X-Api-Key: …' -sf h"),
        ("/opt/notify --token SECRET --api-key=SECRET --to me", "/opt/notify --token … --api-key=… --to me"),
        ("""x --token 'SECRET SECRET' --to me""", "x --token … --to me"),
        ("""x --token "SECRET" --to me""", "x --token … --to me"),
        ("""sh -c 'x --token SECRET'""", "sh -c 'x --token …'"),
        ("loki+http://h/#header=DD:SECRET&label=a:b", "loki+http://h/#header=DD:…&label=a:b"),
        (
            "curl https://hooks.slack.com/services/T0/B0/abcdEFGHijklMNOPqrstUVWX",
            "curl https://hooks.slack.com/services/T0/B0/…",
        ),
        ("https://chat.example.org/hooks/6wnrf4ihsibg3fjnbtpmf1xtnh", "https://chat.example.org/hooks/…"),
        (
            "http://h/loki/api/v1/push http://h/gossipd-events-prod/_bulk",
            "http://h/loki/api/v1/push http://h/gossipd-events-prod/_bulk",
        ),
        ("http://h/#header=SECRET&method=HEAD", "http://h/#header=…&method=HEAD"),
        ("http://h/#header=X:…", "http://h/#header=X:…"),
        ("ftp://h/?key=SECRET", "ftp://h/?key=…"),
        ("tls.key=/etc/gossipd/node.key", "tls.key=/etc/gossipd/node.key"),
        ("http://h/@me http://h?a=", "http://h/@me http://h?a="),
        ("http://me:SEC/RET?@h/x fails", "http://…@h/x fails"),
        ("http://h:80/@me http://[::1]:80/@me", "http://h:80/@me http://[::1]:80/@me"),
    ],
)
def test_secrets_are_left_out_of_addresses_and_commands(text: str, shown: str) -> None:
    assert redact_secrets(text) == shown


def test_names_that_differ_look_different() -> None:
    assert escape_invisible("web\u3164-1\ufe0f") == r"web\u3164-1\ufe0f"
    for text in ("web-1", "東京", "é", "\u2764\ufe0f"):  # an emoji
        assert escape_invisible(text) == text


def test_a_name_from_right_to_left_stays_in_its_column() -> None:
    name = "\u05e9\u05e8\u05ea \u05d0"
    assert isolate_rtl(f"{name}-1  10.0.0.7:5001") == f"{name}\u200e-1  10.0.0.7:5001"
    assert isolate_rtl("é  7") == "é  7"


def test_significant_digits_never_need_an_exponent() -> None:
    values = (0, 0.00004321, 0.4, 18.24, 99.96, 100, 999.7, 1020.4, 2e6)
    expected = ["0", "0.0000432", "0.4", "18.2", "100", "100", "1,000", "1,020", "2,000,000"]
    assert [format_significant(value) for value in values] == expected

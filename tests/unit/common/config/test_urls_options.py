"""Health checks, log sinks and alert receivers read the options of a URL alike."""

import pytest

from gossip.common.config.checks import parse_check
from gossip.common.config.receivers import parse_receiver
from gossip.common.config.sinks import parse_sink
from tests.support.config_helpers import error_of

SETTINGS = pytest.mark.parametrize("setting", ["checks.web", "log.sinks", "notify.urls"])


@pytest.mark.parametrize(
    ("url", "headers", "ca_file"),
    [
        ("https://h/#header=Authorization:Bearer t", {"Authorization": "Bearer t"}, ""),
        ("https://h/#header=X.Key: a+b%26&ca=/my ca.pem", {"X.Key": "a+b&"}, "/my ca.pem"),
        ("https://h/#header=X:1&header=X:2&ca=/a&ca=/b", {"X": "2"}, "/b"),
        ("https://h/#header=X-Key:", {}, ""),
        ("https://me:secret@h/#header=Authorization:other", {}, ""),
    ],
)
def test_all_read_the_same(url, headers, ca_file):
    for spec in (parse_check(url), parse_receiver(url)):
        assert (dict(spec.headers), spec.ca_file) == (headers, ca_file)
    assert (parse_sink(url).headers, parse_sink(url).option("ca")) == (headers, ca_file)


@SETTINGS
@pytest.mark.parametrize(
    ("url", "problem"),
    [
        ("http://h/#ca=/a", 'http has no option "ca"'),
        ("https://h/#ca=", "option ca: expected the path of a file"),
        ("https://h/#headers=X:sesame", 'https has no option "headers"'),
        ("https://h/#header=sesame", "option header: expected NAME:VALUE"),
        ("https://h/#header=Host:sesame", "option header: expected NAME:VALUE"),
        ("https://h/#header=X:a%0D%0AY:sesame", "option header: expected NAME:VALUE"),
        ("https://h/#header=X:open&sesame:1", "%26"),
    ],
)
def test_all_refuse_the_same_without_showing_a_header(setting, url, problem):
    error = error_of(sets=[f"{setting}={url}"])
    assert problem in error and "sesame" not in error

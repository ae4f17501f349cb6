"""The method and headers of an HTTP check, and that a header's value stays secret."""

import pytest
from gevent.pywsgi import WSGIServer
from gevent.server import StreamServer

from gossip.common.config.checks import parse_check
from gossip.common.config.loader import load_settings
from gossip.features.checks.runner import run_check
from gossip.server.check_config import check_settings
from tests.support.config_helpers import error_of
from tests.support.peers import ON_LOOPBACK, WAIT_TIMEOUT_S
from tests.support.processes import HOST

pytestmark = ON_LOOPBACK


@pytest.mark.parametrize(
    ("options", "wanted"),
    [
        ("", {"REQUEST_METHOD": "GET", "HTTP_ACCEPT": "*/*"}),
        ("#method=head&header=accept:text/plain", {"REQUEST_METHOD": "HEAD", "HTTP_ACCEPT": "text/plain"}),
        (
            "#header=Authorization:Bearer a+b=&method=POST&header=X-Probe:1",
            {"CONTENT_LENGTH": "0", "HTTP_AUTHORIZATION": "Bearer a+b=", "HTTP_X_PROBE": "1"},
        ),
    ],
)
def test_the_request_has_the_method_and_headers(options, wanted):
    seen = {}

    def application(environ, start_response):
        seen.update(environ)
        start_response("200 OK", [])
        return []

    with WSGIServer((HOST, 0), application, log=None, environ={"SERVER_NAME": HOST}) as server:
        server.start()
        assert run_check(parse_check(f"http://{HOST}:{server.server_port}/{options}"), WAIT_TIMEOUT_S) is None
    assert wanted.items() <= seen.items()


@pytest.mark.parametrize(
    ("check", "problem"),
    [
        ("http://h/#host=shop", 'http has no option "host"'),
        ("tcp://h:1#timeout=3", "no options"),
        ("http://h/#method=DELETE", '"GET" or "HEAD"'),
        ("http://h/#header=Host:sesame", "name=HOST"),
    ],
)
def test_a_bad_option_is_refused_without_showing_a_header(check, problem):
    for assignment in (f"checks.web={check}", f'checks.web={{run="{check}"}}'):
        error = error_of(sets=[assignment])
        assert problem in error and "sesame" not in error


@pytest.mark.parametrize(
    "value", ["sesame", "open'sesame", "a,b;sesame", "Bearer%20sesame", "open sesame", 'id="a", sig="sesame"']
)
def test_the_report_of_the_settings_hides_a_header(value):
    check = f"http://h/#header=X-Probe:{value}&method=HEAD"
    report = "\n".join(check_settings(load_settings(sets=[f"checks.a={check}", f"checks.b.run={check}"])))
    assert report.count("#header=X-Probe:…&method=HEAD") == 2 and "sesame" not in report


def test_a_header_keeps_its_spelling():
    lines = []

    def respond(connection, _):
        with connection.makefile("rb") as request:
            lines.extend(iter(request.readline, b"\r\n"))
        connection.sendall(b"HTTP/1.0 204 No Content\r\n\r\n")

    with StreamServer((HOST, 0), respond) as server:
        server.start()
        check = parse_check(f"http://{HOST}:{server.server_port}/#header=X-API-Key:1")
        assert run_check(check, WAIT_TIMEOUT_S) is None
    assert b"X-API-Key: 1\r\n" in lines

"""An HTTP check follows redirects on its own host, and judges the last response."""

import json
from contextlib import ExitStack, closing

import pytest
from gevent import socket, ssl
from gevent.event import Event
from gevent.pywsgi import WSGIServer

from gossip.common.config.checks import parse_check
from gossip.common.config.loader import load_settings
from gossip.core.settings import HealthSettings
from gossip.core.wire.address import Address
from gossip.features.checks.checker import HealthChecker
from gossip.features.checks.runner import run_check, run_fallback_check
from gossip.ops.doctor.checks_and_alerts import check_redirects
from gossip.server.check_config import check_settings
from gossip.server.commands.registry import run_command
from tests.support.fake_node import FakeNodeApi
from tests.support.processes import DEADLINE_S, HOST, free_ports
from tests.support.tls import named_ca

NAME = "shop.invalid"
BEHIND_TLS = "header=x-forwarded-proto:https"
TOKEN = "header=X-Token:secret"


class Site:
    """A server whose `pages` map a path to a status and a Location, or to a function of the request."""

    def __init__(self, pages, is_tls):
        self.pages = pages
        self.requests = []
        options = {}
        if is_tls:
            options["ssl_context"] = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            named_ca("Shop").issue_cert(NAME).configure_cert(options["ssl_context"])
        self.server = WSGIServer((HOST, 0), self.respond, log=None, **options)
        self.server.start()
        self.port = self.server.server_port
        self.url = f"{'https' if is_tls else 'http'}://{HOST}:{self.port}"

    def respond(self, request, start_response):
        self.requests.append(request)
        page = self.pages[request["PATH_INFO"]]
        status, location = page(request) if callable(page) else page
        cookies = [("Set-Cookie", "a=1; Path=/"), ("Set-Cookie", "b=2")]
        start_response(f"{status} X", [("Location", location), *cookies])
        return []


@pytest.fixture
def serve():
    with ExitStack() as stack:

        def start(pages, is_tls=False):
            site = Site(pages, is_tls)
            stack.callback(site.server.stop, 0)
            return site

        yield start


def check(url, timeout_s=DEADLINE_S):
    return run_check(parse_check(url), timeout_s)


@pytest.mark.parametrize("redirect", [301, 302, 303, 307, 308])
@pytest.mark.parametrize(("status", "passes"), [(200, True), (401, True), (403, False), (502, False)])
def test_the_last_response_decides_whatever_the_certificate(serve, redirect, status, passes):
    secure = serve({"/ping/Zq7": (status, "")}, is_tls=True)
    plain = serve({"/ping/Zq7": (redirect, f"{secure.url}/ping/Zq7")})
    reason = f"HTTP {status} after a redirect to HTTPS port {secure.port}"
    assert check(f"{plain.url}/ping/Zq7") == (None if passes else reason)


def test_a_fallback_check_follows_a_redirect_to_a_closed_port(serve):
    (closed,) = free_ports(1)
    site = serve({"/": (301, f"https://{HOST}:{closed}/")})
    reason = run_fallback_check("http://{address}/", Address(HOST, site.port), DEADLINE_S)
    assert reason == f"refuses connections after a redirect to HTTPS port {closed}"


def test_a_401_without_a_redirect_fails(serve):
    assert check(serve({"/": (401, "")}).url) == "HTTP 401"


def test_a_401_after_a_redirect_fails_if_the_checks_own_credentials_were_rejected(serve):
    site = serve({"/ping": (301, "/ping/"), "/ping/": (401, "")})
    assert check(f"{site.url}/ping") is None
    assert check(f"{site.url}/ping#header=Authorization:Bearer%20old").startswith("HTTP 401")


def test_the_name_option_counts_as_the_host_and_is_not_looked_up(serve):
    secure = serve({"/": (503, "")}, is_tls=True)
    plain = serve({"/": (301, f"https://{NAME.upper()}:{secure.port}/")})
    assert check(f"{plain.url}/#name={NAME}").startswith("HTTP 503")
    assert secure.requests[0]["HTTP_HOST"] == f"{NAME}:{secure.port}"


@pytest.mark.parametrize("is_tls", [False, True])
@pytest.mark.parametrize(
    ("name", "location"),
    [
        (NAME, "{scheme}://shop.invalid/login"),
        (NAME, "{scheme}://SHOP.invalid.:{default}/login"),
        (NAME, "/login"),
        ("Shop.invalid:81", "{scheme}://shop.invalid:81/login"),
        ("Shop.invalid:81", "/login"),
        ("[2001:db8::1]", "{scheme}://[2001:DB8::1]/login"),
        ("[2001:db8::1]:81", "{scheme}://[2001:db8::1]:81/login"),
        (NAME, "{url}/login"),
        ("bücher.invalid", "{scheme}://xn--bcher-kva.invalid/login"),
        ("bücher.invalid", "{scheme}://bücher.invalid/login".encode().decode("latin-1")),
    ],
)
def test_a_redirect_to_the_name_goes_to_the_checks_own_port(serve, is_tls, name, location):
    site = serve({"/login": (500, "")}, is_tls)
    scheme, default = ("https", 443) if is_tls else ("http", 80)
    site.pages["/"] = (302, location.format(scheme=scheme, default=default, url=site.url))
    options = f"name={name}&{TOKEN}" + "&verify=false" * is_tls
    reason = f"HTTP 500 after a redirect to {scheme.upper()} port {site.port}"
    assert check(f"{site.url}/#{options}") == reason
    assert (
        run_fallback_check(f"{scheme}://{{address}}/#{options}", Address(HOST, site.port), DEADLINE_S)
        == reason
    )
    sent = {(each["HTTP_HOST"], each["HTTP_X_TOKEN"]) for each in site.requests}
    assert sent == {(name.encode("idna").decode(), "secret")}


def test_another_port_of_the_name_is_another_port_of_the_host(serve):
    other = serve({"/": (500, "")})
    site = serve({"/": (302, f"http://{NAME}:{other.port}/")})
    assert check(f"{site.url}/#name={NAME}:81") == f"HTTP 500 after a redirect to HTTP port {other.port}"
    assert other.requests[0]["HTTP_HOST"] == f"{NAME}:{other.port}"


@pytest.mark.parametrize(
    ("url", "is_noted"),
    [
        ("{}:8080/#name=shop", True),
        ("{}:8080/#name=shop:8080", False),
        ("{}:80/#name=shop", False),
        ("{}:8080/", False),
    ],
)
def test_check_config_shows_a_host_header_without_the_checks_port(url, is_noted):
    service = f'{{tags=["role=web"], port_tag="http", fallback_check="http://{url.format("{host}")}"}}'
    settings = load_settings("/dev/null", [f"checks.a=http://{url.format(HOST)}", f"services.b={service}"])
    noted = [line.split(": ")[1] for line in check_settings(settings) if "Host header is shop;" in line]
    assert noted == ["checks.a, services.b.fallback_check"] * is_noted


def test_a_site_may_insist_on_its_port_in_the_host_header(serve):
    def canonical(request):
        address = f"{NAME}:{site.port}"
        return (200, "") if request["HTTP_HOST"] == address else (301, f"http://{address}/")

    site = serve({"/": canonical})
    assert check(f"{site.url}/#name={NAME}") is None
    assert len(site.requests) == 2


@pytest.mark.parametrize("target", ["closed", "plain", "silent"])
@pytest.mark.parametrize(
    ("options", "passes"), [(BEHIND_TLS, True), ("", False), ("header=X-Forwarded-Proto:http", False)]
)
def test_unreachable_https_passes_only_if_tls_ends_at_a_proxy(serve, target, options, passes):
    site = serve({})
    remarks = []
    with socket.create_server((HOST, 0)) as silent:
        port = {"closed": free_ports(1)[0], "plain": site.port, "silent": silent.getsockname()[1]}[target]
        site.pages["/"] = (302, f"https://{NAME}:{port}/login")
        spec = parse_check(f"{site.url}/#name={NAME}&{options}")
        reason = run_check(spec, 1.0 if target == "silent" else DEADLINE_S, remarks.append)
    assert (reason is None, len(remarks)) == (passes, passes)
    assert passes or reason.endswith(f"after a redirect to HTTPS port {port}")


def test_the_forwarded_scheme_excuses_no_other_failure(serve):
    (closed,) = free_ports(1)
    secure = serve({"/": (502, ""), "/hung": lambda _: Event().wait()}, is_tls=True)
    targets = {
        "/http": f"http://{HOST}:{closed}/",
        "/broken": secure.url + "/",
        "/hung": secure.url + "/hung",
    }
    site = serve({path: (302, target) for path, target in targets.items()})
    assert check(f"{site.url}/http#{BEHIND_TLS}").startswith("refuses connections")
    assert check(f"{site.url}/broken#{BEHIND_TLS}").startswith("HTTP 502")
    assert check(f"{site.url}/hung#{BEHIND_TLS}", 1.0).startswith("no answer")
    assert check(f"https://{HOST}:{closed}/#{BEHIND_TLS}") == "refuses connections"


@pytest.mark.parametrize("location", ["http://localhost:{port}/", "app://login", "http://[", ""])
def test_any_other_redirect_passes_and_is_pointed_out(serve, location):
    other = serve({"/": (500, "")})
    site = serve({"/": (302, location.format(port=other.port))})
    node = FakeNodeApi()
    with closing(HealthChecker(print, print)) as node.checks:
        node.checks.configure({"shop": site.url}, HealthSettings(timeout_s=DEADLINE_S))
        assert run_command(node, "checks").lines[0].endswith("ok (HTTP 302 leads away from this host)")
        assert [*json.loads(run_command(node, "status --json").lines[0])["redirected_checks"]] == ["shop"]
        (note,) = check_redirects({"shop": node.checks.remarks["shop"].text})
        assert "#name=HOST" in str(note)
        site.pages["/"] = (200, "")
        assert run_command(node, "checks").lines[0].split() == ["shop", "ok"]
    assert not other.requests


def test_a_login_page_gets_its_cookies_back(serve):
    def login(request):
        return (200, "") if request.get("HTTP_COOKIE") == "a=1; b=2" else (302, "/log in")

    assert check(serve({"/": (302, "/log in"), "/log in": login}).url) is None


@pytest.mark.parametrize("method", ["HEAD", "POST"])
@pytest.mark.parametrize("redirect", [302, 307])
def test_a_login_page_need_not_accept_the_method_but_a_moved_page_gets_it(serve, method, redirect):
    def accept_only(wanted):
        return lambda request: (200 if request["REQUEST_METHOD"] == wanted else 405, "")

    pages = {"/": (redirect, "/login"), "/login": accept_only("GET")}
    site = serve(pages | {"/ping": (redirect, "/ping/"), "/ping/": accept_only(method)})
    assert check(f"{site.url}/#method={method}") is None
    assert check(f"{site.url}/ping#method={method}") is None


@pytest.mark.parametrize(
    ("is_tls", "path", "is_sent"),
    [(True, "/health", True), (True, "/login", False), (False, "/health", False)],
)
def test_credentials_reach_another_port_only_for_the_same_page_over_https(serve, is_tls, path, is_sent):
    other = serve({path: lambda request: (200 if "HTTP_X_TOKEN" in request else 403, "")}, is_tls)
    site = serve({"/health": (302, other.url + path)})
    assert check(f"http://me:pass@{HOST}:{site.port}/health#{TOKEN}") is None
    assert {"HTTP_X_TOKEN", "HTTP_AUTHORIZATION"} <= site.requests[0].keys()
    assert [key in other.requests[0] for key in ("HTTP_X_TOKEN", "HTTP_AUTHORIZATION")] == [is_sent] * 2


def test_a_loop_fails(serve):
    site = serve({"/": (302, "/")})
    assert check(site.url).startswith("too many redirects")
    assert len(site.requests) == 10


def test_the_timeout_covers_the_target(serve):
    site = serve({"/": (302, "/hung"), "/hung": lambda _: Event().wait()})
    assert check(site.url, 0.5).startswith("no answer within 0.5 s")

"""Protection against DNS rebinding and cross-site requests, which must not affect other clients."""

import pytest

from gossip.features.http.cross_site import reject_cross_site

BROWSER = {"accept_language": "en-US,en;q=0.5"}


def asked(path: str, host: str = "127.0.0.1:81", **headers: str) -> int:
    environ = {f"HTTP_{name.upper()}": value for name, value in headers.items()}
    page = reject_cross_site(
        {"PATH_INFO": path, "HTTP_HOST": host, **environ}, ["members.example", "X.example"]
    )
    return 200 if page is None else int(page.status[:3])


@pytest.mark.parametrize("path", ["/", "/metrics", "/members", "/sd", "/readyz", "/page/events"])
def test_browsers_must_use_an_ip_or_a_configured_name(path: str) -> None:
    for host in ("127.0.0.1:5101", "[::1]:5101", "localhost:81", "Members.example", "x.example:8"):
        assert asked(path, host, **BROWSER) == 200
    for host in ("", "evil.example:81", "127.0.0.1.evil.example", "members.example\n"):
        assert asked(path, host, **BROWSER) == 421
        assert asked(path, host, accept_language="") == asked(path, host, user_agent="Mozilla/5.0") == 421
        assert asked(path, host, user_agent="Prometheus/3.5.0") == (421 if "page" in path else 200)


def test_healthz_accepts_any_host_name() -> None:
    assert asked("/healthz", "node.example", **BROWSER) == 200


@pytest.mark.parametrize(
    ("headers", "members", "events"),
    [
        ({"origin": "http://127.0.0.1:81"}, 200, 200),
        ({"origin": "http://evil.example"}, 403, 403),
        ({"origin": "null"}, 403, 403),
        ({"sec_fetch_site": "same-origin", "sec_fetch_mode": "cors"}, 200, 200),
        ({"sec_fetch_site": "cross-site", "sec_fetch_mode": "no-cors"}, 403, 403),
        ({"sec_fetch_site": "same-site", "sec_fetch_mode": "navigate"}, 200, 403),  # somebody followed a link
    ],
)
def test_other_sites_can_only_link_here(headers: dict[str, str], members: int, events: int) -> None:
    assert (asked("/members", **headers), asked("/page/events", **headers)) == (members, events)


POWERSHELL = "Mozilla/5.0 (Windows NT 10.0; Microsoft Windows 10.0.20348; en-US) PowerShell/7.4.0"


@pytest.mark.parametrize(
    "headers",
    [
        {"user_agent": "node", "accept_language": "*", "sec_fetch_mode": "cors"},
        {"user_agent": POWERSHELL},
        {"user_agent": "Mozilla/5.0 (Windows NT; Windows NT 10.0; de-DE) WindowsPowerShell/5.1.19041"},
        {"user_agent": "Mozilla/4.0 (compatible; Win32; WinHttp.WinHttpRequest.5)"},
    ],
)
def test_programs_that_resemble_browsers_may_use_any_name(headers: dict[str, str]) -> None:
    assert asked("/members", "web-1:5101", **headers) == 200
    assert asked("/page/events", "web-1:5101", **headers) == 421


@pytest.mark.parametrize("agent", ["node", POWERSHELL])
@pytest.mark.parametrize("added", [{}, {"sec_fetch_mode": "cors", "sec_fetch_site": "same-origin"}])
def test_a_page_cannot_pass_for_a_program(agent: str, added: dict[str, str]) -> None:
    assert asked("/members", "rebound.example", user_agent=agent, accept_language="*", **added) == 421

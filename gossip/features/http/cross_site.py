"""Protect the HTTP server from other web sites: DNS rebinding and cross-site requests.

Browser requests must name an allowed host and come from the same origin. Other clients, such as Prometheus,
may use any host name, except under /page/.
"""

import re
from collections.abc import Collection, Mapping
from ipaddress import ip_address
from typing import Any, Final

from gossip.core.text import printable
from gossip.features.http.pages import HttpResponse, text_response

_PORT: Final = re.compile(r":\d+\Z")
_BROWSER_HEADERS: Final = ("HTTP_ORIGIN", "HTTP_REFERER", "HTTP_SEC_FETCH_SITE")
# User-Agents that begin with "Mozilla/" but belong to programs. Old Internet Explorers were "compatible" too.
_PROGRAM_AGENT: Final = re.compile(r"PowerShell/|\(compatible[;)](?! MSIE)")
_UNGUARDED_PATH: Final = "/healthz"  # reveals no members, and uptime monitors may look like browsers
_NAME_MAX: Final = 60


def reject_cross_site(environ: Mapping[str, Any], names: Collection[str]) -> HttpResponse | None:
    """Return an error response if another site may have caused this WSGI request, or None to allow it.

    The status is 421 unless the Host is an IP, localhost or in `names`, and 403 for a cross-origin request.
    Following a link is allowed, except to paths under /page/.
    """
    path = environ["PATH_INFO"]
    host = environ.get("HTTP_HOST", "")
    if path == _UNGUARDED_PATH or not (path.startswith("/page/") or _is_browser(environ)):
        return None
    if not _is_allowed_host(host, names):
        name = printable(ascii(_PORT.sub("", host))[1:-1], _NAME_MAX)
        advice = f"add {name} to http.names" if name else "send a Host header"
        return text_response("421 Misdirected Request", f"open this page by an IP address, or {advice}")
    site = environ.get("HTTP_SEC_FETCH_SITE", "none")
    is_link = environ.get("HTTP_SEC_FETCH_MODE") == "navigate" and not path.startswith("/page/")
    origin = environ.get("HTTP_ORIGIN", f"http://{host}").partition("://")[2]
    if (site in ("none", "same-origin") or is_link) and origin == host:
        return None
    return text_response("403 Forbidden", "cross-site requests are not allowed")


def _is_browser(environ: Mapping[str, Any]) -> bool:
    """Return whether a browser may have sent a WSGI request.

    A page's script can choose the values of User-Agent and Accept-Language, so no value exempts a request.
    But it cannot remove Accept-Language, nor set a Sec-Fetch header. Browsers send Sec-Fetch-Mode only
    together with Sec-Fetch-Site, whereas `fetch` in Node.js sends it alone.
    """
    if any(header in environ for header in _BROWSER_HEADERS):
        return True
    if "HTTP_SEC_FETCH_MODE" in environ:
        return False
    agent = environ.get("HTTP_USER_AGENT", "")
    has_browser_agent = agent.startswith("Mozilla/") and not _PROGRAM_AGENT.search(agent)
    return has_browser_agent or "HTTP_ACCEPT_LANGUAGE" in environ


def _is_allowed_host(host: str, names: Collection[str]) -> bool:
    """Return whether a Host header is an IP address, localhost or one of `names`, ignoring port and case."""
    name = _PORT.sub("", host).lower()
    if name == "localhost" or name in map(str.lower, names):
        return True
    try:
        ip_address(name.strip("[]"))
    except ValueError:
        return False
    return True

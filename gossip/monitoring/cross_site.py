"""TODO: split from gossip/monitoring/http_pages.py."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from ipaddress import ip_address
from typing import Any, Final

from gossip.core.text import printable
from gossip.monitoring.http_pages import HttpResponse

_PORT: Final = re.compile(r":\d+\Z")
# Browsers send the first one always, and no script can keep them from it.
_BROWSER_HEADERS: Final = ("HTTP_ACCEPT_LANGUAGE", "HTTP_ORIGIN", "HTTP_REFERER", "HTTP_SEC_FETCH_SITE")
_UNGUARDED_PATH: Final = "/healthz"  # of the members; and those who watch it may look like browsers
_NAME_MAX: Final = 60


def reject_cross_site(environ: Mapping[str, Any], names: Collection[str]) -> HttpResponse | None:
    """Return the answer to a request that another site's page may have made, or None if all is well."""
    path, asked = environ["PATH_INFO"], environ.get("HTTP_HOST", "")
    if path == _UNGUARDED_PATH or not (path.startswith("/page/") or _is_browser(environ)):
        return None
    if not _is_allowed_host(asked, names):
        name = printable(ascii(_PORT.sub("", asked))[1:-1], _NAME_MAX)
        how = f"add {name} to http.names" if name else "say by which name"
        return HttpResponse(
            "421 Misdirected Request", f"open this page by an IP address, or {how}\n".encode()
        )
    site = environ.get("HTTP_SEC_FETCH_SITE", "none")
    is_link = environ.get("HTTP_SEC_FETCH_MODE") == "navigate" and not path.startswith("/page/")
    origin = environ.get("HTTP_ORIGIN", f"http://{asked}").partition("://")[2]
    if (site in ("none", "same-origin") or is_link) and origin == asked:
        return None
    return HttpResponse("403 Forbidden", b"another site's page asked for this\n")


def _is_browser(environ: Mapping[str, Any]) -> bool:
    is_named_so = environ.get("HTTP_USER_AGENT", "").startswith("Mozilla/")
    return is_named_so or any(sign in environ for sign in _BROWSER_HEADERS)


def _is_allowed_host(asked: str, names: Collection[str]) -> bool:
    name = _PORT.sub("", asked).lower()
    if name == "localhost" or name in map(str.lower, names):
        return True
    try:
        ip_address(name.strip("[]"))
    except ValueError:
        return False
    return True

"""Choose the proxy for an HTTPS request from the environment: `https_proxy`, `all_proxy` and `no_proxy`."""

from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Final
from urllib.parse import SplitResult
from urllib.request import getproxies, proxy_bypass

from gossip.common.config.urls import parse_url

_LOOPBACK: Final = ("localhost", "127.0.0.0/8", "::1", "::ffff:127.0.0.0/104")  # always part of `no_proxy`


def find_proxy(host: str, port: int) -> SplitResult | None:
    """Return the URL of the proxy for a host, or None for a direct connection.

    Raises ValueError, with a message that does not quote the URL, if the proxy's URL is unusable.
    """
    proxies = getproxies()
    text = proxies.get("https") or proxies.get("all", "")
    exceptions = [*_LOOPBACK, *proxies.get("no", "").lower().replace(",", " ").split()]
    if not text or proxy_bypass(f"{host}:{port}") or any(_matches(each, host, port) for each in exceptions):
        return None
    return parse_url(text if "://" in text else f"http://{text}", ("http",), "expected http://HOST:PORT")


def _matches(entry: str, host: str, port: int) -> bool:
    """Return whether an entry of `no_proxy` covers a host.

    An entry is `*`, an IP, a network such as 10.0.0.0/8, or a domain with an optional `.` or `*.` in front.
    It may end in a port.
    """
    for pattern in (entry, entry.removesuffix(f":{port}")):  # an IPv6 address may seem to end in a port
        with suppress(ValueError):  # the host or the entry is a name
            if ip_address(host) in ip_network(pattern.strip("[]"), strict=False):
                return True
    domain = pattern.removeprefix("*.").strip(".")
    return domain == "*" or f".{host.lower().rstrip('.')}".endswith(f".{domain}")

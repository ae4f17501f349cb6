"""Helpers for HTTPS clients of third-party servers, such as webhook receivers and log collectors."""

from __future__ import annotations

import os
from email.utils import parsedate_to_datetime
from functools import lru_cache
from typing import Any

from gevent import ssl


def system_tls_context() -> ssl.SSLContext:
    """Return a client context that trusts the host's CAs; it is rebuilt when the bundle changes. Raise
    OSError.
    """
    bundle = ssl.get_default_verify_paths().cafile
    return _load_context(bundle, os.stat(bundle).st_mtime if bundle else 0.0)


@lru_cache(maxsize=1)
def _load_context(bundle: str | None, mtime: float) -> ssl.SSLContext:
    """Load the system's CAs, which takes up to 35 ms. The arguments serve only as the cache key."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # `create_default_context` would not return gevent's
    context.load_default_certs()
    return context


def start_tls(sock: Any, host: str, context: ssl.SSLContext) -> Any:
    """Perform the client handshake for `host` on a connected socket, and return the TLS socket.

    Raise OSError; the socket is closed if the handshake fails.
    """
    tls = context.wrap_socket(sock, server_hostname=host, do_handshake_on_connect=False)
    try:
        tls.do_handshake()
    except BaseException:  # including a timeout: the caller has no reference to this socket yet
        tls.close()
        raise
    return tls


def parse_retry_after(value: str, now: float) -> float | None:
    """Return the delay in seconds that a Retry-After header asks for, or None if `value` is malformed.

    `value` is a number of seconds or an HTTP date. `now` is a Unix time; a date in the past gives a negative
    delay.
    """
    try:
        return float(value) if value.isdecimal() else parsedate_to_datetime(value).timestamp() - now
    except (ValueError, TypeError, OverflowError):
        return None

"""What servers need that aren't ours, such as chats and collectors: TLS, and the rests that they ask for."""

from __future__ import annotations

import os
from email.utils import parsedate_to_datetime
from functools import lru_cache
from typing import Any

from gevent import ssl


def system_tls_context() -> ssl.SSLContext:
    """Return a context that trusts the CAs which this machine trusts now. Raises OSError."""
    bundle = ssl.get_default_verify_paths().cafile
    return _load_context(bundle, os.stat(bundle).st_mtime if bundle else 0.0)


@lru_cache(maxsize=1)
def _load_context(bundle: str | None, changed: float) -> ssl.SSLContext:
    """Read the CAs, which takes up to 35 ms: too long for each connection."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # that of `ssl.create_default_context` isn't gevent's
    context.load_default_certs()
    return context


def start_tls(sock: Any, host: str, context: ssl.SSLContext) -> Any:
    """Shake hands over a connected socket, and return what takes its place. Raises OSError."""
    tls = context.wrap_socket(sock, server_hostname=host, do_handshake_on_connect=False)
    try:
        tls.do_handshake()
    except BaseException:  # a timeout, too: nobody else has this socket yet
        tls.close()
        raise
    return tls


def parse_retry_after(value: str, now: float) -> float | None:
    """Return how far away a number of seconds or a date is; None if the text is neither."""
    try:
        return float(value) if value.isdecimal() else parsedate_to_datetime(value).timestamp() - now
    except (ValueError, TypeError, OverflowError):
        return None

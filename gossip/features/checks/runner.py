"""Run one health check once: an HTTP request, a TCP connection or a program."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from math import inf
from time import monotonic
from urllib.parse import urlsplit

from gevent import Timeout

from gossip.common.config.checks import CheckSpec, parse_fallback_check
from gossip.common.util.child_process import SpawnResourceError, run_program
from gossip.common.util.exhaustion import exhausted_resource
from gossip.core.redaction import redact_secrets
from gossip.core.text import MAX_CAUSE_CHARS, printable, shorten_middle
from gossip.core.wire.address import Address
from gossip.features.checks.output import OUTPUT_BYTES, decode_output, find_reason
from gossip.features.checks.sandbox import explain_failure, read_sandbox
from gossip.server.net.outbound.dial import connect_to_any, lookup_addresses
from gossip.server.net.outbound.http_client import HttpClient
from gossip.server.net.outbound.http_messages import Content, Response, describe_request_error
from gossip.server.net.outbound.https import TlsOptions

STALE_RESULT_S = 60.0  # how long a result stands while the check cannot run
_LOCATION_CHARS_MAX = 60
_DEFAULT_PORTS = {"http": 80, "https": 443}
_BODY_BYTES = 256 * 1024  # closing with unread data resets the connection, which servers log as an error
_BODY_TIME_SHARE = 0.9  # of the timeout: the status decides, so a slow body must not fail the check
_SLOW_LOOKUP_S = 0.9  # a silent name server costs at least a second
# By OpenSSL's verify code: 62 and 64 for a wrong name or IP, 18 to 21 for an unknown issuer.
_CERTIFICATE_HINTS = {
    **dict.fromkeys((62, 64), "certificate: issued for another name; set #name=HOST in the URL"),
    **dict.fromkeys((18, 19, 20, 21), "certificate: unknown issuer; set #ca=FILE in the URL"),
}


def run_check(
    check: CheckSpec, timeout_s: float, on_redirect: Callable[[str], object] = lambda text: None
) -> str | None:
    """Run a check, and return a short failure reason, or None if it passed.

    A redirect passes, and is described to `on_redirect`.
    Raises SpawnResourceError if a local resource, such as file descriptors, is exhausted.
    """
    if check.kind == "exec":
        return _run_exec_check(check.program, timeout_s)
    began = monotonic()
    lookup_s = inf

    def end_lookup() -> None:
        nonlocal lookup_s
        lookup_s = monotonic() - began

    try:
        with Timeout(timeout_s):
            if check.kind == "tcp":
                host, _, port = check.target.rpartition(":")
                addresses = lookup_addresses(host.strip("[]"), int(port))
                end_lookup()
                connect_to_any(addresses).close()
                return None
            response = _send_request(check, began + _BODY_TIME_SHARE * timeout_s, end_lookup)
            if 300 <= response.status < 400:
                location = redact_secrets(response.headers.get("Location", ""))
                if path := urlsplit(check.target).path.rstrip("/"):  # it may hold a token
                    location = location.replace(path, "/…")
                location = printable(location, _LOCATION_CHARS_MAX)
                on_redirect(
                    f"HTTP {response.status} to {location}" if location else f"HTTP {response.status}"
                )
            return f"HTTP {response.status}" if response.status >= 400 else None
    except Timeout:
        return _describe_timeout(timeout_s, lookup_s)
    except OSError as error:
        if missing := exhausted_resource(error):
            raise SpawnResourceError(missing) from None
        hint = _CERTIFICATE_HINTS.get(getattr(error.__cause__, "verify_code", 0))
        return hint or describe_request_error(error)


def run_fallback_check(url: str, instance: Address, timeout_s: float) -> str | None:
    """Run a service's fallback check on an instance, as `run_check` does. A reason names any other port."""
    check = parse_fallback_check(url, instance)
    reason = run_check(check, timeout_s)
    if reason is None or "{address}" in url:
        return reason
    port = urlsplit(f"//{check.target}" if check.kind == "tcp" else check.target).port
    return f"port {port}: {reason}"


def _describe_timeout(timeout_s: float, lookup_s: float) -> str:
    """Say what used up a check's time. With a measured value in it, every run would announce a change."""
    if lookup_s == inf:
        return f"the name lookup took longer than {timeout_s:g} s"
    if lookup_s >= _SLOW_LOOKUP_S:
        return f"no answer within {timeout_s:g} s, including a slow name lookup"
    return f"no answer within {timeout_s:g} s"


def _send_request(check: CheckSpec, body_deadline: float, on_lookup: Callable[[], None]) -> Response:
    """Send a check's request, and read a small response to its end. Raises RequestError."""
    headers = {"Accept": "*/*", **dict(check.headers)}  # some servers refuse a request without Accept
    if check.server_name:  # the server chooses the virtual host by this header
        port = urlsplit(check.target).port
        headers["Host"] = (
            check.server_name if port in (None, _DEFAULT_PORTS[check.kind]) else f"{check.server_name}:{port}"
        )
    tls = TlsOptions(server_name=check.server_name, ca_file=check.ca_file, verify=check.verify)
    return HttpClient(on_lookup=on_lookup).request(
        check.method,
        check.target,
        Content(headers=headers),
        tls=tls,
        body_bytes_max=_BODY_BYTES,
        body_deadline=body_deadline,
    )


def _run_exec_check(program: Sequence[str], timeout_s: float) -> str | None:
    """Run a program, and return why it failed, or None. A hint about the sandbox precedes the reason."""
    began = monotonic()
    problem, output = run_program(program, os.environ, b"", timeout_s, OUTPUT_BYTES + 1)
    if not problem:
        return None
    if monotonic() >= began + timeout_s:  # after a timeout, the output is not the reason
        return problem
    text = decode_output(output)
    reason = find_reason(text, program) or problem
    hint = explain_failure(program, f"{text}\n{problem}", read_sandbox(os.environ))
    return shorten_middle(f"{hint} ({reason})" if hint else reason, MAX_CAUSE_CHARS)

"""Run one health check once: an HTTP request, a TCP connection or a program."""

import os
from collections.abc import Callable, Sequence
from time import monotonic
from typing import assert_never
from urllib.parse import urlsplit

from gevent import Timeout

from gossip.common.config.checks import CheckSpec, parse_fallback_check
from gossip.common.util.child_process import SpawnResourceError, describe_exit, run_program
from gossip.common.util.exhaustion import exhausted_resource
from gossip.core.text import MAX_CAUSE_CHARS, shorten_middle
from gossip.core.wire.address import Address
from gossip.features.checks.http_check import HttpCheck, Progress
from gossip.features.checks.output import OUTPUT_BYTES, decode_output, find_reason
from gossip.features.checks.sandbox import explain_failure, read_sandbox
from gossip.server.api import CheckRemark
from gossip.server.net.outbound.dial import connect_to_any
from gossip.server.net.outbound.http_messages import describe_request_error

STALE_RESULT_S = 60.0  # how long a result stands while the check cannot run
_BODY_TIME_SHARE = 0.9  # of the timeout: the status decides, so a slow body must not fail the check
# By OpenSSL's verify code: 62 and 64 for a wrong name or IP, 18 to 21 for an unknown issuer.
_CERTIFICATE_HINTS = {
    **dict.fromkeys((62, 64), "certificate: issued for another name; set #name=HOST in the URL"),
    **dict.fromkeys((18, 19, 20, 21), "certificate: unknown issuer; set #ca=FILE in the URL"),
}


def run_check(
    check: CheckSpec,
    timeout_s: float,
    on_remark: Callable[[CheckRemark], object] = lambda remark: None,
    *,
    is_half_open: bool = True,
    warn_exit: int = 0,
) -> str | None:
    """Run a check, and return a short failure reason, or None if it passed.

    `on_remark` receives what else there is to know about a success, such as a program's end with `warn_exit`.
    `tcp://` is half-open (see `connect_to_any`), because MySQL counts connections without a login.
    Raises SpawnResourceError if a local resource, such as file descriptors, is exhausted.
    """
    progress = Progress(timeout_s)
    match check.kind:
        case "exec":
            return _run_exec_check(check.program, timeout_s, on_remark, warn_exit)
        case "tcp":
            return _run_request(lambda: _connect(check.target, progress, is_half_open), progress, timeout_s)
        case "http" | "https":
            request = HttpCheck(check, monotonic() + _BODY_TIME_SHARE * timeout_s, progress)
            return _run_request(lambda: request.run(on_remark), progress, timeout_s)
        case "follow":
            raise ValueError("a follow: check runs nothing; `FollowReports` has its result")
        case _:
            assert_never(check.kind)


def _connect(address: str, progress: Progress, is_half_open: bool) -> None:
    host, _, port = address.rpartition(":")
    connect_to_any(progress.look_up(host.strip("[]"), int(port)), is_half_open=is_half_open).close()


def _run_request(attempt: Callable[[], str | None], progress: Progress, timeout_s: float) -> str | None:
    """Return the result of `attempt`, or the reason for its timeout or network error."""
    try:
        with Timeout(timeout_s):
            return attempt()
    except Timeout:
        if not progress.has_addresses:
            return f"the name lookup took longer than {timeout_s:g} s"
        return f"no answer within {timeout_s:g} s{progress.detour}"
    except OSError as error:
        if missing := exhausted_resource(error):
            raise SpawnResourceError(missing) from None
        hint = _CERTIFICATE_HINTS.get(getattr(error.__cause__, "verify_code", 0))
        return hint or describe_request_error(error) + progress.detour


def run_fallback_check(
    url: str, instance: Address, timeout_s: float, is_half_open: bool = False
) -> str | None:
    """Run a service's fallback check on an instance, as `run_check` does. A reason names any other port."""
    check = parse_fallback_check(url, instance)
    reason = run_check(check, timeout_s, is_half_open=is_half_open)
    if reason is None or "{address}" in url:
        return reason
    port = urlsplit(f"//{check.target}" if check.kind == "tcp" else check.target).port
    return f"port {port}: {reason}"


def describe_exhaustion(error: SpawnResourceError) -> str:
    """Return the failure reason of a check that cannot run."""
    return f"cannot run: out of {error.resource}"


def _run_exec_check(
    program: Sequence[str], timeout_s: float, on_remark: Callable[[CheckRemark], object], warn_exit: int
) -> str | None:
    """Run a program, and return why it failed, or None. A hint about the sandbox precedes the reason."""
    began = monotonic()
    problem, output = run_program(program, os.environ, b"", timeout_s, OUTPUT_BYTES + 1)
    if not problem:
        return None
    if monotonic() >= began + timeout_s:  # after a timeout, the output is not the reason
        return problem
    text = decode_output(output)
    reason = find_reason(text, program) or problem
    if problem == describe_exit(warn_exit):
        on_remark(CheckRemark("warning", shorten_middle(reason, MAX_CAUSE_CHARS)))
        return None
    hint = explain_failure(program, f"{text}\n{problem}", read_sandbox(os.environ))
    return shorten_middle(f"{hint} ({reason})" if hint else reason, MAX_CAUSE_CHARS)

"""Before a load test, make uncounted requests to find what would make its results misleading.

A node with TLS waits for a client's first bytes before it answers or refuses a silent client. A short test
may end sooner, so a slow legacy pull is compared with a request that the node need not wait for.
"""

from __future__ import annotations

from contextlib import suppress
from random import Random
from time import monotonic
from typing import Final, NamedTuple

import gevent
from gevent import Greenlet
from gevent.event import Event

from gossip.core.wire.address import Address
from gossip.core.wire.messages import ASK
from gossip.lab.load.clients import PULLING_CLIENTS, LoadContext
from gossip.lab.load.summary import Baseline, LoadOptions
from gossip.lab.load.tally import OVERLOADED, BadReply, error_reason
from gossip.lab.load.target import TargetError
from gossip.server.net.tls.errors import TlsReason

_WAIT_S: Final = 1.0  # for each request, in a test that is shorter than the timeout
_HELLO_WAIT_MIN_S: Final = 0.05  # a shorter wait cannot be told from the delays of a busy host
_HELLO_WAIT_FACTOR: Final = 4


class _Attempt(NamedTuple):
    """How long a request took, and the reason for its failure, if that makes a load test pointless."""

    duration_s: float
    error: str = ""


def run_preflight(options: LoadOptions, target: Address, interrupted: Event) -> Baseline:
    """Measure the node without load. Raise TargetError if it is unreachable, or refuses these clients.

    An invalid reply or overload is left for the load test to report. So is a slow reply, if waiting for the
    timeout would take longer than the test.
    """
    load = LoadContext(target, options.timeout_s, Random(), options.credentials)
    is_short = options.duration_s is not None and options.duration_s < options.timeout_s
    has_pulls = any(kind in PULLING_CLIENTS for kind in options.clients)

    def wait_for(request: Greenlet, timeout_s: float | None) -> _Attempt | None:
        gevent.wait([request, interrupted], timeout_s, count=1)
        return request.get() if request.ready() else None

    requests = [gevent.spawn(_attempt, load, b"")]
    try:
        silent = wait_for(requests[0], _WAIT_S)
        has_hung = silent is None or silent.error == "timeout"
        silent_s = _WAIT_S if silent is None else silent.duration_s
        was_slow = "honest" in options.mix and silent_s >= _HELLO_WAIT_MIN_S
        waits_for_hello = False
        if options.credentials is None and (has_hung or was_slow):
            requests.append(gevent.spawn(_attempt, load, ASK))
            if asked := wait_for(requests[1], _WAIT_S):
                if asked.error == TlsReason.REQUIRED:
                    raise _explain(target, asked.error)
                waits_for_hello = not asked.error and silent_s > _HELLO_WAIT_FACTOR * asked.duration_s
        silent = wait_for(requests[0], 0 if is_short and has_pulls else None)
    finally:
        gevent.killall(requests)
    if silent is None:
        return Baseline(None, waits_for_hello)
    if silent.error and not (waits_for_hello and silent.error == "timeout"):  # the report explains that
        raise _explain(target, silent.error)
    return Baseline(silent.duration_s, waits_for_hello)


def _attempt(load: LoadContext, request: bytes) -> _Attempt:
    """Send one request line, or b"" for the legacy table."""
    began = monotonic()
    try:
        with suppress(BadReply):
            load.exchange(request)
    except OSError as error:
        if error_reason(error) != OVERLOADED:
            return _Attempt(monotonic() - began, error_reason(error))
    return _Attempt(monotonic() - began)


def _explain(target: Address, reason: str) -> TargetError:
    """Return the error for a target that cannot be tested, with the remedy if the reason shows one."""
    remedies: dict[str, str] = {
        TlsReason.REQUIRED: "it requires TLS, so give its cluster's secret with --secret FILE",
        TlsReason.OTHER_SECRET: "give its cluster's secret with --secret FILE",
        TlsReason.PLAIN_PEER: "it has no TLS, so omit --secret and unset GOSSIPD_SECRET_FILE",
    }
    remedy = f": {remedies[reason]}" if reason in remedies else ""
    return TargetError(f"{target} doesn't answer ({reason}){remedy}")

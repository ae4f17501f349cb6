"""The part of `doctor` that tests a host's health checks and the receivers of its alerts."""

from collections.abc import Iterator, Mapping, Sequence
from urllib.parse import urlsplit

from gevent.pool import Group

from gossip.common.config.receivers import ReceiverSpec, parse_receiver
from gossip.common.util.program import adapt_references
from gossip.core.settings import Settings
from gossip.core.text import format_count, printable
from gossip.ops.doctor.findings import Finding
from gossip.server.api import Problem
from gossip.server.net.outbound.http_client import HttpClient
from gossip.server.net.outbound.http_messages import RequestError, Stage
from gossip.server.net.outbound.https import TlsOptions

_CONNECT_TIMEOUT_S = 3.0


def confirm_checks_pass(
    checks: Sequence[str], results: Mapping[str, str | None], problems: Sequence[Problem]
) -> Iterator[Finding]:
    """Confirm that a running node's checks pass, unless its `problems` or latest `results` say otherwise."""
    if not checks or any(each.kind in ("check_failing", "starting") for each in problems):
        return
    failures = {name: why for name, why in results.items() if why is not None}
    for name, why in failures.items():
        found = f"health check {name} has just failed, but does not count as failing yet: {why}"
        yield Finding("note", "health", printable(found))
    if not failures:
        yield Finding("ok", "health", format_count(len(checks), "check passes", "checks pass"))


def check_redirects(redirects: Mapping[str, str]) -> Iterator[Finding]:
    """Report the checks that pass without following a redirect, which may hide a dead application."""
    for name, redirect in redirects.items():
        do = f"give checks.{name} a URL that does not redirect; for another name of this host, add #name=HOST"
        yield Finding("note", "health", f"health check {name} passes, but {redirect}", do)


def check_alerts(
    settings: Settings, failing: Mapping[str, str], *, has_checks: bool, has_peers: bool, others_notify: bool
) -> Iterator[Finding]:
    """Report missing senders of alerts in a running node's cluster, and what `check_receivers` finds."""
    if settings.notify.urls and has_peers and not others_notify:
        found = "no other member has notify.urls: no alert will be sent if this host fails"
        yield Finding("note", "notify", found)
    if has_checks and not (settings.notify.urls or others_notify):
        found = "no member has notify.urls: gossipd sends no alert when a health check fails"
        yield Finding("note", "notify", found)
    yield from check_receivers(settings.notify.urls, failing)


def check_receivers(urls: Sequence[str], failing: Mapping[str, str]) -> Iterator[Finding]:
    """Report the receivers that this host cannot connect to, except those already known to be `failing`.

    Connects to all receivers with a URL concurrently, but sends no request.
    """
    test = adapt_references("`gossipd.py notify --test --config FILE`")
    receivers = [each for each in map(parse_receiver, urls) if each.url]
    for receiver, error in zip(receivers, Group().map(_connect, receivers), strict=True):
        if error is not None and receiver.name not in failing:
            # The service may have CAs or a proxy that this shell lacks. Both matter only for HTTPS.
            is_certain = (
                urlsplit(receiver.url).scheme == "http"
                or error.stage is Stage.PROXY
                or isinstance(error.__cause__, ConnectionRefusedError)
            )
            found = f"cannot connect to {receiver.name} ({error.stage}): {error.reason}"
            do = f"check notify.urls, the network and https_proxy, then confirm with {test}"
            yield Finding("fail" if is_certain else "note", "notify", found, do)


def _connect(receiver: ReceiverSpec) -> RequestError | None:
    """Connect to a receiver as a delivery would, including the proxy and TLS. Return the error, if any."""
    tls = TlsOptions(ca_file=receiver.ca_file)
    try:
        HttpClient(use_proxy=True).test_connection(receiver.url, tls, _CONNECT_TIMEOUT_S)
    except RequestError as error:
        return error
    return None

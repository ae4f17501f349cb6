"""The part of `doctor` that explains why a host is out of service, or why its alerts would not arrive."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from urllib.parse import urlsplit

import gevent

from gossip.cli.findings import Finding
from gossip.config.receivers import ReceiverSpec, parse_receiver
from gossip.core.settings import Settings
from gossip.core.text import format_count
from gossip.core.views.models import MemberView
from gossip.core.wire.health_tags import FailingCheck
from gossip.net.http_client import HttpClient
from gossip.net.http_messages import Content, RequestError
from gossip.presentation.member_text import describe_remaining_traffic, join_with_and
from gossip.util.program import adapt_references, manual_page_reference

_CONNECT_TIMEOUT_S = 3.0


class _Connected(Exception):
    """Cancels a request once its connection is established."""


def check_service(checks: Sequence[str], live: Sequence[MemberView]) -> Iterator[Finding]:
    """Report each reason why a running node's host is out of service. `live` is its list of members."""
    own = next(view for view in live if view.is_own)
    page = manual_page_reference("HEALTH.md")
    do = adapt_references(f"repair the service or the check; `gossipd.py call checks` reruns it: {page}")
    never_passed = {check.name for check in own.starting}
    for check in own.failing:
        verb = "has not passed since the start" if check.name in never_passed else "fails"
        found = f"{_describe_effect(check)}: health check {check.name} {verb}{check.why and ': '}{check.why}"
        yield Finding("mend", "health", found, do)
    if own.more_failing:
        more = format_count(own.more_failing, "health check fails", "health checks fail")
        yield Finding("mend", "health", f"this host is out of service: {more}, unnamed for lack of room", do)
    failing = {check.name for check in own.failing}
    for check in sorted(own.starting, key=lambda check: check.name):
        if check.name not in failing:
            which = f"health check {check.name}" if check.name else "each check"
            found = f"{_describe_effect(check)} until {which} passes"
            yield Finding("note", "health", found, "wait, and run doctor again")
    if own.drained is not None:
        why = own.drained and f" ({own.drained})"
        traffic = describe_remaining_traffic(live)
        effect = (
            f" and causes no alerts, but {traffic}"
            if traffic
            else ": it gets no traffic and causes no alerts"
        )
        do = adapt_references("when the work is done, run `gossipd.py undrain`")
        yield Finding("note", "drain", f"this host is drained{why}{effect}", do)
    if checks and not (own.failing or own.more_failing or own.starting):
        yield Finding("ok", "health", format_count(len(checks), "check passes", "checks pass"))


def _describe_effect(check: FailingCheck) -> str:
    """Say which services a failing or starting check takes out of service."""
    if check.affects is None:
        return "this host is out of service"
    return (
        f"this host is out of service for {join_with_and(check.affects)}"
        if check.affects
        else "traffic is not affected"
    )


def check_redirects(redirects: Mapping[str, str]) -> Iterator[Finding]:
    """Report the health checks that pass on a redirect, which a proxy may send for a dead application."""
    for name, redirect in redirects.items():
        found = f"health check {name} passes, but saw only a redirect ({redirect})"
        yield Finding("note", "health", found, f"set checks.{name} to the URL that the application answers")


def check_alerts(
    settings: Settings, failing: Mapping[str, str], *, has_checks: bool, has_peers: bool, others_notify: bool
) -> Iterator[Finding]:
    """Report missing senders of alerts in a running node's cluster, and what `check_receivers` finds."""
    if settings.notify.urls and has_peers and not others_notify:
        found = "no other member has notify.urls: no alert will be sent if this host fails"
        yield Finding("note", "notify", found, "set notify.urls on a few other members too")
    if has_checks and not (settings.notify.urls or others_notify):
        found = "no member has notify.urls: gossipd sends no alert when a health check fails"
        yield Finding(
            "note", "notify", found, "set notify.urls on a few members, unless Prometheus alerts you"
        )
    yield from check_receivers(settings.notify.urls, failing)


def check_receivers(urls: Sequence[str], failing: Mapping[str, str]) -> Iterator[Finding]:
    """Report the receivers that are unreachable or did not get the node's latest alert.

    `failing` maps the latter to the reason. Connects to each receiver, but sends no request.
    """
    test = adapt_references("`gossipd.py notify --test`")
    for name, why in failing.items():
        do = f"fix the receiver or notify.urls, confirm with {test}, then run `reload` to clear this"
        yield Finding("mend", "notify", f"the latest alert to {name} was not delivered: {why}", do)
    for receiver, error in _find_unreachable([*map(parse_receiver, urls)]):
        if receiver.name not in failing:
            # The service may have a proxy or CAs that this shell lacks. Both matter only for HTTPS.
            is_certain = urlsplit(receiver.url).scheme == "http" or isinstance(
                error.__cause__, ConnectionRefusedError
            )
            found = f"cannot reach {receiver.name} ({error.stage}): {error.reason}"
            do = f"check notify.urls, the network and https_proxy, then confirm with {test}"
            yield Finding("mend" if is_certain else "note", "notify", found, do)


def _find_unreachable(receivers: Sequence[ReceiverSpec]) -> list[tuple[ReceiverSpec, RequestError]]:
    """Connect to all receivers with a URL concurrently, and return those that failed."""
    attempts = [(each, gevent.spawn(_connect, each.url)) for each in receivers if each.url]
    return [(receiver, error) for receiver, attempt in attempts if (error := attempt.get()) is not None]


def _connect(url: str) -> RequestError | None:
    """Connect to `url` as a delivery would, including the proxy and TLS. Return the error, if any."""

    def cancel() -> Content:
        raise _Connected

    try:
        HttpClient(use_proxy=True).request("POST", url, cancel, timeout_s=_CONNECT_TIMEOUT_S)
    except RequestError as error:
        return error
    except _Connected:
        pass
    return None

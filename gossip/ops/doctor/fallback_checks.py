"""The part of `doctor` that lets a running node try its fallback checks on healthy instances."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

import msgspec

from gossip.common.control.client import ControlClient
from gossip.common.presentation.outage_text import list_names
from gossip.common.presentation.phrases import escape_cause, escape_text
from gossip.core.views.fallback import FallbackFailure
from gossip.ops.doctor.findings import Finding

_REMEDY = "check the application on those hosts, the address that it listens on, and the firewall"


def request_fallback_failures(node: ControlClient) -> dict[str, list[FallbackFailure]]:
    """Return the instances that fail now, by service. Raises InvalidRequestError for a node up to 0.14.0."""
    lines = node.request(do="check_fallbacks")["lines"]
    return msgspec.json.decode(lines[0], type=dict[str, list[FallbackFailure]]) if lines else {}


def report_fallback_failures(failures: Mapping[str, Sequence[FallbackFailure]]) -> Iterator[Finding]:
    """Name the instances of a service that fail for the same reason in one note."""
    for service in sorted(failures):
        instances_by_reason = defaultdict(list)
        for each in failures[service]:
            instances_by_reason[each.reason].append(f"{escape_text(each.name)} ({each.address})")
        for reason, instances in instances_by_reason.items():
            found = f"the fallback check of service {service} fails on {list_names(instances)}"
            yield Finding("note", "fallback", f"{found}: {escape_cause(reason)}", _REMEDY)

"""The part of `doctor` that lets a running node try its fallback checks on healthy instances."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec

from gossip.common.control.client import ControlClient, run_json_command
from gossip.common.presentation.outage_text import list_names
from gossip.common.presentation.phrases import escape_cause, escape_text
from gossip.core.views.fallback import FallbackFailure
from gossip.features.checks.rehearsal import ALL_INSTANCES_MAX
from gossip.ops.doctor.findings import Finding

_REMEDY = "check the application on those hosts, the address that it listens on, and the firewall"


def try_fallback_checks(node: ControlClient, settings: Sequence[Mapping[str, Any]]) -> Iterator[Finding]:
    """Let the node try its checks, and yield a note for what fails and for what it has not tried.

    `settings` are the node's rows of `set --changed --json`, where a service is a list of KEY=VALUE.
    """
    urls = {
        row["setting"].removeprefix("services.").lower(): item.removeprefix("fallback_check=")
        for row in settings
        if row["setting"].startswith("services.")
        for item in row["value"]
        if item.startswith("fallback_check=")
    }
    if not urls:
        return
    if lines := node.request(do="check_fallbacks")["lines"]:
        yield from _report_failures(msgspec.json.decode(lines[0], type=dict[str, list[FallbackFailure]]))
    for report in run_json_command(node, "services --json"):
        name = report["name"]
        if name in urls and (gap := _describe_untested(urls[name], report["healthy"])):
            yield Finding("note", "fallback", f"the fallback check of service {name} was not tested {gap}")


def _describe_untested(url: str, healthy: int) -> str:
    """Return which instances `Rehearsal.try_all` leaves out, or ""."""
    if not healthy:
        return "at all, because no instance is healthy"
    if url.lower().startswith("tcp:"):
        return "again where it has passed, because MySQL bans a host for repeated tcp:// checks"
    if healthy > ALL_INSTANCES_MAX:
        return f"on more than {ALL_INSTANCES_MAX} of its {healthy} healthy instances"
    return ""


def _report_failures(failures: Mapping[str, Sequence[FallbackFailure]]) -> Iterator[Finding]:
    """Name the instances of a service that fail for the same reason in one note."""
    for service in sorted(failures):
        instances_by_reason = defaultdict(list)
        for each in failures[service]:
            instances_by_reason[each.reason].append(f"{escape_text(each.name)} ({each.address})")
        for reason, instances in instances_by_reason.items():
            found = f"the fallback check of service {service} fails on {list_names(instances)}"
            yield Finding("note", "fallback", f"{found}: {escape_cause(reason)}", _REMEDY)

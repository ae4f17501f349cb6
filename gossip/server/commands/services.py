"""The output of `services`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec

from gossip.common.presentation.phrases import escape_text
from gossip.common.presentation.service_report import ServiceReport, report_services
from gossip.common.util.slices import in_slices
from gossip.common.util.tables import align_columns
from gossip.server.api import NodeApi
from gossip.server.commands import as_json, as_text
from gossip.server.commands.as_text import StyledLine, escape_input
from gossip.server.commands.registry import CommandError, CommandResult


def show_services(node: NodeApi, names: Sequence[str], *, json: bool) -> CommandResult:
    """Show the named services, or all of them. Raises CommandError for a name that is not defined."""
    policy = node.status().policy
    for name in names:
        if policy.find_service(name) is None:
            raise CommandError(policy.describe_unknown_service(escape_input(name)))
    wanted = {name.lower() for name in names}
    reports = report_services(node.members(), node.blacklist())
    reports = [each for each in reports if not wanted or each.name in wanted]
    if json:
        return CommandResult((as_json.encode_line(msgspec.to_builtins(reports)),))
    lines = tuple(line for report in reports for line in _format_service(report))
    if not lines:
        return CommandResult(("this node defines no services; define them under [services]",))
    waiting = [each.message for each in node.own_problems() if each.kind == "discovery_waiting"]
    return CommandResult((*(StyledLine(each, as_text.SUSPECT) for each in waiting), *lines))


def _format_service(report: ServiceReport) -> Iterator[str]:
    """Yield a heading for a service, and a line for each instance."""
    heading = f"{report.name} ({escape_text(report.query)}): {report.summary}"
    yield StyledLine(heading, "" if report.healthy else as_text.BAD)
    rows = [
        (
            escape_text(each.name),
            each.address,
            "listed" if each.is_listed else "left out",
            escape_text(f"{each.health}: {each.reason}" if each.reason else each.health),
        )
        for each in in_slices(report.instances)
    ]
    for instance, line in zip(report.instances, align_columns(rows), strict=True):
        yield StyledLine(f"  {line}", "" if instance.health == "healthy" else as_text.SUSPECT)

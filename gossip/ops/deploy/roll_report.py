"""What a rolling deploy prints about its hosts, as text and as JSON. No I/O."""

import argparse
import json
import re
import shlex
from collections.abc import Mapping, Sequence

from gossip.common.control.members import TemplateMember
from gossip.common.presentation.member_text import join_with_and
from gossip.common.usage.selector import Selector
from gossip.common.util.tables import align_columns
from gossip.core.views.selection import LIVE_STATUSES
from gossip.ops.deploy.roll_host import HostUpdate
from gossip.ops.deploy.roll_options import format_command_for
from gossip.ops.deploy.roll_plan import DRAIN_REASON, describe_outage, order_by_rack, select_members


def format_plan(batches: Sequence[Sequence[HostUpdate]], *, as_json: bool) -> list[str]:
    """Return each host's batch number, name and ssh destination, for `--dry-run`."""
    rows = [
        (str(number), update.member.name, update.node.destination or "(this host)")
        for number, batch in enumerate(batches, 1)
        for update in batch
    ]
    return [json.dumps(rows)] if as_json else list(align_columns([("batch", "host", "ssh to"), *rows]))


def format_result(update: HostUpdate) -> str:
    """Return the steps that a host has completed and its problem, or "" if it is untouched."""
    return ": ".join(filter(None, [", ".join(update.steps_done), update.problem]))


def format_json(update: HostUpdate) -> str:
    """Return a host's result as one line of JSON."""
    result = {
        "name": update.member.name,
        "address": update.member.id,
        "done": update.steps_done,
        "problem": update.problem or update.later_failure,
        "is_drained": update.is_drained,
        "status": update.status,
        "output": update.job.output,
    }
    return json.dumps(result)


def format_states(
    group: Sequence[TemplateMember], updates: Mapping[str, HostUpdate], now: Mapping[str, TemplateMember]
) -> list[str]:
    """Return a line for each host of the group: what this roll did there, and the host's condition.

    `updates` and `now`, the final member list, are keyed by `TemplateMember.id`. `now` is empty if it is
    unknown.
    """
    rows = []
    for member in group:
        update = updates.get(member.id)
        if update is None:
            progress = "skipped"
        elif update.is_updated:
            progress = "updated"
        else:
            progress = "update incomplete" if update.job.may_have_started else "not updated"
        rows.append((f"  {member.name}", progress, _describe_condition(now.get(member.id), update)))
    return ["State of the hosts:", *align_columns(rows)]


def _describe_condition(member: TemplateMember | None, update: HostUpdate | None) -> str:
    """Describe a host from the member list, or else from what its update has last seen."""
    if member is not None and member.health not in LIVE_STATUSES:
        return describe_outage(member)
    if update is not None and update.is_drained:
        return member.ill if member is not None and member.drained is not None else "drained"
    if member is not None and member.ill:
        return member.ill
    if update is not None and (update.problem or update.later_failure):
        return update.problem or update.later_failure
    return "not checked again" if member is None else "healthy"


def format_stop(updates: Sequence[HostUpdate], now: Mapping[str, TemplateMember]) -> str:
    """Summarise a stopped roll: the hosts that failed later, are drained or are untouched, and how to resume.

    `updates` must be in the order to which `--from` refers.
    """

    def is_drained(update: HostUpdate) -> bool:
        is_untouched = not update.steps_done and update.member.id in now
        return update.is_drained or (is_untouched and now[update.member.id].drained == DRAIN_REASON)

    untouched = [each for each in updates if not (each.job.may_have_started or each.problem)]
    parts = [
        (
            [each for each in updates if each.later_failure],
            "failed after its update",
            "failed after their updates",
        ),
        ([*filter(is_drained, updates)], "remains drained", "remain drained"),
        (untouched, "was not updated", "were not updated"),
    ]
    states = [
        f"{join_with_and([each.member.name for each in hosts])} {singular if len(hosts) == 1 else plural}"
        for hosts, singular, plural in parts
        if hosts
    ]
    remaining = [each for each in updates if each.problem or each.later_failure or not each.is_updated]
    sentences = ["Stopped."]
    if states:
        sentences.append(f"{'; '.join(states)}.")
    if remaining:
        sentences.append(f"Resume with --from {shlex.quote(remaining[0].member.name)}.")
    return " ".join(sentences)


def format_left_out(
    args: argparse.Namespace, group: Sequence[TemplateMember], now: Mapping[str, TemplateMember]
) -> list[str]:
    """Name the matching hosts that joined or returned after `group` was selected, and how to update them."""
    present = {member.id for member in group if member.health in LIVE_STATUSES}
    live = [member for member in now.values() if member.health in LIVE_STATUSES]
    late = order_by_rack(each for each in select_members(live, args.selector) if each.id not in present)
    if not late:
        return []

    def choose_selector(member: TemplateMember) -> str:
        is_plain = re.fullmatch(r"\w[\w.-]*", member.name)
        if is_plain and len(select_members(now.values(), Selector((member.name,)))) == 1:
            return member.name
        return member.id

    names = join_with_and([member.name for member in late])
    verb, pronoun = ("was", "it") if len(late) == 1 else ("were", "them")
    return [
        f"{names} joined or returned during the deploy and {verb} not updated. To update {pronoun}, run:",
        f"  {format_command_for(args, [*map(choose_selector, late)])}",
    ]

"""Run selections with whichever version of gossipd is on the path.

Standard input has a JSON list of `[hosts, words]`. For each, the output has what every command selected.
"""

import json
import sys
from contextlib import suppress
from types import SimpleNamespace

from msgspec.structs import replace

from gossip.common.control.members import TemplateMember
from gossip.core.views.models import HistoryEntry, MemberView
from gossip.core.wire.health_tags import FailingCheck
from gossip.features.shell.watch_view import WatchState, filter_and_sort_rows
from gossip.ops.deploy.roll import _select_hosts
from gossip.ops.deploy.roll_options import build_parser, parse_arguments
from gossip.server.commands.registry import run_command

_PARSER = build_parser()


def select_everywhere(hosts, words):
    views = [_build_view(**host) for host in hosts]
    events = []
    node = SimpleNamespace(
        members=lambda: [view for view in views if view.tombstone_status is None],
        blacklist=lambda: [view for view in views if view.tombstone_status is not None],
        config=SimpleNamespace(current=SimpleNamespace(checks={})),
        history=[HistoryEntry(0, "joined", view.entry.address, view.name or "") for view in views],
        send_event=lambda name, text, tags: events.append(tags),
    )
    run_command(node, ["event", "deploy", *(f"--tag={word}" for word in words)])
    watched = filter_and_sort_rows(
        SimpleNamespace(rows=views, displaced=()), WatchState(filter=" ".join(words))
    )
    return {
        "members": _list(node, "members", words),
        "history": _list(node, "history", words),
        "watch": [view.address for view in watched],
        "event": events,
        "retire": _retire(views, words),
        "roll": _roll(views, words),
    }


def _build_view(failing=(), **fields):
    view = MemberView(state=0, failing=tuple(FailingCheck(name, 1, "") for name in failing), **fields)
    if view.tombstone_status is not None:
        return replace(view, blacklisted=view.status, tombstone_age_s=1.0)
    if failing or view.drained is not None:
        return replace(view, usable=False, unhealthy_reason="out of service")
    return view


def _list(node, command, words):
    result = run_command(node, [command, *words, "--json"])
    return [row["address"] for row in json.loads(result.lines[0])] if result.ok else []


def _retire(views, words):
    dead = {view.host_id: replace(view, status="dead") for view in views}
    retired = []
    node = SimpleNamespace(
        members=list,
        blacklist=lambda: [*dead.values()],
        explain=lambda host: SimpleNamespace(row=dead.get(host)),
        ask=lambda name, text, *_: retired.extend(text.split()),
    )
    run_command(node, ["retire", *words])
    return retired


def _roll(views, words):
    members = {}
    for view in views:
        host, port = view.entry.address
        members[view.address] = TemplateMember(
            view.address, view.address, host, port, view.name or view.address, "", view.tags, 0, "ok"
        )
    with suppress(SystemExit):
        args = parse_arguments(_PARSER, [*words, "--", "true"])
        return [member.id for member in _select_hosts(_PARSER, args, members, "")[1]]
    return []


if __name__ == "__main__":
    json.dump([select_everywhere(*case) for case in json.load(sys.stdin)], sys.stdout)

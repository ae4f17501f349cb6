"""`gossipd roll` runs a command on one machine after the other. Each is out of use meanwhile.

It stops at the first machine that doesn't get well, and leaves that one drained.
"""

from __future__ import annotations

import argparse
import json
import re
import shlex
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from fnmatch import fnmatchcase
from functools import partial
from itertools import product, takewhile
from operator import call
from random import sample
from typing import Any, Final

from gossip.config.arguments import CommandLineParser
from gossip.control.client import LIVE_STATUSES
from gossip.control.sockets import AmbiguousNodeError, SocketError
from gossip.core.text import normalize_text
from gossip.core.views.member_text import join_with_and
from gossip.core.wire.address import Address
from gossip.core.wire.record import matches_tags
from gossip.deploy import DeployError
from gossip.deploy.fleet import Fleet
from gossip.deploy.inventory import (
    NO_NODE,
    USAGE,
    add_node_arguments,
    connect_local_node,
    fetch_cluster_view,
    ssh_destination,
)
from gossip.deploy.ssh import SSH_ERROR_STATUS, BootstrapSession
from gossip.discovery.members import Member, members_from_view
from gossip.util.tables import align_columns
from gossip.util.terminal import print_error, print_lines, print_note
from gossip.util.typos import find_tag_typo

DRAIN_REASON: Final = (
    "gossipd roll"  # why a machine is drained: another `roll` may end that, but no other reason
)
_RACK_TAG: Final = "rack"  # the tag that says who are neighbours
_DONE, _STOPPED, _INTERRUPTED = 0, 1, 130
_REBOOT_TIMEOUT_S: Final = 600.0  # how long a machine may take to start again
_PROPAGATION_TIMEOUT_S: Final = 30.0
_DAY_S: Final = 86_400
_POLL_INTERVAL_S, _RECHECK_S = 0.5, 1.0
_SAMPLE_MAX: Final = 50  # members that are asked whether they know something


# Whose turn it is, and what speaks against it.


def select_members(members: Iterable[Member], selectors: Sequence[str]) -> list[Member]:
    """Return the members with all these tags and, if there are names or addresses, with one of those.

    Those that share a name are called by their addresses.
    """
    tags = dict(word.split("=", 1) for word in selectors if "=" in word)
    named = [
        normalize_text(word).replace("[", "[[]") for word in selectors if "=" not in word
    ]  # [ is for IPv6

    def is_wanted(member: Member) -> bool:
        names = product((member.name, member.id, member.host), named or "*")
        return matches_tags(member.tags, tags) and any(fnmatchcase(*both) for both in names)

    found = list(filter(is_wanted, members))
    uses = Counter(member.name for member in found)
    return [member if uses[member.name] == 1 else replace(member, name=member.id) for member in found]


def order_by_rack(members: Iterable[Member]) -> list[Member]:
    """Return members by name, but neighbours as far from each other as possible."""
    racks: dict[str, list[Member]] = {}
    for member in sorted(members, key=lambda member: (_natural_key(member.name), _natural_key(member.id))):
        racks.setdefault(member.tags.get(_RACK_TAG, ""), []).append(member)
    order: list[Member] = []
    last = ""
    while racks:  # those whose turn is longest ago are first
        last = max([rack for rack in racks if rack != last] or racks, key=lambda rack: len(racks[rack]))
        first, *rest = racks.pop(last)
        order.append(first)
        if rest:
            racks[last] = rest
    return order


def _natural_key(text: str) -> list[str | int]:
    """Return what sorts web-2 before web-10."""
    return [int(part) if at % 2 else part for at, part in enumerate(re.split("([0-9]+)", text))]


def is_manually_drained(member: Member) -> bool:
    """Tell whether somebody keeps a machine out of use, who alone may end that."""
    return member.drained not in (None, DRAIN_REASON)


def find_blocker(group: Sequence[Member], batch: Sequence[Member]) -> str:
    """Return why some machines of a group shouldn't be taken out of use now, or nothing."""
    ids = {member.id for member in batch}
    others = [member for member in group if member.id not in ids]
    for member in others:
        if member.health not in LIVE_STATUSES:
            return f"{member.name} is {member.health}"
        if member.ill and not is_manually_drained(member):
            return f"{member.name} is out of use: {member.ill}"
    if len(group) > 1 and all(member.ill for member in others):
        return "nobody else of the group would be in use"
    return ""


# What happens to a machine.


class _UnavailableError(DeployError):
    """A machine or its node doesn't answer now."""


class _HostUpdate:
    """What is done to a machine. Its node is reached again after it, or the machine, has started anew."""

    def __init__(self, args: argparse.Namespace, fleet: Fleet, member: Member, where: str) -> None:
        self.member, self.destination = member, where
        self.steps_done: list[str] = []
        self.problem = ""
        self.is_drained = False  # by this command
        self._args, self._fleet = args, fleet
        self._output: list[str] = []
        self._status: int | None = None
        self._remote: BootstrapSession | None = None
        self._has_checks = False
        self._boot_id = ""  # of the machine when it was reached
        self._is_down = False
        self._connected_at = 0.0  # when it was reached

    @property
    def has_begun(self) -> bool:
        return self.is_drained or self._status is not None

    def run(self, do: Callable[[], None]) -> None:
        self.problem = self._fleet.capture_error(do)
        if self._remote is not None:
            self._remote.close()
            self._remote = None
        told = ": ".join(filter(None, [", ".join(self.steps_done), self.problem]))
        self._fleet.board.finish(self.member.name, told, self._output)
        if told:
            self.print_json()

    def print_json(self) -> None:
        if self._args.json:
            fields = {"done": self.steps_done, "problem": self.problem, "is_drained": self.is_drained}
            fields |= {"status": self._status, "output": self._output}
            print_lines([json.dumps({"name": self.member.name, "address": self.member.id, **fields})])

    def preflight(self) -> None:
        """Find out whether the machine can be reached, and whether its node can do what is needed."""
        self._run_node_command("checks", "--json")

    def update(self, group: Sequence[Member], turn: Sequence[Member]) -> None:
        """Take the machine out of use, run the command there, and use it again once it is well."""
        live, gone = members_from_view(self._request(do="look")["picture"])
        now = {each.id: each for each in (*live, *gone)}
        if not self._args.force and (why := find_blocker([now.get(each.id, each) for each in group], turn)):
            raise DeployError(f"not begun, as {why}; --force begins all the same")
        is_by_hand = is_manually_drained(now[self.member.id])
        if not is_by_hand:
            self._change_drain("drain", DRAIN_REASON)
            self._show_progress("waits for open requests")
            self._fleet.stopped.wait(self._args.settle_s)
        began, boot_id = time.monotonic(), self._boot_id
        try:
            self._run_user_command()
            self._fleet.stopped.wait(_RECHECK_S)
            self._wait_until_clear(self._why_unhealthy, self._args.well_s)
        finally:
            if self._boot_id != boot_id:
                self.steps_done[-1] = "rebooted"
        took = f"after {time.monotonic() - began:.0f} s"
        self.steps_done.append(f"well {took}" if self._has_checks else f"back {took}, without [checks]")
        if is_by_hand:
            self.steps_done.append("stays drained as before")
            return
        self._change_drain("undrain")
        if why := self._why_unhealthy():  # with the first requests
            with suppress(DeployError):
                self._change_drain("drain", DRAIN_REASON)
            raise DeployError(why)

    def _change_drain(self, *line: str) -> None:
        """Drain the machine, or end that, and wait until all know it."""
        self._run_node_command(*line)
        self.is_drained = line[0] == "drain"
        self.steps_done = self.steps_done or ["drained"]
        self._wait_until_clear(
            partial(self._why_not_propagated, set(), is_back=not self.is_drained), _PROPAGATION_TIMEOUT_S
        )

    def _why_not_propagated(self, known: set[str], *, is_back: bool) -> str:
        """Return who doesn't know yet what the node has said last, or nothing; `known` keeps who does.

        A member that doesn't list the node sends nobody there, which is fine unless it `is_back`.
        """
        looked = self._request(do="look")
        if looked["incomplete"]:
            return str(looked["incomplete"])
        rows = [
            row for row in looked["picture"]["rows"] if row["status"] in LIVE_STATUSES and not row["is_own"]
        ]
        for row in sample(rows, min(_SAMPLE_MAX, len(rows))):
            if row["address"] not in known:
                told = json.loads(self._run_node_command("pull", row["address"], "--all", "--json"))
                said = [line["verdict"] for line in told.get("table", ()) if line["about"] == "this node"]
                if not (told["failure"] or "known" in said or not (said or is_back)):
                    return f"{row['name'] or row['address']} doesn't know it yet"
                known.add(row["address"])
        return ""

    def _run_user_command(self) -> None:
        """Run the command on the machine; raise InstallError if it fails, unless the machine starts again."""

        def take(line: str) -> None:
            if line:
                self._output.append(line)
                self._show_progress(line)

        self._show_progress("runs the command")
        boot_id = self._boot_id
        self._status = self._fleet.run_command(self.member.name, self.destination, self._args.line, take)
        if self._status:
            with suppress(DeployError):
                self._wait_until_clear(lambda: self._request(do="look").get("problem", ""), self._args.well_s)
            if self._boot_id == boot_id:
                broken = (
                    ", or the connection broke"
                    if self.destination and self._status == SSH_ERROR_STATUS
                    else ""
                )
                raise DeployError(f"the command failed with status {self._status}{broken}")
        self.steps_done.append("restarted" if "restart" in self._args.line else "command done")

    def _why_unhealthy(self) -> str:
        """Return which checks fail, or nothing once none has for a while: it may be about to start again."""
        until = time.monotonic() + self._args.settle_s
        while True:
            found = json.loads(self._run_node_command("checks", "--json"))
            self._has_checks = bool(found)
            failing = [f"{name} fails: {why}" for name, why in found.items() if why is not None]
            if failing or time.monotonic() >= until:
                return "; ".join(failing)
            self._show_progress("is well so far")
            if self._fleet.stopped.wait(_RECHECK_S):
                raise DeployError("interrupted")

    def _wait_until_clear(self, why_not: Callable[[], str], within_s: float) -> None:
        """Wait until there is no reason any more. The time begins anew when the machine has started again."""
        began = time.monotonic()
        while True:
            try:
                why = why_not()
            except _UnavailableError as error:
                why = str(error)
            if not why:
                return
            limit_s = _REBOOT_TIMEOUT_S if self._is_down else within_s
            if time.monotonic() > max(began, self._connected_at) + limit_s or self._fleet.stopped.is_set():
                raise DeployError(why)
            self._show_progress(f"waits: {why}")
            self._fleet.stopped.wait(_POLL_INTERVAL_S)

    def _show_progress(self, what: str) -> None:
        self._fleet.board.update(self.member.name, ", ".join([*self.steps_done, what]))

    def _run_node_command(self, *line: str) -> str:
        """Run a command at the node, and return its first line; raise InstallError if it is refused."""
        answer = self._request(do="run", line=line)
        said = str(answer["lines"][0])
        if answer["ok"] or said.startswith("{"):
            return said
        older = "its gossipd is too old, and `gossipd install` upgrades it: " if answer["is_misuse"] else ""
        raise DeployError(f"{older}{said}")

    def _request(self, **request: Any) -> dict[str, Any]:
        """Return what the node answers; raise _Away, or InstallError if it can't be reached at first."""
        try:
            if not self.destination and (node := connect_local_node(self.member.id, may_change=True)):
                with closing(node):
                    return node.request(**request)
            if self._remote is None:
                self._remote = self._fleet.connect(self.member.name, self.destination)
                self._boot_id, self._connected_at = self._remote.facts.boot_id, time.monotonic()
            answer = self._remote.request(node=self.member.id, request=request)
        except SocketError as error:
            answer = {"problem": str(error)}
        except DeployError as error:
            self._remote, self._is_down = None, True
            if self._boot_id:
                raise _UnavailableError(str(error)) from None
            raise
        self._is_down = answer.get("leaves", False)
        if "problem" in answer or self._is_down:
            raise _UnavailableError(answer.get("problem", "it is going down"))
        return answer


def _parse_arguments(argv: Sequence[str]) -> tuple[CommandLineParser, argparse.Namespace]:
    parser = CommandLineParser(
        prog="gossipd.py roll",
        usage="gossipd.py roll KEY=VALUE|NAME... [options] -- COMMAND...",
        description="Run a command on one machine after the other. Each is out of use meanwhile.",
        epilog="docs/OPERATIONS.md has more.",
    )
    add = parser.add_argument
    add("group", nargs="+", metavar="KEY=VALUE|NAME", help="the machines with this tag, or of this name")
    add("--at-once", metavar="N", type=int, default=1, help="so many at the same time (default 1)")
    add("--from", dest="first", metavar="NAME", help="begin with this one, after a stop")
    add("--settle-s", metavar="S", type=float, default=5.0, help="for open requests, and for checks (5)")
    add("--well-s", metavar="S", type=float, default=60.0, help="let it get well for S seconds (default 60)")
    add("--force", action="store_true", help="begin although others of the group are out of use")
    add("--dry-run", action="store_true", help="only say whose turn it would be, and whether ssh gets there")
    add("--json", action="store_true", help="a line of JSON for each machine, for scripts")
    add_node_arguments(parser)
    cut = argv.index("--") if "--" in argv else len(argv)
    args = parser.parse_args(argv[:cut])
    words = argv[cut + 1 :]
    if not "".join(words).strip():
        parser.error("expected -- and a command, as in: roll role=web -- sudo systemctl restart shop")
    if args.at_once < 1:
        parser.error(f"--at-once is 1 or more, found {args.at_once}")
    if not (0 <= args.settle_s <= _DAY_S and 0 <= args.well_s <= _DAY_S):
        parser.error(f"--settle-s and --well-s are from 0 to {_DAY_S} seconds")
    args.line = words[0] if len(words) == 1 else shlex.join(words)
    return parser, args


def roll(argv: Sequence[str]) -> int:
    parser, args = _parse_arguments(argv)
    fleet = Fleet(show_progress=not args.json)
    try:
        picture = fetch_cluster_view(args.at, args.socket, fleet)
    except (SocketError, DeployError) as error:
        print_error(error)
        return USAGE if isinstance(error, AmbiguousNodeError) else NO_NODE
    here = "" if args.at else Address.parse(picture["address"]).host
    live, gone = members_from_view(picture)
    known = [*live, *(member for member in gone if member.health != "left")]
    group = order_by_rack(select_members(known, args.group))
    group.sort(key=lambda member: member.host == here)  # last, as it may start again and end this
    before = list(takewhile(lambda member: args.first not in (None, member.name, member.id), group))
    if group and before == group:
        parser.error(
            f"--from is one of {join_with_and([member.name for member in group])}, found {args.first}"
        )
    todo = [member for member in group[len(before) :] if member.health in LIVE_STATUSES]
    if not todo:
        slip = next(filter(None, map(find_tag_typo, args.group)), "`gossipd members` lists all")
        parser.error(f"no live member is {' '.join(args.group)}: {slip}")
    if unknown := [word for word in args.group if not select_members(known, [word])]:
        print_note(f"no member is {' or '.join(unknown)}")
    if args.first and (others := [member.name for member in group if member not in todo]):
        print_note(f"left out: {join_with_and(others)}")
    if not args.force and (why := find_blocker(group, todo[: args.at_once])):
        print_error(f"not begun, as {why}; --force begins all the same")
        return _STOPPED
    ways = ("" if member.host == here else ssh_destination(member, args.at) for member in todo)
    visits = [_HostUpdate(args, fleet, member, way) for member, way in zip(todo, ways, strict=True)]
    fleet.board.add_hosts([member.name for member in todo])
    fleet.run_parallel(lambda visit: visit.run(visit.preflight), visits)
    if any(each.problem for each in visits):
        print_error("nothing has been done: mend that first")
        return _STOPPED
    if args.dry_run:
        places = ((at // args.at_once + 1, each) for at, each in enumerate(visits))
        rows = [(str(turn), each.member.name, each.destination or "(this machine)") for turn, each in places]
        print_lines(
            [json.dumps(rows)] if args.json else align_columns([("turn", "machine", "by ssh to"), *rows])
        )
        return _DONE
    turns = [visits[at : at + args.at_once] for at in range(0, len(todo), args.at_once)]
    status = _run_batches(fleet, group, turns)
    if status and not args.json:
        print_lines([_describe_stop(visits)])
    for each in visits:
        if not (each.has_begun or each.problem):
            each.print_json()
    return status


def _run_batches(fleet: Fleet, group: Sequence[Member], turns: Sequence[Sequence[_HostUpdate]]) -> int:
    """Take these turns until something goes wrong, and return the exit status."""
    stops = 0

    def stop() -> None:
        """Finish what has begun, or at the second Ctrl-C end it."""
        nonlocal stops
        stops += 1
        if stops > 1:
            fleet.abort()
            return
        with fleet.board.paused():
            print_note("\rNo other machine is begun after this; Ctrl-C again stops at once")  # over the ^C

    for turn in turns:
        members = [each.member for each in turn]
        work = [partial(each.run, partial(each.update, group, members)) for each in turn]
        fleet.board.add_hosts([member.name for member in members])
        try:
            fleet.run_parallel(call, work, stop)
        except KeyboardInterrupt:
            return _INTERRUPTED
        if any(each.problem for each in turn):
            return _STOPPED
    return _DONE


def _describe_stop(visits: Sequence[_HostUpdate]) -> str:
    """Say how the machines are after a stop, and how to go on."""
    drained = [each.member.name for each in visits if each.is_drained]
    rest = [each.member.name for each in visits if not (each.has_begun or each.problem)]
    states = (
        [f"{join_with_and(drained)} {'stays' if len(drained) == 1 else 'stay'} drained"] if drained else []
    )
    states += [f"{join_with_and(rest)} still {'runs' if len(rest) == 1 else 'run'} as before"] if rest else []
    onward = [each.member.name for each in visits if each.problem or not each.has_begun]
    go_on = [f"Go on with --from {shlex.quote(onward[0])}"] if onward else []
    return " ".join(f"{each}." for each in filter(None, ["Stopped", "; ".join(states), *go_on]))

"""The `gossipd roll` subcommand: a rolling deploy that runs a command on one batch of hosts at a time.

After checking that every host is reachable, it does the following for each host:

1. Drain the node, wait until the other members have seen that, and let open requests finish.
2. Run the command, which may restart the node or reboot the host.
3. Wait until the health checks pass and keep passing.
4. Undrain the node, wait until the members have seen that, and check its health once more under load.

It stops at the first batch with a failure and leaves the failed host drained.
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

DRAIN_REASON: Final = "gossipd roll"  # `roll` undrains only hosts drained with this reason
_RACK_TAG: Final = "rack"  # the tag that names a failure domain
_DONE = 0
_STOPPED = 1
_INTERRUPTED = 130
_REBOOT_TIMEOUT_S: Final = 600.0
_PROPAGATION_TIMEOUT_S: Final = 30.0
_DAY_S: Final = 86_400
_POLL_INTERVAL_S = 0.5
_RECHECK_S = 1.0
_SAMPLE_MAX: Final = 50  # members queried per poll to confirm that a drain has propagated


# Selecting and ordering the hosts.


def select_members(members: Iterable[Member], selectors: Sequence[str]) -> list[Member]:
    """Return the members that have every KEY=VALUE selector as a tag and match any of the other selectors.

    Those are glob patterns for the name, address or IP. Members that share a name are renamed to their
    address.
    """
    tags = dict(selector.split("=", 1) for selector in selectors if "=" in selector)
    # A bracket is literal, as in an IPv6 address.
    patterns = [normalize_text(selector).replace("[", "[[]") for selector in selectors if "=" not in selector]

    def is_wanted(member: Member) -> bool:
        pairs = product((member.name, member.id, member.host), patterns or ["*"])
        return matches_tags(member.tags, tags) and any(fnmatchcase(name, pattern) for name, pattern in pairs)

    found = list(filter(is_wanted, members))
    name_counts = Counter(member.name for member in found)
    return [member if name_counts[member.name] == 1 else replace(member, name=member.id) for member in found]


def order_by_rack(members: Iterable[Member]) -> list[Member]:
    """Return the members in natural name order within each rack, alternating between racks where possible."""
    racks: dict[str, list[Member]] = {}
    for member in sorted(members, key=lambda member: (_natural_key(member.name), _natural_key(member.id))):
        racks.setdefault(member.tags.get(_RACK_TAG, ""), []).append(member)
    order: list[Member] = []
    last = ""
    while racks:  # ordered by least recent use, which breaks ties
        last = max([rack for rack in racks if rack != last] or racks, key=lambda rack: len(racks[rack]))
        first, *rest = racks.pop(last)
        order.append(first)
        if rest:
            racks[last] = rest
    return order


def _natural_key(text: str) -> list[str | int]:
    """Return a sort key that compares digits as numbers, so that web-2 sorts before web-10."""
    return [int(part) if at % 2 else part for at, part in enumerate(re.split("([0-9]+)", text))]


def is_manually_drained(member: Member) -> bool:
    """Return whether a member was drained by anything other than `roll`, which must then leave it drained."""
    return member.drained not in (None, DRAIN_REASON)


def find_blocker(group: Sequence[Member], batch: Sequence[Member]) -> str:
    """Return why it is unsafe to drain `batch` now, or "" if it is safe.

    It is unsafe if another member of `group` is down or unhealthy (a manual drain is tolerated), or if no
    member of a group of several would remain in service.
    """
    ids = {member.id for member in batch}
    others = [member for member in group if member.id not in ids]
    for member in others:
        if member.health not in LIVE_STATUSES:
            return f"{member.name} is {member.health}"
        if member.ill and not is_manually_drained(member):
            return f"{member.name} is out of service: {member.ill}"
    if len(group) > 1 and all(member.ill for member in others):
        return "no other host in the group would remain in service"
    return ""


# Updating one host.


class _UnavailableError(DeployError):
    """A host or its node is not responding, possibly because it is restarting. The request may be retried."""


class _HostUpdate:
    """The update of one host, and its progress. Reconnects after the node restarts or the host reboots.

    An empty `destination` means this host.
    """

    def __init__(self, args: argparse.Namespace, fleet: Fleet, member: Member, destination: str) -> None:
        self.member = member
        self.destination = destination
        self.steps_done: list[str] = []
        self.problem = ""
        self.is_drained = False  # by this command
        self._args = args
        self._fleet = fleet
        self._output: list[str] = []
        self._status: int | None = None
        self._remote: BootstrapSession | None = None
        self._has_checks = False
        self._boot_id = ""  # as of the last connection
        self._is_down = False
        self._connected_at = 0.0

    @property
    def has_begun(self) -> bool:
        """Whether this run has left the host drained or has run the command there."""
        return self.is_drained or self._status is not None

    def run(self, step: Callable[[], None]) -> None:
        """Call `step`, store its error in `problem`, disconnect, and print the host's result, if any."""
        self.problem = self._fleet.capture_error(step)
        if self._remote is not None:
            self._remote.close()
            self._remote = None
        summary = ": ".join(filter(None, [", ".join(self.steps_done), self.problem]))
        self._fleet.board.finish(self.member.name, summary, self._output)
        if summary:
            self.print_json()

    def print_json(self) -> None:
        """Print the host's result as one line of JSON, if `--json` was given."""
        if self._args.json:
            result = {
                "name": self.member.name,
                "address": self.member.id,
                "done": self.steps_done,
                "problem": self.problem,
                "is_drained": self.is_drained,
                "status": self._status,
                "output": self._output,
            }
            print_lines([json.dumps(result)])

    def preflight(self) -> None:
        """Check that the host is reachable and its node supports health checks. Raises DeployError."""
        self._run_node_command("checks", "--json")

    def update(self, group: Sequence[Member], batch: Sequence[Member]) -> None:
        """Drain the host, run the command, wait until the host is healthy, and undrain it. Raises
        DeployError.

        `batch` has the members of `group` that are updated at the same time. A manually drained host stays
        drained.
        """
        live, tombstones = members_from_view(self._request(do="look")["picture"])
        current = {each.id: each for each in (*live, *tombstones)}
        current_group = [current.get(member.id, member) for member in group]
        if not self._args.force and (why := find_blocker(current_group, batch)):
            raise DeployError(f"not started because {why}; use --force to override")
        is_manual = is_manually_drained(current[self.member.id])
        if not is_manual:
            self._change_drain("drain", DRAIN_REASON)
            self._show_progress("waiting for open requests")
            self._fleet.stopped.wait(self._args.settle_s)
        began = time.monotonic()
        boot_id = self._boot_id
        try:
            self._run_user_command()
            self._fleet.stopped.wait(_RECHECK_S)
            self._wait_until_clear(self._why_unhealthy, self._args.health_timeout_s)
        finally:
            if self._boot_id != boot_id:
                self.steps_done[-1] = "rebooted"
        took = f"after {time.monotonic() - began:.0f} s"
        self.steps_done.append(f"healthy {took}" if self._has_checks else f"up {took} (no health checks)")
        if is_manual:
            self.steps_done.append("stays drained as before")
            return
        self._change_drain("undrain")
        if why := self._why_unhealthy():  # check again, now that it receives traffic
            with suppress(DeployError):
                self._change_drain("drain", DRAIN_REASON)
            raise DeployError(why)

    def _change_drain(self, *line: str) -> None:
        """Run the node command `drain` or `undrain`, and wait until the change has propagated."""
        self._run_node_command(*line)
        self.is_drained = line[0] == "drain"
        self.steps_done = self.steps_done or ["drained"]
        self._wait_until_clear(
            partial(self._why_not_propagated, set(), is_back=not self.is_drained), _PROPAGATION_TIMEOUT_S
        )

    def _why_not_propagated(self, confirmed: set[str], *, is_back: bool) -> str:
        """Return why the node's latest record may not have reached all members, or "" if it has.

        Queries a random sample of members, skipping and extending `confirmed`. Unreachable members are
        ignored. A member that does not list the node sends it no traffic, which is enough unless the node
        `is_back` in service.
        """
        reply = self._request(do="look")
        if reply["incomplete"]:
            return str(reply["incomplete"])
        rows = [
            row for row in reply["picture"]["rows"] if row["status"] in LIVE_STATUSES and not row["is_own"]
        ]
        for row in sample(rows, min(_SAMPLE_MAX, len(rows))):
            if row["address"] not in confirmed:
                pulled = json.loads(self._run_node_command("pull", row["address"], "--all", "--json"))
                verdicts = [
                    line["verdict"] for line in pulled.get("table", ()) if line["about"] == "this node"
                ]
                is_harmlessly_absent = not verdicts and not is_back
                if not (pulled["failure"] or "known" in verdicts or is_harmlessly_absent):
                    return f"the change has not reached {row['name'] or row['address']} yet"
                confirmed.add(row["address"])
        return ""

    def _run_user_command(self) -> None:
        """Run the user's command on the host.

        Raises DeployError if it fails, unless the host has rebooted.
        """

        def on_output(line: str) -> None:
            if line:
                self._output.append(line)
                self._show_progress(line)

        self._show_progress("running the command")
        boot_id = self._boot_id
        self._status = self._fleet.run_command(self.member.name, self.destination, self._args.line, on_output)
        if self._status:
            with suppress(DeployError):
                self._wait_until_clear(
                    lambda: self._request(do="look").get("problem", ""), self._args.health_timeout_s
                )
            if self._boot_id == boot_id:
                broken = (
                    ", or the connection was lost"
                    if self.destination and self._status == SSH_ERROR_STATUS
                    else ""
                )
                raise DeployError(f"the command failed with status {self._status}{broken}")
        self.steps_done.append("restarted" if "restart" in self._args.line else "command done")

    def _why_unhealthy(self) -> str:
        """Return the failing health checks, or "" once all have kept passing for `--settle-s`.

        One success is not enough, because the service may be about to restart.
        """
        deadline = time.monotonic() + self._args.settle_s
        while True:
            results = json.loads(self._run_node_command("checks", "--json"))
            self._has_checks = bool(results)
            failing = [
                f"health check {name} failed: {why}" for name, why in results.items() if why is not None
            ]
            if failing or time.monotonic() >= deadline:
                return "; ".join(failing)
            self._show_progress("healthy so far")
            if self._fleet.stopped.wait(_RECHECK_S):
                raise DeployError("interrupted")

    def _wait_until_clear(self, why_not: Callable[[], str], within_s: float) -> None:
        """Poll `why_not` until it returns "". Raises DeployError with its last reason on a timeout or abort.

        The timeout is `within_s`, or `_REBOOT_TIMEOUT_S` while the host is down, and restarts on each
        reconnection.
        """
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
            self._show_progress(f"waiting: {why}")
            self._fleet.stopped.wait(_POLL_INTERVAL_S)

    def _show_progress(self, activity: str) -> None:
        """Show the completed steps and the current `activity` on the host's progress line."""
        self._fleet.board.update(self.member.name, ", ".join([*self.steps_done, activity]))

    def _run_node_command(self, *line: str) -> str:
        """Run a gossipd shell command on the node and return its first line of output.

        Raises DeployError if the command fails without printing a JSON object.
        """
        reply = self._request(do="run", line=line)
        first_line = str(reply["lines"][0])
        if reply["ok"] or first_line.startswith("{"):
            return first_line
        upgrade_hint = (
            "gossipd on this host is too old; upgrade it with `gossipd install`: "
            if reply["is_misuse"]
            else ""
        )
        raise DeployError(f"{upgrade_hint}{first_line}")

    def _request(self, **request: Any) -> dict[str, Any]:
        """Send a control request to the node, connecting if necessary, and return the reply.

        Raises _UnavailableError if the node or host is down, or DeployError if the host has never been
        reached.
        """
        try:
            if not self.destination and (node := connect_local_node(self.member.id, may_change=True)):
                with closing(node):
                    return node.request(**request)
            if self._remote is None:
                self._remote = self._fleet.connect(self.member.name, self.destination)
                self._boot_id = self._remote.facts.boot_id
                self._connected_at = time.monotonic()
            reply = self._remote.request(node=self.member.id, request=request)
        except SocketError as error:
            reply = {"problem": str(error)}
        except DeployError as error:
            self._remote = None
            self._is_down = True
            if self._boot_id:
                raise _UnavailableError(str(error)) from None
            raise
        self._is_down = reply.get("leaves", False)
        if "problem" in reply or self._is_down:
            raise _UnavailableError(reply.get("problem", "the host is shutting down"))
        return reply


def _parse_arguments(argv: Sequence[str]) -> tuple[CommandLineParser, argparse.Namespace]:
    """Parse and validate the arguments. `args.line` is the shell command that follows `--`."""
    parser = CommandLineParser(
        prog="gossipd.py roll",
        usage="gossipd.py roll KEY=VALUE|NAME... [options] -- COMMAND...",
        description="Rolling deploy: drain each host in turn, run a command on it, wait for its health "
        "checks to pass and return it to service. Stops at the first host that fails.",
        epilog="See docs/ROLLING.md for details.",
    )
    add = parser.add_argument
    add("group", nargs="+", metavar="KEY=VALUE|NAME", help="select hosts by tag or by name")
    add("--at-once", metavar="N", type=int, default=1, help="hosts to update in parallel (default 1)")
    add("--from", dest="first", metavar="NAME", help="resume a stopped deploy at this host")
    add(
        "--settle-s",
        metavar="S",
        type=float,
        default=5.0,
        help="how long to let open requests finish, and how long health checks must keep passing (default 5)",
    )
    add(
        "--health-timeout-s",
        metavar="S",
        type=float,
        default=60.0,
        help="how long to wait for a host's health checks to pass (default 60)",
    )
    add("--well-s", dest="health_timeout_s", metavar="S", type=float, help="older name of --health-timeout-s")
    add("--force", action="store_true", help="proceed even if other hosts in the group are out of service")
    add("--dry-run", action="store_true", help="only print the order of the hosts and check SSH access")
    add("--json", action="store_true", help="print one line of JSON per host")
    add_node_arguments(parser)
    separator = argv.index("--") if "--" in argv else len(argv)
    # `--h` and `--he` abbreviated `--help` before `--health-timeout-s` made them ambiguous.
    args = parser.parse_args(["--help" if word in ("--h", "--he") else word for word in argv[:separator]])
    command = argv[separator + 1 :]
    if not "".join(command).strip():
        parser.error("expected -- and a command, as in: roll role=web -- sudo systemctl restart shop")
    if args.at_once < 1:
        parser.error(f"--at-once must be at least 1, found {args.at_once}")
    if not (0 <= args.settle_s <= _DAY_S and 0 <= args.health_timeout_s <= _DAY_S):
        parser.error(f"--settle-s and --health-timeout-s must be between 0 and {_DAY_S} seconds")
    args.line = command[0] if len(command) == 1 else shlex.join(command)
    return parser, args


def roll(argv: Sequence[str]) -> int:
    """Run `gossipd roll` and return the exit status.

    The status is 0 on success, 1 if stopped by a failure, 2 for a usage error, 3 if no node supplies the
    member list, and 130 if interrupted.
    """
    parser, args = _parse_arguments(argv)
    fleet = Fleet(show_progress=not args.json)
    try:
        view = fetch_cluster_view(args.at, args.socket, fleet)
    except (SocketError, DeployError) as error:
        print_error(error)
        return USAGE if isinstance(error, AmbiguousNodeError) else NO_NODE
    local_ip = "" if args.at else Address.parse(view["address"]).host
    live, tombstones = members_from_view(view)
    known = [*live, *(member for member in tombstones if member.health != "left")]
    group = order_by_rack(select_members(known, args.group))
    group.sort(key=lambda member: member.host == local_ip)  # last: its reboot would end this command
    skipped = list(takewhile(lambda member: args.first not in (None, member.name, member.id), group))
    if group and skipped == group:
        parser.error(
            f"--from must be one of {join_with_and([member.name for member in group])}, found {args.first}"
        )
    todo = [member for member in group[len(skipped) :] if member.health in LIVE_STATUSES]
    if not todo:
        hint = next(filter(None, map(find_tag_typo, args.group)), "run `gossipd members` to list them")
        parser.error(f"no live member matches {' '.join(args.group)}: {hint}")
    if unknown := [selector for selector in args.group if not select_members(known, [selector])]:
        print_note(f"no member matches {' or '.join(unknown)}")
    if args.first and (others := [member.name for member in group if member not in todo]):
        print_note(f"skipping {join_with_and(others)}")
    if not args.force and (why := find_blocker(group, todo[: args.at_once])):
        print_error(f"not started because {why}; use --force to override")
        return _STOPPED
    destinations = ("" if member.host == local_ip else ssh_destination(member, args.at) for member in todo)
    updates = [
        _HostUpdate(args, fleet, member, destination)
        for member, destination in zip(todo, destinations, strict=True)
    ]
    fleet.board.add_hosts([member.name for member in todo])
    fleet.run_parallel(lambda update: update.run(update.preflight), updates)
    if any(each.problem for each in updates):
        print_error("no host was changed; fix the errors above first")
        return _STOPPED
    if args.dry_run:
        _print_plan(updates, args)
        return _DONE
    batches = [updates[at : at + args.at_once] for at in range(0, len(todo), args.at_once)]
    status = _run_batches(fleet, group, batches)
    if status and not args.json:
        print_lines([_describe_stop(updates)])
    for each in updates:
        if not (each.has_begun or each.problem):
            each.print_json()
    return status


def _print_plan(updates: Sequence[_HostUpdate], args: argparse.Namespace) -> None:
    """Print each host's batch number, name and ssh destination, for `--dry-run`."""
    rows = [
        (str(index // args.at_once + 1), update.member.name, update.destination or "(this host)")
        for index, update in enumerate(updates)
    ]
    print_lines([json.dumps(rows)] if args.json else align_columns([("batch", "host", "ssh to"), *rows]))


def _run_batches(fleet: Fleet, group: Sequence[Member], batches: Sequence[Sequence[_HostUpdate]]) -> int:
    """Update the batches in order, each in parallel, until one fails or is interrupted.

    Returns the exit status.
    """
    interrupts = 0

    def stop() -> None:
        """Let the current batch finish on the first Ctrl-C, and abort it on the second."""
        nonlocal interrupts
        interrupts += 1
        if interrupts > 1:
            fleet.abort()
            return
        with fleet.board.paused():
            print_note("\rStopping after the current batch; press Ctrl-C again to abort")  # over the ^C

    for batch in batches:
        members = [update.member for update in batch]
        work = [partial(update.run, partial(update.update, group, members)) for update in batch]
        fleet.board.add_hosts([member.name for member in members])
        try:
            fleet.run_parallel(call, work, stop)
        except KeyboardInterrupt:
            return _INTERRUPTED
        if any(update.problem for update in batch):
            return _STOPPED
    return _DONE


def _describe_stop(updates: Sequence[_HostUpdate]) -> str:
    """Summarise a stopped roll: the hosts that are drained or untouched, and how to resume."""
    drained = [each.member.name for each in updates if each.is_drained]
    untouched = [each.member.name for each in updates if not (each.has_begun or each.problem)]
    remaining = [each.member.name for each in updates if each.problem or not each.has_begun]
    states = []
    if drained:
        states.append(f"{join_with_and(drained)} {'remains' if len(drained) == 1 else 'remain'} drained")
    if untouched:
        states.append(f"{join_with_and(untouched)} {'was' if len(untouched) == 1 else 'were'} not updated")
    sentences = ["Stopped."]
    if states:
        sentences.append(f"{'; '.join(states)}.")
    if remaining:
        sentences.append(f"Resume with --from {shlex.quote(remaining[0])}.")
    return " ".join(sentences)

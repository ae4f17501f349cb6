"""The `gossipd roll` subcommand: a rolling deploy that runs a command on one batch of hosts at a time.

It connects to every selected host and locks it against other rolls. It then updates the batches in order (see
`roll_host`) while it watches the finished hosts (`roll_watch`), and stops at the first failure. At the end it
checks the group once more and reports every host.

The whole deploy runs in worker threads. The main thread only serves prompts and signals.
"""

import argparse
import resource
import signal
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from itertools import product, takewhile
from typing import Final

from gossip.common.control.members import TemplateMember
from gossip.common.control.rows import ClusterView
from gossip.common.control.sockets import SocketError
from gossip.common.presentation.member_text import join_with_and
from gossip.common.presentation.outage_text import list_names
from gossip.common.usage.arguments import CommandLineParser
from gossip.common.usage.selector import Selector, SelectorError
from gossip.common.util.long_cells import fit_to_terminal
from gossip.common.util.terminal import print_error, print_note
from gossip.common.util.typos import find_filter_typo
from gossip.core.text import printable
from gossip.core.views.selection import LIVE_STATUSES, build_query
from gossip.core.wire.address import Address
from gossip.ops.deploy import DeployError, roll_report
from gossip.ops.deploy.fleet import WORKERS_MAX, Fleet, print_or_discard
from gossip.ops.deploy.member_list import fetch_cluster_view, report_fetch_error
from gossip.ops.deploy.roll_host import HostUpdate, RollControl
from gossip.ops.deploy.roll_input import INPUT_ADVICE, is_input_for_command
from gossip.ops.deploy.roll_options import build_parser, parse_arguments
from gossip.ops.deploy.roll_plan import (
    describe_outage,
    find_blocker,
    find_exposure,
    is_named_alone,
    order_by_rack,
    plan_batches,
    read_members,
    select_members,
)
from gossip.ops.deploy.roll_watch import GroupWatch
from gossip.ops.deploy.routes import choose_routes

_DONE: Final = 0
_STOPPED: Final = 1
_INTERRUPTED: Final = 130
_STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_REPEAT_S: Final = 0.25  # `timeout` and `sudo` deliver one SIGTERM twice
_LIST_TIMEOUT_S: Final = 30.0
_LIST_AFTER_STOP_S: Final = 2.0
_FILES_PER_HOST: Final = 10  # two ssh sessions


def roll(argv: Sequence[str]) -> int:
    """Run `gossipd roll` and return the exit status.

    The status is 0 if every selected host is updated and healthy, 1 if stopped by a failure, 2 for a usage
    error, 3 if no node supplies a complete member list, and 130 after SIGINT, SIGTERM or SIGHUP.
    """
    parser = build_parser()
    args = parse_arguments(parser, argv)
    if is_input_for_command(args.command):
        parser.error(INPUT_ADVICE)
    fleet = Fleet(show_progress=not args.json)
    try:
        view = fetch_cluster_view(args.at, args.socket, fleet)
        local_ip = "" if args.at else Address.parse(view.own.address).host
        group, todo = _select_hosts(parser, args, read_members(view), local_ip)
        _print_absent(view, args.selector)
        remote = [member for member in todo if member.host != local_ip]
        routes = choose_routes(remote, args.at, view, fleet)
    except (SocketError, DeployError) as error:
        return report_fetch_error(error)
    _allow_open_files(_FILES_PER_HOST * len(todo))
    control = RollControl(args, fleet, view)
    if control.has_input:
        print_note(f"warning: {INPUT_ADVICE}")
    control.is_named_alone = is_named_alone(group, args.group)
    updates = [HostUpdate(control, member, str(routes.get(member.id, ""))) for member in todo]
    deploy = _RollingDeploy(control, group, updates)
    try:
        fleet.run_parallel(_RollingDeploy.run, [deploy], deploy.handle_signal, _STOP_SIGNALS)
    except KeyboardInterrupt:
        return _INTERRUPTED
    return _DONE if deploy.has_succeeded else _STOPPED


def _select_hosts(
    parser: CommandLineParser, args: argparse.Namespace, members: Mapping[str, TemplateMember], local_ip: str
) -> tuple[list[TemplateMember], list[TemplateMember]]:
    """Return the group in the order to which `--from` refers, and its hosts to update. May exit with 2."""
    known = [member for member in members.values() if member.health != "left" or member.fallback]
    try:
        args.selector = args.selector.prepare_for_acting([*members.values()])
    except SelectorError as error:
        parser.error(str(error))
    group = order_by_rack(select_members(known, args.selector))
    _print_near_misses(known, args.selector)
    group.sort(key=lambda member: member.host == local_ip)  # last: its reboot would end this command
    skipped = list(takewhile(lambda member: args.first not in (None, member.name, member.id), group))
    if group and skipped == group:
        parser.error(
            f"--from must be one of {join_with_and([member.name for member in group])}, found {args.first}"
        )
    todo = [member for member in group[len(skipped) :] if member.health in LIVE_STATUSES]
    if not todo:
        for member in group:
            if member.fallback:
                print_note(printable(f"{member.name} is {describe_outage(member)}"))
        hint = next(filter(None, map(find_filter_typo, args.group)), "run `gossipd members` to list them")
        parser.error(f"no live member matches {' '.join(args.group)}: {hint}")
    try:
        args.selector.require_whole_names([*members.values()])
    except SelectorError as error:
        parser.error(str(error))
    if note := args.selector.describe_idle_words(known):
        print_note(note)
    if (args.first or args.force) and (others := [member.name for member in group if member not in todo]):
        print_note(f"skipping {join_with_and(others)}")
    return group, todo


def _print_absent(view: ClusterView, selector: Selector) -> None:
    """Name the selected hosts that left and are expected back, unless the group has them."""
    members = read_members(view)
    away = [members[row.address] for row in view.rows if row.expected_back and not row.fallback]
    if omitted := list_names([member.name for member in select_members(away, selector)]):
        print_note(
            printable(f"omitting {omitted}, which left the cluster and may still be serving or return")
        )


def _print_near_misses(members: Sequence[TemplateMember], selector: Selector) -> None:
    """Name the members that are omitted only because of the case of a tag."""
    selected = {member.id for member in selector.select(members)}
    for terms in product(*selector.group_tags()):
        query = build_query({term.key: term.value for term in terms if term.is_exact})
        rest = selector._replace(tags=tuple(term for term in terms if not term.is_exact))
        for member in select_members(members, rest):
            if member.id not in selected and (why := query.explain_near_miss(member.tags)):
                print_note(printable(f"omitting {member.name}, which DNS would match: {why}"))


def _allow_open_files(count: int) -> None:
    """Raise the soft limit on open files, as far as allowed, if it leaves no room for `count` more."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = count + 100 if hard == resource.RLIM_INFINITY else min(count + 100, hard)
    if 0 <= soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def _run_for_each(
    work: Callable[[HostUpdate], object], updates: Sequence[HostUpdate], at_once: int = WORKERS_MAX
) -> None:
    """Call `work` for each host in parallel, and wait for all."""
    with ThreadPoolExecutor(at_once) as pool:
        list(pool.map(work, updates))


class _RollingDeploy:
    """One run of `roll` over `updates`, which are those hosts of `group` that are to be updated."""

    def __init__(
        self, control: RollControl, group: Sequence[TemplateMember], updates: Sequence[HostUpdate]
    ) -> None:
        self.has_succeeded = False
        self._control = control
        self._args = control.args
        self._fleet = control.fleet
        self._group = group
        self._updates = {update.member.id: update for update in updates}
        self._watch = GroupWatch(control, updates, self._print_later_failure)
        self._list_timeout_s = max(_LIST_TIMEOUT_S, self._args.health_timeout_s)
        self._printed_json: dict[str, str] = {}  # the last line for each host
        self._signalled_at = 0.0

    def run(self) -> None:
        """Perform the deploy, print its outcome and set `has_succeeded`."""
        try:
            if not self._prepare_hosts():
                return
            if self._args.dry_run:
                self._print_plan()
                return
            with self._watch.running():
                problem = self._fleet.capture_error(self._run_batches)
            if problem and not self._fleet.stopped.is_set():
                print_error(problem)
            self._report(is_complete=not problem)
        finally:
            _run_for_each(lambda update: update.node.close(), [*self._updates.values()])

    def handle_signal(self, number: int) -> None:
        """Let the current batch finish on the first signal, and abort it on the second."""
        if not self._signalled_at:
            self._signalled_at = time.monotonic()
            self._control.is_stopping.set()
            # The carriage return overwrites the ^C.
            start, again = ("\r", "press Ctrl-C") if number == signal.SIGINT else ("", "send SIGTERM")
            with self._fleet.board.paused():
                print_note(f"{start}Stopping after the current batch; {again} again to abort")
        elif number == signal.SIGINT or (
            number == signal.SIGTERM and time.monotonic() > self._signalled_at + _REPEAT_S
        ):  # never SIGHUP, which comes from both the shell and the kernel when a terminal closes
            self._fleet.abort()

    def _prepare_hosts(self) -> bool:
        """Connect to every host and, unless this is a dry run, lock it. Return False after an error."""

        def check(update: HostUpdate) -> None:
            update.problem = self._fleet.capture_error(update.connect)

        updates = [*self._updates.values()]
        self._fleet.board.add_hosts([update.member.name for update in updates])
        _run_for_each(check, updates)
        # All rolls lock in the same order, so of two that start together, exactly one proceeds.
        for update in sorted(updates, key=lambda update: update.member.id):
            if not (update.problem or self._args.dry_run):
                update.problem = self._fleet.capture_error(update.lock)
                if update.problem:
                    break
        for update in updates:
            self._print_result(update)
        if any(update.problem for update in updates):
            print_error("no host was changed; fix the errors above first")
            return False
        return True

    def _print_plan(self) -> None:
        members = read_members(self._control.view)
        batches = self._plan_batches(members)
        if problem := self._fleet.capture_error(partial(self._require_safe, batches[0], members)):
            print_error(problem)
            return
        drained = [update.member for update in self._updates.values()]
        self._control.warn_about_uninformed(self._control.view, *drained)
        plan = roll_report.format_plan(batches, as_json=self._args.json)
        print_or_discard(fit_to_terminal(plan, sys.stdout))
        self.has_succeeded = True

    def _plan_batches(self, members: Mapping[str, TemplateMember]) -> list[list[HostUpdate]]:
        todo = [members[member_id] for member_id in self._updates]
        batches = plan_batches(todo, self._args.at_once, has_canary=self._args.canary_s > 0)
        return [[self._updates[member.id] for member in batch] for batch in batches]

    def _require_safe(self, batch: Sequence[HostUpdate], members: Mapping[str, TemplateMember]) -> None:
        """Raise DeployError if draining `batch` would endanger the service, unless `--force` was given."""
        group = {each.id: replace(members.get(each.id, each), name=each.name) for each in self._group}
        hosts = [group[update.member.id] for update in batch]
        exposure = find_exposure(members.values(), hosts, self._control.policy)
        why = "" if self._args.force else find_blocker([*group.values()], hosts)
        if why or (exposure and not self._control.accepts_exposure([*members.values()], hosts)):
            names = join_with_and([update.member.name for update in batch])
            raise DeployError(f"{names} not started because {why or exposure}; use --force to override")
        if exposure and self._args.json:
            print_note(f"warning: {exposure}")
        elif exposure:
            self._fleet.board.announce(batch[0].member.name, f"warning: {exposure}")

    def _run_batches(self) -> None:
        """Update the batches in order until one fails or the roll is stopping. Raises DeployError."""
        watch_s = max(self._args.canary_s, self._args.settle_s)
        for batch in self._plan_batches(self._watch.read(self._list_timeout_s)):
            if not self._control.is_stopping.is_set():
                unlocked = [each for each in self._updates.values() if each.node.has_lost_lock]
                _run_for_each(lambda update: update.node.regain_lock(), unlocked)
                members = self._watch.read(self._list_timeout_s)
            if self._control.is_stopping.is_set():
                return
            self._require_safe(batch, members)
            self._fleet.board.add_hosts([update.member.name for update in batch])
            _run_for_each(partial(self._update_host, watch_s), batch, len(batch))
            watch_s = self._args.settle_s

    def _update_host(self, watch_s: float, update: HostUpdate) -> None:
        update.problem = self._fleet.capture_error(partial(update.update, watch_s))
        if update.problem:
            self._control.is_stopping.set()
        self._print_result(update)

    def _report(self, *, is_complete: bool) -> None:
        """Check the group once more, print every host's state, and set `has_succeeded`."""
        updates = [*self._updates.values()]
        now = self._check_group()
        skipped = [each for each in self._group if each.id in now and each.id not in self._updates]
        outages = [f"{each.name} is {why}" for each in skipped if (why := describe_outage(now[each.id]))]
        if outages and is_complete and not self._args.force:
            print_error(f"not all skipped hosts are healthy: {'; '.join(outages)}")
        self.has_succeeded = (
            is_complete
            and bool(now)
            and all(each.is_updated and not (each.problem or each.later_failure) for each in updates)
            and (self._args.force or not outages)
        )
        left_out = roll_report.format_left_out(self._args, self._group, now)
        summary = roll_report.format_states(self._group, self._updates, now)
        if not self.has_succeeded:
            summary.append(roll_report.format_stop(updates, now))
        if not self._args.json:
            print_or_discard([*fit_to_terminal(summary, sys.stdout), *left_out])
            return
        for update in updates:
            self._print_json(update)
        for line in left_out:
            print_note(line)

    def _check_group(self) -> dict[str, TemplateMember]:
        """Read the member list, and run the checks of the updated hosts. Return {} if there is no list."""

        def check(update: HostUpdate) -> None:
            try:
                why = update.check_health()
            except DeployError as error:
                why = "" if self._fleet.stopped.is_set() else f"cannot be checked: {error}"
            if why:
                self._watch.record_failure(update, why)

        is_stopping = self._control.is_stopping.is_set()
        try:
            now = self._watch.read(_LIST_AFTER_STOP_S if is_stopping else self._list_timeout_s)
        except DeployError as error:
            if not is_stopping:
                print_error(error)
            return {}
        updates = self._updates.values()
        _run_for_each(
            check, [each for each in updates if each.is_updated and not (each.problem or each.later_failure)]
        )
        return now

    def _print_result(self, update: HostUpdate) -> None:
        """Replace a host's progress line by its result, if it has one."""
        result = roll_report.format_result(update)
        self._fleet.board.finish(update.member.name, result)
        if result:
            self._print_json(update)

    def _print_later_failure(self, update: HostUpdate) -> None:
        self._fleet.board.announce(update.member.name, f"failed after its update: {update.later_failure}")

    def _print_json(self, update: HostUpdate) -> None:
        """With `--json`, print a host's result, unless it is the same as was printed before."""
        if self._args.json and (line := roll_report.format_json(update)) != self._printed_json.get(
            update.member.id
        ):
            self._printed_json[update.member.id] = line
            print_or_discard([line])

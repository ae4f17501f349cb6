"""The `gossipd follow` subcommand, which keeps a file up to date with the members of a running node.

It subscribes to changes on the node's control socket, debounces them, renders a template, and runs a command
if the file has changed. Whatever fails is retried, shown in a marker file, and reported to the node: the
connection, the rendering, the write, the validation and the command.
It is a separate process that needs Jinja2 but none of the node's dependencies.

Exit status: 0 after Ctrl-C, SIGTERM or a successful `--once`; 1 if `--once` could not write or validate the
file, or run the command; 2 for a usage error, or a template error with `--once`; 3 if `--once` found no node.
"""

import argparse
import os
import shutil
import signal
import sys
from collections.abc import Sequence
from contextlib import closing, suppress
from functools import partial
from math import inf
from pathlib import Path
from time import monotonic, sleep
from typing import TYPE_CHECKING, Any

from gossip.common.config.shell_operators import find_shell_hint, split_command
from gossip.common.control.client import ControlClient, open_client, require_subscription
from gossip.common.control.finder import NodeFinder
from gossip.common.control.members import find_view_lifetime_s
from gossip.common.control.progress import progress_note
from gossip.common.control.rows import ClusterView, read_view
from gossip.common.control.sockets import SocketError
from gossip.common.control.targets import AmbiguousNodeError
from gossip.common.control.waiting import why_waiting
from gossip.common.usage.arguments import CommandLineParser, print_warnings
from gossip.common.usage.selector import parse_selector
from gossip.common.util.paths import expand_path, read_file_mode
from gossip.common.util.program import list_shipped_directory
from gossip.common.util.terminal import print_error, print_note, redirect_to_null
from gossip.common.util.text_file import UnreadableError, read_verbatim
from gossip.core.text import printable
from gossip.ops.call import EXIT_NO_NODE, EXIT_OK, EXIT_REFUSED, EXIT_USAGE, NODE_ARGUMENT_HELP
from gossip.ops.follow import OUTPUT_MAX, FollowError
from gossip.ops.follow.exec_command import ExecError, FollowCommand
from gossip.ops.follow.marker import PendingMarker, Stage
from gossip.ops.follow.output_file import Permissions, read_permissions, write_file
from gossip.ops.follow.reporter import Reporter
from gossip.ops.follow.undo_log import roll_back_unvalidated
from gossip.ops.follow.unproven import UnprovenMark
from gossip.ops.follow.validation import RejectedError, Validator

if TYPE_CHECKING:
    from gossip.ops.follow.templates import Template

_RECONNECT_INTERVAL_S = 1.0
_NODE_RESTART_S = 10.0  # a shorter disconnection does not create the marker
_REPLY_TIMEOUT_S = 30.0
_POLL_INTERVAL_S = 10.0  # some member fields, and the template itself, change without an update
_RETRY_S = 1.0  # after a problem
_SHORTEST_READ_S = 0.001  # a timeout of 0 would make the socket non-blocking
_DEBOUNCE_PERIODS_MAX = 10  # continuous updates delay a write by at most this many times `--wait-s`
_EPILOG = """\
Bundled templates: {}.

Custom templates are written in Jinja; see docs/DISCOVERY.md. Template variables:

  members                     what service discovery selects for --tag and --service, sorted by address
  dead                        the members that died or left
  node                        the node being queried
  other_lines                 the output file's text outside "# gossipd: begin" to "# gossipd: end"

Attributes of a member:

  name, tags, state           as the member announces them; `name` defaults to the address
  address, host, port         the gossip address or, after `at_port`, the service address
  health                      ok, or suspect while not responding; for a member in `dead`, the reason
  ill                         why the member reports its host as unhealthy; empty if healthy
  hostname                    the name if it is a valid, unique hostname; otherwise derived from the address
  instance_name               the hostname, and for an instance of a service also its port: web-1_8080
  aliases                     the names for ssh: the name and the hostname, but never one such as localhost

Filters for lists of members:

  tagged(role="web")          members with this tag; tagged("canary"): any value; tagged("zone="): tag absent
  service("shop")             the instances of this named service, each as a member at its port
  at_port("http")             members with a port in the tag `http`, which is used in their address and port
"""
_VALIDATE_HELP = 'command to run before --exec, e.g. "nginx -t"; if it fails, the previous file is put back'


def main(argv: Sequence[str]) -> int:
    """Run `gossipd follow` until a signal arrives or `--once` is done, and return the exit status."""
    args = _parse_arguments(argv)
    from gossip.ops.follow import templates  # imported late so that --help works without Jinja2

    with suppress(OSError):  # the first update tries again, and reports the error
        _roll_back(_resolve(args.path))  # now, because the template may be broken or the node down
    if args.validator:
        _unwind_on_signals()
    try:
        variables = dict(each.split("=", 1) for each in args.var)
        template = templates.Template(args.template, variables, args.service)
        # A wrong name is a usage error. But a service that starts while the template is broken must wait for
        # the repair, like one that was already running.
        if args.once or not template.exists:
            template.check()
        follower = Follower(args, template)
        if not args.once:
            signal.signal(signal.SIGTERM, follower.stop)
            if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:  # a script's `&` ignores SIGINT
                signal.signal(signal.SIGINT, follower.stop)
        follower.run()
    except (FollowError, SocketError) as problem:
        _print_status(problem)
        if isinstance(problem, templates.TemplateError | AmbiguousNodeError):
            return EXIT_USAGE
        return EXIT_REFUSED if isinstance(problem, FollowError) else EXIT_NO_NODE
    except KeyboardInterrupt:
        if args.once:
            raise
    except BrokenPipeError:
        redirect_to_null(sys.stdout)
    return EXIT_OK


def _unwind_on_signals() -> None:
    """Turn signals that would end the process at once into SystemExit, which rolls a validation back."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, lambda received, _: sys.exit(128 + received))


def _resolve(path: Path | None) -> Path | None:
    """Return the file to which `path` leads at this moment."""
    return None if path is None else Path(os.path.realpath(path))


def _roll_back(path: Path | None) -> None:
    if path is not None and roll_back_unvalidated(path):
        _print_status(f"{path}: rolled back a change that had not passed --validate")


def _parse_arguments(argv: Sequence[str]) -> argparse.Namespace:
    """Parse and validate the arguments.

    Adds `command` and `validator` (the split `--exec` and `--validate`), and `path` (None: stdout).
    """
    parser = CommandLineParser(
        prog="gossipd.py follow",
        description="Keep a file up to date with the live members of a running node.",
        epilog=_EPILOG.format(", ".join(list_shipped_directory("templates"))),
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("--template", metavar="FILE", required=True, help="a Jinja2 template, or the name of a bundled one")
    add("--output", metavar="PATH", required=True, help="file to write, or - for standard output")
    add("--exec", metavar="CMD", default="", help='command to run after each change, e.g. "nginx -s reload"')
    add("--validate", metavar="CMD", default="", help=_VALIDATE_HELP)
    add(
        "--tag",
        metavar="KEY=VALUE",
        action="append",
        default=[],
        help="include only members with this tag; repeatable",
    )
    add("--service", metavar="NAME", help="include only the instances of this named service, at their ports")
    add(
        "--var", metavar="NAME=VALUE", action="append", default=[], help="set a template variable; repeatable"
    )
    add("--once", action="store_true", help="write the file once, for scripts and cron")
    add(
        "--wait-s",
        metavar="S",
        type=float,
        default=1.0,
        help="write once the members have not changed for S seconds (default 1)",
    )
    add("--socket", metavar="NODE", help=NODE_ARGUMENT_HELP)
    args = parser.parse_args(argv)
    for each in args.var:
        if not each.partition("=")[0].isidentifier() or "=" not in each:
            parser.error(f"argument --var: expected NAME=VALUE, got {each}")
    if not 0 <= args.wait_s <= 3600:
        parser.error(f"argument --wait-s: expected 0 to 3600 seconds, got {args.wait_s:g}")
    args.command = _parse_command(parser, "--exec", args.exec)
    args.validator = _parse_command(parser, "--validate", args.validate)
    args.path = None if args.output == "-" else Path(expand_path(args.output)).absolute()
    if args.path is None:
        if args.validator:
            parser.error("argument --validate: needs a file to test; give --output a path instead of -")
        args.once = True
        args.command = []
    elif os.path.exists(args.path) and not os.path.isfile(args.path):
        parser.error(f"argument --output: {args.path} is not a regular file")
    return args


def _parse_command(parser: CommandLineParser, option: str, text: str) -> list[str]:
    """Split the command line given for `option`, and require that its program exists."""
    try:
        words = split_command(text, is_public=True)
    except ValueError as error:
        parser.error(f"argument {option}: {error}")
    if words and shutil.which(words[0]) is None:
        parser.error(f"argument {option}: program not found: {words[0]}")
    if hint := find_shell_hint(text):
        print_warnings([f"argument {option}: {hint}"])
    return words


class Follower:
    """Rewrites the output file when the members change, and then runs the `--exec` command."""

    def __init__(self, args: argparse.Namespace, template: Template) -> None:
        self._args = args
        self._template = template
        self._path = _resolve(args.path)
        self._permissions: Permissions | None = None  # for the file, should it be missing
        self._marker = PendingMarker(self._path)
        self._command = FollowCommand(args.command, self._marker, is_once=args.once)
        self._is_busy = self._is_stopping = False
        self._validator = self._create_validator()
        self._reporter = Reporter(None if args.once else args.path)
        self._has_rendered = False
        self._without_list_since = inf
        self._known: set[str] | None = None  # the other live addresses in the last accepted view
        self._problem = "" if args.once else "it has just begun"  # non-empty, to report the first result

    def _create_validator(self) -> Validator | None:
        if self._path is None or not self._args.validator:
            return None
        return Validator(self._args.validator, self._path, lambda: self._is_stopping)

    def _follow_links(self) -> bool:
        """Turn to the file to which `--output` leads now, and return whether that is another one.

        A deploy may point a link such as app/current at a new release at any time. The path is resolved once
        for each write, so that a version is rolled back where it was written, and no link is replaced.
        """
        path = _resolve(self._args.path)
        if path is None or path == self._path:
            return False
        self._remember_permissions()
        self._command.cancel_retry()  # the new file may not exist yet; the next update runs the command
        self._path = path
        self._marker.move_to(path)
        self._validator = self._create_validator()
        return True

    def _remember_permissions(self) -> None:
        """A new release may lack the file, and the old release may be deleted before `follow` notices."""
        with suppress(OSError):
            if self._path is not None and (permissions := read_permissions(self._path)):
                self._permissions = permissions

    def stop(self, *_: object) -> None:
        """Signal handler: raise KeyboardInterrupt, but let an update in progress finish unless signalled
        twice.
        """
        if self._is_busy and not self._is_stopping:
            self._is_stopping = True
        else:
            raise KeyboardInterrupt

    def run(self) -> None:
        """Connect to the node and follow it, reconnecting whenever it goes away. Returns only with `--once`.

        Raises SocketError if several nodes match. With `--once`, raises any SocketError or FollowError.
        """
        selector = self._args.socket
        finder = NodeFinder(
            selector,
            partial(open_client, response_timeout_s=_REPLY_TIMEOUT_S, only_reads=True),
            keeps_name=True,
        )
        reason = ""  # why the node is disconnected
        while True:
            try:
                with progress_note(partial("waiting for {} to answer".format, selector or "the node")):
                    link = finder.connect()
                with closing(link) as node:
                    require_subscription(node.request(do="follow"))
                    if change := finder.remember(node):
                        _print_status(change)
                    if reason:
                        _print_status(f"connected to {node.address}")
                        reason = ""
                    self.follow(node)
                    return
            except SocketError as error:
                if self._args.once or isinstance(error, AmbiguousNodeError):
                    raise
                if str(error) != reason:
                    _print_status(f"{error}; {self._args.output} is left unchanged until a node responds")
                reason = str(error)
                self._mark_missing_list(reason)
            sleep(_RECONNECT_INTERVAL_S)
            self._retry_command_if_due()

    def follow(self, node: ControlClient) -> None:
        """Update the file after each change, or just once with `--once`. Raises SocketError on disconnection.

        The connection must be subscribed to the node's notices. Without `--once`, a FollowError is printed,
        unless it repeats, and the update is retried.
        """
        self._reporter.begin(node)
        while True:
            reply = self._fetch_when_quiet(node)
            if self._must_wait_for_peers(reply):
                _print_status(f"{node.address} has just started; waiting for other members to contact it")
                self._without_list_since = inf  # this wait ends by itself
                self._marker.set_problem(Stage.CONNECT, "")
                while self._must_wait_for_peers(reply):
                    self._wait_for_update(node, _RETRY_S)
                    reply = self._fetch_when_quiet(node)
            view = read_view(reply)
            wait_s = min(_POLL_INTERVAL_S, find_view_lifetime_s(view))
            try:
                self._require_complete_view(view, reply.get("incomplete"))
                if not self._update(view) and self._problem:
                    _print_status(f"{self._args.output} is up to date")
                self._problem = ""
            except FollowError as problem:
                if self._args.once:
                    raise
                if str(problem) != self._problem:
                    _print_status(f"{problem}; will retry" if isinstance(problem, RejectedError) else problem)
                self._problem = str(problem)
                wait_s = _RETRY_S
            if self._is_stopping:
                raise KeyboardInterrupt
            if self._args.once:
                return
            self._reporter.report(self._marker.problem)
            self._wait_for_update(node, wait_s)

    def _fetch_when_quiet(self, node: ControlClient) -> dict[str, Any]:
        """Return the node's `look` reply after `--wait-s` without updates, or at most ten times that."""
        wait_s = self._args.wait_s
        deadline = monotonic() + _DEBOUNCE_PERIODS_MAX * wait_s
        while True:
            quiet_at = monotonic() + wait_s
            while (left_s := min(quiet_at, deadline) - monotonic()) > 0:
                if self._wait_for_update(node, left_s):
                    quiet_at = monotonic() + wait_s
            skipped = node.skipped
            reply = node.request(do="look")
            if node.skipped == skipped or monotonic() >= deadline:
                return reply

    def _must_wait_for_peers(self, reply: dict[str, Any]) -> bool:
        """Return whether to keep the file, because the node may be a seed that has just restarted.

        A new file is written at once, because it replaces nothing. Standard output may replace a file.
        """
        is_new = self._known is None and self._args.path is not None and not os.path.exists(self._args.path)
        will_end = reply.get("incomplete") is None or (self._args.once and reply["picture"]["members"] > 1)
        return will_end and why_waiting(reply, set() if is_new else self._known) is not None

    def _require_complete_view(self, view: ClusterView, why_incomplete: str | None) -> None:
        """Raise FollowError if the node is still joining. Otherwise remember its members."""
        if why_incomplete:
            self._mark_missing_list(f"the node is joining: {why_incomplete}")
            raise FollowError(
                f"{view.own.address} is joining: {why_incomplete}; {self._args.output} is left unchanged"
            )
        self._known = {row.address for row in view.peers}  # the node may return at another address
        self._known |= {row.address for row in view.rows if row.fallback or row.presumed}
        self._without_list_since = inf
        self._marker.set_problem(Stage.CONNECT, "")

    def _mark_missing_list(self, reason: str) -> None:
        """Record why there is no member list, once that has lasted longer than a restart of the node."""
        self._without_list_since = min(self._without_list_since, monotonic())
        if monotonic() >= self._without_list_since + _NODE_RESTART_S:
            self._marker.set_problem(Stage.CONNECT, reason)

    def _update(self, view: ClusterView) -> bool:
        """Write the file and run the command if the rendered text has changed.

        Return False if there was nothing to do: the file is current, and the command has succeeded for it.
        """
        self._is_busy = True
        try:
            self._follow_links()
            is_written = self._write_and_mark(view)
            while self._follow_links():  # during the validation, so the command would apply a stale file
                is_written |= self._write_and_mark(view)
            if is_written:
                self._run_command("written")
            elif self._command.is_left_over:
                self._run_command("unchanged, but may not have been applied")
            else:
                return self._command.retry_in_s is not None
        finally:
            self._is_busy = False
        return True

    def _run_command(self, file_status: str) -> None:
        """Run the command, if there is one, and print the result. Raises ExecError only with `--once`."""
        try:
            self._command.run(self._report_if_due)
        except ExecError as problem:
            if self._args.once:
                raise
            result = f"; {problem}; will retry in {self._command.retry_in_s:.0f} s"
        else:
            result = f"; {self._args.exec}: done" if self._args.command else ""
        if not self._args.once:
            _print_status(f"{self._args.output}: {file_status}{result}")

    def _report_if_due(self) -> None:
        if not self._reporter.due_in_s:
            self._reporter.report(self._marker.problem)

    def _retry_command_if_due(self) -> None:
        """Run a failed command again once its back-off is over. This needs neither node nor template."""
        if self._command.retry_in_s != 0 or self._follow_links():
            return
        self._is_busy = True
        try:
            self._run_command("written earlier")
        finally:
            self._is_busy = False
        if self._is_stopping:
            raise KeyboardInterrupt

    def _wait_for_update(self, node: ControlClient, timeout_s: float) -> bool:
        """Return whether the node sends a message within the timeout. Raises SocketError if it disconnects.

        A retry of the command or a report that becomes due ends the wait early, and is carried out.
        """
        self._report_if_due()
        timeout_s = min(timeout_s, max(self._reporter.due_in_s, _SHORTEST_READ_S))
        if (retry_in_s := self._command.retry_in_s) is not None:
            timeout_s = min(timeout_s, max(retry_in_s, _SHORTEST_READ_S))
        try:
            message = node.read(timeout_s)
        except TimeoutError:
            message = {}
        if message is None:
            raise node.disconnected_error
        self._retry_command_if_due()
        return bool(message)

    def _write_and_mark(self, view: ClusterView) -> bool:
        """Call `_write`, and record its outcome in the marker."""
        was_owed = self._marker.is_command_owed
        try:
            is_written = self._write(view)
        except FollowError as problem:
            if isinstance(problem, RejectedError) and problem.is_unproven:
                self._marker.is_unapplied = True
                self._command.cancel_retry()
            self._marker.set_problem(Stage.WRITE, problem.summary)
            if isinstance(problem, RejectedError) and not problem.is_unproven:
                self._marker.set_command_owed(was_owed)
            raise
        if self._marker.is_unapplied:
            self._command.mark_pending()
            self._marker.is_unapplied = False
        self._marker.set_problem(Stage.WRITE, "")
        return is_written

    def _write(self, view: ClusterView) -> bool:
        """Render the template and write the result if it differs.

        Return whether it did; raises FollowError.
        """
        path = self._path
        try:
            if path is not None and path.exists() and not path.is_file():
                raise FollowError("is not a regular file", location=str(path))
            _roll_back(path)
            self._remember_permissions()
            # Bytes that are not valid UTF-8 are preserved.
            previous = None if path is None or not read_file_mode(path) else read_verbatim(path, OUTPUT_MAX)
            text = self._template.render(view, self._args.tag, previous or "")
            if not self._has_rendered and (note := describe_idle_tags(view, self._args.tag)):
                print_note(note)
            self._has_rendered = True
            is_new = text != previous or (self._validator is not None and self._validator.is_unproven)
            if path is None:
                sys.stdout.buffer.write(_encode(text))  # the same bytes as in a file, in any locale
                sys.stdout.buffer.flush()
            elif self._validator is not None and (is_new or self._command.is_left_over):
                self._validator.require_due(_encode(text))
                self._command.mark_pending()
                self._validator.write(
                    _encode(text), None if previous is None else _encode(previous), self._permissions
                )
            elif is_new:
                self._command.mark_pending()
                write_file(path, _encode(text), self._permissions)
        except BrokenPipeError:
            raise
        except UnreadableError as error:
            raise FollowError(str(error), location=str(path)) from None
        except OSError as error:
            cause = f"cannot be written ({error.strerror or error})"
            raise FollowError(cause, location=self._args.output) from None
        if path is not None and self._validator is None:
            UnprovenMark(path, ()).clear()  # left by a run with `--validate`
        return is_new


def _encode(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def _print_status(text: object) -> None:
    """Print one sanitised line to standard error."""
    print_error(printable(str(text)))


def describe_idle_tags(view: ClusterView, tags: Sequence[str]) -> str:
    """Return a note about valid values of `--tag` that had no effect, unless the list is visibly empty."""
    selector = parse_selector(tags).prepare_for_acting(view.rows)._replace(names=())
    return selector.describe_idle_words(view.rows) if selector.select(view.rows) else ""

"""`gossipd.py follow` keeps a file up to date with the members of a running node.

It writes the file as a template says, and then runs a command. It is a program of its own that talks to the
node's control socket, and needs Jinja2 but no package of a node.

Exit status: 0 ended by Ctrl-C or SIGTERM, or `--once` is done; 1 `--once` couldn't write or run the command;
2 wrong usage, or a template with a mistake; 3 `--once` found no node.
"""

from __future__ import annotations

import argparse
import errno
import os
import shlex
import shutil
import signal
import stat
import subprocess
import sys
from collections.abc import Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from secrets import token_hex
from time import monotonic, sleep
from typing import TYPE_CHECKING, Any

from gossip.config.arguments import CommandLineParser
from gossip.control.call import EXIT_NO_NODE, EXIT_OK, EXIT_REFUSED, EXIT_USAGE
from gossip.control.client import LIVE_STATUSES, ControlClient
from gossip.control.progress import progress_note
from gossip.control.sockets import AmbiguousNodeError, SocketError, connect_to_node
from gossip.core.text import format_count, printable
from gossip.discovery import FollowError
from gossip.util.paths import expand_path
from gossip.util.program import list_shipped_directory
from gossip.util.terminal import print_error, redirect_to_null
from gossip.util.text_file import UnreadableError, read_verbatim

if TYPE_CHECKING:
    from gossip.discovery.templates import Template

_RECONNECT_INTERVAL_S = 1.0
_REPLY_TIMEOUT_S = 30.0
_POLL_INTERVAL_S = 10.0  # not everything that a template can show is news, and the template may have changed
_RETRY_S = 1.0  # after a problem
_DEBOUNCE_PERIODS_MAX = 10  # news that doesn't end delays a write by this many times `--wait-s`
_REJOIN_GRACE_S = 30.0  # a restarted node has found one member, and should know of all others by then
_COMMAND_TIMEOUT_S = 60.0
_IN_PLACE_ERRNOS = (
    errno.EBUSY,
    errno.EROFS,
    errno.EACCES,
    errno.EPERM,
)  # the file may be written, its folder not
_OUTPUT_MAX = 64 << 20  # a hosts file that blocks all advertisers has 6 MiB
_EPILOG = """\
These templates come with gossipd: {}.

A template of your own is written in Jinja, as docs/DISCOVERY.md shows. It gets:

  members                     the live members, by address; with --tag only those that have it
  dead                        those that died or left
  node                        the node that is asked
  other_lines                 what the file has outside the lines "# gossipd: begin" to "# gossipd: end"

and each member has:

  name, tags, state           what it says of itself; without a name, `name` is its address
  address, host, port         where it gossips or, after `at_port`, where it serves
  health                      ok, or suspect while it doesn't answer; of the dead, why they are gone
  ill                         why it says that its machine should not be used, or nothing
  hostname                    its name if a host can have it and nobody else does, or one made of its address

These filters choose among them:

  tagged(role="web")          those with this tag; tagged("canary") with any value, tagged("zone=") without it
  at_port("http")             those with a port in the tag `http`, which becomes their address and port
"""
_SOCKET_HELP = "the node's name, port, ip:port or control socket; not needed if you run only one"


class ExecError(FollowError):
    """The file is written, but the command failed."""


def main(argv: Sequence[str]) -> int:
    """Follow until a signal comes or, with --once, until the file is written; return the exit status."""
    args = _parse_arguments(argv)
    from gossip.discovery import templates  # needs Jinja2, and --help doesn't

    try:
        variables = dict(each.split("=", 1) for each in args.var)
        follower = Follower(args, templates.Template(args.template, variables))
        if not args.once:
            signal.signal(signal.SIGTERM, follower.stop)
            if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:  # a script's `&` has it ignored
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


def _parse_arguments(argv: Sequence[str]) -> argparse.Namespace:
    parser = CommandLineParser(
        prog="gossipd.py follow",
        description="Keep a file up to date with the live members of a running node.",
        epilog=_EPILOG.format(", ".join(list_shipped_directory("templates"))),
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("--template", metavar="FILE", required=True, help="a Jinja2 template, or the name of a bundled one")
    add("--output", metavar="PATH", required=True, help="the file to write; - only prints the text")
    add("--exec", metavar="CMD", default="", help='run this after each change, such as "nginx -s reload"')
    add("--tag", metavar="KEY=VALUE", action="append", default=[], help="only members with it; repeatable")
    add("--var", metavar="NAME=VALUE", action="append", default=[], help="what a template takes; repeatable")
    add("--once", action="store_true", help="write the file once, for scripts and cron")
    add("--wait-s", metavar="S", type=float, default=1.0, help="write after S quiet seconds (default 1)")
    add("--socket", metavar="NODE", help=_SOCKET_HELP)
    args = parser.parse_args(argv)
    for each in args.var:
        if not each.partition("=")[0].isidentifier() or "=" not in each:
            parser.error(f"argument --var: expected NAME=VALUE, got {each}")
    if not 0 <= args.wait_s <= 3600:
        parser.error(f"argument --wait-s: expected 0 to 3600 seconds, got {args.wait_s:g}")
    try:
        args.command = shlex.split(args.exec)
    except ValueError as error:
        parser.error(f"argument --exec: {error}")
    if args.command and shutil.which(args.command[0]) is None:
        parser.error(f"argument --exec: there is no program {args.command[0]}")
    args.path = None if args.output == "-" else Path(expand_path(args.output)).resolve()
    if args.path is None:
        args.once, args.command = True, []
    elif os.path.exists(args.path) and not os.path.isfile(args.path):
        parser.error(f"argument --output: {args.path} is no file")
    return args


class Follower:
    """Writes the file when the members have changed, and then runs the command."""

    def __init__(self, args: argparse.Namespace, template: Template) -> None:
        self._args, self._template = args, template
        self._known: set[str] = set()  # the live members at the last look that counted
        self._grace_until = 0.0
        self._problem = "" if args.once else "it has just begun"  # so the first look is told of
        self._is_busy = self._is_stopping = False

    def stop(self, *_: object) -> None:
        """Raise KeyboardInterrupt; if a file is being written, do so after its command has run."""
        if self._is_busy and not self._is_stopping:
            self._is_stopping = True
        else:
            raise KeyboardInterrupt

    def run(self) -> None:
        """Follow the node, and wait for it while it is away; return only with `--once`."""
        where, is_away = self._args.socket, False
        while True:
            try:
                with progress_note(partial("waiting for {} to answer".format, where or "the node")):
                    link = ControlClient(connect_to_node(where), _REPLY_TIMEOUT_S)
                with closing(link) as node:
                    where = where or node.address  # not another one, should this one end
                    if is_away:
                        _print_status(f"{node.address} is there")
                        is_away = False
                    self.follow(node)
                    return
            except SocketError as error:
                if self._args.once or isinstance(error, AmbiguousNodeError):
                    raise
                if not is_away:
                    _print_status(f"{error}; {self._args.output} stays as it is until a node answers")
                is_away = True
            sleep(_RECONNECT_INTERVAL_S)

    def follow(self, node: ControlClient) -> None:
        """Write the file whenever something changes, until the node ends the connection, or just `--once`."""
        node.request(do="follow")
        self._grace_until = monotonic() + _REJOIN_GRACE_S
        while True:
            looked = self._fetch_when_quiet(node)
            wait_s = _POLL_INTERVAL_S
            try:
                self._require_complete_view(node, looked)
                if not self._update(looked["picture"]) and self._problem:
                    _print_status(f"{self._args.output} is up to date")
                self._problem = ""
            except FollowError as problem:
                if self._args.once:
                    raise
                if str(problem) != self._problem:
                    _print_status(problem)
                self._problem = str(problem)
                wait_s = _RETRY_S
            if self._is_stopping:
                raise KeyboardInterrupt
            if self._args.once:
                return
            _wait_for_update(node, wait_s)

    def _fetch_when_quiet(self, node: ControlClient) -> dict[str, Any]:
        """Return what the node knows, once there has been no news for a moment."""
        wait_s = self._args.wait_s
        deadline = monotonic() + _DEBOUNCE_PERIODS_MAX * wait_s
        while True:
            quiet_at = monotonic() + wait_s
            while (left_s := min(quiet_at, deadline) - monotonic()) > 0:
                if _wait_for_update(node, left_s):
                    quiet_at = monotonic() + wait_s
            skipped = node.skipped
            looked = node.request(do="look")
            if node.skipped == skipped or monotonic() >= deadline:
                return looked

    def _require_complete_view(self, node: ControlClient, looked: dict[str, Any]) -> None:
        """Raise Failed if the node has started again and doesn't know yet what became of the others.

        A node that nobody told whom to join is ready at once, but may be alone until another one calls it.
        """
        as_it_is = f"{self._args.output} stays as it is"
        if looked.get("incomplete") is not None:
            raise FollowError(f"{node.address} is joining: {looked['incomplete']}; {as_it_is}")
        rows = looked["picture"]["rows"]
        live = {row["address"] for row in rows if row["status"] in LIVE_STATUSES}
        missing = self._known - {row["address"] for row in rows}
        if len(live) == 1:
            self._grace_until = monotonic() + _REJOIN_GRACE_S
        if missing and monotonic() < self._grace_until:
            members = format_count(len(missing), "member", "members")
            raise FollowError(f"{node.address} has started again and doesn't know {members} yet; {as_it_is}")
        self._known = live

    def _update(self, picture: dict[str, Any]) -> bool:
        """Write the file and run the command, unless the text is what the file has already; return which."""
        self._is_busy = True
        try:
            if not self._write(picture):
                return False
            if self._args.command:
                run_command(self._args.command)
            if not self._args.once:
                done = f"; {self._args.exec}: done" if self._args.command else ""
                _print_status(f"{self._args.output}: written{done}")
        except ExecError as problem:  # the file is up to date all the same
            if self._args.once:
                raise
            _print_status(f"{self._args.output}: written, but {problem}; tried again at the next change")
        finally:
            self._is_busy = False
        return True

    def _write(self, picture: dict[str, Any]) -> bool:
        path = self._args.path
        try:
            # Bytes in it that are no text survive.
            previous = None if path is None or not path.exists() else read_verbatim(path, _OUTPUT_MAX)
            text = self._template.render(picture, self._args.tag, previous or "")
            if text == previous:
                return False
            data = text.encode("utf-8", "surrogateescape")
            if path is None:
                sys.stdout.buffer.write(data)  # the same as in a file, in any locale
                sys.stdout.buffer.flush()
            else:
                write_file(path, data)
        except BrokenPipeError:
            raise
        except UnreadableError as error:
            raise FollowError(f"{path}: {error}") from None
        except OSError as error:
            raise FollowError(f"{self._args.output}: can't be written ({error.strerror or error})") from None
        return True


def _wait_for_update(node: ControlClient, timeout_s: float) -> bool:
    """Wait for news; return whether some has come in time. Raise SocketError if the node has gone away."""
    try:
        if node.read(timeout_s) is None:
            raise node.disconnected_error
    except TimeoutError:
        return False
    return True


def _print_status(text: object) -> None:
    print_error(printable(str(text)))


def write_file(path: Path, data: bytes) -> None:
    """Write a file in one step, so that nobody sees half of it; it keeps its mode and owner.

    A mounted file, such as /etc/hosts of a container, can't be replaced, so it is written in place.
    """
    try:
        _replace_atomically(path, data)
    except OSError as error:
        if error.errno not in _IN_PLACE_ERRNOS or not path.exists():
            raise
        with os.fdopen(os.open(path, os.O_WRONLY), "wb") as file:
            file.write(data)
            file.truncate()


def _replace_atomically(path: Path, data: bytes) -> None:
    temporary = path.with_name(f".{path.name}.{token_hex(4)}.tmp")
    handle = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o666)
    try:
        with os.fdopen(handle, "wb") as file:
            with suppress(FileNotFoundError):
                old = path.stat()
                os.chown(handle, old.st_uid, old.st_gid)
                os.chmod(handle, stat.S_IMODE(old.st_mode))
            file.write(data)
            file.flush()
            os.fsync(handle)
        os.replace(temporary, path)
    finally:
        temporary.unlink(missing_ok=True)


def run_command(command: Sequence[str], timeout_s: float = _COMMAND_TIMEOUT_S) -> None:
    """Run a command without a shell; raise CommandFailed if it fails or doesn't end."""
    shown = printable(shlex.join(command), 200)
    try:
        # What it prints must not get into a text on standard output. Its own session: a Ctrl-C is not for it.
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=2, start_new_session=True)
    except OSError as error:
        raise ExecError(f"{shown} can't run ({error.strerror})") from None
    try:
        status = process.wait(timeout_s)
    except subprocess.TimeoutExpired:
        raise ExecError(f"{shown} was killed after {timeout_s:g} s") from None
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
    if status:
        raise ExecError(f"{shown} ended with status {status}")

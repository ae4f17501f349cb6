"""`gossipd install` makes machines run a node as a service; `gossipd uninstall` takes that away.

Without a machine among the arguments, it is this one. The others are reached by ssh, all at once. A table may
list them. A line says where ssh finds a machine, and the node's name, tags and settings may follow:

    root@10.0.0.7  web-7  role=web  "room=2nd floor"  log.level=debug  # a comment
"""

from __future__ import annotations

import argparse
import json
import os
import re
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import closing, nullcontext
from functools import partial
from pathlib import Path
from threading import Lock
from typing import Final

from gossip.config.arguments import Parser
from gossip.config.loader import ConfigError
from gossip.core.wire.address import PORT, Address
from gossip.deploy import InstallError, local_install
from gossip.deploy.bootstrap import HELLO, REPORTS
from gossip.deploy.fleet import Fleet
from gossip.deploy.host_list import Machine, machines_of
from gossip.deploy.layout import COPY
from gossip.deploy.program_files import archive_for, version
from gossip.deploy.settings_file import MODES, secret_of
from gossip.deploy.ssh import Facts, Remote
from gossip.deploy.target import System
from gossip.util.formatting import cut
from gossip.util.paths import place
from gossip.util.terminal import complain, note, put

_DONE, _FAILED = 0, 1
_FOR_HERE: Final = ("machines", "package", "secret")  # files of this machine, whose content is sent
_PACKAGE: Final = re.compile(r"(.*/)?gossipd_[^_/]+_\w+\.deb")
# What people read of a machine for each end that `here.py` reports. Others say it by their last line.
_ENDS: Final = {
    local_install.MEMBER: "a member",
    local_install.ALONE: "runs, and knows no other member yet; --join leads to one",
    local_install.NO_SYSTEMD: "systemd isn't running there; `gossipd install` says there how to start the node",
    local_install.REMOVED: "removed",
    local_install.PACKAGE_STAYS: "removed, but the Debian package stays; `apt remove gossipd` removes it",
}
_MEET_S: Final = 5.0  # how long machines wait for slower ones that they could join through
_LOOK_EVERY_S: Final = 0.1
_SEEDS: Final = 3
_ROOM_BYTES: Final = 100 << 20  # unpacked, copied and compiled
_ANYWHERE: Final = ("0.0.0.0:", "[::]:")


def install(argv: Sequence[str]) -> int:
    parser = Parser(
        prog="gossipd.py install",
        description="Run a node as a service, on this machine or by ssh. Run again, it changes what differs.",
        epilog="docs/OPERATIONS.md has more.",
    )
    add = parser.add_argument
    _add_machines(parser)
    add("--package", metavar="FILE", help="bring them this Debian package, from `make deb`")
    add("--secret", metavar="FILE", help="the cluster's secret, or a pass; it is copied")
    add("--listen", metavar="ADDR", help="an address of this machine that the others reach: 10.0.0.7:5001")
    add("--join", metavar="ADDR", action="append", default=[], help="a member to join; repeatable")
    add("--name", metavar="NAME", help="what people call this node")
    add("--tag", metavar="KEY=VALUE", action="append", default=[], help="what else it says about itself")
    add("--set", metavar="SECTION.KEY=VALUE", action="append", default=[], help="a setting; repeatable")
    add("--at-first", action="append", default=[], help=argparse.SUPPRESS)  # as --set, in a new file only
    add("--close", choices=[*MODES], help=argparse.SUPPRESS)  # half of an open cluster
    args = parser.parse_args(argv)
    machines = machines_of(args)
    if args.package and not (machines and _PACKAGE.fullmatch(args.package)):
        parser.error("--package is a file such as gossipd_VERSION_amd64.deb, for machines that are named")
    if not machines:
        return _on_this_machine(local_install.install, args)
    if (args.listen or args.name) and len(machines) > 1:
        parser.error("--listen and --name are for one machine; a file for --machines has a line for each")
    return _install_there(machines, args, _passed(parser, args))


def uninstall(argv: Sequence[str]) -> int:
    parser = Parser(
        prog="gossipd.py uninstall",
        description="Stop the service and remove it. Settings, members and the node's key stay.",
    )
    _add_machines(parser)
    parser.add_argument("--purge", action="store_true", help="remove these, too, with the user gossipd")
    args = parser.parse_args(argv)
    machines = machines_of(args)
    if not machines:
        return _on_this_machine(local_install.uninstall, args)
    words = ["uninstall", *_passed(parser, args)]
    return Crew(machines, lambda *_: words, is_plan=args.dry_run).run()


def _add_machines(parser: Parser) -> None:
    add = parser.add_argument
    add("host", nargs="*", metavar="HOST", help="a machine, as ssh takes it, such as root@10.0.0.5")
    add("--machines", metavar="FILE", help="a file with a line for each: root@10.0.0.7 web-7 role=web")
    add("--dry-run", action="store_true", help="only say what would be done")
    add("--root", metavar="DIR", default="/", help="the machine's files, such as an image's")


def _on_this_machine(command: Callable[[argparse.Namespace, System], str], args: argparse.Namespace) -> int:
    system, end = System(args.root), ""
    try:
        if system.is_whole and not (system.may_give or args.dry_run):
            raise InstallError("only root can do that: try sudo")
        end = command(args, system)
    except InstallError as error:
        # On another machine, this program's name is that of a copy that is soon gone.
        (note if REPORTS in os.environ else complain)(f"{error}")
        return _FAILED
    finally:
        if REPORTS in os.environ:
            put([HELLO + json.dumps({"has_begun": system.has_begun, "end": end})])
    return _DONE


def _passed(parser: Parser, args: argparse.Namespace) -> list[str]:
    """Return the options for the machines themselves: all that were given, without those for this one."""
    words: list[str] = []
    for action in parser._actions:
        given = getattr(args, action.dest, None)
        if action.option_strings and action.dest not in _FOR_HERE and given not in (None, action.default):
            (option,) = action.option_strings
            values = given if isinstance(given, list) else [given]
            words += [option if value is True else f"{option}={value}" for value in values]
    return words


def _install_there(machines: Sequence[Machine], args: argparse.Namespace, passed: Sequence[str]) -> int:
    """Install the service on other machines, which join each other, and return the exit status.

    An open cluster gets a secret in two halves: first all nodes speak both plain text and TLS, then only TLS.
    """
    both, only_tls = MODES

    def words(machine: Machine, facts: Facts, seeds: Sequence[str]) -> list[str]:
        own = [f"node.listen={Address(facts.ip, PORT)}"]
        if seeds and not args.join:
            own.append(f"node.join={','.join(seeds)}")
        is_closed = facts.runs and not facts.is_open  # and stays so, whatever the others are
        how = [f"--close={half}"] if may_close and crew.has_open and not is_closed else []
        return ["install", *passed, *machine.args, *how, *(f"--at-first={value}" for value in own)]

    package = Path(place(args.package)) if args.package else None
    if package is not None and not os.path.isfile(package):
        raise ConfigError(f"{cut(args.package)}: there is no such file")
    secret, half = secret_of(args.secret) or "", both
    given = (*args.set, *(word for machine in machines for word in machine.args))
    may_close = bool(secret) and args.root == "/" and not any(word.startswith("tls.mode") for word in given)
    crew = Crew(machines, words, secret, package, is_plan=args.dry_run)
    failed = crew.run()
    if may_close and crew.has_open and not (failed or args.dry_run):
        put(["All that run have the secret, and still speak plain text, too. That ends now:"])
        half = only_tls
        failed = crew.run()
    return failed


class Crew:
    """Machines that install or remove their service. One that fails holds up no other.

    `words` returns the arguments for a machine, by its facts and some members to join. People read all that a
    machine says of a plan, and else how it ended.
    """

    def __init__(
        self,
        machines: Sequence[Machine],
        words: Callable[[Machine, Facts, Sequence[str]], list[str]],
        secret: str = "",
        package: Path | None = None,
        *,
        is_plan: bool = False,
    ) -> None:
        self._machines, self._words, self._is_plan = machines, words, is_plan
        self._secret, self._package = secret, package
        self._fleet = Fleet()
        self._turn = Lock()  # of running nodes, which restart one after the other
        self._broken = ""  # the one that didn't get ready again; no other restarts after it
        self._met: dict[str, Facts] = {}
        self._failed: set[str] = set()
        self._first_at = 0.0

    @property
    def has_open(self) -> bool:
        """Whether an open node runs on one of those machines that have been reached."""
        return any(facts.is_open for facts in self._met.values())

    def run(self) -> int:
        with tempfile.TemporaryDirectory(prefix="gossipd-") as folder:
            self._fleet.board.begin([machine.where for machine in self._machines])
            self._fleet.each(partial(self._visit, Path(folder)), self._machines)
        if not self._failed:
            return _DONE
        failed = f"{len(self._failed)} of {len(self._machines)} failed"
        put([f"{failed}: mend that, then run the same command again"])
        return _FAILED

    def _visit(self, folder: Path, machine: Machine) -> None:
        said: list[str] = []

        def tell(line: str) -> None:
            said.append(line)
            self._fleet.board.tell(machine.where, line)

        def work() -> None:
            with closing(self._fleet.reach(machine.where, machine.where)) as remote:
                self._first_at = self._first_at or time.monotonic()
                self._met[machine.where] = remote.facts
                self._bring_program(remote, folder, partial(self._fleet.board.tell, machine.where))
                self._run(machine, remote, tell)
                if end := _ENDS.get(remote.report.get("end", "")):
                    said.append(end)

        if problem := self._fleet.problem(work):
            self._failed.add(machine.where)
            said = [problem]
        first, *others = (said or ["nothing to do"])[0 if self._is_plan else -1 :]
        self._fleet.board.end(machine.where, first, others)

    def _bring_program(self, remote: Remote, folder: Path, tell: Callable[[str], None]) -> None:
        """Let a machine use the right program: one that it has, or else this one."""
        package, facts = self._package, remote.facts
        if package is None:
            fit = [there for there, found in facts.programs.items() if found == version(facts.suffix)]
        else:
            has_it = package.name.split("_")[1] == facts.package
            fit = [there for there in facts.programs if has_it and there != COPY]
        if fit:
            remote.use(fit[0])
            return
        if facts.free < _ROOM_BYTES:
            free, needs = facts.free >> 20, _ROOM_BYTES >> 20
            raise InstallError(f"the disk is full: {free} MiB are free, and gossipd needs {needs}")
        tell("gets the program")
        remote.bring(package or archive_for(facts.suffix, facts.libc, folder))

    def _run(self, machine: Machine, remote: Remote, tell: Callable[[str], None]) -> None:
        words = self._words(machine, remote.facts, self._seeds(machine.where))
        runs = remote.facts.runs
        if runs:
            self._fleet.board.tell(machine.where, "waits for its turn")
        with self._turn if runs else nullcontext():
            if runs and self._broken:
                raise InstallError(f"runs as before, because {self._broken} isn't ready")
            try:
                remote.run(words, self._secret, tell)
            except InstallError:
                if runs and remote.report.get("has_begun"):  # and not only refused
                    self._broken = machine.where
                raise

    def _seeds(self, own: str) -> list[str]:
        """Return the addresses of some machines that a new one can join through, first those that run.

        Machines that answer late aren't waited for, unless ssh asks the user something.
        """
        while others := {machine.where for machine in self._machines} - self._met.keys() - self._failed:
            is_late = time.monotonic() > self._first_at + _MEET_S
            if (is_late and not self._fleet.asked & others) or self._fleet.stopped.wait(_LOOK_EVERY_S):
                break
        met = [machine.where for machine in self._machines if machine.where in self._met]
        fit = [self._met[where] for where in met if where not in {own, *self._failed}]
        return [_address(facts) for facts in sorted(fit, key=lambda facts: not facts.runs)[:_SEEDS]]


def _address(facts: Facts) -> str:
    is_usable = facts.known_as and not facts.known_as.startswith(_ANYWHERE)
    return facts.known_as if is_usable else str(Address(facts.ip, PORT))

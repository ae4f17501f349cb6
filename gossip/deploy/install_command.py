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

from gossip.config.arguments import CommandLineParser
from gossip.config.loader import ConfigError
from gossip.core.wire.address import DEFAULT_PORT, Address
from gossip.deploy import DeployError, local_install
from gossip.deploy.bootstrap import REPLY_PREFIX, REPORT_VARIABLE
from gossip.deploy.fleet import Fleet
from gossip.deploy.host_list import HostSpec, hosts_from_args
from gossip.deploy.layout import COPY_DIR
from gossip.deploy.program_files import build_archive, program_fingerprint
from gossip.deploy.settings_file import TLS_MODE_BY_PHASE, read_secret_text
from gossip.deploy.ssh import BootstrapSession, HostFacts
from gossip.deploy.target import InstallTarget
from gossip.util.formatting import abbreviate
from gossip.util.paths import expand_path
from gossip.util.terminal import print_error, print_lines, print_note

_DONE, _FAILED = 0, 1
_LOCAL_OPTIONS: Final = ("machines", "package", "secret")  # files of this machine, whose content is sent
_PACKAGE_NAME: Final = re.compile(r"(.*/)?gossipd_[^_/]+_\w+\.deb")
# What people read of a machine for each end that `here.py` reports. Others say it by their last line.
_OUTCOME_TEXTS: Final = {
    local_install.MEMBER: "a member",
    local_install.ALONE: "runs, and knows no other member yet; --join leads to one",
    local_install.NO_SYSTEMD: "systemd isn't running there; `gossipd install` says there how to start the node",
    local_install.REMOVED: "removed",
    local_install.PACKAGE_STAYS: "removed, but the Debian package stays; `apt remove gossipd` removes it",
}
_SEED_WAIT_S: Final = 5.0  # how long machines wait for slower ones that they could join through
_POLL_INTERVAL_S: Final = 0.1
_SEEDS_MAX: Final = 3
_REQUIRED_BYTES: Final = 100 << 20  # unpacked, copied and compiled
_WILDCARD_PREFIXES: Final = ("0.0.0.0:", "[::]:")


def install(argv: Sequence[str]) -> int:
    parser = CommandLineParser(
        prog="gossipd.py install",
        description="Run a node as a service, on this machine or by ssh. Run again, it changes what differs.",
        epilog="docs/OPERATIONS.md has more.",
    )
    add = parser.add_argument
    _add_common_arguments(parser)
    add("--package", metavar="FILE", help="bring them this Debian package, from `make deb`")
    add("--secret", metavar="FILE", help="the cluster's secret, or a pass; it is copied")
    add("--listen", metavar="ADDR", help="an address of this machine that the others reach: 10.0.0.7:5001")
    add("--join", metavar="ADDR", action="append", default=[], help="a member to join; repeatable")
    add("--name", metavar="NAME", help="what people call this node")
    add("--tag", metavar="KEY=VALUE", action="append", default=[], help="what else it says about itself")
    add("--set", metavar="SECTION.KEY=VALUE", action="append", default=[], help="a setting; repeatable")
    add("--at-first", action="append", default=[], help=argparse.SUPPRESS)  # as --set, in a new file only
    add("--close", choices=[*TLS_MODE_BY_PHASE], help=argparse.SUPPRESS)  # half of an open cluster
    args = parser.parse_args(argv)
    machines = hosts_from_args(args)
    if args.package and not (machines and _PACKAGE_NAME.fullmatch(args.package)):
        parser.error("--package is a file such as gossipd_VERSION_amd64.deb, for machines that are named")
    if not machines:
        return _run_locally(local_install.install, args)
    if (args.listen or args.name) and len(machines) > 1:
        parser.error("--listen and --name are for one machine; a file for --machines has a line for each")
    return _install_remotely(machines, args, _forwarded_options(parser, args))


def uninstall(argv: Sequence[str]) -> int:
    parser = CommandLineParser(
        prog="gossipd.py uninstall",
        description="Stop the service and remove it. Settings, members and the node's key stay.",
    )
    _add_common_arguments(parser)
    parser.add_argument("--purge", action="store_true", help="remove these, too, with the user gossipd")
    args = parser.parse_args(argv)
    machines = hosts_from_args(args)
    if not machines:
        return _run_locally(local_install.uninstall, args)
    words = ["uninstall", *_forwarded_options(parser, args)]
    return RemoteInstaller(machines, lambda *_: words, is_dry_run=args.dry_run).run()


def _add_common_arguments(parser: CommandLineParser) -> None:
    add = parser.add_argument
    add("host", nargs="*", metavar="HOST", help="a machine, as ssh takes it, such as root@10.0.0.5")
    add("--machines", metavar="FILE", help="a file with a line for each: root@10.0.0.7 web-7 role=web")
    add("--dry-run", action="store_true", help="only say what would be done")
    add("--root", metavar="DIR", default="/", help="the machine's files, such as an image's")


def _run_locally(
    command: Callable[[argparse.Namespace, InstallTarget], str], args: argparse.Namespace
) -> int:
    system, end = InstallTarget(args.root), ""
    try:
        if system.is_live_system and not (system.is_superuser or args.dry_run):
            raise DeployError("only root can do that: try sudo")
        end = command(args, system)
    except DeployError as error:
        # On another machine, this program's name is that of a copy that is soon gone.
        (print_note if REPORT_VARIABLE in os.environ else print_error)(f"{error}")
        return _FAILED
    finally:
        if REPORT_VARIABLE in os.environ:
            print_lines([REPLY_PREFIX + json.dumps({"has_begun": system.has_begun, "end": end})])
    return _DONE


def _forwarded_options(parser: CommandLineParser, args: argparse.Namespace) -> list[str]:
    """Return the options for the machines themselves: all that were given, without those for this one."""
    words: list[str] = []
    for action in parser._actions:
        given = getattr(args, action.dest, None)
        if (
            action.option_strings
            and action.dest not in _LOCAL_OPTIONS
            and given not in (None, action.default)
        ):
            (option,) = action.option_strings
            values = given if isinstance(given, list) else [given]
            words += [option if value is True else f"{option}={value}" for value in values]
    return words


def _install_remotely(machines: Sequence[HostSpec], args: argparse.Namespace, passed: Sequence[str]) -> int:
    """Install the service on other machines, which join each other, and return the exit status.

    An open cluster gets a secret in two halves: first all nodes speak both plain text and TLS, then only TLS.
    """
    both, only_tls = TLS_MODE_BY_PHASE

    def words(machine: HostSpec, facts: HostFacts, seeds: Sequence[str]) -> list[str]:
        own = [f"node.listen={Address(facts.ip, DEFAULT_PORT)}"]
        if seeds and not args.join:
            own.append(f"node.join={','.join(seeds)}")
        is_closed = facts.is_running and not facts.is_unsecured  # and stays so, whatever the others are
        how = [f"--close={half}"] if may_close and crew.has_unsecured_node and not is_closed else []
        return ["install", *passed, *machine.args, *how, *(f"--at-first={value}" for value in own)]

    package = Path(expand_path(args.package)) if args.package else None
    if package is not None and not os.path.isfile(package):
        raise ConfigError(f"{abbreviate(args.package)}: there is no such file")
    secret, half = read_secret_text(args.secret) or "", both
    given = (*args.set, *(word for machine in machines for word in machine.args))
    may_close = bool(secret) and args.root == "/" and not any(word.startswith("tls.mode") for word in given)
    crew = RemoteInstaller(machines, words, secret, package, is_dry_run=args.dry_run)
    failed = crew.run()
    if may_close and crew.has_unsecured_node and not (failed or args.dry_run):
        print_lines(["All that run have the secret, and still speak plain text, too. That ends now:"])
        half = only_tls
        failed = crew.run()
    return failed


class RemoteInstaller:
    """Machines that install or remove their service. One that fails holds up no other.

    `words` returns the arguments for a machine, by its facts and some members to join. People read all that a
    machine says of a plan, and else how it ended.
    """

    def __init__(
        self,
        hosts: Sequence[HostSpec],
        build_args: Callable[[HostSpec, HostFacts, Sequence[str]], list[str]],
        secret: str = "",
        package: Path | None = None,
        *,
        is_dry_run: bool = False,
    ) -> None:
        self._hosts, self._build_args, self._is_dry_run = hosts, build_args, is_dry_run
        self._secret, self._package = secret, package
        self._fleet = Fleet()
        self._restart_lock = Lock()  # of running nodes, which restart one after the other
        self._broken_host = ""  # the one that didn't get ready again; no other restarts after it
        self._facts: dict[str, HostFacts] = {}
        self._failed: set[str] = set()
        self._first_connected_at = 0.0

    @property
    def has_unsecured_node(self) -> bool:
        """Whether an open node runs on one of those machines that have been reached."""
        return any(facts.is_unsecured for facts in self._facts.values())

    def run(self) -> int:
        with tempfile.TemporaryDirectory(prefix="gossipd-") as folder:
            self._fleet.board.add_hosts([machine.destination for machine in self._hosts])
            self._fleet.run_parallel(partial(self._process_host, Path(folder)), self._hosts)
        if not self._failed:
            return _DONE
        failed = f"{len(self._failed)} of {len(self._hosts)} failed"
        print_lines([f"{failed}: mend that, then run the same command again"])
        return _FAILED

    def _process_host(self, folder: Path, machine: HostSpec) -> None:
        said: list[str] = []

        def tell(line: str) -> None:
            said.append(line)
            self._fleet.board.update(machine.destination, line)

        def work() -> None:
            with closing(self._fleet.connect(machine.destination, machine.destination)) as remote:
                self._first_connected_at = self._first_connected_at or time.monotonic()
                self._facts[machine.destination] = remote.facts
                self._provide_program(remote, folder, partial(self._fleet.board.update, machine.destination))
                self._run_on_host(machine, remote, tell)
                if end := _OUTCOME_TEXTS.get(remote.report.get("end", "")):
                    said.append(end)

        if problem := self._fleet.capture_error(work):
            self._failed.add(machine.destination)
            said = [problem]
        first, *others = (said or ["nothing to do"])[0 if self._is_dry_run else -1 :]
        self._fleet.board.finish(machine.destination, first, others)

    def _provide_program(self, remote: BootstrapSession, folder: Path, tell: Callable[[str], None]) -> None:
        """Let a machine use the right program: one that it has, or else this one."""
        package, facts = self._package, remote.facts
        if package is None:
            fit = [
                there for there, found in facts.programs.items() if found == program_fingerprint(facts.suffix)
            ]
        else:
            has_it = package.name.split("_")[1] == facts.package_version
            fit = [there for there in facts.programs if has_it and there != COPY_DIR]
        if fit:
            remote.use_program(fit[0])
            return
        if facts.free_bytes < _REQUIRED_BYTES:
            free, needs = facts.free_bytes >> 20, _REQUIRED_BYTES >> 20
            raise DeployError(f"the disk is full: {free} MiB are free, and gossipd needs {needs}")
        tell("gets the program")
        remote.upload_program(package or build_archive(facts.suffix, facts.libc, folder))

    def _run_on_host(self, machine: HostSpec, remote: BootstrapSession, tell: Callable[[str], None]) -> None:
        words = self._build_args(machine, remote.facts, self._choose_seeds(machine.destination))
        runs = remote.facts.is_running
        if runs:
            self._fleet.board.update(machine.destination, "waits for its turn")
        with self._restart_lock if runs else nullcontext():
            if runs and self._broken_host:
                raise DeployError(f"runs as before, because {self._broken_host} isn't ready")
            try:
                remote.run_program(words, self._secret, tell)
            except DeployError:
                if runs and remote.report.get("has_begun"):  # and not only refused
                    self._broken_host = machine.destination
                raise

    def _choose_seeds(self, own: str) -> list[str]:
        """Return the addresses of some machines that a new one can join through, first those that run.

        Machines that answer late aren't waited for, unless ssh asks the user something.
        """
        while others := {machine.destination for machine in self._hosts} - self._facts.keys() - self._failed:
            is_late = time.monotonic() > self._first_connected_at + _SEED_WAIT_S
            if (is_late and not self._fleet.prompted_hosts & others) or self._fleet.stopped.wait(
                _POLL_INTERVAL_S
            ):
                break
        met = [machine.destination for machine in self._hosts if machine.destination in self._facts]
        fit = [self._facts[where] for where in met if where not in {own, *self._failed}]
        return [
            _node_address(facts) for facts in sorted(fit, key=lambda facts: not facts.is_running)[:_SEEDS_MAX]
        ]


def _node_address(facts: HostFacts) -> str:
    is_usable = facts.node_address and not facts.node_address.startswith(_WILDCARD_PREFIXES)
    return facts.node_address if is_usable else str(Address(facts.ip, DEFAULT_PORT))

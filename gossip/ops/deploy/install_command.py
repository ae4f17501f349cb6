"""The `gossipd install` and `gossipd uninstall` subcommands.

Without hosts they act on this host, through `local_install`. With hosts they connect to all of them in
parallel, upload gossipd where needed, and run the same subcommand there.
"""

import argparse
import json
import os
import re
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import closing, nullcontext, suppress
from functools import partial
from pathlib import Path
from threading import Lock
from typing import Final

from gossip.common.config.loader import ConfigError
from gossip.common.usage.arguments import CommandLineParser
from gossip.common.util.formatting import abbreviate
from gossip.common.util.manifest import describe_omitted_modules
from gossip.common.util.paths import expand_path
from gossip.common.util.terminal import print_error, print_lines, print_note
from gossip.core.wire.address import DEFAULT_PORT, Address, normalize_ip_port, parse_port, try_parse_address
from gossip.ops.deploy import DeployError, local_install
from gossip.ops.deploy.bootstrap import REPLY_PREFIX, REPORT_VARIABLE
from gossip.ops.deploy.fleet import WORKERS_MAX, Fleet
from gossip.ops.deploy.host_list import HostSpec, hosts_from_args
from gossip.ops.deploy.layout import COPY_DIR
from gossip.ops.deploy.program_files import build_archive, program_fingerprint
from gossip.ops.deploy.secret_passes import HostCredential, credential_for_remote_host
from gossip.ops.deploy.settings_file import TLS_MODE_BY_PHASE, read_secret_text
from gossip.ops.deploy.ssh import BootstrapSession, HostFacts
from gossip.ops.deploy.target import InstallTarget

_DONE = 0
_FAILED = 1
_LOCAL_OPTIONS: Final = ("machines", "package", "secret")  # local files: never forwarded as options
_PACKAGE_NAME: Final = re.compile(r"(.*/)?gossipd_[^_/]+_\w+\.deb")
# The result line for each outcome of `local_install`. Without an outcome, the host's last line is shown.
_OUTCOME_TEXTS: Final = {
    local_install.MEMBER: "joined the cluster",
    local_install.ALONE: "running, but has no peers yet; use --join to join a cluster",
    local_install.NO_SYSTEMD: (
        "systemd is not running; run `gossipd install` on that host to see how to start the node"
    ),
    local_install.REMOVED: "removed",
    local_install.PACKAGE_STAYS: "removed, except for the Debian package; run `apt remove gossipd`",
}
_SEED_WAIT_S: Final = 5.0  # how long to wait for slower hosts that could serve as seeds
_LOGIN_WAIT_S: Final = 30.0  # how long running nodes wait for a host at which a former run may have stopped
_POLL_INTERVAL_S: Final = 0.1
_SEEDS_MAX: Final = 3
_REQUIRED_BYTES: Final = 100 << 20  # unpacked, copied and compiled


def install(argv: Sequence[str]) -> int:
    """Run `gossipd install` and return the exit status. Raises ConfigError for invalid input."""
    parser = CommandLineParser(
        prog="gossipd.py install",
        description="Install gossipd as a systemd service, on this host or over SSH. "
        "Running the command again changes only what differs.",
        epilog="See docs/DEPLOYMENT.md for details.",
    )
    add = parser.add_argument
    _add_common_arguments(parser)
    add("--package", metavar="FILE", help="install this Debian package (from `make deb`) on the hosts")
    add("--secret", metavar="FILE", help="cluster secret or pass to install; a host with a pass keeps a pass")
    add("--listen", metavar="ADDR", help="address at which peers reach this host, such as 10.0.0.7:5001")
    add("--join", metavar="ADDR", action="append", default=[], help="address of a member to join; repeatable")
    add("--name", metavar="NAME", help="node name (default: the hostname)")
    add("--tag", metavar="KEY=VALUE", action="append", default=[], help="tag for the node; repeatable")
    add("--set", metavar="SECTION.KEY=VALUE", action="append", default=[], help="set a setting; repeatable")
    add("--at-first", action="append", default=[], help=argparse.SUPPRESS)  # --set, for a new file only
    # The phase of securing a running cluster; see `_install_remotely`.
    add("--close", choices=[*TLS_MODE_BY_PHASE], help=argparse.SUPPRESS)
    args = parser.parse_args(argv)
    hosts = hosts_from_args(args)
    if args.package and not (hosts and _PACKAGE_NAME.fullmatch(args.package)):
        parser.error("--package requires remote hosts and a file named like gossipd_VERSION_amd64.deb")
    if not hosts:
        return _run_locally(local_install.install, args)
    if (args.listen or args.name) and len(hosts) > 1:
        parser.error("--listen and --name apply to a single host; set them per host in a --machines file")
    return _install_remotely(hosts, args, _forwarded_options(parser, args))


def uninstall(argv: Sequence[str]) -> int:
    """Run `gossipd uninstall` and return the exit status. Raises ConfigError for an invalid host list."""
    parser = CommandLineParser(
        prog="gossipd.py uninstall",
        description="Stop and remove the service. The settings, member list and node key are kept.",
    )
    _add_common_arguments(parser)
    parser.add_argument(
        "--purge", action="store_true", help="also remove the settings, data, logs and the gossipd user"
    )
    args = parser.parse_args(argv)
    hosts = hosts_from_args(args)
    if not hosts:
        return _run_locally(local_install.uninstall, args)
    remote_args = ["uninstall", *_forwarded_options(parser, args)]
    return RemoteInstaller(hosts, lambda *_: remote_args, is_dry_run=args.dry_run).run()


def _add_common_arguments(parser: CommandLineParser) -> None:
    """Add the arguments that `install` and `uninstall` share."""
    add = parser.add_argument
    add("host", nargs="*", metavar="HOST", help="SSH destination, such as root@10.0.0.5 (default: this host)")
    add("--machines", metavar="FILE", help="file with one host per line: root@10.0.0.7 web-7 role=web")
    add("--dry-run", action="store_true", help="print the planned changes without making them")
    add(
        "--root",
        metavar="DIR",
        default="/",
        help="root directory to operate on, such as an image's (default /)",
    )


def _run_locally(
    command: Callable[[argparse.Namespace, InstallTarget], str], args: argparse.Namespace
) -> int:
    """Run an install or uninstall function on this host, print any DeployError, and return the exit status.

    When started by the bootstrap script, also print the outcome as a protocol reply.
    """
    target = InstallTarget(args.root)
    outcome = ""
    try:
        if target.is_live_system and not (target.is_superuser or args.dry_run):
            raise DeployError("this command requires root; run it with sudo")
        outcome = command(args, target)
    except DeployError as error:
        # In a remote run, omit the program name: it is that of a temporary copy.
        report = print_note if REPORT_VARIABLE in os.environ else print_error
        report(str(error))
        return _FAILED
    finally:
        if REPORT_VARIABLE in os.environ:
            fields = {"has_begun": target.has_begun, "end": outcome}
            print_lines([REPLY_PREFIX + json.dumps(fields)])
    return _DONE


def _forwarded_options(parser: CommandLineParser, args: argparse.Namespace) -> list[str]:
    """Return the non-default options in `args` as remote arguments, except those naming local files."""
    options: list[str] = []
    for action in parser.actions:
        given = getattr(args, action.dest, None)
        is_remote_option = action.option_strings and action.dest not in _LOCAL_OPTIONS
        if is_remote_option and given not in (None, action.default):
            (option,) = action.option_strings
            values = given if isinstance(given, list) else [given]
            options += [option if value is True else f"{option}={value}" for value in values]
    return options


def _install_remotely(hosts: Sequence[HostSpec], args: argparse.Namespace, options: Sequence[str]) -> int:
    """Install the service on `hosts`, seeded with each other's addresses, and return the exit status.

    A running cluster without a secret is secured in two phases, so that it never partitions. First every node
    gets the secret and accepts both plain text and TLS. Once all have succeeded, every node requires TLS.
    """
    both, only_tls = TLS_MODE_BY_PHASE

    def build_args(host: HostSpec, facts: HostFacts, seeds: Sequence[str]) -> list[str]:
        """Return one host's command line for the current `phase`."""
        initial = [f"node.listen={Address(facts.ip, DEFAULT_PORT)}"]
        if seeds and not args.join:
            initial.append(f"node.join={','.join(seeds)}")
        is_secured = facts.is_running and not facts.is_unsecured  # never downgrade such a node
        phase_args = (
            [f"--close={phase}"] if may_secure and installer.has_unsecured_node and not is_secured else []
        )
        return ["install", *options, *host.args, *phase_args, *(f"--at-first={value}" for value in initial)]

    def choose_credential(host: HostSpec, remote: BootstrapSession) -> HostCredential:
        """Return what to send to one host for `--secret`."""
        if not secret or args.root != "/":  # the remote command examines an image itself
            return HostCredential(secret)
        pairs = (arg.partition("=") for arg in (*args.set, *host.args))
        configured = [value for key, _, value in pairs if key in ("node.listen", "node.advertise")]
        approved = [host.destination, args.listen or "", *configured]
        return credential_for_remote_host(secret, remote, args.secret, approved)

    package = Path(expand_path(args.package)) if args.package else None
    if package is not None and not os.path.isfile(package):
        raise ConfigError(f"{abbreviate(args.package)}: no such file")
    if package is None:
        print_lines(describe_omitted_modules())
    secret = read_secret_text(args.secret) or ""
    phase = both
    given = (*args.set, *(arg for host in hosts for arg in host.args))
    may_secure = bool(secret) and args.root == "/" and not any(arg.startswith("tls.mode") for arg in given)
    installer = RemoteInstaller(hosts, build_args, choose_credential, package, is_dry_run=args.dry_run)
    failed = installer.run()
    if may_secure and installer.has_unsecured_node and not (failed or args.dry_run):
        print_lines(["All running nodes have the secret but still accept plain text. Now requiring TLS:"])
        phase = only_tls
        failed = installer.run()
    return failed


class RemoteInstaller:
    """Runs `gossipd install` or `uninstall` on many hosts in parallel.

    Hosts with a running node take turns. If one of those fails after making changes, as when its restart
    breaks a health check, the remaining running nodes are left alone; other failures affect no other host.
    A host at which an earlier run has stopped takes its turn first, so that a second run stops there too.

    `build_args` returns a host's command line from its spec, its facts and seed addresses.
    `choose_credential` returns the secret or pass for a host, and `package` is a Debian package to install
    instead of this program. A dry run prints each host's whole output, and a real run only its result,
    followed by the warnings of all hosts.
    """

    def __init__(
        self,
        hosts: Sequence[HostSpec],
        build_args: Callable[[HostSpec, HostFacts, Sequence[str]], list[str]],
        choose_credential: Callable[[HostSpec, BootstrapSession], HostCredential] | None = None,
        package: Path | None = None,
        *,
        is_dry_run: bool = False,
    ) -> None:
        self._hosts = hosts
        self._build_args = build_args
        self._is_dry_run = is_dry_run
        self._choose_credential = choose_credential or (lambda *_: HostCredential(""))
        self._package = package
        self._fleet = Fleet()
        self._restart_lock = Lock()  # running nodes restart one at a time
        self._broken_host = ""  # the host whose restart failed; it blocks all further restarts
        self._may_be_unfinished: set[str] = set()  # other running nodes wait for these hosts
        self._facts: dict[str, HostFacts] = {}
        self._failed: set[str] = set()
        self._first_connected_at = 0.0
        self._notices: dict[str, list[str]] = {}  # warnings, by destination
        self._printed_notices: set[tuple[str, str]] = set()  # securing a cluster takes two runs

    @property
    def has_unsecured_node(self) -> bool:
        """Whether any host reached so far runs a node that anybody can join."""
        return any(facts.is_unsecured for facts in self._facts.values())

    def run(self) -> int:
        """Process all hosts and print their results. Return exit status 0 if all succeeded, otherwise 1."""
        with tempfile.TemporaryDirectory(prefix="gossipd-") as archive_dir:
            self._fleet.board.add_hosts([host.destination for host in self._hosts])
            try:
                self._fleet.run_parallel(partial(self._process_host, Path(archive_dir)), self._order_hosts())
            finally:
                self._print_notices()
        if not self._failed:
            return _DONE
        failed = f"{len(self._failed)} of {len(self._hosts)} failed"
        print_lines([f"{failed}: fix the errors above, then run the same command again"])
        return _FAILED

    def _order_hosts(self) -> list[HostSpec]:
        """Return the hosts in an order in which no worker waits for a host that cannot get a worker."""
        if not self._is_dry_run:
            self._may_be_unfinished = {host.destination for host in self._hosts}
            if len(self._hosts) > WORKERS_MAX:
                self._fleet.run_parallel(self._survey_host, self._hosts)
        return sorted(self._hosts, key=lambda host: host.destination not in self._may_be_unfinished)

    def _survey_host(self, host: HostSpec) -> None:
        """Connect only to learn whether the host is unfinished. `_process_host` reports any error."""
        is_unfinished = False
        with (
            suppress(DeployError),
            closing(self._fleet.connect(host.destination, host.destination)) as remote,
        ):
            is_unfinished = remote.facts.is_unfinished
        if not is_unfinished:
            self._may_be_unfinished.discard(host.destination)

    def _print_notices(self) -> None:
        """Print each new warning once, with its hosts. Standard output keeps one result per host."""
        hosts_by_notice: dict[str, list[str]] = {}
        for host in self._hosts:
            for notice in self._notices.get(host.destination, ()):
                if (host.destination, notice) not in self._printed_notices:
                    self._printed_notices.add((host.destination, notice))
                    hosts_by_notice.setdefault(notice, []).append(host.destination)
        for notice, destinations in hosts_by_notice.items():
            print_note(f"{notice} (on {', '.join(destinations)})")

    def _process_host(self, archive_dir: Path, host: HostSpec) -> None:
        """Connect to one host, provide the program, run it and print the result. Runs in a worker thread."""
        output: list[str] = []
        notes: list[str] = []
        notices = self._notices.setdefault(host.destination, [])

        def on_output(line: str) -> None:
            text = line.removeprefix("gossipd: ")
            is_notice = text.startswith((local_install.WARNING_PREFIX, local_install.NOTE_PREFIX))
            if is_notice and not self._is_dry_run:
                notices.append(text)
            else:
                output.append(line)
                self._fleet.board.update(host.destination, line)

        def work() -> None:
            """Do every step that can raise DeployError."""
            with closing(self._fleet.connect(host.destination, host.destination)) as remote:
                self._first_connected_at = self._first_connected_at or time.monotonic()
                self._facts[host.destination] = remote.facts
                if not remote.facts.is_unfinished:
                    self._may_be_unfinished.discard(host.destination)
                credential = self._choose_credential(host, remote)
                self._provide_program(
                    remote, archive_dir, partial(self._fleet.board.update, host.destination)
                )
                self._run_on_host(host, remote, credential.text, on_output)
                notes.extend(filter(None, [credential.note]))
                if outcome := _OUTCOME_TEXTS.get(remote.report.get("end", "")):
                    output.append(outcome)

        try:
            if problem := self._fleet.capture_error(work):
                self._failed.add(host.destination)
                output = [problem]
                facts = self._facts.get(host.destination)
                if facts and facts.is_unfinished and not self._is_dry_run:
                    self._broken_host = self._broken_host or host.destination
        finally:
            self._may_be_unfinished.discard(host.destination)
        lines = output or ["nothing to do"]
        if self._is_dry_run:
            self._fleet.board.finish(host.destination, lines[0], [*lines[1:], *notes])
        else:
            self._fleet.board.finish(host.destination, lines[-1], notes)

    def _provide_program(
        self, remote: BootstrapSession, archive_dir: Path, on_progress: Callable[[str], None]
    ) -> None:
        """Select an identical copy of gossipd on the host, or else upload one. Raises DeployError."""
        package = self._package
        facts = remote.facts
        if package is None:
            matching = [
                path
                for path, fingerprint in facts.programs.items()
                if fingerprint == program_fingerprint(facts.suffix)
            ]
        else:
            has_package = package.name.split("_")[1] == facts.package_version
            matching = [path for path in facts.programs if has_package and path != COPY_DIR]
        if matching:
            remote.use_program(matching[0])
            return
        if facts.free_bytes < _REQUIRED_BYTES:
            free = facts.free_bytes >> 20
            needs = _REQUIRED_BYTES >> 20
            raise DeployError(f"the disk is full: {free} MiB are free, and gossipd needs {needs}")
        on_progress("uploading gossipd")
        remote.upload_program(package or build_archive(facts.suffix, facts.libc, archive_dir))

    def _run_on_host(
        self, host: HostSpec, remote: BootstrapSession, secret: str, on_output: Callable[[str], None]
    ) -> None:
        """Run gossipd on a connected host, holding the restart lock if its node is running. Raises
        DeployError.
        """
        args = self._build_args(host, remote.facts, self._choose_seeds(host.destination))
        is_running = remote.facts.is_running
        if is_running:
            self._fleet.board.update(host.destination, "waiting for other hosts to finish")
            while self._awaits_unfinished_host() and not remote.facts.is_unfinished:
                if self._fleet.stopped.wait(_POLL_INTERVAL_S):
                    raise DeployError("interrupted")
        with self._restart_lock if is_running else nullcontext():
            if is_running and self._broken_host:
                raise DeployError(
                    f"left unchanged because {self._broken_host} is not ready; "
                    "to go on regardless, leave that host out"
                )
            try:
                remote.run_program(args, secret, on_output, host.listing)
            except DeployError as error:
                if is_running and remote.report.get("has_begun"):  # it failed after making changes
                    self._broken_host = host.destination
                elif is_running and remote.report.get("has_new_package"):
                    self._broken_host = host.destination
                    raise DeployError(
                        f"{error} (the package is installed, but the old node still runs)"
                    ) from None
                raise

    def _awaits_unfinished_host(self) -> bool:
        """Return whether another host may have to take the first turn. A stalled login holds up nobody."""
        if time.monotonic() < self._first_connected_at + _LOGIN_WAIT_S:
            return bool(self._may_be_unfinished)
        return not self._may_be_unfinished.isdisjoint([*self._facts, *self._fleet.prompted_hosts])

    def _choose_seeds(self, destination: str) -> list[str]:
        """Return up to three addresses of other hosts for `destination` to join, running nodes first.

        Waits for hosts that are still connecting until `_SEED_WAIT_S` after the first connection, or for
        longer if one of them has prompted the user.
        """
        while connecting := {host.destination for host in self._hosts} - self._facts.keys() - self._failed:
            is_late = time.monotonic() > self._first_connected_at + _SEED_WAIT_S
            if is_late and not self._fleet.prompted_hosts & connecting:
                break
            if self._fleet.stopped.wait(_POLL_INTERVAL_S):
                break
        connected = [host.destination for host in self._hosts if host.destination in self._facts]
        candidates = [self._facts[other] for other in connected if other not in {destination, *self._failed}]
        candidates.sort(key=lambda facts: not facts.is_running)
        return [_node_address(facts) for facts in candidates[:_SEEDS_MAX]]


def _node_address(facts: HostFacts) -> str:
    """Return the host's configured node address or, if that names no IP, the IP that SSH reached."""
    configured = normalize_ip_port(facts.node_address)
    port = parse_port(configured.rpartition(":")[2]) or DEFAULT_PORT
    return str(try_parse_address(configured) or Address(facts.ip, port))

"""`gossipd doctor`: diagnose a running node, or a planned one that given options would start.

The doctor reads a running node's settings and its list of problems from the control socket. It then adds
active tests: it contacts the seeds in `node.join` and a few members, as any node would, and examines files
and limits. Replies are used only for the report; the doctor changes nothing.
"""

import json
import os
import resource
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from functools import partial
from itertools import starmap
from math import inf
from pathlib import Path
from time import gmtime, strftime, time
from typing import TYPE_CHECKING, NamedTuple

import msgspec
from gevent import socket
from gevent.pool import Group

from gossip.common.config.files import ConfigPaths
from gossip.common.config.lint import find_setting_warnings
from gossip.common.config.loader import (
    ConfigError,
    PartialConfigError,
    advertised_address,
    load_settings,
    with_values,
)
from gossip.common.config.sinks import needs_spool
from gossip.common.control.client import ControlClient, InvalidRequestError, run_json_command
from gossip.common.control.progress import progress_note
from gossip.common.control.sockets import SocketError
from gossip.common.control.targets import AmbiguousNodeError, connect_to_node
from gossip.common.presentation.phrases import format_duration
from gossip.common.usage.arguments import CommandLineParser
from gossip.common.util.disk import HUNG, DiskHungError, call_disk, limit_disk_waits
from gossip.common.util.paths import expand_path
from gossip.common.util.program import adapt_references
from gossip.common.util.terminal import print_lines
from gossip.common.util.text_file import awaiting_pipes
from gossip.core.events import Event
from gossip.core.settings import Settings, diff_settings
from gossip.core.text import format_count, printable
from gossip.core.views.inspection import LineSubject, inspect_table
from gossip.core.views.models import MemberView
from gossip.core.views.selection import LIVE_STATUSES
from gossip.core.wire.address import Address
from gossip.core.wire.legacy_table import EntryRules
from gossip.core.wire.messages import ASK, parse_ack, parse_cluster_name
from gossip.core.wire.record import RECORD_PREFIX
from gossip.core.wire.reply import RequestFailure
from gossip.ops.deploy import layout
from gossip.ops.doctor.checks_and_alerts import (
    check_alerts,
    check_receivers,
    check_redirects,
    confirm_checks_pass,
)
from gossip.ops.doctor.collectors import check_collectors
from gossip.ops.doctor.fallback_checks import try_fallback_checks
from gossip.ops.doctor.findings import Finding, omit_older_losses, report_problem
from gossip.ops.doctor.neighbour_table import check_neighbour_tables
from gossip.ops.doctor.proxy_variables import adopt_proxy_variables
from gossip.ops.doctor.settings_files import (
    describe_checked_files,
    report_environment_files,
    report_files,
    report_unchecked_files,
    request_verdict,
)
from gossip.ops.doctor.stopped import StoppedNode, find_stopped_nodes, find_stopped_unit
from gossip.ops.settings_sources import PlannedLoader, SettingsSources
from gossip.server.api import FilesVerdict, Problem
from gossip.server.check_config import check_settings
from gossip.server.log.router import spool_directory
from gossip.server.net.client import send_request
from gossip.server.net.resolver import narrow_own_name, resolve_all
from gossip.server.net.server import open_listening_socket, parse_listen_address
from gossip.server.net.source_ip import choose_source_ip, source_ip_for
from gossip.server.net.tls.certificates import parse_secret_name
from gossip.server.net.tls.errors import TlsReason
from gossip.server.net.tls.events import TlsCertificate, TlsCrlLoaded
from gossip.server.problems import own_problems
from gossip.server.problems.listing import LOSS_KINDS
from gossip.server.problems.remedies import (
    DISK_HUNG,
    HIDDEN_SOURCE_REMEDY,
    HUNG_DISK_REMEDY,
    LISTEN_REMEDY,
    SET_CLOCK,
    find_join_remedy,
    find_refusal_remedy,
    find_remedy,
    quote_command,
)
from gossip.server.problems.security import find_exposed_keys, find_security_problems, is_open_to_all
from gossip.server.start_error import listen_error
from gossip.server.tls_setup import load_tls

if TYPE_CHECKING:
    from gossip.server.net.tls.policy import TlsPolicy

_REPLY_TIMEOUT_S = 3.0
_MEMBERS_CONTACTED = 3
_MEMBERS_NAMED = 5
_CLOCK_TOLERANCE_S = 5  # a timestamp may be some seconds ahead after several changes in one second
_MTIME_TOLERANCE_S = 86_400  # another time zone can put file times this far in the future
_DATA_BYTES = 64 * 1024 * 1024  # several times the space that 10,000 members need
_DISPLAYED_ONLY = ("checks.", "services.", "hooks.run")  # a node shows these in a form that does not parse
_REDACTED_URL_SETTINGS = {"log.sinks", "notify.urls"}
_ISOLATING_KINDS = ("clock_skew", "certificate", *LOSS_KINDS)
# The problems that a finding with this topic and severity replaces, because the doctor's test says more.
_RETESTED_KINDS = {
    ("address", "fail"): "no_inbound",
    ("allow", "fail"): "open_to_all",
    ("allow", "note"): "open_to_all",
    ("seeds", "fail"): "no_peers",
}
_NO_SOURCES = SettingsSources()
_DESCRIPTORS_MIN = 1024
_DESCRIPTORS_RESERVED = 128


class RunningNodeStatus(NamedTuple):
    """The status of a running node, as read from its control socket."""

    pid: int
    members: Sequence[Address]  # the other members that it considers alive
    lost: int = 0  # the number of dead or unreachable members
    is_contacted: bool = True  # whether other members connect to it
    save_error: str = ""  # why its data directory cannot be written
    is_other_user: bool = False  # it runs as another user, whose files may be unreadable here
    others_notify: bool = False  # another live member can send alerts
    secrets: Sequence[str] = ()  # names of the secrets it accepts
    in_plain_text: Sequence[str] = ()  # members not known to use TLS, if the node allows both
    certificate_rejection: str | None = None  # why peers reject its certificate
    checks: Sequence[str] = ()  # the names of its health checks
    check_results: Mapping[str, str | None] = {}  # why each check last failed, or None if it passed
    failing_receivers: Mapping[str, str] = {}  # why the latest alert to each was not delivered
    redirected_checks: Mapping[str, str] = {}  # the redirect that each of these checks did not follow
    dead: Mapping[Address, str] = {}  # the members that it considers dead, each with the reason
    problems: Sequence[Problem] = ()
    setting_warnings: Sequence[str] = ()  # as `--check-config` prints them
    refused_by: Mapping[str, str] = {}  # the reason of each peer that has refused its stream
    files: FilesVerdict = FilesVerdict()
    trial_save_error: str = ""  # why the save that the doctor asked for has not succeeded
    fallback_findings: Sequence[Finding] = ()

    @property
    def has_hung_disk(self) -> bool:
        """Whether the node is waiting for a disk. A process that joins the wait may be unable to exit."""
        reasons = {each.reason for each in self.problems}
        return DISK_HUNG in reasons or any(HUNG in why for why in self.files.errors)


class PeerReport(NamedTuple):
    """What the doctor learned by contacting one peer. If the peer did not reply, `problem` says why."""

    name: str  # as in `node.join`, or a member's address
    problem: str = ""
    cluster: str = ""
    lists_us: bool = False  # the peer's table has the examined node
    ahead_s: float = 0.0  # relative to this host's clock; never negative for a legacy peer
    is_loopback: bool = False  # the peer has a loopback address
    has_no_source_ip: bool = False  # the examined node cannot connect to it from its advertised IP
    reason: str = ""  # the problem's code, as in `pull_failed`
    address: str = ""  # of a peer that replied


def main(argv: Sequence[str], load_planned: PlannedLoader) -> int:
    """Run `doctor`; return 1 if a finding needs fixing, otherwise 0."""
    parser = CommandLineParser(
        prog="gossipd.py doctor",
        usage="gossipd.py doctor [NODE | node options] [--json]",
        description="Diagnose a running node, or the node that the given options would start.",
        epilog="The exit status is 1 if a check fails.",
        allow_abbrev=False,
    )
    where = "the running node's name, port, ip:port or control socket; the same as NODE"
    parser.add_argument("--socket", metavar="NODE", help=where)
    parser.add_argument("--json", action="store_true", help="print one line of JSON")
    args, options = parser.parse_known_args(argv)
    if args.socket and options:
        parser.error("give either --socket or node options, not both")
    if len(options) == 1 and not options[0].startswith("-"):
        args.socket = options[0]
        options = []
    with progress_note(lambda: "contacting members and the seeds in node.join"), ExitStack() as stack:
        invalid = None
        try:
            planned, sources = (Settings(), _NO_SOURCES) if args.socket else load_planned(options)
        except PartialConfigError as error:  # this shell may lack the variables of a node that runs
            if not error.is_about_variables:
                raise
            invalid = error
            planned, sources = error.settings, SettingsSources(error.files)
        stack.enter_context(limit_disk_waits())  # only now, because the settings may come from a slow pipe
        named_files = (
            [] if sources.is_default else [Path(expand_path(file)).absolute() for file in sources.files]
        )
        settings, running, stopped = _find_node(parser, args.socket, planned, options)
        if invalid is not None and (running is None or (options and _may_be_other_node(invalid))):
            raise invalid
        # The pipe that a running node has read has no writer any more, unless the options provide one.
        if running is None or _names_tls_file(options, settings):
            stack.enter_context(awaiting_pipes())
        findings = [each.finding for each in stopped]
        if stopped and running is None and not options:  # the default settings say nothing about that node
            own = stopped[0].name
        else:
            own = str(advertised_address(settings))
            findings += examine(settings, running, sources if running is None else _NO_SOURCES)
        if running is not None:
            findings += report_unchecked_files(named_files, running.files)
    if args.json:
        listed = [finding.to_json() for finding in findings]
        print_lines([json.dumps({"node": own, "runs": running is not None, "findings": listed})])
    else:
        for_text = omit_older_losses(findings, running.problems if running else ())
        print_lines(_format_report(own, running, for_text))
    return int(any(finding.severity == "fail" for finding in findings))


def _may_be_other_node(invalid: PartialConfigError) -> bool:
    """Return whether the node was found at a default address, because the configured one is invalid."""
    return not {"node.listen", "node.advertise", "control.socket"}.isdisjoint(invalid.invalid_keys)


def _names_tls_file(options: Sequence[str], settings: Settings) -> bool:
    paths = filter(None, (*settings.tls.secret, settings.tls.cert, settings.tls.key))
    return any(option.endswith(path) for path in paths for option in options)


def _find_node(
    parser: CommandLineParser, where: str | None, settings: Settings, options: Sequence[str]
) -> tuple[Settings, RunningNodeStatus | None, list[StoppedNode]]:
    """Return a node's settings, its status or None if it is not running, and the nodes that have stopped.

    The node is the one that `settings` describe if there are `options`, and otherwise `where` or the default
    node. Changes to the node's working directory. Exits with status 2 if there is no trace of `where`, the
    choice is ambiguous, the node refuses to report, or the default node belongs to another user.
    """
    chosen = settings.control.socket
    planned = str(advertised_address(settings)) if chosen in ("", "auto") else chosen
    target = planned if options else where
    try:
        with closing(ControlClient(connect_to_node(target, only_reads=True))) as node:
            settings, running = _read_running_node(node)
            adopt_proxy_variables(node.pid)
            stopped = [*find_stopped_nodes(target, has_answered=True)]
            with suppress(OSError):  # so that relative paths mean what they mean to the node
                call_disk(node.directory or ".", partial(os.chdir, node.directory or "."))
            return settings, running, stopped
    except SocketError as error:
        is_forbidden = not options and isinstance(error.__cause__, PermissionError)
        if is_forbidden or isinstance(error, AmbiguousNodeError | InvalidRequestError):
            parser.exit(2, f"gossipd: {error}\n")
        stopped = [*find_stopped_nodes(target, has_answered=False)]
        if where and not stopped:
            parser.exit(2, f"gossipd: {error}\n")
    if layout.SETTINGS_FILE in options and os.path.exists(layout.DATA_DIR):  # the service has run before
        stopped += find_stopped_unit()
    return settings, None, stopped


def _read_running_node(node: ControlClient) -> tuple[Settings, RunningNodeStatus]:
    """Read a node's current settings and status over its control socket."""
    changed = run_json_command(node, "set --changed --json")
    values = {
        row["setting"]: row["value"] for row in changed if not row["setting"].startswith(_DISPLAYED_ONLY)
    }
    for key in _REDACTED_URL_SETTINGS & values.keys():  # redacted URLs would be invalid or duplicates
        urls = ("exec:true …" if url.startswith("exec:") else url for url in values[key])  # only counted
        values[key] = [url.replace("…", f"x{nth}") for nth, url in enumerate(urls)]
    trial_save_error = "".join(node.request(do="check_disk")["lines"])
    fallback_findings = [*try_fallback_checks(node, changed)]  # before `status`, which lists a broken check
    status = run_json_command(node, "status --json")
    rows = msgspec.convert(run_json_command(node, "members --json"), list[MemberView])
    strategy = status["strategy"]  # the shell switches lies on and off without a setting
    values |= {"adversary.on": strategy is not None} | ({"adversary.strategy": strategy} if strategy else {})
    others = [row for row in rows if row.status in LIVE_STATUSES and not row.is_own]
    running = RunningNodeStatus(
        pid=node.pid,
        members=[Address.parse(row.address) for row in others],
        lost=sum(row.status in ("dead", "unreachable") for row in rows),
        is_contacted=status["is_called"],
        save_error=status["unsaved"] or "",
        is_other_user=_belongs_to_other_user(node.pid),
        others_notify=any(row.notifies for row in others),
        secrets=status["secrets"],
        in_plain_text=status["in_plain_text"] or (),
        certificate_rejection=status["refused"],
        checks=status["checks"],
        check_results=status["check_results"],
        redirected_checks=status["redirected_checks"],
        failing_receivers=status["failing_receivers"],
        setting_warnings=status["setting_warnings"],
        dead={Address.parse(row.address): row.blacklisted or "" for row in rows if row.status == "dead"},
        problems=msgspec.convert(status["problems"], list[Problem]),
        refused_by=status["refused_by"],
        trial_save_error=trial_save_error,
        fallback_findings=fallback_findings,
    )
    if not running.has_hung_disk:
        running = running._replace(files=request_verdict(node, status["version"]))
    if running.has_hung_disk:
        values.pop("log.sinks", None)  # validating the sinks would examine their files
    # The command `tags` accepts some tags that would be an error in a file.
    tags = [(key, values.pop(key)) for key in [*values] if key.startswith("tags.")]
    options = {key: ("the running node", value) for key, value in values.items()}
    # The environment of this process may name a secret, and that of the node another one, or none.
    tls = [("tls.secret", tuple(values.get("tls.secret", ()))), ("tls.mode", values.get("tls.mode", "off"))]
    return with_values(load_settings(options=options), [*tls, *tags]), running


def _belongs_to_other_user(pid: int) -> bool:
    """Return whether the process `pid` exists and this user may not signal it."""
    try:
        os.kill(pid, 0)  # sends nothing
    except OSError as error:  # it may also be in a container
        return isinstance(error, PermissionError)
    return False


def examine(
    settings: Settings, running: RunningNodeStatus | None, sources: SettingsSources = _NO_SOURCES
) -> Iterator[Finding]:
    """Yield a running node's problems, then the findings of all tests. `running` is None for a planned node.

    If a planned node's settings are invalid, that is the only finding. A test that passes is not reported if
    the node has a problem of the same topic that needs fixing. `sources` hold a planned node's settings; a
    running node checks its own.
    """
    problems = () if running is None else running.problems
    if running is not None and running.has_hung_disk:
        yield from map(report_problem, problems)
        yield from (
            Finding("fail", "disk", why, HUNG_DISK_REMEDY) for why in running.files.errors if HUNG in why
        )
        yield Finding(
            "note", "disk", "the other tests were skipped, because they could hang on that disk too"
        )
        return
    tested = [*_run_tests(settings, running, problems, sources)]
    retested = {_RETESTED_KINDS.get((each.topic, each.severity)) for each in tested}
    known = [report_problem(each) for each in problems if each.kind not in retested]
    yield from known
    failed_topics = {each.topic for each in known if each.severity == "fail"}
    yield from (each for each in tested if each.severity != "ok" or each.topic not in failed_topics)


def _run_tests(
    settings: Settings,
    running: RunningNodeStatus | None,
    problems: Sequence[Problem],
    sources: SettingsSources,
) -> Iterator[Finding]:
    """Run the doctor's own tests, except for those that would only repeat one of the node's `problems`."""
    own = advertised_address(settings)
    kinds = {each.kind for each in problems}
    certificates = list[Event]()
    try:
        check_settings(settings)
        if running is not None and running.files.program_faults:  # only the node knows its commands
            raise ConfigError(*running.files.program_faults)
    except ConfigError as error:
        if running is not None and running.is_other_user:
            yield Finding("note", "settings", str(error), "run doctor as root so that it can read all files")
        elif not any(str(error) in each.detail for each in problems):
            remedy = HUNG_DISK_REMEDY if HUNG in str(error) else "correct the setting and run doctor again"
            yield Finding("fail", "settings", str(error), remedy)
        if running is None:
            return
    else:
        yield from _confirm_settings(settings, running, sources)
    if running is not None:
        yield from report_files(running.files, problems)
        yield from report_environment_files(running.pid)
        if running.trial_save_error and not running.save_error:  # slow, but not hung
            yield Finding("note", "disk", running.trial_save_error, HUNG_DISK_REMEDY)
    reports = list[PeerReport]()
    could_contact = False
    with suppress(ConfigError):  # already reported above
        reports = _contact_peers(settings, own, load_tls(settings.tls, own, certificates.append), running)
        could_contact = True
    reasons = {each.reason for each in problems}
    if running is None:
        yield from _check_listen_address(settings, own)
    elif not _is_isolation_explained(settings, own, reports, problems):
        yield from _check_reachability(own, reports, running)
    if could_contact and "loopback" not in reasons:
        yield from _check_seeds(settings, own, reports, running)
    if "cluster_mismatch" not in reasons:
        yield from _check_cluster_name(settings.node.cluster, reports)
    if "clock_skew" not in kinds:
        yield from _check_clock(reports)
    yield from _check_secrets(certificates, running)
    yield from _check_security(settings, own, certificates, running)
    predicted = _predict_problems(settings, sources.files, certificates, running)
    # `_check_security` covers open_to_all.
    yield from (report_problem(each) for each in predicted if each.kind not in {*kinds, "open_to_all"})
    if running is not None:
        yield from confirm_checks_pass(running.checks, running.check_results, problems)
        yield from check_redirects(running.redirected_checks)
        yield from running.fallback_findings
        yield from check_alerts(
            settings,
            running.failing_receivers,
            has_checks=bool(running.checks),
            has_peers=bool(running.members),
            others_notify=running.others_notify,
        )
        if needs_spool(settings.log.sinks):
            yield Finding("ok", "log", "all collectors are accepting events")  # unless a problem says not
        yield from check_neighbour_tables([*running.members, *running.dead])
    else:
        yield from check_receivers(settings.notify.urls, {})
        yield from check_collectors(settings.log)
    yield from _check_disk(settings, is_service=layout.SETTINGS_FILE in sources.files)
    yield from _check_descriptor_limit(settings, running)


def _confirm_settings(
    settings: Settings, running: RunningNodeStatus | None, sources: SettingsSources
) -> Iterator[Finding]:
    """Report valid settings, and which files that covers. Yield nothing if the files would not load."""
    changed = sum(1 for _ in diff_settings(Settings(), settings))
    valid = f"valid; {format_count(changed, 'differs', 'differ')} from the defaults"
    if running is None:
        yield Finding("ok", "settings", f"{valid}; {sources.describe()}")
    elif not running.files.errors:
        yield Finding("ok", "settings", f"{valid}; {describe_checked_files(running.files)}")


def _predict_problems(
    settings: Settings, files: ConfigPaths, certificates: Sequence[Event], running: RunningNodeStatus | None
) -> Iterator[Problem]:
    """Yield the problems that a node would list if it started with these settings and today's files."""
    # A running node does not reveal its health checks, so it reports the warnings itself.
    warnings = find_setting_warnings(settings) if running is None else running.setting_warnings
    yield from starmap(own_problems.describe_setting_warning, enumerate(warnings, 1))
    yield from find_security_problems(settings, find_exposed_keys(settings, files), certificates)
    if settings.adversary.on:
        yield own_problems.describe_adversary(settings.adversary.strategy)


def _is_isolation_explained(
    settings: Settings, own: Address, reports: Sequence[PeerReport], problems: Sequence[Problem]
) -> bool:
    """Return whether a problem or another test gives the cause for which peers may not list this node."""
    if any(
        each.severity == "critical" and (each.reason or each.kind in _ISOLATING_KINDS) for each in problems
    ):
        return True
    unaware = [each for each in reports if not (each.problem or each.lists_us)]
    return bool(unaware) and all(
        each.cluster != settings.node.cluster
        or abs(each.ahead_s) > settings.gossip.max_clock_skew_s
        or (own.is_loopback and not each.is_loopback and each.name in settings.node.join)
        for each in unaware
    )


def _contact_peers(
    settings: Settings, own: Address, tls: TlsPolicy | None, running: RunningNodeStatus | None
) -> list[PeerReport]:
    """Contact all seeds in `node.join` and a few members concurrently; return a report for each.

    Dead members are tried if there are too few live ones, because even a refused connection is evidence.
    """
    members = [*running.members, *running.dead][:_MEMBERS_CONTACTED] if running else []
    names = {member: str(member) for member in members}
    unresolved = []
    for name, resolved in narrow_own_name(resolve_all(settings.node.join), own).items():
        if isinstance(resolved, str):
            unresolved.append(PeerReport(name, resolved))
        else:
            names |= dict.fromkeys(resolved, name)
    names.pop(own, None)
    ip = choose_source_ip(parse_listen_address(settings.node.listen)[0], own)
    contact = partial(_contact_peer, settings, own, ip, tls)
    return [*unresolved, *Group().map(lambda peer: contact(peer, names[peer]), names)]


def _contact_peer(
    settings: Settings, own: Address, ip: str, tls: TlsPolicy | None, peer: Address, name: str
) -> PeerReport:
    """Pull a peer's table from the source `ip`; report its cluster, its clock and whether it lists `own`."""
    limits = settings.pull
    timeout_s = min(_REPLY_TIMEOUT_S, limits.pull_timeout_s)
    source_ip = source_ip_for(peer, ip)
    reply = send_request(peer, b"", b"", limits, timeout_s, source_ip, tls)
    if isinstance(reply, RequestFailure):
        problem = f"{reply.reason}: {reply.detail}" if reply.detail else reply.reason
        return PeerReport(name, problem, reason=reply.reason)
    if not reply.data:  # as from a node whose `gossip.allow` excludes this host
        return PeerReport(name, "an empty reply", reason="no_own_entry")
    any_time = EntryRules(limits.max_line_bytes, inf, True)
    table = inspect_table(reply, peer, own, frozenset(), any_time, limits.max_lines, lambda _: True)
    ahead_s = 0.0 if table.entry is None else max(0.0, table.entry.timestamp - time())
    if RECORD_PREFIX + f"{peer} ".encode() in reply.data:  # a native peer, whose ack carries its time
        ack_reply = send_request(peer, ASK, b"", limits, timeout_s, source_ip, tls)
        acks = map(parse_ack, () if isinstance(ack_reply, RequestFailure) else ack_reply.data.splitlines())
        ahead_s = next((ack.time_ms / 1000 - time() for ack in acks if ack is not None), ahead_s)
    return PeerReport(
        name=name,
        address=str(peer),
        cluster=parse_cluster_name(reply.data),
        lists_us=any(verdict.subject is LineSubject.THIS_NODE for verdict in table.verdicts),
        ahead_s=ahead_s,
        is_loopback=peer.is_loopback,
        has_no_source_ip=source_ip_for(peer, own.host) is None,
    )


def _check_listen_address(settings: Settings, own: Address) -> Iterator[Finding]:
    """Check that a planned node could listen, and that its advertised address leads to that socket."""
    listen = settings.node.listen
    try:
        sock = open_listening_socket(*parse_listen_address(listen), 1)
    except OSError as error:
        why = listen_error("node.listen", listen, error)
        here = "if the node is already running, run doctor as its user or with --socket"
        yield Finding("fail", "address", why.problem, f"{why.remedy}; {here}" if why.remedy else here)
        return
    with closing(sock):
        if own.is_loopback:
            only = f"{own} is reachable only from this host; --listen selects another address"
            yield Finding("note", "address", only)
        elif str(own) == listen or _leads_to(own, sock):
            yield Finding("ok", "address", f"{own} reaches this host")
        else:
            do = "correct node.advertise, unless NAT forwards that address for other hosts only"
            yield Finding("note", "address", f"{own} does not reach {listen} from this host", do)


def _leads_to(own: Address, sock: socket.socket) -> bool:
    """Return whether a connection to `own` arrives at the listening socket `sock`."""
    with suppress(OSError), closing(socket.create_connection((own.host, own.port), timeout=1)):
        socket.wait_read(sock.fileno(), timeout=1)
        return True
    return False


def _diagnose_silence(own: Address, silent: Sequence[PeerReport]) -> str:
    """Return advice for a node to which no peer replies. Only if no host reacts is the network suspect."""
    if tls_reason := next((each.reason for each in silent if each.reason in set(TlsReason)), ""):
        return find_join_remedy(tls_reason)
    if refusing := [each.name for each in silent if each.reason in ("refused", "reset")]:
        return (
            f"start gossipd at {', '.join(refusing)}; the network works, as the connection is refused there"
        )
    return f"check this host's network, and that it has the IP {own.host}"


def _diagnose_no_inbound(own: Address, answered: Sequence[PeerReport], running: RunningNodeStatus) -> str:
    """Return advice for a node that can connect to the peers that `answered`, but is unknown to them."""
    for each in answered:
        if not each.lists_us and (reason := running.refused_by.get(each.address)):
            return f"{each.name} refuses this node: {find_refusal_remedy(reason)}"
    if any(each.has_no_source_ip and not each.lists_us for each in answered):
        return (
            f"this node cannot connect to those peers from {own.host}: "
            "set gossip.trust_advertised on the peers, or advertise another IP"
        )
    if any(each.kind == "source_ip_hidden" for each in running.problems):
        return (
            "connections arrive from another IP, as through a proxy: set gossip.trust_advertised on all nodes"
        )
    return (
        f"this node can connect to them, so check that no firewall blocks connections to {own}; "
        f"{HIDDEN_SOURCE_REMEDY} on the peers; also check node.advertise, and their gossip.allow"
    )


def _check_reachability(
    own: Address, reports: Sequence[PeerReport], running: RunningNodeStatus
) -> Iterator[Finding]:
    """Check that peers can reach a running node. A peer lists only nodes that it has contacted directly."""
    answered = [each for each in reports if not each.problem]
    missing = [each.name for each in answered if not each.lists_us]
    if missing:
        message = f"{own} is unknown to {len(missing)} of {len(answered)} peers checked: {', '.join(missing)}"
        remedy = _diagnose_no_inbound(own, answered, running)
        yield Finding("fail" if 2 * len(missing) > len(answered) else "note", "address", message, remedy)
    elif answered and not running.is_contacted:
        message = f"this node can connect to its peers, and they list {own}, but none connects to it"
        remedy = f"open TCP port {own.port} in the firewall; otherwise another node may have that address"
        yield Finding("fail", "address", message, remedy)
    elif answered:
        yield Finding("ok", "address", f"{own} is known to {len(answered)} of {len(answered)} peers checked")
    elif (running.members or running.certificate_rejection) and not reports:
        remedy = (
            "run doctor as root to read the secret" if running.is_other_user else "correct the settings first"
        )
        yield Finding("note", "address", f"could not contact peers to check that {own} is reachable", remedy)
    elif running.members or running.lost:
        message = f"no other member responds{(running.lost and f'; {running.lost} did before') or ''}"
        known = [PeerReport(str(peer), reason=reason) for peer, reason in running.dead.items()]
        remedy = _diagnose_silence(own, reports or known[:_MEMBERS_NAMED])
        yield Finding("fail", "address", message, remedy)
    else:
        yield Finding("note", "address", f"no peer is available to confirm that {own} is reachable")


def _check_seeds(
    settings: Settings, own: Address, reports: Sequence[PeerReport], running: RunningNodeStatus | None
) -> Iterator[Finding]:
    """Check the seeds in `node.join`. An unresponsive seed needs fixing only if no other peer replied.

    The seeds that the running node already reports as failing or dead are left out.
    """
    problems = running.problems if running else ()
    reported = {each.subject for each in problems if each.kind == "seed_failing"}
    if running is not None and any(each.kind in LOSS_KINDS for each in problems):
        reported |= {str(member) for member in running.dead if str(member) in settings.node.join}
    seeds = [each for each in reports if each.name in settings.node.join]
    answered = {each.name for each in seeds if not each.problem}
    silent = {each.name: each for each in seeds if each.name not in answered | reported}
    far = [each.name for each in seeds if not (each.problem or each.is_loopback)]
    if far and own.is_loopback:
        message = f"{', '.join(far)} cannot connect back to this node at {own}"
        yield Finding("fail", "seeds", message, LISTEN_REMEDY)
    elif silent:
        listed = ", ".join(f"{name} ({printable(each.problem)})" for name, each in silent.items())
        remedy = "; ".join(
            dict.fromkeys(find_join_remedy(each.reason, each.name) for each in silent.values())
        )
        is_alone = all(each.problem for each in reports)
        yield Finding("fail" if is_alone else "note", "seeds", f"no answer: {listed}", remedy)
    elif answered:
        yield Finding("ok", "seeds", f"{', '.join(sorted(answered))} answered")
    elif not reported and (running is None or not running.members):
        yield Finding("note", "seeds", "node.join lists no peer: this node waits for others to join")


def _check_cluster_name(cluster: str, reports: Sequence[PeerReport]) -> Iterator[Finding]:
    """Check that all peers that replied have this node's cluster name."""
    for each in reports:
        if not each.problem and each.cluster != cluster:
            found = (
                f"{each.name} is in cluster {each.cluster or '(none)'}, "
                f"but this node is in {cluster or '(none)'}"
            )
            yield Finding("fail", "cluster", found, find_remedy("cluster_mismatch"))
            return
    if cluster:
        yield Finding("ok", "cluster", cluster)


def _check_clock(reports: Sequence[PeerReport]) -> Iterator[Finding]:
    """Compare this host's clock with the peers' clocks, and with the time at which gossipd was installed."""
    answered = [each for each in reports if not each.problem]
    wrong = [each for each in answered if abs(each.ahead_s) > _CLOCK_TOLERANCE_S]
    early_s = Path(__file__).stat().st_mtime - time()
    if wrong:
        worst = max(wrong, key=lambda each: abs(each.ahead_s))
        where = "ahead of" if worst.ahead_s > 0 else "behind"
        found = f"the clock of {worst.name} is {format_duration(abs(worst.ahead_s))} {where} this host's"
        is_majority = 2 * len(wrong) > len(answered)
        is_sure = len(answered) > 1 or early_s > _MTIME_TOLERANCE_S
        whose = "the peer's clock" if not is_majority else "this clock" if is_sure else "both clocks"
        yield Finding("fail" if is_majority else "note", "clock", found, f"set {whose} {SET_CLOCK}")
    elif early_s > _MTIME_TOLERANCE_S:
        found = f"this host's clock is {format_duration(early_s)} behind the time when gossipd was installed"
        yield Finding("fail", "clock", found, f"set the clock {SET_CLOCK}")
    elif answered:
        found = f"in sync with {format_count(len(answered), 'peer', 'peers')}"
        yield Finding("ok", "clock", found)
    else:
        now = strftime("%Y-%m-%d %H:%M", gmtime())
        yield Finding("note", "clock", f"{now} UTC; no peer is available for comparison")


def _secret_number(secret: str) -> int:
    """Return the generation number with which a secret's display name begins."""
    return int(secret.partition(" ")[0])


def _check_secrets(certificates: Sequence[Event], running: RunningNodeStatus | None) -> Iterator[Finding]:
    """Report an unfinished key rotation, or a secret file that the running node has not loaded yet."""
    in_files: list[str] = []
    for event in certificates:
        if isinstance(event, TlsCertificate):
            in_files = [known.text for known in map(parse_secret_name, event.ca) if known is not None]
    used = in_files if running is None else running.secrets
    if len({*map(_secret_number, used)}) > 1:  # secrets of the same generation may coexist
        found = f"key rotation is unfinished: this node accepts {' and '.join(used)}"
        do = "rerun `gossipd.py secret --rotate` with the same options: docs/SECURITY.md"
        yield Finding("fail", "secret", found, adapt_references(do))
    elif in_files and (max(in_files, key=_secret_number) not in used or not set(used) <= set(in_files)):
        found = f"this node uses {' and '.join(used) or 'none'}, but its file has {' and '.join(in_files)}"
        yield Finding(
            "fail", "secret", found, f"run {quote_command('reload')}; if that has no effect, restart the node"
        )


def _check_security(
    settings: Settings, own: Address, certificates: Sequence[Event], running: RunningNodeStatus | None
) -> Iterator[Finding]:
    """Report the certificates in use, and who can join the cluster or read its table."""
    for event in certificates:
        match event:
            case TlsCrlLoaded(issuer=issuer, revoked=revoked):
                count = format_count(revoked, "certificate", "certificates")
                yield Finding("ok", "tls", f"the CRL of {issuer} revokes {count}")
            case TlsCertificate(issuer=issuer) if settings.tls.secret and not settings.tls.cert:
                by = "secured with" if settings.tls.mode == "require" else "has"
                yield Finding("ok", "tls", f"{by} the {issuer.removeprefix('CN=gossipd ')}")
            case TlsCertificate(subject=subject, issuer=issuer, not_after=until):
                found = f"the certificate of {subject}, issued by {issuer}, is valid until {until}"
                yield Finding("ok", "tls", found)
    if own.is_loopback:
        return
    if settings.gossip.allow:
        yield Finding("ok", "allow", f"members are restricted to {', '.join(settings.gossip.allow)}")
    if is_open_to_all(settings):
        without_secret = running.in_plain_text[:_MEMBERS_NAMED] if running else ()
        yield report_problem(own_problems.describe_open_node(settings, without_secret))
    elif settings.tls.mode != "require":
        found = "TLS is not required (see --secret): any host in gossip.allow can join and read the members"
        yield Finding("note", "tls", found)


def _check_disk(settings: Settings, *, is_service: bool = False) -> Iterator[Finding]:
    """Check the data directory and the spool for free space and quarantined files."""
    needed = {}
    if settings.node.data_dir:
        needed["node.data_dir"] = Path(settings.node.data_dir), _DATA_BYTES
    elif not is_service:  # whose unit sets the directory
        found = "without node.data_dir, members, blocked nodes and this node's key are lost on restart"
        yield Finding("note", "disk", found)
    if needs_spool(settings.log.sinks):
        needed["the spool"] = spool_directory(settings), settings.log.spool_max_bytes
    for what, (directory, needed_bytes) in needed.items():
        directory = directory.expanduser().absolute()
        try:
            yield from call_disk(directory, partial(list, _check_directory(what, directory, needed_bytes)))
        except DiskHungError:
            yield Finding("fail", "disk", f"{what} is in {directory}, where {HUNG}", HUNG_DISK_REMEDY)


def _check_directory(what: str, directory: Path, needed_bytes: int) -> Iterator[Finding]:
    for path in directory.glob("*.damaged-*"):
        found = f"{path} was unreadable and has been quarantined"
        yield Finding("fail", "disk", found, "inspect the contents, then remove it")
    existing = next(path for path in (directory, *directory.parents) if path.exists())
    used_bytes = sum(path.stat().st_size for path in directory.glob("*") if path.is_file())
    free = shutil.disk_usage(existing).free
    found = f"{what} has {free / 2**20:,.0f} MiB free in {directory}"
    if used_bytes + free < needed_bytes:
        do = f"free up space for {needed_bytes / 2**20:,.0f} MiB, or choose another disk"
        yield Finding("fail", "disk", found, do)
    else:
        yield Finding("ok", "disk", found)


def _check_descriptor_limit(settings: Settings, running: RunningNodeStatus | None) -> Iterator[Finding]:
    """Check that the hard limit on file descriptors is high enough for `listener.max_callers`."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    if running is not None:
        with suppress(AttributeError, OSError):  # Linux only, and not for a process in another namespace
            limit = resource.prlimit(running.pid, resource.RLIMIT_NOFILE)[1]
    max_clients = settings.listener.max_callers
    if limit == resource.RLIM_INFINITY or limit >= max_clients + _DESCRIPTORS_RESERVED:
        yield Finding("ok", "limits", "enough file descriptors for listener.max_callers")
    else:
        found = f"{limit} file descriptors are too few for listener.max_callers = {max_clients}"
        do = "raise the service's LimitNOFILE, or `ulimit -Hn`"
        yield Finding("fail" if limit < _DESCRIPTORS_MIN else "note", "limits", found, do)


def _format_report(own: str, running: RunningNodeStatus | None, findings: Sequence[Finding]) -> Iterator[str]:
    """Yield the lines of the text report: a heading, each finding with its remedy, and a summary."""
    if running is None and any(finding.topic == "process" for finding in findings):
        yield f"{own} should be running, but does not answer"
    else:
        yield f"{own} is running" if running else f"{own} is not running, or is running as another user"
    for severity, topic, message, remedy in findings:
        yield f"  {severity:4}  {topic:9}  {message}"
        if remedy:
            yield f"{'':19}fix: {remedy}"
    bad = sum(finding.severity == "fail" for finding in findings)
    notes = dict.fromkeys(finding.topic for finding in findings if finding.severity == "note")
    listed = 0 if running is None else len(running.problems)
    if bad:
        yield f"{format_count(bad, 'problem', 'problems')} to fix"
    elif running is not None and running.files.warnings:
        yield f"the node runs, but an edit looks wrong; see the notes on {', '.join(notes)}"
    elif running is None and any(finding.topic == "log" and finding.remedy for finding in findings):
        yield f"the node can start, but cannot reach a log collector; see the notes on {', '.join(notes)}"
    elif listed:
        see = f"; see the notes on {', '.join(notes)}" if notes else ""
        count = format_count(listed, "problem", "problems")
        yield f"no check of this host failed, but the node reports {count}{see}"
    else:
        yield f"no problems found, but see the notes on {', '.join(notes)}" if notes else "all checks passed"

"""The life cycle of a gossipd process: open the log, start nodes and features, run the shell, shut down.

A process normally runs one node; the demo runs several. Each node runs its health checks, and the first
owns the shell and the other features. The process ends when any node stops.
"""

import gc
import math
import os
import signal
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import cache, partial
from typing import TYPE_CHECKING

import gevent

from gossip.common.config.files import ConfigPaths
from gossip.common.config.loader import (
    ConfigError,
    ConfigSource,
    advertised_address,
    get_setting_value,
    with_values,
)
from gossip.common.config.sinks import needs_spool
from gossip.common.util.disk import limit_disk_waits
from gossip.common.util.lifeline import ALL_IPS, ANY_IP, ANY_PORT, ProgramState
from gossip.common.util.program import program_command
from gossip.common.util.running_node import running_node
from gossip.common.util.system import raise_open_files_limit
from gossip.common.util.terminal import print_error, print_lines_to
from gossip.common.util.termination import limit_grace_periods
from gossip.core.events import Event
from gossip.core.redaction import format_setting
from gossip.core.settings import Settings, parse_log_levels
from gossip.core.text import printable
from gossip.process import wiring
from gossip.process.address_watch import AddressWatch
from gossip.process.banner import startup_banner
from gossip.process.hangup import HangupHandler
from gossip.process.log_reload import follow_settings
from gossip.process.log_status import LogLossWatch, SinkStatus, logs_to_stdio
from gossip.server.check_config import prepare_start
from gossip.server.commands import overview
from gossip.server.commands.audit import Caller, identify_own_user, run_audited
from gossip.server.daemon import Daemon
from gossip.server.drain_file import DrainFile
from gossip.server.feature_set import Feature
from gossip.server.log.daemon_events import ConfigWarning, OpenToAll
from gossip.server.log.logger import EventLog, NodeLog, create_event_log
from gossip.server.log.loss_record import find_loss_record
from gossip.server.log.queued_stream import QueuedStream, queue_standard_error
from gossip.server.log.router import CLOSE_S, CONFIRM_LAST_S, LogRouter, find_terminal_levels, open_log_router
from gossip.server.log.writer import LogOpenError
from gossip.server.net.server import parse_listen_address, try_binding
from gossip.server.problems.own_problems import describe_exposed_key, describe_open_node
from gossip.server.problems.security import find_exposed_keys, find_security_problems, is_open_to_all
from gossip.server.reload_steps import Participant, SettingsUpdate
from gossip.server.restore import claim_data_directory
from gossip.server.snapshot_file import SnapshotStoreError
from gossip.server.start_error import StartError, listen_error
from gossip.server.tls_setup import load_tls

if TYPE_CHECKING:
    from gossip.features.shell.local import PromptLogSink
    from gossip.features.web.site import WebSite

type PrintLine = Callable[[str], None]
_START_ERRORS = (ConfigError, LogOpenError, OSError, SnapshotStoreError, StartError)


def run_node(
    settings: Settings,
    reread: ConfigSource,
    file: ConfigPaths,
    *,
    shell: bool,
    until_eof: bool = False,
    embedded: Sequence[str] | None = None,
    warnings: Sequence[str] = (),
) -> int:
    """Run one node until it stops, and return the exit status. See `run_daemons` for the options.

    `reread` loads the settings for a reload. If the node stops because its IP is outdated, the program starts
    again in this process, and the call does not return. `embedded` has the values of `EMBEDDED_OPTION`, if
    the library has started the node. Raises the errors of `prepare_start`.
    """
    is_embedded = embedded is not None
    has_fixed_port = ANY_PORT not in (embedded or ())
    with logging_early_failure(settings, shell=shell):
        warnings = [printable(text) for text in (*warnings, *prepare_start(settings))]
    if is_embedded:
        from gossip.process.parent import has_program_ended

        if has_program_ended():
            return 0
    address_watch = AddressWatch(reread)
    get_tls = partial(
        load_tls, settings.tls, advertised_address(settings), lambda _: None, allow_invalid_dates=True
    )
    seed_watch = None
    if embedded and {ANY_IP, ALL_IPS} & {*embedded} and advertised_address(settings).is_loopback:
        from gossip.process.local_seed import LocalSeedWatch

        seed_watch = LocalSeedWatch(settings, is_wildcard=ALL_IPS in embedded)
        seed_watch.ask_seeds(cache(get_tls))
    try:
        with logging_early_failure(settings, shell=shell):
            claim = claim_data_directory(settings, get_tls)  # before the log opens the spool
    except SnapshotStoreError as error:
        print_error(error)
        return 1

    def build(log: EventLog) -> Sequence[Daemon]:
        nonlocal claim
        node_log = log.bind(settings.node.advertise or settings.node.listen)
        drain_file = DrainFile(settings, has_fixed_port=has_fixed_port)
        program = ProgramState.RUNNING if is_embedded else None
        daemon = Daemon(
            settings, node_log, reread=reread, claim=claim, drain_file=drain_file, program=program
        )
        daemon.has_fixed_port = has_fixed_port
        address_watch.start(daemon, claim.snapshot)
        if seed_watch is not None:
            seed_watch.start(daemon)
        claim = claim._replace(snapshot=None)  # or it would stay in memory for as long as the node runs
        return [daemon]

    status = run_daemons(
        settings,
        build,
        partial(startup_banner, paths=file),
        file=file,
        shell=shell,
        until_eof=until_eof,
        is_embedded=is_embedded,
        warnings=warnings,
        on_stop_signal=address_watch.cancel_restart,
    )
    (seed_watch or address_watch).restart_if_moved()
    return status


@contextmanager
def logging_early_failure(settings: Settings, *, shell: bool) -> Iterator[None]:
    """Log an error of a step that precedes the opening of the log as `start_failed`, and raise it again."""
    try:
        yield
    except _START_ERRORS as error:
        from gossip.process.failed_start import log_early_failure

        log_early_failure(error, settings, shell=shell)
        raise


def run_daemons(
    settings: Settings,
    build: Callable[[EventLog], Sequence[Daemon]],
    banner: Callable[[Daemon, Settings], Sequence[str]],
    *,
    shell: bool,
    until_eof: bool = False,
    is_embedded: bool = False,
    file: ConfigPaths = None,
    warnings: Sequence[str] = (),
    on_stop_signal: Callable[[], None] = lambda: None,
    narrate: Callable[[PrintLine], None] | None = None,
    open_site: Callable[[], WebSite] | None = None,
) -> int:
    """Run the nodes that `build` returns until one stops, and return the exit status.

    `shell` reads commands from stdin. With `until_eof`, the first node stops without leaving when stdin
    closes. With `is_embedded` as well, its program stops it, and signals do not (`parent.py`).
    `file` names the settings files, which are checked for exposed keys. `warnings` come first.
    A signal that stops the nodes calls `on_stop_signal`. `narrate` receives a function that prints above the
    prompt. `open_site` replaces the web UI. If a log, snapshot or port is unusable, return 1.
    """
    raise_open_files_limit()  # every client, request and file needs a descriptor
    has_terminal = sys.stdin.isatty()  # it may close during start-up
    at_terminal = shell and has_terminal and sys.stdout.isatty()
    shell = shell and not _is_in_background()
    above_prompt = _create_prompt_sink() if at_terminal and shell else None
    no_shell = not (shell or at_terminal)
    started: list[Daemon] = []
    with ExitStack() as until_exit, ExitStack() as opened:
        stderr = opened.enter_context(queue_standard_error())
        try:
            router = _open_router(settings, above_prompt, no_shell=no_shell, at_terminal=at_terminal)
        except LogOpenError as error:
            opened.close()
            print_error(error)
            return 1
        log = _open_event_log(opened, router, settings, started)
        try:
            _warn(log, settings, {text: ConfigWarning(text) for text in warnings})
            daemons = build(log)
            first = daemons[0]
            _start_daemons(opened, daemons, started, until_eof=until_eof)
            router.may_rotate_shared = True
            first_log = log.bind(str(first.address))
            settings = _open_features(first, settings, first_log, router, open_site, until_eof=until_eof)
        except _START_ERRORS as error:
            _abort_start(error, settings, log, router, started, opened, shell=not no_shell)
            return 1
        # The nodes shut down first, so that the servers can answer "it is stopping" until the end.
        opened.callback(_shut_down, started)
        gc.freeze()  # later collections skip the objects created at start-up
        gc.set_threshold(10_000, 1, 60)  # a larger middle generation would pause a busy node
        _warn_about_overrides(first, log)
        _warn_about_security(first, settings, log, file)
        sink_status = _start_log_shipping(first, log, router)
        until_exit.enter_context(limit_disk_waits())
        _install_signal_handlers(
            daemons, router, on_stop_signal, has_terminal=has_terminal, is_embedded=is_embedded
        )
        if above_prompt is not None:
            stderr.drain()  # warnings come before the banner
            _run_prompt(first, banner(first, settings), settings, above_prompt, sink_status, narrate)
        else:
            if at_terminal:
                _print_attach_hint(opened, first, banner(first, settings)[0])
            _run_until_stopped(first, first_log, shell=shell, until_eof=until_eof, is_embedded=is_embedded)
    return max(daemon.exit_status for daemon in daemons)


def _create_prompt_sink() -> PromptLogSink:
    from gossip.features.shell.local import PromptLogSink

    return PromptLogSink()


def _open_router(
    settings: Settings, above_prompt: PromptLogSink | None, *, no_shell: bool, at_terminal: bool
) -> LogRouter:
    """Open the log's destinations, without rotating shared files yet. Logs and raises LogOpenError."""
    with logging_early_failure(settings, shell=not no_shell):
        router = open_log_router(
            settings,
            no_shell=no_shell,
            at_terminal=at_terminal,
            above_prompt=above_prompt,
            lock_wait_s=_choose_spool_wait_s(settings),
        )
    router.may_rotate_shared = False  # only the port shows that this is no second copy of a running node
    return router


def _choose_spool_wait_s(settings: Settings) -> float:
    """Return how long to wait for a locked spool. A node that stops frees its port first, and then ships."""
    if needs_spool(settings.log.sinks):
        with suppress(OSError):
            try_binding(*parse_listen_address(settings.node.listen))
            return settings.node.shutdown_s
    return 0.0


def _open_event_log(
    opened: ExitStack, router: LogRouter, settings: Settings, started: Sequence[Daemon]
) -> EventLog:
    """Return a log that writes to `router`. Both are closed with `opened`, after the `started` nodes."""

    def close_router() -> None:
        ship_by = started[0].shutdown_deadline if started else None
        router.close(CLOSE_S, CONFIRM_LAST_S, ship_by)

    opened.callback(close_router)
    log = create_event_log(router, settings.log, has_destination=router.has_destination)
    opened.callback(log.close)
    return log


def _open_features(
    daemon: Daemon,
    settings: Settings,
    log: NodeLog,
    router: LogRouter,
    open_site: Callable[[], WebSite] | None,
    *,
    until_eof: bool,
) -> Settings:
    """Open the features that a process has only once. Return the settings with the actual HTTP address."""
    wiring.open_programs(daemon, settings)
    if http := wiring.open_http(daemon, settings, log, router, open_site):
        settings = with_values(settings, [("http.listen", http.address)])
    wiring.load_feature_code(daemon, settings)
    wiring.open_dns(daemon, settings, log)
    wiring.open_control_socket(daemon, settings, log, is_required=until_eof)
    wiring.open_systemd_notifier(daemon, log)
    return settings


def _abort_start(
    error: Exception,
    settings: Settings,
    log: EventLog,
    router: LogRouter,
    started: Sequence[Daemon],
    opened: ExitStack,
    *,
    shell: bool,
) -> None:
    """Log `error`, stop what has been started, and print it. Raise those that the command line reports."""
    from gossip.process.failed_start import log_failure, send_to_collectors

    lines = log_failure(error, settings, log, router, shell=shell)
    for daemon in started:  # `node_stopped` reports the exit status
        daemon.supervisor.exit_status = 1
    opened.close()
    send_to_collectors(settings, lines)
    if not isinstance(error, SnapshotStoreError | StartError):
        raise error
    print_error(error)  # no node runs any more, so this may wait for the terminal


def _warn(log: EventLog, settings: Settings, warnings: Mapping[str, Event | None]) -> None:
    """Log each start-up warning's event, and print its text unless that would end up among log lines.

    Docker and the journal merge both standard streams, and their readers expect only events.
    """
    has_default_log = not (settings.log.file or settings.log.sinks)  # a standard stream, except at a prompt
    is_among_log_lines = logs_to_stdio(settings.log) or (has_default_log and not _is_at_terminal())
    may_drop_warnings = "error" in parse_log_levels(settings.log.level, settings.log.levels).values()
    for text, event in warnings.items():
        if event is not None:
            log.bind(settings.node.advertise or settings.node.listen).emit(event)
        if may_drop_warnings or not is_among_log_lines:
            print_error(f"warning: {text}", "warning")


def _is_at_terminal() -> bool:
    """Return whether a person reads standard error, or uses the shell so that there is no default log."""
    return sys.stderr.isatty() or (sys.stdin.isatty() and sys.stdout.isatty())


def _print_attach_hint(opened: ExitStack, first: Daemon, headline: str) -> None:
    """Print how to reach the shell of a node that was started in the background. Never blocks."""
    queued = QueuedStream(sys.stdout, CLOSE_S)
    opened.callback(queued.stop)
    print_lines_to(queued, [headline, f"open its shell with:  {program_command()} attach {first.address}"])


def _start_log_shipping(first: Daemon, log: EventLog, router: LogRouter) -> SinkStatus:
    """Start shipping events to the log sinks, and return the object that tracks which of them fail."""

    def print_unless_logged(line: str) -> None:
        if not logs_to_stdio(first.config.current.log):
            print_error(line, "warning")

    sink_status = SinkStatus(log.bind(str(first.address)), print_unless_logged)
    first.failing_sinks = sink_status.failing
    first.register(Feature(problems=LogLossWatch(router).list_problems))
    follow_settings(first.config, log, router, sink_status.forget)
    router.start_shipping(sink_status.emit, find_loss_record(first.config.current))
    return sink_status


def _warn_about_overrides(first: Daemon, log: EventLog) -> None:
    """Warn about each given value that the node ignores, because its snapshot has one from the shell."""
    settings = first.config.current
    for key, override in first.config.list_overrides().items():
        is_saved = key == "node.state" or key.startswith("tags.")
        if is_saved and (source := first.config.describe_source(key)):
            given = get_setting_value(settings, key)
            undo = f"state {given}" if key == "node.state" else f"tags {key.removeprefix('tags.')}={given}"
            text = printable(
                f"{key} is {format_setting(override.value)}, saved by {override.source}, which overrules "
                f"{format_setting(given)} from {source}; `{undo}` restores that value"
            )
            _warn(log, settings, {text: ConfigWarning(text)})


def _warn_about_security(first: Daemon, settings: Settings, log: EventLog, file: ConfigPaths) -> None:
    """Warn about world-readable keys, a cluster that anybody can join, and an out-of-date certificate.

    The check for readable keys is repeated at each reload.
    """
    exposed = [*find_exposed_keys(settings, file)]
    warnings: dict[str, Event | None] = {str(describe_exposed_key(key)): key for key in exposed}
    if is_open_to_all(settings):
        open_node = describe_open_node(settings, is_program=first.program is not None)
        warnings[str(open_node)] = OpenToAll(first.address, open_node.remedy)
    if problem := first.certificate_problem():
        warnings[problem] = None  # the TLS policy has already logged it
    _warn(log, settings, warnings)

    def check_keys(update: SettingsUpdate) -> None:
        exposed[:] = find_exposed_keys(update.settings, file)
        for key in exposed:
            log.bind(str(first.address)).emit(key)

    first.register(
        Feature(
            on_reload=Participant(switch=check_keys),
            problems=lambda: find_security_problems(first.config.current, exposed),
        )
    )


def _start_daemons(
    opened: ExitStack, daemons: Sequence[Daemon], started: list[Daemon], *, until_eof: bool
) -> None:
    """Start the nodes in order, and link them so that the first stops when any other does.

    Each started node is appended to `started`, and is shut down with `opened`, even after a StartError.
    """
    opened.enter_context(running_node())
    opened.enter_context(daemons[0].supervisor.reporting_crashes())
    opened.callback(limit_grace_periods, math.inf)
    opened.callback(_shut_down, started)  # in case a later step fails
    for daemon in daemons:
        opened.callback(daemon.features.close)
        wiring.open_checks(daemon, daemon.config.current, belongs_to_program=until_eof)
        wiring.open_problem_announcer(daemon, daemon.config.current)
    for daemon in daemons:
        try:
            daemon.start()
        except OSError as error:
            raise listen_error("node.listen", daemon.config.current.node.listen, error) from None
        started.append(daemon)
        if daemon is not daemons[0]:
            daemon.stopping.rawlink(lambda _: daemons[0].stop())


def _shut_down(daemons: Sequence[Daemon]) -> None:
    """Shut all nodes down concurrently, and wait for them. Nodes that are already down are unaffected."""
    for daemon in daemons:
        daemon.stop()
    if daemons and daemons[0].shutdown_deadline is None:
        # Hooks, checks and alert programs must be gone in time for the last events to be shipped.
        limit_grace_periods(time.monotonic() + daemons[0].config.current.node.shutdown_s * 0.75)
    gevent.joinall([gevent.spawn(daemon.shut_down) for daemon in daemons], raise_error=True)


# The main greenlet: run the shell, or wait for a signal.


def _run_prompt(
    first: Daemon,
    banner: Sequence[str],
    settings: Settings,
    log: PromptLogSink,
    sink_status: SinkStatus,
    narrate: Callable[[PrintLine], None] | None,
) -> None:
    """Run the interactive shell until the user exits or the node stops, with notices above the prompt.

    `log` is the sink for log lines that go to this terminal. While none do, sink failures are shown instead.
    """
    # These imports cost 100 ms and 7 MiB, which a node without a terminal avoids.
    from gossip.features.shell.local import LocalShell
    from gossip.features.shell.prompt import Prompt

    prompt = Prompt(LocalShell(first), settings.shell)
    log.attach(prompt.notify)

    def show_sink_status(line: str) -> None:
        if find_terminal_levels(first.config.current.log) <= {"error"}:
            prompt.notify(line)

    sink_status.print_line = show_sink_status

    def show_notice(event: Event) -> None:
        if line := overview.notice_for_event(first, event):
            prompt.notify(line)

    first.register(Feature(on_event=show_notice))
    if narrate is not None:
        narrate(prompt.notify)
    first.stopping.rawlink(lambda _: prompt.close())
    prompt.run(banner)


def _run_until_stopped(
    first: Daemon, log: NodeLog, *, shell: bool, until_eof: bool, is_embedded: bool
) -> None:
    """Block until the node stops or SIGINT arrives. With `shell`, run commands from stdin meanwhile."""
    # A script's `&` starts this process with SIGINT ignored. Keep it so: Ctrl-C is for the foreground job.
    handles_sigint = not is_embedded and signal.getsignal(signal.SIGINT) is not signal.SIG_IGN
    interrupted = (
        gevent.signal_handler(signal.SIGINT, _obey_signal, first, "stop") if handles_sigint else None
    )
    try:
        if shell:
            gevent.spawn(_run_stdin_commands, first)
        if until_eof:
            from gossip.process.parent import crash_at_eof, follow_program

            gevent.spawn(follow_program if is_embedded else crash_at_eof, first, log)
        first.stopping.wait()
    finally:
        if interrupted is not None:
            interrupted.cancel()  # a second Ctrl-C ends the process at once


def _run_stdin_commands(first: Daemon) -> None:
    """Run commands from stdin until it ends. The node keeps running afterwards unless stdin is a terminal."""
    from gossip.features.shell.piped import run_piped_commands  # a service has no use for it

    run_piped_commands(first, sys.stdin, sys.stdout)
    if sys.stdin.isatty():  # Ctrl-D at a terminal stops the node, even if stdout is redirected
        run_audited(first, "quit", identify_own_user("stdin"))


# Signals and job control.


def _install_signal_handlers(
    daemons: Sequence[Daemon],
    router: LogRouter,
    on_stop_signal: Callable[[], None],
    *,
    has_terminal: bool,
    is_embedded: bool,
) -> None:
    """Stop on SIGTERM, unless the node is embedded. On SIGHUP, reload, or stop if the terminal has gone.

    SIGUSR1 reopens the log files. The handlers stay until the process ends, so that a second signal cannot
    interrupt the shutdown.
    """

    def stop() -> None:
        on_stop_signal()
        _obey_signal(daemons[0], "stop")

    def reload() -> None:
        for daemon in daemons:
            gevent.spawn(_obey_signal, daemon, "reload")

    if not is_embedded:
        gevent.signal_handler(signal.SIGTERM, stop)
    is_under_nohup = signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
    terminal = sys.stdin.fileno() if has_terminal and not is_under_nohup else None
    gevent.signal_handler(signal.SIGHUP, HangupHandler(terminal, reload=reload, stop=stop).handle_signal)
    gevent.signal_handler(signal.SIGUSR1, router.reopen)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGHUP, signal.SIGUSR1})  # `gossipd.py` blocked them


def _obey_signal(daemon: Daemon, command: str) -> None:
    """Run the command that a signal stands for, unless the node is stopping. Python hides the sender."""
    if not daemon.stopping.is_set():
        run_audited(daemon, command, Caller("signal"))


def _is_in_background() -> bool:
    """Return whether this is a job started with `&`: the terminal would stop it if it read a command."""
    with suppress(OSError):  # stdin is not the controlling terminal, so job control does not apply
        return sys.stdin.isatty() and os.tcgetpgrp(sys.stdin.fileno()) != os.getpgrp()
    return False

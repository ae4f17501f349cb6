"""One process: its log, nodes, servers, shell and signals, from the start until the first node stops."""

from __future__ import annotations

import gc
import os
import signal
import sys
import traceback
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any

import gevent
from gevent import Greenlet
from gevent.socket import wait_read

from gossip.agent import banner as banner_module
from gossip.agent import services, start_error
from gossip.agent.check_config import (
    SECURE_CLUSTER_HINT,
    describe_exposed_key,
    find_exposed_keys,
    is_open_to_all,
)
from gossip.agent.daemon import Daemon
from gossip.agent.sink_status import SinkStatus, logs_to_stdio
from gossip.agent.snapshot_store import SnapshotStoreError
from gossip.agent.start_error import StartError
from gossip.commands import overview
from gossip.config.loader import SettingsLoader, with_values
from gossip.core.events import Event
from gossip.core.settings import Settings
from gossip.log.daemon_events import HubError, OpenToAll, ParentProgramExited
from gossip.log.logger import EventLog, NodeLog, create_event_log
from gossip.log.router import LogRouter, is_on_terminal, open_log_router
from gossip.log.writer import LogOpenError
from gossip.shell.local import LocalShell, PromptLogSink
from gossip.shell.piped import run_piped_commands
from gossip.util.exhaustion import exhausted_resource
from gossip.util.program import adapt_references, program_command
from gossip.util.system import open_files_limit, raise_open_files_limit
from gossip.util.terminal import print_error, print_lines

if TYPE_CHECKING:
    from gossip.web.site import WebSite

_LOG_CLOSE_S = 1.0
PrintLine = Callable[[str], None]


def run_node(
    settings: Settings, reread: SettingsLoader, file: str | None, *, shell: bool, until_eof: bool = False
) -> int:
    """Run one node until it stops, and return the exit status; `file` is where its settings are from."""

    def build(log: EventLog) -> Sequence[Daemon]:
        node_log = log.bind(settings.node.advertise or settings.node.listen)
        return [Daemon(settings, node_log, reread=reread)]

    return run_daemons(
        settings, build, banner_module.startup_banner, file=file, shell=shell, until_eof=until_eof
    )


def run_daemons(
    settings: Settings,
    build: Callable[[EventLog], Sequence[Daemon]],
    banner: Callable[[Daemon, Settings], Sequence[str]],
    *,
    shell: bool,
    until_eof: bool = False,
    file: str | None = None,
    narrate: Callable[[PrintLine], None] | None = None,
    open_site: Callable[[], WebSite] | None = None,
) -> int:
    """Run the nodes that `build` returns until the first one stops, and return the exit status.

    The shell is the first node's; with `until_eof`, that dies when standard input ends. `narrate` gets what
    shows a line above the prompt. `open_site` makes another page than the first node's.
    """
    open_files = open_files_limit()
    raise_open_files_limit()  # every caller, pull and file needs a descriptor
    at_terminal = shell and sys.stdin.isatty() and sys.stdout.isatty()
    shell = shell and not _is_in_background()
    has_prompt = at_terminal and shell
    is_log_shown = has_prompt and any(map(is_on_terminal, (settings.log.file, *settings.log.sinks)))
    above_prompt = PromptLogSink() if is_log_shown else None
    started: list[Daemon] = []
    with ExitStack() as opened:
        try:
            no_shell = not (shell or at_terminal)
            outlet = open_log_router(
                settings, no_shell=no_shell, at_terminal=at_terminal, above_prompt=above_prompt
            )
            if outlet is not None:
                opened.callback(outlet.close, _LOG_CLOSE_S)
            log = create_event_log(outlet, settings.log)
            opened.callback(log.close)
            daemons = build(log)
            opened.callback(_shut_down, started)  # if something below can't be opened
            _start_daemons(daemons, started)
            first, first_log = daemons[0], log.bind(str(daemons[0].address))
            first.config.subscribe(lambda changed: log.apply_settings(changed.log))
            opened.enter_context(first.servers)
            services.open_programs(first, settings, open_files)
            if http := services.open_http(first, settings, first_log, outlet, open_site):
                settings = with_values(settings, [("http.listen", http.address)])
            services.open_dns(first, settings, first_log)
            services.open_control_socket(first, settings, first_log, is_required=until_eof)
            services.open_systemd_notifier(first, first_log)
        except (LogOpenError, SnapshotStoreError, StartError) as error:
            print_error(error)
            for daemon in started:  # its last event tells the exit status
                daemon.exit_status = 1
            return 1
        # The nodes shut down first, so that the servers can answer "it is stopping" until the end.
        opened.callback(_shut_down, started)
        gc.freeze()  # leaves what the start has made out of every garbage collection from now on
        gc.set_threshold(10_000, 10, 10)
        report_hub_errors(first, first_log)
        _warn_about_security(first, settings, first_log, file)
        collectors = SinkStatus(first_log, (lambda _: None) if logs_to_stdio(settings.log) else print_error)
        first.failing_sinks = collectors.failing
        if outlet is not None:
            outlet.start_shipping(collectors.emit, first.report_crash)
        _install_signal_handlers(daemons, outlet)
        if has_prompt:
            _run_prompt(first, banner(first, settings), settings, above_prompt, collectors, narrate)
        else:
            if at_terminal:
                print_lines(
                    [banner(first, settings)[0], f"its shell:  {program_command()} attach {first.address}"]
                )
            _run_until_stopped(first, first_log, shell=shell, until_eof=until_eof)
    return max(daemon.exit_status for daemon in daemons)


def _warn_about_security(first: Daemon, settings: Settings, log: NodeLog, file: str | None) -> None:
    """Say what strangers can do: read a key, or join. Say, too, if members refuse this node."""
    own, found = first.address, dict[str, Event | None]()
    found |= {describe_exposed_key(key): key for key in find_exposed_keys(settings, file)}
    if is_open_to_all(settings):
        mend = adapt_references(SECURE_CLUSTER_HINT)
        found[f"anybody who can reach {own} can join this cluster; {mend}"] = OpenToAll(own, mend)
    if refused := first.certificate_problem():
        found[refused] = None  # the log has it
    for text, event in found.items():
        if event is not None:
            log.emit(event)
        if not logs_to_stdio(settings.log):
            print_error(f"careful: {text}")
    first.config.read_along = partial(_read_along, first.config.read_along, log, file)


def _read_along(others: Callable[[Settings], Any], log: NodeLog, file: str | None, settings: Settings) -> Any:
    """Do what a reload does with other files, and tell of keys in them that anybody may read."""
    for key in find_exposed_keys(settings, file):
        log.emit(key)
    return others(settings)


def _start_daemons(daemons: Sequence[Daemon], started: list[Daemon]) -> None:
    """Start the nodes, which end together; `started` gets those that did, even if another can't."""
    for daemon in daemons:
        try:
            daemon.start()
        except OSError as error:
            raise start_error.listen_error("node.listen", daemon.config.current.node.listen, error) from None
        started.append(daemon)
        if daemon is not daemons[0]:
            daemon.stopping.rawlink(lambda _: daemons[0].stop())


def _shut_down(daemons: Sequence[Daemon]) -> None:
    """Shut all nodes down at the same time; does nothing if they are down already."""
    for daemon in daemons:
        daemon.stop()
    gevent.joinall([gevent.spawn(daemon.shut_down) for daemon in daemons], raise_error=True)


# The shell, or the wait for a signal.


def _run_prompt(
    first: Daemon,
    banner: Sequence[str],
    settings: Settings,
    log: PromptLogSink | None,
    collectors: SinkStatus,
    narrate: Callable[[PrintLine], None] | None,
) -> None:
    # 100 ms and 7 MiB, which a node without a terminal saves.
    from gossip.shell.prompt import Prompt

    prompt = Prompt(LocalShell(first), history_file=settings.shell.history, keys=settings.shell.keys)
    if log is not None:
        log.attach(prompt.notify)
    else:
        collectors.print_line = prompt.notify

    def tell(event: Event) -> None:
        if line := overview.notice_for_event(first, event):
            prompt.notify(line)

    first.watch(tell)
    if narrate is not None:
        narrate(prompt.notify)
    first.stopping.rawlink(lambda _: prompt.close())
    prompt.run(banner)


def _run_until_stopped(first: Daemon, log: NodeLog, *, shell: bool, until_eof: bool) -> None:
    # A script's `&` has SIGINT ignored: then a Ctrl-C is for the script's other programs.
    is_ours = signal.getsignal(signal.SIGINT) is not signal.SIG_IGN
    interrupted = gevent.signal_handler(signal.SIGINT, first.stop) if is_ours else None
    try:
        if shell:
            gevent.spawn(_run_lines, first).link_exception(first.report_crash)
        if until_eof:
            gevent.spawn(_die_at_eof, first, log).link_exception(first.report_crash)
        first.stopping.wait()
    finally:
        if interrupted is not None:
            interrupted.cancel()  # a second Ctrl-C ends the process at once


def _die_at_eof(first: Daemon, log: NodeLog) -> None:
    """Wait for the end of standard input: the system closes it however a program ends."""
    with suppress(OSError):
        wait_read(0)
        while os.read(0, 4096):
            wait_read(0)
    if not first.stopping.is_set():
        log.emit(ParentProgramExited())
        first.crash()


def _run_lines(first: Daemon) -> None:
    run_piped_commands(first, sys.stdin, sys.stdout)
    if sys.stdin.isatty():  # Ctrl-D there stops the node, even if its output goes elsewhere
        first.stop()


# Signals, standard streams and errors of the event loop.


def _install_signal_handlers(daemons: Sequence[Daemon], outlet: LogRouter | None) -> None:
    """Stop on SIGTERM. On SIGHUP, stop if it means that the terminal is gone; otherwise reload.

    The handlers stay until the process ends, so that a second signal can't cut the stop short.
    """

    def reload() -> None:
        if outlet is not None:
            outlet.reopen()  # somebody may have moved the log files
        for daemon in daemons:
            if not daemon.stopping.is_set():
                gevent.spawn(daemon.config.reload).link_exception(daemon.report_crash)

    gevent.signal_handler(signal.SIGTERM, daemons[0].stop)
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # `nohup` ignores it, and that stays so
        gevent.signal_handler(signal.SIGHUP, daemons[0].stop if sys.stdin.isatty() else reload)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGHUP})  # `gossipd.py` has held it back until now


def _is_in_background() -> bool:
    """Return whether this is a job started with `&`: the terminal would stop it if it read a command."""
    with suppress(OSError):  # this process doesn't belong to the terminal, so nothing stops it
        return sys.stdin.isatty() and os.tcgetpgrp(sys.stdin.fileno()) != os.getpgrp()
    return False


def report_hub_errors(first: Daemon, log: NodeLog) -> None:
    """Log errors of gevent's event loop instead of printing them. Greenlets report their own."""

    def report(
        context: object, kind: type[BaseException], error: BaseException, trace: TracebackType | None
    ) -> None:
        if isinstance(context, Greenlet):
            return
        if missing := exhausted_resource(error):
            first.report_exhaustion(missing)
            return
        text = "".join(traceback.format_exception(kind, error, trace))
        first.exit_status = 1
        log.emit(HubError(str(context), text))

    gevent.get_hub().print_exception = report

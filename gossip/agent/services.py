"""What serves a node to others: HTTP, DNS, the control socket, the user's programs, the service manager."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import gevent

from gossip.agent.banner import join_command
from gossip.agent.daemon import Daemon
from gossip.agent.start_error import StartError, listen_error
from gossip.control import sockets
from gossip.control.protocol import QueryReply
from gossip.control.server import ControlServer
from gossip.core.events import Event, MemberUnhealthy
from gossip.core.settings import Settings
from gossip.core.user_messages import describe_size_error
from gossip.core.views.models import filter_former_members
from gossip.core.wire.address import Address, is_in_networks
from gossip.log import daemon_events
from gossip.log.logger import NodeLog
from gossip.log.router import LogRouter
from gossip.monitoring.systemd import SystemdNotifier, pop_service_manager
from gossip.net.queries import MAX_ANSWER_BYTES, QueryError
from gossip.util.program import default_program_command

if TYPE_CHECKING:
    from gossip.discovery.dns import DnsServer
    from gossip.monitoring.http_pages import HttpResponse
    from gossip.monitoring.http_server import HttpServer
    from gossip.web.site import WebSite


def open_http(
    first: Daemon,
    settings: Settings,
    log: NodeLog,
    outlet: LogRouter | None = None,
    open_site: Callable[[], WebSite] | None = None,
) -> HttpServer | None:
    """Serve a node's metrics, health and members at `http.listen`, or return None if that is empty."""
    if not settings.http.listen:
        return None
    # These imports take 90 ms and 6 MiB, so a node without HTTP does without them.
    from gossip.monitoring.cross_site import reject_cross_site
    from gossip.monitoring.http_pages import HttpEndpoints
    from gossip.monitoring.http_server import HttpServer
    from gossip.monitoring.metrics import EventMetrics, StateMetrics, build_registry
    from gossip.web.site import WebSite

    health, counters = first.health, EventMetrics()
    is_watched = pop_service_manager(dict(os.environ), os.getpid()) is not None  # then that beats
    sources = StateMetrics(
        first,
        settings=lambda: first.config.current,
        is_ready=lambda: health.why_not_ready() is None,
        lines_dropped=lambda: 0 if outlet is None else outlet.dropped,
        shipping=lambda: () if outlet is None else outlet.shipper_views(),
        certificate_expiry=lambda: None if first.tls is None else first.tls.certificate_expiry(),
    )
    site = cache(
        open_site
        or partial(
            WebSite, [first], invitation=join_command(default_program_command(), first.address, settings)
        )
    )
    pages = HttpEndpoints(first, health, build_registry(counters, sources), counters.http_responses.add)

    def for_browsers(environ: Mapping[str, Any]) -> HttpResponse | None:
        """Answer a browser, and leave other callers to the plain pages."""
        path, accept = environ["PATH_INFO"], environ.get("HTTP_ACCEPT", "")
        page = reject_cross_site(environ, first.config.current.http.names)
        if page is None and (path.startswith("/page/") or (path == "/" and "text/html" in accept)):
            page = site().answer(environ)
        if page is not None:
            counters.http_responses.add(page.status[:3])
        return page

    try:
        server = HttpServer(pages.respond, settings.http, first.report_crash, for_browsers)
    except OSError as error:
        raise listen_error("http.listen", settings.http.listen, error) from None
    first.watch(counters.handle_event)

    def on_beat(late_s: float) -> None:
        if not is_watched:
            health.tick()
        counters.loop_lag.observe(late_s)

    server.start(on_beat)
    first.servers.callback(server.close)
    log.emit(daemon_events.HttpOpened(server.address))
    return server


def open_dns(first: Daemon, settings: Settings, log: NodeLog) -> DnsServer | None:
    """Serve a node's members over DNS at `dns.listen`, or return None if that is empty."""
    if not settings.dns.listen:
        return None
    from gossip.discovery.dns import DnsServer, DnsZone

    zone = DnsZone(settings.dns.domain, first, first.health.why_not_discoverable)
    try:
        server = DnsServer(zone, settings.dns, first.report_crash)
    except OSError as error:
        raise listen_error("dns.listen", settings.dns.listen, error) from None
    server.start()
    first.servers.callback(server.close)
    log.emit(daemon_events.DnsOpened(settings.dns.listen, settings.dns.domain))
    return server


def open_control_socket(first: Daemon, settings: Settings, log: NodeLog, *, is_required: bool) -> None:
    """Serve a node's control socket, if it has one.

    A path that can't be used raises StartError if the user chose it, or a program needs it; otherwise it is
    only logged.
    """
    chosen = settings.control.socket
    if not chosen:
        return
    try:
        if chosen == "auto":
            sock, path = sockets.listen_for(first.address)
        else:
            path = Path(os.path.expanduser(chosen))
            sock = sockets.listen_at(path, is_default=False)
    except sockets.SocketError as error:
        if is_required or chosen != "auto":
            raise StartError(f"control.socket: {error}") from None
        log.emit(daemon_events.ControlUnavailable(str(error)))
        return
    control = ControlServer(
        sock, path, first, first.config.live, first.report_crash, first.health.why_incomplete
    )
    control.start()
    first.servers.callback(control.close)
    let_programs_answer(first, control)
    log.emit(daemon_events.ControlOpened(str(path)))
    first.watch(control.publish)
    first.stopping.rawlink(lambda _: control.begin_stop())


def open_programs(first: Daemon, settings: Settings, open_files: int) -> None:
    """Open what may run the user's programs: hooks, checks of this machine, and messages to people.

    Checks and messages begin once there are some in the settings. A program may open as many files as this
    process might when it was started.
    """
    if settings.hooks.run:
        from gossip.discovery.hooks import Hooks

        members, gone = first.members(), filter_former_members(first.blacklist())
        own = (first.config.live, first.address)
        hooks = Hooks(
            *own,
            first.member,
            members,
            first.tell,
            first.report_crash,
            first.report_exhaustion,
            gone,
            open_files,
        )
        first.servers.callback(hooks.close)
        first.watch(hooks.handle_event)
        first.answer_question = hooks.answer_query
    parts = {"checks": _open_checks, "notify": _open_notifier}
    following: list[Callable[[Settings], None]] = []

    def use(changed: Settings) -> None:
        wanted = {"checks": changed.checks, "notify": changed.notify.urls}
        for part in [name for name in parts if wanted[name]]:
            following.append(parts.pop(part)(first, open_files))
        for follow in following:
            follow(changed)

    use(settings)
    first.config.subscribe(use)
    if os.getpid() == 1:  # in a container: hooks, health checks and `docker exec` leave processes behind
        from gossip.util.child_process import reap_orphans

        reap_orphans()


def _open_checks(first: Daemon, open_files: int) -> Callable[[Settings], None]:
    from gossip.health.checks import HealthChecker

    checks = HealthChecker(first.set_check_result, first.report_exhaustion, first.report_crash, open_files)

    def hurry(event: Event) -> None:
        if isinstance(event, MemberUnhealthy) and event.member != first.address:
            checks.expedite(event.failing)

    first.servers.callback(checks.close)
    first.watch(hurry)
    first.run_health_checks = checks.run_all
    return lambda settings: checks.configure(settings.checks, settings.health)


def _open_notifier(first: Daemon, open_files: int) -> Callable[[Settings], None]:
    from gossip.alerts.notifier import Notifier

    notifier = Notifier(first, first.report_crash, open_files, first.reported())
    first.servers.callback(notifier.close)
    first.reported, first.finish_messages = notifier.snapshot, notifier.finish
    first.watch(notifier.handle_event)
    return lambda settings: notifier.configure(settings.notify.urls)


def open_systemd_notifier(first: Daemon, log: NodeLog) -> None:
    """Report a node's state to the service manager, if the environment names one."""
    if manager := pop_service_manager(os.environ, os.getpid()):
        service = SystemdNotifier(first, first.health, manager, log)
        first.config.reloading = service.reloading
        service.start().link_exception(first.report_crash)
        first.servers.callback(service.close)


def let_programs_answer(node: Daemon, control: ControlServer) -> None:
    """Ask programs on the node's control socket first, and hooks only if none of them answers this."""
    ask_hooks = node.answer_question

    def answer(sender: Address, name: str, text: str) -> bytes:
        if not control.handles_query(name):
            return ask_hooks(sender, name, text)
        if sender != node.address and not is_in_networks(sender.host, node.config.current.hooks.accept_from):
            raise QueryError(f"it accepts nothing from {sender}")
        replies, problems = control.forward_query(str(sender), name, text), list[str]()
        try:
            with gevent.iwait(replies) as ended:
                for each in ended:
                    reply: QueryReply = each.get()
                    said = reply.text.encode("utf-8", "replace")
                    problem = reply.problem or describe_size_error("its answer", said, MAX_ANSWER_BYTES)
                    if not problem:
                        return said
                    problems.append(problem)
        finally:
            for each in replies:
                each.set(QueryReply(0, problem="nobody waits for it any more"))
        raise QueryError(problems[0])

    node.answer_question = answer

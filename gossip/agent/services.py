"""What serves a node to others: HTTP, DNS, the control socket, the user's programs, the service manager."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import gevent

from gossip.agent.banner import invitation
from gossip.agent.daemon import Daemon
from gossip.agent.start_error import StartError, not_listening
from gossip.control import sockets
from gossip.control.protocol import Reply
from gossip.control.server import ControlServer
from gossip.core.events import Event, MemberIll
from gossip.core.settings import Settings
from gossip.core.user_messages import too_long
from gossip.core.views.models import former
from gossip.core.wire.address import Address, is_within
from gossip.log import daemon_events
from gossip.log.logger import NodeLog
from gossip.log.router import Outlet
from gossip.monitoring.systemd import Service, manager_of
from gossip.net.queries import ANSWER_BYTES, NoAnswer
from gossip.util.program import usual_command

if TYPE_CHECKING:
    from gossip.discovery.dns import DnsServer
    from gossip.monitoring.http_pages import Page
    from gossip.monitoring.http_server import HttpServer
    from gossip.web.site import Site


def open_http(
    first: Daemon,
    settings: Settings,
    log: NodeLog,
    outlet: Outlet | None = None,
    open_site: Callable[[], Site] | None = None,
) -> HttpServer | None:
    """Serve a node's metrics, health and members at `http.listen`, or return None if that is empty."""
    if not settings.http.listen:
        return None
    # These imports take 90 ms and 6 MiB, so a node without HTTP does without them.
    from gossip.monitoring.cross_site import refusal
    from gossip.monitoring.http_pages import Pages
    from gossip.monitoring.http_server import HttpServer
    from gossip.monitoring.metrics import Counters, Sources, registry_of
    from gossip.web.site import Site

    health, counters = first.health, Counters()
    is_watched = manager_of(dict(os.environ), os.getpid()) is not None  # then that beats
    sources = Sources(
        first,
        settings=lambda: first.tuning.now,
        is_ready=lambda: health.why_not_ready() is None,
        lines_dropped=lambda: 0 if outlet is None else outlet.dropped,
        shipping=lambda: () if outlet is None else outlet.shippers(),
        certificate_until=lambda: None if first.tls is None else first.tls.certificate_until(),
    )
    site = cache(
        open_site or partial(Site, [first], invitation=invitation(usual_command(), first.address, settings))
    )
    pages = Pages(first, health, registry_of(counters, sources), counters.answers.add)

    def for_browsers(environ: Mapping[str, Any]) -> Page | None:
        """Answer a browser, and leave other callers to the plain pages."""
        path, accept = environ["PATH_INFO"], environ.get("HTTP_ACCEPT", "")
        page = refusal(environ, first.tuning.now.http.names)
        if page is None and (path.startswith("/page/") or (path == "/" and "text/html" in accept)):
            page = site().answer(environ)
        if page is not None:
            counters.answers.add(page.status[:3])
        return page

    try:
        server = HttpServer(pages.answer, settings.http, first.crashed, for_browsers)
    except OSError as error:
        raise not_listening("http.listen", settings.http.listen, error) from None
    first.watch(counters.take)

    def on_beat(late_s: float) -> None:
        if not is_watched:
            health.beat()
        counters.loop_lag.observe(late_s)

    server.start(on_beat)
    first.servers.callback(server.close)
    log.emit(daemon_events.HttpOpened(server.address))
    return server


def open_dns(first: Daemon, settings: Settings, log: NodeLog) -> DnsServer | None:
    """Serve a node's members over DNS at `dns.listen`, or return None if that is empty."""
    if not settings.dns.listen:
        return None
    from gossip.discovery.dns import DnsServer, Zone

    zone = Zone(settings.dns.domain, first, first.health.why_untold)
    try:
        server = DnsServer(zone, settings.dns, first.crashed)
    except OSError as error:
        raise not_listening("dns.listen", settings.dns.listen, error) from None
    server.start()
    first.servers.callback(server.close)
    log.emit(daemon_events.DnsOpened(settings.dns.listen, settings.dns.domain))
    return server


def open_control(first: Daemon, settings: Settings, log: NodeLog, *, is_needed: bool) -> None:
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
        if is_needed or chosen != "auto":
            raise StartError(f"control.socket: {error}") from None
        log.emit(daemon_events.ControlUnavailable(str(error)))
        return
    control = ControlServer(sock, path, first, first.tuning.live, first.crashed, first.health.why_incomplete)
    control.start()
    first.servers.callback(control.close)
    let_programs_answer(first, control)
    log.emit(daemon_events.ControlOpened(str(path)))
    first.watch(control.tell)
    first.stopping.rawlink(lambda _: control.begin_stop())


def open_programs(first: Daemon, settings: Settings, open_files: int) -> None:
    """Open what may run the user's programs: hooks, checks of this machine, and messages to people.

    Checks and messages begin once there are some in the settings. A program may open as many files as this
    process might when it was started.
    """
    if settings.hooks.run:
        from gossip.discovery.hooks import Hooks

        members, gone = first.members(), former(first.blacklist())
        own = (first.tuning.live, first.address)
        hooks = Hooks(*own, first.member, members, first.tell, first.crashed, first.lacks, gone, open_files)
        first.servers.callback(hooks.close)
        first.watch(hooks.take)
        first.answer_question = hooks.answer
    parts = {"checks": _open_checks, "notify": _open_notifier}
    following: list[Callable[[Settings], None]] = []

    def use(changed: Settings) -> None:
        wanted = {"checks": changed.checks, "notify": changed.notify.urls}
        for part in [name for name in parts if wanted[name]]:
            following.append(parts.pop(part)(first, open_files))
        for follow in following:
            follow(changed)

    use(settings)
    first.tuning.follow(use)
    if os.getpid() == 1:  # in a container: hooks, health checks and `docker exec` leave processes behind
        from gossip.util.child_process import reap_orphans

        reap_orphans()


def _open_checks(first: Daemon, open_files: int) -> Callable[[Settings], None]:
    from gossip.health.checks import Checks

    checks = Checks(first.note_check, first.lacks, first.crashed, open_files)

    def hurry(event: Event) -> None:
        if isinstance(event, MemberIll) and event.member != first.address:
            checks.hurry(event.failing)

    first.servers.callback(checks.close)
    first.watch(hurry)
    first.try_checks = checks.try_all
    return lambda settings: checks.use(settings.checks, settings.health)


def _open_notifier(first: Daemon, open_files: int) -> Callable[[Settings], None]:
    from gossip.alerts.notifier import Notifier

    notifier = Notifier(first, first.crashed, open_files, first.reported())
    first.servers.callback(notifier.close)
    first.reported, first.finish_messages = notifier.to_keep, notifier.finish
    first.watch(notifier.take)
    return lambda settings: notifier.use(settings.notify.urls)


def open_service(first: Daemon, log: NodeLog) -> None:
    """Report a node's state to the service manager, if the environment names one."""
    if manager := manager_of(os.environ, os.getpid()):
        service = Service(first, first.health, manager, log)
        first.tuning.reloading = service.reloading
        service.start().link_exception(first.crashed)
        first.servers.callback(service.close)


def let_programs_answer(node: Daemon, control: ControlServer) -> None:
    """Ask programs on the node's control socket first, and hooks only if none of them answers this."""
    ask_hooks = node.answer_question

    def answer(sender: Address, name: str, text: str) -> bytes:
        if not control.answers(name):
            return ask_hooks(sender, name, text)
        if sender != node.address and not is_within(sender.host, node.tuning.now.hooks.accept_from):
            raise NoAnswer(f"it accepts nothing from {sender}")
        replies, problems = control.ask(str(sender), name, text), list[str]()
        try:
            with gevent.iwait(replies) as ended:
                for each in ended:
                    reply: Reply = each.get()
                    said = reply.text.encode("utf-8", "replace")
                    problem = reply.problem or too_long("its answer", said, ANSWER_BYTES)
                    if not problem:
                        return said
                    problems.append(problem)
        finally:
            for each in replies:
                each.set(Reply(0, problem="nobody waits for it any more"))
        raise NoAnswer(problems[0])

    node.answer_question = answer

"""`gossipd.py demo`: run a cluster of real nodes in one process, to experiment with.

Each node listens on its own port and joins the first node, which has the shell and the web UI. By default the
nodes pose as named hosts in racks, which the user can kill or partition, and the first node sends alerts.
Each host runs and checks a `DemoApplication`. The web servers among them form the service `shop`.

With `--liars`, the nodes have no names or racks, and the last ones attack. `LieMonitor` then reports above
the prompt how much of the honest nodes' state is true, and which liars were caught.
"""

from collections.abc import Callable, Sequence
from contextlib import closing
from functools import cached_property, partial
from itertools import count, cycle
from random import Random
from secrets import token_urlsafe

import gevent
from gevent.event import Event as Flag
from msgspec.structs import replace

from gossip.common.config.loader import ConfigError, ConfigSource, format_assignment, with_values
from gossip.common.util.program import program_command
from gossip.common.util.progress import ProgressLine
from gossip.core import events as ev
from gossip.core.adversary.attacks import STRATEGIES
from gossip.core.adversary.controller import find_unmet_requirement
from gossip.core.settings import Settings
from gossip.core.text import format_count
from gossip.core.wire.address import Address, AddressError, is_loopback
from gossip.features.web.site import WebSite
from gossip.lab.demo.application import DemoApplication
from gossip.lab.demo.controls import DemoControls
from gossip.lab.demo.lie_monitor import LieMonitor, report_lies_forever
from gossip.lab.demo.node import DemoNode
from gossip.lab.demo.site import DemoSite, register_demo_commands
from gossip.process.banner import join_command, web_ui_url
from gossip.process.run import PrintLine, logging_early_failure, run_daemons
from gossip.server.check_config import StartFaultsError, prepare_start
from gossip.server.daemon import Daemon
from gossip.server.log.logger import EventLog
from gossip.server.net.server import open_listening_socket, parse_listen_address
from gossip.server.start_error import listen_error

MAX_DEMO_NODES = 200
_WEB_HOST = "127.0.0.1"
_PORT_MAX = 65_535
_MAX_JOIN_ROUNDS = 20
_REPORT_EVERY_ROUNDS = 5
_RING_CHANGE_EVERY_S = 10.0
# Assigned to the nodes in a cycle.
_ROLES_AND_RACKS = (("lb", "a"), ("web", "b"), ("web", "c"), ("db", "b"), ("db", "c"))
_ALERT_RECEIVER = "exec:true"  # accepts every alert, which the web UI then shows


def run_demo(
    settings: Settings, reread: ConfigSource, nodes: int, liars: int, change_every_s: float | None
) -> int:
    """Run the cluster and the first node's shell until the user stops it, and return the exit status.

    The last `liars` nodes attack. Every `change_every_s` seconds (0: never) a node changes its state. With
    None, states change only while the ring view is open. Raise ConfigError if the addresses are unusable or
    the attack is not permitted.
    """
    refused = find_unmet_requirement(settings, settings.adversary.strategy) if liars else None
    if refused:
        raise ConfigError(f"demo --liars {liars}: expected {refused}")
    demo = _Demo(settings, reread, nodes, liars, change_every_s)
    with logging_early_failure(demo.node_settings[0], shell=True):
        warnings = prepare_start(demo.node_settings[0])
    return run_daemons(
        demo.node_settings[0],
        demo.build,
        demo.format_banner,
        shell=True,
        warnings=warnings,
        narrate=demo.narrate,
        open_site=demo.open_site,
    )


class _Demo:
    """The nodes of a demo, and the callbacks through which `run_daemons` builds and presents them."""

    def __init__(
        self, settings: Settings, reread: ConfigSource, nodes: int, liars: int, change_every_s: float | None
    ) -> None:
        self._settings = settings
        self._reread = reread
        self._nodes = nodes
        self._liars = liars
        self._change_every_s = change_every_s
        self._applications = _start_applications(settings.node.listen, nodes)
        self._free_ports = _choose_free_ports(settings, nodes)
        self.node_settings = self._derive_node_settings(settings)
        self._cluster: list[DemoNode] = []
        self._site: WebSite | None = None
        self._token = token_urlsafe(9)
        host = parse_listen_address(self.node_settings[0].http.listen)[0]
        self._allow_controls = is_loopback(host)  # a web UI that other hosts can reach is read-only

    @cached_property
    def _controls(self) -> DemoControls:
        return DemoControls(self._cluster)

    def _derive_node_settings(self, given: Settings) -> list[Settings]:
        node_settings = _build_node_settings(with_values(given, self._free_ports), self._nodes)
        if not self._liars:
            node_settings = _assign_names_and_tags(node_settings)
        return _add_shop(_assign_alert_receiver(node_settings), self._applications)

    def _reread_node_settings(self, index: int) -> Settings:
        return self._derive_node_settings(self._reread())[index]

    def _wants_changes(self) -> bool:
        return self._change_every_s is not None or (self._site is not None and self._site.is_ring_open)

    def build(self, log: EventLog) -> Sequence[Daemon]:
        """Create the nodes, start the demo's background tasks, and register its shell commands."""
        cluster = self._cluster
        starting = ProgressLine()
        for i, own in enumerate(self.node_settings):
            starting.draw(f"starting node {i + 1} of {self._nodes} …\r")  # the next output overwrites it
            reread_own = partial(self._reread_node_settings, i)
            node = DemoNode(own, log.bind(own.node.listen), reread=reread_own)
            node.application = self._applications[i]
            cluster.append(node)
        if self._change_every_s != 0 and self._nodes > 1:
            every_s = self._change_every_s or _RING_CHANGE_EVERY_S
            gevent.spawn(
                change_states_forever, cluster[0], cluster[1:], every_s, Random(), self._wants_changes
            )
        if self._liars:
            gevent.spawn(_start_liars, cluster, self._liars, self._settings)
        register_demo_commands(self._controls)
        return cluster

    def narrate(self, print_line: PrintLine) -> None:
        """If the demo has liars, start reporting periodically what their attack has achieved."""
        if self._liars:
            gossip = self._settings.gossip
            honest = self._cluster[: -self._liars]
            monitor = LieMonitor(honest, self._cluster[-self._liars :], hearsay=gossip.trust == "hearsay")
            gevent.spawn(report_lies_forever, monitor, print_line, _REPORT_EVERY_ROUNDS * gossip.interval_s)

    def format_banner(self, first: Daemon, own: Settings) -> Sequence[str]:
        """Return the lines that the demo prints at startup."""
        cluster = self._cluster
        key = f"#{self._token}" if self._allow_controls else ""
        ring = f"{web_ui_url(own)}{key}"
        table = f"{web_ui_url(own)}?machines{key}"
        lines = [f"web UI:  {ring if self._liars else table}"]
        if not self._liars and self._nodes > 1:
            where = "in the web UI or here" if self._allow_controls else "here"
            lines.append(f"kill a host {where}:  kill {cluster[1].display_name}")
        every_s = self._change_every_s
        changing = f"; every {every_s:g} s a random node changes state" if every_s else ""
        last = f" to {cluster[-1].address.port}" if self._nodes > 1 else ""
        lines.append(f"{format_count(self._nodes, 'node', 'nodes')} on {first.address}{last}{changing}")
        if self._liars:
            names = ", ".join(liar.node.listen for liar in self.node_settings[-self._liars :])
            strategy = self._settings.adversary.strategy
            lines.append(f"liars (attacking once the cluster has formed): {names}")
            lines.append(f"attack: {strategy}: {STRATEGIES[strategy].summary}")
        lines.append("first node's shell: try members, services, checks or help; Ctrl-D stops the demo")
        if not self._liars:
            lines.append(f"ring view (gossip and attacks):  {ring}")
        lines.append(f"from another terminal:  {program_command()} members")
        return lines

    def open_site(self) -> WebSite:
        """Return the demo's web UI, which has fault controls only if it listens on loopback."""
        invitation = join_command(program_command(), self._cluster[0].address, self.node_settings[0])
        if self._allow_controls:
            self._site = DemoSite(self._cluster, self._controls, self._token, invitation)
        else:
            self._site = WebSite(self._cluster, invitation)
        return self._site


def _start_applications(listen: str, nodes: int) -> list[DemoApplication]:
    """Start an application for each node, on the IP of `listen`. Raise StartFaultsError."""
    try:
        return [DemoApplication(parse_listen_address(listen)[0]) for _ in range(nodes)]
    except OSError as error:
        raise StartFaultsError(str(listen_error("node.listen", listen, error))) from None


def _choose_free_ports(settings: Settings, nodes: int) -> list[tuple[str, str]]:
    """Return (setting, value) pairs with free ports for the listen addresses left at their defaults."""
    chosen = []
    if settings.node.listen == Settings().node.listen:
        first = Address.parse(settings.node.listen)
        consecutive = 0
        for port in range(first.port, _PORT_MAX + 1):
            try:
                open_listening_socket(first.host, port, 1).close()
                consecutive += 1
            except OSError:
                consecutive = 0
            if consecutive == nodes:
                chosen.append(("node.listen", str(first._replace(port=port - nodes + 1))))
                break
    if not settings.http.listen:
        with closing(open_listening_socket(_WEB_HOST, 0, 1)) as sock:
            chosen.append(("http.listen", str(Address(*sock.getsockname()))))
    return chosen


def _build_node_settings(settings: Settings, nodes: int) -> list[Settings]:
    """Return each node's settings: consecutive ports and states, all joining the first node."""
    try:
        first = Address.parse(settings.node.listen)
        addresses = [str(Address.parse(str(first._replace(port=first.port + i)))) for i in range(nodes)]
    except AddressError as error:
        where = format_assignment("node.listen", settings.node.listen)
        needs = f"the demo needs an ip:port with {nodes - 1} more ports above it"
        raise ConfigError(f"{where}: {needs}: {error}") from None
    accept_from = settings.hooks.accept_from or (first.host,)  # so that the nodes honour `retire`
    settings = with_values(settings, [("hooks.accept_from", accept_from), ("adversary.on", False)])
    node_settings = []
    for i, address in enumerate(addresses):
        join = (addresses[0],) if i else ()
        node = replace(settings.node, listen=address, advertise="", state=(i + 1) % 10, join=join)
        node_settings.append(replace(settings, node=node))
    return node_settings


def _assign_names_and_tags(node_settings: Sequence[Settings]) -> list[Settings]:
    """Give each node a default name, role and rack."""
    of_role = {role: count(1) for role, _ in _ROLES_AND_RACKS}
    named: list[Settings] = []
    for own, (role, rack) in zip(node_settings, cycle(_ROLES_AND_RACKS), strict=False):
        node = replace(own.node, name=own.node.name or f"{role}-{next(of_role[role])}")
        named.append(replace(own, node=node, tags={"role": role, "rack": rack, **own.tags}))
    return named


def _assign_alert_receiver(node_settings: Sequence[Settings]) -> list[Settings]:
    """Let the first node send alerts, and no other."""
    first, *others = node_settings
    sender = with_values(first, [("notify.urls", first.notify.urls or (_ALERT_RECEIVER,))])
    return [sender, *(with_values(own, [("notify.urls", ())]) for own in others)]


def _add_shop(node_settings: Sequence[Settings], applications: Sequence[DemoApplication]) -> list[Settings]:
    """Add each application's port and health check, and the service: the web servers, or else all nodes."""
    has_web_servers = any(own.tags.get("role") == "web" for own in node_settings)
    shop = {"tags": {"role": "web"} if has_web_servers else {}, "port_tag": ("http",)}
    return [
        replace(
            own,
            tags={"http": str(application.address.port), **own.tags},
            checks={"app": f"http://{application.address}/health", **own.checks},
            services={"shop": shop, **own.services},
        )
        for own, application in zip(node_settings, applications, strict=True)
    ]


def _start_liars(daemons: Sequence[Daemon], liars: int, settings: Settings) -> None:
    """Start the attack on the last `liars` nodes once the cluster has formed, or after `_MAX_JOIN_ROUNDS`.

    A node that attacked from the start would never be admitted, and there would be nothing to see.
    """
    for _ in range(_MAX_JOIN_ROUNDS):
        gevent.sleep(settings.gossip.interval_s)
        if all(daemon.status().members == len(daemons) for daemon in daemons):
            break
    for daemon in daemons[-liars:]:
        daemon.set_adversary(settings.adversary.strategy)


def change_states_forever(
    first: Daemon,
    others: Sequence[Daemon],
    every_s: float,
    rng: Random,
    is_wanted: Callable[[], bool] = lambda: True,
) -> None:
    """Change the state of a random node of `others` every `every_s` seconds, if `is_wanted()` then.

    A change of `first`, the user's node, restarts the wait, so that the user can watch that change spread.
    """
    has_changed = Flag()
    first.watch(lambda event: has_changed.set() if isinstance(event, ev.OwnStateSet) else None)
    while True:
        if has_changed.wait(every_s):
            has_changed.clear()
        elif is_wanted():
            changing = rng.choice(others)
            changing.set_state((changing.status().own.state + rng.randint(1, 9)) % 10)

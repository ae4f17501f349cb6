"""`gossipd.py demo`: run a cluster of real nodes in one process, to experiment with.

Each node listens on its own port and joins the first node, which has the shell and the web UI. By default the
nodes pose as named hosts in racks, which the user can kill or partition, and the first node sends alerts.

With `--liars`, the nodes have no names and the last ones attack. `LieMonitor` then reports above the prompt
how much of the honest nodes' state is true, and which liars were caught.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing
from functools import cached_property, partial
from itertools import count, cycle
from random import Random
from secrets import token_urlsafe

import gevent
from gevent.event import Event as Flag
from msgspec.structs import replace

from gossip.agent import process
from gossip.agent.banner import join_command, web_ui_url
from gossip.agent.daemon import Daemon
from gossip.config.loader import ConfigError, SettingsLoader, with_values
from gossip.core import events as ev
from gossip.core.adversary.attacks import STRATEGIES
from gossip.core.adversary.controller import find_unmet_requirement
from gossip.core.settings import Settings
from gossip.core.text import format_count
from gossip.core.wire.address import Address, AddressError
from gossip.demo.controls import DemoControls
from gossip.demo.lie_monitor import LieMonitor, report_lies_forever
from gossip.demo.node import DemoNode
from gossip.log.logger import EventLog
from gossip.net.server import open_listening_socket, parse_listen_address
from gossip.util.program import program_command
from gossip.util.progress import ProgressLine
from gossip.web.demo_site import DemoSite, register_demo_commands
from gossip.web.site import WebSite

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
    settings: Settings, reread: SettingsLoader, nodes: int, liars: int, change_every_s: float | None
) -> int:
    """Run the cluster and the first node's shell until the user stops it, and return the exit status.

    The last `liars` nodes attack. Every `change_every_s` seconds (0: never) a node changes its state. With
    None, states change only while the ring view is open. Raise ConfigError if the addresses are unusable or
    the attack is not permitted.
    """
    demo = _Demo(settings, reread, nodes, liars, change_every_s)
    refused = find_unmet_requirement(settings, settings.adversary.strategy) if liars else None
    if refused:
        raise ConfigError(f"demo --liars {liars}: expected {refused}")
    return process.run_daemons(
        demo.node_settings[0],
        demo.build,
        demo.format_banner,
        shell=True,
        narrate=demo.narrate,
        open_site=demo.open_site,
    )

    cluster: list[DemoNode] = []
    site: WebSite | None = None
    controls = cache(partial(DemoControls, cluster))
    host = parse_listen_address(node_settings[0].http.listen)[0]
    token = token_urlsafe(9)
    allow_controls = Address(host, 1).is_loopback  # a web UI that other hosts can reach is read-only

class _Demo:
    """The nodes of a demo, and the callbacks through which `run_daemons` builds and presents them."""

    def wants_changes() -> bool:
        return change_every_s is not None or (site is not None and site.is_ring_open)

    def build(log: EventLog) -> Sequence[Daemon]:
        starting = ProgressLine()
        for i, own in enumerate(self.node_settings):
            starting.draw(f"starting node {i + 1} of {self._nodes} …\r")  # the next output overwrites it
            reread_own = partial(self._reread_node_settings, i)
            cluster.append(DemoNode(own, log.bind(own.node.listen), reread=reread_own))
        if change_every_s != 0 and nodes > 1:
            every_s = change_every_s or _RING_CHANGE_EVERY_S
            spawn(change_states_forever, cluster[0], cluster[1:], every_s, Random(), wants_changes)
        if liars:
            spawn(_start_liars, cluster, liars, settings)
        register_demo_commands(controls())
        return cluster

    def narrate(self, print_line: process.PrintLine) -> None:
        """If the demo has liars, start reporting periodically what their attack has achieved."""
        if self._liars:
            gossip = self._settings.gossip
            honest = self._cluster[: -self._liars]
            monitor = LieMonitor(honest, self._cluster[-self._liars :], hearsay=gossip.trust == "hearsay")
            self._spawn(report_lies_forever, monitor, print_line, _REPORT_EVERY_ROUNDS * gossip.interval_s)

    def format_banner(self, first: Daemon, own: Settings) -> Sequence[str]:
        """Return the lines that the demo prints at startup."""
        cluster = self._cluster
        key = f"#{self._token}" if self._allow_controls else ""
        ring = f"{web_ui_url(own)}{key}"
        table = f"{web_ui_url(own)}?machines{key}"
        where = "in the web UI or here" if allow_controls else "here"
        changing = f"; every {change_every_s:g} s a random node changes state" if change_every_s else ""
        last = f" to {cluster[-1].address.port}" if nodes > 1 else ""
        names = ", ".join(own.node.listen for own in node_settings[-liars:])
        strategy = settings.adversary.strategy
        lying = [
            f"liars (attacking once the cluster has formed): {names}",
            f"attack: {strategy}: {STRATEGIES[strategy].summary}",
        ]
        return [
            f"web UI:  {ring if liars else table}",
            *([] if liars or nodes == 1 else [f"kill a host {where}:  kill {cluster[1].display_name}"]),
            f"{format_count(nodes, 'node', 'nodes')} on {first.address}{last}{changing}",
            *(lying if liars else []),
            "this is the first node's shell: try members, watch or help; Ctrl-D stops the demo",
            *([] if liars else [f"ring view (gossip and attacks):  {ring}"]),
            f"from another terminal:  {program_command()} members",
        ]

    def open_site() -> WebSite:
        nonlocal site
        invitation = join_command(program_command(), cluster[0].address, node_settings[0])
        site = (
            DemoSite(cluster, controls(), token, invitation)
            if allow_controls
            else WebSite(cluster, invitation)
        )
        return site

    return process.run_daemons(
        node_settings[0], build, banner, shell=True, narrate=narrate, open_site=open_site
    )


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
        where = f"node.listen = {settings.node.listen!r}"
        needs = f"the demo needs an ip:port with {nodes - 1} more ports above it"
        raise ConfigError(f"{where}: {needs}: {error}") from None
    node_settings = []
    for i, address in enumerate(addresses):
        join = (addresses[0],) if i else ()
        node = replace(settings.node, listen=address, advertise="", state=(i + 1) % 10, join=join)
        node_settings.append(replace(settings, node=node, adversary=replace(settings.adversary, on=False)))
    return node_settings


def _assign_names_and_tags(node_settings: Sequence[Settings]) -> list[Settings]:
    """Give each node a default name, role and rack, and let only the first node send alerts."""
    of_role = {role: count(1) for role, _ in _ROLES_AND_RACKS}
    named: list[Settings] = []
    for own, (role, rack) in zip(node_settings, cycle(_ROLES_AND_RACKS), strict=False):
        node = replace(own.node, name=own.node.name or f"{role}-{next(of_role[role])}")
        notify = replace(own.notify, urls=() if named else own.notify.urls or (_ALERT_RECEIVER,))
        named.append(replace(own, node=node, notify=notify, tags={"role": role, "rack": rack, **own.tags}))
    return named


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

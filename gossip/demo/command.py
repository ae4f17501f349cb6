"""`python gossipd.py demo`: a whole cluster in one process, to play with.

Each node has its own port, and all join the first one. They are machines with names, to be killed on a page
or in the shell. The first one writes the messages that a chat would get.

With liars, nobody has a name. The demo runs every node, so it knows the truth: it says above the prompt how
much of what the honest nodes believe is true, and which liars they caught.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing
from functools import cache, partial
from itertools import count as numbers
from itertools import cycle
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
_WEB_HOST, _PORT_MAX = "127.0.0.1", 65_535
_MAX_JOIN_ROUNDS = 20
_REPORT_EVERY_ROUNDS = 5
# The role and rack of each machine, over and over.
_ROLES_AND_RACKS = (("lb", "a"), ("web", "b"), ("web", "c"), ("db", "b"), ("db", "c"))
_ALERT_RECEIVER = "exec:true"  # takes every message; the page shows it


def run_demo(
    settings: Settings, reread: SettingsLoader, nodes: int, liars: int, change_every_s: float
) -> int:
    """Run the cluster with the first node's shell until the user stops it; return the exit status."""
    free = _choose_free_ports(settings, nodes)

    def all_settings(given: Settings) -> list[Settings]:
        everyone = _build_node_settings(with_values(given, free), nodes)
        return everyone if liars else _assign_names_and_tags(everyone)

    everyone = all_settings(settings)
    refused = find_unmet_requirement(settings, settings.adversary.strategy) if liars else None
    if refused:
        raise ConfigError(f"demo --liars {liars}: expected {refused}")

    cluster: list[DemoNode] = []
    stage = cache(partial(DemoControls, cluster))
    host, token = parse_listen_address(everyone[0].http.listen)[0], token_urlsafe(9)
    is_stage = Address(host, 1).is_loopback  # whatever reaches the page from elsewhere may only look

    def spawn(task: Callable[..., None], *arguments: object) -> None:
        gevent.spawn(task, *arguments).link_exception(cluster[0].report_crash)

    def build(log: EventLog) -> Sequence[Daemon]:
        starting = ProgressLine()
        for i, own in enumerate(everyone):
            starting.draw(f"starting node {i + 1} of {nodes} …\r")  # what comes next takes its place
            reread_own = partial(lambda number: all_settings(reread())[number], i)
            cluster.append(DemoNode(own, log.bind(own.node.listen), reread=reread_own))
        if change_every_s and nodes > 1:
            spawn(change_states_forever, cluster[0], cluster[1:], change_every_s, Random())
        if liars:
            spawn(_start_liars, cluster, liars, settings)
        register_demo_commands(stage())
        return cluster

    def narrate(tell: process.PrintLine) -> None:
        if liars:
            witness = LieMonitor(
                cluster[:-liars], cluster[-liars:], hearsay=settings.gossip.trust == "hearsay"
            )
            spawn(report_lies_forever, witness, tell, _REPORT_EVERY_ROUNDS * settings.gossip.interval_s)

    def banner(first: Daemon, own: Settings) -> Sequence[str]:
        key = f"#{token}" if is_stage else ""
        ring, table = f"{web_ui_url(own)}{key}", f"{web_ui_url(own)}?machines{key}"
        there = " there, or" if is_stage else ""
        often = f"; every {change_every_s:g} s one changes its state" if change_every_s else ""
        last = f" to {cluster[-1].address.port}" if nodes > 1 else ""
        names, strategy = ", ".join(own.node.listen for own in everyone[-liars:]), settings.adversary.strategy
        lying = [
            f"adversarial, once all know them: {names}",
            f"their attack: {strategy}: {STRATEGIES[strategy].summary}",
        ]
        return [
            f"see it:  {ring if liars else table}",
            *(
                []
                if liars or nodes == 1
                else [f"kill a machine{there} here:  kill {cluster[1].display_name}"]
            ),
            f"{format_count(nodes, 'node', 'nodes')} on {first.address}{last}{often}",
            *(lying if liars else []),
            "this is the shell of the first: try members, watch and help; Ctrl-D stops all",
            *([] if liars else [f"the ring, where nodes can lie:  {ring}"]),
            f"from another terminal:  {program_command()} members",
        ]

    def open_site() -> WebSite:
        how = join_command(program_command(), cluster[0].address, everyone[0])
        return DemoSite(cluster, stage(), token, how) if is_stage else WebSite(cluster, how)

    return process.run_daemons(everyone[0], build, banner, shell=True, narrate=narrate, open_site=open_site)


def _choose_free_ports(settings: Settings, nodes: int) -> list[tuple[str, str]]:
    """Choose free ports where the user has chosen none; return them as settings."""
    chosen = []
    if settings.node.listen == Settings().node.listen:
        first, row = Address.parse(settings.node.listen), 0
        for port in range(first.port, _PORT_MAX + 1):
            try:
                open_listening_socket(first.host, port, 1).close()
                row += 1
            except OSError:
                row = 0
            if row == nodes:
                chosen.append(("node.listen", str(first._replace(port=port - nodes + 1))))
                break
    if not settings.http.listen:
        with closing(open_listening_socket(_WEB_HOST, 0, 1)) as sock:
            chosen.append(("http.listen", str(Address(*sock.getsockname()))))
    return chosen


def _build_node_settings(settings: Settings, nodes: int) -> list[Settings]:
    """Return the settings of each node: the next port, its number as state, and the first node to join."""
    try:
        first = Address.parse(settings.node.listen)
        addresses = [str(Address.parse(str(first._replace(port=first.port + i)))) for i in range(nodes)]
    except AddressError as error:
        where = f"node.listen = {settings.node.listen!r}"
        needs = f"the demo needs an ip:port with {nodes - 1} ports after it"
        raise ConfigError(f"{where}: {needs}: {error}") from None
    everyone = []
    for i, address in enumerate(addresses):
        join = (addresses[0],) if i else ()
        node = replace(settings.node, listen=address, advertise="", state=(i + 1) % 10, join=join)
        everyone.append(replace(settings, node=node, adversary=replace(settings.adversary, on=False)))
    return everyone


def _assign_names_and_tags(everyone: Sequence[Settings]) -> list[Settings]:
    """Give each node a name, a role and a rack, if the user has chosen none; the first one tells people."""
    of_role = {role: numbers(1) for role, _ in _ROLES_AND_RACKS}
    machines: list[Settings] = []
    for own, (role, rack) in zip(everyone, cycle(_ROLES_AND_RACKS), strict=False):
        node = replace(own.node, name=own.node.name or f"{role}-{next(of_role[role])}")
        notify = replace(own.notify, urls=() if machines else own.notify.urls or (_ALERT_RECEIVER,))
        machines.append(replace(own, node=node, notify=notify, tags={"role": role, "rack": rack, **own.tags}))
    return machines


def _start_liars(daemons: Sequence[Daemon], liars: int, settings: Settings) -> None:
    """Make the last nodes lie once all know each other, or after some rounds.

    Nobody would admit a node that lies from the start, and there would be nothing to see.
    """
    for _ in range(_MAX_JOIN_ROUNDS):
        gevent.sleep(settings.gossip.interval_s)
        if all(daemon.status().members == len(daemons) for daemon in daemons):
            break
    for daemon in daemons[-liars:]:
        daemon.set_adversary(settings.adversary.strategy)


def change_states_forever(first: Daemon, others: Sequence[Daemon], every_s: float, rng: Random) -> None:
    """Let one of the others take another digit every so often, and as long after a change of the first.

    The first is the reader's, whose change is to be seen spreading.
    """
    has_changed = Flag()
    first.watch(lambda event: has_changed.set() if isinstance(event, ev.OwnStateSet) else None)
    while True:
        if has_changed.wait(every_s):
            has_changed.clear()
            continue
        changing = rng.choice(others)
        changing.set_state((changing.status().own.state + rng.randint(1, 9)) % 10)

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
from gossip.agent.banner import invitation, page_at
from gossip.agent.daemon import Daemon
from gossip.config.loader import ConfigError, Reread, with_values
from gossip.core import events as ev
from gossip.core.adversary.attacks import STRATEGIES
from gossip.core.adversary.controller import refusal
from gossip.core.settings import Settings
from gossip.core.text import count
from gossip.core.wire.address import Address, AddressError
from gossip.demo.controls import Stage
from gossip.demo.lie_monitor import Witness, _bear_witness
from gossip.demo.node import DemoNode
from gossip.log.logger import EventLog
from gossip.net.server import host_and_port, listening_socket
from gossip.util.program import command
from gossip.util.progress import ProgressLine
from gossip.web.demo_site import DemoSite, offer_commands
from gossip.web.site import Site

NODES_MAX = 200
_PAGE_HOST, _PORT_MAX = "127.0.0.1", 65_535
_ROUNDS_TO_MEET = 20
_TELL_ROUNDS = 5
# The role and rack of each machine, over and over.
_MACHINES = (("lb", "a"), ("web", "b"), ("web", "c"), ("db", "b"), ("db", "c"))
_CHAT = "exec:true"  # takes every message; the page shows it


def run(settings: Settings, reread: Reread, nodes: int, liars: int, change_every_s: float) -> int:
    """Run the cluster with the first node's shell until the user stops it; return the exit status."""
    free = _free_places(settings, nodes)

    def all_settings(given: Settings) -> list[Settings]:
        everyone = _settings_of_all(with_values(given, free), nodes)
        return everyone if liars else _as_machines(everyone)

    everyone = all_settings(settings)
    refused = refusal(settings, settings.adversary.strategy) if liars else None
    if refused:
        raise ConfigError(f"demo --liars {liars}: expected {refused}")

    cluster: list[DemoNode] = []
    stage = cache(partial(Stage, cluster))
    host, token = host_and_port(everyone[0].http.listen)[0], token_urlsafe(9)
    is_stage = Address(host, 1).is_loopback  # whatever reaches the page from elsewhere may only look

    def spawn(task: Callable[..., None], *arguments: object) -> None:
        gevent.spawn(task, *arguments).link_exception(cluster[0].crashed)

    def build(log: EventLog) -> Sequence[Daemon]:
        starting = ProgressLine()
        for i, own in enumerate(everyone):
            starting.draw(f"starting node {i + 1} of {nodes} …\r")  # what comes next takes its place
            reread_own = partial(lambda number: all_settings(reread())[number], i)
            cluster.append(DemoNode(own, log.bind(own.node.listen), reread=reread_own))
        if change_every_s and nodes > 1:
            spawn(keep_changing, cluster[0], cluster[1:], change_every_s, Random())
        if liars:
            spawn(_turn_adversarial, cluster, liars, settings)
        offer_commands(stage())
        return cluster

    def narrate(tell: process.Tell) -> None:
        if liars:
            witness = Witness(cluster[:-liars], cluster[-liars:], hearsay=settings.gossip.trust == "hearsay")
            spawn(_bear_witness, witness, tell, _TELL_ROUNDS * settings.gossip.interval_s)

    def banner(first: Daemon, own: Settings) -> Sequence[str]:
        key = f"#{token}" if is_stage else ""
        ring, table = f"{page_at(own)}{key}", f"{page_at(own)}?machines{key}"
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
            *([] if liars or nodes == 1 else [f"kill a machine{there} here:  kill {cluster[1].title}"]),
            f"{count(nodes, 'node', 'nodes')} on {first.address}{last}{often}",
            *(lying if liars else []),
            "this is the shell of the first: try members, watch and help; Ctrl-D stops all",
            *([] if liars else [f"the ring, where nodes can lie:  {ring}"]),
            f"from another terminal:  {command()} members",
        ]

    def open_site() -> Site:
        how = invitation(command(), cluster[0].address, everyone[0])
        return DemoSite(cluster, stage(), token, how) if is_stage else Site(cluster, how)

    return process.run(everyone[0], build, banner, shell=True, narrate=narrate, open_site=open_site)


def _free_places(settings: Settings, nodes: int) -> list[tuple[str, str]]:
    """Choose free ports where the user has chosen none; return them as settings."""
    chosen = []
    if settings.node.listen == Settings().node.listen:
        first, row = Address.parse(settings.node.listen), 0
        for port in range(first.port, _PORT_MAX + 1):
            try:
                listening_socket(first.host, port, 1).close()
                row += 1
            except OSError:
                row = 0
            if row == nodes:
                chosen.append(("node.listen", str(first._replace(port=port - nodes + 1))))
                break
    if not settings.http.listen:
        with closing(listening_socket(_PAGE_HOST, 0, 1)) as sock:
            chosen.append(("http.listen", str(Address(*sock.getsockname()))))
    return chosen


def _settings_of_all(settings: Settings, nodes: int) -> list[Settings]:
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


def _as_machines(everyone: Sequence[Settings]) -> list[Settings]:
    """Give each node a name, a role and a rack, if the user has chosen none; the first one tells people."""
    of_role = {role: numbers(1) for role, _ in _MACHINES}
    machines: list[Settings] = []
    for own, (role, rack) in zip(everyone, cycle(_MACHINES), strict=False):
        node = replace(own.node, name=own.node.name or f"{role}-{next(of_role[role])}")
        notify = replace(own.notify, urls=() if machines else own.notify.urls or (_CHAT,))
        machines.append(replace(own, node=node, notify=notify, tags={"role": role, "rack": rack, **own.tags}))
    return machines


def _turn_adversarial(daemons: Sequence[Daemon], liars: int, settings: Settings) -> None:
    """Make the last nodes lie once all know each other, or after some rounds.

    Nobody would admit a node that lies from the start, and there would be nothing to see.
    """
    for _ in range(_ROUNDS_TO_MEET):
        gevent.sleep(settings.gossip.interval_s)
        if all(daemon.status().members == len(daemons) for daemon in daemons):
            break
    for daemon in daemons[-liars:]:
        daemon.set_adversary(settings.adversary.strategy)


def keep_changing(first: Daemon, others: Sequence[Daemon], every_s: float, rng: Random) -> None:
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

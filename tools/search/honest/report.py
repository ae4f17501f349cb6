"""Describe a plan and its violations, and trace the events that led to one."""

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from itertools import groupby
from math import inf

from msgspec.structs import asdict

from gossip.core.effects import SendRequest
from gossip.core.events import Event
from gossip.core.wire.address import Address
from gossip.lab.sim.node import SimNode
from tools.search.honest.checks.base import Violation
from tools.search.honest.cluster import HonestCluster
from tools.search.honest.plan import Fault, Nodes, Plan
from tools.search.honest.properties import PropertyChecker


def format_nodes(nodes: Nodes) -> str:
    """Return node numbers with runs shortened, such as 1-4,7."""
    runs = [[node for _, node in run] for _, run in groupby(enumerate(nodes), lambda at: at[1] - at[0])]
    return ",".join(str(run[0]) if len(run) == 1 else f"{run[0]}-{run[-1]}" for run in runs)


def format_fault(fault: Fault) -> str:
    """Return a fault's kind, nodes, duration and other fields."""
    fields = {name: value for name, value in asdict(fault).items() if name not in Fault.__struct_fields__}
    details = [
        f"{name}={format_nodes(value) if name == 'others' else value}" for name, value in fields.items()
    ]
    duration = "for good" if fault.for_s == inf else f"for {fault.for_s:g} s"
    return " ".join([type(fault).__name__, format_nodes(fault.nodes), duration, *details])


def format_cluster(plan: Plan) -> str:
    """Return a plan's size, security, seeds, IPv6 subnets and rounds."""
    by_seeds: dict[Nodes, Nodes] = {}
    for node in range(1, plan.nodes + 1):
        by_seeds[plan.seeds_of(node)] = (*by_seeds.get(plan.seeds_of(node), ()), node)
    seeds = [f"of {format_nodes(nodes)}: {format_nodes(each) or 'none'}" for each, nodes in by_seeds.items()]
    secret = "a secret" if plan.has_secret else "no secret"
    name = "a cluster name" if plan.cluster_name else "no cluster name"
    subnets = "".join(f"; one /64 for {format_nodes(nodes)}" for nodes in plan.subnets)
    rounds = f"rounds of {plan.interval_s:g} s"
    density = f" on a shared core, as with {plan.nodes_per_core} per core" if plan.nodes_per_core else ""
    return f"{plan.nodes} nodes{density}, {secret}, {name}; seeds {'; '.join(seeds)}{subnets}; {rounds}"


def summarise(violations: Sequence[Violation]) -> Iterator[str]:
    """Yield the first violation of each property, with the number of violations."""
    for name, count in Counter(each.property for each in violations).items():
        first = next(each for each in violations if each.property == name)
        yield f"{name}: {first.text} (at {first.at_s:.2f} s; {count} in all)"


def trace(plan: Plan, nodes: Collection[int]) -> tuple[list[str], list[Violation]]:
    """Play a plan. Return a timeline of its faults and of what `nodes` do and log, and its violations.

    With several nodes, requests and events about any other node are left out.
    """
    cluster = HonestCluster(plan)
    world = cluster.world
    addresses = {cluster.addresses[node] for node in nodes}
    lines = [(fault.at_s, f"== begins: {format_fault(fault)}") for fault in plan.faults]
    lines += [(fault.until_s, f"== repaired: {format_fault(fault)}") for fault in plan.faults if fault.for_s]

    def add(sim_node: SimNode, about: Address | None, text: str) -> None:
        if sim_node.address in addresses and (about is None or about in addresses or len(addresses) == 1):
            lines.append((world.now, f"node {cluster.numbers[sim_node.address]}: {text}"))

    def add_event(sim_node: SimNode, event: Event, _: float) -> None:
        fields = {name: value for name, value in asdict(event).items() if value is not None}
        about = next((value for value in fields.values() if isinstance(value, Address)), None)
        add(
            sim_node,
            about,
            " ".join([event.log_name, *(f"{name}={value}" for name, value in fields.items())]),
        )

    def add_request(sim_node: SimNode, request: SendRequest) -> None:
        text = f"-> {request.peer} {request.purpose}, timeout {request.timeout_s:.2f} s"
        add(sim_node, request.peer, text)

    world.observe(add_event)
    world.on_request.append(add_request)
    violations = PropertyChecker(cluster).run()
    lines += [(each.at_s, f"!! {each.text}") for each in violations if each.observer in nodes]
    lines.sort(key=lambda line: line[0])
    return [f"{at_s:9.3f}  {text}" for at_s, text in lines if at_s < inf], violations

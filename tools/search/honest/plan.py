"""A plan: an honest cluster and its faults, as plain data. Nodes are numbered from 1; times are seconds."""

from collections.abc import Iterator, Mapping
from math import inf
from typing import Literal

from msgspec import Struct

from gossip.core.settings import Settings
from tools.search.rounds import USUAL_INTERVAL_S

type Nodes = tuple[int, ...]
# How a connection fails: packets are dropped, or answered with an ICMP error or with a TCP reset.
LinkFailure = Literal["timeout", "unreachable", "refused"]


class Fault(Struct, frozen=True):
    """Something that affects `nodes` from `at_s` on. If `for_s` is infinite, it is never repaired."""

    nodes: Nodes
    at_s: float
    for_s: float = inf

    @property
    def until_s(self) -> float:
        return self.at_s + self.for_s


class Pause(Fault, frozen=True):
    """The processes are stopped, as by SIGSTOP. Their kernels still accept connections."""


class CpuQuota(Fault, frozen=True, kw_only=True):
    """Each node may use only this share of one core."""

    share: float


class CpuShortage(Fault, frozen=True, kw_only=True):
    """Other processes compete for the core that all nodes share, and leave the nodes about this share."""

    share: float


class WrongClock(Fault, frozen=True, kw_only=True):
    """The wall clocks step by `offset_s`, and step back at the repair."""

    offset_s: float


class Outage(Fault, frozen=True, kw_only=True):
    """Each node's own link is down. Its connections fail as `how` says, and those of its peers time out."""

    how: LinkFailure = "timeout"


class Cut(Fault, frozen=True, kw_only=True):
    """The links between `nodes` and `others` are broken.

    If `is_one_way`, a stateful firewall blocks only new connections from `nodes` to `others`.
    """

    others: Nodes
    how: LinkFailure = "timeout"
    is_one_way: bool = False


class PacketLoss(Fault, frozen=True, kw_only=True):
    """Each node's own link drops this share of the packets in each direction."""

    share: float


class FailingCheck(Fault, frozen=True):
    """A health check of each running node fails, which changes its record. A restart forgets the failure."""


class Distance(Fault, frozen=True, kw_only=True):
    """The links between `nodes` and `others` have this round-trip time. Distance excuses nothing."""

    others: Nodes
    round_trip_s: float


class Restart(Fault, frozen=True, kw_only=True):
    """The nodes stop, and start again at the repair. Without power, connections to them time out."""

    how: Literal["leave", "crash", "power"] = "crash"
    keeps_data: bool = False


class LateStart(Fault, frozen=True):
    """The nodes do not start with the others, but at the repair. `at_s` must be 0."""


class Join(Fault, frozen=True, kw_only=True):
    """An operator runs `join` with the address of `target` on the nodes. `for_s` must be 0."""

    target: int


class Plan(Struct, frozen=True, kw_only=True):
    """A cluster with mostly default settings, whose nodes start one at a time within `START_S`.

    A node joins through its entry in `seeds`, or else through node 1, which has no seeds by default. The run
    ends `tail_s` after the last fault has begun or was repaired. The nodes of each group in `subnets` share
    an IPv6 /64, and all other nodes have IPv4 addresses.

    Each node has a core of its own, unless `nodes_per_core` is set. All nodes then share one core, which is
    so slow that each gets as much of it as one of that many real nodes would.
    """

    nodes: int
    faults: tuple[Fault, ...] = ()
    seeds: Mapping[int, Nodes] = {}
    subnets: tuple[Nodes, ...] = ()
    nodes_per_core: int = 0
    has_secret: bool = True
    cluster_name: str = ""
    clock_error_s: float = 0.0  # the largest offset of a clock that is not wrong
    interval_s: float = USUAL_INTERVAL_S
    tail_s: float = 30.0
    random_seed: int = 1

    @property
    def repair_s(self) -> float:
        """How long anti-entropy may take to deliver what the streams have missed: ten rounds."""
        return 10 * self.interval_s

    def seeds_of(self, node: int) -> Nodes:
        return self.seeds.get(node, () if node == 1 else (1,))

    def find[Kind: Fault](self, kind: type[Kind], since: float, until: float) -> Iterator[Kind]:
        """Yield the faults of a kind that are in effect at any time from `since` to `until`."""
        for fault in self.faults:
            if isinstance(fault, kind) and fault.at_s <= until and fault.until_s > since:
                yield fault

    def list_changes(self) -> list[float]:
        """Return the times when the start is complete and when faults begin or are repaired, in order."""
        times = {at for fault in self.faults for at in (fault.at_s, fault.until_s)}
        return sorted(at for at in {START_S, *times} if START_S <= at < inf)


START_S = 5.0
SHORT_OUTAGE_S = Settings().suspicion.silent_s - 0.5  # the longest outage that must cause no death

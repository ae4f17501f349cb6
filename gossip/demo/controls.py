"""TODO: split from gossip/demo/command.py."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from time import time
from typing import Any

from gossip.core import events as ev
from gossip.core.wire.address import Address
from gossip.demo.node import DemoNode

_MESSAGES_MAX = 20
_CRASHED = "refuses connections"  # as a check says it


ActionParams = Mapping[str, str]


class DemoControls:
    """Does to the cluster what people ask for. `show` gets the address of the node that has changed, if any.

    The first node stays, because the shell and the page are its.
    """

    def __init__(self, cluster: Sequence[DemoNode]) -> None:
        self._cluster = cluster
        self._first = cluster[0]
        self._partitions: dict[Address, str] = {}  # where each node is that is cut off
        self._alerts: deque[Mapping[str, object]] = deque(maxlen=_MESSAGES_MAX)
        self.show: Callable[[str | None], None] = lambda address: None
        self._actions: dict[str, Callable[[ActionParams], None]] = {
            "state": self._set_state,
            "kill": self._kill,
            "revive": self._revive,
            "fail": self._set_check_failing,
            "lie": self._set_attack,
            "cut": self._set_partition,
            "pace": self._set_interval,
        }
        for actor in cluster:
            actor.is_partitioned_from = partial(self._is_partitioned, actor.address)
        self._first.watch(self._handle_event)

    def act(self, name: str, given: ActionParams) -> None:
        """Do what `name` says; raise ValueError, with a line for the user, if that can't be."""
        if name not in self._actions:
            raise ValueError(f"expected one of {', '.join(self._actions)}")
        self._actions[name](given)
        self.show(str(self._find_node(given).address) if "node" in given else None)

    def props(self) -> Mapping[str, Any]:
        """Return what the pages need for their controls, and what people were told, the latest first."""
        seen = [actor.own_view for actor in self._cluster]
        own = seen[0].tags.get("rack")
        racks = sorted({view.tags["rack"] for view in seen if view.tags.get("rack", own) != own})
        return {
            "strategies": self._first.strategies(),
            "first": str(self._first.address),
            "far": sorted(map(str, self._partitions)),
            "interval_s": self._first.config.current.gossip.interval_s,
            "nodes": [
                {"name": actor.display_name, "runs": actor.is_up, "fails": actor.own_view.ill is not None}
                for actor in self._cluster[1:]
            ],
            "racks": [{"name": rack, "cut": rack in self._partitions.values()} for rack in racks],
            "messages": list(self._alerts),
        }

    def _handle_event(self, event: ev.Event) -> None:
        if isinstance(event, ev.AlertSent):
            self._alerts.appendleft({"at": round(time()), "text": event.text})

    def _is_partitioned(self, own: Address, peer: Address) -> bool:
        return self._partitions.get(own) != self._partitions.get(peer)

    def _find_node(self, given: ActionParams) -> DemoNode:
        asked = given.get("node", "")
        for actor in self._cluster:
            if asked in (str(actor.address), actor.display_name):
                return actor
        raise ValueError(f"expected a node of this demo, such as {self._cluster[-1].display_name}")

    def _find_running_node(self, given: ActionParams) -> DemoNode:
        actor = self._find_node(given)
        if not actor.is_up:
            raise ValueError(f"{actor.display_name} is dead")
        return actor

    def _set_state(self, given: ActionParams) -> None:
        digit = given.get("state", "")
        if digit not in tuple("0123456789"):
            raise ValueError("expected a state from 0 to 9")
        self._find_running_node(given).set_state(int(digit))

    def _kill(self, given: ActionParams) -> None:
        actor = self._find_running_node(given)
        if actor is self._first:
            raise ValueError(f"{actor.display_name} has the shell and the page; kill another one")
        actor.crash()

    def _revive(self, given: ActionParams) -> None:
        actor = self._find_node(given)
        if actor.is_up:
            raise ValueError(f"{actor.display_name} lives")
        try:
            actor.revive()
        except OSError as error:
            raise ValueError(f"{actor.display_name} can't listen: {error.strerror}") from None

    def _set_check_failing(self, given: ActionParams) -> None:
        """Let the service of a node fail, as one of its checks would find it, or work again."""
        actor = self._find_running_node(given)
        service = actor.own_view.tags.get("role", "service")
        actor.set_check_result(service, _CRASHED if given.get("on") == "yes" else None)

    def _set_attack(self, given: ActionParams) -> None:
        strategy, actor = given.get("strategy") or None, self._find_running_node(given)
        if strategy is not None and strategy not in actor.strategies():
            raise ValueError("no such attack")
        refused = actor.set_adversary(strategy)
        if refused is not None:
            raise ValueError(f"expected {refused}")

    def _set_partition(self, given: ActionParams) -> None:
        """Cut a rack off, or else the second half of the nodes; or heal that, or else the whole network."""
        rack, nodes = given.get("rack"), self._cluster
        there = nodes[(len(nodes) + 1) // 2 :]
        if rack is not None:
            there = [actor for actor in nodes if actor.own_view.tags.get("rack") == rack]
            if not there:
                racks = " or ".join(each["name"] for each in self.props()["racks"])
                raise ValueError(f"expected a rack: {racks}" if racks else "this demo has no racks")
            if self._first in there:
                keeps = f"{self._first.display_name} there has the shell and the page"
                raise ValueError(f"{keeps}; cut another rack off")
        if given.get("on") == "yes":
            self._partitions |= {actor.address: rack or "half" for actor in there}
            for actor in nodes:
                actor.break_streams()
        else:
            for actor in nodes if rack is None else there:
                self._partitions.pop(actor.address, None)

    def _set_interval(self, given: ActionParams) -> None:
        for actor in self._cluster:
            tuned = actor.config.change(f"gossip.interval_s={given.get('interval_s', '')}")
            if tuned.problem:
                raise ValueError(tuned.problem)

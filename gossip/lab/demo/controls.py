"""The actions that the demo's shell and web UI offer: kill or revive nodes, partition racks, fail checks."""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from time import time
from typing import Any

from gossip.core import events as ev
from gossip.core.wire.address import Address
from gossip.lab.demo.node import DemoNode

_MESSAGES_MAX = 20

type ActionParams = Mapping[str, str]


class DemoControls:
    """Applies the user's actions to the demo cluster.

    After each action, `show`, which `DemoSite` sets, is called with the address of the affected node, or
    None. The first node cannot be killed, because it runs the shell and the web UI.
    """

    def __init__(self, cluster: Sequence[DemoNode]) -> None:
        self._cluster = cluster
        self._first = cluster[0]
        self._partitions: dict[Address, str] = {}  # the partition of each isolated node
        self._killed: set[Address] = set()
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
        for node in cluster:
            node.transport.is_partitioned_from = partial(self._is_partitioned, node.address)
        self._first.watch(self._handle_event)

    def act(self, name: str, params: ActionParams) -> None:
        """Run the action `name`. Raise ValueError, with a message for the user, if it is unknown or
        impossible.
        """
        if name not in self._actions:
            raise ValueError(f"expected one of {', '.join(self._actions)}")
        self._actions[name](params)
        self.show(str(self._find_node(params).address) if "node" in params else None)

    def props(self) -> Mapping[str, Any]:
        """Return the state that the web UI needs for its controls, and the alerts sent, the latest first."""
        seen = [node.own_view for node in self._cluster]
        own = seen[0].tags.get("rack")
        racks = sorted({view.tags["rack"] for view in seen if view.tags.get("rack", own) != own})
        return {
            "strategies": self._first.strategies(),
            "first": str(self._first.address),
            "far": sorted(map(str, self._partitions)),
            "interval_s": self._first.config.current.gossip.interval_s,
            "nodes": [
                {
                    "name": node.display_name,
                    "port": node.address.port,
                    "runs": node.is_up,
                    "fails": node.own_view.unhealthy_reason is not None,
                }
                for node in self._cluster[1:]
            ],
            "racks": [{"name": rack, "cut": rack in self._partitions.values()} for rack in racks],
            "messages": list(self._alerts),
        }

    def _handle_event(self, event: ev.Event) -> None:
        """Remember an alert that the first node sent, for the web UI."""
        if isinstance(event, ev.AlertSent):
            self._alerts.appendleft({"at": round(time()), "text": event.text})

    def _is_partitioned(self, own: Address, peer: Address) -> bool:
        """Return whether `peer` is silent for `own`: its host was killed, or a partition separates them."""
        return peer in self._killed or self._partitions.get(own) != self._partitions.get(peer)

    def _find_node(self, params: ActionParams) -> DemoNode:
        """Return the node whose name or address is the parameter `node`, or raise ValueError."""
        asked = params.get("node", "")
        for node in self._cluster:
            if asked in (str(node.address), node.display_name):
                return node
        raise ValueError(f"expected a node of this demo, such as {self._cluster[-1].display_name}")

    def _find_running_node(self, params: ActionParams) -> DemoNode:
        """Like `_find_node`, but also raise ValueError if the node is dead."""
        node = self._find_node(params)
        if not node.is_up:
            raise ValueError(f"{node.display_name} is not running; revive it first")
        return node

    def _set_state(self, params: ActionParams) -> None:
        """Set a running node's state to the digit in the parameter `state`."""
        digit = params.get("state", "")
        if digit not in tuple("0123456789"):
            raise ValueError("expected a state from 0 to 9")
        self._find_running_node(params).set_state(int(digit))

    def _kill(self, params: ActionParams) -> None:
        """Kill a running node's host. Raise ValueError for the first node.

        Requests to the node then time out. A refused connection would show that the host is still up.
        """
        node = self._find_running_node(params)
        if node is self._first:
            raise ValueError(f"{node.display_name} runs the shell and the web UI; kill another host")
        self._killed.add(node.address)
        node.application.is_failing = True
        node.driver.halt()

    def _revive(self, params: ActionParams) -> None:
        """Restart a dead node. Raise ValueError if it is running or cannot listen."""
        node = self._find_node(params)
        if node.is_up:
            raise ValueError(f"{node.display_name} is already running")
        try:
            node.revive()
        except OSError as error:
            raise ValueError(f"{node.display_name} can't listen: {error.strerror}") from None
        self._killed.discard(node.address)

    def _set_check_failing(self, params: ActionParams) -> None:
        """Break a node's application if `on` is "yes", or repair it."""
        self._find_running_node(params).set_application_failing(params.get("on") == "yes")

    def _set_attack(self, params: ActionParams) -> None:
        """Start the attack in the parameter `strategy` on a node, or stop it if that is empty."""
        strategy = params.get("strategy") or None
        node = self._find_running_node(params)
        if strategy is not None and strategy not in node.strategies():
            raise ValueError("unknown attack strategy")
        refused = node.set_adversary(strategy)
        if refused is not None:
            raise ValueError(f"expected {refused}")

    def _set_partition(self, params: ActionParams) -> None:
        """Start a partition if the parameter `on` is "yes", and otherwise heal it.

        With the parameter `rack`, only that rack is affected. Without it, the second half of the nodes is
        partitioned, or all partitions are healed.
        """
        rack = params.get("rack")
        nodes = self._cluster
        targets = nodes[(len(nodes) + 1) // 2 :]
        if rack is not None:
            targets = [node for node in nodes if node.own_view.tags.get("rack") == rack]
            if not targets:
                racks = " or ".join(each["name"] for each in self.props()["racks"])
                raise ValueError(f"expected a rack: {racks}" if racks else "this demo has no racks")
            if self._first in targets:
                reason = f"{self._first.display_name} in rack {rack} runs the shell and the web UI"
                raise ValueError(f"{reason}; choose another rack")
        if params.get("on") == "yes":
            self._partitions |= {node.address: rack or "half" for node in targets}
            for node in nodes:
                node.driver.break_streams()
        else:
            for node in nodes if rack is None else targets:
                self._partitions.pop(node.address, None)

    def _set_interval(self, params: ActionParams) -> None:
        """Set `gossip.interval_s` on every node to the parameter `interval_s`."""
        for node in self._cluster:
            result = node.config.change(f"gossip.interval_s={params.get('interval_s', '')}")
            if result.problem:
                raise ValueError(result.problem)

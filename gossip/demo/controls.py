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


Given = Mapping[str, str]


class Stage:
    """Does to the cluster what people ask for. `show` gets the address of the node that has changed, if any.

    The first node stays, because the shell and the page are its.
    """

    def __init__(self, cluster: Sequence[DemoNode]) -> None:
        self._cluster = cluster
        self._first = cluster[0]
        self._islands: dict[Address, str] = {}  # where each node is that is cut off
        self._messages: deque[Mapping[str, object]] = deque(maxlen=_MESSAGES_MAX)
        self.show: Callable[[str | None], None] = lambda address: None
        self._acts: dict[str, Callable[[Given], None]] = {
            "state": self._set_state,
            "kill": self._kill,
            "revive": self._revive,
            "fail": self._fail,
            "lie": self._lie,
            "cut": self._cut,
            "pace": self._pace,
        }
        for actor in cluster:
            actor.is_cut_off = partial(self._separates, actor.address)
        self._first.watch(self._note)

    def act(self, name: str, given: Given) -> None:
        """Do what `name` says; raise ValueError, with a line for the user, if that can't be."""
        if name not in self._acts:
            raise ValueError(f"expected one of {', '.join(self._acts)}")
        self._acts[name](given)
        self.show(str(self._actor(given).address) if "node" in given else None)

    def props(self) -> Mapping[str, Any]:
        """Return what the pages need for their controls, and what people were told, the latest first."""
        seen = [actor.seen for actor in self._cluster]
        own = seen[0].tags.get("rack")
        racks = sorted({view.tags["rack"] for view in seen if view.tags.get("rack", own) != own})
        return {
            "strategies": self._first.strategies(),
            "first": str(self._first.address),
            "far": sorted(map(str, self._islands)),
            "interval_s": self._first.tuning.now.gossip.interval_s,
            "nodes": [
                {"name": actor.title, "runs": actor.is_up, "fails": actor.seen.ill is not None}
                for actor in self._cluster[1:]
            ],
            "racks": [{"name": rack, "cut": rack in self._islands.values()} for rack in racks],
            "messages": list(self._messages),
        }

    def _note(self, event: ev.Event) -> None:
        if isinstance(event, ev.PeopleTold):
            self._messages.appendleft({"at": round(time()), "text": event.text})

    def _separates(self, own: Address, peer: Address) -> bool:
        return self._islands.get(own) != self._islands.get(peer)

    def _actor(self, given: Given) -> DemoNode:
        asked = given.get("node", "")
        for actor in self._cluster:
            if asked in (str(actor.address), actor.title):
                return actor
        raise ValueError(f"expected a node of this demo, such as {self._cluster[-1].title}")

    def _living(self, given: Given) -> DemoNode:
        actor = self._actor(given)
        if not actor.is_up:
            raise ValueError(f"{actor.title} is dead")
        return actor

    def _set_state(self, given: Given) -> None:
        digit = given.get("state", "")
        if digit not in tuple("0123456789"):
            raise ValueError("expected a state from 0 to 9")
        self._living(given).set_state(int(digit))

    def _kill(self, given: Given) -> None:
        actor = self._living(given)
        if actor is self._first:
            raise ValueError(f"{actor.title} has the shell and the page; kill another one")
        actor.die()

    def _revive(self, given: Given) -> None:
        actor = self._actor(given)
        if actor.is_up:
            raise ValueError(f"{actor.title} lives")
        try:
            actor.rise()
        except OSError as error:
            raise ValueError(f"{actor.title} can't listen: {error.strerror}") from None

    def _fail(self, given: Given) -> None:
        """Let the service of a node fail, as one of its checks would find it, or work again."""
        actor = self._living(given)
        service = actor.seen.tags.get("role", "service")
        actor.note_check(service, _CRASHED if given.get("on") == "yes" else None)

    def _lie(self, given: Given) -> None:
        strategy, actor = given.get("strategy") or None, self._living(given)
        if strategy is not None and strategy not in actor.strategies():
            raise ValueError("no such attack")
        refused = actor.set_adversary(strategy)
        if refused is not None:
            raise ValueError(f"expected {refused}")

    def _cut(self, given: Given) -> None:
        """Cut a rack off, or else the second half of the nodes; or heal that, or else the whole network."""
        rack, nodes = given.get("rack"), self._cluster
        there = nodes[(len(nodes) + 1) // 2 :]
        if rack is not None:
            there = [actor for actor in nodes if actor.seen.tags.get("rack") == rack]
            if not there:
                racks = " or ".join(each["name"] for each in self.props()["racks"])
                raise ValueError(f"expected a rack: {racks}" if racks else "this demo has no racks")
            if self._first in there:
                keeps = f"{self._first.title} there has the shell and the page"
                raise ValueError(f"{keeps}; cut another rack off")
        if given.get("on") == "yes":
            self._islands |= {actor.address: rack or "half" for actor in there}
            for actor in nodes:
                actor.break_streams()
        else:
            for actor in nodes if rack is None else there:
                self._islands.pop(actor.address, None)

    def _pace(self, given: Given) -> None:
        for actor in self._cluster:
            tuned = actor.tuning.change(f"gossip.interval_s={given.get('interval_s', '')}")
            if tuned.problem:
                raise ValueError(tuned.problem)

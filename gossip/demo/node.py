"""TODO: split from gossip/demo/command.py."""

from __future__ import annotations

from collections.abc import Callable
from time import monotonic

import gevent

from gossip.agent.daemon import Daemon
from gossip.core import events as ev
from gossip.core.effects import Call, Output
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address
from gossip.core.wire.reply import Failure, Pulled

# The cluster as a stage: nodes die and come back, racks are cut off, services fail.

_TRY_AGAIN_S = 0.1


class DemoNode(Daemon):
    _is_dead = False
    is_cut_off: Callable[[Address], bool] = staticmethod(lambda peer: False)

    @property
    def seen(self) -> MemberView:
        """How the node sees itself, even while it is dead."""
        view = self.member(self.address)
        assert view is not None
        return view

    @property
    def title(self) -> str:
        return self.seen.name or str(self.address)

    def die(self) -> None:
        """End at once, as a killed process does: nobody is told, and all connections break."""
        self._is_dead = True
        for listener in self._listeners.values():
            listener.stop()
            listener.close_callers()
        self._listeners.clear()
        self.break_streams()
        gevent.killall(self._timers.values())
        self._calls.finish(0)

    def rise(self) -> None:
        """Begin anew, without any memory; raise OSError if the port is taken."""
        before = self._node.own.entry
        self._node = self._newborn(self.address)
        self._is_dead = False
        self.start()
        own = self._node.own.entry
        self.tell(ev.OwnStateSet(before.state, own.state, own.timestamp))

    def break_streams(self) -> None:
        for number in list(self._streams):
            self._end_stream(number)

    def _interpret(self, out: Output) -> Output:
        return Output() if self._is_dead else super()._interpret(out)

    def _reach(self, order: Call) -> Pulled | Failure:
        if self._gets_through(order.peer, order.timeout_s):
            return super()._reach(order)
        return Failure("timeout")

    def _dial(self, peer: Address, hello: bytes) -> None:
        if self._gets_through(peer, self._settings.now.pull.pull_timeout_s):
            super()._dial(peer, hello)
        else:
            self._no_stream(peer)

    def _gets_through(self, peer: Address, within_s: float) -> bool:
        """Wait while the network is cut, as TCP does, which tries again."""
        deadline = monotonic() + within_s
        while self.is_cut_off(peer) and monotonic() < deadline:
            gevent.sleep(_TRY_AGAIN_S)
        return not self.is_cut_off(peer)

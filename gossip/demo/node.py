"""A daemon with fault injection: the demo can crash, revive and partition it within one process."""

from __future__ import annotations

from collections.abc import Callable
from time import monotonic

import gevent

from gossip.agent.daemon import Daemon
from gossip.core import events as ev
from gossip.core.effects import Output, SendRequest
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RawReply, RequestFailure

_RETRY_S = 0.1


class DemoNode(Daemon):
    """A `Daemon` that can crash and restart, and cannot reach peers for which `is_partitioned_from` holds."""

    _is_dead = False
    is_partitioned_from: Callable[[Address], bool] = staticmethod(lambda peer: False)

    @property
    def own_view(self) -> MemberView:
        """The node's view of itself, available even after a crash."""
        view = self.member(self.address)
        assert view is not None
        return view

    @property
    def display_name(self) -> str:
        """The node's name, or its address if it has none."""
        return self.own_view.name or str(self.address)

    def crash(self) -> None:
        """Stop as a killed process does: break all connections without announcing a leave."""
        self._is_dead = True
        for listener in self._listeners.values():
            listener.stop()
            listener.close_clients()
        self._listeners.clear()
        self.break_streams()
        gevent.killall(self._timers.values())
        self._requests.finish(0)

    def revive(self) -> None:
        """Restart with empty state. Raise OSError if the port is taken."""
        before = self._node.local_record.entry
        self._node = self._create_node(self.address)
        self._is_dead = False
        self.start()
        own = self._node.local_record.entry
        self.emit(ev.OwnStateSet(before.state, own.state, own.timestamp))

    def break_streams(self) -> None:
        """Close all of the node's streams."""
        for stream_id in list(self._streams):
            self._end_stream(stream_id)

    def _execute(self, out: Output) -> Output:
        return Output() if self._is_dead else super()._execute(out)

    def _send_request(self, request: SendRequest) -> RawReply | RequestFailure:
        if self._wait_for_link(request.peer, request.timeout_s):
            return super()._send_request(request)
        return RequestFailure("timeout")

    def _dial(self, peer: Address, hello: bytes) -> None:
        if self._wait_for_link(peer, self._settings.current.pull.pull_timeout_s):
            super()._dial(peer, hello)
        else:
            self._on_dial_failed(peer)

    def _wait_for_link(self, peer: Address, within_s: float) -> bool:
        """Wait out a partition as TCP would, up to `within_s`. Return whether `peer` is reachable."""
        deadline = monotonic() + within_s
        while self.is_partitioned_from(peer) and monotonic() < deadline:
            gevent.sleep(_RETRY_S)
        return not self.is_partitioned_from(peer)

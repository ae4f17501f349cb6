"""Answer concurrent `look` requests from one encoded overview.

After a node restarts, hundreds of attached workers ask for the member list at the same moment. Building and
buffering it for each of them would take time and memory in proportion to workers times members.
"""

from collections.abc import Callable

from gevent.lock import Semaphore
from msgspec import UNSET

from gossip.core.wire.address import Address
from gossip.server.api import JoinState, NodeApi
from gossip.server.commands.overview import build_overview
from gossip.server.control import protocol
from gossip.server.problems.readiness import Readiness

_HEAD = b'{"is":"picture","id":%d'  # the start of an encoded `OverviewMessage`; only this differs by client


class SharedOverview:
    """Builds one overview at a time. Requests that arrive during a build share the next one.

    A client therefore never receives an overview that is older than its request.
    """

    def __init__(self, node: NodeApi, readiness: Readiness, list_unverified: Callable[[], list[str]]) -> None:
        self._node = node
        self._readiness = readiness
        self._list_unverified = list_unverified
        self._lock = Semaphore()
        self._builds_begun = 0
        self._latest_build = 0  # the number of the build that produced `_tail`
        self._tail = b""

    def encode_response(self, request_id: int) -> tuple[bytes, bytes]:
        """Return an encoded `OverviewMessage` in two parts, of which the second is shared. May block."""
        begun_before_request = self._builds_begun
        with self._lock:
            if self._latest_build <= begun_before_request:
                self._builds_begun += 1
                # First, because the build may yield.
                reasons = self._readiness.why_incomplete(), self._readiness.why_not_discoverable()
                join_state = self._readiness.find_join_state()
                is_unreached = join_state is JoinState.UNREACHED
                unverified = self._list_unverified()
                allow = self._node.config.current.gossip.allow or UNSET
                message = protocol.OverviewMessage(
                    0,
                    build_overview(self._node),
                    *reasons,
                    unverified,
                    allow,
                    has_joined=join_state is JoinState.JOINED,
                    is_joining=join_state is JoinState.TRYING,
                    unreached=_explain_unreached(self._node.status().own.address) if is_unreached else UNSET,
                )
                self._tail = protocol.encode_message(message).removeprefix(_HEAD % 0)
                self._latest_build = self._builds_begun
            return _HEAD % request_id, self._tail


def _explain_unreached(own: Address) -> str:
    """Return why a node in `JoinState.UNREACHED` has not joined, and the remedy."""
    if own.is_loopback:
        return "other hosts cannot connect to a loopback address; listen on another one"
    return f"no member on another host has connected to it; open TCP port {own.port} in this host's firewall"

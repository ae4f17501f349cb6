"""Decide which connections the control socket accepts, so that programs cannot lock the operator out.

`control.max_clients` is the number of ordinary slots. A few reserved slots beyond that serve the operator's
commands, which identify themselves by sending data, usually an empty line, without waiting for the greeting.
The library waits for the greeting, and so it receives the refusal in place of the greeting.

Read-only clients have slots of their own, so that they cannot lock the node's user out.
"""

from collections import Counter
from dataclasses import dataclass
from time import monotonic

from gevent import socket
from gevent.select import POLLIN, poll

from gossip.common.util.system import open_files_limit
from gossip.core.settings import LiveSettings

RESERVED_SLOTS = 8  # per access level
RESERVED_SUBSCRIBERS_MAX = 4  # subscribers stay connected, so they may take only some of the reserved slots
_OTHER_DESCRIPTORS = 128  # left for gossip, files and programs; half of all if the limit is very low
_FIRST_DATA_WAIT_S = 0.25  # how long a client may take to claim a reserved slot
_FIRST_DATA_POLL_MS = 10
_WAITING_MAX = 16  # connections in that wait, each with a descriptor; a further one ends the oldest wait


class LimitError(Exception):
    """A client is refused. The message names the limit, and is sent to the client."""


@dataclass(eq=False)
class Slot:
    """The place of one connected client. `limit` describes the limit that made it take a reserved slot."""

    can_write: bool
    limit: str = ""
    is_subscriber: bool = False


class Admission:
    """The occupied slots of one control socket."""

    def __init__(self, settings: LiveSettings) -> None:
        self._settings = settings
        self._ordinary: Counter[bool] = Counter()  # by `can_write`
        self._reserved: set[Slot] = set()
        self._waits_begun = 0

    def admit(self, sock: socket.socket, *, can_write: bool) -> Slot:
        """Return a slot for a new connection, which the caller must `release`. Raise LimitError.

        Blocks for a moment if all ordinary slots are taken.
        """
        may_use_reserve = bool(self._describe_reached_limit(can_write)) and self._sends_first(sock)
        slot = Slot(can_write, self._describe_reached_limit(can_write))  # a slot may have become free
        if not slot.limit:
            self._ordinary[can_write] += 1
        elif may_use_reserve and len(self._reserved_slots(can_write)) < RESERVED_SLOTS:
            self._reserved.add(slot)
        else:
            raise LimitError(slot.limit)
        return slot

    def admit_subscription(self, slot: Slot) -> None:
        """Allow a client to subscribe, or raise LimitError if that would leave too few reserved slots."""
        others = sum(other.is_subscriber for other in self._reserved_slots(slot.can_write) - {slot})
        if slot.limit and others >= RESERVED_SUBSCRIBERS_MAX:
            raise LimitError(slot.limit)
        slot.is_subscriber = True

    def release(self, slot: Slot) -> None:
        """Free the slot of a client that has disconnected."""
        if slot.limit:
            self._reserved.remove(slot)
        else:
            self._ordinary[slot.can_write] -= 1

    def _reserved_slots(self, can_write: bool) -> set[Slot]:
        return {slot for slot in self._reserved if slot.can_write is can_write}

    def _describe_reached_limit(self, can_write: bool) -> str:
        """Return the limit that leaves no ordinary slot for this access level, or "" if one is free."""
        max_clients = self._settings.current.control.max_clients
        if self._ordinary[can_write] >= max_clients:
            return f"too many clients: control.max_clients is {max_clients}"
        open_files = open_files_limit()
        affordable = max(1, open_files - min(_OTHER_DESCRIPTORS, open_files // 2) - 2 * RESERVED_SLOTS)
        if self._ordinary.total() >= affordable:
            return (
                f"too many clients: the node's limit of {open_files} open files allows {affordable}; "
                "raise its LimitNOFILE, or `ulimit -Hn`"
            )
        return ""

    def _sends_first(self, sock: socket.socket) -> bool:
        """Wait briefly for data from a client that has not been greeted, and return whether any arrived."""
        self._waits_begun += 1
        last_wait = self._waits_begun + _WAITING_MAX
        deadline = monotonic() + _FIRST_DATA_WAIT_S
        poller = poll()
        poller.register(sock, POLLIN)
        while not poller.poll(_FIRST_DATA_POLL_MS):
            if monotonic() >= deadline or self._waits_begun >= last_wait:
                return False
        return True

"""Decide whether a node is part of its cluster yet, so that its program may lead and own keys.

Having members does not show that. A worker and its host's daemon know each other even if that daemon has
never reached its seeds, and the real cluster is doing all the work. So each node reports its `JoinStage` with
its table, and joins in one of three ways:

- It reads the table of a member that has joined.
- It founds the cluster: it has no seeds or is one of them, and has tried all its other contacts.
- It reads the table of a contact that has met a contact too. Nodes that list only each other would
  otherwise wait for each other for ever.

A node's contacts are its seeds, and the members on other hosts in its snapshot. Joining is never undone.
"""

from __future__ import annotations

from gossip.core.dissemination.join import JoinSchedule
from gossip.core.membership.lifecycle import Membership
from gossip.core.wire.address import Address
from gossip.core.wire.messages import JoinStage


class JoinProgress:
    """This node's `stage`, which is None once it has joined. Call `update` after every handler."""

    def __init__(self, membership: Membership, join_schedule: JoinSchedule) -> None:
        self.stage: JoinStage | None = JoinStage.ISOLATED
        self.contact: Address | None = None  # the latest whose table was read before the join
        self._membership = membership
        self._join_schedule = join_schedule
        own_host = membership.table.local_record.address.host
        self._saved = {each for each in membership.restored if each.host != own_host}
        self.update()

    @property
    def has_tried_contacts(self) -> bool:
        """Whether every seed and every saved member has either replied or failed."""
        return self._join_schedule.has_tried_all and not self._membership.restored

    def observe_table(self, peer: Address, stage: JoinStage | None) -> None:
        """Note the stage that a member has reported with its table."""
        is_contact = peer in self._saved or peer in self._membership.tombstones.seeds
        if stage is None or (is_contact and stage is JoinStage.MET):
            self.stage = None
        elif is_contact and self.stage is not None:
            self.stage = JoinStage.MET
            self.contact = peer

    def update(self) -> None:
        """Found the cluster, if this node may."""
        if self.stage is not None and self._join_schedule.may_start_alone and self.has_tried_contacts:
            self.stage = None

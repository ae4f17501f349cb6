"""Decide whether a node is part of its cluster yet, so that its program may lead and own keys.

Having members does not show that. A worker and its host's daemon know each other even if that daemon has
never reached its seeds, and the real cluster is doing all the work. So each node reports its `JoinStage` with
its table, and joins in one of three ways:

- It reads the table of a member that has joined, or that is on another host.
- It founds the cluster: it has no seeds or is one of them, and has tried its other seeds and saved members.
- It reads the table of a seed that has met a seed too. Nodes of one host that list only each other would
  otherwise wait for each other for ever.

That is never undone. But a node behind a firewall reads every table, although no other host lists it. So its
program also waits while the node `is_unreached`.
"""

from gossip.core.detection.self_check import SelfCheck
from gossip.core.dissemination.join import JoinSchedule
from gossip.core.membership.lifecycle import Membership
from gossip.core.wire.address import Address
from gossip.core.wire.messages import JoinStage


class JoinProgress:
    """This node's `stage`, which is None once it has joined. Call `update` after every handler."""

    def __init__(self, membership: Membership, join_schedule: JoinSchedule, self_check: SelfCheck) -> None:
        self.stage: JoinStage | None = JoinStage.ISOLATED
        self._membership = membership
        self._join_schedule = join_schedule
        self._self_check = self_check
        self.update()

    @property
    def is_unreached(self) -> bool:
        """Whether this node is no seed and has peers at other IPs, but no sign that any has admitted it."""
        return not self._join_schedule.may_start_alone and self._self_check.awaits_admission

    @property
    def has_tried_contacts(self) -> bool:
        """Whether every seed and every saved member has either replied or failed."""
        return self._join_schedule.has_tried_all and not self._membership.restored

    def observe_table(self, peer: Address, stage: JoinStage | None) -> None:
        """Note the stage that a member has reported with its table."""
        is_remote = peer.host != self._membership.table.local_record.address.host
        is_seed = self._join_schedule.is_seed(peer)
        if stage is None or is_remote or (is_seed and stage is JoinStage.MET):
            self.stage = None
        elif is_seed and self.stage is not None:
            self.stage = JoinStage.MET

    def update(self) -> None:
        """Found the cluster, if this node may."""
        if self.stage is not None and self._join_schedule.may_start_alone and self.has_tried_contacts:
            self.stage = None

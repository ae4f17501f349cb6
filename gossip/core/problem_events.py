"""The events of announced problems (`wire/problem_rows.py`). They are declared like those in `events.py`."""

from gossip.core.events import Event
from gossip.core.wire.address import Address


class ProblemAnnounced(Event, name="problem_announced", module="membership", level="warning"):
    """A member, possibly this node, announces a lasting problem of its own, because of `notify.problems`."""

    member: Address
    problem: str
    why: str
    since: int
    name: str | None = None


class ProblemWithdrawn(Event, name="problem_withdrawn", module="membership"):
    """A member no longer announces a problem, because the problem has ended or the record has no room."""

    member: Address
    problem: str
    name: str | None = None

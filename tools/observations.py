"""Parse the logs of gossipd and Serf, for the benchmarks that time real nodes: `make race` and `make hosts`.

Both parsers yield observations under gossipd's event names. The kinship program logs in gossipd's format.
"""

import json
import re
from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import Final, NamedTuple

LISTENING_EVENT: Final = "listener_started"
STATE_EVENT: Final = "state_changed"
_LEFT_EVENT: Final = "member_left"  # gossipd logs `member_blacklisted` with the reason "left"
_STATUSES: Final = {
    "member_added": "alive",
    "member_answered": "alive",
    "member_unreachable": "alive",  # it stays a member
    "member_forgiven": "alive",
    "member_suspected": "suspect",
    "member_blacklisted": "dead",
    _LEFT_EVENT: "left",
    "member_forgotten": "unknown",
}
# Decoding only these lines keeps the benchmark from taking CPU time from the nodes.
_GOSSIPD_LINE: Final = re.compile(
    rb'"event": ?"(%s)"' % "|".join((*_STATUSES, LISTENING_EVENT, STATE_EVENT)).encode()
)
_SERF_EVENTS: Final = {
    "EventMemberJoin": "member_added",
    "EventMemberUpdate": STATE_EVENT,
    "Suspect": "member_suspected",
    "EventMemberFailed": "member_blacklisted",
    "EventMemberLeave": _LEFT_EVENT,
    "EventMemberReap": "member_forgotten",
}
_SERF_LINE: Final = re.compile(rb"(?:serf|memberlist): (%s):? (\S+)" % "|".join(_SERF_EVENTS).encode())


class Observation(NamedTuple):
    """At the Unix time `at`, the node `observer` logged `event` about `member`."""

    at: float
    observer: str
    event: str
    member: str
    state: int | None = None  # None if the log line has no state
    times: int = 1  # more if the line stands for suppressed repeats

    @property
    def status(self) -> str | None:
        """The member's status after the event: alive, suspect, dead, left or unknown. None if unaffected."""
        return _STATUSES.get(self.event)


def parse_gossipd_log(observer: str, lines: Iterable[bytes], now: float = 0.0) -> Iterator[Observation]:
    """Yield the observations in lines of gossipd's JSON log. They have timestamps, so `now` is unused."""
    for line in filter(_GOSSIPD_LINE.search, lines):
        fields = json.loads(line)
        yield Observation(
            at=datetime.fromisoformat(fields["ts"]).timestamp(),
            observer=observer,
            event=_LEFT_EVENT if fields.get("reason") == "left" else fields["event"],
            member=fields.get("member", observer),
            state=fields.get("state"),
            times=fields.get("repeated", 1),
        )


def parse_serf_log(observer: str, lines: Iterable[bytes], now: float) -> Iterator[Observation]:
    """Yield the observations in lines of Serf's log, dated `now` because Serf logs only whole seconds."""
    for line in lines:
        if match := _SERF_LINE.search(line):
            name, member = (part.decode("utf-8") for part in match.groups())
            is_start = name == "EventMemberJoin" and member == observer
            yield Observation(now, observer, LISTENING_EVENT if is_start else _SERF_EVENTS[name], member)

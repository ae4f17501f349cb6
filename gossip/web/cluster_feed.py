"""What the page of a cluster needs: each machine, how it is and since when, and what happened within a day.

A browser gets all of it first, then only what differs, once a second at most. In between a sign of life comes
that scripts can see: so an old page never says that all is well.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

import gevent
import msgspec
from gevent.lock import Semaphore

from gossip.api import RunningNode
from gossip.commands.explain import Now, now_of
from gossip.core.text import count
from gossip.core.views import member_text, outage, outage_text
from gossip.core.views.timeline import Line, lines_of
from gossip.util.slices import in_slices

_LOOK_S = 1.0
_SHARE = 0.2  # of the time, at most, goes into looking at the node: with 10,000 members that takes a while
_ALIVE_S = 5.0
_TOLD = 3  # so many outages are told beside the first
_PASSING = ("well", "in doubt")  # which passes in seconds


class Machine(msgspec.Struct, frozen=True):
    """A row of the table.

    health: reads well after "has been", as in "has been dead for 4 minutes".
    rank: the smaller, the worse it is.
    is_ill: somebody should look after it.
    since: when its health became what it is, in Unix seconds by the node's clock.
    """

    address: str
    name: str
    tags: Mapping[str, str]
    state: int
    health: str
    rank: int
    is_ill: bool = msgspec.field(name="is_ill")
    since: int | None = None
    note: str = ""


class Verdict(msgspec.Struct, frozen=True):
    """Whether all is well or, if not, which machine, since when and why.

    headline: one sentence. detail: what one asks next. title: the same in a word, for the tab.
    """

    headline: str
    detail: Sequence[str]
    title: str
    is_ill: bool = msgspec.field(default=False, name="is_ill")


class Machines:
    """Tells browsers how the machines are that `node` knows; `invitation` is the command that adds one."""

    def __init__(self, node: RunningNode, invitation: str) -> None:
        self._node = node
        self._invitation = invitation
        self._turn = Semaphore()
        self._version = -1
        self._again_at = 0.0
        self._verdict: Verdict | None = None
        self._machines: Mapping[str, Machine] = {}
        self._lines: Mapping[int, Line] = {}

    def batches(self) -> Iterator[bytes]:
        """Yield server-sent events until the browser leaves."""
        yield b"retry: 1000\n\n"
        machines: Mapping[str, Machine] = {}
        lines: Mapping[int, Line] = {}
        version, said_at = -1, 0.0
        while True:
            self._look()
            now = time.monotonic()
            if version != self._version:
                first = {"is_all": True, "invitation": self._invitation} if version < 0 else {}
                before, past = machines, lines
                version, said_at, machines, lines = self._version, now, self._machines, self._lines
                news = {
                    "verdict": self._verdict,
                    "machines": [each for key, each in machines.items() if before.get(key) != each],
                    "gone": [key for key in before if key not in machines],
                    "lines": [each for key, each in lines.items() if past.get(key) != each],
                    "past": [key for key in past if key not in lines],
                }
                yield self._message(first | news)
            elif now - said_at >= _ALIVE_S:
                said_at = now
                yield self._message({})
            gevent.sleep(_LOOK_S)

    def _look(self) -> None:
        """Look at the node again, if there is something new to see. Other browsers wait for that."""
        with self._turn:
            version, began = self._node.history.version, time.monotonic()
            if version == self._version or began < self._again_at:
                return
            now, happened = now_of(self._node, time.time()), self._node.history.numbered()
            self._machines = machines_of(self._node, now, time.time())
            self._lines = {line.number: line for line in lines_of(happened, [*now.members, *now.gone])}
            self._verdict = verdict_of(now, self._machines, [*self._lines.values()])
            self._version = version
            self._again_at = time.monotonic() + (time.monotonic() - began) / _SHARE

    def _message(self, news: Mapping[str, object]) -> bytes:
        own = {"now": round(time.time(), 3), "own": str(self._node.address)}
        return b"data: %s\n\n" % msgspec.json.encode({**own, **news})


def machines_of(node: RunningNode, now: Now, wall: float) -> dict[str, Machine]:
    """Return how each machine is, by its address. Those that have left are none any more."""
    among, machines = outage.conditions(now.outages), dict[str, Machine]()
    for view in in_slices((*now.members, *(view for view in now.gone if view.fate != "left"))):
        address = view.entry.address
        how = among.get(address) or member_text.condition(view)
        key, at = str(address), member_text.since(view, node.history.well_since(address), wall)
        since = None if at is None else round(at)
        name, state, rank = view.name or key, view.entry.state, member_text.ORDER.index(how.word)
        is_ill = how.word in member_text.ILL
        machines[key] = Machine(key, name, view.tags, state, how.word, rank, is_ill, since, how.note)
    return machines


def verdict_of(now: Now, machines: Mapping[str, Machine], lines: Sequence[Line]) -> Verdict:
    """Say how the cluster is, in the same words as messages to people."""
    views = [*now.members, *(view for view in now.gone if view.fate != "left")]
    aside = [each for each in machines.values() if not (each.is_ill or each.health in _PASSING)]
    if not now.outages:
        kinds = Counter(each.health for each in aside)
        well = count(len(machines) - len(aside), "machine is", "machines are")
        headline = f"{', '.join([f'{well} well', *(f'{many} {health}' for health, many in kinds.items())])}."
        if not aside:
            headline = f"All {count(len(machines), 'machine', 'machines')} are well."
        # The last trouble is told, so that nobody wonders why the phone buzzed.
        last = [each for each in lines if each.kind in ("back", "well")][-1:]
        before = [
            f"The last trouble ended at {member_text.clock(at.at)} UTC: {at.who} {at.what}." for at in last
        ]
        return Verdict(headline, [*before, *(_said(each, now.wall) for each in aside[:_TOLD])], "All well")
    first, *others = now.outages
    headline, which = outage_text.described(first)
    if first.how == "silent":
        perhaps = f"Perhaps only {outage_text.name(now.members[0])} is cut off. Look at the page of another machine."
        return Verdict(f"{headline}.", [perhaps], "Cut off?", is_ill=True)
    more, works = len(others) - _TOLD, sum(each.health not in member_text.IDLE for each in machines.values())
    roles = {view.tags.get("role") for view in views}  # if all have the same, it is said who still works
    is_news = (len(roles) > 1 or None in roles) and any(each.how != "stopped" for each in now.outages)
    begins_with_name = first.how != "stopped" and len(first.machines) > 1 and not first.places
    detail = [
        member_text.stopped(which if begins_with_name else outage_text.upper(which)) if which else "",
        outage_text.about(first),
        *map(outage_text.sentence, others[:_TOLD]),
        f"And {count(more, 'other outage', 'other outages')}." if more > 0 else "",
        outage_text.more_services(outage_text.unnamed(now.outages)),
        *outage_text.work(now.outages, views),
        f"{works} of {first.of} machines still {'works' if works == 1 else 'work'}." * is_news,
        *(_said(each, now.wall) for each in aside[:_TOLD]),
    ]
    title = f"{sum(each.is_ill for each in machines.values())} ill: {outage_text.listed(first)}"
    return Verdict(f"{headline}.", [*filter(None, detail)], title, is_ill=True)


def _said(machine: Machine, wall: float) -> str:
    """Say how a machine is that is neither ill nor well."""
    since = f" since {member_text.moment(machine.since, wall)}" if machine.since is not None else ""
    return member_text.stopped(f"{machine.name} is {machine.health}{since}: {machine.note}")

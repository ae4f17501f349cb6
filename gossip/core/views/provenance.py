"""The history of each address, for `explain`: who mentioned it, what was believed or refused, and why.

It is made from the node's events, so it agrees with the log.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping

from msgspec import Struct

from gossip.core import events as ev
from gossip.core.wire.address import Address


class ProvenanceEntry(Struct):
    """Something that happened `count` times, from `first` to `last` (Unix seconds, by this node's clock)."""

    first: int
    last: int
    count: int
    what: str
    source: str
    detail: str


class Provenance:
    """Keeps the first record of each address and its latest `history` ones, for up to `size_max` addresses.

    Records about an address's conduct may fill half of its history and stay there longer than routine ones.
    Otherwise a liar could push its lies out by changing its state often.
    When there are too many addresses, the oldest one that isn't a member is dropped. If `history` is 0,
    nothing is kept.
    The records of an address are one text, a line each: that takes a third of the memory of objects.
    """

    def __init__(self, history: int, size_max: int) -> None:
        self._logs: dict[Address, str] = {}
        self.set_limits(history, size_max)

    def set_limits(self, history: int, size_max: int) -> None:
        """Apply changed limits. A history that is too long is cut when the next record is added to it."""
        self._history = history
        self._size_max = size_max
        if not history:
            self._logs.clear()

    def __len__(self) -> int:
        return len(self._logs)

    def observe_events(
        self, events: Iterable[ev.Event], wall: float, members: Container[Address] = ()
    ) -> None:
        """Add what happened. A repeated record only raises its count."""
        if not self._history:
            return
        for event in events:
            for subject, said in _format_entries(event):
                if subject not in self._logs and len(self._logs) >= self._size_max:
                    if isinstance(event, ev.ClientRefused):  # strangers can name any address
                        continue
                    self._evict_address(members)
                self._add(subject, int(wall), said)

    def entries_for(self, address: Address) -> list[ProvenanceEntry]:
        lines = (line.split("\t") for line in self._logs.get(address, "").split("\n") if line)
        return [
            ProvenanceEntry(int(first), int(last), int(count), *said) for first, last, count, *said in lines
        ]

    def _add(self, subject: Address, at: int, fields: str) -> None:
        story = self._logs.get(subject, "")
        first, count, begin = str(at), 1, -1
        found = story.find(f"\t{fields}\n")  # no field contains a tab, so this matches whole fields
        if found >= 0:
            begin = story.rfind("\n", 0, found) + 1
            first, _, earlier = story[begin:found].split("\t")
            count += int(earlier)
            story = story[:begin] + story[found + len(fields) + 2 :]
        line = f"{first}\t{at}\t{count}\t{fields}\n"
        # The first record keeps its place: it says how this node learned of the address.
        story = line + story if begin == 0 else story + line
        if story.count("\n") > self._history + 1:
            story = self._trim(story)
        self._logs[subject] = story

    def _trim(self, story: str) -> str:
        """Drop the oldest records. Those about conduct go only if they fill more than half of the history."""
        first, *lines = story.split("\n")[:-1]
        conduct = [line for line in lines if line.split("\t")[3] in _CONDUCT_LABELS]
        kept = set(conduct[max(0, len(conduct) - self._history // 2) :])
        rest = [line for line in lines if line not in kept]
        kept.update(rest[len(lines) - self._history :])
        return "".join(f"{line}\n" for line in [first, *(line for line in lines if line in kept)])

    def _evict_address(self, members: Container[Address]) -> None:
        """Drop the oldest history that isn't a member's, so invented addresses can't push members out."""
        for _ in range(len(self._logs)):
            oldest = next(iter(self._logs))
            story = self._logs.pop(oldest)
            if oldest not in members:
                return
            self._logs[oldest] = story
        del self._logs[next(iter(self._logs))]


_ENTRY = "state {0.state} of {0.timestamp}"
# What is recorded of the node that an event's first field names: what happened, the source, and a detail.
_CONDUCT_TEMPLATES: Mapping[type[ev.Event], str] = {  # is kept longer than the rest
    ev.StrikeGiven: "strike given\t\t{0.reason}, strike {0.strikes}",
    ev.PeerDistrusted: "hints not trusted\t\tfor {0.for_s:g} s",
    ev.MemberBlacklisted: "blacklisted\t\t{0.reason}",
    ev.MemberRejoined: "a member again\t\tstate {0.state}",
    ev.MemberBlocked: "blocked by hand\t\t",
    ev.MemberUnblocked: "unblocked by hand\t\t",
    ev.OwnEntryRefuted: "contradicted this node\t\t",
}
_FALSE_HINT = "told a false or stale hint"
_CONDUCT_LABELS = {_FALSE_HINT, *(told.split("\t")[0] for told in _CONDUCT_TEMPLATES.values())}
_TEMPLATES: Mapping[type[ev.Event], str] = {
    **_CONDUCT_TEMPLATES,
    ev.CandidateDiscovered: "mentioned\t{0.source}\t",
    ev.CandidateRefused: "not admitted\t\t{0.reason}",
    ev.HintReceived: "hint heard\t{0.source}\t" + _ENTRY,
    ev.HintIgnored: "hint ignored\t{0.source}\t{0.reason}",
    ev.HintDisproved: "hint disproved\t{0.source}\t" + _ENTRY,
    ev.MemberAdded: "admitted\t{0.source}\t" + _ENTRY,
    ev.StateChanged: "entry taken\t{0.source}\t" + _ENTRY,
    ev.EntryRefreshed: "entry taken\t{0.source}\t" + _ENTRY,
    ev.PullFailed: "pull failed\t\t{0.reason} ({0.purpose})",
    ev.SuspicionReceived: "suspected by\t{0.source}\t",
    ev.KeyChanged: "signs with another key\t\t",
    ev.NameConflict: "name shared\t\t{0.name}, with {0.other}",
    ev.MemberUnreachable: "unreachable from here\t{0.source}\t",
    ev.MemberFlapping: "unsteady\t\t{0.changes} changes within five minutes",
    ev.MemberStable: "steady again\t\tafter {0.after_s:.0f} s",
    ev.RetryFailed: "retry failed\t\t{0.reason}",
    ev.MemberForgotten: "forgotten\t\t",
    ev.MemberExcluded: "not in gossip.allow\t\t",
    ev.ClusterMismatch: "of another cluster\t\t{0.theirs}",
}


def _format_entries(event: ev.Event) -> Iterator[tuple[Address, str]]:
    """Yield a record for each address that an event is about."""
    match event:
        case ev.PullFinished(peer=peer, purpose=purpose, rejected=rejected):
            if purpose != "round":
                yield peer, f"answered\t\t{purpose}"
            for reason in rejected:
                yield peer, f"lines rejected\t\t{reason}"
        case ev.ClientRefused(host, reason, Address() as named):
            yield named, f"refused as a caller\t{host}\t{reason}"
        case ev.MemberDescribed(member, name, tags, source):
            said = " ".join([name, *(f"{tag}={tags[tag]}" for tag in tags)])
            yield member, f"described\t{source}\t{said}"
        case ev.MemberBlacklisted(member, "left"):
            yield member, "left\t\t"
        case ev.ClusterMismatch(peer, ""):
            yield peer, "of another cluster\t\t(none)"
        case _ if type(event) in _TEMPLATES:
            yield getattr(event, event.__struct_fields__[0]), _TEMPLATES[type(event)].format(event)
    if isinstance(event, ev.HintDisproved):
        yield event.source, f"{_FALSE_HINT}\t\tabout {event.member}"
    elif isinstance(event, ev.NameConflict):
        yield event.other, f"name shared\t\t{event.name}, with {event.member}"

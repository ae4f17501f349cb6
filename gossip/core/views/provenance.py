"""An audit trail per address, for `explain`: who reported it, what was accepted or rejected, and why.

The trail is derived from the node's events, so it agrees with the log. Each event is formatted by a template,
and an entry that repeats an earlier one only increases its count.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping

from msgspec import Struct

from gossip.core import events as ev
from gossip.core.wire.address import Address


class ProvenanceEntry(Struct):
    """Something that happened `count` times between `first` and `last`, in this node's Unix seconds."""

    first: int
    last: int
    count: int
    what: str
    source: str
    detail: str


class Provenance:
    """Keeps the first entry and the latest `history` entries of up to `size_max` addresses.

    Entries about a node's conduct may fill half of its trail and outlast routine entries. Otherwise a
    malicious member could flush the evidence against it by changing its state often. When the address limit
    is reached, the oldest non-member is evicted. If `history` is 0, nothing is kept.

    Each trail is stored as one string of tab-separated lines, which takes a third of the memory of objects.
    """

    def __init__(self, history: int, size_max: int) -> None:
        self._logs: dict[Address, str] = {}
        self.set_limits(history, size_max)

    def set_limits(self, history: int, size_max: int) -> None:
        """Apply new limits. A trail that is too long is trimmed when its next entry is added."""
        self._history = history
        self._size_max = size_max
        if not history:
            self._logs.clear()

    def __len__(self) -> int:
        return len(self._logs)

    def observe_events(
        self, events: Iterable[ev.Event], wall: float, members: Container[Address] = ()
    ) -> None:
        """Add entries for `events`. The trails of `members` are evicted last."""
        if not self._history:
            return
        for event in events:
            for subject, fields in _format_entries(event):
                if subject not in self._logs and len(self._logs) >= self._size_max:
                    if isinstance(event, ev.ClientRefused):  # an outsider can name any address
                        continue
                    self._evict_address(members)
                self._add(subject, int(wall), fields)

    def entries_for(self, address: Address) -> list[ProvenanceEntry]:
        """Return an address's first entry, then the others from least to most recently seen."""
        lines = (line.split("\t") for line in self._logs.get(address, "").split("\n") if line)
        return [
            ProvenanceEntry(int(first), int(last), int(count), *fields)
            for first, last, count, *fields in lines
        ]

    def _add(self, subject: Address, at: int, fields: str) -> None:
        """Append an entry, given as "what<TAB>source<TAB>detail", merging it with an identical one."""
        trail = self._logs.get(subject, "")
        first = str(at)
        count = 1
        begin = -1
        found = trail.find(f"\t{fields}\n")  # no field contains a tab, so this matches whole fields
        if found >= 0:
            begin = trail.rfind("\n", 0, found) + 1
            first, _, earlier = trail[begin:found].split("\t")
            count += int(earlier)
            trail = trail[:begin] + trail[found + len(fields) + 2 :]
        line = f"{first}\t{at}\t{count}\t{fields}\n"
        # The first entry keeps its place: it shows how this node learned of the address.
        trail = line + trail if begin == 0 else trail + line
        if trail.count("\n") > self._history + 1:
            trail = self._trim(trail)
        self._logs[subject] = trail

    def _trim(self, trail: str) -> str:
        """Drop a trail's oldest entries, sparing the first and up to half a trail of conduct entries."""
        first, *lines = trail.split("\n")[:-1]
        conduct = [line for line in lines if line.split("\t")[3] in _CONDUCT_LABELS]
        retained = set(conduct[max(0, len(conduct) - self._history // 2) :])
        rest = [line for line in lines if line not in retained]
        retained.update(rest[len(lines) - self._history :])
        return "".join(f"{line}\n" for line in [first, *(line for line in lines if line in retained)])

    def _evict_address(self, members: Container[Address]) -> None:
        """Evict the oldest non-member's trail, or the oldest trail if all belong to members."""
        for _ in range(len(self._logs)):
            oldest = next(iter(self._logs))
            trail = self._logs.pop(oldest)
            if oldest not in members:
                return
            self._logs[oldest] = trail
        del self._logs[next(iter(self._logs))]


_ENTRY = "state {0.state} of {0.timestamp}"
# Templates of "what<TAB>source<TAB>detail", for the address in the event's first field.
_CONDUCT_TEMPLATES: Mapping[type[ev.Event], str] = {  # these outlast routine entries
    ev.StrikeGiven: "strike given\t\t{0.reason}, strike {0.strikes}",
    ev.PeerDistrusted: "hints not trusted\t\tfor {0.for_s:g} s",
    ev.MemberBlacklisted: "blacklisted\t\t{0.reason}",
    ev.MemberRejoined: "a member again\t\tstate {0.state}",
    ev.MemberBlocked: "blocked by hand\t\t",
    ev.MemberUnblocked: "unblocked by hand\t\t",
    ev.OwnEntryRefuted: "contradicted this node\t\t",
}
_FALSE_HINT = "told a false or stale hint"
_CONDUCT_LABELS = {_FALSE_HINT, *(template.split("\t")[0] for template in _CONDUCT_TEMPLATES.values())}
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
    """Yield (address, tab-separated entry) for each address that an event concerns."""
    match event:
        case ev.PullFinished(peer=peer, purpose=purpose, rejected=rejected):
            if purpose != "round":
                yield peer, f"answered\t\t{purpose}"
            for reason in rejected:
                yield peer, f"lines rejected\t\t{reason}"
        case ev.ClientRefused(host, reason, Address() as named):
            yield named, f"refused as a caller\t{host}\t{reason}"
        case ev.MemberDescribed(member, name, tags, source):
            fields = " ".join([name, *(f"{tag}={tags[tag]}" for tag in tags)])
            yield member, f"described\t{source}\t{fields}"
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

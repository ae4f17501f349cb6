"""An audit trail per address, for `explain`: who reported it, what was accepted or rejected, and why.

The trail is derived from the node's events, so it agrees with the log. Each event is formatted by a template,
and an entry that repeats an earlier one only increases its count.
"""

from collections.abc import Container, Iterable, Iterator, Mapping
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from gossip.core import events as ev
from gossip.core.views.member_log import MemberLog
from gossip.core.wire.address import Address

_MAX_FORGOTTEN = 100


class ProvenanceEntry(Struct, frozen=True):
    """Something that happened `count` times between `first` and `last`, in this node's Unix seconds."""

    first: int
    last: int
    count: int
    what: str
    source: str
    detail: str


class _Text(NamedTuple):
    """The text of a ProvenanceEntry, or `str.format` templates for it."""

    what: str
    source: str = ""
    detail: str = ""


class Provenance:
    """Keeps the first entry and the latest `history` entries of up to `size_max` addresses.

    Entries about a node's conduct may fill half of its trail and outlast routine entries. Otherwise a
    malicious member could flush the evidence against it by changing its state often. When the address limit
    is reached, the oldest non-member is evicted. Only the most recently forgotten or retired nodes keep their
    trails, so that churn does not fill the log. If `history` is 0, nothing is kept.
    """

    def __init__(self, history: int, size_max: int) -> None:
        self._log: MemberLog[Address, ProvenanceEntry] = MemberLog()
        self._forgotten: dict[Address, None] = {}  # oldest first
        self.set_limits(history, size_max)

    def set_limits(self, history: int, size_max: int) -> None:
        """Apply new limits. A trail that is too long is trimmed when its next entry is added."""
        self._history = history
        self._size_max = size_max
        if not history:
            self._log = MemberLog()

    def __len__(self) -> int:
        return len(self._log.by_member)

    def observe_events(
        self, events: Iterable[ev.Event], wall: float, members: Container[Address] = ()
    ) -> None:
        """Add entries for `events`. The trails of `members` are evicted last."""
        if not self._history:
            return
        for event in events:
            for subject, text in _format_entries(event):
                if subject not in self._log.by_member and len(self) >= self._size_max:
                    if isinstance(event, ev.ClientRefused):  # an outsider can name any address
                        continue
                    self._log.evict_member(preferred=members)
                self._add(subject, int(wall), text)
            if isinstance(event, ev.MemberForgotten | ev.MemberUnblocked | ev.MemberRetired):
                self._note_forgotten(event.member)
            elif isinstance(event, ev.MemberAdded):
                self._forgotten.pop(event.member, None)

    def entries_for(self, address: Address) -> list[ProvenanceEntry]:
        """Return an address's first entry, then the others from least to most recently seen."""
        return list(self._log.entries_for(address).values())

    def _note_forgotten(self, address: Address) -> None:
        """Note that a node is neither a member nor a tombstone, and drop the oldest such trail if needed."""
        self._forgotten[address] = None
        if len(self._forgotten) > _MAX_FORGOTTEN:
            oldest = next(iter(self._forgotten))
            del self._forgotten[oldest]
            self._log.remove_member(oldest)

    def _add(self, subject: Address, at: int, text: _Text) -> None:
        """Append an entry, or count it if the trail has one with the same text."""
        for position, (entry_id, earlier) in enumerate(self._log.entries_for(subject).items()):
            if (earlier.what, earlier.source, earlier.detail) == text:
                repeated = replace(earlier, last=at, count=earlier.count + 1)
                if position == 0:  # it keeps its place, because it shows how this node learned of the address
                    self._log.replace(subject, entry_id, repeated)
                else:
                    self._log.remove(subject, entry_id)
                    self._log.append(subject, repeated)
                break
        else:
            self._log.append(subject, ProvenanceEntry(at, at, 1, *text))
        self._trim(subject)

    def _trim(self, subject: Address) -> None:
        """Drop a trail's oldest entries, sparing the first and up to half a trail of conduct entries."""
        trail = self._log.entries_for(subject)
        excess = len(trail) - 1 - self._history
        if excess <= 0:
            return
        _, *later = trail
        conduct = [entry_id for entry_id in later if trail[entry_id].what in _CONDUCT_LABELS]
        spared = conduct[max(0, len(conduct) - self._history // 2) :]
        for entry_id in [each for each in later if each not in spared][:excess]:
            self._log.remove(subject, entry_id)


_ENTRY = "state {0.state} of {0.timestamp}"
# Templates for the address in the event's first field.
_CONDUCT_TEMPLATES: Mapping[type[ev.Event], _Text] = {  # these outlast routine entries
    ev.StrikeGiven: _Text("strike given", detail="{0.reason}, strike {0.strikes}"),
    ev.PeerDistrusted: _Text("hints not trusted", detail="for {0.for_s:g} s"),
    ev.MemberBlacklisted: _Text("blacklisted", detail="{0.reason}"),
    ev.MemberDisplaced: _Text("taken by another host", detail="{0.by}"),
    ev.MemberMissing: _Text("missing since the start", detail="{0.reason}"),
    ev.MemberRejoined: _Text("a member again", detail="state {0.state}"),
    ev.MemberBlocked: _Text("blocked by hand"),
    ev.MemberUnblocked: _Text("unblocked by hand"),
    ev.MemberRetired: _Text("retired"),
    ev.OwnEntryRefuted: _Text("contradicted this node"),
}
_FALSE_HINT = "told a false or stale hint"
_CONDUCT_LABELS = {_FALSE_HINT, *(template.what for template in _CONDUCT_TEMPLATES.values())}
_TEMPLATES: Mapping[type[ev.Event], _Text] = {
    **_CONDUCT_TEMPLATES,
    ev.CandidateDiscovered: _Text("mentioned", source="{0.source}"),
    ev.CandidateRefused: _Text("not admitted", detail="{0.reason}"),
    ev.HintReceived: _Text("hint heard", source="{0.source}", detail=_ENTRY),
    ev.HintIgnored: _Text("hint ignored", source="{0.source}", detail="{0.reason}"),
    ev.HintDisproved: _Text("hint disproved", source="{0.source}", detail=_ENTRY),
    ev.MemberAdded: _Text("admitted", source="{0.source}", detail=_ENTRY),
    ev.StateChanged: _Text("entry taken", source="{0.source}", detail=_ENTRY),
    ev.EntryRefreshed: _Text("entry taken", source="{0.source}", detail=_ENTRY),
    ev.PullFailed: _Text("pull failed", detail="{0.reason} ({0.purpose})"),
    ev.SuspicionReceived: _Text("suspected by", source="{0.source}"),
    ev.KeyChanged: _Text("signs with another key"),
    ev.NameConflict: _Text("name shared", detail="{0.name}, with {0.other}"),
    ev.MemberUnreachable: _Text("unreachable from here", source="{0.source}"),
    ev.MemberFlapping: _Text("unsteady", detail="{0.changes} changes within five minutes"),
    ev.MemberStable: _Text("steady again", detail="after {0.after_s:.0f} s"),
    ev.RetryFailed: _Text("retry failed", detail="{0.reason}"),
    ev.MemberForgotten: _Text("forgotten"),
    ev.MemberExcluded: _Text("not in gossip.allow"),
    ev.ClusterMismatch: _Text("of another cluster", detail="{0.theirs}"),
    ev.AddressReused: _Text("address reused", detail="by a node of another cluster"),
    ev.RecordRejected: _Text("record rejected", detail="{0.detail}"),
}


def _format_entries(event: ev.Event) -> Iterator[tuple[Address, _Text]]:
    """Yield the address and the text of an entry for each address that an event concerns."""
    match event:
        case ev.PullFinished(peer=peer, purpose=purpose, rejected=rejected):
            if purpose != "round":
                yield peer, _Text("answered", detail=purpose)
            for reason in rejected:
                yield peer, _Text("lines rejected", detail=reason)
        case ev.ClientRefused(host, reason, Address() as named):
            yield named, _Text("refused as a caller", source=host, detail=reason)
        case ev.MemberDescribed(member, name, tags, source):
            fields = " ".join([name, *(f"{tag}={tags[tag]}" for tag in tags)])
            yield member, _Text("described", source=source, detail=fields)
        case ev.MemberBlacklisted(member, "left"):
            yield member, _Text("left")
        case ev.ClusterMismatch(peer, ""):
            yield peer, _Text("of another cluster", detail="(none)")
        case _ if type(event) in _TEMPLATES:
            text = _Text(*(template.format(event) for template in _TEMPLATES[type(event)]))
            yield getattr(event, event.__struct_fields__[0]), text
    if isinstance(event, ev.HintDisproved):
        yield event.source, _Text(_FALSE_HINT, detail=f"about {event.member}")
    elif isinstance(event, ev.NameConflict):
        yield event.other, _Text("name shared", detail=f"{event.name}, with {event.member}")

"""The last day of membership changes, as `explain` and the web UI show them.

`History` turns host changes and events into `HistoryEntry` values and coalesces noise: a leave followed by a
return becomes one restart, and of consecutive state changes only the last is kept. The size is bounded per
member and in total. Routine work, such as a deploy, gives way to failures. Beyond that, eviction takes the
most frequent kind of entry of the busiest member, so that one noisy member cannot push out the history of
others. Entries are stored in the snapshot and survive a restart.

Times are Unix seconds by this node's clock.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import takewhile
from typing import Any, assert_never, get_args

from msgspec.structs import replace

from gossip.core import events as ev
from gossip.core.host import DisplacedHost, HostId, address_of
from gossip.core.membership.feed import HostChange
from gossip.core.states import Cause
from gossip.core.text import printable
from gossip.core.views.member_log import MemberLog
from gossip.core.views.models import ArrivalKind, DepartureKind, HistoryEntry, HistoryKind, MemberView
from gossip.core.wire.address import Address
from gossip.core.wire.record import Record

MAX_HISTORY_ENTRIES = 500
_MAX_ENTRIES_PER_MEMBER = 50  # fewer once the log is full
_ROUTINE_SHARE = 0.2  # of a full log; with fewer routine entries, they count like any other
_LATEST_DEPARTURES = 20
_RECENT_S = 3600.0  # long enough for a reboot, or for an operator to follow up an alert
_RECENT_ENTRIES_MAX = MAX_HISTORY_ENTRIES // 2
_LATEST_DEATHS = MAX_HISTORY_ENTRIES // 4
_OUTAGE_S = 600.0  # an outage keeps all its deaths for this long
DAY_S = 86_400.0
_SETTLING_S = 60.0  # discovery of existing members ends after a pause of this length
_RESTART_GRACE_S = 10.0
_DETAIL_MAX = 200  # characters
_MAX_SIMILAR_COMMANDS = 10
_NAME = "name"
_COALESCED_KINDS = frozenset({"state", "false"})  # of consecutive entries, only the last is kept
_ROUTINE_KINDS = frozenset({"started", "joined", "left", "restarted", "described", "state", "event"})
_DEPARTED_KINDS = frozenset({*get_args(DepartureKind), "unblocked"})
_REPUTATION_KINDS = frozenset({"unsteady", "steady", "false"})  # these may follow a departure


class History:
    """A bounded log of membership changes. `revision` grows whenever a display of the members may be stale.

    Args:
        own: This node's address.
        get_record: Returns the last record of a current or former member, if there is one.
        started_at: When this node started.
        restored: The entries from before this node's restart.
    """

    def __init__(
        self,
        own: Address,
        get_record: Callable[[HostId], Record | None],
        started_at: float,
        restored: Iterable[HistoryEntry] = (),
    ) -> None:
        self.revision = 0
        self.commands: list[HistoryEntry] = []  # apart from the log, which the web UI shows to anybody
        self._own = own
        self._get_record = get_record
        self._started_at = self._last_discovery_at = started_at
        self._log: MemberLog[HostId, HistoryEntry] = MemberLog()
        self._healthy_since: dict[HostId, float] = {}
        self._departed: set[HostId] = set()  # the former members that have entries
        self._routine: dict[HostId, Mapping[int, HistoryEntry]] = {}  # see `_index_routine`
        for entry in restored:
            self._add(entry)

    def __iter__(self) -> Iterator[HistoryEntry]:
        return iter(self._log.entries.values())

    def entries_by_id(self) -> Mapping[int, HistoryEntry]:
        """Return all entries, oldest first, by an id that is stable while this process runs."""
        return self._log.entries

    def entries_for(self, member: HostId) -> list[HistoryEntry]:
        """Return one member's entries, oldest first."""
        return list(self._log.entries_for(member).values())

    def healthy_since(self, member: HostId) -> float | None:
        """Return when a member last joined, rejoined or recovered; None if that is not known."""
        return self._healthy_since.get(member)

    def append(self, kind: HistoryKind, member: HostId, at: float, detail: str = "", **fields: Any) -> None:
        """Add an entry under the member's current name. It may be merged with the previous entry.

        `fields` are further fields of the `HistoryEntry`.
        """
        entry = HistoryEntry(at, kind, address_of(member), self._get_name(member), detail, **fields)
        self._add(replace(entry, displaced_as=member.name) if isinstance(member, DisplacedHost) else entry)

    def append_command(self, event: ev.UserCommand, at: float) -> None:
        """Add to `commands`. A frequent command, such as `tags load=N`, displaces only its own entries."""
        line = printable(f"{event.command} {event.arguments}".strip(), _DETAIL_MAX)
        detail = line if event.outcome == "ok" else f"{line} ({event.outcome})"
        new = HistoryEntry(at, "command", self._own, self._get_name(self._own), detail)
        new = replace(new, user=event.user, sudo_user=event.sudo_user)
        recent = [each for each in self.commands if each.at >= at - DAY_S]
        key = _identify_command(new)
        repeats = [each for each in recent if _identify_command(each) == key]
        if len(repeats) >= _MAX_SIMILAR_COMMANDS:
            recent.remove(repeats[0])
        elif len(recent) >= MAX_HISTORY_ENTRIES:
            names = [each.detail.partition(" ")[0] for each in recent]
            del recent[names.index(max(dict.fromkeys(names), key=names.count))]
        self.commands = [*recent, new]

    def handle_event(self, event: ev.Event, at: float) -> None:
        """Add the entry, if any, for a change or an event that occurred at the Unix time `at`."""
        match event:
            case ev.PullFinished() | ev.PullFailed():  # by far the most frequent events
                return
            case HostChange():
                self._handle_change(event, at)
            case ev.MemberCertified():
                self.revision += 1
            case ev.OwnStateSet(previous, state):
                self.append("state", self._own, at, f"{state}, before {previous}")
            case ev.MemberDescribed(member, name, tags, _, before, previous_tags):
                if previous_tags is not None:
                    detail = _describe_changes(before or "", name, previous_tags, tags)
                    self.append("described", member, at, detail, is_renamed=bool(name) and name != before)
            case ev.RoleChanged(check, "lost", tags, reason):
                self._append_lost_role(tags, {check: printable(reason, _DETAIL_MAX)}, at)
            case ev.UserEventReceived(sender, name, text):
                self.append("event", sender, at, printable(f"{name} {text}".strip(), _DETAIL_MAX))
            case ev.PartitionDetected(lost):
                self.append("cut off", self._own, at, str(lost))
            case ev.PartitionHealed(after_s):
                self.append("in touch", self._own, at, after_s=after_s)
            case _:
                self._handle_status_event(event, at)

    def _handle_change(self, change: HostChange[MemberView], at: float) -> None:
        """Add the entry, if any, for a change of a host. The death of a drained host is logged as a leave."""
        host = change.host
        self.revision += 1
        before = change.before
        after = change.after
        match change.cause:
            case Cause.DISPLACED:
                assert isinstance(host, DisplacedHost)
                self._displace(host)
            case Cause.JOINED:
                if after is not None and not self._predates_this_node(after.started, at):
                    self.append("joined", host, at)
            case Cause.RETURNED:
                if before is not None and host in self._log.by_member:
                    self.append("back", host, at, after_s=before.tombstone_age_s)
                else:  # it had a tombstone without ever having been a member
                    self.append("joined", host, at)
            case Cause.RESTARTED:
                self.append("restarted", host, at)
            case Cause.UPDATED:
                if before is not None and after is not None and after.state != before.state:
                    self.append("state", host, at, f"{after.state}, before {before.state}")
            case Cause.DIED if after is not None and after.status == "misbehaving":
                self.append("misbehaving", host, at)
            case Cause.DIED if after is not None and after.drained is None:
                self.append("dead", host, at, change.reason)
            case Cause.DIED | Cause.LEFT:
                self.append("left", host, at)
            case Cause.BLOCKED:
                self.append("blocked", host, at)
            case Cause.RETIRED:
                if before is not None and not before.displaced:
                    self._append_retirement(host, at)
            case Cause.ANSWERED:
                if after is not None and after.contact_s == 0:  # it has replied directly, not through a peer
                    self._end_unreachability(host, at)
            case Cause.SUSPECTED | Cause.WENT_MISSING | Cause.WAS_RETIRED:
                pass  # no verdict
            case Cause.REPLACED | Cause.EXCLUDED | Cause.EXPIRED:
                pass  # the host itself has done nothing
            case _:
                assert_never(change.cause)
        if after is None:
            self._healthy_since.pop(host, None)

    def _append_lost_role(self, tags: Mapping[str, str], failing: Mapping[str, str], at: float) -> None:
        """Add the loss of a role, in place of the entry that the loss of its tags has just caused."""
        detail = _describe_changes("", "", tags, {})
        if entries := self._log.entries_for(self._own):
            last_id = max(entries)
            if entries[last_id].detail == detail and not entries[last_id].failing:
                self._remove(self._own, last_id)
        self.append("described", self._own, at, detail, failing=failing)

    def _end_unreachability(self, host: HostId, at: float) -> None:
        links = [each for each in self.entries_for(host) if each.kind in ("unreachable", "in touch", "back")]
        if links and links[-1].kind == "unreachable":
            self.append("in touch", host, at, "reachable", after_s=at - links[-1].at)

    def _append_retirement(self, host: HostId, at: float) -> None:
        departures = [each.kind for each in self.entries_for(host) if each.kind in get_args(DepartureKind)]
        had_other_tombstone = bool(departures) and departures[-1] != "blocked"
        self.append("unblocked", host, at, "forgotten" if had_other_tombstone else "")

    def _handle_status_event(self, event: ev.Event, at: float) -> None:
        """Add the entry, if any, for a change of a member's reachability, health or reputation."""
        match event:
            case ev.MemberUnreachable(member):
                self.append("unreachable", member, at)
            case ev.MemberFlapping(member, changes):
                self.append("unsteady", member, at, str(changes))
            case ev.MemberStable(member, after_s):
                self.append("steady", member, at, after_s=after_s)
            case ev.PeerDistrusted(member) | ev.StrikeGiven(member) | ev.OwnEntryRefuted(member):
                self.append("false", member, at)
            case ev.MemberUnhealthy(failing=failing, more_failing=0, drained=None) if not failing:
                self.revision += 1  # it is only starting, which is part of its join or restart
                if event.undrained:
                    self.append("well", event.member, at, undrained=True)
            case ev.MemberHealthy(member) if not self._has_open_health_entry(member):
                self._healthy_since[member] = at
                self.revision += 1
            case ev.MemberUnhealthy(member, why):
                self.append(
                    "ill",
                    member,
                    at,
                    detail=why,
                    failing=event.failing,
                    more_failing=event.more_failing,
                    drained=event.drained,
                    affects=event.affects,
                    undrained=event.undrained,
                )
            case ev.MemberHealthy(member, after_s, undrained=undrained):
                self.append("well", member, at, after_s=after_s, undrained=undrained)

    def _displace(self, host: DisplacedHost) -> None:
        """Keep the entries of a host apart from those of the next host at its address."""
        for entry_id, entry in list(self._log.entries_for(host.address).items()):
            self._log.replace(host.address, entry_id, replace(entry, displaced_as=host.name))
        self._log.move_member(host.address, host)
        self._healthy_since.pop(host.address, None)
        self._departed.discard(host.address)
        if host in self._log.by_member:
            self._departed.add(host)
        self._index_routine(host.address)
        self._index_routine(host)

    def _get_name(self, member: HostId) -> str:
        """Return a member's name from its record, or else from its last entry, or ""."""
        record = self._get_record(member)
        if record is None and member in self._log.by_member:  # it has just been forgotten
            return self.entries_for(member)[-1].name
        return record.name if record is not None else ""

    def _has_open_health_entry(self, member: Address) -> bool:
        """Return whether a member's latest entry about its health is a failure or a drain."""
        kinds = [each.kind for each in self.entries_for(member) if each.kind in ("ill", "well")]
        return kinds[-1:] == ["ill"]

    def _predates_this_node(self, since: int | None, at: float) -> bool:
        """Return whether a new member that started at `since` was probably here before this node."""
        # Nodes that start together are up within a minute of each other.
        was_here = at - self._last_discovery_at < _SETTLING_S and (
            since is None or since < self._started_at - _SETTLING_S
        )
        if was_here and since is not None:
            self._last_discovery_at = at  # discovering 10,000 members takes minutes
        return was_here

    def _add(self, new: HistoryEntry) -> None:
        """Store an entry, merging it with the member's previous one, and enforce the size and age limits."""
        if earlier := self._log.entries_for(new.host_id):
            entry_id = max(earlier)
            last = earlier[entry_id]
            if last.kind == "left" and new.kind == "back":
                # It left and came back at once, so it was restarted: show one line, not two.
                new = replace(new, kind="restarted")
                self._log.remove(new.host_id, entry_id)
            elif (
                new.kind == "restarted"
                and last.kind in get_args(ArrivalKind)
                and new.at < last.at + _RESTART_GRACE_S
            ):
                if new.member != self._own:
                    return  # its return is logged, and the new process's record may arrive after that
            elif last.kind == new.kind == "ill" and _failure_signature(last) == _failure_signature(new):
                # Only a check's output changed. Some checks print a different number each time.
                self._log.replace(new.host_id, entry_id, replace(new, at=last.at, undrained=last.undrained))
                self.revision += 1
                return
            elif last.kind == new.kind and new.kind in _COALESCED_KINDS:
                self._log.remove(new.host_id, entry_id)
        if new.kind in get_args(ArrivalKind) and new.displaced_as is None:
            self._healthy_since[new.member] = new.at
        if new.kind in _DEPARTED_KINDS or new.displaced_as is not None:
            self._departed.add(new.host_id)
            self._log.renew_member(new.host_id)  # among hosts with equally many entries, the oldest loses one
        elif new.kind not in _REPUTATION_KINDS:
            self._departed.discard(new.host_id)
        self._log.append(new.host_id, new)
        if _is_routine(new):
            self._routine.pop(new.host_id, None)  # so that hosts with older routine entries lose them first
        self._index_routine(new.host_id)
        self.revision += 1
        self._enforce_limits(new)

    def _enforce_limits(self, new: HistoryEntry) -> None:
        """Drop entries that exceed the size and age limits now that `new` was added."""
        entries = self._log.entries_for(new.host_id)
        if len(entries) > _MAX_ENTRIES_PER_MEMBER:
            routine = self._routine.get(new.host_id, {})
            self._drop_most_frequent(routine if len(routine) > _ROUTINE_SHARE * len(entries) else entries)
        if len(self._log.entries) > MAX_HISTORY_ENTRIES:
            self._drop_most_frequent(self._find_oldest_departed(new.at) or self._find_busiest())
        expired = takewhile(lambda item: item[1].at < new.at - DAY_S, self._log.entries.items())
        for entry_id, entry in list(expired):
            self._remove(entry.host_id, entry_id)

    def _find_oldest_departed(self, now: float) -> Mapping[int, HistoryEntry] | None:
        """Return what may be cut of the host that departed first, among those that give way to members.

        Three hundred short jobs must not erase what has happened to a database. But if departed hosts always
        went first, a large cluster would forget each loss at once. So the latest ones are spared, and more of
        them while they are recent. The death itself is kept for longer than the entries before it.
        """
        departed = sorted(map(self._log.entries_for, self._departed), key=max)
        remaining = sum(map(len, departed))  # the entries of this host, and of those that departed later
        has_too_many_deaths = True  # until they are counted, which is rarely necessary
        for rank, entries in enumerate(departed[:-_LATEST_DEPARTURES]):
            departure = _find_departure(entries)
            last = entries[departure]
            is_recent = last.at > now - _RECENT_S and remaining <= _RECENT_ENTRIES_MAX
            remaining -= len(entries)
            if is_recent:
                continue
            if len(entries) > 1:
                return {entry_id: entry for entry_id, entry in entries.items() if entry_id != departure}
            if last.kind != "dead":
                return entries
            if has_too_many_deaths and last.at <= now - _OUTAGE_S:
                deaths = sum(each[_find_departure(each)].kind == "dead" for each in departed[rank:])
                has_too_many_deaths = deaths > _LATEST_DEATHS
                if has_too_many_deaths:
                    return entries
        return None

    def _find_busiest(self) -> Mapping[int, HistoryEntry]:
        """Return what may be cut of the member that has the most of it.

        Routine entries go first, down to their share. One deploy to 125 hosts fills the log. A host that has
        also crashed three times is then the busiest, and would lose the very entries that an operator needs.
        """
        if sum(map(len, self._routine.values())) > _ROUTINE_SHARE * len(self._log.entries):
            return max(self._routine.values(), key=len)
        return max(self._log.by_member.values(), key=len)

    def _drop_most_frequent(self, entries: Mapping[int, HistoryEntry]) -> None:
        """Drop the oldest of these entries of the most frequent kind, so rare kinds survive."""
        ((most_frequent, _),) = Counter(entry.kind for entry in entries.values()).most_common(1)
        entry_id = next(entry_id for entry_id, entry in entries.items() if entry.kind == most_frequent)
        self._remove(entries[entry_id].host_id, entry_id)

    def _remove(self, host: HostId, entry_id: int) -> None:
        self._log.remove(host, entry_id)
        if host not in self._log.by_member:
            self._departed.discard(host)
        self._index_routine(host)

    def _index_routine(self, host: HostId) -> None:
        """Note which entries of a host are routine, so that an eviction need not examine the whole log.

        A leave or a drain is routine only once it has ended. Until then, it explains why the host is absent.
        An undrain is not routine if it ends a failure, which would otherwise seem to last.
        """
        entries = self._log.entries_for(host)
        routine = {entry_id: entry for entry_id, entry in entries.items() if _is_routine(entry)}
        if host in self._departed:
            routine.pop(_find_departure(entries), None)
        health = [entry_id for entry_id, entry in entries.items() if entry.kind in ("ill", "well")]
        if health and entries[health[-1]].drained is not None:
            routine.pop(health[-1], None)
        has_open_failure = False
        for entry_id in health:
            if entries[entry_id].kind == "well" and has_open_failure:
                routine.pop(entry_id, None)
                has_open_failure = False
            elif entries[entry_id].kind == "ill" and not _is_routine(entries[entry_id]):
                has_open_failure = True
        if routine:
            self._routine[host] = routine
        else:
            self._routine.pop(host, None)


def _is_routine(entry: HistoryEntry) -> bool:
    is_planned = entry.kind in _ROUTINE_KINDS or entry.undrained
    return entry.drained is not None or (is_planned and not entry.failing)


def _find_departure(entries: Mapping[int, HistoryEntry]) -> int:
    """Return the id of the entry that says how a former member went. "Is flapping" may follow a death."""
    for entry_id in sorted(entries, reverse=True):
        if entries[entry_id].kind not in _REPUTATION_KINDS:
            return entry_id
    return max(entries)


def _failure_signature(each: HistoryEntry) -> tuple[object, ...]:
    """Return what identifies a health problem, ignoring the output of the checks."""
    return each.failing.keys(), each.more_failing, each.drained, each.affects


def _describe_changes(old_name: str, name: str, old: Mapping[str, str], new: Mapping[str, str]) -> str:
    """Describe how a member's name and tags changed: `version 2.4.2, before 2.4.1`."""
    pairs = {_NAME: (old_name, name)} | {tag: (old.get(tag), new.get(tag)) for tag in sorted({*old, *new})}
    changed = []
    for what, (was, now) in pairs.items():
        if was != now:
            text = (now if what == _NAME else f"{what} {now}") if now else f"no {what} any more"
            changed.append(f"{text}, before {was}" if was and now else text)
    return printable("; ".join(changed), _DETAIL_MAX)


def _identify_command(entry: HistoryEntry) -> object:
    """Return what the repeats of a command share: the user, and the words without assigned values."""
    return entry.user, entry.sudo_user, [word.partition("=")[0] for word in entry.detail.split()]

"""Read what earlier releases stored. Every later release must open their data, whole.

The snapshot has had format version 2 since the first release, and has only gained fields. The functions here
derive each field that an older writer lacked, so that no other module needs to know about those writers.
`tests/compat/test_stored_data.py` opens a recorded data directory of each release.

    up to    stored                                                        read by
    0.16.0   only the summary of a member's health, beside the record      `upgrade_snapshot`
    0.16.0   the announced problems, but not the hosts that they await     `upgrade_snapshot`
    0.14.0   the state of the checks in files of their own (only 0.14.0)   `import_check_state`
    0.9.0    no forgotten hosts, and no successors of hosts that left      `upgrade_snapshot`
    0.8.0    no origin                                                     `origin_of`

Early releases also had only a text for the failing checks in the history (`upgrade_snapshot`), and put
secrets into the names of the spool's offset files (`rename_offset_file`).
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import product
from pathlib import Path
from time import time
from typing import Final

import msgspec
from msgspec.structs import replace

from gossip.core.host import HostIdentity
from gossip.core.origin import Origin
from gossip.core.snapshot import CheckState, PersistedMember, PersistedTombstone, Snapshot
from gossip.core.states import MemberState
from gossip.core.views.history import DAY_S
from gossip.core.views.models import HistoryEntry
from gossip.core.wire.address import Address
from gossip.core.wire.health_tags import parse_health_summary
from gossip.core.wire.problem_names import name_problem, parse_problem_name
from gossip.core.wire.record import parse_record

CHECK_STATE_SUFFIXES: Final = (".starting", ".abandoned")
_LISTING_S: Final = 45.0  # a fallback check lists a host 10 s after its leave, and a poll may come 30 s later
_ROUNDING_S: Final = 2.0  # the start of a problem is in whole seconds


def upgrade_snapshot(snapshot: Snapshot, own_name: str) -> Snapshot:
    """Return a snapshot of any release as this release would have written it, apart from the origin."""
    snapshot = replace(
        snapshot,
        members=tuple(map(_parse_record_again, snapshot.members)),
        tombstones=tuple(map(_parse_record_again, snapshot.tombstones)),
        displaced=tuple(map(_parse_record_again, snapshot.displaced)),
        history=tuple(map(_add_failing_checks, snapshot.history)),
    )
    if (state := snapshot.check_state) and state.awaited is None:
        awaited = frozenset(_find_awaited_hosts(state, snapshot.tombstones))
        snapshot = replace(snapshot, check_state=replace(state, awaited=awaited))
    return _identify_hosts_by_name(snapshot, own_name) if snapshot.forgotten is None else snapshot


def origin_of(snapshot: Snapshot) -> Origin:
    """Return what is known about the node that saved a snapshot.

    Without a recorded origin, the history has the node's name if the node had started within a day.
    """
    if snapshot.origin is not None:
        return snapshot.origin
    names = (entry.name for entry in reversed(snapshot.history) if entry.member == snapshot.address)
    return Origin(name=next(names, None))


def _parse_record_again[PeerT: (PersistedMember, PersistedTombstone)](peer: PeerT) -> PeerT:
    """Take a record from its signed line, because the writer may have omitted or ignored some of that."""
    if record := peer.record:
        return replace(peer, record=parse_record(record.line) or record)
    return peer


def _find_awaited_hosts(
    state: CheckState, tombstones: Sequence[PersistedTombstone]
) -> Iterator[tuple[str, Address]]:
    """Yield each `service_fallback` problem with the hosts that it was probably announced for.

    Those left just before the problem began, or have a problem of their own for the same service. Any other
    host may have been shut down with its application, and must not keep the problem open. `TroubleFinder`
    drops the hosts that the service does not select.
    """
    announced = {each.name for each in state.problems}
    left = [each for each in tombstones if each.state is MemberState.LEFT]
    for problem, host in product(state.problems, left):
        parsed = parse_problem_name(problem.name)
        if parsed and parsed.kind == "service_fallback" and host.record:
            own_problem = name_problem(parsed.kind, f"{parsed.subject} on {host.record.name or host.address}")
            if own_problem in announced or -_ROUNDING_S <= problem.since - host.since <= _LISTING_S:
                yield problem.name, host.address


def _add_failing_checks(entry: HistoryEntry) -> HistoryEntry:
    if entry.kind != "ill" or entry.failing or entry.more_failing or entry.drained is not None:
        return entry
    health = parse_health_summary(0, entry.detail)
    failing = {check.name: check.why for check in health.failing}
    return replace(entry, failing=failing, more_failing=health.more_failing, drained=health.drained)


def _identify_hosts_by_name(snapshot: Snapshot, own_name: str) -> Snapshot:
    """Take the forgotten hosts from the history, and let a later host of the same name succeed one that left.

    Without a successor, a host that was replaced long ago would be expected back, and cause an alert.
    """
    live = [each.record for each in snapshot.members if each.record]
    known = {snapshot.address, *(each.address for each in live)}
    known.update(each.address for each in snapshot.tombstones if each.record)
    forgotten = tuple(
        HostIdentity(entry.member, entry.name, b"")
        for entry in snapshot.history
        if entry.name and entry.displaced_as is None and entry.member not in known
    )
    later = {own_name: snapshot.address, **{each.name or each.key: each.address for each in live}}
    for tombstone in sorted((*snapshot.tombstones, *snapshot.displaced), key=lambda each: -each.since):
        if record := tombstone.record:
            if tombstone.state is MemberState.LEFT:
                tombstone.successor = later.get(record.name or record.key)
            later.setdefault(record.name or record.key, record.address)
    return replace(snapshot, forgotten=forgotten)


def import_check_state(snapshot: Snapshot, directory: Path) -> Snapshot:
    """Return `snapshot` with the contents of `ADDRESS.starting` and `ADDRESS.abandoned`, if it lacks them.

    The files are named after the address in the snapshot. A damaged one counts as empty, as in 0.14.0. They
    are deleted only once a saved snapshot has the state, or a crash just after this start would lose it.
    """
    starting, abandoned = (directory / f"{snapshot.address.file_name}{each}" for each in CHECK_STATE_SUFFIXES)
    if snapshot.check_state is None:
        state = CheckState(
            _read_starting(starting, snapshot), _read_abandoned(abandoned), awaited=frozenset()
        )
        return replace(snapshot, check_state=state)
    with suppress(OSError):
        for path in filter(Path.exists, (starting, abandoned)):
            path.unlink()
    return snapshot


def _read_starting(path: Path, snapshot: Snapshot) -> frozenset[str]:
    """Return the names below the file's first line, which has the time just before its writer started.

    After a further start, as of 0.13.0 in a rollback, the file is outdated. The history shows that for a day.
    """
    own = (entry for entry in snapshot.history if entry.member == snapshot.address)
    starts = [entry.at for entry in own if entry.kind in ("started", "restarted")]
    with suppress(OSError, ValueError):
        header, *names = path.read_text("utf-8").splitlines()
        since = float(header)
        if time() < since + DAY_S and sum(at >= since for at in starts) <= 1:
            return frozenset(names)
    return frozenset()


def _read_abandoned(path: Path) -> dict[str, frozenset[str]]:
    with suppress(OSError, ValueError, msgspec.MsgspecError):
        stored = msgspec.json.decode(path.read_bytes(), type=dict[str, frozenset[str]])
        return {str(Address.parse(host)): digests for host, digests in stored.items()}
    return {}


def rename_offset_file(path: Path, digest: str) -> None:
    """Give the offset file of the sink with `digest` the name `path`, unless that file exists."""
    older = next(path.parent.glob(f"*-{digest}{path.suffix}"), None)
    if older is not None and not path.exists():
        with suppress(OSError):  # then everything is sent again
            older.rename(path)

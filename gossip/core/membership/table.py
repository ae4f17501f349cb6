"""The member table, with its anti-entropy digests and its cached encodings.

Members are hashed by address into 64 buckets. A bucket's digest is the XOR of the hashes of its members'
lines, so each update adjusts it in constant time. Anti-entropy transfers only the buckets whose digests
differ (PROTOCOL.md, section 2).

Clients that send no request get the legacy table. Some legacy peers read only its first 1,448 bytes, so
recent changes come first and the remaining members rotate.

The table stores what it is given. `merge.py` decides what is accepted.
"""

from __future__ import annotations

import re
from collections import Counter, deque
from collections.abc import Iterator, Set
from functools import lru_cache
from hashlib import blake2b
from math import inf

from msgspec import Struct

from gossip.core.events import FIRST_HAND, format_relayed_source
from gossip.core.wire.address import Address, is_loopback
from gossip.core.wire.entry import Entry
from gossip.core.wire.messages import BUCKETS
from gossip.core.wire.record import Record

_PREFIX_BYTES = 1448  # what every legacy peer is certain to read (PROTOCOL.md, section 1)
_USUAL_LINE_BYTES = 32
_RECENT = 8
_LOOPBACK_LINE = re.compile(rb"^(?:127\.|\[::1\]:).*\n", re.MULTILINE)
_LARGE = 100  # from this many members on, rendering is slow enough to be rate-limited


class TableMember(Struct):
    """A node in the table. Times are monotonic seconds."""

    entry: Entry
    line: bytes  # the encoded entry
    record: Record | None  # None for a legacy peer
    source: str  # how the node was discovered
    via: Address | None = None  # the peer that relayed the latest update; None if first-hand
    contacted_at: float | None = None
    last_rtt_s: float | None = None  # the duration of the last request that it answered

    @property
    def gossip_line(self) -> bytes:
        """The line that native peers exchange for this member: its record, or else its legacy entry."""
        return self.record.line if self.record is not None else self.line

    @property
    def update_source(self) -> str:
        """How the latest update arrived, as the `source` field of events shows it."""
        if self.via in (None, self.entry.address):
            return FIRST_HAND
        return format_relayed_source(self.via) if self.record is not None else str(self.via)


class MemberTable:
    """This node's own record and all other members. `len`, `in` and iteration exclude this node.

    - `members`: the other members, in order of admission.
    - `header`: the `#cluster` line that begins every reply, or b"".
    - `lines`: every entry and record line held, including this node's.
    - `digests`: the anti-entropy digest of each bucket.
    - `version`: increases with every change.

    In a large cluster, the legacy table may show other members as they were up to `render_min_s` ago.
    """

    def __init__(self, local_record: Record, header: bytes = b"", render_min_s: float = 0.0) -> None:
        self.local_record = local_record
        self.header = header
        self._render_min_s = render_min_s
        self._per_network: Counter[str] = Counter()
        self._on_loopback = 0  # the number of members with a loopback address
        self.version = 0
        self.members: dict[Address, TableMember] = {}
        self._native_peers: dict[Address, None] = {}
        self._by_name: dict[str, dict[Address, None]] = {}
        self.lines: set[bytes] = {local_record.entry.line, local_record.line}
        self.digests = [0] * BUCKETS
        self._bucket_cache: dict[int, bytes] = {}  # encoded buckets, until they change
        self._toggle_digest(local_record.address, local_record.line)
        self._recent: deque[Address] = deque(maxlen=_RECENT)
        self._offset = 0
        self._rendered: bytes | None = None
        self._for_outside: bytes | None = None  # the table without loopback members, if that differs
        self._others = b""
        self._others_changed = True
        self._others_from = -inf

    def set_render_interval(self, render_min_s: float) -> None:
        """Set the minimum time between renderings of a large legacy table."""
        self._render_min_s = render_min_s
        self._others_from = -inf

    def __len__(self) -> int:
        return len(self.members)

    def __contains__(self, address: object) -> bool:
        return address in self.members

    def __iter__(self) -> Iterator[Address]:
        return iter(self.members)

    @property
    def native_peers(self) -> Set[Address]:
        """The members known to understand `#ask`, `#pull` and `#stream`, from a first-hand record.

        A member loses this status when a connection is refused or reset: the next process at its address may
        be a legacy peer, which can crash if a client sends first.
        """
        return self._native_peers.keys()

    def set_native(self, address: Address, *, is_native: bool) -> None:
        """Add a member to `native_peers`, or remove it."""
        if is_native:
            self._native_peers[address] = None
        else:
            self._native_peers.pop(address, None)

    def get(self, address: Address) -> TableMember | None:
        return self.members.get(address)

    @property
    def rendered_bytes(self) -> int:
        """The size of the legacy table, with other members as they were last rendered."""
        return len(self._head()) + len(self._others)

    def entry_of(self, address: Address) -> Entry | None:
        """Return the entry of a member or of this node, or None."""
        member = self.members.get(address)
        return (
            self.local_record.entry
            if address == self.local_record.address
            else member.entry
            if member
            else None
        )

    def record_of(self, address: Address) -> Record | None:
        """Return the record of a native member or of this node, or None."""
        member = self.members.get(address)
        return (
            self.local_record if address == self.local_record.address else member.record if member else None
        )

    def find_by_name(self, name: str) -> Iterator[Address]:
        """Yield the addresses of the nodes with this name, beginning with this node if it matches."""
        if name == self.local_record.name:
            yield self.local_record.address
        yield from self._by_name.get(name, ())

    def count_on_network(self, address: Address) -> int:
        """Return how many members share the IPv4 address or IPv6 /64 of `address`."""
        return self._per_network[address.network]

    # Changes.

    def set_local_record(self, record: Record) -> None:
        """Replace this node's own record."""
        self.lines -= {self.local_record.entry.line, self.local_record.line}
        self._toggle_digest(record.address, self.local_record.line)
        self.local_record = record
        self.lines |= {record.entry.line, record.line}
        self._toggle_digest(record.address, record.line)
        self.version += 1
        self._rendered = None

    def put(self, entry: Entry, record: Record | None, source: str) -> TableMember:
        """Add a member or replace its entry and record, and return it. `source` applies to new members."""
        address = entry.address
        member = self.members.get(address)
        if member is None:
            member = TableMember(entry, entry.line, record, source)
            self.members[address] = member
            self.set_native(address, is_native=record is not None)
            self._per_network[address.network] += 1
            self._on_loopback += address.is_loopback
        else:
            self._unindex(member)
            member.entry = entry
            member.line = entry.line
            member.record = record
        if record is None:
            self.set_native(address, is_native=False)
        elif record.name:
            self._by_name.setdefault(record.name, {})[address] = None
        self.lines.add(member.line)
        self.lines.add(member.gossip_line)
        self._toggle_digest(address, member.gossip_line)
        if address in self._recent:
            self._recent.remove(address)
        self._recent.appendleft(address)
        self._mark_changed()
        return member

    def remove(self, address: Address) -> TableMember | None:
        """Remove and return a member, or return None."""
        member = self.members.pop(address, None)
        self._native_peers.pop(address, None)
        if member is not None:
            self._unindex(member)
            if address in self._recent:
                self._recent.remove(address)
            self._on_loopback -= address.is_loopback
            self._per_network[address.network] -= 1
            if not self._per_network[address.network]:
                del self._per_network[address.network]
            self._mark_changed()
            self._others_from = -inf  # stop serving the removed member immediately
        return member

    def _unindex(self, member: TableMember) -> None:
        """Remove a member's current data from the name index, the line set and the digests."""
        name = member.record.name if member.record is not None else ""
        if name:
            same_name = self._by_name[name]
            del same_name[member.entry.address]
            if not same_name:
                del self._by_name[name]
        self.lines.discard(member.line)
        self.lines.discard(member.gossip_line)
        self._toggle_digest(member.entry.address, member.gossip_line)

    def _mark_changed(self) -> None:
        self.version += 1
        self._others_changed = True

    # Replies to native peers.

    def encode_local_record(self) -> bytes:
        """Return the cluster header and this node's record, with newlines."""
        return b"%s%s\n" % (self.header, self.local_record.line)

    def encode_buckets(self, buckets: Set[int]) -> list[bytes]:
        """Return the other members' lines in `buckets`, as one cached byte string per bucket."""
        missing: dict[int, list[bytes]] = {
            bucket: [] for bucket in buckets if bucket not in self._bucket_cache
        }
        for address, member in self.members.items() if missing else ():
            if bucket_of(address) in missing:
                missing[bucket_of(address)].append(member.gossip_line + b"\n")
        self._bucket_cache |= {bucket: b"".join(lines) for bucket, lines in missing.items()}
        return [self._bucket_cache[bucket] for bucket in buckets]

    def _toggle_digest(self, address: Address, line: bytes) -> None:
        """XOR a line into its bucket's digest, which adds the line or removes it again."""
        self.digests[bucket_of(address)] ^= hash_line(line)
        self._bucket_cache.pop(bucket_of(address), None)

    # The legacy table.

    def rotate(self) -> None:
        """Make the next rendering start at other members, if legacy peers may not read the whole table."""
        if len(self.members) >= self._prefix_lines():
            self._others_changed = True

    def serve(self, client_host: str, mono: float) -> bytes:
        """Return the legacy table for a client. Loopback members are hidden from remote clients."""
        table = self.render(mono)
        if self._for_outside is None or is_loopback(client_host):
            return table
        return self._for_outside

    def render(self, mono: float = inf) -> bytes:
        """Return the whole legacy table. Given the time `mono`, a large table may be slightly stale."""
        if self._others_changed and (len(self.members) < _LARGE or mono >= self._others_from):
            self._others = self._render_others()
            self._others_changed = False
            if mono < inf:
                self._others_from = mono + self._render_min_s
            self._rendered = None
        if self._rendered is None:
            self._rendered = self._head() + self._others
            hides = self._on_loopback > 0 and not self.local_record.address.is_loopback
            self._for_outside = _LOOPBACK_LINE.sub(b"", self._rendered) if hides else None
        return self._rendered

    def _head(self) -> bytes:
        """Return the start of the legacy table: the cluster header, and this node's entry and record."""
        return b"%s%s\n%s\n" % (self.header, self.local_record.entry.line, self.local_record.line)

    def _prefix_lines(self) -> int:
        """Estimate how many members fit into the part of the table that every legacy peer reads."""
        return max(_RECENT + 2, (_PREFIX_BYTES - len(self._head())) // _USUAL_LINE_BYTES)

    def _render_others(self) -> bytes:
        """Render the members' entries, recent changes first.

        In a long table the other entries rotate with each rendering, so that a peer that reads only the
        beginning eventually sees every member.
        """
        recent = dict.fromkeys(self._recent)
        rest = [member.line for address, member in self.members.items() if address not in recent]
        prefix = self._prefix_lines()
        if rest and len(self.members) >= prefix:
            start = self._offset % len(rest)
            rest = rest[start:] + rest[:start]
            self._offset = start + prefix - len(recent)
        return b"\n".join([*(self.members[address].line for address in recent), *rest, b""])


@lru_cache(maxsize=16_384)
def bucket_of(address: Address) -> int:
    """Return the anti-entropy bucket of an address."""
    return blake2b(str(address).encode("ascii"), digest_size=8).digest()[0] % BUCKETS


@lru_cache(maxsize=4096)  # each line is hashed when added, and again when removed
def hash_line(line: bytes) -> int:
    """Return the 32-bit hash that a line contributes to its bucket's digest."""
    return int.from_bytes(blake2b(line, digest_size=8).digest()[:4], "big")

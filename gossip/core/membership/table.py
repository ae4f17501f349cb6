"""The member table, with its anti-entropy digests and its cached encodings.

Members are hashed by address into 64 buckets. A bucket's digest is the XOR of the hashes of its members'
lines, so each update adjusts it in constant time. Anti-entropy transfers only the buckets whose digests
differ (PROTOCOL.md, section 2).

The table stores what it is given. `merge.py` decides what is accepted, and `lifecycle.py` who is a member.
"""

from collections import Counter
from collections.abc import Iterator, Set
from functools import lru_cache
from hashlib import blake2b

from gossip.core.legacy import LegacyTable
from gossip.core.membership.changes import Changes
from gossip.core.peers import Certification, Member
from gossip.core.states import MemberState, PeerProtocol
from gossip.core.wire.address import Address
from gossip.core.wire.binding import Binding
from gossip.core.wire.entry import Entry
from gossip.core.wire.messages import BUCKETS
from gossip.core.wire.record import Record


class MemberTable:
    """This node's own record and all other members. `len`, `in` and iteration exclude this node.

    - `members`: the other members, in order of admission.
    - `header`: the `#cluster` line that begins every reply, or b"".
    - `lines`: every entry and record line held, including this node's.
    - `digests`: the anti-entropy digest of each bucket.
    - `legacy`: the same members in Pygossip's format.
    - `changes`: the hosts that have changed, here or elsewhere in the membership.
    """

    def __init__(self, local_record: Record, header: bytes = b"", render_min_s: float = 0.0) -> None:
        self.local_record = local_record
        self.header = header
        self._per_network: Counter[str] = Counter()
        self.changes = Changes()
        self.members: dict[Address, Member] = {}
        self._native_peers: dict[Address, None] = {}
        self._by_name: dict[str, dict[Address, None]] = {}
        self._by_key: dict[bytes, list[Address]] = {}  # a host that has just moved has two addresses
        self.lines: set[bytes] = {local_record.entry.line, local_record.line}
        self.digests = [0] * BUCKETS
        self._bucket_cache: dict[int, bytes] = {}  # encoded buckets, until they change
        self._toggle_digest(local_record.address, local_record.line)
        self.legacy = LegacyTable(self.members, local_record, header, render_min_s)

    def __len__(self) -> int:
        return len(self.members)

    def __contains__(self, address: object) -> bool:
        return address in self.members

    def __iter__(self) -> Iterator[Address]:
        return iter(self.members)

    @property
    def native_peers(self) -> Set[Address]:
        """The members whose protocol is NATIVE."""
        return self._native_peers.keys()

    def get(self, address: Address) -> Member | None:
        return self.members.get(address)

    def entry_of(self, address: Address) -> Entry | None:
        """Return the entry of a member or of this node, or None."""
        if address == self.local_record.address:
            return self.local_record.entry
        member = self.members.get(address)
        return member.entry if member else None

    def record_of(self, address: Address) -> Record | None:
        """Return the record of a native member or of this node, or None."""
        if address == self.local_record.address:
            return self.local_record
        member = self.members.get(address)
        return member.record if member else None

    def find_by_name(self, name: str) -> Iterator[Address]:
        """Yield the addresses of the nodes with this name, beginning with this node if it matches."""
        if name == self.local_record.name:
            yield self.local_record.address
        yield from self._by_name.get(name, ())

    def find_by_key(self, key: bytes) -> Iterator[Address]:
        """Yield the addresses of the other members with this key."""
        return iter(self._by_key.get(key, ()))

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
        self.changes.mark(record.address)
        self.legacy.set_local_record(record)

    def add(self, entry: Entry, record: Record | None, source: str) -> Member:
        """Add and return a new member, which is ALIVE. `source` says how it was discovered."""
        address = entry.address
        member = Member(address, MemberState.ALIVE, PeerProtocol.LEGACY, entry, entry.line, record, source)
        self.members[address] = member
        if record is not None:
            self.set_protocol(member, PeerProtocol.NATIVE)
        self._per_network[address.network] += 1
        self._index(member)
        self.legacy.observe_update(address, is_new=True)
        return member

    def update(self, member: Member, entry: Entry, record: Record | None) -> None:
        """Replace a member's entry and record. Without a record, the member becomes a legacy peer."""
        self._unindex(member)
        member.entry = entry
        member.line = entry.line
        member.record = record
        if record is None:
            self.set_protocol(member, PeerProtocol.LEGACY)
        self._index(member)
        self.legacy.observe_update(member.address, is_new=False)

    def set_protocol(self, member: Member, protocol: PeerProtocol) -> None:
        """Set a member's protocol, and keep `native_peers` in step."""
        member.protocol = protocol
        if protocol is PeerProtocol.NATIVE:
            self._native_peers[member.address] = None
        else:
            self._native_peers.pop(member.address, None)

    def set_binding(self, member: Member, binding: Binding | None) -> bool:
        """Trust the binding that a member has just presented. Return whether it is new or had expired."""
        has_changed = binding != member.certification.binding or member.certification.is_expired
        member.certification = Certification(binding)
        if has_changed:
            self.changes.mark(member.address)
        return has_changed

    def remove(self, address: Address) -> None:
        """Remove the member at `address`, which must be in the table."""
        self._unindex(self.members.pop(address))
        self._native_peers.pop(address, None)
        self._per_network[address.network] -= 1
        if not self._per_network[address.network]:
            del self._per_network[address.network]
        self.changes.mark(address)
        self.legacy.observe_removal(address)

    def _index(self, member: Member) -> None:
        if member.record is not None and member.record.name:
            self._by_name.setdefault(member.record.name, {})[member.address] = None
        if member.record is not None:
            self._by_key.setdefault(member.record.key, []).append(member.address)
        self.lines.add(member.line)
        self.lines.add(member.gossip_line)
        self._toggle_digest(member.address, member.gossip_line)
        self.changes.mark(member.address)

    def _unindex(self, member: Member) -> None:
        name = member.record.name if member.record is not None else ""
        if name:
            same_name = self._by_name[name]
            del same_name[member.address]
            if not same_name:
                del self._by_name[name]
        if member.record is not None:
            self._by_key[member.record.key].remove(member.address)
            if not self._by_key[member.record.key]:
                del self._by_key[member.record.key]
        self.lines.discard(member.line)
        self.lines.discard(member.gossip_line)
        self._toggle_digest(member.address, member.gossip_line)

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


@lru_cache(maxsize=16_384)
def bucket_of(address: Address) -> int:
    """Return the anti-entropy bucket of an address."""
    return blake2b(str(address).encode("ascii"), digest_size=8).digest()[0] % BUCKETS


@lru_cache(maxsize=4096)  # each line is hashed when added, and again when removed
def hash_line(line: bytes) -> int:
    """Return the 32-bit hash that a line contributes to its bucket's digest."""
    return int.from_bytes(blake2b(line, digest_size=8).digest()[:4], "big")

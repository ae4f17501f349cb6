"""The members, and the bytes that callers get."""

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

_PREFIX_BYTES = 1448  # what a reader of Pygossip's family sees for certain (PROTOCOL.md, section 1)
_USUAL_LINE_BYTES = 32
_RECENT = 8
_LOOPBACK_LINE = re.compile(rb"^(?:127\.|\[::1\]:).*\n", re.MULTILINE)
_LARGE = 100  # from so many members on, rendering takes long enough to be put off


class Member(Struct):
    """A node believed in. Times are monotonic seconds."""

    entry: Entry
    line: bytes  # of the entry
    record: Record | None  # what it signed; None: it speaks the classic table only
    source: str  # where it was learned
    via: Address | None = None  # who delivered what it said last; None: the member itself
    contacted_at: float | None = None
    last_rtt_s: float | None = None  # the last call that it answered

    @property
    def gossip_line(self) -> bytes:
        """What our own nodes pass on of it: its word, or its classic line."""
        return self.record.line if self.record is not None else self.line

    @property
    def update_source(self) -> str:
        """How this node learned what the member said last: the `source` of events."""
        if self.via in (None, self.entry.address):
            return FIRST_HAND
        return format_relayed_source(self.via) if self.record is not None else str(self.via)


class MemberTable:
    """This node's own word and the members.

    members: all but the node itself, in the order of their admission.
    header: what every answer begins with: the cluster's name, if it has one.
    lines: every line held, this node's own included: entries, and the words of those that have one.
    digests: what stands for the lines of each part of the members (PROTOCOL.md, section 2).
    version: counts changes.

    With very many members, callers may get lines of others that are `render_min_s` old, but not of this node.
    """

    def __init__(self, own: Record, header: bytes = b"", render_min_s: float = 0.0) -> None:
        self.local_record = own
        self.header = header
        self._render_min_s = render_min_s
        self._per_network: Counter[str] = Counter()
        self._on_loopback = 0  # how many members are
        self.version = 0
        self.members: dict[Address, Member] = {}
        self._native_peers: dict[Address, None] = {}
        self._by_name: dict[str, dict[Address, None]] = {}
        self.lines: set[bytes] = {own.entry.line, own.line}
        self.digests = [0] * BUCKETS
        self._bucket_cache: dict[int, bytes] = {}  # the lines of each part, until one changes
        self._toggle_digest(own.address, own.line)
        self._recent: deque[Address] = deque(maxlen=_RECENT)
        self._offset = 0
        self._rendered: bytes | None = None
        self._for_outside: bytes | None = None  # what is rendered without loopback, if that differs
        self._others = b""
        self._others_changed = True
        self._others_from = -inf

    def set_render_interval(self, render_min_s: float) -> None:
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
        """The members that understand `#ask`, `#pull` and `#stream`: they said their word themselves.

        That counts until a connection is refused or breaks: the next process there may be another program,
        which bears no caller that speaks first.
        """
        return self._native_peers.keys()

    def set_native(self, address: Address, *, is_native: bool) -> None:
        if is_native:
            self._native_peers[address] = None
        else:
            self._native_peers.pop(address, None)

    def get(self, address: Address) -> Member | None:
        return self.members.get(address)

    @property
    def rendered_bytes(self) -> int:
        return len(self._head()) + len(self._others)

    def entry_of(self, address: Address) -> Entry | None:
        """Return what is believed of an address, this node's own included, or None."""
        member = self.members.get(address)
        return (
            self.local_record.entry
            if address == self.local_record.address
            else member.entry
            if member
            else None
        )

    def record_of(self, address: Address) -> Record | None:
        """Return the last word believed of an address, this node's own included, or None."""
        member = self.members.get(address)
        return (
            self.local_record if address == self.local_record.address else member.record if member else None
        )

    def find_by_name(self, name: str) -> Iterator[Address]:
        """Yield the nodes that say they have this name, this one included, the longest-known first."""
        if name == self.local_record.name:
            yield self.local_record.address
        yield from self._by_name.get(name, ())

    def count_on_network(self, address: Address) -> int:
        """Return how many members share an address's IP, or the /64 of an IPv6."""
        return self._per_network[address.network]

    # Changes.

    def set_local_record(self, word: Record) -> None:
        self.lines -= {self.local_record.entry.line, self.local_record.line}
        self._toggle_digest(word.address, self.local_record.line)
        self.local_record = word
        self.lines |= {word.entry.line, word.line}
        self._toggle_digest(word.address, word.line)
        self.version += 1
        self._rendered = None

    def put(self, entry: Entry, word: Record | None, source: str) -> Member:
        address = entry.address
        member = self.members.get(address)
        if member is None:
            member = Member(entry, entry.line, word, source)
            self.members[address] = member
            self.set_native(address, is_native=word is not None)
            self._per_network[address.network] += 1
            self._on_loopback += address.is_loopback
        else:
            self._unindex(member)
            member.entry, member.line, member.record = entry, entry.line, word
        if word is None:
            self.set_native(address, is_native=False)
        elif word.name:
            self._by_name.setdefault(word.name, {})[address] = None
        self.lines.add(member.line)
        self.lines.add(member.gossip_line)
        self._toggle_digest(address, member.gossip_line)
        if address in self._recent:
            self._recent.remove(address)
        self._recent.appendleft(address)
        self._mark_changed()
        return member

    def remove(self, address: Address) -> Member | None:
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
            self._others_from = -inf  # a member that was taken out is not served any more
        return member

    def _unindex(self, member: Member) -> None:
        name = member.record.name if member.record is not None else ""
        if name:
            namesakes = self._by_name[name]
            del namesakes[member.entry.address]
            if not namesakes:
                del self._by_name[name]
        self.lines.discard(member.line)
        self.lines.discard(member.gossip_line)
        self._toggle_digest(member.entry.address, member.gossip_line)

    def _mark_changed(self) -> None:
        self.version += 1
        self._others_changed = True

    # What our own nodes get.

    def encode_local_record(self) -> bytes:
        return b"%s%s\n" % (self.header, self.local_record.line)

    def encode_buckets(self, parts: Set[int]) -> list[bytes]:
        """Return what is held of the members in some parts: the lines of each part in one piece."""
        missing: dict[int, list[bytes]] = {part: [] for part in parts if part not in self._bucket_cache}
        for address, member in self.members.items() if missing else ():
            if bucket_of(address) in missing:
                missing[bucket_of(address)].append(member.gossip_line + b"\n")
        self._bucket_cache |= {part: b"".join(lines) for part, lines in missing.items()}
        return [self._bucket_cache[part] for part in parts]

    def _toggle_digest(self, address: Address, line: bytes) -> None:
        """Put a line into the digest of its part, or take it out again."""
        self.digests[bucket_of(address)] ^= hash_line(line)
        self._bucket_cache.pop(bucket_of(address), None)

    # The classic table.

    def rotate(self) -> None:
        """Let the next rendering begin elsewhere, when the table is too long for a short reader."""
        if len(self.members) >= self._prefix_lines():
            self._others_changed = True

    def serve(self, caller: str, mono: float) -> bytes:
        """Return the table for a caller (its IP): one from outside can't reach members on loopback."""
        whole = self.render(mono)
        if self._for_outside is None or is_loopback(caller):
            return whole
        return self._for_outside

    def render(self, mono: float = inf) -> bytes:
        """Return the whole table. `mono` is the time; without it, what is returned is never old."""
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
        return b"%s%s\n%s\n" % (self.header, self.local_record.entry.line, self.local_record.line)

    def _prefix_lines(self) -> int:
        return max(_RECENT + 2, (_PREFIX_BYTES - len(self._head())) // _USUAL_LINE_BYTES)

    def _render_others(self) -> bytes:
        """Render the lines of all members.

        Where there are more than a short reader sees, those that did not change lately go round from one
        rendering to the next, so that even such a reader meets every member in time.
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
    return blake2b(str(address).encode("ascii"), digest_size=8).digest()[0] % BUCKETS


@lru_cache(maxsize=4096)  # what is put in is taken out again
def hash_line(line: bytes) -> int:
    return int.from_bytes(blake2b(line, digest_size=8).digest()[:4], "big")

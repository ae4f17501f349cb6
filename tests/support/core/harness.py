"""Addresses, entries, tables, settings and a driven node for the tests of the pure core."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache
from hashlib import sha256
from itertools import count, pairwise
from random import Random
from typing import Any

from hypothesis import strategies as st
from msgspec.structs import replace

from gossip.core.effects import Call, CloseStream, Effect, Instant, OpenStream, Output, Schedule, Send, Timer
from gossip.core.events import Event, MemberBlacklisted
from gossip.core.node import Node
from gossip.core.settings import PullSettings, Settings
from gossip.core.snapshot import Snapshot
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.legacy_table import Decoded, Rules, decode
from gossip.core.wire.messages import SAME, SUSPECT, alive_line, cluster_line, hello, read_suspect
from gossip.core.wire.record import Word, say
from gossip.core.wire.reply import End, Failure, Pulled, TableReader
from gossip.net.signatures import Ed25519

WALL = 1_700_000_000
SKEW_S = 60
OWN = Address("10.0.0.1", 5001)
A, B, C, D = (Address(f"10.0.1.{host}", 5001) for host in (1, 2, 3, 4))
STRANGER = Address("203.0.113.9", 7000)
RULES = Rules(max_line_bytes=128, latest=WALL + SKEW_S, loopback_ok=False)
ANYTHING = RULES._replace(latest=float("inf"), loopback_ok=True)
REFUSED = Failure("refused")
SILENT = Failure("timeout")
Said = Word | Entry | bytes  # what a peer can say in one line

ips = st.one_of(
    st.sampled_from([A, B, C, D]).map(lambda address: address.host),
    st.ip_addresses(v=4, network="172.16.0.0/12").map(str),
    st.ip_addresses(v=6, network="2001:db8::/32").map(str),
)
addresses = st.builds(Address, ips, st.integers(1, 65_535))
entries = st.builds(Entry, addresses, st.integers(0, WALL), st.integers(0, 9))
# Few different values, so that ties and overlaps are common.
close_entries = st.builds(Entry, st.sampled_from([A, B, C]), st.integers(WALL, WALL + 3), st.integers(0, 3))


def at(mono: float, wall: float | None = None) -> Instant:
    """Return the instant at `mono`. By default the wall clock runs in step with it."""
    return Instant(WALL + mono if wall is None else wall, mono)


def nth(number: int) -> Address:
    return Address(f"10.1.{number // 200}.{number % 200 + 1}", 5001)


def make_settings(**sections: dict[str, Any]) -> Settings:
    """Return settings without jitter, with these values of each section replaced."""
    sections["attention"] = {"jitter_rounds": 0.0, **sections.get("attention", {})}
    tags = sections.pop("tags", {})
    changed = {name: replace(getattr(Settings(), name), **values) for name, values in sections.items()}
    return replace(Settings(), tags=tags, **changed)


class CachedEd25519(Ed25519):
    """Real signatures with secrets from a seed. What was signed or verified once is known."""

    def __init__(self, seed: int = 0) -> None:
        self._rng = Random(seed)

    def new_secret(self) -> bytes:
        return self._rng.randbytes(32)

    key_of = staticmethod(lru_cache(maxsize=None)(Ed25519().key_of))  # type: ignore[assignment]
    sign = staticmethod(lru_cache(maxsize=1 << 16)(Ed25519().sign))  # type: ignore[assignment]
    verify = staticmethod(lru_cache(maxsize=1 << 16)(Ed25519().verify))  # type: ignore[assignment]


ED = CachedEd25519()


def secret_of(peer: Address, life: int = 0) -> bytes:
    """Return the secret of a hand-made peer; it has another one in each life."""
    return sha256(f"{peer} {life}".encode("ascii")).digest()


def line_of(said: Said) -> bytes:
    return said if isinstance(said, bytes) else said.line


def table_of(*said: Said) -> Pulled:
    """Return the answer of a peer that says these lines."""
    return Pulled(b"".join(line_of(each) + b"\n" for each in said), End.CLOSED)


def decode_all(
    data: bytes, end: End = End.CLOSED, rules: Rules = RULES, known: Sequence[bytes] = ()
) -> Decoded:
    return decode(Pulled(data, end), set(known), rules, 1_000_000)


def read_in_chunks(chunks: Sequence[bytes], limits: PullSettings) -> Pulled:
    """Read chunks until the table ends, as a puller does, and check the reader's limits."""
    reader = TableReader(limits.max_bytes, limits.max_lines)
    for chunk in chunks:
        end = reader.feed(chunk)
        assert reader.size <= limits.max_bytes + len(chunk)
        if end is not None:
            return reader.pulled(end)
    return reader.pulled(End.CLOSED)


def cut(data: bytes, places: Sequence[int]) -> list[bytes]:
    """Cut data at these places (taken modulo its length)."""
    marks = sorted({0, len(data), *(place % (len(data) + 1) for place in places)})
    return [data[start:end] for start, end in pairwise(marks)]


def calls(out: Output) -> dict[Address, Call]:
    """Return the calls to make, by peer."""
    return {effect.peer: effect for effect in out.effects if isinstance(effect, Call)}


def pulls(effects: Sequence[Effect]) -> list[Address]:
    """Return whom to call."""
    return [effect.peer for effect in effects if isinstance(effect, Call)]


def asked(out: Output) -> list[tuple[Address, str]]:
    """Return whom to call, and what for."""
    return [(peer, call.purpose) for peer, call in calls(out).items()]


def dials(out: Output) -> list[Address]:
    """Return whom to dial for a stream."""
    return [effect.peer for effect in out.effects if isinstance(effect, OpenStream)]


def sent(out: Output) -> dict[int, list[bytes]]:
    """Return the lines to send, by stream."""
    lines: dict[int, list[bytes]] = {}
    for effect in out.effects:
        if isinstance(effect, Send):
            assert effect.data.endswith(b"\n")
            lines.setdefault(effect.stream, []).extend(effect.data[:-1].split(b"\n"))
    return lines


def suspected(out: Output) -> dict[int, list[Address | None]]:
    """Return of whom a sign of life is wanted, by stream."""
    return {
        stream: [read_suspect(line) for line in lines if line.startswith(SUSPECT)]
        for stream, lines in sent(out).items()
    }


def closed(out: Output) -> list[int]:
    """Return the streams to close."""
    return [effect.stream for effect in out.effects if isinstance(effect, CloseStream)]


def schedules(out: Output) -> list[Schedule]:
    return [effect for effect in out.effects if isinstance(effect, Schedule)]


def of_kind(out: Output, *kinds: type[Event]) -> list[Event]:
    return [event for event in out.events if isinstance(event, kinds)]


class World:
    """A node under test, and its hand-made peers, which sign what they say.

    `mono` is the time of the next handler; a call stays open until the test answers it.
    """

    def __init__(
        self,
        seed: int = 1,
        own: Address = OWN,
        mono: float = 100.0,
        kept: Snapshot | None = None,
        **sections: dict[str, Any],
    ) -> None:
        self.mono = mono
        self.wall_ahead = 0.0
        self.settings = make_settings(**sections)
        self.seed = seed
        self._streams = count(1)
        self.node = self.new_node(own, kept)
        # What happens in `run`.
        self.gone: dict[Address, Failure] = {}  # peers that fail as given; all others answer
        self.replaced: dict[Address, list[Said]] = {}  # something else answers there, with these lines
        self.events: list[tuple[float, Event]] = []
        self.calls: list[tuple[float, Call]] = []
        self.open: list[tuple[float, int, Call]] = []
        self.timers: dict[Timer, float] = {}
        self.wakes = 0

    def new_node(self, own: Address = OWN, kept: Snapshot | None = None) -> Node:
        """Return a node that starts now, with what it kept."""
        self.seed += 1
        return Node(self.settings, own, Random(self.seed), CachedEd25519(self.seed), self.now, kept)

    @property
    def now(self) -> Instant:
        return at(self.mono, WALL + self.mono + self.wall_ahead)

    # What peers say.

    def entry(self, peer: Address, state: int = 0, age_s: int = 50) -> Entry:
        """Return the entry of a peer that speaks the classic table only."""
        return Entry(peer, int(self.now.wall) - age_s, state)

    def word(
        self,
        peer: Address,
        state: int = 0,
        age_s: float = 50,
        *,
        name: str = "",
        tags: Mapping[str, str] | None = None,
        life: int = 0,
        leaving: bool = False,
        secret: bytes = b"",
        takes_sealed: bool = False,
    ) -> Word:
        """Return what a peer of our kind signed so long ago."""
        time_ms = round(1000 * (self.now.wall - age_s))
        secret, cluster = secret or secret_of(peer, life), self.settings.node.cluster
        said = (peer, time_ms, state, name, tags or {}, cluster, secret, ED)
        return say(*said, is_leaving=leaving, takes_sealed=takes_sealed)

    def forged(self, peer: Address, state: int = 9, age_s: float = 0) -> Word:
        """Return a word that names a peer's key, and that somebody else signed."""
        real, other = self.word(peer, state, age_s), self.word(peer, state, age_s, life=99)
        unsigned = real.line.rpartition(b" ")[0]
        return real._replace(line=unsigned + b" " + other.line.rpartition(b" ")[2])

    def sign(
        self, peer: Address, age_s: float = 0, life: int = 0, numbers: Sequence[bytes] | None = None
    ) -> bytes:
        """Return a peer's sign of life. It answers what the node asks just now, or repeats these numbers."""
        if numbers is None:
            asked = self.node._signs._asked.get(peer)
            numbers = [asked.number] if asked is not None else []
        time_ms, cluster = round(1000 * (self.now.wall - age_s)), self.settings.node.cluster
        return alive_line(peer, time_ms, cluster, secret_of(peer, life), ED, numbers)

    @property
    def same(self) -> list[bytes]:
        """What a peer of this cluster answers that holds the same."""
        return [*cluster_line(self.settings.node.cluster).splitlines(), SAME]

    # Calls.

    def answer(self, peer: Address, *said: Said) -> Output:
        """Answer an open call to `peer` with these lines."""
        return self.node.handle_answer(peer, table_of(*said), self.now)

    def say(self, peer: Address, *said: Said) -> Output:
        """Call `peer` as the user would, and answer with these lines.

        The pull that follows a first contact with one of our nodes finds nothing new.
        """
        self.node.connect(peer, self.now)
        out = self.answer(peer, *said)
        if peer in pulls(out.effects):
            out.effects = [each for each in out.effects if not isinstance(each, Call) or each.peer != peer]
            after = self.answer(peer, *self.same)
            out.effects += after.effects
            out.events += after.events
        return out

    def answer_all(self) -> None:
        """Let all peers that are being called answer that nothing is new."""
        while self.node._calls._open:
            self.answer(next(iter(self.node._calls._open)), *self.same)

    def fail(self, peer: Address, failure: Failure = REFUSED) -> Output:
        """Make an open call to `peer` fail."""
        return self.node.handle_failure(peer, failure, self.now)

    def admit(self, *peers: Address) -> list[Word]:
        """Make these peers members and return their words."""
        words = [self.word(peer) for peer in peers]
        for word in words:
            self.say(word.address, word)
        return words

    def admit_classic(self, *peers: Address) -> list[Entry]:
        """Make these peers of Pygossip's family members and return their entries."""
        entries = [self.entry(peer) for peer in peers]
        for entry in entries:
            self.say(entry.address, entry)
        return entries

    # Streams.

    def next_stream(self) -> int:
        """Return the number of a new stream."""
        return next(self._streams)

    def dialled(self, peer: Address) -> int:
        """Open a stream that this node dialled, and return its number.

        The pull that follows finds nothing new.
        """
        number = next(self._streams)
        if peer in pulls(self.node.handle_stream(number, peer, self.now).effects):
            self.answer(peer, SAME)
        return number

    def hello(self, caller: Address, life: int = 0, callee: Address | None = None, age_s: float = 0) -> bytes:
        """Return what a peer says first when it dials this node."""
        time_ms, cluster = round(1000 * (self.now.wall - age_s)), self.settings.node.cluster
        own = self.node.own.address
        return hello(caller, callee or own, time_ms, cluster, secret_of(caller, life), ED)

    def called(self, caller: Address, life: int = 0, host: str = "") -> tuple[int, Output]:
        """Let a peer dial this node for a stream; return the stream's number and what came of it."""
        number = next(self._streams)
        first = self.hello(caller, life)
        return number, self.node.handle_caller(number, host or caller.host, first, self.now)

    def news(self, stream: int, *said: Said) -> Output:
        """Let these lines come on a stream."""
        return self.node.handle_news(stream, [line_of(each) for each in said], self.now)

    # Time.

    def tick(self, after_s: float = 3.0) -> Output:
        """Let time pass, then begin a round."""
        self.mono += after_s
        self.node._tick_at = self.mono  # the timer rings in time
        return self.node.handle_timer(Timer.ROUND, self.now)

    def wake_after(self, after_s: float) -> Output:
        """Let time pass, then wake the node, as if it had asked for that time."""
        self.mono += after_s
        self.node._wake_at = self.mono
        return self.node.handle_timer(Timer.WAKE, self.now)

    # Time that runs by itself, with timers and calls.

    def carry_out(self, out: Output) -> None:
        """Note what came of a handler, and let `run` see to the rest."""
        self.events += [(self.mono, event) for event in out.events]
        for effect in out.effects:
            match effect:
                case Schedule(timer, at):
                    self.timers[timer] = at
                case Call(peer=peer, timeout_s=timeout_s):
                    self.calls.append((self.mono, effect))
                    takes_s = timeout_s if self.gone.get(peer) == SILENT else 0.001
                    self.open.append((self.mono + takes_s, len(self.calls), effect))

    def run(self, for_s: float) -> None:
        """Let time pass. Peers answer calls that nothing is new, unless `gone` or `replaced` has them."""
        end = self.mono + for_s
        while True:
            call = min(self.open, default=None, key=lambda each: each[:2])
            timer = min(self.timers, default=None, key=lambda each: self.timers[each])
            at_call = call[0] if call else end
            at_timer = self.timers[timer] if timer else end
            if min(at_call, at_timer) >= end:
                self.mono = end
                return
            self.mono = max(self.mono, min(at_call, at_timer))
            if call is not None and at_call <= at_timer:
                self.open.remove(call)
                self._end(call[2].peer)
            elif timer is not None:
                self.wakes += timer is Timer.WAKE
                del self.timers[timer]
                self.carry_out(self.node.handle_timer(timer, self.now))

    def _end(self, peer: Address) -> None:
        if peer in self.gone:
            self.carry_out(self.fail(peer, self.gone[peer]))
        elif peer in self.replaced:
            self.carry_out(self.answer(peer, *self.replaced[peer]))
        else:
            self.carry_out(self.answer(peer, SAME))

    def died(self, peer: Address) -> float | None:
        """Return when a member was found dead."""
        found = (at for at, event in self.events if isinstance(event, MemberBlacklisted))
        return next(found, None) if peer in self.blacklisted() else None

    # What this node believes.

    def believed(self) -> dict[Address, Word | Entry]:
        """Return the last word of each member, or its entry if it speaks the classic table only."""
        addresses = [view.entry.address for view in self.node.shown.members(self.now) if not view.is_own]
        said = {
            address: self.node.table.word_of(address) or self.node.table.entry_of(address)
            for address in addresses
        }
        return {address: each for address, each in said.items() if each is not None}

    def blacklisted(self) -> dict[Address, str]:
        """Return the blacklisted addresses and the reasons."""
        return {view.entry.address: view.blacklisted or "" for view in self.node.shown.blacklist(self.now)}

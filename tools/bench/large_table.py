"""What a table of many members costs the core: to pull it, and to hold it."""

from __future__ import annotations

import gc
import os
from collections import deque
from collections.abc import Sequence
from itertools import islice
from random import Random
from statistics import median
from time import process_time

from msgspec.structs import replace

from gossip.core.effects import Call, Instant, Output, Timer
from gossip.core.membership.local_node import Identity
from gossip.core.node import Node
from gossip.core.settings import Settings, StreamSettings
from gossip.core.snapshot import KeptMember, Snapshot
from gossip.core.wire.address import Address
from gossip.core.wire.reply import End, Pulled, TableReader
from gossip.load.target import invented_members, word_of
from gossip.load.usage import usage_of
from gossip.net.signatures import Ed25519
from tools.bench.rows import Row, bounded, ms
from tools.bench.servers import BenchError, alone

_MEMBERS, _PULLS, _CHANGED, _CHUNK = 10_000, 40, 10, 65_536
_DIFFERENCES = 3
_NOW = 1_700_000_000
_OWN = Address("127.0.0.1", 5001)
_HELD, _HELD_BYTES = 20_000, 2048
_TOLD, _ROUNDS_MAX = 500, 2000  # strangers of whom a member tells in one answer


def measure() -> list[Row]:
    node = _node(_OWN, [KeptMember(entry, None, "bench") for entry in invented_members(_MEMBERS, _NOW)])
    rows = []
    for what, changed, most_s in (("unchanged", 0, 0.004), (f"with {_CHANGED} new lines", _CHANGED, 0.005)):
        spent = [_pull(node, changed, number) for number in range(_PULLS)]
        rows.append(bounded(f"classic pull of {_MEMBERS:,} members, {what}", spent, most_s, ms))
    what = f"RSS of a member with its word and story, {_HELD:,} members"
    each = bounded(what, [alone(_rss_per_member)], _HELD_BYTES, "{:,.0f} bytes".format)
    return [*rows, _difference(), each]


def _node(address: Address, members: Sequence[KeptMember]) -> Node:
    kept = Snapshot(address, Identity(Ed25519().new_secret(), 1000 * _NOW), tuple(members), ())
    settings = Settings(streams=StreamSettings(dialled=0))  # so that it pulls at once
    return Node(settings, address, Random(1), Ed25519(), Instant(_NOW, 0.0), kept)


def _pull(node: Node, changed: int, number: int) -> float:
    """Let the node pull its own table, with some lines made newer, from a member; return CPU seconds."""
    now = Instant(_NOW + 200.0 + number, 1000.0 + 3.0 * number)
    lines = node.table.render().split(b"\n")
    for index in range(21, 21 + 7 * changed, 7):
        address, _, state = lines[index].split(b",")
        lines[index] = b"%s,%d,%d" % (address, _NOW + 100 + number, (int(state) + 1) % 10)
    data, peer = b"\n".join(lines), Address.parse(lines[2].partition(b",")[0].decode())
    node.connect(peer, now)
    limits = Settings().pull
    began = process_time()
    reader = TableReader(limits.max_bytes, limits.max_lines)
    end = None
    for at in range(0, len(data), _CHUNK):
        end = reader.feed(data[at : at + _CHUNK])
        if end is not None:
            break
    node.handle_answer(peer, reader.pulled(end or End.CLOSED), now)
    return process_time() - began


def _difference() -> Row:
    """Let one of our nodes pull another that holds a few newer words, both sides included."""
    members = invented_members(_MEMBERS, _NOW)
    held = [KeptMember(entry, word_of(entry), "bench") for entry in members]
    spent, size, whole = [], 0, 1
    for number in range(_DIFFERENCES):
        newer = [entry._replace(timestamp=_NOW + 1) for entry in members[number :: _MEMBERS // _CHANGED]]
        peer = members[-1].address
        asked = _node(peer, [*held[:-1], *(KeptMember(entry, word_of(entry), "bench") for entry in newer)])
        asking = _node(_OWN, held)
        now = Instant(_NOW + 60.0, 60.0)
        asking.connect(peer, now)
        (call,) = _calls_of(asking.handle_answer(peer, Pulled(asked.table.render(), End.CLOSED), now))[:1]
        began = process_time()
        said = asked.answer(_OWN.host, call.request, now) or b""
        steps = [said] if isinstance(said, bytes) else said
        answer = b"".join(step for step in steps if isinstance(step, bytes))
        asking.handle_answer(peer, Pulled(answer, End.CLOSED), now)
        spent.append(process_time() - began)
        size, whole = len(answer), len(asked.table.render())
    return Row(
        f"pull among our nodes, {_MEMBERS:,} members, {_CHANGED} new words",
        f"{size / 1000:.0f} kB, {ms(median(spent))} at both ends",
        f"{whole / 1000:.0f} kB for the classic table",
        (size / whole,),
    )


def _rss_per_member() -> float:
    """Let a node meet its members as in a real cluster: one passes on their words, then it asks each."""
    usual = Settings()
    settings = replace(usual, gossip=replace(usual.gossip, max_members=2 * _HELD))
    node = Node(settings, _OWN, Random(1), Ed25519(), Instant(_NOW, 0.0))
    members = {entry.address: word_of(entry).line for entry in invented_members(_HELD, _NOW)}
    lines = iter(members.values())
    mono = 0.0
    out = node.connect(next(iter(members)), Instant(_NOW, mono))
    before = _rss()
    for _ in range(_ROUNDS_MAX):
        now = Instant(_NOW + mono, mono)
        waiting = deque(_calls_of(out))
        while waiting:
            call = waiting.popleft()
            told = islice(lines, _TOLD) if call.request.startswith(b"#pull ") else ()
            # Copies, as an answer from a socket has: what the node keeps is to be counted.
            answer = b"\n".join([members[call.peer], *told, b""])
            waiting += _calls_of(node.handle_answer(call.peer, Pulled(answer, End.CLOSED), now))
        if node.shown.status().members > _HELD:
            return (_rss() - before) / _HELD
        mono += settings.gossip.interval_s
        out = node.handle_timer(Timer.ROUND, Instant(_NOW + mono, mono))
    raise BenchError(f"only {node.shown.status().members:,} of {_HELD:,} members were met")


def _calls_of(out: Output) -> list[Call]:
    return [effect for effect in out.effects if isinstance(effect, Call)]


def _rss() -> int:
    gc.collect()
    usage = usage_of(os.getpid())
    assert usage is not None
    return usage.rss_bytes

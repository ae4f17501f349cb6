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

from gossip.core.effects import Instant, Output, SendRequest, Timer
from gossip.core.membership.local_node import Identity
from gossip.core.node import Node
from gossip.core.settings import Settings, StreamSettings
from gossip.core.snapshot import PersistedMember, Snapshot
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RawReply, ReplyEnd, ReplyReader
from gossip.load.target import synthetic_members, synthetic_record
from gossip.load.usage import read_usage
from gossip.net.signatures import Ed25519
from tools.bench.rows import BenchRow, format_ms, row_with_limit
from tools.bench.servers import BenchError, run_in_new_process

_MEMBERS, _PULLS, _CHANGED, _CHUNK = 10_000, 40, 10, 65_536
_DIFFERENCES = 3
_NOW = 1_700_000_000
_OWN = Address("127.0.0.1", 5001)
_HELD, _HELD_BYTES = 20_000, 2048
_TOLD, _ROUNDS_MAX = 500, 2000  # strangers of whom a member tells in one answer


def measure() -> list[BenchRow]:
    node = _make_node(
        _OWN, [PersistedMember(entry, None, "bench") for entry in synthetic_members(_MEMBERS, _NOW)]
    )
    rows = []
    for what, changed, most_s in (("unchanged", 0, 0.004), (f"with {_CHANGED} new lines", _CHANGED, 0.005)):
        spent = [_time_legacy_pull(node, changed, number) for number in range(_PULLS)]
        rows.append(row_with_limit(f"classic pull of {_MEMBERS:,} members, {what}", spent, most_s, format_ms))
    what = f"RSS of a member with its word and story, {_HELD:,} members"
    each = row_with_limit(what, [run_in_new_process(_rss_per_member)], _HELD_BYTES, "{:,.0f} bytes".format)
    return [*rows, _measure_anti_entropy(), each]


def _make_node(address: Address, members: Sequence[PersistedMember]) -> Node:
    kept = Snapshot(address, Identity(Ed25519().new_secret(), 1000 * _NOW), tuple(members), ())
    settings = Settings(streams=StreamSettings(dialled=0))  # so that it pulls at once
    return Node(settings, address, Random(1), Ed25519(), Instant(_NOW, 0.0), kept)


def _time_legacy_pull(node: Node, changed: int, number: int) -> float:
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
    reader = ReplyReader(limits.max_bytes, limits.max_lines)
    end = None
    for at in range(0, len(data), _CHUNK):
        end = reader.feed(data[at : at + _CHUNK])
        if end is not None:
            break
    node.handle_reply(peer, reader.to_reply(end or ReplyEnd.CLOSED), now)
    return process_time() - began


def _measure_anti_entropy() -> BenchRow:
    """Let one of our nodes pull another that holds a few newer words, both sides included."""
    members = synthetic_members(_MEMBERS, _NOW)
    held = [PersistedMember(entry, synthetic_record(entry), "bench") for entry in members]
    spent, size, whole = [], 0, 1
    for number in range(_DIFFERENCES):
        newer = [entry._replace(timestamp=_NOW + 1) for entry in members[number :: _MEMBERS // _CHANGED]]
        peer = members[-1].address
        asked = _make_node(
            peer, [*held[:-1], *(PersistedMember(entry, synthetic_record(entry), "bench") for entry in newer)]
        )
        asking = _make_node(_OWN, held)
        now = Instant(_NOW + 60.0, 60.0)
        asking.connect(peer, now)
        (call,) = _requests_in(
            asking.handle_reply(peer, RawReply(asked.table.render(), ReplyEnd.CLOSED), now)
        )[:1]
        began = process_time()
        said = asked.reply_to(_OWN.host, call.payload, now) or b""
        steps = [said] if isinstance(said, bytes) else said
        answer = b"".join(step for step in steps if isinstance(step, bytes))
        asking.handle_reply(peer, RawReply(answer, ReplyEnd.CLOSED), now)
        spent.append(process_time() - began)
        size, whole = len(answer), len(asked.table.render())
    return BenchRow(
        f"pull among our nodes, {_MEMBERS:,} members, {_CHANGED} new words",
        f"{size / 1000:.0f} kB, {format_ms(median(spent))} at both ends",
        f"{whole / 1000:.0f} kB for the classic table",
        (size / whole,),
    )


def _rss_per_member() -> float:
    """Let a node meet its members as in a real cluster: one passes on their words, then it asks each."""
    usual = Settings()
    settings = replace(usual, gossip=replace(usual.gossip, max_members=2 * _HELD))
    node = Node(settings, _OWN, Random(1), Ed25519(), Instant(_NOW, 0.0))
    members = {entry.address: synthetic_record(entry).line for entry in synthetic_members(_HELD, _NOW)}
    lines = iter(members.values())
    mono = 0.0
    out = node.connect(next(iter(members)), Instant(_NOW, mono))
    before = _rss()
    for _ in range(_ROUNDS_MAX):
        now = Instant(_NOW + mono, mono)
        waiting = deque(_requests_in(out))
        while waiting:
            call = waiting.popleft()
            told = islice(lines, _TOLD) if call.payload.startswith(b"#pull ") else ()
            # Copies, as an answer from a socket has: what the node keeps is to be counted.
            answer = b"\n".join([members[call.peer], *told, b""])
            waiting += _requests_in(node.handle_reply(call.peer, RawReply(answer, ReplyEnd.CLOSED), now))
        if node.views.status().members > _HELD:
            return (_rss() - before) / _HELD
        mono += settings.gossip.interval_s
        out = node.handle_timer(Timer.ROUND, Instant(_NOW + mono, mono))
    raise BenchError(f"only {node.views.status().members:,} of {_HELD:,} members were met")


def _requests_in(out: Output) -> list[SendRequest]:
    return [effect for effect in out.effects if isinstance(effect, SendRequest)]


def _rss() -> int:
    gc.collect()
    usage = read_usage(os.getpid())
    assert usage is not None
    return usage.rss_bytes

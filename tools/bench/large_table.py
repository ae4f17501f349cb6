"""Benchmarks of the sans-I/O core with a large table: CPU time per pull, and memory per member."""

import gc
import os
from collections import deque
from collections.abc import Sequence
from itertools import islice
from random import Random
from time import process_time

from msgspec.structs import replace

from gossip.core.effects import Instant, Output, SendRequest, Timer
from gossip.core.membership.local_node import Identity
from gossip.core.node import Node
from gossip.core.settings import Settings, StreamSettings
from gossip.core.snapshot import PersistedMember, Snapshot
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RawReply, ReplyEnd, ReplyReader
from gossip.lab.load.target import synthetic_members, synthetic_record
from gossip.lab.load.usage import read_usage
from gossip.server.net.signatures import Ed25519
from tools.bench.rows import BenchRow, for_manual, format_ms, row_with_baseline, row_without_target
from tools.bench.servers import BenchError, measure_cpu_s, run_in_new_process

_MEMBERS = 10_000
_PULLS = 40
_CHANGED = 10
_CHUNK = 65_536
_DIFFERENCES = 3
_NOW = 1_700_000_000
_OWN = Address("127.0.0.1", 5001)
_RSS_MEMBERS = 20_000
_RSS_ROUNDS = 3
_RECORDS_PER_REPLY = 500
_ROUNDS_MAX = 2000
_MERGE_RATIO_MAX = 2.5  # known lines are only looked up; parsing them would cost many times as much


def measure() -> list[BenchRow]:
    """Measure legacy pulls, anti-entropy, and memory per member."""
    node = _make_node(
        _OWN, [PersistedMember(entry, None, "bench") for entry in synthetic_members(_MEMBERS, _NOW)]
    )
    rows = []
    for kind, changed in ("unchanged", 0), (f"with {_CHANGED} changes", _CHANGED):
        spent = []
        floor = []
        for number in range(_PULLS):
            spent.append(_time_legacy_pull(node, changed, number))
            floor.append(_time_finding_new_lines(node.table.legacy.render()))
        label = f"CPU time to merge a Pygossip table of {_MEMBERS:,} members, {kind}"
        rows.append(row_with_baseline(label, spent, floor, format_ms, "to find new lines", _MERGE_RATIO_MAX))
    label = f"memory per member, in a cluster of {_RSS_MEMBERS:,}"
    sizes_kib = [run_in_new_process(_rss_per_member) / 1024 for _ in range(_RSS_ROUNDS)]
    memory = row_without_target(label, sizes_kib, "{:.1f} KiB".format)
    return [*rows, *_measure_anti_entropy(), for_manual(memory)]


def _make_node(address: Address, members: Sequence[PersistedMember]) -> Node:
    """Return a core Node that is restored from a snapshot with these members, and opens no streams."""
    snapshot = Snapshot(address, Identity(Ed25519().new_secret(), 1000 * _NOW), tuple(members), ())
    settings = Settings(streams=StreamSettings(dialled=0))  # so that it pulls at once
    node = Node(settings, address, Random(1), Ed25519(), Instant(_NOW, 0.0), snapshot)
    node.membership.assume_alive()
    return node


def _time_finding_new_lines(table: bytes) -> float:
    """Return the CPU seconds for the least that a merge must do: split a table, and look up each line."""
    known = set(table.split(b"\n"))
    return measure_cpu_s(lambda: set(table.split(b"\n")) - known)


def _time_legacy_pull(node: Node, changed: int, number: int) -> float:
    """Return the CPU seconds to read and merge a copy of the node's table with `changed` newer entries.

    `number` counts the calls, so that each call uses later timestamps.
    """
    now = Instant(_NOW + 200.0 + number, 1000.0 + 3.0 * number)
    lines = node.table.legacy.render().split(b"\n")
    for index in range(21, 21 + 7 * changed, 7):
        address, _, state = lines[index].split(b",")
        lines[index] = b"%s,%d,%d" % (address, _NOW + 100 + number, (int(state) + 1) % 10)
    data = b"\n".join(lines)
    peer = Address.parse(lines[2].partition(b",")[0].decode())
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


def _measure_anti_entropy() -> list[BenchRow]:
    """Measure the size and the CPU time, at both ends, of an exchange in which a few records differ."""
    members = synthetic_members(_MEMBERS, _NOW)
    persisted = [PersistedMember(entry, synthetic_record(entry), "bench") for entry in members]
    spent = []
    sizes_kb = []
    legacy_sizes_kb = []
    for number in range(_DIFFERENCES):
        newer = [entry._replace(timestamp=_NOW + 1) for entry in members[number :: _MEMBERS // _CHANGED]]
        peer = members[-1].address
        responder = _make_node(
            peer,
            [*persisted[:-1], *(PersistedMember(entry, synthetic_record(entry), "bench") for entry in newer)],
        )
        initiator = _make_node(_OWN, persisted)
        now = Instant(_NOW + 60.0, 60.0)
        initiator.connect(peer, now)
        (request,) = _requests_in(
            initiator.handle_reply(peer, RawReply(responder.table.legacy.render(), ReplyEnd.CLOSED), now)
        )[:1]
        began = process_time()
        reply = responder.reply_to(_OWN.host, request.payload, now) or b""
        steps = [reply] if isinstance(reply, bytes) else reply
        answer = b"".join(step for step in steps if isinstance(step, bytes))
        initiator.handle_reply(peer, RawReply(answer, ReplyEnd.CLOSED), now)
        spent.append(process_time() - began)
        sizes_kb.append(len(answer) / 1000)
        legacy_sizes_kb.append(len(responder.table.legacy.render()) / 1000)
    label = f"anti-entropy pull, {_MEMBERS:,} members, {_CHANGED} new records"
    return [
        row_with_baseline(
            f"size of an {label}", sizes_kb, legacy_sizes_kb, "{:.0f} kB".format, "for the whole table"
        ),
        row_without_target(f"CPU time at both ends for an {label}", spent, format_ms),
    ]


def _rss_per_member() -> float:
    """Return the growth of RSS per member while a node learns a large cluster. Run it in a new process.

    As in a real cluster, peers forward the records and the node then probes each candidate.
    """
    defaults = Settings()
    settings = replace(defaults, gossip=replace(defaults.gossip, max_members=2 * _RSS_MEMBERS))
    node = Node(settings, _OWN, Random(1), Ed25519(), Instant(_NOW, 0.0))
    members = {entry.address: synthetic_record(entry).line for entry in synthetic_members(_RSS_MEMBERS, _NOW)}
    lines = iter(members.values())
    mono = 0.0
    out = node.connect(next(iter(members)), Instant(_NOW, mono))
    before = _rss()
    for _ in range(_ROUNDS_MAX):
        now = Instant(_NOW + mono, mono)
        waiting = deque(_requests_in(out))
        while waiting:
            request = waiting.popleft()
            forwarded = islice(lines, _RECORDS_PER_REPLY) if request.payload.startswith(b"#pull ") else ()
            # Build new bytes, as a socket would, so that whatever the node retains is counted.
            answer = b"\n".join([members[request.peer], *forwarded, b""])
            waiting += _requests_in(node.handle_reply(request.peer, RawReply(answer, ReplyEnd.CLOSED), now))
        if node.views.status().members > _RSS_MEMBERS:
            return (_rss() - before) / _RSS_MEMBERS
        mono += settings.gossip.interval_s
        out = node.handle_timer(Timer.ROUND, Instant(_NOW + mono, mono))
    raise BenchError(f"only {node.views.status().members:,} of {_RSS_MEMBERS:,} members joined")


def _requests_in(out: Output) -> list[SendRequest]:
    """Return the requests to peers among a handler's effects."""
    return [effect for effect in out.effects if isinstance(effect, SendRequest)]


def _rss() -> int:
    """Return this process's RSS in bytes, after a garbage collection."""
    gc.collect()
    usage = read_usage(os.getpid())
    assert usage is not None
    return usage.rss_bytes

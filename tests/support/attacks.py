"""Build an attacker's context and read its replies as a client would, for the tests of the attacks."""

from collections.abc import Iterable
from random import Random

from gossip.core.adversary.attacks import STRATEGIES, AttackContext
from gossip.core.effects import ReplyStep
from gossip.core.settings import PullSettings
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import Record, sign_record
from gossip.core.wire.reply import RawReply, ReplyEnd, ReplyReader, RequestFailure
from tests.support.core.harness import OWN, WALL, A, B, C, CachedEd25519, D, secret_of

LIAR = Address("10.0.9.9", 5001)
VICTIM = Address("10.0.8.8", 9)
DEAD = Address("10.0.7.7", 5001)
HONEST = (A, B, C, D)
OTHERS = tuple(Entry(peer, WALL - 50, at) for at, peer in enumerate(HONEST))
SIGNATURES = CachedEd25519()


def sign_entry(entry: Entry, secret: bytes, later_ms: int = 0) -> Record:
    """Return a record for an entry, signed with `secret`."""
    time_ms = 1000 * entry.timestamp + later_ms
    return sign_record(entry.address, time_ms, entry.state, "", {}, "", secret, SIGNATURES)


def forge(entry: Entry, *, later_ms: int = 0, key: str = "") -> bytes:
    """Return a record line for any entry, signed by the attacker."""
    return sign_entry(entry, secret_of(LIAR, sum(key.encode())), later_ms).line


def make_attack_context(seed: int = 1, **changes: object) -> AttackContext:
    """Return the context of an attacker with four honest members. `changes` override its fields."""
    own = changes.get("own", Entry(LIAR, WALL - 9, 3))
    assert isinstance(own, Entry)
    record_line = forge(own)
    fields: dict[str, object] = {
        "own": own,
        "others": OTHERS,
        "records": [sign_entry(entry, secret_of(entry.address)) for entry in OTHERS],
        "superseded_records": [sign_entry(OTHERS[0], secret_of(A, 1), 9000)],
        "table": b"\n".join([own.line, record_line, *(entry.line for entry in OTHERS), b""]),
        "initial_entries": (own, *OTHERS[:2]),
        "dead": (Entry(DEAD, WALL - 500, 7),),
        "aliases": tuple(LIAR._replace(port=LIAR.port + 1 + at) for at in range(3)),
        "victim": VICTIM,
        "cluster": "",
        "client_ip": OWN.host,
        "request": b"",
        "wall": WALL + 0.5,
        "max_timestamp": WALL + 60,
        "max_update_lines": 64,
        "own_record_line": record_line,
        "forge": forge,
        "rng": Random(seed),
    }
    return AttackContext(**{**fields, **changes})


def read_attack_reply(
    name: str, context: AttackContext, limits: PullSettings | None = None
) -> RawReply | RequestFailure:
    """Return what a client reads from the attack `name`."""
    return read_over_time(STRATEGIES[name].build_reply(context), limits or PullSettings())


def read_over_time(steps: Iterable[ReplyStep], limits: PullSettings) -> RawReply | RequestFailure:
    """Read a reply's steps within a client's limits, in virtual time."""
    reader, left_s = ReplyReader(limits.max_bytes, limits.max_lines), limits.pull_timeout_s
    for step in steps:
        if isinstance(step, bytes):
            end = reader.feed(step)
            if end is not None:
                return reader.to_reply(end)
        elif reader.size and step > limits.quiet_s:
            return reader.to_reply(ReplyEnd.QUIET)
        else:
            left_s -= step
            if left_s <= 0:
                return reader.to_reply(ReplyEnd.TIMEOUT) if reader.has_line else RequestFailure("timeout")
    return reader.to_reply(ReplyEnd.CLOSED)

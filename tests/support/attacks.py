"""What a liar sees and what a caller reads of it, for the tests of the attacks."""

from __future__ import annotations

from collections.abc import Iterable
from random import Random

from gossip.core.adversary.attacks import STRATEGIES, Scene, Step
from gossip.core.settings import PullSettings
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import Word, say
from gossip.core.wire.reply import End, Failure, Pulled, TableReader
from tests.support.core.harness import OWN, WALL, A, B, C, CachedEd25519, D, secret_of

LIAR = Address("10.0.9.9", 5001)
VICTIM = Address("10.0.8.8", 9)
DEAD = Address("10.0.7.7", 5001)
HONEST = (A, B, C, D)
OTHERS = tuple(Entry(peer, WALL - 50, at) for at, peer in enumerate(HONEST))
SIGNATURES = CachedEd25519()


def word_of(entry: Entry, secret: bytes, later_ms: int = 0) -> Word:
    """Sign a word for an entry."""
    time_ms = 1000 * entry.timestamp + later_ms
    return say(entry.address, time_ms, entry.state, "", {}, "", secret, SIGNATURES)


def forge(entry: Entry, *, later_ms: int = 0, key: str = "") -> bytes:
    """Sign a word as the liar does."""
    return word_of(entry, secret_of(LIAR, sum(key.encode())), later_ms).line


def scene(seed: int = 1, **changes: object) -> Scene:
    """Return what a liar with four honest members knows."""
    own = changes.get("own", Entry(LIAR, WALL - 9, 3))
    assert isinstance(own, Entry)
    word = forge(own)
    fields: dict[str, object] = {
        "own": own,
        "others": OTHERS,
        "words": [word_of(entry, secret_of(entry.address)) for entry in OTHERS],
        "former": [word_of(OTHERS[0], secret_of(A, 1), 9000)],
        "table": b"\n".join([own.line, word, *(entry.line for entry in OTHERS), b""]),
        "before": (own, *OTHERS[:2]),
        "dead": (Entry(DEAD, WALL - 500, 7),),
        "aliases": tuple(LIAR._replace(port=LIAR.port + 1 + at) for at in range(3)),
        "victim": VICTIM,
        "cluster": "",
        "caller": OWN.host,
        "request": b"",
        "wall": WALL + 0.5,
        "latest": WALL + 60,
        "news_lines": 64,
        "word": word,
        "forge": forge,
        "rng": Random(seed),
    }
    return Scene(**{**fields, **changes})  # type: ignore[arg-type]


def answer_of(name: str, shown: Scene, limits: PullSettings | None = None) -> Pulled | Failure:
    """Return what a puller reads of an attack's answer."""
    return read_over_time(STRATEGIES[name].answer(shown), limits or PullSettings())


def read_over_time(steps: Iterable[Step], limits: PullSettings) -> Pulled | Failure:
    """Read as a puller does, in virtual time."""
    reader, left_s = TableReader(limits.max_bytes, limits.max_lines), limits.pull_timeout_s
    for step in steps:
        if isinstance(step, bytes):
            end = reader.feed(step)
            if end is not None:
                return reader.pulled(end)
        elif reader.size and step > limits.quiet_s:
            return reader.pulled(End.QUIET)
        else:
            left_s -= step
            if left_s <= 0:
                return reader.pulled(End.TIMEOUT) if reader.has_line else Failure("timeout")
    return reader.pulled(End.CLOSED)

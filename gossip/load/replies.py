"""TODO: split from gossip/load/clients.py."""

from __future__ import annotations

from collections.abc import Set

from gossip.core.membership.table import digest_of, part_of
from gossip.core.wire.address import parse_cached
from gossip.core.wire.legacy_table import Rules, decode
from gossip.core.wire.messages import PARTS, SAME, pull_line
from gossip.core.wire.record import WORD, read_word
from gossip.core.wire.reply import End, Pulled

RULES = Rules(max_line_bytes=128, latest=float("inf"), loopback_ok=True)


# Whether a pull got a complete answer.


class Checker:
    """Checks everything that a connection delivered, from the first byte to its end.

    `known` is the last complete answer. Most answers equal it, and those need no check.
    """

    def __init__(self) -> None:
        self.known = b""
        self._lines: Set[bytes] = frozenset()

    def problem(self, data: bytes) -> str | None:
        if not data:
            return "empty"
        if not data.endswith(b"\n"):
            return "truncated"
        decoded = decode(Pulled(data, End.CLOSED), self._lines, RULES, len(data))
        words = [line for line in decoded.directives if line.startswith(WORD)]
        if decoded.rejected or None in map(read_word, words):
            return "bad_line"
        if not any(line[:1] != b"#" or line.startswith(WORD) or line == SAME for line in decoded.seen):
            return "no_entry"
        self.known = data
        self._lines = decoded.seen
        return None


NOTHING_HELD = pull_line([0] * PARTS)


def next_pull(request: bytes, answer: bytes) -> bytes:
    """Return what to say at the next `#pull`, after one that got this whole answer.

    A caller that named nothing holds all lines now. One for which something differed begins again.
    """
    if request != NOTHING_HELD:
        return request if SAME in answer.splitlines() else NOTHING_HELD
    digests = [0] * PARTS
    for line in answer.splitlines():
        text = line.removeprefix(WORD).replace(b",", b" ").partition(b" ")[0]
        address = parse_cached(text.decode("ascii"))
        if address is not None:  # no other line begins with one
            digests[part_of(address)] ^= digest_of(line)
    return pull_line(digests)

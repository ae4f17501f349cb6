"""TODO: split from gossip/load/clients.py."""

from __future__ import annotations

from collections.abc import Set

from gossip.core.membership.table import bucket_of, hash_line
from gossip.core.wire.address import try_parse_address
from gossip.core.wire.legacy_table import EntryRules, decode_reply
from gossip.core.wire.messages import BUCKETS, SAME, encode_pull
from gossip.core.wire.record import RECORD_PREFIX, parse_record
from gossip.core.wire.reply import RawReply, ReplyEnd

DECODE_RULES = EntryRules(max_line_bytes=128, max_timestamp=float("inf"), loopback_ok=True)


# Whether a pull got a complete answer.


class ReplyChecker:
    """Checks everything that a connection delivered, from the first byte to its end.

    `known` is the last complete answer. Most answers equal it, and those need no check.
    """

    def __init__(self) -> None:
        self.last_valid = b""
        self._lines: Set[bytes] = frozenset()

    def find_problem(self, data: bytes) -> str | None:
        if not data:
            return "empty"
        if not data.endswith(b"\n"):
            return "truncated"
        decoded = decode_reply(RawReply(data, ReplyEnd.CLOSED), self._lines, DECODE_RULES, len(data))
        words = [line for line in decoded.messages if line.startswith(RECORD_PREFIX)]
        if decoded.rejected or None in map(parse_record, words):
            return "bad_line"
        if not any(
            line[:1] != b"#" or line.startswith(RECORD_PREFIX) or line == SAME for line in decoded.seen
        ):
            return "no_entry"
        self.last_valid = data
        self._lines = decoded.seen
        return None


EMPTY_DIGEST_PULL = encode_pull([0] * BUCKETS)


def next_pull_request(request: bytes, answer: bytes) -> bytes:
    """Return what to say at the next `#pull`, after one that got this whole answer.

    A caller that named nothing holds all lines now. One for which something differed begins again.
    """
    if request != EMPTY_DIGEST_PULL:
        return request if SAME in answer.splitlines() else EMPTY_DIGEST_PULL
    digests = [0] * BUCKETS
    for line in answer.splitlines():
        text = line.removeprefix(RECORD_PREFIX).replace(b",", b" ").partition(b" ")[0]
        address = try_parse_address(text.decode("ascii"))
        if address is not None:  # no other line begins with one
            digests[bucket_of(address)] ^= hash_line(line)
    return encode_pull(digests)

"""Validate a node's replies to the load tester, and derive the next anti-entropy request from them."""

from collections.abc import Set

from gossip.core.membership.table import bucket_of, hash_line
from gossip.core.wire.address import try_parse_address
from gossip.core.wire.legacy_table import EntryRules, decode_reply
from gossip.core.wire.messages import BUCKETS, SAME, encode_pull
from gossip.core.wire.record import RECORD_PREFIX, parse_record
from gossip.core.wire.reply import RawReply, ReplyEnd

DECODE_RULES = EntryRules(max_line_bytes=128, max_timestamp=float("inf"), loopback_ok=True)


class ReplyChecker:
    """Validates complete replies for one kind of client.

    `last_valid` is the most recent valid reply. Most replies are identical to it, so callers can skip the
    check.
    """

    def __init__(self) -> None:
        self.last_valid = b""
        self._lines: Set[bytes] = frozenset()

    def find_problem(self, data: bytes) -> str | None:
        """Return `empty`, `truncated`, `bad_line` or `no_entry` for an invalid reply, otherwise None.

        A valid reply becomes `last_valid`. Records are parsed, but their signatures are not verified.
        """
        if not data:
            return "empty"
        if not data.endswith(b"\n"):
            return "truncated"
        decoded = decode_reply(RawReply(data, ReplyEnd.CLOSED), self._lines, DECODE_RULES, len(data))
        records = [line for line in decoded.messages if line.startswith(RECORD_PREFIX)]
        if decoded.rejected or None in map(parse_record, records):
            return "bad_line"
        if not any(
            line[:1] != b"#" or line.startswith(RECORD_PREFIX) or line == SAME for line in decoded.seen
        ):
            return "no_entry"
        self.last_valid = data
        self._lines = decoded.seen
        return None


EMPTY_DIGEST_PULL = encode_pull([0] * BUCKETS)


def next_pull_request(request: bytes, reply: bytes) -> bytes:
    """Return the next `#pull` line, given the previous `request` and its valid `reply`.

    The reply to an empty digest contains everything, so the next request carries the digests of that reply.
    That request is repeated while the node reports no difference; after a difference, the client starts over
    with an empty digest.
    """
    if request != EMPTY_DIGEST_PULL:
        return request if SAME in reply.splitlines() else EMPTY_DIGEST_PULL
    digests = [0] * BUCKETS
    for line in reply.splitlines():
        text = line.removeprefix(RECORD_PREFIX).replace(b",", b" ").partition(b" ")[0]
        address = try_parse_address(text.decode("ascii"))
        if address is not None:  # only entries and records begin with an address
            digests[bucket_of(address)] ^= hash_line(line)
    return encode_pull(digests)

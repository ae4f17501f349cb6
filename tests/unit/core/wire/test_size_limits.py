"""Every size limit of the wire format, at the last size that passes and the first that does not."""

import pytest

from gossip.core.user_messages import MAX_MESSAGE_BYTES, MAX_TEXT_BYTES, parse_user_message
from gossip.core.wire.entry import Entry
from gossip.core.wire.legacy_table import RejectReason, decode_reply, parse_entry, split_reply_lines
from gossip.core.wire.messages import MAX_REQUEST_BYTES, parse_ack, parse_cluster_name
from gossip.core.wire.record import (
    MAX_RECORD_BYTES,
    MAX_TAGS_BYTES,
    check_tags_size,
    describe_malformed_record,
    find_first_record,
    parse_record,
)
from gossip.core.wire.reply import RawReply, ReplyEnd, ReplyReader
from tests.support.core.harness import RULES, WALL, A, B, NodeHarness, make_settings, nth_address, reply_of


def padded(line, size, last_fields):
    """Lengthen a line to `size` with a field of a later version, placed before its `last_fields`."""
    head, *tail = line.rsplit(b" ", last_fields)
    return b" ".join([head, b"x" * (size - len(line) - 1), *tail])


@pytest.mark.parametrize(
    ("make_line", "last_fields", "parse", "limit"),
    [
        (lambda world: world.record(A).line, 2, parse_record, MAX_RECORD_BYTES),
        (lambda world: world.ack(A, nonces=[b"1"]), 1, parse_ack, MAX_REQUEST_BYTES),
        (
            lambda world: world.node.messages.create_query(A, "uptime", "", world.now),
            2,
            parse_user_message,
            MAX_MESSAGE_BYTES,
        ),
    ],
    ids=["record", "ack", "query"],
)
def test_a_signed_line_is_parsed_up_to_its_limit(make_line, last_fields, parse, limit):
    line = make_line(NodeHarness())
    assert parse(padded(line, limit, last_fields)) is not None
    assert parse(padded(line, limit + 1, last_fields)) is None


# Records.


def test_tags_fit_up_to_their_limit():
    tags = {"a": "x" * (MAX_TAGS_BYTES - 2)}
    assert check_tags_size(tags) is None
    assert parse_record(NodeHarness().record(A, tags=tags).line).tags == tags
    assert check_tags_size({"ab": tags["a"]}) == "expected at most 512 bytes for all tags, not 513"


def test_the_overflow_of_a_long_name_counts_towards_the_tags():
    name = "é" * 11  # ten fit into the name field, and the last takes 3 bytes in a tag
    tags = {"a": "x" * (MAX_TAGS_BYTES - len("a=&gossipd.name=") - 3)}
    assert check_tags_size(tags, name) is None
    assert check_tags_size({"ab": tags["a"]}, name).endswith("not 513; the name takes 17 of them")
    world = NodeHarness(node={"name": name})
    with pytest.raises(ValueError, match="not 513"):
        world.node.set_tags({"ab": tags["a"]}, world.now)


@pytest.mark.parametrize(("size", "tags_field"), [(64, b"-"), (65, b"gossipd.name=eA")])
def test_a_name_overflows_into_a_tag_only_beyond_its_field(size, tags_field):
    fields = NodeHarness().record(A, name="x" * size).line.split(b" ")
    assert fields[5:7] == [b"x" * 64, tags_field]


@pytest.mark.parametrize(
    ("name_size", "tags_size", "size", "problem"),
    [
        (64, 512, 1024, "the record is malformed"),
        (65, 512, 1024, "the name field has 65 bytes"),
        (64, 513, 1024, "the tags field has 513 bytes"),
        (64, 512, 1025, "the record has 1025 bytes"),
    ],
)
def test_an_oversized_record_is_reported_with_the_limit_that_it_exceeds(name_size, tags_size, size, problem):
    line = b"#word %s 1 0 here %s %s " % (str(A).encode(), b"n" * name_size, b"t" * tags_size)
    assert describe_malformed_record(line.ljust(size, b"k")).startswith(problem)


def test_a_peers_cluster_name_is_cut_before_it_is_shown():
    assert parse_cluster_name(b"#cluster %s\n" % (b"x" * 67)) == "x" * 67
    assert len(parse_cluster_name(b"#cluster %s\n" % (b"x" * 68))) == 67


# User messages.


def test_a_users_text_fits_up_to_its_limit():
    world = NodeHarness()
    text = "x" * MAX_TEXT_BYTES
    assert world.node.messages.create_event("a", text, {}, world.now).text == text
    with pytest.raises(ValueError, match="the text is 513 bytes; the limit is 512"):
        world.node.send_event("a", text + "x", {}, world.now)


def test_text_and_tags_together_fit_up_to_the_limit_of_a_message():
    world = NodeHarness()

    def event_with_tag(size):
        return world.node.messages.create_event("a", "x" * MAX_TEXT_BYTES, {"t": "x" * size}, world.now).line

    room = MAX_MESSAGE_BYTES - len(event_with_tag(0))
    assert len(event_with_tag(room)) == MAX_MESSAGE_BYTES
    with pytest.raises(ValueError, match="are 1 bytes too long"):
        event_with_tag(room + 1)


def test_the_tags_of_an_event_have_the_limit_of_a_records_tags():
    world = NodeHarness()
    with pytest.raises(ValueError, match="expected at most 512 bytes for all tags"):
        world.node.send_event("a", "", {"t": "x" * MAX_TAGS_BYTES}, world.now)


# Replies.


def test_the_longest_entry_is_parsed():
    line = b"[2001:1db8:1111:2222:3333:4444:5555:6666]:65535,999999999999,9"
    assert parse_entry(line, RULES._replace(max_timestamp=999_999_999_999)).line == line


def test_a_line_is_too_long_only_beyond_max_line_bytes():
    limit = RULES.max_line_bytes
    assert parse_entry(b"x" * limit, RULES) is RejectReason.BAD_FIELDS
    assert parse_entry(b"x" * (limit + 1), RULES) is RejectReason.TOO_LONG
    assert split_reply_lines(RawReply(b"x" * limit, ReplyEnd.TIMEOUT), RULES, 9) == ([], b"x" * limit)
    overlong = b"x" * (limit + 1)  # truncation is no excuse for this one
    assert split_reply_lines(RawReply(overlong, ReplyEnd.TIMEOUT), RULES, 9) == ([overlong], b"")


@pytest.mark.parametrize("data", [b"a\nb\nc\n", b"a\nb\nc", b"a\n\n\nb"])
def test_at_most_max_lines_are_decoded(data):
    assert split_reply_lines(RawReply(data, ReplyEnd.CLOSED), RULES, 2)[0] == [b"a", b"b"]


def test_beyond_max_new_lines_only_one_entry_of_the_peer_itself_is_parsed():
    first, second, third = (Entry(nth_address(number), WALL, 0) for number in range(3))
    own, own_again = Entry(B, WALL, 1), Entry(B, WALL, 2)
    assert decode_reply(reply_of(first, second, third), set(), RULES, 9, 2, B).entries == [first, second]
    reply = reply_of(first, second, third, own, own_again)
    assert decode_reply(reply, set(), RULES, 9, 2, B).entries == [first, second, own]


@pytest.mark.parametrize("chunks", [[b"a\nb\nc\n"], [b"a\n", b"b\nc\n"], [b"a\nb", b"\n"]])
def test_reading_stops_exactly_at_max_lines(chunks):
    reader = ReplyReader(max_bytes=100, max_lines=2)
    *earlier, end = map(reader.feed, chunks)
    assert not any(earlier)
    assert reader.to_reply(end) == RawReply(b"a\nb\n", ReplyEnd.MAX_LINES)


@pytest.mark.parametrize("last", [b"d", b"defg"])
def test_reading_stops_exactly_at_max_bytes(last):
    reader = ReplyReader(max_bytes=4, max_lines=100)
    assert reader.feed(b"abc") is None
    assert reader.to_reply(reader.feed(last)) == RawReply(b"abcd", ReplyEnd.MAX_BYTES)


@pytest.mark.parametrize("chunk_size", [1, 4, 100])
@pytest.mark.parametrize("head", [b"", b"#word B first\n", b"a\n#wor\n"])
def test_reading_stops_after_the_wanted_line_however_the_reply_is_chunked(head, chunk_size):
    wanted = (head or b"\n") + b"#word B record\n"
    data = wanted + b"rest\n"
    reader = ReplyReader(max_bytes=100, max_lines=100, stop_prefix=b"#word B ")
    ends = (reader.feed(data[at : at + chunk_size]) for at in range(0, len(data), chunk_size))
    assert reader.to_reply(next(filter(None, ends))) == RawReply(wanted, ReplyEnd.ENOUGH)


def test_a_record_that_was_cut_off_does_not_describe_the_sender():
    line = NodeHarness().record(A).line
    assert find_first_record(line + b"\r\n") == line
    assert find_first_record(line) is None


def test_tags_that_were_set_by_hand_are_dropped_if_a_longer_name_leaves_no_room():
    world = NodeHarness()
    world.node.set_tags({"a": "x" * (MAX_TAGS_BYTES - 2)}, world.now)
    world.node.apply_settings(make_settings(node={"name": "é" * 11}), world.now)
    assert parse_record(world.node.local_record.line)[4:6] == ("é" * 11, {})

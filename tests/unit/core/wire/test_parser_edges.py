"""Malformed fields of the protocol messages are refused, and never raise."""

import pytest

from gossip.core.user_messages import parse_user_message
from gossip.core.wire.messages import (
    BUCKETS,
    encode_pull,
    parse_ack,
    parse_cluster_name,
    parse_nonces,
    parse_pull,
    parse_suspect,
)
from gossip.core.wire.record import parse_record
from gossip.core.wire.signing import decode_base64, encode_base64
from tests.support.core.harness import OWN, A, NodeHarness


@pytest.mark.parametrize("size", range(10))
def test_base64_of_any_length_is_decoded_without_padding(size):
    assert decode_base64(encode_base64(b"\xfb" * size).encode()) == b"\xfb" * size


def test_an_address_outside_ascii_makes_a_line_malformed():
    world = NodeHarness()
    query = world.node.messages.create_query(A, "uptime", "", world.now)
    assert parse_user_message(query.replace(OWN.host.encode(), b"10.0.0.\xff")) is None
    assert parse_ack(world.ack(A, nonces=[b"1"]).replace(A.host.encode(), b"10.0.1.\xff")) is None
    assert parse_suspect(b"#suspect 10.0.1.\xff:5001") is None
    assert parse_cluster_name(b"#cluster pr\xffd\n") != "prod"


def test_only_a_single_space_separates_fields():
    assert parse_nonces(b"#ask 17") == (b"17",)
    assert parse_nonces(b"#ask  17") == parse_nonces(b"#ask\t17") == ()
    assert parse_suspect(b"#suspect ") is None
    assert parse_cluster_name(b"#cluster prod\t\n") != "prod"
    assert parse_cluster_name(b"#cluster \n") == ""


def test_digests_with_a_foreign_character_are_refused():
    assert parse_pull(encode_pull([0] * BUCKETS).replace(b"A", b"A!", 1)) is None


def test_a_names_overflow_that_is_not_base64_is_ignored():
    record = NodeHarness().record(A, name="web", tags={"gossipd.name": "é"})
    assert parse_record(record.line).name == "web"


def test_a_name_that_is_only_a_hyphen_is_not_an_empty_name():
    assert parse_record(NodeHarness().record(A, name="-").line).name == "-"

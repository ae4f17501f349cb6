"""Protocol messages: each parses back to what was encoded, and garbage parses as none of them."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.core.wire.address import Address
from gossip.core.wire.messages import (
    BUCKETS,
    MAX_REQUEST_BYTES,
    describe_cluster_mismatch,
    encode_cluster_header,
    encode_hello,
    encode_pull,
    encode_suspect,
    is_cluster_name,
    parse_cluster_name,
    parse_hello,
    parse_pull,
    parse_suspect,
)
from tests.support.core.harness import ED, OWN, A, addresses, secret_of

digests = st.lists(st.integers(0, 2**32 - 1), min_size=BUCKETS, max_size=BUCKETS)


@given(addresses, addresses, st.integers(1, 10**15 - 1))
def test_a_hello_names_and_authenticates_client_and_server(
    caller: Address, callee: Address, time_ms: int
) -> None:
    line = encode_hello(caller, callee, time_ms, "prod", secret_of(caller), ED)
    read = parse_hello(line)
    assert read is not None
    assert (read.client, read.server, read.time_ms) == (caller, callee, time_ms)
    assert read.key == ED.public_key(secret_of(caller))
    assert read.verify("prod", ED)
    assert not read.verify("", ED)
    assert len(line) <= MAX_REQUEST_BYTES


@given(at=st.integers(0, 400), byte=st.integers(0x21, 0x7E))
def test_nothing_in_a_hello_can_be_changed(at: int, byte: int) -> None:
    line = encode_hello(A, OWN, 1, "", secret_of(A), ED)
    at %= len(line)
    changed = line[:at] + bytes([byte]) + line[at + 1 :]
    read = parse_hello(changed)
    assert changed == line or read is None or not read.verify("", ED)


@given(digests, st.just([]) | digests)
def test_a_pull_names_digests(members: list[int], events: list[int]) -> None:
    line = encode_pull(members, events)
    assert parse_pull(line) == (members, events)
    assert len(line) < MAX_REQUEST_BYTES
    assert parse_pull(line[:-4]) is None


@given(addresses)
def test_a_suspicion_names_a_member(member: Address) -> None:
    assert parse_suspect(encode_suspect(member)) == member


@given(st.binary(max_size=300))
@pytest.mark.parametrize("begin", [b"", b"#stream ", b"#pull ", b"#suspect ", b"#cluster "])
def test_rubbish_makes_nothing_raise(begin: bytes, data: bytes) -> None:
    line = begin + data.replace(b"\n", b"")
    assert parse_hello(line) is None
    parse_pull(line)
    parse_suspect(line)
    assert parse_cluster_name(line).isprintable()


@pytest.mark.parametrize("name", ["prod", "a", "x" * 64, "eu-1.test_2"])
def test_a_reply_begins_with_the_name_of_its_cluster(name: str) -> None:
    assert is_cluster_name(name)
    assert parse_cluster_name(encode_cluster_header(name) + b"10.0.0.1:5001,1,0\n") == name
    assert parse_cluster_name(encode_cluster_header(name).replace(b"\n", b"\r\n")) == name


def test_a_reply_without_a_header_has_no_cluster() -> None:
    assert encode_cluster_header("") == b""
    assert parse_cluster_name(b"10.0.0.1:5001,1,0\n#cluster prod\n") == ""
    assert not any(map(is_cluster_name, ["", "x" * 65, "a b", "é", "a\n"]))


def test_a_cluster_mismatch_is_described() -> None:
    assert (
        describe_cluster_mismatch("", "prod")
        == "is in an unnamed cluster, but this node is in prod; node.cluster must match"
    )
    assert (
        describe_cluster_mismatch("test", "")
        == "is in cluster test, but this node is in an unnamed cluster; node.cluster must match"
    )


def test_extra_fields_of_later_versions_are_skipped() -> None:
    before, key, _ = encode_hello(A, OWN, 1, "", secret_of(A), ED).rsplit(b" ", 2)
    unsigned = before + b" more " + key
    line = unsigned + b" " + ED.sign(secret_of(A), b"\n" + unsigned).hex().encode()
    read = parse_hello(line)
    assert read is not None
    assert read.verify("", ED)
    assert parse_suspect(encode_suspect(A) + b" more") == A
    assert parse_pull(encode_pull([1] * BUCKETS, [2] * BUCKETS) + b" more") == ([1] * BUCKETS, [2] * BUCKETS)
    assert parse_cluster_name(b"#cluster prod more\n") == "prod"

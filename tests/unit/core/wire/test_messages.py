"""The lines of our dialect: each is read as it was made, and rubbish is none of them."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.core.wire.address import Address
from gossip.core.wire.messages import (
    PARTS,
    REQUEST_BYTES,
    apart,
    cluster_line,
    cluster_of,
    hello,
    is_cluster_name,
    pull_line,
    read_hello,
    read_pull,
    read_suspect,
    suspect_line,
)
from tests.support.core.harness import ED, OWN, A, addresses, secret_of

digests = st.lists(st.integers(0, 2**32 - 1), min_size=PARTS, max_size=PARTS)


@given(addresses, addresses, st.integers(1, 10**15 - 1))
def test_a_hello_says_who_calls_whom_and_proves_it(caller: Address, callee: Address, time_ms: int) -> None:
    line = hello(caller, callee, time_ms, "prod", secret_of(caller), ED)
    read = read_hello(line)
    assert read is not None
    assert (read.caller, read.callee, read.time_ms) == (caller, callee, time_ms)
    assert read.key == ED.key_of(secret_of(caller))
    assert read.is_signed("prod", ED)
    assert not read.is_signed("", ED)
    assert len(line) <= REQUEST_BYTES


@given(at=st.integers(0, 400), byte=st.integers(0x21, 0x7E))
def test_nothing_in_a_hello_can_be_changed(at: int, byte: int) -> None:
    line = hello(A, OWN, 1, "", secret_of(A), ED)
    at %= len(line)
    changed = line[:at] + bytes([byte]) + line[at + 1 :]
    read = read_hello(changed)
    assert changed == line or read is None or not read.is_signed("", ED)


@given(digests, st.just([]) | digests)
def test_a_pull_names_digests(members: list[int], events: list[int]) -> None:
    line = pull_line(members, events)
    assert read_pull(line) == (members, events)
    assert len(line) < REQUEST_BYTES
    assert read_pull(line[:-4]) is None


@given(addresses)
def test_a_suspicion_names_a_member(member: Address) -> None:
    assert read_suspect(suspect_line(member)) == member


@given(st.binary(max_size=300))
@pytest.mark.parametrize("begin", [b"", b"#stream ", b"#pull ", b"#suspect ", b"#cluster "])
def test_rubbish_makes_nothing_raise(begin: bytes, data: bytes) -> None:
    line = begin + data.replace(b"\n", b"")
    assert read_hello(line) is None
    read_pull(line)
    read_suspect(line)
    assert cluster_of(line).isprintable()


@pytest.mark.parametrize("name", ["prod", "a", "x" * 64, "eu-1.test_2"])
def test_an_answer_begins_with_the_name_of_its_cluster(name: str) -> None:
    assert is_cluster_name(name)
    assert cluster_of(cluster_line(name) + b"10.0.0.1:5001,1,0\n") == name
    assert cluster_of(cluster_line(name).replace(b"\n", b"\r\n")) == name


def test_an_answer_without_a_name_is_of_no_cluster() -> None:
    assert cluster_line("") == b""
    assert cluster_of(b"10.0.0.1:5001,1,0\n#cluster prod\n") == ""
    assert not any(map(is_cluster_name, ["", "x" * 65, "a b", "é", "a\n"]))


def test_two_clusters_are_told_apart_in_words() -> None:
    assert apart("", "prod") == "is of no cluster, this node of prod; node.cluster must match"
    assert apart("test", "") == "is of cluster test, this node of none; node.cluster must match"


def test_a_later_version_may_say_more_in_each_line() -> None:
    before, key, _ = hello(A, OWN, 1, "", secret_of(A), ED).rsplit(b" ", 2)
    unsigned = before + b" more " + key
    line = unsigned + b" " + ED.sign(secret_of(A), b"\n" + unsigned).hex().encode()
    read = read_hello(line)
    assert read is not None
    assert read.is_signed("", ED)
    assert read_suspect(suspect_line(A) + b" more") == A
    assert read_pull(pull_line([1] * PARTS, [2] * PARTS) + b" more") == ([1] * PARTS, [2] * PARTS)
    assert cluster_of(b"#cluster prod more\n") == "prod"

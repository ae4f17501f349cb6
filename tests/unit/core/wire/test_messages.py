"""Protocol messages: each parses back to what was encoded, and garbage parses as none of them."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.core.wire.address import Address
from gossip.core.wire.messages import (
    BUCKETS,
    MAX_REQUEST_BYTES,
    Uptime,
    asks_for_uptime,
    describe_cluster_mismatch,
    encode_ask,
    encode_cluster_header,
    encode_hello,
    encode_pull,
    encode_refutation,
    encode_relayed_probe,
    encode_suspect,
    encode_uptime,
    find_uptime,
    is_cluster_name,
    is_relayed_probe,
    parse_cluster_name,
    parse_hello,
    parse_nonces,
    parse_pull,
    parse_refutation,
    parse_suspect,
)
from gossip.core.wire.signing import encode_base64, sign_line
from tests.support.core.harness import ED, OWN, A, addresses, secret_of

digests = st.lists(st.integers(0, 2**32 - 1), min_size=BUCKETS, max_size=BUCKETS)
uptimes = st.builds(Uptime, st.integers(1, 10**15 - 1), st.integers(0, 10**15 - 1))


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


def sign_refutation(fields):
    key = encode_base64(ED.public_key(secret_of(A))).encode()
    return sign_line(b"#refute %s %s" % (fields, key), "", secret_of(A), ED)


@given(addresses, uptimes)
def test_a_refutation_and_an_uptime_parse_back(member: Address, uptime: Uptime) -> None:
    key = ED.public_key(secret_of(member))
    line = sign_line(encode_refutation(member, uptime, key), "", secret_of(member), ED)
    assert parse_refutation(line) == (member, uptime, key, line)
    assert find_uptime(encode_uptime(uptime) + b"\n") == uptime


@pytest.mark.parametrize(
    "reading", [b"0 5", b"01 5", b"1 05", b"1 -5", b"1 5.0", b"1  5", b"1", b"1 " + b"9" * 16]
)
def test_a_malformed_reading_is_refused(reading: bytes) -> None:
    assert find_uptime(b"#uptime " + reading + b"\n") is None
    assert parse_refutation(sign_refutation(b"10.0.1.1:5001 " + reading)) is None


@pytest.mark.parametrize(
    ("fields", "is_valid"),
    [
        (b"10.0.1.1:5001 1 5 more", True),
        (b"10.0.1.1:5001 1 5" + b" more" * 200, False),
        (b"10.0.1.\xff:5001 1 5", False),
        (b"10.0.1.1 1 5", False),
    ],
    ids=["extra field", "too long", "not ASCII", "no port"],
)
def test_a_refutation_needs_an_address_and_may_have_extra_fields(fields: bytes, is_valid: bool) -> None:
    assert (parse_refutation(sign_refutation(fields)) is not None) is is_valid


def test_only_a_whole_last_line_is_an_uptime() -> None:
    assert find_uptime(b"#uptime 9 9\n#same\n#uptime 1 50 more\n") == (1, 50)
    for reply in (b"", b"\n", b"#uptime 1 50", b"#uptime 1 50\n#same\n", b"#event x #uptime 1 50\n"):
        assert find_uptime(reply) is None


@pytest.mark.parametrize("nonces", [(), (b"17", b"4")])
def test_the_uptime_and_relayed_flags_follow_the_nonces(nonces: tuple[bytes, ...]) -> None:
    ask, relayed = encode_ask(nonces), encode_relayed_probe(A, nonces)
    assert asks_for_uptime(ask + b" more") and is_relayed_probe(relayed + b" more")
    assert (parse_nonces(ask), parse_nonces(relayed), parse_suspect(relayed)) == (nonces, nonces, A)
    assert not asks_for_uptime(b"#ask uptime") and not is_relayed_probe(encode_suspect(A) + b" relayed")

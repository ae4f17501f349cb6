"""gossipd and the second implementation both pass the published test vectors (PROTOCOL.md, section 8)."""

import json
import re
from random import Random
from typing import Any

import pytest
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from gossip.common.config.secret_file import parse_secrets
from gossip.core.detection import indirect_probe
from gossip.core.effects import Instant
from gossip.core.membership.table import bucket_of, hash_line
from gossip.core.node import Node
from gossip.core.states import MemberState
from gossip.core.wire.address import Address, try_parse_address
from gossip.core.wire.legacy_table import parse_entry
from gossip.core.wire.messages import encode_hello, find_uptime
from gossip.core.wire.record import Record, parse_record, sign_record
from gossip.core.wire.signing import is_line_disputed
from gossip.server.net.signatures import Ed25519
from gossip.server.net.tls.secret import derive_ca
from tests.support.core import second_implementation as second
from tests.support.core.harness import (
    PERMISSIVE_RULES,
    TIMED_OUT,
    WALL,
    A,
    B,
    NodeHarness,
    closed_streams,
    make_settings,
    reply_of,
    sent_lines,
)
from tools.vectors.cases import VECTORS_FILE, build_vectors

type Case = dict[str, Any]
VECTORS = json.loads(VECTORS_FILE.read_text("utf-8"))
HANDSHAKE, ACKS = VECTORS["handshake"], VECTORS["acks"]
UPTIMES, REFUTATIONS = VECTORS["uptimes"], VECTORS["refutations"]
ED = Ed25519()


def each(cases: list[Case]) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("case", cases, ids=lambda case: case.get("comment"))


class SeededEd25519(Ed25519):
    """Gives a node the key that a vector prescribes."""

    def __init__(self, seed: str) -> None:
        self._seed = bytes.fromhex(seed)

    def new_secret(self) -> bytes:
        return self._seed


def start_node(given: Case) -> tuple[Node, Instant]:
    now = Instant((given["now"] + 0.5) / 1000, 0.0)
    settings = make_settings(node={"cluster": given["cluster"]})
    return Node(settings, Address.parse(given["address"]), Random(0), SeededEd25519(given["seed"]), now), now


def require_record(line: str) -> Record:
    record = parse_record(line.encode())
    assert record is not None
    return record


def signature_of(case: Case) -> list[bytes]:
    return [bytes.fromhex(case[field]) for field in ("key", "message", "signature")]


def test_the_file_is_what_the_generator_writes() -> None:
    assert build_vectors() == VECTORS, "run: python -m tools.vectors"


def test_addresses() -> None:
    for case in VECTORS["addresses"]:
        assert (try_parse_address(case["text"]) is not None) == case["valid"], case
        assert second.is_address(case["text"]) == case["valid"], case


@each(VECTORS["signatures"])
def test_signatures(case: Case) -> None:
    signed = signature_of(case)
    verdict = "valid" if ED.verify(*signed) else "disputed" if ED.is_disputed(*signed) else "forged"
    assert verdict == second.judge_signature(*signed) == case["verdict"]


def test_openssl_accepts_the_valid_signatures_only_with_the_checks_that_the_page_adds() -> None:
    page = VECTORS_FILE.with_name("PROTOCOL.md").read_text("utf-8")
    (order_8,) = (int(digits, 16) for digits in re.findall(r"Y = 0x([0-9a-f]{64})", page))
    prime = 2**255 - 19
    small = {0, 1, prime - 1, order_8, prime - order_8}
    accepted = []
    for case in VECTORS["signatures"]:
        key, message, signature = signature_of(case)
        try:
            Ed25519PublicKey.from_public_bytes(key).verify(signature, message)
        except InvalidSignature:
            assert case["verdict"] != "valid"
            continue
        accepted.append(case["verdict"])
        coordinates = [int.from_bytes(point, "little") % 2**255 for point in (key, signature[:32])]
        assert all(y < prime and y not in small for y in coordinates) == (case["verdict"] == "valid")
    assert set(accepted) == {"valid", "disputed"}


@each(VECTORS["records"])
def test_verdicts_on_records(case: Case) -> None:
    record = parse_record(case["line"].encode())
    if record is None:
        verdict = "malformed"
    elif record.verify(case["cluster"], ED):
        verdict = "valid"
    else:
        verdict = "disputed" if is_line_disputed(record.line, record.key, case["cluster"], ED) else "forged"
    assert verdict == second.judge_record(case["line"], case["cluster"]) == case["verdict"]


@each([case for case in VECTORS["records"] if case["verdict"] == "valid"])
def test_fields_of_records(case: Case) -> None:
    record = require_record(case["line"])
    fields = {
        "address": str(record.address),
        "time": record.incarnation_ms,
        "state": record.state,
        "leaving": record.is_leaving,
        "name": record.name,
        "tags": record.tags,
        "key": record.key.hex(),
    }
    assert fields == second.read_record(case["line"]) == case["fields"]
    assert record.entry.line.decode() == second.entry_of(case["line"]) == case["entry"]


@each([case for case in VECTORS["records"] if "seed" in case])
def test_signing_records(case: Case) -> None:
    fields = case["fields"]
    seed = bytes.fromhex(case["seed"])
    record = sign_record(
        address=Address.parse(fields["address"]),
        incarnation_ms=fields["time"],
        state=fields["state"],
        name=fields["name"],
        tags=fields["tags"],
        cluster=case["cluster"],
        secret=seed,
        signatures=ED,
        is_leaving=fields["leaving"],
    )
    assert record.line.decode() == second.write_record(fields, seed, case["cluster"]) == case["line"]


@each(VECTORS["record_order"])
def test_order_of_records(case: Case) -> None:
    for first, other, expected in (("newer", "older", True), ("older", "newer", False)):
        assert require_record(case[first]).supersedes(require_record(case[other])) == expected
        assert second.supersedes(case[first], case[other]) == expected


@each(VECTORS["digests"])
def test_digests(case: Case) -> None:
    node, now = start_node(HANDSHAKE["listener"])
    members, events = ([item["line"] for item in case[kind]] for kind in ("members", "events"))
    assert node.local_record.line.decode() == members[0]
    for item in case["members"][1:]:
        record = parse_record(item["line"].encode())
        entry = record.entry if record else parse_entry(item["line"].encode(), PERMISSIVE_RULES)
        node.table.add(entry, record, "join")
        assert bucket_of(entry.address) == item["bucket"]
    for line in events:
        node.messages.receive(line.encode(), now)
    for item in case["members"] + case["events"]:
        assert f"{hash_line(item['line'].encode()):08x}" == item["hash"]
        assert second.bucket_of(item["line"]) == item["bucket"]
    assert node.anti_entropy.build_pull(now).decode() == second.write_pull(members, events) == case["request"]


def test_signing_a_hello() -> None:
    listener, client = HANDSHAKE["listener"], HANDSHAKE["client"]
    addresses = (client["address"], listener["address"])
    seed = bytes.fromhex(client["seed"])
    hello = encode_hello(*map(Address.parse, addresses), listener["now"], listener["cluster"], seed, ED)
    assert hello.decode() == HANDSHAKE["hello"]
    assert second.write_hello(*addresses, listener["now"], seed, listener["cluster"]) == HANDSHAKE["hello"]


@each(HANDSHAKE["cases"])
def test_accepting_a_hello(case: Case) -> None:
    listener = HANDSHAKE["listener"]
    node, now = start_node(listener)
    out = node.handle_inbound_stream(1, case["source_ip"], case["line"].encode(), now)
    reply = [line.decode() for line in sent_lines(out).get(1, [])]
    assert (reply, closed_streams(out)) == ((HANDSHAKE["reply"], []) if case["accepted"] else ([], [1]))
    given = (listener["address"], listener["now"], listener["cluster"])
    assert second.accepts_hello(case["line"], case["source_ip"], *given) == case["accepted"]


@each(ACKS["replies"])
def test_signing_an_ack(case: Case) -> None:
    target = ACKS["target"]
    node, now = start_node(target)
    assert node.reply_to("10.0.0.9", case["request"].encode(), now).decode().splitlines()[-1] == case["ack"]
    given = (target["address"], target["now"], bytes.fromhex(target["seed"]), target["cluster"])
    assert second.write_ack(case["request"], *given) == case["ack"]


class FixedHash:
    """Takes the place of the keyed hash from which a node draws its nonces."""

    def digest(self) -> bytes:
        return int(ACKS["nonce"]).to_bytes(8, "big")


@each(ACKS["cases"])
def test_accepting_an_ack(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(indirect_probe, "blake2b", lambda *_, **__: FixedHash())
    target = ACKS["target"]
    address = Address.parse(target["address"])
    world = NodeHarness(node={"cluster": target["cluster"]})
    world.wall_ahead = target["now"] / 1000 - WALL - world.mono
    for record in (world.record(address, secret=bytes.fromhex(target["seed"])), world.record(A)):
        world.connect_and_reply(record.address, b"#cluster prod", record)
    stream = world.next_stream()
    world.node.handle_outbound_stream(stream, A, world.now)
    world.node.handle_dial_failure(address, world.now)
    assert sent_lines(world.fail(address, TIMED_OUT))[stream] == [
        f"#suspect {address} {ACKS['nonce']}".encode()
    ]
    world.receive(stream, case["line"].encode())
    assert (world.node.membership.state_of(address) is MemberState.ALIVE) == case["counts"]
    key = bytes.fromhex(target["key"])
    assert second.ack_counts(case["line"], ACKS["nonce"], key, target["cluster"]) == case["counts"]


def start_and_wait(target: Case) -> tuple[Node, Instant]:
    node, started = start_node(target)
    return node, Instant(started.wall + target["ms"] / 1000, target["ms"] / 1000)


@each(UPTIMES["replies"])
def test_reporting_the_uptime(case: Case) -> None:
    target = UPTIMES["target"]
    node, now = start_and_wait(target)
    last = node.reply_to("10.0.0.9", case["request"].encode(), now).decode().splitlines()[-1]
    assert (last if last.startswith("#uptime") else None) == case["uptime"]
    assert second.write_uptime(case["request"], target["run"], target["ms"]) == case["uptime"]


@each(UPTIMES["cases"])
def test_reading_an_uptime(case: Case) -> None:
    reading = find_uptime(f"#same\n{case['line']}\n".encode())
    assert (reading and reading._asdict()) == second.read_uptime(case["line"]) == case["reading"]


@each(REFUTATIONS["accusations"])
def test_refuting_two_accusations(case: Case) -> None:
    target = REFUTATIONS["target"]
    node, now = start_and_wait(target)
    for stream, peer in enumerate((A, B), 1):
        record = sign_record(peer, int(1000 * now.wall), 0, "", {}, target["cluster"], bytes(32), ED)
        node.connect(peer, now)
        node.handle_reply(peer, reply_of(b"#cluster prod", record), now)
        node.handle_outbound_stream(stream, peer, now)
    node.handle_stream_lines(1, [case["line"].encode()], now)
    sent = sent_lines(node.handle_stream_lines(2, [case["line"].encode()], now)).get(1, [])
    refutations = [line.decode() for line in sent if line.startswith(b"#refute")]
    assert refutations == ([REFUTATIONS["refutation"]] if case["accuses"] else [])
    assert second.accuses(case["line"], target["address"]) == case["accuses"]
    given = (target["run"], target["ms"], bytes.fromhex(target["seed"]), target["cluster"])
    assert second.write_refutation(target["address"], *given) == REFUTATIONS["refutation"]


@each(REFUTATIONS["cases"])
def test_accepting_a_refutation(case: Case) -> None:
    target = REFUTATIONS["target"]
    requested_ms_ago, answered_ms_ago = REFUTATIONS["requested_ms_ago"], REFUTATIONS["answered_ms_ago"]
    address = Address.parse(target["address"])
    world = NodeHarness(node={"cluster": target["cluster"]})
    record = world.record(address, secret=bytes.fromhex(target["seed"]))
    for member in (record, world.record(A)):
        world.connect_and_reply(member.address, b"#cluster prod", member)
    stream = world.next_stream()
    world.node.handle_outbound_stream(stream, A, world.now)
    world.node.handle_dial_failure(address, world.now)
    world.mono += (requested_ms_ago - answered_ms_ago) / 1000
    world.reply(address, b"#cluster prod", record, *([case["reading"].encode()] if case["reading"] else []))
    world.mono += answered_ms_ago / 1000
    key = bytes.fromhex(target["key"])
    judge = second.RefutationJudge(case["reading"] or "", requested_ms_ago, key, target["cluster"])
    is_undated = case["comment"] in ("of a later process", "without a reading")
    for line, counts in ((case["accepted_before"], True), (case["line"], case["counts"])):
        if line is not None:
            member = world.node.table.get(address)
            signed_at = member.refutation_signed_at
            forwarded = sent_lines(world.receive(stream, line.encode())).get(stream, [])
            assert (member.refutation_signed_at > signed_at) == judge.counts(line) == counts
            assert (line.encode() in forwarded) == (counts or is_undated)


@each(VECTORS["secrets"])
def test_deriving_the_ca(case: Case) -> None:
    assert second.derive_authorities(case["file"]) == case["authorities"]
    if case["authorities"] is None:
        with pytest.raises(ValueError, match=r"line 1|no secret"):
            parse_secrets(case["file"])
        return
    for secret, expected in zip(parse_secrets(case["file"]), case["authorities"], strict=True):
        ca = derive_ca(secret)
        point = ca.cert.public_key().public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)
        assert f"{ca.key.private_numbers().private_value:064x}" == expected["private_key"]
        assert point.hex() == expected["public_key"]
        assert ca.cert.subject.rfc4514_string() == f"CN={expected['common_name']}"

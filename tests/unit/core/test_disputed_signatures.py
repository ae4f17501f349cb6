"""Signatures on which Ed25519 libraries disagree are dropped, but their forwarder is not blamed."""

from hashlib import sha512
from unittest.mock import patch

import pytest
from nacl.bindings import crypto_core_ed25519_add, crypto_scalarmult_ed25519_base_noclamp

from gossip.core import events as ev
from gossip.core.wire.signing import decode_base64, encode_base64, signing_input
from gossip.server.net.signatures import Ed25519
from tests.support.core.harness import (
    WALL,
    A,
    B,
    C,
    CachedEd25519,
    NodeHarness,
    closed_streams,
    events_of_type,
    requested_peers,
    secret_of,
    sent_lines,
)

ORDER = 2**252 + 27742317777372353535851937790883648493
IDENTITY = b"\x01" + bytes(31)
ORDER_TWO = (2**255 - 20).to_bytes(32, "little")
ODD_COMMITMENTS = {  # R, and the discrete logarithm of its component of prime order
    "identity": (IDENTITY, 0),
    "small order": (ORDER_TWO, 0),
    "non-canonical": ((2**255 - 18).to_bytes(32, "little"), 0),
    "mixed order": (
        crypto_core_ed25519_add(crypto_scalarmult_ed25519_base_noclamp(b"\x07" + bytes(31)), ORDER_TWO),
        7,
    ),
}


def sign_oddly(unsigned: bytes, secret: bytes, how: str) -> bytes:
    """Return the line with a signature that satisfies the cofactored equation."""
    commitment, nonce = ODD_COMMITMENTS[how]
    scalar = int.from_bytes(sha512(secret).digest()[:32], "little") & (2**254 - 8) | 2**254
    hashed = sha512(commitment + Ed25519().public_key(secret) + signing_input(unsigned, "")).digest()
    response = (nonce + int.from_bytes(hashed, "little") * scalar) % ORDER
    return unsigned + b" " + encode_base64(commitment + response.to_bytes(32, "little")).encode()


@pytest.mark.parametrize("how", ODD_COMMITMENTS)
@pytest.mark.parametrize("what", ["member", "dead member", "candidate", "event"])
@pytest.mark.parametrize("path", ["stream", "reply"])
def test_a_disputed_line_is_dropped_without_blame(how: str, what: str, path: str) -> None:
    world = NodeHarness()
    relay, _ = world.admit(A, C)
    if what != "candidate":
        world.admit(B)
    if what == "dead member":
        world.lose(B)
    stream = world.open_outbound(A)
    record = world.record(B, 7, age_s=0)
    unsigned = record.line.rpartition(b" ")[0]
    if what == "event":
        unsigned = f"#event {B} {1000 * (WALL + 100)} deploy - - {encode_base64(record.key)}".encode()
    odd = sign_oddly(unsigned, secret_of(B), how)
    later = world.record(C, 3, age_s=0)
    out = (
        world.receive(stream, odd, later)
        if path == "stream"
        else world.connect_and_reply(A, relay, odd, later)
    )
    assert events_of_type(out, ev.StrikeGiven, ev.UserEventReceived) == []
    assert (closed_streams(out), requested_peers(out.effects)) == ([], [])
    assert odd not in sent_lines(out).get(stream, [])
    known = world.node.membership.last_record_of(B)
    assert known is None or known.state == 0
    assert world.accepted_records()[C] == later


@pytest.mark.parametrize("what", ["record", "dated refutation", "undated refutation"])
def test_only_the_first_disputed_signature_of_a_key_gets_the_slow_check(what):
    world = NodeHarness()
    world.admit(A)
    world.connect_and_reply(B, world.record(B), world.uptime())
    stream = world.open_outbound(A)
    with (
        patch.object(CachedEd25519, "is_disputed", wraps=Ed25519().is_disputed) as slow_check,
        patch.object(CachedEd25519, "verify", wraps=Ed25519().verify) as verify,
    ):
        for _ in range(10):
            world.mono += 1
            run = 1 if what == "dated refutation" else 2
            line = world.record(B, age_s=0).line if what == "record" else world.refutation(B, run=run)
            out = world.receive(stream, sign_oddly(line.rpartition(b" ")[0], secret_of(B), "identity"))
            assert out.effects == out.events == []
    assert (slow_check.call_count, verify.call_count) == (1, 10 if what == "record" else 1)


def test_a_key_of_small_order_is_disputed() -> None:
    signature = IDENTITY + bytes(32)
    assert not Ed25519().verify(IDENTITY, b"text", signature)
    assert Ed25519().is_disputed(IDENTITY, b"text", signature)


@pytest.mark.parametrize("how", ["odd R", "R off the curve", "S out of range"])
def test_a_signature_that_anyone_can_make_is_still_a_forgery(how: str) -> None:
    world = NodeHarness()
    world.admit(A, B)
    unsigned, _, encoded = world.record(B, 7, age_s=0).line.rpartition(b" ")
    valid = decode_base64(encoded)
    signature = {
        "odd R": IDENTITY + valid[32:],
        "R off the curve": b"\x02" + bytes(31) + valid[32:],
        "S out of range": valid[:32] + (int.from_bytes(valid[32:], "little") + ORDER).to_bytes(32, "little"),
    }[how]
    out = world.receive(world.open_outbound(A), unsigned + b" " + encode_base64(signature).encode())
    assert events_of_type(out, ev.StrikeGiven) == [ev.StrikeGiven(A, "forged_word", 1)]

"""Sealed requests: two nodes with the cluster secret need no handshake for a request."""

from __future__ import annotations

from pathlib import Path
from unittest import mock

import pytest
from msgspec.structs import replace

from gossip.config.secret_file import Secret, generate_secret
from gossip.core.wire.reply import RawReply, ReplyEnd, RequestFailure
from gossip.net.client import send_request
from gossip.net.tls import sealed
from gossip.net.tls.secret import issue_pass
from tests.support.daemons import running_listener
from tests.support.peers import ON_LOOPBACK
from tests.support.tls import FUTURE, HOST, LIMITS, NOW, TlsParty, running_tls_listener, write_tls_files
from tests.unit.net.tls.test_secret import party

pytestmark = ON_LOOPBACK

WORD = b"#cluster prod\n#word of the peer\n"
OLD, LATER = generate_secret(1), generate_secret(2)
SHORT, EMPTY, FULL = b"#ask 17,18", b"#pull " + b"A" * 344, b"#pull " + bytes(range(48, 123)) * 4 + b"A" * 44


def answer(_: str, request: bytes) -> bytes:
    return WORD + request[:12] + b"\n" + b"#more of it\n" * 5000 * request.startswith(b"#pull ")


def asked(
    client: TlsParty, listening: TlsParty, request: bytes = SHORT, *, takes_sealed: bool = True
) -> RawReply | RequestFailure:
    with running_tls_listener(listening, answer) as address:
        return send_request(
            address,
            request,
            b"",
            LIMITS,
            LIMITS.pull_timeout_s,
            None,
            client.tls,
            accepts_sealed=takes_sealed,
        )


def answered(request: bytes = SHORT) -> RawReply:
    return RawReply(answer("", request), ReplyEnd.CLOSED)


@pytest.mark.parametrize(
    ("request_line", "takes_sealed"), [(SHORT, True), (FULL, True), (SHORT, False), (EMPTY, False)]
)
def test_a_request_is_answered_without_a_handshake(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, request_line: bytes, takes_sealed: bool
) -> None:
    client, listening = party(tmp_path, OLD), party(tmp_path, OLD)
    monkeypatch.setattr(listening.tls, "server_handshake", pytest.fail)
    assert asked(client, listening, request_line, takes_sealed=takes_sealed) == answered(request_line)
    assert len(client.tls._tls_peers) == 1


@pytest.mark.parametrize("takes_sealed", [True, False])
def test_in_all_other_cases_there_is_a_handshake(tmp_path: Path, takes_sealed: bool) -> None:
    ours, with_pass = party(tmp_path, OLD), party(tmp_path, issue_pass([HOST], [OLD]))
    before, after = party(tmp_path, OLD, LATER), party(tmp_path, LATER, OLD)
    for pair in ((ours, with_pass), (with_pass, ours), (before, after), (after, before)):
        assert asked(*pair, takes_sealed=takes_sealed) == answered()
    assert asked(ours, ours, FULL, takes_sealed=False) == answered(FULL)


def test_nodes_without_the_secret_itself_need_one_handshake_for_both_directions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with_pass = party(tmp_path, issue_pass([HOST], [OLD]))
    files = [write_tls_files(tmp_path / name, not_after=FUTURE) for name in ("n1", "n2")]
    clock = [NOW.timestamp()]
    certified = TlsParty(files[0], wall=lambda: clock[0]), TlsParty(files[1], wall=lambda: clock[0])
    for one, other in ((party(tmp_path, OLD), with_pass), certified):
        assert asked(one, other, takes_sealed=False) == answered()
        with monkeypatch.context() as patch:
            for each in (one, other):
                patch.setattr(each.tls, "server_handshake", pytest.fail)
            assert (
                asked(one, other, takes_sealed=False) == asked(other, one, takes_sealed=False) == answered()
            )
    one, other = certified
    hands = mock.Mock(side_effect=other.tls.server_handshake)
    monkeypatch.setattr(other.tls, "server_handshake", hands)
    assert one.tls.reload(files[0]) is None  # it may trust others now
    assert asked(one, other, takes_sealed=False) == answered()
    clock[0] = FUTURE.timestamp()  # the certificates have expired
    asked(one, other, takes_sealed=False)
    assert hands.call_count == 2


def test_peer_that_answered_a_sealed_request_gets_long_requests_sealed_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, other = TlsParty(write_tls_files(tmp_path / "n1")), TlsParty(write_tls_files(tmp_path / "n2"))
    with running_tls_listener(other, answer) as address:
        for request in (SHORT, SHORT, FULL):
            how = LIMITS, LIMITS.pull_timeout_s, None, one.tls
            assert send_request(address, request, b"", *how) == answered(request)
            monkeypatch.setattr(other.tls, "server_handshake", pytest.fail)


@pytest.mark.parametrize("secrets", [[LATER], [Secret(1, bytes(32))], [LATER, OLD]])
def test_another_secret_cannot_decrypt_the_request(tmp_path: Path, secrets: list[Secret]) -> None:
    result = asked(party(tmp_path, OLD), party(tmp_path, *secrets))
    assert isinstance(result, RequestFailure) and result.reason == "tls_other_secret"


def test_a_node_with_its_own_certificate_is_judged_by_that(tmp_path: Path) -> None:
    ours = party(tmp_path, OLD)
    both = TlsParty(replace(write_tls_files(tmp_path / "files"), secret=ours.tls.settings.secret))
    result = asked(ours, both)
    assert isinstance(result, RequestFailure) and result.reason == "tls_other_secret"


@pytest.mark.parametrize("takes_sealed", [True, False])
@pytest.mark.parametrize("false", [WORD, b"#sealed", b"#sealed " + b"0" * 32 + b"\0\0\0\x04" + b"none"])
def test_nobody_answers_without_the_secret(tmp_path: Path, false: bytes, takes_sealed: bool) -> None:
    with running_listener(lambda *_: false) as address:
        client = party(tmp_path, OLD)
        result = send_request(
            address, SHORT, b"", LIMITS, LIMITS.pull_timeout_s, None, client.tls, accepts_sealed=takes_sealed
        )
    assert isinstance(result, RequestFailure) and result.reason in ("tls_plain_peer", "tls_no_answer")
    assert not client.tls.peer_uses_tls(address)


def test_peer_that_rejects_sealed_lines_is_retried_only_occasionally(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    client, with_pass = party(tmp_path, OLD), party(tmp_path, issue_pass([HOST], [OLD]))
    first_bytes: list[bytes] = []
    monkeypatch.setattr(with_pass.tls, "answer_sealed", lambda first, *_: first_bytes.append(first) or b"")
    with running_tls_listener(with_pass, answer) as address:
        for _ in range(3):
            how = LIMITS, LIMITS.pull_timeout_s, None, client.tls
            assert send_request(address, FULL, b"", *how, accepts_sealed=True) == answered(FULL)
    assert [first.startswith(b"#sealed ") for first in first_bytes] == [True, False, False, False]


def test_trickled_reply_ends_at_the_request_deadline() -> None:
    class Drip:
        text = iter(b"#sealed " + bytes(32) + b"\xff" * 2**20)

        def settimeout(self, timeout_s: float) -> None: ...
        def close(self) -> None: ...
        def recv(self, _: int) -> bytes:
            return bytes([next(self.text)])

    connection = sealed.seal_request(sealed.derive_sealing_key(OLD.key), SHORT).reply_reader(Drip())
    connection.settimeout(0.05)
    with pytest.raises(TimeoutError):
        connection.recv(1)
    assert next(Drip.text, None) is not None


def test_only_the_client_can_decrypt_the_reply_and_each_reply_differs() -> None:
    key = sealed.derive_sealing_key(OLD.key)
    first, second = sealed.seal_request(key, SHORT), sealed.seal_request(key, SHORT)
    answers = [sealed.answer_sealed_request(key, first.line, lambda _: WORD) for _ in range(2)]
    assert [first.decrypt_reply(each) for each in answers] == [WORD, WORD] and answers[0] != answers[1]
    with pytest.raises(sealed.CryptoError):
        second.decrypt_reply(answers[0])


def test_a_node_answers_no_other_requests_and_nothing_damaged() -> None:
    key = sealed.derive_sealing_key(OLD.key)
    line = sealed.seal_request(key, b"#stream of news").line
    assert sealed.answer_sealed_request(key, line, pytest.fail) == b""
    line = sealed.seal_request(key, SHORT).line
    for damaged in (
        line[:-1],
        line[:20] + b"A" + line[21:],
        line + b"A",
        line[:50],
        b"#sealed " + b"A" * 300,
    ):
        if damaged != line:
            assert sealed.answer_sealed_request(key, damaged, pytest.fail) == b""
    assert sealed.answer_sealed_request(b"", line, pytest.fail) == b""
    assert (
        sealed.answer_sealed_request(key, line, lambda _: iter(())) == b""
    )  # it takes longer than a handshake


def test_weak_public_key_gets_no_reply(monkeypatch: pytest.MonkeyPatch) -> None:
    key = sealed.derive_sealing_key(OLD.key)
    for weak in (bytes(32), b"\1" + bytes(31)):
        with monkeypatch.context() as patch:
            patch.setattr(sealed, "crypto_scalarmult_base", lambda _, weak=weak: weak)
            request = sealed.seal_request(key, SHORT)
        assert sealed.answer_sealed_request(key, request.line, pytest.fail) == b""
        with pytest.raises(sealed.CryptoError):
            request.decrypt_reply(b"#sealed " + weak + bytes(36))


def test_handler_crash_is_not_mistaken_for_a_bad_request() -> None:
    key = sealed.derive_sealing_key(OLD.key)
    with pytest.raises(ValueError, match="a bug"):
        sealed.answer_sealed_request(
            key, sealed.seal_request(key, SHORT).line, mock.Mock(side_effect=ValueError("a bug"))
        )

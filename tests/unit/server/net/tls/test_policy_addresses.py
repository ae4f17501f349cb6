"""At which addresses a certificate is valid: only the holder of the cluster secret may be anywhere."""

from gevent.event import AsyncResult
from msgspec.structs import replace

from gossip.core.wire.address import Address
from gossip.server.net.tls import certificate_hosts
from tests.support.peers import ON_LOOPBACK, WAIT_TIMEOUT_S
from tests.support.tls import HOST, TlsParty, reissue, running_tls_listener, write_tls_files

pytestmark = ON_LOOPBACK

ELSEWHERE = "10.0.0.2"


def test_the_wildcard_in_a_certificate_of_an_ordinary_ca_covers_no_address(tmp_path):
    client = TlsParty(write_tls_files(tmp_path / "n1"))
    wildcard = write_tls_files(tmp_path / "n2", ELSEWHERE, "z")
    reissue(wildcard, b"\x82\x01z", b"\x82\x01*")  # a DNS name of one character; trustme issues no bare `*`
    with running_tls_listener(TlsParty(wildcard, ELSEWHERE), lambda *_: b"table\n") as address:
        refusal = client.pull(address, b"#ask")
    assert refusal.reason == "tls_wrong_name"
    assert refusal.detail.endswith(f"is for {ELSEWHERE}, not for 127.0.0.1")


def test_a_stream_is_handed_over_with_every_address_that_the_clients_certificate_covers(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(certificate_hosts, "resolve", lambda name: [Address(ELSEWHERE, 1)])
    client = TlsParty(write_tls_files(tmp_path / "n1", HOST, "web-7"))
    handed_over = AsyncResult()

    def on_stream(connection, host, hello, certificate_ips):
        handed_over.set((hello, certificate_ips))
        connection.close()

    server = TlsParty(replace(write_tls_files(tmp_path / "n2"), hello_wait_s=WAIT_TIMEOUT_S))
    with running_tls_listener(server, lambda *_: None, on_stream=on_stream) as address:
        client.pull(address, b"#stream")
    assert handed_over.get(timeout=WAIT_TIMEOUT_S) == (b"#stream", {HOST, ELSEWHERE})

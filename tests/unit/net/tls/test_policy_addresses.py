"""At which addresses a certificate is valid: only the holder of the cluster secret may be anywhere."""

from __future__ import annotations

from tests.support.peers import ON_LOOPBACK
from tests.support.tls import TlsParty, reissue, running_tls_listener, write_tls_files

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

"""`tls.crl`: revoked peers are refused and disconnected, and unusable or expired lists are reported."""

import os
from collections.abc import Callable
from datetime import datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from time import monotonic

import gevent
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from msgspec.structs import replace

from gossip.common.config.loader import load_settings
from gossip.common.config.secret_file import format_secrets, generate_secret
from gossip.core.settings import SettingDifference, Settings, StreamSettings, TlsSettings
from gossip.core.wire.reply import RawReply, ReplyReader, RequestFailure
from gossip.ops.doctor.command import examine
from gossip.server.check_config import check_settings
from gossip.server.net.client import connect
from gossip.server.net.stream import PeerStream
from gossip.server.net.tls.connection import TlsConnection
from gossip.server.net.tls.errors import TlsFileError
from gossip.server.net.tls.events import TlsCrlExpired, TlsCrlLoaded
from tests.support.peers import ON_LOOPBACK, WAIT_TIMEOUT_S
from tests.support.polling import wait_until
from tests.support.processes import free_ports
from tests.support.tls import (
    FUTURE,
    HOST,
    NOW,
    PAST,
    TlsParty,
    ca_with_subject,
    crl_of,
    named_ca,
    running_tls_listener,
    serial_of,
    trust_also,
    with_crl,
    write_leaf,
    write_tls_files,
)
from tests.support.tls_reload import reload_tls, try_reload

pytestmark = ON_LOOPBACK

TABLE = b"127.0.0.1:5001,1630281124,1\n\n"
YESTERDAY = NOW - timedelta(days=1)


def pull(client: TlsParty, server: TlsParty) -> RawReply | RequestFailure:
    with running_tls_listener(server, lambda *_: TABLE) as address:
        return client.pull(address)


def reason_for(client: TlsSettings, server: TlsSettings) -> str | None:
    result = pull(TlsParty(client), TlsParty(server))
    return result.reason if isinstance(result, RequestFailure) else None


@pytest.fixture
def ours(tmp_path: Path) -> TlsSettings:
    return write_tls_files(tmp_path / "n1")


@pytest.fixture
def stolen(tmp_path: Path) -> TlsSettings:
    return write_tls_files(tmp_path / "n2")


@pytest.mark.parametrize("encoding", [Encoding.PEM, Encoding.DER])
@pytest.mark.parametrize("expiry", [FUTURE, YESTERDAY], ids=["current", "expired"])
def test_only_the_revoked_peer_is_refused_as_server_and_as_client(
    ours: TlsSettings, stolen: TlsSettings, tmp_path: Path, encoding: Encoding, expiry: datetime
) -> None:
    node = TlsParty(with_crl(ours, crl_of(serial_of(stolen), until=expiry, encoding=encoding)))
    thief = TlsParty(stolen)
    result = pull(node, thief)
    assert isinstance(result, RequestFailure) and result.reason == "tls_revoked"
    assert pull(thief, node).reason == "tls_rejected_as_revoked"
    assert [refusal.reason for refusal in node.refusals()] == ["tls_revoked"]
    honest = TlsParty(write_tls_files(tmp_path / "n3"))
    assert isinstance(pull(node, honest), RawReply) and isinstance(pull(honest, node), RawReply)


@pytest.mark.parametrize("direction", ["inbound", "outbound"])
def test_reload_closes_only_the_streams_of_the_revoked_peer(
    ours: TlsSettings, stolen: TlsSettings, tmp_path: Path, direction: str
) -> None:
    node = TlsParty(ours)
    running: list[gevent.Greenlet] = []

    def keep_open(connection, *_):
        running.append(gevent.spawn(PeerStream(connection, StreamSettings(silent_s=600)).run, pytest.fail))

    for peer in (TlsParty(stolen), TlsParty(write_tls_files(tmp_path / "n3"))):
        client, server = (peer, node) if direction == "inbound" else (node, peer)
        with running_tls_listener(server, lambda *_: None, on_stream=keep_open) as address:
            keep_open(connect(address, b"#stream", monotonic() + 60, None, client.tls))
            wait_until(lambda: len(running) % 2 == 0, "the stream")
    change = reload_tls(node.tls, Settings(tls=with_crl(ours, crl_of(serial_of(stolen)))))
    assert isinstance(change, SettingDifference) and change.setting == "tls.crl"
    assert len(gevent.joinall(running[:2], WAIT_TIMEOUT_S)) == 2
    assert all(running[2:])
    gevent.killall(running)


@pytest.mark.parametrize("direction", ["inbound", "outbound"])
@pytest.mark.parametrize(("trusts", "is_refused"), [("Ours", False), ("Theirs", True)])
def test_a_peer_whose_ca_a_reload_drops_during_the_handshake_is_refused(
    ours, stolen, tmp_path, monkeypatch, direction, trusts, is_refused
):
    """A reload aborts only the connections that have finished their handshake."""
    node = TlsParty(ours)
    pending = [write_tls_files(tmp_path / "new", issuer=trusts, trusts=trusts)]
    handshake = TlsConnection.handshake

    def handshake_and_reload(connection):
        handshake(connection)
        if pending:  # both sides have begun with the old files
            assert try_reload(node.tls, pending.pop()) is None

    monkeypatch.setattr(TlsConnection, "handshake", handshake_and_reload)
    peer = TlsParty(stolen)
    result = pull(peer, node) if direction == "inbound" else pull(node, peer)
    assert not pending
    assert isinstance(result, RequestFailure) == is_refused


def test_crl_applies_only_to_its_own_ca(ours: TlsSettings, stolen: TlsSettings, tmp_path: Path) -> None:
    with Path(ours.ca).open("ab") as file:
        file.write(named_ca("Theirs").cert_pem.bytes())
    of_theirs = crl_of(serial_of(stolen), ca=named_ca("Theirs"))
    assert reason_for(with_crl(ours, of_theirs), stolen) is None
    assert reason_for(with_crl(ours, of_theirs + crl_of(serial_of(stolen))), stolen) == "tls_revoked"


@pytest.mark.parametrize("is_root", [False, True], ids=["intermediate", "root"])
@pytest.mark.parametrize("new_name", ["CN=Issuing CA", "CN=issuing  ca"])
def test_crl_covers_the_certificates_of_an_earlier_key_of_its_ca(ours, stolen, is_root, new_name):
    parent = None if is_root else named_ca("Ours")
    old, new = ca_with_subject("CN=Issuing CA", parent), ca_with_subject(new_name, parent)
    write_leaf(stolen, old.issue_cert(HOST))
    trust_also(ours, old, new)
    trust_also(stolen, old)
    assert reason_for(with_crl(ours, crl_of(1, ca=new)), stolen) is None
    assert reason_for(with_crl(ours, crl_of(serial_of(stolen), ca=new)), stolen) == "tls_revoked"


def test_intermediate_ca_is_revoked_by_the_new_key_of_a_root_whose_old_key_is_gone(ours, stolen):
    intermediate = ca_with_subject("CN=Issuing CA", ca_with_subject("CN=Root"))
    new_root = ca_with_subject("CN=Root")
    write_leaf(stolen, intermediate.issue_cert(HOST))
    trust_also(ours, intermediate, new_root)
    trust_also(stolen, intermediate)
    serial = x509.load_pem_x509_certificate(intermediate.cert_pem.bytes()).serial_number
    assert reason_for(with_crl(ours, crl_of(serial, ca=new_root)), stolen) == "tls_revoked"


def test_cas_whose_long_names_differ_only_at_the_end_do_not_share_a_crl(ours, stolen):
    first, second = (ca_with_subject(f"CN=CA,OU={'u' * 60},O={'o' * 60},C={land}") for land in ("DE", "FR"))
    write_leaf(stolen, first.issue_cert(HOST))
    trust_also(ours, first, second)
    trust_also(stolen, first)
    assert reason_for(with_crl(ours, crl_of(serial_of(stolen), ca=second)), stolen) is None


def test_crl_of_more_than_a_mebibyte_is_applied_and_an_oversized_one_is_refused(ours, stolen):
    large = crl_of(*range(2**150, 2**150 + 21_000), serial_of(stolen))
    assert len(large) > 2**20
    assert reason_for(with_crl(ours, large), stolen) == "tls_revoked"
    oversized = with_crl(ours, large)
    os.truncate(oversized.crl, 32 * 2**20 + 1)
    with pytest.raises(TlsFileError, match="longer than 32 MiB"):
        TlsParty(oversized)


def test_renewed_crl_is_loaded_before_the_old_one_expires(ours):
    node = TlsParty(with_crl(ours, crl_of(until=NOW + timedelta(hours=1))))
    with_crl(ours, crl_of(1))
    node.check_expiry()
    assert [event.revoked for event in node.events if isinstance(event, TlsCrlLoaded)] == [0, 1]


def test_peer_with_the_secret_needs_no_crl(ours: TlsSettings, tmp_path: Path) -> None:
    file = tmp_path / "cluster.secret"
    file.write_text(format_secrets([generate_secret()]))
    holder = TlsSettings(mode="require", secret=(str(file),), ca=ours.ca)
    both = replace(with_crl(ours, crl_of(1)), secret=holder.secret)
    assert reason_for(both, holder) is None
    with pytest.raises(TlsFileError, match="to lock out a pass, rotate the secret"):
        TlsParty(replace(holder, ca="", crl=both.crl))


def with_broken_signature() -> bytes:
    der = crl_of(encoding=Encoding.DER)
    return der[:-1] + bytes([der[-1] ^ 1])


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        (lambda: b"", "contains no readable CRL"),
        (lambda: named_ca("Ours").cert_pem.bytes(), "contains no readable CRL"),
        (lambda: crl_of() + crl_of(1)[:-40], "is truncated"),
        (lambda: crl_of(ca=named_ca("Theirs")), "is not signed by a CA that this node trusts"),
        (with_broken_signature, "is not signed by a CA that this node trusts"),
        (lambda: crl_of(extension=x509.DeltaCRLIndicator(1)), "delta CRLs"),
    ],
)
def test_unusable_crl_prevents_a_start_and_leaves_the_old_one_in_force(
    ours: TlsSettings, stolen: TlsSettings, content: Callable[[], bytes], expected: str
) -> None:
    node = TlsParty(with_crl(ours, crl_of(serial_of(stolen))))
    settings = with_crl(ours, content())
    with pytest.raises(TlsFileError, match=f'^tls.crl = ".*": .*{expected}'):
        TlsParty(settings)
    assert expected in (try_reload(node.tls, settings) or "")
    assert isinstance(pull(node, TlsParty(stolen)), RequestFailure)


def test_node_does_not_start_with_a_revoked_certificate(ours: TlsSettings) -> None:
    with pytest.raises(TlsFileError, match=r"^tls\.cert = .* is revoked by tls\.crl"):
        TlsParty(with_crl(ours, crl_of(serial_of(ours))))


def test_expired_crl_is_reported_daily_until_the_file_is_renewed(ours: TlsSettings) -> None:
    clock = [NOW.timestamp()]
    node = TlsParty(with_crl(ours, crl_of(until=NOW + timedelta(hours=1))), wall=lambda: clock[0])
    for hour in range(0, 72, 6):
        if hour == 48:
            with_crl(ours, crl_of(1))
        clock[0] = NOW.timestamp() + 3600 * hour
        node.check_expiry()
    kinds = [type(event) for event in node.events if isinstance(event, TlsCrlLoaded | TlsCrlExpired)]
    assert kinds == [TlsCrlLoaded, TlsCrlExpired, TlsCrlExpired, TlsCrlLoaded]


def test_check_config_and_doctor_report_an_expired_crl(ours: TlsSettings) -> None:
    tls = with_crl(ours, crl_of(1, 2, until=YESTERDAY))
    options = [f"tls.{name}={getattr(tls, name)}" for name in ("mode", "cert", "key", "ca", "crl")]
    settings = load_settings(os.devnull, [*options, f"node.listen={HOST}:{free_ports(1)[0]}"])
    found = [finding for finding in examine(settings, None) if "CRL of" in finding.message]
    assert found[0].message.endswith("revokes 2 certificates")
    assert "expired on" in found[1].message and "issue a new CRL" in found[1].remedy
    assert f"warning: {found[1].message}; {found[1].remedy}" in check_settings(settings)


def write_bound_files(folder: Path, role: str, issuer: str, until: datetime) -> TlsSettings:
    """Write a certificate with a URI name, which trustme cannot issue."""
    settings = write_tls_files(folder / role, issuer=issuer)
    plain = x509.load_pem_x509_certificate(Path(settings.cert).read_bytes())
    names = [x509.IPAddress(ip_address(HOST)), x509.UniformResourceIdentifier(f"gossipd://tag/role={role}")]
    bound = (
        x509.CertificateBuilder(
            plain.issuer, plain.subject, plain.public_key(), plain.serial_number, PAST, until
        )
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .sign(load_pem_private_key(named_ca(issuer).private_key_pem.bytes(), None), hashes.SHA256())
    )
    Path(settings.cert).write_bytes(bound.public_bytes(Encoding.PEM))
    return settings


@pytest.mark.parametrize("cause", ["revoked", "CA removed", "expired"])
def test_only_the_binding_of_an_untrusted_certificate_is_lost(tmp_path, ours, cause) -> None:
    tomorrow = NOW + timedelta(days=1)
    lost = write_bound_files(tmp_path, "db", "Other", tomorrow)
    kept = write_bound_files(tmp_path, "web", "Ours", FUTURE)
    for settings in (ours, lost):
        trust_also(settings, named_ca("Other"))
    now = NOW
    client = TlsParty(ours, wall=lambda: now.timestamp())
    reports = []
    client.tls.on_trust_loss = lambda trusted: reports.append([binding.tags for _, binding in trusted])
    for settings in (lost, kept):
        assert pull(client, TlsParty(settings)).binding
    assert try_reload(client.tls, ours) is None and not reports
    if cause == "revoked":
        try_reload(client.tls, with_crl(ours, crl_of(serial_of(lost), ca=named_ca("Other"))))
    elif cause == "CA removed":
        Path(ours.ca).write_bytes(named_ca("Ours").cert_pem.bytes())
        try_reload(client.tls, ours)
    else:
        now = tomorrow
        client.check_expiry()
    assert reports == [[{"role": "web"}]]


def test_a_reply_does_not_count_if_its_certificate_is_revoked_meanwhile(tmp_path, ours, monkeypatch) -> None:
    theirs = write_tls_files(tmp_path / "n2")
    client = TlsParty(ours)
    feed = ReplyReader.feed

    def revoke_and_feed(reader, chunk):
        try_reload(client.tls, with_crl(ours, crl_of(serial_of(theirs))))
        return feed(reader, chunk)

    monkeypatch.setattr(ReplyReader, "feed", revoke_and_feed)
    assert pull(client, TlsParty(theirs)) == RequestFailure("reset", len(TABLE))

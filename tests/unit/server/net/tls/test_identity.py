"""The certificate, key and CA files: errors at start-up, reloading, and expiry warnings."""

import shutil
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from msgspec.structs import replace

from gossip.core.settings import SettingDifference, Settings, TlsSettings
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RawReply, RequestFailure
from gossip.server.net.tls import certificate_hosts
from gossip.server.net.tls.errors import TlsFileError
from gossip.server.net.tls.events import (
    TlsCertificate,
    TlsCertificateExpiring,
    TlsCertificateOutOfDate,
    TlsNamesUnanswered,
    TlsReloadFailed,
)
from tests.support.peers import ON_LOOPBACK
from tests.support.tls import (
    FUTURE,
    HOST,
    NOW,
    PAST,
    TlsParty,
    ca_with_subject,
    named_ca,
    reissue,
    running_tls_listener,
    trust_also,
    write_leaf,
    write_tls_files,
)
from tests.support.tls_reload import reload_tls, try_reload

pytestmark = ON_LOOPBACK

TABLE = b"127.0.0.1:5001,1630281124,1\n\n"


@pytest.fixture
def ours(tmp_path: Path) -> TlsSettings:
    return write_tls_files(tmp_path / "n1")


def refusal(settings: TlsSettings, own: str = HOST) -> str:
    with pytest.raises(TlsFileError) as caught:
        TlsParty(settings, own)
    text = str(caught.value)
    assert "\n" not in text
    return text


def encrypt(path: Path) -> None:
    key = serialization.load_pem_private_key(path.read_bytes(), password=None)
    secret = serialization.BestAvailableEncryption(b"secret")
    pem = (serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, secret)
    path.write_bytes(key.private_bytes(*pem))


@pytest.mark.parametrize("name", ["cert", "key", "ca"])
def test_all_three_files_are_required(ours: TlsSettings, name: str) -> None:
    needed = f'tls.{name} = "": expected the path of a PEM file, for tls.mode = "require"'
    assert refusal(replace(ours, **{name: ""})) == needed
    path = f"{getattr(ours, name)}.not"
    missing = f'tls.{name} = "{path}": cannot be read (No such file or directory); expected a PEM file'
    assert refusal(replace(ours, **{name: path})) == missing
    directory = str(Path(path).parent)
    assert "cannot be read (Is a directory)" in refusal(replace(ours, **{name: directory}))
    assert "cannot be read (embedded null byte)" in refusal(replace(ours, **{name: "a\0b"}))


@pytest.mark.parametrize(
    ("name", "spoil", "expected"),
    [
        ("cert", lambda path: path.write_text("hello"), "no certificates in PEM"),
        ("ca", lambda path: path.write_bytes(b"\xff" * 999), "no certificates in PEM"),
        ("key", lambda path: path.write_text("hello"), "no private key in PEM"),
        ("key", lambda path: shutil.copy(path.with_name("ca.pem"), path), "no private key in PEM"),
        ("cert", lambda path: shutil.copy(path.with_name("key.pem"), path), "no certificates in PEM"),
        ("key", encrypt, "is encrypted; expected a key without a password"),
    ],
)
def test_file_with_the_wrong_contents_is_named(
    ours: TlsSettings, name: str, spoil: Callable[[Path], object], expected: str
) -> None:
    path = Path(getattr(ours, name))
    spoil(path)
    assert refusal(ours).startswith(f'tls.{name} = "{path}": {expected}')


def test_a_key_of_another_certificate_is_named(ours: TlsSettings, tmp_path: Path) -> None:
    other = write_tls_files(tmp_path / "n2")
    text = refusal(replace(ours, key=other.key))
    assert text.startswith(f'tls.key = "{other.key}": is not the key of tls.cert = "{ours.cert}" (CN=n1,')


@pytest.mark.parametrize(
    ("issued", "expected"),
    [
        ({"not_before": PAST, "not_after": PAST}, f"expired on {PAST:%Y-%m-%dT%H:%M:%SZ}"),
        ({"not_before": FUTURE, "not_after": FUTURE}, f"is not valid until {FUTURE:%Y-%m-%dT%H:%M:%SZ}"),
        ({"issuer": "Theirs"}, "is not from our CA"),
    ],
    ids=["expired", "not yet valid", "wrong CA"],
)
def test_a_certificate_that_others_would_refuse_is_refused_at_the_start(
    tmp_path: Path, issued: dict[str, object], expected: str
) -> None:
    settings = write_tls_files(tmp_path / "n1", **issued)
    text = refusal(settings)
    assert text.startswith(f'tls.cert = "{settings.cert}": the certificate of CN=n1,')
    assert expected in text
    assert f'tls.ca = "{settings.ca}"' in text


def test_a_certificate_for_another_ip_than_the_own_is_refused_at_the_start(tmp_path: Path) -> None:
    settings = write_tls_files(tmp_path / "n1", "10.0.0.9", "localhost")
    text = refusal(settings, "10.0.0.7")
    assert "is for 10.0.0.9, localhost, not for 10.0.0.7" in text
    assert text.endswith("expected subjectAltName IP:10.0.0.7, this node's advertised address")
    assert TlsParty(settings).events  # localhost resolves to 127.0.0.1


def test_error_explains_that_wildcards_and_the_cn_do_not_count(tmp_path: Path) -> None:
    text = refusal(write_tls_files(tmp_path / HOST, "*.example.org"))
    assert "is for no IP and no name (wildcards and the CN do not count), not for 127.0.0.1" in text


def test_a_certificate_whose_key_cannot_be_read_is_named(ours: TlsSettings) -> None:
    p256, unknown = bytes.fromhex("06082a8648ce3d030107"), bytes.fromhex("06082a8648ce3d030163")
    reissue(ours, p256, unknown)  # an unknown curve
    text = refusal(ours)
    assert text.startswith(f'tls.cert = "{ours.cert}": its key cannot be used (')
    assert text.endswith("; expected a P-256 or RSA key")


def test_ipv6_addresses_are_known_in_any_notation(tmp_path: Path) -> None:
    assert TlsParty(write_tls_files(tmp_path / "n1", "2001:0db8:0::0001"), "2001:db8::1").events


def test_certificate_in_use_is_logged_at_the_start(ours: TlsSettings) -> None:
    (logged,) = TlsParty(ours).events
    assert isinstance(logged, TlsCertificate)
    assert (logged.mode, logged.names, logged.level) == ("require", (HOST,), "info")
    assert logged.subject.startswith("CN=n1,")
    assert logged.issuer == logged.ca[0]


@pytest.mark.parametrize(
    ("issued", "logged"),
    [
        ({"not_after": PAST}, "expired on"),
        ({"not_before": FUTURE, "not_after": FUTURE}, "is not valid until"),
    ],
)
def test_node_with_an_out_of_date_certificate_starts_and_reports_it(
    tmp_path: Path, issued: dict[str, datetime], logged: str
) -> None:
    settings = write_tls_files(tmp_path / "n1", **{"not_before": PAST, **issued})
    party = TlsParty(settings, allow_invalid_dates=True)
    assert isinstance(party.events[0], TlsCertificateOutOfDate) and logged in party.events[0].reason
    assert logged in (party.tls.certificate_problem() or "")
    assert logged in (try_reload(party.tls, settings) or "")  # a running node prefers its old files


def test_name_that_resolves_to_loopback_locally_is_left_for_peers_to_verify(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Debian's /etc/hosts maps the host's own name to 127.0.1.1."""
    monkeypatch.setattr(certificate_hosts, "resolve", lambda name: [Address("127.0.1.1", 1)])
    logged = TlsParty(write_tls_files(tmp_path / "n1", "web-7"), "10.0.0.7").events
    assert logged[0] == TlsNamesUnanswered(("web-7",), "10.0.0.7")
    assert "not for 10.0.0.7" in refusal(write_tls_files(tmp_path / "n2", "localhost"), "10.0.0.7")
    monkeypatch.setattr(certificate_hosts, "resolve", lambda name: [Address("10.0.0.8", 1)])
    assert "not for 10.0.0.7" in refusal(write_tls_files(tmp_path / "n1", "web-7"), "10.0.0.7")


# Reloading.


def test_a_reload_takes_new_files_for_new_connections(ours: TlsSettings) -> None:
    listening, calling = TlsParty(ours), TlsParty(ours)
    directory = Path(ours.cert).parent
    with running_tls_listener(listening, lambda *_: TABLE) as address:
        assert isinstance(calling.pull(address), RawReply)
        write_tls_files(directory, issuer="Theirs", trusts="Theirs")
        assert try_reload(listening.tls, listening.tls.settings) is None
        result = calling.pull(address)
        assert isinstance(result, RequestFailure)
        assert result.reason == "tls_wrong_ca"
        assert try_reload(calling.tls, calling.tls.settings) is None
        assert isinstance(calling.pull(address), RawReply)
    until = datetime.fromtimestamp(calling.tls.certificate_expiry(), UTC)
    assert f"{until:%FT%TZ}" == calling.events[1].not_after
    assert [type(event) for event in calling.events] == [TlsCertificate, TlsCertificate]


def test_a_reload_says_which_files_have_changed(ours: TlsSettings) -> None:
    tls, now = TlsParty(ours).tls, Settings(tls=ours)
    assert reload_tls(tls, now) is None
    write_tls_files(Path(ours.cert).parent, not_after=NOW.replace(year=NOW.year + 2))
    changed = reload_tls(tls, now)
    assert isinstance(changed, SettingDifference) and changed.setting == "tls.cert"
    assert changed.value == (f"valid until {NOW.replace(year=NOW.year + 2):%FT%TZ}",)
    with Path(ours.ca).open("ab") as file:
        file.write(named_ca("Theirs").cert_pem.bytes())
    changed = reload_tls(tls, now)
    assert isinstance(changed, SettingDifference) and changed.setting == "tls.ca"


@pytest.mark.parametrize("name", ["cert", "key", "ca"])
def test_a_reload_is_all_or_nothing(ours: TlsSettings, name: str) -> None:
    listening, calling = TlsParty(ours), TlsParty(ours)
    with running_tls_listener(listening, lambda *_: TABLE) as address:
        write_tls_files(Path(ours.cert).parent, issuer="Theirs", trusts="Theirs")
        Path(getattr(ours, name)).write_text("half")
        assert try_reload(listening.tls, listening.tls.settings) is not None
        assert isinstance(calling.pull(address), RawReply)
    failed = listening.events[-1]
    assert isinstance(failed, TlsReloadFailed)
    assert failed.reason.startswith(f"tls.{name} = ")


# Expiry.


def test_expired_ca_beside_a_new_one_of_the_same_name_is_ignored(tmp_path: Path) -> None:
    def ca(until: datetime) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey]:
        key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=Gossip CA")
        constraints = x509.BasicConstraints(ca=True, path_length=None)
        made = x509.CertificateBuilder(name, name, key.public_key(), 1, PAST, until)
        return made.add_extension(constraints, critical=True).sign(key, hashes.SHA256()), key

    (old, _), (new, signer) = ca(NOW - timedelta(days=1)), ca(FUTURE)
    files = write_tls_files(tmp_path / "n1", not_before=PAST)
    own = x509.load_pem_x509_certificate(Path(files.cert).read_bytes())
    names = own.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    made = x509.CertificateBuilder(new.subject, own.subject, own.public_key(), 2, PAST, FUTURE)
    pem = serialization.Encoding.PEM
    Path(files.cert).write_bytes(
        made.add_extension(names, critical=False).sign(signer, hashes.SHA256()).public_bytes(pem)
    )
    Path(files.ca).write_bytes(old.public_bytes(pem) + new.public_bytes(pem))
    party = TlsParty(files)
    assert party.tls.certificate_problem() is None and len(party.events) == 1


def test_the_ca_that_signed_the_certificate_is_presented_rather_than_its_successor(ours, tmp_path):
    old = ca_with_subject("CN=Issuing CA", named_ca("Ours"))
    new = ca_with_subject("CN=Issuing CA", named_ca("Ours"), FUTURE + timedelta(days=1))
    write_leaf(ours, old.issue_cert(HOST))
    trust_also(ours, old, new)
    knows_only_the_root = TlsParty(write_tls_files(tmp_path / "n2"))
    with running_tls_listener(TlsParty(ours), lambda *_: TABLE) as address:
        assert isinstance(knows_only_the_root.pull(address), RawReply)


def test_a_certificate_that_expires_within_14_days_is_warned_of_once_a_day(tmp_path: Path) -> None:
    settings = write_tls_files(tmp_path / "n1", not_before=PAST, not_after=NOW + timedelta(days=20))
    clock = [NOW.timestamp()]
    party = TlsParty(settings, wall=lambda: clock[0])
    for hour in range(24 * 20):
        clock[0] = NOW.timestamp() + 3600 * hour
        party.check_expiry()
    logged = [event for event in party.events if isinstance(event, TlsCertificateExpiring)]
    assert [event.days_left for event in logged] == [float(day) for day in range(14, 0, -1)]
    assert logged[0].level == "warning"


def test_a_clock_that_was_years_ahead_silences_no_warning(tmp_path: Path) -> None:
    clock = [(NOW + timedelta(days=3650)).timestamp()]
    files = write_tls_files(tmp_path / "n1", not_before=PAST, not_after=NOW + timedelta(days=2))
    party = TlsParty(files, wall=lambda: clock[0])
    clock[0] = NOW.timestamp()
    party.check_expiry()
    assert [event.days_left for event in party.events[-1:]] == [2.0]


def test_new_files_are_found_without_a_reload_before_the_old_ones_expire(tmp_path: Path) -> None:
    clock = [NOW.timestamp()]
    party = TlsParty(
        write_tls_files(tmp_path / "n1", not_after=NOW + timedelta(days=15)), wall=lambda: clock[0]
    )
    write_tls_files(tmp_path / "n1", not_after=NOW + timedelta(days=90))
    for hours, days_left in ((0.5, 15), (2, 15), (36, 90)):
        clock[0] = NOW.timestamp() + 3600 * hours
        party.check_expiry()
        assert round((party.tls.certificate_expiry() - NOW.timestamp()) / 86_400) == days_left
    assert [type(event) for event in party.events] == [TlsCertificate, TlsCertificate]


def test_a_certificate_for_a_day_is_renewed_without_a_reload_and_without_a_warning(tmp_path: Path) -> None:
    clock, hour = [NOW.timestamp()], timedelta(hours=1)
    party = TlsParty(
        write_tls_files(tmp_path / "n1", not_before=NOW, not_after=NOW + 24 * hour), wall=lambda: clock[0]
    )
    for hours in (12, 15.9, 17, 23.9, 24.1):
        if hours == 17:
            write_tls_files(tmp_path / "n1", not_before=NOW, not_after=NOW + 40 * hour)
        clock[0] = (NOW + hours * hour).timestamp()
        party.check_expiry()
        assert party.tls.certificate_problem() is None
    assert [type(event) for event in party.events] == [TlsCertificate, TlsCertificate]


def test_a_certificate_that_expires_soon_is_warned_of_at_the_start_and_at_a_reload(tmp_path: Path) -> None:
    party = TlsParty(write_tls_files(tmp_path / "n1", not_before=PAST, not_after=NOW + timedelta(days=2)))
    assert try_reload(party.tls, party.tls.settings) is None
    kinds = [TlsCertificate, TlsCertificateExpiring]
    assert [type(event) for event in party.events] == kinds + kinds

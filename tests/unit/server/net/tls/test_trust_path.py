"""Which certificates a node depends on. OpenSSL's own verdict at a later time is the reference."""

import shutil
from datetime import timedelta

import pytest

from gossip.core.settings import Settings
from gossip.server.net.tls.events import TlsCertificateExpiring
from gossip.server.problems.security import find_security_problems
from tests.support import launch
from tests.support.tls import NOW, TlsParty, issue, write_chain

SOON = (-300, 5)
OVER = (-300, -5)
ROOT = issue("CN=Root")
OLD_ROOT = issue("CN=Root", days=SOON)  # the same name, with another key
EXPIRING = issue("CN=Root", days=SOON, key_of=ROOT)
LEGACY = issue("CN=Legacy", days=SOON)
FUTURE = issue("CN=Future")
ISSUER = issue("CN=Issuer", ROOT)
LEAF = issue("CN=node", ISSUER, is_ca=False)


def reissue(parent, days):
    return issue("CN=Issuer", parent, days=days, key_of=ISSUER)


# The intermediates in tls.cert, the CAs in tls.ca, and the certificates that lock the node out in five days.
SETUPS = {
    "nothing expires": ([ISSUER], [ROOT], []),
    "intermediate": ([reissue(ROOT, SOON)], [ROOT], ["CN=Issuer"]),
    "root": ([ISSUER], [EXPIRING], ["CN=Root"]),
    "root in both files": ([ISSUER, EXPIRING], [EXPIRING], ["CN=Root"]),
    "intermediate only in tls.ca": ([], [ROOT, reissue(ROOT, SOON)], ["CN=Issuer"]),
    "root whose successor has another key": ([ISSUER], [issue("CN=Root"), EXPIRING], ["CN=Root"]),
    "root that signed the first of two": (
        [reissue(LEGACY, (-1, 300)), ISSUER],
        [ROOT, LEGACY],
        ["CN=Legacy"],
    ),
    "bundle": ([ISSUER], [LEGACY, issue("CN=Expired", days=OVER), ROOT], []),
    "rotation": ([ISSUER], [OLD_ROOT, ROOT], []),
    "renewed root": ([ISSUER], [EXPIRING, ROOT], []),
    "renewed root that begins later": (
        [ISSUER],
        [issue("CN=Root", days=(2, 300), key_of=ROOT), EXPIRING],
        [],
    ),
    "renewed root with another serial number than the one named": (
        [issue("CN=Issuer", EXPIRING, key_of=ISSUER, names_serial=True)],
        [EXPIRING, ROOT],
        ["CN=Root"],
    ),
    "renewed root with another key identifier": (
        [ISSUER, EXPIRING],
        [EXPIRING, issue("CN=Root", key_of=ROOT, key_id=b"other")],
        ["CN=Root"],
    ),
    "renewal that begins too late": ([reissue(ROOT, SOON), reissue(ROOT, (20, 300))], [ROOT], ["CN=Issuer"]),
    "unneeded cross-signature that lasts longer": ([ISSUER, reissue(LEGACY, (-1, 301))], [ROOT, LEGACY], []),
    "former root in tls.cert": ([ISSUER, EXPIRING], [ROOT], []),
    "cross-signed root": ([ISSUER, issue("CN=Root", LEGACY, days=SOON, key_of=ROOT)], [LEGACY, ROOT], []),
    "expired cross-signature": ([ISSUER, issue("CN=Root", LEGACY, days=OVER, key_of=ROOT)], [ROOT], []),
    "renewal behind a cross-signature that is not trusted": (
        [reissue(ROOT, SOON), reissue(FUTURE, (-1, 300)), ISSUER],
        [ROOT],
        ["CN=Issuer"],
    ),
    "renewed intermediate": ([reissue(ROOT, SOON), ISSUER], [ROOT], []),
    "cross-signature by a root that is not trusted yet": (
        [reissue(ROOT, SOON), reissue(FUTURE, (-1, 300)), FUTURE],
        [ROOT],
        ["CN=Issuer"],
    ),
    "trusted intermediate": ([ISSUER], [EXPIRING, ISSUER], []),
}


@pytest.mark.parametrize("setup", SETUPS)
def test_only_the_certificates_that_are_needed_count(tmp_path, setup):
    intermediates, cas, late = SETUPS[setup]
    clock = [NOW.timestamp()]
    party = TlsParty(write_chain(tmp_path, [LEAF, *intermediates], cas), wall=lambda: clock[0])
    assert [(cert.subject, is_ca) for cert, is_ca in party.tls.list_late_certificates()] == [
        (subject, True) for subject in late
    ]
    assert [each.subject for each in party.events if isinstance(each, TlsCertificateExpiring)] == late
    assert party.tls.certificate_expiry() == LEAF.cert.not_valid_after_utc.timestamp()
    assert party.tls.certificate_problem() is None
    clock[0] = (NOW + timedelta(6)).timestamp()
    assert [subject in party.tls.certificate_problem() for subject in late] == [True] * len(late)
    assert bool(party.tls.certificate_problem()) == bool(late)


@pytest.mark.skipif(
    shutil.which("openssl") is None, reason="openssl is missing; on Debian: apt-get install openssl"
)
@pytest.mark.parametrize("setup", SETUPS)
def test_openssl_agrees(tmp_path, setup):
    intermediates, cas, late = SETUPS[setup]
    files = write_chain(tmp_path, [LEAF, *intermediates], cas)
    later = f"{(NOW + timedelta(6)).timestamp():.0f}"
    options = ["-partial_chain", "-attime", later, "-CAfile", files.ca, "-untrusted", files.cert]
    assert (launch.run(["openssl", "verify", *options, files.cert]).returncode != 0) == bool(late)


@pytest.mark.parametrize(("hours_left", "is_late"), [(8, False), (2.1, False), (1.9, True)])
def test_a_ca_for_a_day_is_late_by_its_own_lifetime(tmp_path, hours_left, is_late):
    daily = reissue(ROOT, (hours_left / 24 - 1, hours_left / 24))
    party = TlsParty(write_chain(tmp_path, [LEAF, daily], [ROOT]), wall=NOW.timestamp)
    assert [cert.subject for cert, _ in party.tls.list_late_certificates()] == ["CN=Issuer"] * is_late
    assert [cert.subject for cert in party.tls.list_issuers()] == ["CN=Issuer", "CN=Root"]


def test_a_renewed_root_counts_even_if_the_former_outlasts_the_node_certificate(tmp_path):
    daily = issue("CN=node", ROOT, days=(-0.1, 0.9), is_ca=False)
    party = TlsParty(write_chain(tmp_path, [daily], [EXPIRING, ROOT]), wall=NOW.timestamp)
    assert party.tls.list_late_certificates() == []


def test_a_cross_signature_does_not_hide_a_root_that_expires_before_its_intermediate(tmp_path):
    chain = [LEAF, reissue(LEGACY, (-300, 12)), ISSUER]
    party = TlsParty(write_chain(tmp_path, chain, [LEGACY, ROOT]), wall=NOW.timestamp)
    assert [cert.subject for cert, _ in party.tls.list_late_certificates()] == ["CN=Issuer", "CN=Legacy"]


def test_a_slow_clock_does_not_bring_back_an_obsolete_root(tmp_path):
    cas = [issue("CN=Root", days=(-300, -100), key_of=ROOT), issue("CN=Root", days=(-30, 300), key_of=ROOT)]
    clock = [NOW.timestamp()]
    party = TlsParty(write_chain(tmp_path, [LEAF, ISSUER], cas), wall=lambda: clock[0])
    clock[0] = (NOW - timedelta(60)).timestamp()
    assert "not valid until" in party.tls.certificate_problem()
    assert party.tls.list_late_certificates() == []


def test_a_self_signed_certificate_is_not_also_its_own_ca(tmp_path):
    own = issue("CN=node", days=SOON, is_ca=False)
    party = TlsParty(write_chain(tmp_path, [own], [own]), wall=NOW.timestamp)
    assert [is_ca for _, is_ca in party.tls.list_late_certificates()] == [False]


def test_a_renewed_self_signed_certificate_does_not_depend_on_its_predecessor(tmp_path):
    former = issue("CN=node", days=SOON)
    own = issue("CN=node", key_of=former)
    party = TlsParty(write_chain(tmp_path, [own], [own, former]), wall=NOW.timestamp)
    assert (party.tls.list_issuers(), party.tls.list_late_certificates()) == ([], [])


def test_only_the_remedy_for_a_ca_names_the_ca_file(tmp_path):
    own = issue("CN=node", ROOT, days=SOON, is_ca=False)
    party = TlsParty(write_chain(tmp_path, [own], [EXPIRING]), wall=NOW.timestamp)
    problems = find_security_problems(Settings(), (), party.events)
    names_file = {each.subject: "tls.ca" in each.remedy for each in problems if "expires" in each.summary}
    assert names_file == {"CN=node": False, "CN=Root": True}

"""The rules that read a verified certificate: its dates, its wildcard, its secret and its DNS names."""

import socket
from datetime import timedelta

import gevent
import pytest
from gevent.event import Event
from msgspec.structs import replace

from gossip.core.wire.address import Address
from gossip.server.net.tls import certificate_hosts
from gossip.server.net.tls.certificate_hosts import CertificateHosts
from gossip.server.net.tls.certificates import (
    TEXT_MAX,
    Certificate,
    describe_invalid_dates,
    is_for_any_address,
    is_newer_secret,
    wrong_name_error,
)
from tests.support.tls import FUTURE, NOW, PAST

CERT = Certificate("CN=n1", "CN=Ours", frozenset(), (), False, PAST, FUTURE)
FIRST, SECOND = "CN=gossipd secret 1 (0123abcd)", "CN=gossipd secret 2 (4567cdef)"
IP = "10.0.0.7"
TICK = timedelta(seconds=1)


@pytest.mark.parametrize(
    ("issuer", "has_wildcard", "is_valid_anywhere"),
    [(FIRST, True, True), (FIRST, False, False), ("CN=Ours", True, False), (f"{FIRST},O=Ours", True, False)],
)
def test_only_a_wildcard_from_a_secrets_ca_is_valid_anywhere(issuer, has_wildcard, is_valid_anywhere):
    assert is_for_any_address(replace(CERT, issuer=issuer, has_wildcard=has_wildcard)) is is_valid_anywhere


def test_a_secret_is_newer_only_than_one_of_an_earlier_generation():
    names = (FIRST, SECOND, "CN=Ours")
    assert [(one, other) for one in names for other in names if is_newer_secret(one, other)] == [
        (SECOND, FIRST)
    ]


def test_a_certificate_is_valid_from_its_first_second_until_its_expiry():
    assert describe_invalid_dates([CERT], PAST) is describe_invalid_dates([CERT], FUTURE - TICK) is None
    assert "is not valid until" in describe_invalid_dates([CERT], PAST - TICK)
    assert "expired on" in describe_invalid_dates([CERT], FUTURE)


def test_an_expired_issuer_is_found_behind_a_valid_certificate():
    issuer = replace(CERT, subject="CN=Ours", not_after=NOW)
    assert describe_invalid_dates([CERT, issuer], NOW).startswith("the certificate of CN=Ours expired")


def test_a_peer_cannot_make_the_error_about_its_names_long():
    def listed(*names):
        return wrong_name_error(replace(CERT, dns=names), IP).detail.split(" is for ")[1].split(", not")[0]

    assert listed(*"abcd") == "a, b, c, d"
    assert listed(*"abcde") == "a, b, c, d, …"
    assert len(listed("x" * 200)) == TEXT_MAX


# DNS names.


class NameServer:
    """Resolves every name with `answer`, under a clock that only the test moves."""

    def __init__(self, monkeypatch):
        self.now = 100.0
        self.asked = []
        self.answer = lambda: [Address(IP, 1)]
        self.hosts = CertificateHosts()
        monkeypatch.setattr(certificate_hosts, "resolve", self._resolve)
        monkeypatch.setattr(certificate_hosts, "monotonic", lambda: self.now)

    def _resolve(self, name):
        self.asked.append(name.removesuffix(":1"))
        return self.answer()

    def covers(self, *names, within_s=60):
        return self.hosts.covers(replace(CERT, dns=names), IP, self.now + within_s)

    def unresolved(self, *names):
        return self.hosts.unresolved_names(replace(CERT, dns=names))


def no_response():
    raise socket.gaierror(socket.EAI_AGAIN, "no response")


@pytest.fixture
def dns(monkeypatch):
    return NameServer(monkeypatch)


def test_every_name_of_a_legal_length_is_resolved(dns):
    names = [f"n{number}" for number in range(100)]
    dns.answer = lambda: [Address(IP, 1)] if dns.asked[-1] == names[-1] else []
    assert dns.covers("x" * 254, "y" * 255, *names)
    assert dns.asked == ["x" * 254, *names]


@pytest.fixture
def only_pod_answers(dns):
    """Make the lookup of every name but "pod" hang until the test ends."""
    release = Event()
    dns.answer = lambda: [Address(IP, 1)] if dns.asked[-1] == "pod" else release.wait() and []
    yield
    release.set()


@pytest.mark.usefixtures("only_pod_answers")
def test_slow_names_neither_hide_nor_delay_the_matching_one(dns, monkeypatch):
    monkeypatch.setattr(certificate_hosts, "_OTHER_NAMES_WAIT_S", 0.001)
    cert = replace(CERT, dns=(*"abcd", "pod"))
    assert dns.hosts.hosts_of(cert, dns.now + 60, IP) == {IP}
    assert dns.unresolved(*cert.dns) == []  # no lookup was awaited until the deadline


@pytest.mark.usefixtures("only_pod_answers")
def test_names_that_wait_behind_slow_ones_go_first_the_next_time(dns):
    answer = dns.answer

    def answer_after_the_deadline():
        dns.now += 1
        return answer()

    dns.answer = answer_after_the_deadline
    names = (*"abcdef", "pod")
    assert not dns.covers(*names, within_s=0.001)
    assert dns.asked == [*"abcdef"]
    dns.now += 10
    assert dns.covers(*names)


def test_no_more_lookups_begin_after_a_match(dns):
    assert dns.covers(*(f"n{number}" for number in range(100)))
    gevent.idle()
    assert len(dns.asked) <= 12


def test_a_name_that_has_moved_loses_its_address_although_another_name_covers_the_client(dns):
    cert = replace(CERT, ips=frozenset({"10.0.0.1"}), dns=("a",))
    assert dns.hosts.hosts_of(cert, dns.now + 60, "10.0.0.1") == {"10.0.0.1", IP}
    dns.answer = list
    dns.now += 60
    dns.hosts.hosts_of(cert, dns.now + 60, "10.0.0.1")  # refreshes in the background
    gevent.idle()
    assert dns.hosts.hosts_of(cert, dns.now + 60, "10.0.0.1") == {"10.0.0.1"}


def test_a_name_that_does_not_exist_is_asked_again_after_a_second(dns):
    dns.answer = list
    for wait_s, lookups in ((0, 1), (0.5, 1), (0.5, 2)):
        dns.now += wait_s
        assert not dns.covers("a")
        assert len(dns.asked) == lookups


@pytest.mark.parametrize(("sources", "unresolved"), [("files myhostname dns", ["web-1"]), ("files dns", [])])
def test_the_hosts_answer_for_its_own_name_does_not_disprove_an_ip_behind_nat(
    dns, monkeypatch, tmp_path, sources, unresolved
):
    (tmp_path / "nsswitch.conf").write_text(f"hosts: {sources}\n")
    monkeypatch.setattr("gossip.server.net.name_service._NSSWITCH", tmp_path / "nsswitch.conf")
    monkeypatch.setattr(socket, "gethostname", lambda: "web-1")
    monkeypatch.setattr(certificate_hosts, "is_own_ip", lambda ip: True)
    dns.answer = lambda: [Address("192.168.0.9", 1)]
    assert not dns.covers("web-1", "web-2")
    assert dns.unresolved("web-1", "web-2") == unresolved


def test_no_lookup_begins_at_the_deadline(dns):
    assert not dns.covers("a", within_s=0)
    assert (dns.asked, dns.unresolved("a")) == ([], [])


def test_a_lookup_that_outlasts_the_deadline_leaves_the_name_unresolved(dns):
    release = Event()
    dns.answer = lambda: release.wait() and []
    assert not dns.covers("a", within_s=0.001)
    assert dns.unresolved("a") == ["a"]
    release.set()


def test_every_name_is_checked_again_after_a_minute_and_then_loses_its_old_address(dns):
    assert dns.covers("a", "b")
    dns.answer = list
    dns.now += 60
    assert dns.covers("a", "b")  # the lookups run in the background
    gevent.idle()
    assert dns.asked == ["a", "b", "a", "b"]
    assert not dns.covers("a", "b")


def test_the_cache_of_names_is_bounded(dns, monkeypatch):
    monkeypatch.setattr(certificate_hosts, "_CACHE_ENTRIES_MAX", 2)
    dns.answer = no_response
    assert not dns.covers("a", "b", "c")
    assert dns.unresolved("a", "b", "c") == ["b", "c"]

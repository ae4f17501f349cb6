"""Renewed files are loaded without a reload: in time, only when complete, and without needless work."""

import errno
from datetime import timedelta
from pathlib import Path

import pytest
from msgspec.structs import replace

from gossip.server.net.tls import identity, policy
from gossip.server.net.tls.events import TlsCertificate, TlsReloadFailed
from gossip.server.net.tls.renewal import retry_delay_s
from tests.support.tls import FUTURE, NOW, TlsParty, write_tls_files
from tests.support.tls_reload import try_reload

START = NOW.replace(microsecond=0)
RENEWED_UNTIL = FUTURE.replace(microsecond=0) + timedelta(days=3650)
HOUR_S = 3600


class Node(TlsParty):
    """A party whose certificate lasts `lifetime_s`, under a clock that only the test moves."""

    def __init__(self, directory, lifetime_s=HOUR_S):
        self.directory = directory
        self.age_s = 0
        until = START + timedelta(seconds=lifetime_s)
        self.files = write_tls_files(directory, not_before=START, not_after=until)
        super().__init__(self.files, wall=lambda: START.timestamp() + self.age_s)

    def renew(self):
        write_tls_files(self.directory, not_before=START, not_after=RENEWED_UNTIL)

    def check_at(self, age_s):
        self.age_s = age_s
        self.check_expiry()

    @property
    def is_renewed(self):
        return self.tls.certificate_expiry() == RENEWED_UNTIL.timestamp()

    @property
    def failures(self):
        return [event.reason for event in self.events if isinstance(event, TlsReloadFailed)]


@pytest.fixture
def node(tmp_path):
    return Node(tmp_path / "n1")


@pytest.mark.parametrize("lifetime_s", [HOUR_S, 90 * 24 * HOUR_S])
@pytest.mark.parametrize("share", [0.9, 0.9999, 2])
def test_a_renewal_is_loaded_at_once_however_late_it_comes(tmp_path, lifetime_s, share):
    node = Node(tmp_path / "n1", lifetime_s)
    node.check_at(lifetime_s * share)
    node.renew()
    node.check_at(lifetime_s * share)
    assert node.is_renewed


def test_a_certificate_that_is_not_valid_yet_is_replaced(tmp_path):
    files = write_tls_files(tmp_path / "n1", not_before=FUTURE, not_after=RENEWED_UNTIL)
    party = TlsParty(files, allow_invalid_dates=True)
    write_tls_files(tmp_path / "n1")
    party.check_expiry()
    assert party.tls.certificate_problem() is None


def test_files_are_not_read_while_they_are_being_written(node, tmp_path):
    renewed = write_tls_files(tmp_path / "new", not_after=RENEWED_UNTIL)
    node.age_s = 3000
    for name in ("cert", "key"):
        Path(getattr(renewed, name)).replace(getattr(node.files, name))
        node.tls.check_expiry()
    node.tls.check_expiry()
    assert node.is_renewed and node.failures == []


def test_a_renewal_by_redirecting_a_link_is_found(node, tmp_path):
    link = tmp_path / "current"
    link.symlink_to(node.directory)
    assert try_reload(node.tls, replace(node.files, cert=f"{link}/cert.pem", key=f"{link}/key.pem")) is None
    write_tls_files(tmp_path / "new", not_after=RENEWED_UNTIL)
    link.unlink()
    link.symlink_to(tmp_path / "new")
    node.check_at(3000)
    assert node.is_renewed


def test_unchanged_files_are_not_read_again(node, monkeypatch):
    monkeypatch.setattr(policy, "load_identity", lambda *_: pytest.fail("the files were read"))
    for age_s in (3000, 3599, 9000):
        node.check_at(age_s)


def test_an_unusable_renewal_is_reported_once_and_its_repair_is_loaded(node):
    Path(node.files.key).unlink()
    for age_s in (3000, 3300, 3500):
        node.check_at(age_s)
    (reason,) = node.failures
    assert reason.startswith("tls.key = ")
    node.renew()
    node.check_at(3500)
    assert node.is_renewed


def test_a_renewal_that_failed_for_a_passing_reason_is_retried(node, monkeypatch):
    def no_descriptor(_):
        raise OSError(errno.EMFILE, "Too many open files")

    node.renew()
    with monkeypatch.context() as patch:
        patch.setattr(identity, "_as_file", no_descriptor)
        node.check_at(3000)
    assert "Too many open files" in node.failures[0]
    node.check_at(3050)
    assert not node.is_renewed
    node.check_at(3060)
    assert node.is_renewed


@pytest.mark.parametrize(("left_s", "delay_s"), [(86_400, 600), (300, 30), (2, 1), (-300, 30)])
def test_retries_are_most_frequent_around_the_nearest_expiry(left_s, delay_s):
    assert retry_delay_s([1000 + left_s, 10**9], 1000) == delay_s


def test_a_slow_renewal_does_not_undo_a_reload(node, tmp_path, monkeypatch):
    other = write_tls_files(tmp_path / "other")

    def load_during_a_reload(*args):
        monkeypatch.undo()
        assert try_reload(node.tls, other) is None
        return identity.load_identity(*args)

    node.renew()
    monkeypatch.setattr(policy, "load_identity", load_during_a_reload)
    node.check_at(3000)
    in_use = [event for event in node.events if isinstance(event, TlsCertificate)][-1]
    assert in_use.subject.startswith("CN=other,")


def test_a_retry_reports_only_a_new_reason(node, monkeypatch):
    node.renew()
    for age_s, reason in [(3000, "Too many open files"), (3060, "No memory"), (3120, "No memory")]:

        def fail(_, reason=reason):
            raise OSError(errno.EMFILE, reason)

        monkeypatch.setattr(identity, "_as_file", fail)
        node.check_at(age_s)
    assert ["No memory" in each for each in node.failures] == [False, True]

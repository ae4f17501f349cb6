"""Which CRLs are complete enough to use, and when one has expired."""

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from gossip.server.net.tls.revocation import parse_crls
from tests.support.tls import crl_of, named_ca


def parse(extension=None):
    ca = x509.load_pem_x509_certificate(named_ca("Ours").cert_pem.bytes()).public_bytes(Encoding.DER)
    pem = crl_of(7, extension=extension)
    (crl,) = parse_crls(pem, pem.decode(), [ca])
    return crl


def distribution_point(*, is_indirect):
    where = [x509.UniformResourceIdentifier("http://ca.example/crl")]
    return x509.IssuingDistributionPoint(where, None, False, False, None, is_indirect, False)


def test_a_crl_with_a_distribution_point_is_refused_only_if_it_is_indirect():
    assert parse(distribution_point(is_indirect=False)).serial_numbers == {7}
    with pytest.raises(ValueError, match="indirect CRLs are not supported"):
        parse(distribution_point(is_indirect=True))


def test_a_crl_expires_at_its_next_update():
    crl = parse()
    due = crl.next_update.timestamp()
    assert (crl.is_expired(due - 1), crl.is_expired(due)) == (False, True)

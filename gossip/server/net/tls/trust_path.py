"""Find the certificates on whose dates this node's acceptance depends: its own, and the CAs above it.

That path is neither the chain in `tls.cert` nor the list in `tls.ca`. The chain usually lacks the root, and
may have a cross-signed certificate that nobody needs. The list may have unrelated and expired CAs.

Python's `ssl` cannot verify at a future time, so this module chooses issuers as OpenSSL does: one in `tls.ca`
if there is any, which ends the path, and otherwise one in the chain.
Peers are assumed to have the same `tls.ca`.
"""

from typing import Final

from gossip.server.net.tls.certificates import Certificate, LoadedCertificate, parse_secret_name
from gossip.server.net.tls.files import Credentials

RENEWAL_PERIOD_MAX_S: Final = 14 * 86_400.0  # no certificate is due for renewal earlier


class TrustPaths:
    """The paths from a node's certificate to a trusted CA. Each begins with that certificate.

    Times are Unix seconds. Only the constructor verifies signatures. A secret's CA is left out, because it
    never expires.
    """

    def __init__(self, credentials: Credentials) -> None:
        self._leaf = credentials.chain[0]
        self._issuers: dict[bytes, list[LoadedCertificate]] = {}  # by DER; a trusted CA has none
        trusted = {ca.der for ca in credentials.cas}
        for cert in credentials.chain:
            is_anchor = cert.der in trusted
            if cert is self._leaf and cert.parsed.issuer != cert.parsed.subject:
                is_anchor = False
            if not (is_anchor or parse_secret_name(cert.parsed.issuer)):
                self._issuers[cert.der] = _find_issuers(cert, credentials)
        for _ in self._issuers:  # each pass reaches one level further down
            trusted |= {der for der, cas in self._issuers.items() if any(ca.der in trusted for ca in cas)}
        self._trusted = trusted  # the certificates that lead to a CA in `tls.ca`

    def find_current(self, now: float) -> list[Certificate]:
        """Return the path that a peer verifies at `now`."""
        return self._build_path(now, renewed_until=now)

    def find_last(self, now: float) -> list[Certificate]:
        """Return the path whose expiry will lock this node out.

        That is the current path, except that an issuer which is about to expire gives way to a renewal that
        takes over without a gap. A cross-signature by another CA is no renewal: whether it can take over
        depends on the order in which the two paths expire, and a needless warning is the lesser evil.
        """
        return self._build_path(now, renewed_until=now + RENEWAL_PERIOD_MAX_S)

    def _build_path(self, now: float, renewed_until: float) -> list[Certificate]:
        path = [self._leaf]
        while issuers := [each for each in self._issuers.get(path[-1].der, ()) if each not in path]:
            issuer = _find_valid(issuers, now)
            if issuer is None:
                issuer = max(issuers, key=_read_expiry)
            elif issuer.der not in self._trusted:  # OpenSSL tries no other, so it refuses
                issuer = issuers[0]
            while now < _read_expiry(issuer) <= renewed_until:
                successor = _find_valid(issuers, _read_expiry(issuer))
                if successor is None or self._issuers.get(successor.der) != self._issuers.get(issuer.der):
                    break
                issuer = successor
            path.append(issuer)
        return [each.parsed for each in path]


def _read_expiry(cert: LoadedCertificate) -> float:
    return cert.parsed.not_after.timestamp()


def _find_valid(issuers: list[LoadedCertificate], at: float) -> LoadedCertificate | None:
    """Return the first issuer that is valid at a time, which is the one that OpenSSL takes."""
    valid = (each for each in issuers if each.parsed.not_before.timestamp() <= at < _read_expiry(each))
    return next(valid, None)


def _find_issuers(cert: LoadedCertificate, credentials: Credentials) -> list[LoadedCertificate]:
    """Return the trusted CAs that have signed `cert`, or else those in the chain."""
    from gossip.server.net.tls.parsing import is_issued_by, names_other_issuer

    known = (*credentials.cas, *credentials.chain[1:])
    named = [ca for ca in known if ca.parsed.subject.casefold() == cert.parsed.issuer.casefold()]
    named = [ca for ca in named if not names_other_issuer(cert.der, ca.der)]
    # OpenSSL accepts some signatures and spellings of names that `cryptography` does not.
    signers = [ca for ca in named if is_issued_by(cert.der, ca.der)] or named
    return [ca for ca in signers if ca in credentials.cas] or signers

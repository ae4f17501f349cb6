"""Find the certificates on whose dates this node's acceptance depends: its own, and the CAs above it.

That path is neither the chain in `tls.cert` nor the list in `tls.ca`. The chain usually lacks the root, and
may have a cross-signed certificate that nobody needs. The list may have unrelated and expired CAs.

Python's `ssl` cannot verify at a future time, so this module chooses issuers as OpenSSL does: one in `tls.ca`
if there is any, which ends the path, and otherwise one in the chain.
Peers are assumed to have the same `tls.ca`.
"""

from __future__ import annotations

from gossip.server.net.tls.certificates import Certificate, LoadedCertificate, parse_secret_name
from gossip.server.net.tls.files import Credentials


class TrustPaths:
    """The paths from a node's certificate to a trusted CA. Each begins with that certificate.

    Times are Unix seconds. Only the constructor verifies signatures. A secret's CA is left out, because it
    never expires.
    """

    def __init__(self, credentials: Credentials) -> None:
        self._leaf = credentials.chain[0]
        self._issuers: dict[bytes, list[LoadedCertificate]] = {}  # by DER; a trusted CA has none
        for cert in credentials.chain:
            is_anchor = cert in credentials.cas and cert is not self._leaf
            if not (is_anchor or parse_secret_name(cert.parsed.issuer)):
                self._issuers[cert.der] = _find_issuers(cert, credentials)

    def find_current(self, now: float) -> list[Certificate]:
        """Return the path that a peer verifies at `now`. Of several issuers, the first valid one counts."""
        path = [self._leaf]
        while issuers := self._list_next(path):
            valid = (each for each in issuers if _is_valid(each.parsed, now))
            path.append(next(valid, _choose_last(issuers)))
        return [each.parsed for each in path]

    def find_last(self) -> list[Certificate]:
        """Return the path whose expiry will lock this node out: that of the issuers that expire last.

        The current path may expire without harm, as when `tls.ca` has a root and its renewal.
        """
        path = [self._leaf]
        while issuers := self._list_next(path):
            path.append(_choose_last(issuers))
        return [each.parsed for each in path]

    def _list_next(self, path: list[LoadedCertificate]) -> list[LoadedCertificate]:
        # A self-signed certificate may be in both files, and only a node's is parsed with its addresses.
        seen = {each.der for each in path}
        return [each for each in self._issuers.get(path[-1].der, ()) if each.der not in seen]


def _choose_last(issuers: list[LoadedCertificate]) -> LoadedCertificate:
    return max(issuers, key=lambda each: each.parsed.not_after)


def _is_valid(cert: Certificate, now: float) -> bool:
    return cert.not_before.timestamp() <= now < cert.not_after.timestamp()


def _find_issuers(cert: LoadedCertificate, credentials: Credentials) -> list[LoadedCertificate]:
    """Return the trusted CAs that have signed `cert`, or else those in the chain."""
    from gossip.server.net.tls.parsing import is_issued_by, names_other_issuer

    known = (*credentials.cas, *credentials.chain[1:])
    named = [ca for ca in known if ca.parsed.subject.casefold() == cert.parsed.issuer.casefold()]
    named = [ca for ca in named if not names_other_issuer(cert.der, ca.der)]
    # OpenSSL accepts some signatures and spellings of names that `cryptography` does not.
    signers = [ca for ca in named if is_issued_by(cert.der, ca.der)] or named
    return [ca for ca in signers if ca in credentials.cas] or signers

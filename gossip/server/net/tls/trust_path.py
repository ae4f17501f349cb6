"""Find the certificates on whose dates this node's acceptance depends: its own, and the CAs above it.

That path is neither the chain in `tls.cert` nor the list in `tls.ca`. The chain usually lacks the root, and
may have a cross-signed certificate that nobody needs. The list may have unrelated and expired CAs.

Python's `ssl` cannot verify at a future time, so this module chooses issuers as OpenSSL does: one in `tls.ca`
if there is any, which ends the path, and otherwise one in the chain. Of several, the first valid one counts.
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
        """Return the path that a peer verifies at `now`."""
        path = [self._leaf]
        while issuers := [each for each in self._issuers.get(path[-1].der, ()) if each not in path]:
            latest = max(issuers, key=lambda each: each.parsed.not_after)
            path.append(next((each for each in issuers if _is_valid(each.parsed, now)), latest))
        return [each.parsed for each in path]

    def find_last(self, now: float) -> list[Certificate]:
        """Return the path whose expiry will lock this node out, or already has.

        The current path may expire without harm, as when `tls.ca` has a root and its renewal.
        """
        last = path = self.find_current(now)
        while all(_is_valid(each, now) for each in path):
            last = path
            now = min(each.not_after.timestamp() for each in path)
            path = self.find_current(now)
        return last


def _is_valid(cert: Certificate, now: float) -> bool:
    return cert.not_before.timestamp() <= now < cert.not_after.timestamp()


def _find_issuers(cert: LoadedCertificate, credentials: Credentials) -> list[LoadedCertificate]:
    """Return the trusted CAs that have signed `cert`, or else those in the chain."""
    from gossip.server.net.tls.parsing import is_issued_by

    known = (*credentials.cas, *credentials.chain[1:])
    named = [ca for ca in known if ca.parsed.subject.casefold() == cert.parsed.issuer.casefold()]
    # OpenSSL accepts some signatures and spellings of names that `cryptography` does not.
    signers = [ca for ca in named if is_issued_by(cert.der, ca.der)] or named
    return [ca for ca in signers if ca in credentials.cas] or signers

"""Determine which IPs a certificate covers: those that it lists, and those that its DNS names resolve to."""

from collections.abc import Sequence
from functools import partial
from math import inf
from time import monotonic

import gevent
from gevent import Timeout
from gevent.pool import Pool

from gossip.common.addressing.own_address import is_own_hostname, is_own_ip
from gossip.core.wire.address import Address, AddressError
from gossip.server.net.name_service import may_synthesize_own_name
from gossip.server.net.resolver import SharedLookups, is_temporary_failure, resolve
from gossip.server.net.tls.certificates import Certificate

_CONCURRENT_LOOKUPS_MAX = 6  # per certificate; the resolver has eight threads, which others need too
_OTHER_NAMES_WAIT_S = 0.5  # for the remaining names, once the client's own IP is covered
_CACHE_TTL_S = 60.0
_NEGATIVE_TTL_S = 1.0  # shorter than a round: after five failed pulls the peer is blacklisted
_CACHE_ENTRIES_MAX = 16_384
_NAME_CHARS_MAX = 254  # the longest DNS name, with its final dot


class CertificateHosts:
    """Resolve the DNS names in certificates, caching addresses for a minute and failures for a second.

    Every name counts. Names are resolved concurrently, and the first match ends the wait, so that a slow name
    does not hide the others.

    While no name server answers, the last known addresses stay valid: a DNS outage says nothing about the
    peers. Certificates are not validated here.
    """

    def __init__(self) -> None:
        self._cache: dict[str, tuple[float, frozenset[str]]] = {}  # name -> (monotonic expiry, IPs)
        self._unresolved: set[str] = set()
        self._lookups = SharedLookups()

    def covers(self, cert: Certificate, host: str, deadline: float) -> bool:
        """Return whether `cert` is valid for the IP `host`. May resolve names until the monotonic `deadline`.

        A cached match counts at once, and is refreshed in the background if it is stale.
        """
        if host in cert.ips:
            return True
        names = _resolvable_names(cert)
        matching = [name for name in names if host in self._cached(name)]
        for name in self._stale(matching):
            self._lookups.start(name, partial(self._resolve, name))
        return bool(matching) or self._resolve_until_match(self._stale(names), deadline, host)

    def hosts_of(self, cert: Certificate, deadline: float, host: str = "") -> frozenset[str]:
        """Return the IPs that `cert` covers, as far as they can be resolved before the monotonic `deadline`.

        Once `host` is among them, wait only briefly for names that were never resolved, and leave the rest to
        the background.
        """
        names = _resolvable_names(cert)
        if self.covers(cert, host, deadline) and (stale := self._stale(names)):
            refresh = gevent.spawn(self._resolve_until_match, stale, deadline, None)
            if any(name not in self._cache for name in stale):
                refresh.join(_OTHER_NAMES_WAIT_S)
        return cert.ips.union(*map(self._cached, names))

    def unresolved_names(self, cert: Certificate) -> list[str]:
        """Return the DNS names of `cert` whose latest lookup gave no usable answer."""
        return [name for name in _resolvable_names(cert) if name in self._unresolved]

    def _cached(self, name: str) -> frozenset[str]:
        """Return the last known IPs of `name`, however old."""
        return self._cache[name][1] if name in self._cache else frozenset()

    def _stale(self, names: Sequence[str]) -> list[str]:
        """Return the `names` that need a lookup, the longest overdue first, so that each gets its turn."""
        expiries = {name: self._cache[name][0] if name in self._cache else -inf for name in names}
        now = monotonic()
        return sorted((name for name in expiries if expiries[name] <= now), key=expiries.__getitem__)

    def _resolve_until_match(self, names: Sequence[str], deadline: float, host: str | None) -> bool:
        """Resolve `names` into the cache until one has the IP `host`, and return whether one has."""
        resolve_one = partial(self._cached_or_resolve, deadline=deadline)
        results = Pool(_CONCURRENT_LOOKUPS_MAX).imap_unordered(resolve_one, names)
        try:
            return any(host in hosts for hosts in results)
        finally:
            results.kill(block=False)  # begins no further lookup; running ones still fill the cache

    def _cached_or_resolve(self, name: str, deadline: float) -> frozenset[str]:
        """Return the IPs of `name`: cached if fresh, else resolved, or stale if the deadline passes first."""
        now = monotonic()
        until, hosts = self._cache.get(name, (now, frozenset[str]()))
        if until > now or deadline <= now:
            return hosts
        with Timeout(deadline - now, False):
            return self._lookups.result(name, partial(self._resolve, name))  # type: ignore[no-any-return]
        return self._store(name, hosts, is_answer=False)

    def _resolve(self, name: str) -> frozenset[str]:
        """Resolve `name`, and cache and return its IPs. After a temporary failure, keep the previous IPs."""
        try:
            found = resolve(f"{name}:1")
        except (OSError, AddressError, UnicodeError) as error:
            if is_temporary_failure(error):
                return self._store(name, self._cache.get(name, (0.0, frozenset()))[1], is_answer=False)
            found = []
        hosts = frozenset(address.host for address in found)
        return self._store(name, hosts, is_answer=not _is_local_alias(name, found))

    def _store(self, name: str, hosts: frozenset[str], *, is_answer: bool) -> frozenset[str]:
        """Cache and return `hosts`, evicting the oldest entry if full. `is_answer=False` marks `name`
        unresolved.
        """
        self._cache.pop(name, None)  # a name that is in use becomes the newest entry
        while len(self._cache) >= _CACHE_ENTRIES_MAX:
            oldest = next(iter(self._cache))
            del self._cache[oldest]
            self._unresolved.discard(oldest)
        if is_answer:
            self._unresolved.discard(name)
        else:
            self._unresolved.add(name)
        ttl_s = _CACHE_TTL_S if hosts and is_answer else _NEGATIVE_TTL_S
        self._cache[name] = (monotonic() + ttl_s, hosts)
        return hosts


def _is_local_alias(name: str, found: Sequence[Address]) -> bool:
    """Return whether this host may have answered for its own name, so that other hosts see other IPs.

    Debian's /etc/hosts gives 127.0.1.1, and nss-myhostname the IPs of the interfaces, even behind NAT.
    """
    if name != "localhost" and any(address.is_loopback for address in found):
        return True
    may_be_synthetic = bool(found) and is_own_hostname(name) and may_synthesize_own_name()
    return may_be_synthetic and all(is_own_ip(address.host) for address in found)


def _resolvable_names(cert: Certificate) -> list[str]:
    """Return the DNS names to look up. Overlong names cannot resolve, and must not become cache keys."""
    return [name for name in cert.dns if len(name) <= _NAME_CHARS_MAX]

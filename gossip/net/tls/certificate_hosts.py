"""Find out which IPs a certificate is for: those that it names, and those that its DNS names resolve to."""

from __future__ import annotations

from functools import partial
from time import monotonic

from gevent import Timeout

from gossip.core.wire.address import AddressError
from gossip.net.resolver import LookUps, is_unanswered, resolve
from gossip.net.tls.der import Certificate

_NAMES_ASKED = 4  # per certificate, because each look-up may take a while
_KEPT_S = 60.0
_UNFOUND_KEPT_S = 1.0  # shorter than a round: after five failed pulls the peer is blacklisted
_KEPT_MAX = 4096
_NAME_CHARS_MAX = 254  # the longest DNS name, with its final dot


class Names:
    """Resolves the DNS names in certificates; remembers addresses for a minute, and failures for a second.

    While no name server answers, the last addresses count: the machines are as well as before.
    """

    def __init__(self) -> None:
        self._found: dict[str, tuple[float, frozenset[str]]] = {}
        self._unanswered: set[str] = set()
        self._look_ups = LookUps()

    def hosts_of(self, cert: Certificate, deadline: float, host: str = "") -> frozenset[str]:
        """Return the IPs that a valid certificate is for, as far as they are known before the deadline.

        If it was for `host` at the last look-up, don't wait for a new one.
        """
        ips, names = cert.ips, _resolvable_names(cert)
        if all(name in self._found for name in names):
            known = ips.union(*(self._found[name][1] for name in names))
            if host in known:
                for name in names:
                    if self._found[name][0] <= monotonic():
                        self._look_ups.begin(name, partial(self._ask, name))
                return known
        return ips.union(*(self._look_up(name, deadline) for name in names))

    def is_for(self, cert: Certificate, host: str, deadline: float) -> bool:
        """Return whether a valid certificate is for an IP; look up names only if it lacks the IP itself."""
        return host in cert.ips or host in self.hosts_of(cert, deadline, host)

    def unanswered(self, cert: Certificate) -> list[str]:
        """Return the names of a certificate that no name server said anything about at the last look-up."""
        return [name for name in _resolvable_names(cert) if name in self._unanswered]

    def _look_up(self, name: str, deadline: float) -> frozenset[str]:
        now = monotonic()
        until, hosts = self._found.get(name, (now, frozenset[str]()))
        if until > now or deadline <= now:
            return hosts
        with Timeout(deadline - now, False):
            return self._look_ups.result(name, partial(self._ask, name))  # type: ignore[no-any-return]
        return self._keep(name, hosts, is_answer=False)

    def _ask(self, name: str) -> frozenset[str]:
        """Ask the system, and keep what it says. A name that isn't answered stands for what it did before."""
        try:
            found = resolve(f"{name}:1")
        except (OSError, AddressError, UnicodeError) as error:
            if is_unanswered(error):
                return self._keep(name, self._found.get(name, (0.0, frozenset()))[1], is_answer=False)
            found = []
        # On Debian, /etc/hosts says 127.0.1.1 of the machine's own name. That is no answer for others.
        is_home = name != "localhost" and any(address.is_loopback for address in found)
        return self._keep(name, frozenset(address.host for address in found), is_answer=not is_home)

    def _keep(self, name: str, hosts: frozenset[str], *, is_answer: bool) -> frozenset[str]:
        while len(self._found) >= _KEPT_MAX:
            oldest = next(iter(self._found))
            del self._found[oldest]
            self._unanswered.discard(oldest)
        (self._unanswered.discard if is_answer else self._unanswered.add)(name)
        kept_s = _KEPT_S if hosts and is_answer else _UNFOUND_KEPT_S
        self._found[name] = (monotonic() + kept_s, hosts)
        return hosts


def _resolvable_names(cert: Certificate) -> list[str]:
    """Return the DNS names to look up. Overlong names cannot resolve, and must not become cache keys."""
    return [name for name in cert.dns[:_NAMES_ASKED] if len(name) <= _NAME_CHARS_MAX]

"""Decide whether a running node that chose its own IP should move to another. `address_watch.py` moves it.

The only candidate is the IP that a new start would choose. The node moves there in three cases:

- its IP has disappeared from the host;
- it has not settled among peers, as when a VPN comes up late;
- the candidate is the IP that the node lost before this start, and its present IP is not known to work.

A host that loses its lease often keeps other IPs: on Docker's bridge, on a VPN, or of the other IP version.
So the candidate must have a route to the cluster, or else replace the node's IP: on the same interface, or as
an IP that the host has only just received.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence

from gossip.common.addressing import own_address
from gossip.common.addressing.listen import ListenRule
from gossip.core.wire.address import is_loopback, split_host_port, try_parse_address

_POLLS_PER_SAMPLE = 15  # an IP counts as new until two samples of the host's IPs contain it


class AddressChoice:
    """The choice for a node that has just started at `ip`, and that ran at `former_ip` before, if anywhere.

    `list_member_ips` returns the IPs of the current and former members.
    """

    def __init__(
        self, rule: ListenRule, ip: str, former_ip: str | None, list_member_ips: Callable[[], Iterable[str]]
    ) -> None:
        self._rule = rule
        self._ip = ip
        self._interface = own_address.find_interface(ip)
        self._lost_ip = former_ip
        if former_ip == ip or (former_ip and own_address.has_neighbours(former_ip)):
            self._lost_ip = None
        self._list_member_ips = list_member_ips
        self._is_settled = False  # whether it had peers when its IP was last the best one
        self._has_seen_inbound = False
        self._ip_samples = deque([own_address.read_interfaces()], maxlen=2)
        self._polls = 0

    def observe_inbound(self) -> None:
        """Record that the node has peers, has received a request from another IP, and has no better IP.

        The node then works, as a laptop does on Wi-Fi, and need not return to the IP that it lost. But if a
        member has no route, the connection may have come from a container on this host.
        """
        if self._lost_ip and not self._has_seen_inbound:
            self._has_seen_inbound = True
            if all(map(own_address.route_source, self._list_remote_ips(()))):
                self._lost_ip = None

    def find_better_ip(self, seeds: Sequence[str], *, has_peers: bool, is_alone: bool = True) -> str | None:
        """Return the IP to move to, or None. Call this regularly. May block to resolve `seeds`.

        `has_peers` means that members have answered, and can probably connect. Without such peers, `is_alone`
        means that the node lists no member at all.
        """
        has_ip = self._is_available(self._ip)
        self._polls += 1
        if has_ip and self._polls % _POLLS_PER_SAMPLE == 0:
            self._ip_samples.append(own_address.read_interfaces())
        if has_ip and has_peers and self._is_settled:
            if self._lost_ip is None or not self._is_available(self._lost_ip):
                return None
            return self._lost_ip if self._choose_ip(seeds, has_ip=True) == self._lost_ip else None
        better = self._choose_ip(seeds, has_ip=has_ip)
        if better == self._ip or (better and not self._may_move_to(better, seeds, has_ip=has_ip)):
            better = None
        # A firewall or a restart is no reason to follow a VPN's default route, away from the members.
        has_members = has_peers or not is_alone
        if has_ip and has_members and better not in (None, self._lost_ip) and self._is_source_for_members():
            better = None
        # Peers that appear together with a better IP prove nothing. When the network returns, a node on
        # Docker's bridge reads its peers through Docker's NAT, although no peer can connect to that node.
        if better is None:
            self._is_settled = has_peers
        return better

    def _is_source_for_members(self) -> bool:
        """Return whether a route to a member uses this node's IP, or the primary IP of its subnet."""
        own_sources = {self._ip, own_address.route_source(self._ip) or self._ip}
        return not own_sources.isdisjoint(map(own_address.route_source, self._list_remote_ips(())))

    def _is_available(self, ip: str) -> bool:
        return ip in self._rule.matching_ips() if self._rule.selector else own_address.is_own_ip(ip)

    def _choose_ip(self, seeds: Sequence[str], *, has_ip: bool) -> str | None:
        if self._rule.selector:
            return self._rule.choose_ip(seeds)
        if has_ip and seeds:  # a failed name lookup is no reason to fall back to the default route
            ip = own_address.find_source_ip_within(seeds)
        else:
            ip = own_address.detect_own_ip(seeds)
        return None if ip is None or is_loopback(ip) else ip

    def _may_move_to(self, ip: str, seeds: Sequence[str], *, has_ip: bool) -> bool:
        if ip == self._lost_ip or (not has_ip and self._is_new(ip)):
            return True
        is_same_link = _is_same_version(ip, self._ip) and own_address.find_interface(ip) == self._interface
        cluster = self._list_remote_ips(seeds)
        if self._rule.selector and has_ip:  # a further address on the interface is no reason to move
            return not is_same_link and self._has_route(ip, seeds, cluster)
        return is_same_link or is_loopback(self._ip) or not cluster or self._has_route(ip, seeds, cluster)

    def _is_new(self, ip: str) -> bool:
        """Return whether `ip` has just appeared. A renumbered cluster has no route to its former IPs."""
        return ip not in self._ip_samples[0] and ip in own_address.read_interfaces()

    def _list_remote_ips(self, seeds: Sequence[str]) -> list[str]:
        """Return the known IPs of the cluster's other hosts."""
        ips = {*self._list_member_ips(), *(seed.host for seed in map(try_parse_address, seeds) if seed)}
        return [ip for ip in ips - {self._ip, self._lost_ip} if ip and not own_address.is_own_ip(ip)]

    def _has_route(self, ip: str, seeds: Sequence[str], cluster: Sequence[str]) -> bool:
        """Return whether this host's `ip` leads to the IPs of `cluster`, or to the seeds."""
        sources = {own_address.route_source(other) for other in cluster if _is_same_version(ip, other)}
        # A node without seeds follows the default route, even if its peers are on another network.
        is_default = not self._rule.selector and ip == own_address.find_default_source_ip()
        # A route to one member is not enough, because that may be a container on this host's bridge.
        if sources and None not in sources and (ip in sources or is_default):
            return True
        # The host's own name may resolve to whichever IPs are left.
        others = [seed for seed in seeds if not own_address.is_own_hostname(split_host_port(seed)[0])]
        return own_address.find_source_ip_within(others) == ip


def _is_same_version(ip: str, other: str) -> bool:
    return (":" in ip) == (":" in other)

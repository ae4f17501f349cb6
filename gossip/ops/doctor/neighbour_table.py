"""The part of `doctor` that compares the size of Linux's neighbour (ARP) tables with the cluster's."""

from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Final

from gossip.core.wire.address import Address
from gossip.ops.doctor.findings import Finding

_SYSCTL_DIR = Path("/proc/sys/net")
_DEFAULTS: Final = {"gc_thresh2": 512, "gc_thresh3": 1024}
_ADVISED_PER_IP: Final = {"gc_thresh2": 2, "gc_thresh3": 4}  # leaves room for growth and other programs


def check_neighbour_tables(members: Collection[Address]) -> Iterator[Finding]:
    """Report each table that contacting all `members` could fill.

    The finding is only a note, because members behind a router need no entry.
    """
    for family, is_ipv6 in (("ipv4", False), ("ipv6", True)):
        directory = _SYSCTL_DIR / family / "neigh"
        if not directory.exists():  # not Linux
            continue
        try:
            limits = {name: int((directory / "default" / name).read_text("utf-8")) for name in _DEFAULTS}
            caveat = ""
        except OSError:  # a container is subject to its host's limits, but cannot see them
            limits = _DEFAULTS
            caveat = " by default; the host's values are unreadable here"
        ips = len({member.host for member in members if member.is_ipv6 == is_ipv6})
        if ips > min(limits.values()):
            current = " and ".join(f"{name} = {limit}" for name, limit in limits.items())
            advised = " ".join(
                f"net.{family}.neigh.default.{name}={max(limit, ips * _ADVISED_PER_IP[name])}"
                for name, limit in limits.items()
            )
            found = f"the members have {ips} IPs, but the neighbour table has {current}{caveat}"
            do = f"if they share this subnet, run `sysctl {advised}` on the host, and persist that"
            yield Finding("note", "limits", found, do)

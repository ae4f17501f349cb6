"""Turn twelve empty hosts into a cluster as an operator would. Run `make hosts-install`, as root.

One host is down, and one has a full disk.
"""

import argparse
import shutil
import sys
import time
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.outside.programs import HOST_PYTHON
from tests.support.deploy.containers import ContainerHost, ContainerSite, container_hosts
from tests.support.polling import wait_until

TWELVE, OFF, FULL = 12, 11, 12  # the count, and the numbers of the host that is down and the full one
DISK = "400m"


class Operator:
    """Runs commands as a site's operator, and records them."""

    def __init__(self, site: ContainerSite) -> None:
        self._site = site
        self.typed: list[str] = []

    def type(self, line: str) -> None:
        self.typed.append(line)
        print(f"\n$ {line}", flush=True)
        started = time.monotonic()
        said = self._site.run_as_operator(line, status=None)
        print(f"{said}({time.monotonic() - started:.0f} s)", flush=True)


def expect(machine: ContainerHost, count: int) -> None:
    """Wait until a host's node knows `count` live members."""

    def members() -> int:
        said = machine.run("gossipd call members", status=None)
        return sum("healthy" in line.split() for line in said.splitlines())

    wait_until(lambda: members() == count, lambda: f"{count}, not {members()}")
    print(f"{count} members", flush=True)


def by_ssh(site: ContainerSite) -> Sequence[int]:
    """Install over ssh. Return the number of commands needed for the cluster, and for a thirteenth host."""
    operator, twelve = Operator(site), site.add(TWELVE, DISK)
    off, full = twelve[OFF - 1], twelve[FULL - 1]
    site.lan.partition([off])
    full.run("fallocate --length 350M /full")
    operator.type("gossipd secret > cluster.secret")
    operator.type(f"gossipd install --secret cluster.secret {' '.join(f'root@{each.ip}' for each in twelve)}")
    expect(twelve[0], TWELVE - 2)
    needed = len(operator.typed)
    print("\nOne host is powered on again and the other has free disk space. Repeating the command:")
    site.lan.heal()
    full.run("rm /full")
    operator.type(operator.typed[-1])
    expect(twelve[0], TWELVE)
    (late,) = site.add(1, DISK)
    operator.typed.clear()
    operator.type(f"gossipd install --secret cluster.secret --join {twelve[0].ip} root@{late.ip}")
    expect(twelve[0], TWELVE + 1)
    return needed, len(operator.typed)


def by_hand(site: ContainerSite, package: Path) -> Sequence[int]:
    """Like `by_ssh`, but install the Debian package on each host separately."""
    operator, (first, *others) = Operator(site), site.add(TWELVE + 1, DISK)
    shutil.copy(package, site.home)
    operator.typed.append("make deb")
    operator.type("gossipd secret > cluster.secret")
    for machine in (first, *others):
        if machine is others[-1]:
            needed = len(operator.typed)
        operator.type(f"scp -q gossipd_*.deb cluster.secret root@{machine.ip}:")
        join = "" if machine is first else f" --join {first.ip}"
        install = f"apt-get install -yqq ./gossipd_*.deb && gossipd install --secret cluster.secret{join}"
        operator.type(f"ssh root@{machine.ip} '{install}' 2>&1 | tail -1")
    expect(first, TWELVE + 1)
    return needed, len(operator.typed) - needed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--package", type=Path, help=f"from `make deb DEB_PYTHON={HOST_PYTHON}`; it is tried by hand, too"
    )
    args = parser.parse_args()
    table = []
    try:
        with container_hosts(0) as site:
            table.append(("by ssh", *by_ssh(site)))
        if args.package:
            with container_hosts(0) as site:
                table.append(("by hand", *by_hand(site, args.package)))
    except pytest.skip.Exception as missing:
        sys.exit(str(missing))
    print("\n| commands for | a secured cluster of twelve | the thirteenth host |\n|---|---|---|")
    for way, *counts in table:
        print(f"| {way} | {' | '.join(map(str, counts))} |")


if __name__ == "__main__":
    main()

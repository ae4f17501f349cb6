"""Run all host scenarios with many hosts: `python -m tests.support.hosts.table [--write FILE]`.

Serf has a column if it is installed. With `--write`, the table replaces the text between `<!-- hosts -->` and
`<!-- end of hosts -->` in FILE.
"""

from __future__ import annotations

import argparse
import shutil
import sys
from collections.abc import Sequence
from math import inf
from typing import NamedTuple

from tests.support.hosts import scenarios
from tests.support.hosts.network import create_network, find_skip_reason
from tests.support.hosts.scenarios import HostScenario, Measurement
from tests.support.hosts.systems import Gossipd, MembershipSystem, Serf
from tools import doc_tables


class Row(NamedTuple):
    """A scenario, and its parameters for a run with many hosts."""

    name: str
    what: str
    story: HostScenario
    args: Sequence[float] = ()
    for_serf: bool = True
    hosts: int = 0  # overrides the number of hosts
    runs: int = 1  # the table has the median


ROWS = (
    Row("start", "{} nodes start within 50 s", scenarios.mass_start, (50,), hosts=200),
    Row("partition", "half of {} hosts are partitioned for 4 min", scenarios.half_partitioned, (240,)),
    Row("port", "a new node's port is opened late", scenarios.port_opened_late, (10,), for_serf=False),
    Row("clock", "a new node's clock is 1 h ahead", scenarios.skewed_clock, (10,), for_serf=False),
    Row("site", "a second site 200 ms away, encrypted", scenarios.distant_site, (60,)),
    Row("link", "one link between two hosts is broken", scenarios.one_broken_link, (30,), for_serf=False),
    Row("freeze", "a process freezes", scenarios.frozen_process, (10,), runs=5),
    # The minute lets the nodes forget the lag of starting together on shared cores. "freeze" includes it.
    Row("quarter", "a quarter freezes after a quiet minute", scenarios.frozen_quarter, (60,), runs=5),
    Row("offline", "a host is offline for 60 s", scenarios.offline_host, (60,)),
    Row("loss", "one host loses 20% of its packets in both directions", scenarios.lossy_host, (120,)),
    Row("busy", "one host is overloaded", scenarios.overloaded_host, (120,)),
    Row("weak", "two hosts lose 80% of their outbound packets", scenarios.two_barely_reachable, (120,)),
    Row("deaf", "two hosts drop inbound packets for 20 s in every 40 s", scenarios.two_flapping, (3, 20)),
)


def measure(row: Row, hosts: int, system: MembershipSystem) -> Sequence[Measurement]:
    """Return the medians of a scenario's runs, or nothing if any run failed."""
    runs = [_run_once(row, hosts, system) for _ in range(row.runs)]
    return [sorted(same, key=lambda each: each.value)[row.runs // 2] for same in zip(*runs, strict=False)]


def _run_once(row: Row, hosts: int, system: MembershipSystem) -> Sequence[Measurement]:
    """Run a scenario on a new network with `hosts` hosts."""
    print(f"hosts: {system.name}: {row.what.format(hosts)} ...", file=sys.stderr, flush=True)
    try:
        with create_network(system) as lan:
            measurements = row.story(lan, hosts, *row.args)
    except AssertionError as error:  # this scenario failed; continue with the next
        print(f"hosts: {str(error)[:2000]}", file=sys.stderr)
        return ()
    for measurement in measurements:
        print(f"    {measurement}", file=sys.stderr, flush=True)
    return measurements


def format_rows(what: str, ours: Sequence[Measurement], theirs: Sequence[Measurement]) -> list[str]:
    """Return a scenario's table rows, one for each measurement that has a limit."""
    by_name = {measurement.what: measurement for measurement in theirs}
    found = []
    for measurement in ours or [Measurement("could not be measured", inf, limit=0)]:
        serf = by_name.get(measurement.what)
        limit = serf.value if serf and measurement.must_match_serf else measurement.limit
        if measurement.limit < inf:
            start = "…" if found else f"{what}:"
            cells = (
                f"{start} {measurement.what}",
                measurement.text() if measurement.value <= limit else f"**{measurement.text()}**",
                f"{limit:.3g}{measurement.unit}",
                serf.text() if serf else "-",
            )
            found.append(f"| {' | '.join(cells)} |")
    return found


def main(argv: Sequence[str]) -> int:
    """Print the table. Return 0, or 1 if hosts cannot be created in this environment."""
    parser = argparse.ArgumentParser(prog="python -m tests.support.hosts.table", description=__doc__)
    names = [row.name for row in ROWS]
    parser.add_argument("--hosts", type=int, metavar="N", help="how many (default 40; 200 to start)")
    parser.add_argument(
        "--only", nargs="+", choices=names, default=names, metavar="ROW", help=", ".join(names)
    )
    parser.add_argument("--no-serf", action="store_true", help="leave Serf out")
    doc_tables.add_write_option(parser, "hosts")
    args = parser.parse_args(argv)
    if args.hosts is not None and not 4 <= args.hosts <= 250:
        parser.error("--hosts is 4 to 250")
    if reason := find_skip_reason():
        print(f"hosts: {reason}", file=sys.stderr)
        return 1
    serf = Serf() if shutil.which("serf") and not args.no_serf else None
    table = [
        f"| scenario | gossipd | target (at most) | {serf.name if serf else 'Serf'} |",
        "|---|---|---|---|",
    ]
    for row in ROWS:
        if row.name in args.only:
            hosts = args.hosts or row.hosts or 40
            ours = measure(row, hosts, Gossipd())
            theirs = measure(row, hosts, serf) if serf and row.for_serf else ()
            table += format_rows(row.what.format(hosts), ours, theirs)
    text = "\n".join([doc_tables.describe_host(), "", *table])
    print(text)
    doc_tables.write_table(args.write, "hosts", text)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

"""Run all host scenarios with many hosts: `python -m tests.support.hosts.table [--write FILE]`.

There are two tables: `disturbances` has the rows `outage` and `shortage`, and `hosts` has all others. Serf
has a column in both if it is installed, and kinship in `disturbances`. With `--write`, each table that has a
selected row replaces the text between `<!-- NAME -->` and `<!-- end of NAME -->` in FILE.
"""

import argparse
import shutil
import sys
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from math import inf
from typing import NamedTuple

from tests.support.hosts import disturbances, scenarios
from tests.support.hosts.network import create_network, find_skip_reason
from tests.support.hosts.scenarios import HostScenario, Measurement
from tests.support.hosts.systems import Gossipd, Kinship, MembershipSystem, Serf
from tools import doc_tables
from tools.race.systems import KINSHIP_PYTHON


class Row(NamedTuple):
    """A scenario, and its parameters for a run with many hosts."""

    name: str
    what: str
    story: HostScenario
    args: Sequence[float] = ()
    for_serf: bool = True
    hosts: int = 0  # overrides the number of hosts
    runs: int = 1  # the table has the median
    is_concurrent: bool = False  # all systems run at once, each on its own network


ROWS = (
    Row("start", "{} nodes start within 50 s", scenarios.mass_start, (50,), hosts=200),
    Row("partition", "half of {} hosts are partitioned for 4 min", scenarios.half_partitioned, (240,)),
    Row("port", "a new node's port is opened late", scenarios.port_opened_late, (10,), for_serf=False),
    Row("clock", "a new node's clock is 1 h ahead", scenarios.skewed_clock, (10,), for_serf=False),
    Row("site", "a second site 200 ms away, encrypted", scenarios.distant_site, (60,)),
    Row("link", "one link between two hosts is broken", scenarios.one_broken_link, (30,), for_serf=False),
    Row("freeze", "a process freezes", scenarios.frozen_process, (10,), runs=5),
    Row("quarter", "a quarter freezes after a quiet minute", scenarios.frozen_quarter, (60,), runs=5),
    Row("offline", "a host is offline for 60 s", scenarios.offline_host, (60,)),
    Row("loss", "one host loses 20% of its packets in both directions", scenarios.lossy_host, (120,)),
    Row("busy", "one host is overloaded", scenarios.overloaded_host, (120,)),
    Row("weak", "two hosts lose 80% of their outbound packets", scenarios.two_barely_reachable, (120,)),
    Row("deaf", "two hosts drop inbound packets for 20 s in every 40 s", scenarios.two_flapping, (3, 20)),
)
DISTURBANCES = (
    Row(
        "outage",
        "{} hosts lose all packets for 4.4 s, five times",
        disturbances.short_outages,
        (5, 4.4),
        hosts=30,
        is_concurrent=True,
    ),
    Row("shortage", "{} nodes are short of CPU for 60 s", disturbances.cpu_shortage, (60,), hosts=30),
)


def measure_table(rows: Sequence[Row], hosts: int | None, rivals: Sequence[MembershipSystem]) -> str:
    """Run these scenarios for gossipd and its rivals, and return the table with its caption."""
    cells = []
    for row in rows:
        size = hosts or row.hosts or 40
        run = partial(measure, row, size)
        systems = [Gossipd(), *rivals]
        if row.is_concurrent:
            with ThreadPoolExecutor(len(systems)) as pool:
                ours, *theirs = pool.map(run, systems)
        else:
            ours, *theirs = map(run, systems)
        by_rival = {rival.name: measured for rival, measured in zip(rivals, theirs, strict=True)}
        cells += format_rows(row.what.format(size), ours, by_rival)
    head = ["scenario", "gossipd", "target (at most)", *(rival.name for rival in rivals)]
    return "\n".join([doc_tables.describe_host(), "", *doc_tables.markdown_table(head, cells)])


def measure(row: Row, hosts: int, system: MembershipSystem) -> Sequence[Measurement]:
    """Return the medians of a scenario's runs, or nothing if any run failed or it does not apply."""
    if isinstance(system, Serf) and not row.for_serf:
        return ()
    runs = [_run_once(row, hosts, system) for _ in range(row.runs)]
    return [sorted(same, key=lambda each: each.value)[row.runs // 2] for same in zip(*runs, strict=False)]


def _run_once(row: Row, hosts: int, system: MembershipSystem) -> Sequence[Measurement]:
    """Run a scenario on a new network with `hosts` hosts."""
    print(f"hosts: {system.name}: {row.what.format(hosts)} ...", file=sys.stderr, flush=True)
    try:
        with create_network(system) as lan:
            measurements = row.story(lan, hosts, *row.args)
    except AssertionError as error:  # this scenario failed; continue with the next
        print(f"hosts: {system.name}: {str(error)[:2000]}", file=sys.stderr)
        return ()
    for measurement in measurements:
        print(f"    {system.name}: {measurement}", file=sys.stderr, flush=True)
    return measurements


def format_rows(
    what: str, ours: Sequence[Measurement], theirs: Mapping[str, Sequence[Measurement]]
) -> list[Sequence[str]]:
    """Return a scenario's table rows, one for each measurement that has a limit. `theirs` is by system."""
    by_name = {(system, each.what): each for system, measured in theirs.items() for each in measured}
    found: list[Sequence[str]] = []
    for measurement in ours or [Measurement("could not be measured", inf, limit=0)]:
        rivals = [by_name.get((system, measurement.what)) for system in theirs]
        serf = by_name.get((Serf.name, measurement.what))
        limit = serf.value if serf and measurement.must_match_serf else measurement.limit
        if measurement.limit < inf:
            start = "…" if found else f"{what}:"
            cells = (
                f"{start} {measurement.what}",
                measurement.text() if measurement.value <= limit else f"**{measurement.text()}**",
                f"{limit:.3g}{measurement.unit}",
                *(rival.text() if rival else "-" for rival in rivals),
            )
            found.append(cells)
    return found


def main(argv: Sequence[str]) -> int:
    """Print the tables. Return 0, or 1 if hosts cannot be created in this environment."""
    parser = argparse.ArgumentParser(prog="python -m tests.support.hosts.table", description=__doc__)
    names = [row.name for row in (*ROWS, *DISTURBANCES)]
    parser.add_argument("--hosts", type=int, metavar="N", help="how many (default: 30 to 200, by row)")
    parser.add_argument(
        "--only", nargs="+", choices=names, default=names, metavar="ROW", help=", ".join(names)
    )
    parser.add_argument("--no-serf", action="store_true", help="leave Serf out")
    parser.add_argument("--no-kinship", action="store_true", help="leave kinship out")
    doc_tables.add_write_option(parser, "hosts")
    args = parser.parse_args(argv)
    if args.hosts is not None and not 4 <= args.hosts <= 250:
        parser.error("--hosts is 4 to 250")
    if reason := find_skip_reason():
        print(f"hosts: {reason}", file=sys.stderr)
        return 1
    serf = [Serf()] if shutil.which("serf") and not args.no_serf else []
    kinship = [Kinship()] if KINSHIP_PYTHON.exists() and not args.no_kinship else []
    for name, rows, rivals in (("hosts", ROWS, serf), ("disturbances", DISTURBANCES, [*serf, *kinship])):
        if selected := [row for row in rows if row.name in args.only]:
            text = measure_table(selected, args.hosts, rivals)
            print(text, end="\n\n", flush=True)
            doc_tables.write_table(args.write, name, text)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

"""Run all benchmarks and print the results with their targets: `python -m tools.bench [--write FILE]`.

With `--write`, a short table for users replaces the text between `<!-- bench -->` and `<!-- end of bench -->`
in FILE.
"""

import argparse
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from time import monotonic

from gossip.common.util import terminal
from gossip.lab.load.target import TargetError
from tools import doc_tables
from tools.bench import (
    calibration,
    discovery,
    events,
    fleet,
    idle,
    large_table,
    library,
    listener,
    relp,
    scale,
    tls,
)
from tools.bench.rows import BenchRow, format_manual_table, format_misses, format_table
from tools.bench.servers import BenchError, compile_program


def main(argv: Sequence[str]) -> int:
    """Run all benchmarks, print their table and misses, and return the exit status. A miss is no error."""
    parser = argparse.ArgumentParser(prog="python -m tools.bench", description=__doc__)
    doc_tables.add_write_option(parser, "bench")
    page = parser.parse_args(argv).write
    if not Path("/proc/self/schedstat").exists():
        terminal.print_note("bench: the benchmarks read /proc; run them on Linux")
        return 1
    try:
        began = monotonic()
        rows = _measure_all()
        caption = doc_tables.describe_run(monotonic() - began)
    except (BenchError, TargetError, OSError, subprocess.CalledProcessError) as error:
        terminal.print_note(f"bench: {error}")
        return 1
    terminal.print_lines([caption, "", format_table(rows), "", format_misses(rows)])
    doc_tables.write_table(page, "bench", f"{doc_tables.describe_host()}\n\n{format_manual_table(rows)}")
    return 0


def _measure_all() -> list[BenchRow]:
    """Compile the C programs and run every benchmark in turn, reporting progress on standard error."""
    with tempfile.TemporaryDirectory(prefix="gossipd-bench-") as name:
        directory = Path(name)
        minimal = compile_program("minimal", directory)
        client = compile_program("client", directory)
        benchmarks: dict[str, Callable[[], Sequence[BenchRow]]] = {
            "a large cluster, idle and with updates": lambda: fleet.measure(directory),
            "service discovery": discovery.measure,
            "a large member table": large_table.measure,
            "listing many members": fleet.measure_stalls,
            "ten times the usual size": scale.measure,
            "serving clients": lambda: listener.measure(minimal, directory),
            "TLS": lambda: tls.measure(directory),
            "stalled clients": listener.measure_stalled_clients,
            "the load generator": lambda: [listener.measure_load_generator(client)],
            "the accuracy of `load`": calibration.measure_all,
            "logging": events.measure,
            "log shipping": lambda: events.measure_shipping(directory),
            "RELP": lambda: relp.measure(directory),
            "the library": library.measure,
            "idle nodes": lambda: idle.measure(directory),
        }
        rows: list[BenchRow] = []
        for label, measure in benchmarks.items():
            terminal.print_note(f"bench: {label} ...")
            rows += measure()
    return rows


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
